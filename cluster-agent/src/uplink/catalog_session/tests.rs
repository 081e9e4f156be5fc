use super::*;
use sealane_agent_model::catalog::LocalCluster;
use sealane_agent_model::gateway_state::GatewayLiveness;
use sealane_agent_model::proxy_config::testing::{catalog, name, own, shard};
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
use sealane_core::name::EndpointId;
use sealane_core::reply::RefusalCode;
use sealane_core::state::LaneVerdict;
use sealane_core::time::Revision;
use sealane_proto::types::v1 as wire_types;
use std::collections::BTreeSet;
use std::sync::Arc;

fn upload(shards: &[(&str, sealane_agent_model::catalog::ExportShard)]) -> CatalogUpload {
    CatalogUpload {
        command_version: sealane_core::command::COMMAND_VERSION,
        own: Arc::new(own()),
        catalog: catalog(shards),
        lanes: Arc::default(),
        gateways: Vec::new(),
    }
}

/// Short descriptions of the changes in a write.
fn summarize_write(write: Option<wire::Write>) -> Vec<String> {
    let changes = write.into_iter().flat_map(|w| w.changes);
    let short = |c: wire_types::CatalogChange| match CatalogChange::from_wire(c).unwrap() {
        CatalogChange::PutExport { service, .. } => format!("export {service}"),
        CatalogChange::RemoveExport { service } => format!("remove {service}"),
        CatalogChange::PutEndpoints { service, endpoints } => format!("put {service} {}", endpoints.len()),
        CatalogChange::RemoveEndpoints { service, ids } => format!("drop {service} {}", ids.len()),
        CatalogChange::RetainEndpoints { service, ids } => format!("retain {service} {}", ids.len()),
        CatalogChange::Synced { services } => format!("synced {}", services.len()),
        CatalogChange::PutLanes { lanes } => format!("lanes {}", lanes.len()),
        CatalogChange::RemoveLanes { targets } => format!("no lanes {}", targets.len()),
        CatalogChange::PutInterest { .. } => "interest".to_owned(),
        CatalogChange::PutBundle { .. } => "bundle".to_owned(),
        CatalogChange::PutProfile { .. } => "profile".to_owned(),
        CatalogChange::PutGateways { .. } => "gateways".to_owned(),
    };
    changes.map(short).collect()
}

fn written(sequence: u64, refused: Vec<(u32, Refusal)>) -> wire::Written {
    let revision = Some(Revision { generation: 1, index: sequence }.to_wire());
    wire::Written { sequence, revision, result: Some(CatalogResult { refused }.to_wire()) }
}

#[test]
fn session_answers_want_and_then_sends_changes() {
    let start = upload(&[("shop/a", shard(&["a-0"])), ("shop/b", shard(&["b-0"]))]);
    let want = wire::Want {
        shards: vec![name::<ServiceKey>("shop/b").to_wire()],
        bundle: true,
        interest: true,
        ..wire::Want::default()
    };
    let mut session = CatalogUploadSession::begin(start.clone(), want).unwrap();
    let first = session.next_write(&start);
    let all =
        ["lanes 0", "bundle", "interest", "export shop/b", "retain shop/b 1", "put shop/b 1", "synced 2"];
    assert_eq!(summarize_write(first), all);

    // Several changes happen while a write is in flight. They are coalesced into one write after it is acknowledged.
    let mut later = upload(&[("shop/a", shard(&["a-0", "a-1"])), ("shop/c", shard(&[]))]);
    later.lanes = Arc::new([(name("west"), (LaneVerdict::Down, None))].into());
    assert_eq!(session.next_write(&later), None);
    let done = session.on_written(written(1, vec![])).unwrap();
    assert_eq!((done.synced, done.services), (true, [(name("shop/b"), None)].into()));
    let second = session.next_write(&later).unwrap();
    assert_eq!(second.sequence, 2);
    assert_eq!(summarize_write(Some(second)), ["remove shop/b", "put shop/a 1", "export shop/c", "lanes 1"]);
    session.on_written(written(2, vec![])).unwrap();
    assert_eq!(session.next_write(&later), None, "nothing changed");
    later.lanes = Arc::default();
    assert_eq!(
        summarize_write(session.next_write(&later)),
        ["no lanes 1"],
        "what nobody says any more is taken back"
    );
    assert!(session.on_written(written(9, vec![])).is_err());
}

