//! Tests of imports that are built at their first use.

use super::*;
use crate::config::encoded::SplitDelta;
use crate::config::items::local::MeshItem;
use crate::config::items::{ConfigDelta, ConfigItem, ConfigKey};
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::{ConfigSnapshot, DialConfig, UpstreamRoute};
use crate::role::tests::{TestCluster, direct, outbound};
use prost::Message;
use sealane_core::model::service::Tier;
use sealane_proto::Wire;
use sealane_proto::agent::v1 as wire;

fn key(number: u8) -> ServiceKey {
    ServiceKey::parse(&format!("shop/s{number}")).unwrap()
}

fn endpoint(host: u8) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, host], 8080))
}

/// An import at 240.0.0.`number`, with a meshed endpoint at each of `hosts`.
fn import(west: &TestCluster, number: u8, hosts: &[u8]) -> wire::ProxyItem {
    to_wire(import_item(west, hosts), number)
}

fn import_item(west: &TestCluster, hosts: &[u8]) -> OutboundItem {
    let candidates = hosts.iter().map(|host| {
        let id = format!("e-{}aaaaaaaaaaaa", char::from(b'a' + host));
        direct("west", Tier::Remote, &id, endpoint(*host), Some(west.id("ns/shop/sa/cart")))
    });
    let ConfigItem::Outbound(item) = outbound(candidates.collect()) else { panic!("an import") };
    OutboundItem::clone(&item)
}

fn to_wire(mut item: OutboundItem, number: u8) -> wire::ProxyItem {
    item.import.service = key(number);
    let (import, addresses) = (Some(item.import.to_wire()), vec![vec![240, 0, 0, number]]);
    let outbound = wire::Outbound { import, addresses, ..Default::default() };
    wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Outbound(outbound)) }
}

fn encode(full: bool, upserts: Vec<wire::ProxyItem>) -> Bytes {
    let revision = Some(Default::default());
    wire::ProxyDelta { full, upserts, revision, ..Default::default() }.encode_to_vec().into()
}

/// The delta that a meshed pod makes of a message, with `west` as its peer.
fn change(west: &TestCluster, message: Bytes) -> ConfigDelta {
    let SplitDelta { imports, rest } = SplitDelta::decode(message).unwrap();
    let (mut change, peer) = (ConfigDelta::parse(rest).unwrap(), west.peer(false));
    change.upserts.push((ConfigKey::Peer(peer.name.clone()), ConfigItem::Peer(peer), Default::default()));
    ConfigDelta { imports, mesh: Some(MeshItem::default()), ..change }
}

fn builder() -> SnapshotBuilder {
    let mut builder = SnapshotBuilder::new(crate::tls::tests::identity("east.test", "ns/shop/sa/web"));
    builder.set_cluster("east".parse().unwrap());
    builder
}

fn built(snapshot: &ConfigSnapshot) -> Vec<ServiceKey> {
    snapshot.outbound.entries.values().filter_map(|entry| Some(entry.built.get()?.service.clone())).collect()
}

fn dial(snapshot: &ConfigSnapshot, number: u8) -> DialConfig {
    snapshot.outbound[&key(number)].ports[&80].choices[0].dial.clone().unwrap()
}

#[test]
fn only_used_imports_are_built_and_they_keep_their_pools() {
    let (west, mut builder) = (TestCluster::new("west"), builder());
    let all =
        |hosts: &[u8]| change(&west, encode(true, vec![import(&west, 1, hosts), import(&west, 2, hosts)]));
    let first = builder.apply(all(&[1]));
    assert_eq!(first.outbound.previews().map(|import| import.ports[&80].choices.len()).sum::<usize>(), 2);
    assert!(built(&first).is_empty());
    assert_eq!(first.import_at(([240, 0, 0, 2], 80).into()).unwrap().service, key(2));
    let pool = Arc::downgrade(&dial(&first, 2).pool);
    drop(first);
    for hosts in [&[1][..], &[1, 2]] {
        let next = builder.apply(all(hosts));
        assert_eq!(built(&next), [key(2)]);
        assert_eq!(next.outbound[&key(2)].ports[&80].choices.len(), hosts.len());
        assert!(Arc::ptr_eq(&pool.upgrade().unwrap(), &dial(&next, 2).pool));
    }
}

