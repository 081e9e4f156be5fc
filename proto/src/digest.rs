//! Digests, with which an agent and the federation servers find differences in a catalog or view without sending the data.
//!
//! Each is a SHA-256 over the canonical encoding. The agent computes them from its catalog and the store from its records,
//! with the same functions. They exclude store-only data (observation order, revisions) and the order of unordered lists.

use crate::Wire;
use crate::convert::field::address_bytes;
use sealane_core::model::endpoint::{Endpoint, Gateway, GatewayAddress, Locality};
use sealane_core::model::service::Export;
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{Namespace, NetworkName};
use sealane_core::state::{Hash, Shard, StoredEndpoint};
use sealane_core::view::ViewItem;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// Hashes length-prefixed parts, with `kind` for domain separation.
fn hash_parts<P: AsRef<[u8]>>(kind: &str, parts: impl IntoIterator<Item = P>) -> Hash {
    let mut hasher = Sha256::new();
    hasher.update(b"sealane digest 1 ");
    hasher.update(kind);
    hasher.update([0]);
    for part in parts {
        let part = part.as_ref();
        hasher.update((part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    hasher.finalize().into()
}

fn sorted(parts: impl Iterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    let mut parts: Vec<_> = parts.collect();
    parts.sort();
    parts
}

/// The digest of an export and its endpoints, independent of their order.
pub fn shard<'a>(export: &Export, endpoints: impl IntoIterator<Item = &'a Endpoint>) -> Hash {
    encoded_shard(export, endpoints.into_iter().map(Wire::encode))
}

fn encoded_shard(export: &Export, endpoints: impl Iterator<Item = Vec<u8>>) -> Hash {
    hash_parts("shard", std::iter::once(export.encode()).chain(sorted(endpoints)))
}

/// The digest of a stored shard (one cluster's export of a service), equal to the digest of its export and endpoints.
#[must_use]
pub fn of_shard(record: &Shard) -> Hash {
    let mut encoded = Vec::with_capacity(record.endpoints.len());
    // Convert shared attributes once: after a failover, a server digests millions of endpoints.
    for group in record.endpoints.groups() {
        let mut message = Endpoint::from(group[0]).to_wire();
        for StoredEndpoint { id, address, ready, draining, stray, hostname, attributes: _ } in group {
            id.as_str().clone_into(&mut message.id);
            message.address = address_bytes(*address);
            (message.ready, message.draining, message.stray) = (*ready, *draining, *stray);
            message.hostname = hostname.as_ref().map(ToString::to_string);
            encoded.push(prost::Message::encode_to_vec(&message));
        }
    }
    encoded_shard(&record.export, encoded.into_iter())
}

/// The digest of a cluster's default network, locality and probe addresses.
#[must_use]
pub fn profile(network: &NetworkName, locality: &Locality, probes: &[GatewayAddress]) -> Hash {
    let head = [network.as_str().as_bytes().to_vec(), locality.encode()];
    hash_parts("profile", head.into_iter().chain(sorted(probes.iter().map(Wire::encode))))
}

/// The digest of a cluster's gateways.
#[must_use]
pub fn gateways(gateways: &[Gateway]) -> Hash {
    hash_parts("gateways", sorted(gateways.iter().map(Wire::encode)))
}

/// The digest of a trust bundle, or of its absence.
#[must_use]
pub fn bundle(bundle: Option<&Bundle>) -> Hash {
    hash_parts("bundle", bundle.map(Wire::encode))
}

/// The digest of the namespaces that a cluster imports into.
#[must_use]
pub fn interest(namespaces: &BTreeSet<Namespace>) -> Hash {
    hash_parts("interest", namespaces.iter().map(|n| n.as_str().as_bytes().to_vec()))
}

/// The digest of a view item.
#[must_use]
pub fn view_item(item: &ViewItem) -> Hash {
    encoded_view_item(&item.encode())
}

/// The digest of an already encoded view item.
#[must_use]
pub fn encoded_view_item(bytes: &[u8]) -> Hash {
    hash_parts("view item", [bytes])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::strategies;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn shard_digest_covers_only_export_and_endpoints(
            record in strategies::shard(),
            observed in any::<u64>(),
            other in strategies::endpoint(),
        ) {
            let digest = of_shard(&record);
            let elsewhere = Shard { observed, changed: Default::default(), ..record.clone() };
            prop_assert_eq!(of_shard(&elsewhere), digest);
            let mut backwards: Vec<Endpoint> = record.endpoints.iter().map(Endpoint::from).collect();
            backwards.reverse();
            prop_assert_eq!(shard(&record.export, &backwards), digest);
            let mut more = record.clone();
            more.endpoints = record.endpoints.with(&[other]);
            prop_assert_eq!(of_shard(&more) == digest, more.endpoints == record.endpoints);
        }

        #[test]
        fn digest_is_stable_across_encoding(item in strategies::view_item()) {
            let back = ViewItem::decode(&item.encode()).unwrap();
            prop_assert_eq!(view_item(&back), view_item(&item));
        }
    }

    #[test]
    fn digests_separate_kinds_and_parts() {
        let names =
            |texts: &[&str]| texts.iter().map(|t| Namespace::parse(t).unwrap()).collect::<BTreeSet<_>>();
        assert_ne!(interest(&names(&["a", "b"])), interest(&names(&["ab"])));
        assert_ne!(interest(&names(&[])), gateways(&[]));
        assert_ne!(bundle(None), gateways(&[]));
    }
}