#[test]
fn resumed_session_repeats_its_open_write_and_resends_only_lanes_and_refused_changes() {
    let start = upload(&[("shop/a", shard(&["a-0"])), ("shop/b", shard(&["b-0"]))]);
    let shards = vec![name::<ServiceKey>("shop/b").to_wire()];
    let want = wire::Want { shards, interest: true, ..wire::Want::default() };
    let mut session = CatalogUploadSession::begin(start.clone(), want).unwrap();
    session.next_write(&start).unwrap();
    assert_eq!(session.acknowledged_sequence(), None);
    let refusal = Refusal { code: RefusalCode::Forbidden, message: "not granted".to_owned() };
    session.on_written(written(1, vec![(1, refusal.clone()), (2, refusal)])).unwrap();
    let lanes = Arc::new([(name("west"), (LaneVerdict::Down, None))].into());
    let later = CatalogUpload { lanes, ..start };
    let lost = session.next_write(&later).unwrap();
    assert_eq!(session.acknowledged_sequence(), Some(1));

    let mut session = session.resume();
    assert_eq!([session.next_write(&later), session.next_write(&later)], [Some(lost), None]);
    assert!(session.on_written(written(2, vec![])).unwrap().synced);
    let resent = ["lanes 1", "interest", "export shop/b", "retain shop/b 1", "put shop/b 1"];
    assert_eq!(summarize_write(session.next_write(&later)), resent);
    session.on_written(written(3, vec![])).unwrap();
    assert_eq!(summarize_write(session.resume().next_write(&later)), ["lanes 1"]);
}

#[test]
fn new_roots_are_sent_and_count_once_acknowledged() {
    let start = upload(&[]);
    let mut session = CatalogUploadSession::begin(start.clone(), wire::Want::default()).unwrap();
    session.next_write(&start).unwrap();
    assert_eq!(session.stored_revision(&start.own.bundle), None);
    session.on_written(written(1, vec![])).unwrap();
    assert_eq!(session.stored_revision(&start.own.bundle), Some(Revision { generation: 1, index: 1 }));
    let bundle = Bundle { sequence: 2, ..start.own.bundle.clone() };
    let next = CatalogUpload { own: start.own.with_roots(&bundle), ..start };
    assert_eq!(summarize_write(session.next_write(&next)), ["bundle"]);
    assert_eq!(session.stored_revision(&bundle), None);
    let refusal = Refusal { code: RefusalCode::Invalid, message: "an older number".to_owned() };
    session.on_written(written(2, vec![(0, refusal)])).unwrap();
    assert_eq!(session.stored_revision(&bundle), None, "the store refused them");
}

#[test]
fn dead_gateway_is_sent_on_an_open_session() {
    let address = GatewayAddress { host: GatewayHost::Ip("10.0.0.1".parse().unwrap()), port: 15443 };
    let own = Arc::new(LocalCluster { gateways: vec![address], ..own() });
    let with =
        |living: GatewayLiveness| CatalogUpload { gateways: own.gateway_records(&living), ..upload(&[]) };
    let (unknown, dead) = (
        with(GatewayLiveness::default()),
        with(GatewayLiveness { complete: true, ..GatewayLiveness::default() }),
    );
    assert!(unknown.gateways[0].ready && !dead.gateways[0].ready);
    let mut session = CatalogUploadSession::begin(unknown.clone(), wire::Want::default()).unwrap();
    session.next_write(&unknown).unwrap();
    session.on_written(written(1, vec![])).unwrap();
    assert_eq!(summarize_write(session.next_write(&dead)), ["gateways"]);
    session.on_written(written(2, vec![])).unwrap();
    assert_eq!(session.next_write(&dead), None);
}