#[test]
fn first_use_in_an_old_snapshot_does_not_bring_back_replaced_roots() {
    let (west, mut builder) = (TestCluster::new("west"), builder());
    let old = builder.apply(change(&west, encode(true, vec![import(&west, 1, &[1])])));
    let new = builder.apply(change(&TestCluster::new("west"), encode(false, Vec::new())));
    let (old, new) = (dial(&old, 1), dial(&new, 1));
    assert!(!Arc::ptr_eq(&old.pool, &new.pool));
    assert!(!Arc::ptr_eq(&old.mtls.unwrap().tls, &new.mtls.unwrap().tls));
}

#[test]
fn endpoint_addresses_follow_changes_of_encoded_imports() {
    let (west, mut builder) = (TestCluster::new("west"), builder());
    let mut owners = |change| {
        let snapshot = builder.apply(change);
        [1, 2].map(|host| {
            snapshot.resolve(&OutboundDestination::ImportEndpoint(endpoint(host)))?.service.cloned()
        })
    };
    let delta = |full, upserts| change(&west, encode(full, upserts));
    let both = vec![import(&west, 1, &[1]), import(&west, 2, &[1, 2])];
    assert_eq!(owners(ConfigDelta { mesh: None, ..delta(true, both) }), [None, None]);
    assert_eq!(owners(delta(false, Vec::new())), [Some(key(1)), Some(key(2))]);
    assert_eq!(owners(delta(false, vec![import(&west, 1, &[2])])), [Some(key(2)), Some(key(1))]);
    assert_eq!(owners(delta(true, vec![import(&west, 2, &[2])])), [None, Some(key(2))]);
}

#[test]
fn an_endpoint_that_leaves_the_mesh_keeps_a_plaintext_route_until_it_ends() {
    let (west, mut builder) = (TestCluster::new("west"), builder());
    let first = builder.apply(change(&west, encode(true, vec![import(&west, 1, &[1])])));
    assert!(first.resolve(&OutboundDestination::ImportEndpoint(endpoint(1))).is_some());
    let mut former_with_unmeshed = |hosts: &[u8]| {
        let mut item = import_item(&west, hosts);
        for candidate in &mut item.import.candidates {
            let CandidateRoute::Direct { inbound_port, .. } = &mut candidate.path else { panic!("a pod") };
            *inbound_port = None;
        }
        let snapshot = builder.apply(change(&west, encode(false, vec![to_wire(item, 1)])));
        Vec::from_iter(snapshot.former_endpoints.values().map(|(_, port)| port.choices[0].via.clone()))
    };
    assert_eq!(former_with_unmeshed(&[1, 2]), [UpstreamRoute::Plaintext(endpoint(1))]);
    assert_eq!(former_with_unmeshed(&[1]), [UpstreamRoute::Plaintext(endpoint(1))]);
    assert_eq!(former_with_unmeshed(&[2]), []);
}

#[test]
fn invalid_import_is_rejected_when_it_arrives() {
    let (west, mut builder) = (TestCluster::new("west"), builder());
    let mut item = import(&west, 1, &[1]);
    builder.apply(change(&west, encode(true, vec![item.clone()])));
    let Some(wire::proxy_item::Kind::Outbound(message)) = &mut item.kind else { panic!("an import") };
    message.addresses = vec![vec![1]];
    let invalid = change(&west, encode(false, vec![item]));
    assert_eq!(invalid.rejected[0].0, Some(ConfigKey::Outbound(key(1))));
    let snapshot = builder.apply(invalid);
    assert!(!snapshot.outbound.contains_key(&key(1)) && snapshot.by_socket.is_empty());
}

#[test]
fn only_the_receive_buffer_of_the_last_full_delta_is_kept() {
    let (west, mut builder) = (TestCluster::new("west"), builder());
    let messages = [(true, 1), (true, 1), (false, 2)]
        .map(|(full, number)| encode(full, vec![import(&west, number, &[1])]));
    for message in &messages {
        builder.apply(change(&west, message.clone()));
    }
    assert_eq!(messages.map(|message| message.is_unique()), [true, false, true]);
}
