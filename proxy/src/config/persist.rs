//! Saves the last configuration on disk, so that a restarted proxy can serve while its agent is down.
//!
//! The file holds a SHA-256 checksum of its remaining bytes, then two length-delimited messages: the agent's `ProxyWelcome`
//! and a full `ProxyDelta`. A damaged file is logged and ignored; it is never used in part.
//!
//! A proxy must not load a policy whose required features it lacks. Older proxies do not read that list, but they ignore a file with
//! an unknown checksum. So the format's version is the number of times that SHA-256 is applied.

use super::encoded::{SplitDelta, encode_upserts, upserts_len};
use super::items::ingress::IngressItems;
use bytes::Bytes;
use prost::Message;
use sealane_proto::agent::v1::proxy_item::Kind;
use sealane_proto::agent::v1::{IngressDelta, ProxyDelta, ProxyWelcome};
use sealane_proto::hello::{FEATURE_ACCESS_POLICIES, FEATURE_REQUEST_POLICIES};
use sealane_proto::required_features;
use sealane_runtime::error_text::describe_io_error;
use sealane_runtime::file::{self, FileAccess};
use sealane_trust::{sha256, sha256_parts};
use std::borrow::Cow;
use std::iter::once;
use std::path::{Path, PathBuf};

const SAVED_CONFIG_FILE: &str = "config.bin";
const CHECKSUM_LEN: usize = 32;
const MAX_FILE_SIZE: u64 = 256 * 1024 * 1024;
/// An upper bound for the Protobuf tags and lengths around one virtual host, and for the length of the delta.
const MAX_FRAMING_LEN: usize = 12;
/// How many imports are copied into one buffer for hashing and writing.
const IMPORTS_PER_WRITE: usize = 16;

/// Reads and writes the saved configuration file.
#[derive(Debug, Clone)]
pub(crate) struct ConfigStore {
    path: PathBuf,
    /// Whether the file may have the private keys of a Gateway.
    holds_keys: bool,
}

impl ConfigStore {
    /// Creates a store in an existing directory.
    pub(crate) fn new(directory: &Path) -> Self {
        ConfigStore { path: directory.join(SAVED_CONFIG_FILE), holds_keys: false }
    }

    /// Creates a store in the key directory of an ingress. One file has the listeners and their keys, so they always match.
    pub(crate) fn with_keys(directory: &Path) -> Self {
        ConfigStore { holds_keys: true, ..Self::new(directory) }
    }

    /// Loads the saved configuration, if it is intact.
    pub(crate) fn load(&self) -> Option<(ProxyWelcome, SplitDelta)> {
        if !self.path.exists() {
            return None;
        }
        let bytes = file::read_private(&self.path, MAX_FILE_SIZE)
            .inspect_err(|error| tracing::warn!(%error, "cannot read the saved configuration"))
            .ok()?;
        let loaded = decode(Bytes::from_owner(bytes));
        if loaded.is_none() {
            tracing::warn!(path = %self.path.display(), "ignoring the saved configuration, because it is corrupt");
        }
        loaded
    }

    /// Saves the configuration, and returns whether that worked. It blocks on fsync, so do not call it on a runtime worker.
    pub(crate) fn save(
        &self,
        welcome: &ProxyWelcome,
        mut delta: ProxyDelta,
        imports: &[Bytes],
        ingress: Option<&IngressItems>,
    ) -> bool {
        delta.ingress = ingress.map(IngressItems::to_wire_without_hosts);
        if !self.holds_keys && delta.ingress.as_ref().is_some_and(|ingress| !ingress.certificates.is_empty())
        {
            // A restarted ingress must wait for its keys, so it needs no other part either.
            self.delete();
            return true;
        }
        let written =
            file::write_parts(&self.path, encode(welcome, &delta, imports, ingress), FileAccess::Private);
        written.inspect_err(|error| tracing::warn!(%error, "cannot save the configuration")).is_ok()
    }

    /// Deletes a saved configuration that may admit callers who are now excluded.
    pub(crate) fn delete(&self) {
        match std::fs::remove_file(&self.path) {
            Ok(()) => tracing::warn!(
                "deleted the outdated saved configuration: until the next save, a restart needs the agent"
            ),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(path = %self.path.display(), error = describe_io_error(&error),
                "cannot delete the saved configuration: a restart without the agent would use outdated policies"),
        }
    }
}