#[test]
fn more_gateways_than_probes_do_not_get_the_profile_refused() {
    let address = |port| GatewayAddress { host: GatewayHost::Ip("10.0.0.1".parse().unwrap()), port };
    let own = Arc::new(LocalCluster { gateways: (1..=20).map(address).collect(), ..own() });
    let many =
        CatalogUpload { gateways: own.gateway_records(&GatewayLiveness::default()), own, ..upload(&[]) };
    let changes = many.initial_changes(wire::Want { profile: true, ..wire::Want::default() }).unwrap();
    let CatalogChange::PutProfile { network, locality, probes } = &changes[1] else { panic!("{changes:?}") };
    assert_eq!((probes.len(), many.gateways.len()), (sealane_core::apply::MAX_PROBES, 20));
    assert_eq!(many.digests().profile, sealane_proto::digest::profile(network, locality, probes));
}

#[test]
fn changed_gateway_addresses_are_sent_on_an_open_session() {
    let address = GatewayAddress { host: GatewayHost::Ip("10.0.0.1".parse().unwrap()), port: 15443 };
    let start = upload(&[]);
    let own = start.own.with_gateways(&[address]);
    let moved =
        CatalogUpload { gateways: own.gateway_records(&GatewayLiveness::default()), own, ..start.clone() };
    let mut session = CatalogUploadSession::begin(start.clone(), wire::Want::default()).unwrap();
    session.next_write(&start).unwrap();
    session.on_written(written(1, vec![])).unwrap();
    assert_eq!(summarize_write(session.next_write(&moved)), ["profile", "gateways"]);
    session.on_written(written(2, vec![])).unwrap();
    assert_eq!(session.next_write(&moved), None);
}

#[test]
fn refusal_is_per_service_and_first_reason_wins() {
    let refusal = |message: &str| Refusal { code: RefusalCode::Forbidden, message: message.to_owned() };
    let start = upload(&[("shop/a", shard(&["a-0"]))]);
    let want = wire::Want {
        shards: vec![name::<ServiceKey>("shop/a").to_wire()],
        gateways: true,
        ..wire::Want::default()
    };
    let mut session = CatalogUploadSession::begin(start.clone(), want).unwrap();
    assert_eq!(
        summarize_write(session.next_write(&start)),
        ["lanes 0", "gateways", "export shop/a", "retain shop/a 1", "put shop/a 1", "synced 1"]
    );
    let refused = vec![(1, refusal("too many")), (2, refusal("not granted")), (3, refusal("no such export"))];
    let done = session.on_written(written(1, refused)).unwrap();
    assert_eq!(done.services, [(name("shop/a"), Some(refusal("not granted")))].into());
    assert_eq!(done.parts["gateways"], Some(refusal("too many")));
    assert_eq!((&done.parts["lanes"], done.parts.len()), (&None, 3));
    assert_eq!(done.all_refused, Some([name("shop/a")].into()));
    // After the servers refuse a service, its next change resends the export and all endpoints, not a delta.
    let more = upload(&[("shop/a", shard(&["a-0", "a-1"]))]);
    assert_eq!(
        summarize_write(session.next_write(&more)),
        ["export shop/a", "retain shop/a 2", "put shop/a 2"]
    );
    assert_eq!(session.on_written(written(2, vec![])).unwrap().all_refused, None);
    assert_eq!(summarize_write(session.next_write(&start)), ["drop shop/a 1"]);
    session.on_written(written(3, vec![])).unwrap();
    // If one of two lane changes in a write is refused, the catalog part `lanes` counts as refused.
    let lane = |cluster| {
        let lanes = Arc::new([(name(cluster), (LaneVerdict::Down, None))].into());
        CatalogUpload { lanes, ..start.clone() }
    };
    assert_eq!(summarize_write(session.next_write(&lane("west"))), ["lanes 1"]);
    session.on_written(written(4, vec![])).unwrap();
    assert_eq!(summarize_write(session.next_write(&lane("north"))), ["lanes 1", "no lanes 1"]);
    let done = session.on_written(written(5, vec![(0, refusal("too many"))])).unwrap();
    assert_eq!(done.parts["lanes"], Some(refusal("too many")));
}

