use super::*;
use crate::strategies;
use crate::{store, types};
use proptest::prelude::*;
use sealane_core::command::{COMMAND_VERSION, CatalogChange, Command};
use sealane_core::diagnostics::summary::{ClusterHealthSummary, ProxyStatsReport};
use sealane_core::reply::Reply;
use sealane_core::state::{Record, RecordKey, TokenScope, UserRole};
use sealane_core::view::{ViewItem, ViewKey};

fn assert_round_trip<T: Wire + PartialEq + std::fmt::Debug>(value: &T) {
    assert_eq!(T::decode(&value.encode_checked().unwrap()).as_ref(), Ok(value));
}

proptest! {
    #[test]
    fn first_release_never_reads_draining_as_ready(import in strategies::import()) {
        let ready = import.candidates.iter().filter(|candidate| !candidate.draining).count();
        prop_assert_eq!(import.to_wire().candidates.len(), ready);
    }

    #[test]
    fn command_round_trips(value in strategies::command()) { assert_round_trip(&value); }

    #[test]
    fn change_round_trips(value in strategies::catalog_change()) { assert_round_trip(&value); }

    #[test]
    fn reply_round_trips(value in strategies::reply()) { assert_round_trip(&value); }

    #[test]
    fn record_round_trips(value in strategies::record()) { assert_round_trip(&value); }

    #[test]
    fn record_key_round_trips(value in strategies::record_key()) { assert_round_trip(&value); }

    #[test]
    fn view_item_round_trips(value in strategies::view_item()) { assert_round_trip(&value); }

    #[test]
    fn view_key_round_trips(value in strategies::view_key()) { assert_round_trip(&value); }

    #[test]
    fn summary_round_trips(value in strategies::summary()) { assert_round_trip(&value); }

    #[test]
    fn connection_stats_round_trip(value in strategies::proxy_stats_report()) { assert_round_trip(&value); }

    #[test]
    fn arbitrary_bytes_are_rejected_or_decode(bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
        check_arbitrary_bytes(&bytes);
    }

    #[test]
    fn corrupt_message_is_rejected_or_decodes(
        command in strategies::command(),
        record in strategies::record(),
        item in strategies::view_item(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        for mut bytes in [command.encode(), record.encode(), item.encode()] {
            let at = at.index(bytes.len());
            bytes[at] = byte;
            check_arbitrary_bytes(&bytes);
            check_arbitrary_bytes(&bytes[..at]);
        }
    }
}

/// Checks that decoding never panics and never returns a partial value.
fn check_arbitrary_bytes(bytes: &[u8]) {
    fn stable<T: Wire + PartialEq + std::fmt::Debug>(bytes: &[u8]) {
        if let Ok(value) = T::decode(bytes) {
            assert_round_trip(&value);
        }
    }
    stable::<Command>(bytes);
    stable::<CatalogChange>(bytes);
    stable::<Reply>(bytes);
    stable::<Record>(bytes);
    stable::<RecordKey>(bytes);
    stable::<ViewItem>(bytes);
    stable::<ViewKey>(bytes);
    stable::<ClusterHealthSummary>(bytes);
    stable::<ProxyStatsReport>(bytes);
}

fn service() -> Option<types::v1::ServiceKey> {
    Some(types::v1::ServiceKey { namespace: "shop".into(), name: "cart".into() })
}

fn endpoint() -> types::v1::Endpoint {
    types::v1::Endpoint {
        id: "e-abcdefghij234".into(),
        address: vec![127, 0, 0, 1],
        locality: Some(types::v1::Locality::default()),
        ..Default::default()
    }
}

fn command(changes: Vec<types::v1::CatalogChange>) -> store::v1::Command {
    let catalog = store::v1::Catalog { cluster: 1, session: vec![1; 16], sequence: 1, changes };
    store::v1::Command {
        min_version: 1,
        at_ms: 0,
        principal: None,
        action: Some(store::v1::command::Action::Catalog(catalog)),
    }
}

fn put(endpoints: Vec<types::v1::Endpoint>) -> types::v1::CatalogChange {
    let put = types::v1::PutEndpoints { service: service(), endpoints };
    types::v1::CatalogChange { kind: Some(types::v1::catalog_change::Kind::PutEndpoints(put)) }
}

fn refused<T: Wire + std::fmt::Debug>(message: T::Message) -> (String, String) {
    let refusal = T::from_wire(message).unwrap_err();
    (refusal.field, refusal.rule)
}

#[test]
fn validation_error_names_the_full_field_path() {
    let bad = types::v1::Endpoint { address: vec![1, 2, 3], ..endpoint() };
    let message = command(vec![put(vec![endpoint()]), put(vec![endpoint(), bad])]);
    let refusal = Command::from_wire(message).unwrap_err();
    assert_eq!(
        refusal.to_string(),
        "catalog.changes[1].put_endpoints.endpoints[1].address: must be 4 or 16 bytes, not 3"
    );
}

#[test]
fn sizes_and_numbers_are_checked() {
    let (field, rule) = refused::<CatalogChange>(put(vec![endpoint(); MAX_ENDPOINTS + 1]));
    assert_eq!(
        (field.as_str(), rule.as_str()),
        ("put_endpoints.endpoints", "has 101 entries, more than 100")
    );

    let zero = types::v1::Endpoint { inbound_port: Some(0), ..endpoint() };
    let (field, rule) = refused::<CatalogChange>(put(vec![zero]));
    assert_eq!(
        (field.as_str(), rule.as_str()),
        ("put_endpoints.endpoints[0].inbound_port", "must be 1 to 65535, not 0")
    );

    let target = |port| types::v1::PortTarget { name: "http".into(), port };
    let twice = types::v1::Endpoint { ports: vec![target(1), target(2)], ..endpoint() };
    let (field, rule) = refused::<CatalogChange>(put(vec![twice]));
    assert_eq!(
        (field.as_str(), rule.as_str()),
        ("put_endpoints.endpoints[0].ports[1]", "has a duplicate entry")
    );

    let large = types::v1::Endpoint { ports: vec![target(65_536)], ..endpoint() };
    let (field, _) = refused::<CatalogChange>(put(vec![large]));
    assert_eq!(field, "put_endpoints.endpoints[0].ports[0].port");

    let roots = types::v1::Bundle { trust_domain: "a".into(), roots: vec![vec![1]; 9], ..Default::default() };
    assert_eq!(refused::<sealane_core::model::trust_bundle::Bundle>(roots).1, "has 9 entries, more than 8");
}

#[test]
fn data_from_a_newer_version_asks_for_an_upgrade() {
    let next = COMMAND_VERSION + 1;
    let newer = store::v1::Command { min_version: next, ..command(vec![]) };
    let (field, rule) = refused::<Command>(newer);
    assert_eq!(field, "min_version");
    assert_eq!(
        rule,
        format!(
            "needs version {next}, and this process understands up to {COMMAND_VERSION}: it is too old and must be upgraded"
        )
    );

    // prost drops a variant from a newer version as an unknown field, which leaves the oneof empty.
    let (field, rule) = refused::<Command>(command(vec![types::v1::CatalogChange { kind: None }]));
    assert_eq!(field, "catalog.changes[0].kind");
    assert!(rule.contains("too old"), "{rule}");

    let lane = types::v1::LaneReport { cluster: "west".into(), verdict: 7, rtt_us: None };
    let lanes = types::v1::catalog_change::Kind::PutLanes(types::v1::Lanes { lanes: vec![lane] });
    let (field, rule) = refused::<CatalogChange>(types::v1::CatalogChange { kind: Some(lanes) });
    assert_eq!(field, "put_lanes.lanes[0].verdict");
    assert!(rule.contains("has the unknown value 7") && rule.contains("too old"), "{rule}");

    assert_eq!(refused::<Record>(store::v1::Record::default()).0, "min_version");
    assert_eq!(refused::<Record>(store::v1::Record { min_version: 1, kind: None }).0, "kind");
}

proptest! {
    #[test]
    fn older_builds_read_values_without_new_features(value in strategies::record()) {
        let needs = match &value {
            Record::Ownership(..) => 9,
            Record::Cluster(cluster) if cluster.drain.is_some() || !cluster.identities.is_all() => 9,
            Record::Admission(admission) if admission.drained || !admission.identities.is_all() => 9,
            Record::Token(token) if matches!(&token.scope, TokenScope::Cluster { identities, .. } if !identities.is_all()) => 9,
            Record::Shard(_, _, shard) if shard.export.version() == 11 => 9,
            Record::Cluster(cluster) if cluster.generation > 0 => 3,
            Record::Token(token) if matches!(token.scope, TokenScope::Member { .. }) => 3,
            Record::Server(server) if server.capacity > 0 => 3,
            Record::Admission(admission) if admission.declared => 4,
            Record::Shard(_, _, shard) if shard.grouped => 7,
            Record::Shard(_, _, shard) if !shard.export.routing().is_empty() => 5,
            Record::User(user) if user.id.role == UserRole::Operator => 8,
Record::User(_) => 6,
            Record::Admission(_) => 2,
            Record::Cluster(cluster) if cluster.uid.is_some() => 2,
            _ => 1,
        };
        prop_assert_eq!(value.to_wire().min_version, needs);
    }
}