/// Encodes the file in parts, and adds `imports` and the virtual hosts of `ingress` to the delta. Both can take megabytes. So the
/// hosts are serialized one at a time into a single buffer, and the imports follow in small parts.
fn encode(
    welcome: &ProxyWelcome,
    delta: &ProxyDelta,
    imports: &[Bytes],
    ingress: Option<&IngressItems>,
) -> impl Iterator<Item = Vec<u8>> {
    const GROWS: &str = "a Vec grows as needed";
    let mut bytes = [&[0; CHECKSUM_LEN][..], &welcome.encode_length_delimited_to_vec()].concat();
    let delta_start = bytes.len();
    let lengths =
        ingress.into_iter().flat_map(IngressItems::host_message_lengths).chain([delta.encoded_len()]);
    bytes.reserve_exact(lengths.map(|length| length + MAX_FRAMING_LEN).sum());
    delta.encode(&mut bytes).expect(GROWS);
    // A Protobuf decoder merges concatenated messages, and appends their repeated fields.
    for host in ingress.into_iter().flat_map(IngressItems::host_messages) {
        let part = IngressDelta { virtual_hosts: vec![host], ..IngressDelta::default() };
        ProxyDelta { ingress: Some(part), ..ProxyDelta::default() }.encode(&mut bytes).expect(GROWS);
    }
    let mut delimiter = Vec::<u8>::new();
    prost::encode_length_delimiter(bytes.len() - delta_start + upserts_len(imports), &mut delimiter)
        .expect(GROWS);
    bytes.splice(delta_start..delta_start, delimiter);
    let (checksum, body) = bytes.split_at_mut(CHECKSUM_LEN);
    let parts = imports.chunks(IMPORTS_PER_WRITE).map(encode_upserts);
    let digest = sha256_parts(once(Cow::Borrowed(&*body)).chain(parts.clone().map(Cow::<[u8]>::Owned)));
    checksum.copy_from_slice(&checksums(digest)[format_version(delta) - 1]);
    once(bytes).chain(parts)
}

/// The oldest version of the format whose readers either enforce these policies and identity grants, or refuse the file.
fn format_version(delta: &ProxyDelta) -> usize {
    if delta
        .upserts
        .iter()
        .any(|item| matches!(&item.kind, Some(Kind::Peer(peer)) if peer.identities.is_some()))
    {
        return 4;
    }
    // Older proxies would read even an audited deny as an allow rule.
    if required_features::has_deny_rules(delta) {
        return 3;
    }
    let version =
        |feature| if matches!(feature, FEATURE_ACCESS_POLICIES | FEATURE_REQUEST_POLICIES) { 2 } else { 3 };
    required_features::of_delta(delta).into_iter().map(version).max().unwrap_or(1)
}

/// The checksum in each version of the format. Every reader of version 3 checks the required features.
fn checksums(digest: [u8; CHECKSUM_LEN]) -> [[u8; CHECKSUM_LEN]; 4] {
    let twice = sha256(&digest);
    let thrice = sha256(&twice);
    [digest, twice, thrice, sha256(&thrice)]
}