#[test]
fn quota_refusals_are_retried_and_forbidden_ones_are_not() {
    let refusal = |code, message: &str| Refusal { code, message: message.to_owned() };
    let full = refusal(RefusalCode::Invalid, "it is full");
    let start = upload(&[("shop/a", shard(&["a-0"]))]);
    let mut session = CatalogUploadSession::begin(start.clone(), wire::Want::default()).unwrap();
    session.next_write(&start);
    session.on_written(written(1, vec![])).unwrap();
    // While no change is refused, ticks of the retry timer do not increase the backoff.
    (0..5).for_each(|_| session.retry_due());
    let more = upload(&[("shop/a", shard(&["a-0"])), ("shop/b", shard(&[])), ("shop/c", shard(&[]))]);
    assert_eq!(summarize_write(session.next_write(&more)), ["export shop/b", "export shop/c"]);
    let refused = vec![(0, refusal(RefusalCode::Forbidden, "not granted")), (1, full.clone())];
    session.on_written(written(2, refused)).unwrap();
    assert_eq!(session.next_write(&more), None);
    // The change that exceeded the quota is resent after 1, 2, 4, 8, 16 and 32 retry timer ticks.
    let (mut sequence, mut rounds) = (2, Vec::new());
    for round in 1..=40 {
        session.retry_due();
        let Some(write) = session.next_write(&more) else { continue };
        rounds.push(round);
        assert_eq!(summarize_write(Some(write)), ["export shop/c", "retain shop/c 0"]);
        assert_eq!(session.next_write(&more), None);
        sequence += 1;
        let done = session.on_written(written(sequence, vec![(0, full.clone())])).unwrap();
        assert_eq!(done.services, [(name("shop/c"), Some(full.clone()))].into());
    }
    assert_eq!(rounds, [1, 2, 4, 8, 16, 32]);
    // Removing an export frees quota, so the refused export is resent at the next retry timer tick.
    let less = upload(&[("shop/b", shard(&[])), ("shop/c", shard(&[]))]);
    assert_eq!(summarize_write(session.next_write(&less)), ["remove shop/a"]);
    session.on_written(written(sequence + 1, vec![])).unwrap();
    session.retry_due();
    assert_eq!(summarize_write(session.next_write(&less)), ["export shop/c", "retain shop/c 0"]);
    let done = session.on_written(written(sequence + 2, vec![])).unwrap();
    assert_eq!(done.services, [(name("shop/c"), None)].into());
    session.retry_due();
    assert_eq!(session.next_write(&less), None, "there was room");
}

#[test]
fn namespaces_over_quota_are_retried() {
    let start = upload(&[]);
    let want = wire::Want { interest: true, ..wire::Want::default() };
    let mut session = CatalogUploadSession::begin(start.clone(), want).unwrap();
    assert_eq!(summarize_write(session.next_write(&start)), ["lanes 0", "interest", "synced 0"]);
    let full = Refusal { code: RefusalCode::Invalid, message: "it is full".to_owned() };
    session.on_written(written(1, vec![(1, full)])).unwrap();
    assert_eq!(session.next_write(&start), None);
    session.retry_due();
    assert_eq!(summarize_write(session.next_write(&start)), ["interest"]);
    session.on_written(written(2, vec![])).unwrap();
    session.retry_due();
    assert_eq!(session.next_write(&start), None, "there was room");
}

