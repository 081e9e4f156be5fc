use super::harness::{
    TEST_TIMEOUT, TestServers, TestSession, benchmark_limit, endpoints, eventually, export, interest,
    subscribe,
};
use crate::lease::LEASE_TTL;
use sealane_core::name::ServiceKey;
use sealane_core::state::Lease;
use sealane_core::view::CandidateRoute;
use sealane_proto::Wire;
use sealane_proto::federation::v1 as pb;
use sealane_proto::types::v1::Revision;
use std::time::{Duration, Instant};
use tonic::Code;

fn cart() -> ServiceKey {
    ServiceKey::parse("shop/cart").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn export_reaches_importer_and_is_removed_again() {
    let bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    let _east = east.publish(&bench, 1, 1, &[]).await;
    let mut watching = east.watch(&bench, 1, subscribe(&bench)).await.unwrap();
    assert!(watching.synced().await);
    assert_eq!(watching.import("shop/cart"), None);
    let mut session = west.publish(&bench, 1, 2, &["shop/cart"]).await;
    watching.until("the import", |w| w.import("shop/cart").is_some()).await;
    let import = watching.import("shop/cart").unwrap();
    assert_eq!(import.clusters.iter().map(ToString::to_string).collect::<Vec<_>>(), ["west"]);
    let gone = sealane_core::command::CatalogChange::RemoveExport { service: cart() };
    let written = session.write(2, &[gone]).await.unwrap();
    watching.until("the deletion", |w| w.import("shop/cart").is_none()).await;
    let seen = watching.token.revision.unwrap();
    assert_eq!(seen, written.revision.unwrap(), "the delta carries the revision of the write");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_resumes_with_the_difference_or_is_refused_and_resyncs_by_digests() {
    let bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    let mut session = west.publish(&bench, 1, 2, &["shop/cart", "shop/pay"]).await;
    let _east = east.publish(&bench, 1, 1, &["shop/own"]).await;
    let mut first = east.watch(&bench, 1, subscribe(&bench)).await.unwrap();
    assert!(first.synced().await);
    let (token, items) = (first.token.clone(), first.items.clone());
    drop(first);
    session
        .write(2, &[sealane_core::command::CatalogChange::RemoveExport { service: cart() }])
        .await
        .unwrap();

    let resume = pb::Subscribe { resume: Some(token.clone()), ..subscribe(&bench) };
    let mut again = east.watch(&bench, 1, resume).await.unwrap();
    again.items = items.clone();
    assert!(!again.synced().await, "resumed, not resynced");
    assert!(again.import("shop/cart").is_none() && again.import("shop/pay").is_some());

    let foreign = pb::ResumeToken { federation: vec![7; 16], ..token };
    let resume = pb::Subscribe { resume: Some(foreign), ..subscribe(&bench) };
    let mut refused = east.watch(&bench, 1, resume).await.unwrap();
    let pb::watch_reply::Kind::ResumeRefused(_) = refused.step().await.unwrap() else { panic!("resumed") };
    refused.items = items;
    let kind = pb::watch_request::Kind::Subscribe(pb::Subscribe {
        held: refused.item_digests(),
        ..subscribe(&bench)
    });
    refused.requests.send(pb::WatchRequest { kind: Some(kind) }).await.unwrap();
    let pb::watch_reply::Kind::Subscribed(_) = refused.step().await.unwrap() else {
        panic!("not subscribed")
    };
    let pb::watch_reply::Kind::Delta(delta) = refused.step().await.unwrap() else { panic!("no delta") };
    assert!(delta.upserts.len() <= 1, "only what changed is sent: {:?}", delta.upserts);
    assert!(refused.synced().await);
    assert_eq!(refused.items, again.items);
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_answered_in_order_and_a_repeated_one_has_no_second_effect() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let mut session = east.session(&bench, 1, 1).await.unwrap();
    for n in 1..=100 {
        let change = if n == 1 { export(&cart()) } else { endpoints(&cart(), n) };
        session.post(u64::from(n), &[change]).await;
    }
    for n in 1..=100 {
        assert_eq!(session.written().await.unwrap().sequence, n);
    }
    let again = session.write(100, &[endpoints(&cart(), 100)]).await.unwrap();
    assert_eq!(again.sequence, 100);
    let gap = session.write(102, &[]).await.unwrap_err();
    assert_eq!(gap.code(), Code::FailedPrecondition, "{gap}");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn digests_find_what_the_store_lacks_and_nothing_else() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let session = east.publish(&bench, 1, 1, &["shop/cart"]).await;
    drop(session);
    let state = bench.replica(1).state();
    let cluster = &state.1.state.clusters[&east.id];
    let shard = state.1.state.shard(&cart(), east.id).unwrap();
    use sealane_proto::digest;
    let digests = pb::Digests {
        shards: vec![
            pb::ShardDigest { service: Some(cart().to_wire()), digest: digest::of_shard(shard).to_vec() },
            pb::ShardDigest {
                service: Some(ServiceKey::parse("shop/new").unwrap().to_wire()),
                digest: vec![0; 32],
            },
        ],
        profile: digest::profile(&cluster.network, &cluster.locality, &cluster.probes).to_vec(),
        gateways: digest::gateways(&cluster.gateways).to_vec(),
        bundle: vec![0; 32],
        interest: digest::interest(&cluster.interest).to_vec(),
    };
    let mut session = east.session(&bench, 1, 2).await.unwrap();
    session.send(pb::export_request::Kind::Digests(digests.clone())).await;
    let pb::export_reply::Kind::Want(want) = session.next_reply().await.unwrap() else { panic!("no want") };
    let shards = vec![ServiceKey::parse("shop/new").unwrap().to_wire()];
    assert_eq!(want, pb::Want { shards, bundle: true, ..Default::default() });

    session.write(1, &[endpoints(&cart(), 99)]).await.unwrap();
    let mut session = east.session(&bench, 1, 3).await.unwrap();
    session.send(pb::export_request::Kind::Digests(digests)).await;
    let pb::export_reply::Kind::Want(want) = session.next_reply().await.unwrap() else { panic!("no want") };
    assert!(want.shards.contains(&cart().to_wire()), "the cached digest of a changed shard was used");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_session_fences_older_one() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let mut older = east.session(&bench, 1, 1).await.unwrap();
    let _newer = east.session(&bench, 1, 2).await.unwrap();
    let fenced = older.write(1, &[]).await.unwrap_err();
    assert_eq!(fenced.code(), Code::FailedPrecondition);
    assert!(fenced.message().starts_with("fenced"), "{fenced}");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cloned_agent_is_refused_and_named_until_the_holders_stream_ends() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let mut holder = east.session(&bench, 1, 1).await.unwrap();
    let mut clone = TestSession::open(&bench, 1, &east, 2, 2).await.unwrap();
    let refused = clone.next_reply().await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert!(refused.message().starts_with("held"), "{refused}");
    let holder_id = sealane_core::identity::InstanceId([1; 16]).to_string();
    assert!(refused.message().contains(&holder_id), "{refused}");
    assert!(refused.message().contains("two agents run with the same identity"), "{refused}");
    let session = bench.replica(1).state().1.state.clusters[&east.id].session.clone().unwrap();
    assert_eq!(session.refused.map(|(instance, _)| instance.0), Some([2; 16]));
    holder.write(1, &[]).await.unwrap();
    // When an agent dies its stream ends, so a new agent process can open a session without waiting for the lease to expire.
    drop(holder);
    let began = std::time::Instant::now();
    eventually("the log records the end of the stream", || async {
        let session = bench.replica(1).state().1.state.clusters[&east.id].session.clone();
        session.filter(|session| session.closed)
    })
    .await;
    TestSession::open(&bench, 1, &east, 3, 2).await.unwrap().next_reply().await.unwrap();
    assert!(began.elapsed() < benchmark_limit(LEASE_TTL), "it waited for the lease's end");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_federation_or_protocol_is_rejected_with_reason() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    for hello in [
        pb::Hello { federation: vec![7; 16], ..sealane_proto::hello::hello(None) },
        pb::Hello { min_protocol: 90, max_protocol: 91, ..Default::default() },
    ] {
        let refused = east.watch(&bench, 1, pb::Subscribe { hello: Some(hello), ..Default::default() }).await;
        assert_eq!(refused.err().unwrap().code(), Code::FailedPrecondition);
    }
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_lease_lapses_and_a_heartbeat_revives_it() {
    let bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    let began = Instant::now();
    let silent = east.publish(&bench, 1, 1, &[]).await;
    let beating = west.publish(&bench, 1, 2, &[]).await;
    let lease = || bench.replica(1).state().1.state.clusters[&east.id].lease;
    let mut n = 0;
    while matches!(lease(), Lease::Live { .. }) {
        n += 1;
        assert!(n < 200, "the lease of a silent agent lapses");
        beating.heartbeat(n).await;
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    assert!(began.elapsed() >= LEASE_TTL, "not before its TTL: {:?}", began.elapsed());
    silent.heartbeat(1).await;
    eventually("the lease is live again", || async { matches!(lease(), Lease::Live { .. }).then_some(()) })
        .await;
    let live = bench.replica(1).state().1.state.clusters[&west.id].lease;
    assert!(matches!(live, Lease::Live { .. }), "who beats does not lapse");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_of_the_same_network_is_direct() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let _session = east.publish(&bench, 1, 1, &["shop/cart"]).await;
    let mut watching = east.watch(&bench, 1, subscribe(&bench)).await.unwrap();
    watching.until("the import", |w| w.import("shop/cart").is_some()).await;
    let import = watching.import("shop/cart").unwrap();
    assert!(
        matches!(import.candidates[0].path, CandidateRoute::Direct { inbound_port: None, .. }),
        "{import:?}"
    );
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_of_replaced_session_does_not_renew_lease() {
    let bench = TestServers::new().await;
    let east = bench.member(1, "east").await;
    let mut older = east.session(&bench, 1, 1).await.unwrap();
    let _newer = east.session(&bench, 1, 2).await.unwrap();
    older.heartbeat(1).await;
    let fenced = older.next_reply().await.unwrap_err();
    assert_eq!(fenced.code(), Code::FailedPrecondition, "{fenced}");
    assert!(fenced.message().starts_with("fenced"), "{fenced}");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_learns_which_peers_lack_its_roots() {
    let bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    // Cluster north neither imports from nor exports to the other two clusters.
    let _stranger = bench.member(1, "north").await;
    let east_session = east.publish(&bench, 1, 1, &[]).await;
    let watching = east.watch(&bench, 1, subscribe(&bench)).await.unwrap();
    let mut session = west.publish(&bench, 1, 2, &["shop/cart"]).await;
    let published = session.write(2, &[interest(&["shop"])]).await.unwrap().revision;
    let mut number = 0;
    let mut heartbeat = async |published| {
        number += 1;
        session.send(pb::export_request::Kind::Heartbeat(pb::Heartbeat { number, published })).await;
        match session.next_reply().await.unwrap() {
            pb::export_reply::Kind::Heartbeat(ack) => ack.holders,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(heartbeat(None).await, None);
    let later = published.map(|r| Revision { index: r.index + 1_000_000, ..r });
    assert_eq!(heartbeat(later).await, None, "that version is not known yet");
    let reply = heartbeat(published).await.unwrap();
    assert_eq!((reply.published, reply.missing), (published, vec!["east".to_owned()]));
    let applied = pb::Applied { revision: published, ..pb::Applied::default() };
    let kind = Some(pb::watch_request::Kind::Applied(applied));
    watching.requests.send(pb::WatchRequest { kind }).await.unwrap();
    let end = Instant::now() + TEST_TIMEOUT;
    let mut beats = 0;
    while !heartbeat(published).await.unwrap().missing.is_empty() {
        assert!(Instant::now() < end, "the acknowledgement does not count");
        // Keep east's lease, because a cluster whose lease has lapsed is not reported either.
        beats += 1;
        east_session.heartbeat(beats).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let lease = bench.replica(1).state().1.state.clusters[&east.id].lease;
    assert!(matches!(lease, Lease::Live { .. }), "{lease:?}");
    bench.stop().await;
}