fn decode(bytes: Bytes) -> Option<(ProxyWelcome, SplitDelta)> {
    let (hash, mut body) = bytes.split_at_checked(CHECKSUM_LEN)?;
    if !checksums(sha256(body)).iter().any(|checksum| checksum == hash) {
        return None;
    }
    let welcome = ProxyWelcome::decode_length_delimited(&mut body).ok()?;
    if prost::decode_length_delimiter(&mut body).ok()? != body.len() {
        return None;
    }
    Some((welcome, SplitDelta::decode(bytes.slice_ref(body)).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_config_round_trips_and_damage_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let store = ConfigStore::new(directory.path());
        assert_eq!(store.load(), None);
        let welcome = ProxyWelcome { cluster: "west".into(), ..ProxyWelcome::default() };
        let delta = ProxyDelta { version: 7, full: true, ..ProxyDelta::default() };
        assert!(store.save(&welcome, delta.clone(), &[], None));
        assert_eq!(store.load(), Some((welcome.clone(), delta.clone().into())));
        let mut bytes = encode(&welcome, &delta, &[], None).flatten().collect::<Vec<u8>>();
        *bytes.last_mut().unwrap() ^= 1;
        assert_eq!(decode(bytes.into()), None);
    }

    #[test]
    fn valid_and_invalid_virtual_hosts_are_saved_as_they_were_received() {
        use sealane_ingress::config::{GatewayConfig, VirtualHost};
        use sealane_route::kind::ObjectKind;
        use serde_json::{from_value, json, to_vec};
        let key = |hostname: &str| json!({"listener": "web", "hostname": hostname});
        let rule = json!({"route": "shop/web", "index": 0, "matches": [], "server_names": [], "backends": [],
            "filters": {"mirrors": []}, "timeouts": {"request": "1500ms"}});
        let valid =
            json!({"key": key("a.test"), "tables": [{"kind": ObjectKind::HttpRoute, "rules": [rule]}]});
        let valid: VirtualHost = from_value(valid).unwrap();
        let invalid = json!({"key": key("b.test"), "tables": [], "later": true});
        let sent = IngressDelta {
            gateway: Some(to_vec(&GatewayConfig::default()).unwrap()),
            virtual_hosts: vec![to_vec(&valid).unwrap(), to_vec(&invalid).unwrap()],
            ..IngressDelta::default()
        };
        let items = IngressItems::merge(None, sent.clone(), true).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let store = ConfigStore::new(directory.path());
        let delta = ProxyDelta { version: 7, full: true, ..ProxyDelta::default() };
        assert!(store.save(&ProxyWelcome::default(), delta.clone(), &[], Some(&items)));
        assert_eq!(store.load().unwrap().1.rest, ProxyDelta { ingress: Some(sent.clone()), ..delta });

        let resynced = IngressItems::merge(Some(&items), sent, true).unwrap();
        assert!(std::sync::Arc::ptr_eq(&items.hosts[&valid.key], &resynced.hosts[&valid.key]));
    }

    #[test]
    fn released_proxies_load_no_identity_grant() {
        use sealane_proto::agent::v1::{ProxyItem, TrustedPeer};
        let peer = TrustedPeer { identities: Some(Default::default()), ..TrustedPeer::default() };
        let delta =
            ProxyDelta { upserts: vec![ProxyItem { kind: Some(Kind::Peer(peer)) }], ..ProxyDelta::default() };
        assert_eq!(format_version(&delta), 4);
        let bytes = encode(&ProxyWelcome::default(), &delta, &[], None).flatten().collect::<Vec<u8>>();
        assert_eq!(decode(bytes.into()), Some((ProxyWelcome::default(), delta.into())));
    }

    #[test]
    fn released_proxies_load_no_audited_deny() {
        use sealane_proto::agent::v1::{AccessMode, AccessPolicy, AccessRule, OwnAccess};
        let rules = vec![AccessRule { deny: Some(Default::default()), ..AccessRule::default() }];
        let policies =
            vec![AccessPolicy { mode: AccessMode::Audit.into(), rules, ..AccessPolicy::default() }];
        assert_eq!(
            format_version(&ProxyDelta { own_access: Some(OwnAccess { policies }), ..ProxyDelta::default() }),
            3
        );
    }

    #[test]
    fn no_proxy_loads_an_enforced_policy_whose_features_it_lacks() {
        use crate::config::items::ConfigDelta;
        use sealane_proto::agent::v1::AccessMode::{Audit, Enforce};
        use sealane_proto::agent::v1::{AccessPolicy, MeshConfig};
        for (mode, feature, version) in
            [(Audit, "later", 1), (Enforce, FEATURE_REQUEST_POLICIES, 2), (Enforce, "later", 3)]
        {
            let required_features = vec![feature.to_owned()];
            let access =
                vec![AccessPolicy { mode: mode.into(), required_features, ..AccessPolicy::default() }];
            let mesh = Some(MeshConfig { access, ..MeshConfig::default() });
            let delta = ProxyDelta { mesh, revision: Some(Default::default()), ..ProxyDelta::default() };
            let bytes = encode(&ProxyWelcome::default(), &delta, &[], None).flatten().collect::<Vec<u8>>();
            assert_eq!((1..version).fold(sha256(&bytes[32..]), |sum, _| sha256(&sum)), bytes[..32]);
            assert_eq!(decode(bytes.into()), Some((ProxyWelcome::default(), delta.clone().into())));
            assert_eq!(ConfigDelta::parse(delta).is_err(), version == 3);
        }
    }
}