#[test]
fn service_spanning_writes_gets_its_result_after_the_last() {
    let pods: Vec<String> = (0..4_000).map(|n| format!("a-{n}")).collect();
    let start = upload(&[]);
    let mut session = CatalogUploadSession::begin(start.clone(), wire::Want::default()).unwrap();
    session.next_write(&start);
    session.on_written(written(1, vec![])).unwrap();
    let large = shard(&pods.iter().map(String::as_str).collect::<Vec<_>>());
    let desired = upload(&[("shop/a", large), ("shop/b", shard(&[]))]);
    let refusal = Refusal { code: RefusalCode::Forbidden, message: "not granted".to_owned() };
    let first = summarize_write(session.next_write(&desired));
    assert!(
        first[0] == "export shop/a" && !first.iter().any(|change| change == "export shop/b"),
        "{first:?}"
    );
    assert_eq!(session.on_written(written(2, vec![(0, refusal.clone())])).unwrap().services, BTreeMap::new());
    assert_eq!(summarize_write(session.next_write(&desired)).last().unwrap(), "export shop/b");
    assert_eq!(
        session.on_written(written(3, vec![])).unwrap().services,
        [(name("shop/a"), Some(refusal)), (name("shop/b"), None)].into()
    );
}

#[test]
fn endpoint_removal_is_never_the_last_change_of_a_write() {
    let services: Vec<String> = (0..600).map(|n| format!("shop/s-{n}")).collect();
    let all = |pod: &str| services.iter().map(|s| (s.as_str(), shard(&[pod]))).collect::<Vec<_>>();
    let before = upload(&all("old"));
    // Add one extra change, so that the limit of changes per write would fall between a service's endpoint removal and its
    // replacement.
    let after = upload(&[vec![("shop/a", shard(&[]))], all("new")].concat());
    let mut session = CatalogUploadSession::begin(before.clone(), wire::Want::default()).unwrap();
    session.next_write(&before);
    session.on_written(written(1, vec![])).unwrap();
    let mut sequence = 1;
    let mut changes = 0;
    while let Some(write) = session.next_write(&after) {
        sequence += 1;
        changes += write.changes.len();
        assert!(summarize_write(Some(write)).last().unwrap().starts_with("put"));
        session.on_written(written(sequence, vec![])).unwrap();
    }
    assert_eq!((changes, sequence), (1201, 3));
}

#[test]
fn removals_precede_additions_in_the_same_write() {
    let pods = |kind: &str| (0..600).map(|n| format!("{kind}-{n}")).collect::<Vec<_>>();
    let (old, new) = (pods("old"), pods("new"));
    let named = |names: &[String]| shard(&names.iter().map(String::as_str).collect::<Vec<_>>());
    let before = upload(&[("shop/a", named(&old))]);
    let mut session = CatalogUploadSession::begin(before.clone(), wire::Want::default()).unwrap();
    session.next_write(&before);
    session.on_written(written(1, vec![])).unwrap();
    let after = upload(&[("shop/a", named(&new))]);
    let first = summarize_write(session.next_write(&after));
    assert_eq!(first[..2], ["drop shop/a 600", "put shop/a 100"]);
}

#[test]
fn large_shards_go_in_chunks_and_writes_are_bounded() {
    let names: Vec<String> = (0..250).map(|n| format!("p-{n}")).collect();
    let pods: Vec<&str> = names.iter().map(String::as_str).collect();
    let start = upload(&[]);
    let mut session = CatalogUploadSession::begin(start.clone(), wire::Want::default()).unwrap();
    assert_eq!(summarize_write(session.next_write(&start)), ["lanes 0", "synced 0"]);
    session.on_written(written(1, vec![])).unwrap();
    let services: Vec<String> = (0..600).map(|n| format!("shop/s-{n}")).collect();
    let mut shards: Vec<(&str, sealane_agent_model::catalog::ExportShard)> =
        services.iter().map(|s| (s.as_str(), shard(&[]))).collect();
    shards[0].1 = shard(&pods);
    shards.iter_mut().skip(1).for_each(|(_, s)| {
        s.export.spec.as_mut().unwrap().annotations.insert("x".to_owned(), "y".repeat(4_000));
    });
    let desired = upload(&shards);
    let (mut sequence, mut exports, mut put) = (1, 0, BTreeSet::<EndpointId>::new());
    while let Some(write) = session.next_write(&desired) {
        sequence += 1;
        assert_eq!(write.sequence, sequence);
        assert!(write.changes.iter().map(Message::encoded_len).sum::<usize>() <= MAX_WRITE_BYTES);
        for change in write.changes {
            match CatalogChange::from_wire(change).unwrap() {
                CatalogChange::PutExport { .. } => exports += 1,
                CatalogChange::PutEndpoints { endpoints, .. } => {
                    assert!(endpoints.len() <= 100);
                    put.extend(endpoints.into_iter().map(|e| e.id));
                }
                other => panic!("{other:?}"),
            }
        }
        session.on_written(written(sequence, vec![])).unwrap();
    }
    assert_eq!((exports, put.len()), (600, 250));
    assert!(sequence > 4, "{sequence} writes");
}

#[test]
fn acknowledged_catalog_is_reported_once_and_noop_change_immediately() {
    let start = upload(&[("shop/a", shard(&["a-0"]))]);
    let mut session = CatalogUploadSession::begin(start.clone(), wire::Want::default()).unwrap();
    assert_eq!(
        (summarize_write(session.next_write(&start)), session.take_acknowledged()),
        (vec!["lanes 0".to_owned(), "synced 1".to_owned()], None)
    );
    session.on_written(written(1, vec![])).unwrap();
    let at = |index| Revision { generation: 1, index };
    assert_eq!(session.take_acknowledged(), Some((start.catalog.clone(), at(1))));
    assert_eq!((session.next_write(&start), session.take_acknowledged()), (None, None));

    let renamed = sealane_agent_model::catalog::ExportShard { generation: Some(9), ..shard(&["a-0"]) };
    let edited = upload(&[("shop/a", renamed)]);
    assert_eq!(summarize_write(session.next_write(&edited)), Vec::<String>::new());
    assert_eq!(session.take_acknowledged(), Some((edited.catalog.clone(), at(1))));

    let more = upload(&[("shop/a", shard(&["a-0", "a-1"]))]);
    assert!(session.next_write(&more).is_some() && session.take_acknowledged().is_none());
    session.on_written(written(2, vec![])).unwrap();
    assert_eq!(session.take_acknowledged(), Some((more.catalog.clone(), at(2))));
}

#[test]
fn servers_without_routes_get_the_export_without_them() {
    let mut routed = shard(&["a-0"]);
    routed.export.spec.as_mut().unwrap().routing.push(sealane_core::model::routing::FederatedObject {
        parent_subsets: Default::default(),
        kind: "HTTPRoute".to_owned(),
        name: "canary".to_owned(),
        generation: 1,
        created: sealane_core::time::Millis(0),
        spec: "{}".into(),
        summary: String::new(),
    });
    for with_routes in [false, true] {
        let [plain, routed] = [shard(&["a-0"]), routed.clone()].map(|shard| CatalogUpload {
            command_version: if with_routes { 6 } else { 5 },
            ..upload(&[("shop/a", shard)])
        });
        let all = || wire::Want {
            shards: vec![ServiceKey::parse("shop/a").unwrap().to_wire()],
            ..Default::default()
        };
        assert_eq!(routed.changes_since(&plain, &mut BTreeMap::new()).len(), usize::from(with_routes));
        assert_eq!(routed.digests() != plain.digests(), with_routes);
        assert_eq!(
            routed.initial_changes(all()).unwrap() != plain.initial_changes(all()).unwrap(),
            with_routes
        );
    }
}
