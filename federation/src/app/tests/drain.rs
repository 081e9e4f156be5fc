//! Tests of drains and transfers of ownership through real servers. `permissions` checks who may call their RPCs.

use super::harness::{TestServers, admin_key, eventually};
use super::restore::{backup, lose_and_restore};
use sealane_api::WhatIf;
use sealane_api::drain_effects::DrainProgress;
use sealane_core::model::drain::DrainSpec;
use sealane_proto::Wire;
use sealane_proto::federation::v1 as pb;
use tonic::{Code, Status};

async fn drain(bench: &TestServers, server: u64, name: &str, spec: DrainSpec) -> Result<(), Status> {
    let request =
        pb::DrainClusterRequest { key: admin_key(), name: name.to_owned(), spec: Some(spec.to_wire()) };
    bench.admin(server).drain_cluster(request).await.map(drop)
}

fn drain_of(bench: &TestServers, server: u64, name: &str) -> Option<DrainSpec> {
    let state = bench.servers[&server].serving.state();
    state.cluster_named(&name.parse().unwrap())?.drain.as_ref().map(|drain| drain.spec.clone())
}

async fn with_clusters(names: &[&str]) -> TestServers {
    let bench = TestServers::new().await;
    for name in names {
        bench.member(1, name).await;
    }
    bench
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_drain_changes_nothing_and_undrain_ends_one() {
    let bench = with_clusters(&["east", "west"]).await;
    let partial = DrainSpec { keep_percent: 10, reason: "upgrade".to_owned(), ..DrainSpec::default() };
    drain(&bench, 1, "west", partial.clone()).await.unwrap();
    for (name, keep_percent, why) in [
        ("north", 0, "there is no cluster north"),
        ("west", 101, "from 0% to 100%"),
        ("east", 0, "the last cluster"),
    ] {
        let refused =
            drain(&bench, 1, name, DrainSpec { keep_percent, ..DrainSpec::default() }).await.unwrap_err();
        assert!(refused.message().contains(why), "{refused}");
    }
    assert_eq!([drain_of(&bench, 1, "east"), drain_of(&bench, 1, "west")], [None, Some(partial)]);
    let request = pb::UndrainClusterRequest { key: admin_key(), name: "west".to_owned() };
    bench.admin(1).undrain_cluster(request).await.unwrap();
    assert_eq!(drain_of(&bench, 1, "west"), None);
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_ends_a_drain_at_its_time_and_keeps_the_others() {
    let mut bench = with_clusters(&["east", "north", "west"]).await;
    bench.add_server().await;
    bench.add_server().await;
    let lasting = DrainSpec { duration_ms: Some(3_600_000), ..DrainSpec::default() };
    drain(&bench, 1, "north", lasting.clone()).await.unwrap();
    let first = bench.leader().await;
    drain(&bench, first, "west", DrainSpec { duration_ms: Some(1_000), ..DrainSpec::default() })
        .await
        .unwrap();
    bench.servers.remove(&first).unwrap().stop().await;
    let second = bench.leader().await;
    eventually("the drain ends", || async {
        let (_, body) = bench.get(second, "/api/v1/clusters/west/drain?consistent=true").await;
        String::from_utf8_lossy(&body).contains("is not drained").then_some(())
    })
    .await;
    assert_eq!(drain_of(&bench, second, "north"), Some(lasting));
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_outlasts_a_restart_and_a_restore() {
    let mut bench = with_clusters(&["east", "west"]).await;
    let spec = DrainSpec { gateways: true, close_after_ms: Some(5), ..DrainSpec::default() };
    drain(&bench, 1, "west", spec.clone()).await.unwrap();
    bench.servers.remove(&1).unwrap().stop().await;
    bench.restart(1, bench.dir.path().join("1")).await;
    bench.leader().await;
    let backup = backup(&bench).await;
    assert_eq!(drain_of(&bench, 1, "west"), Some(spec.clone()));
    let restored = lose_and_restore(&mut bench, backup).await;
    assert_eq!(drain_of(&bench, restored, "west"), Some(spec));
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn preview_and_progress_name_the_agents_that_do_not_answer() {
    let bench = with_clusters(&["east"]).await;
    let west = bench.member(1, "west").await;
    let _session = west.publish(&bench, 1, 1, &["shop/cart"]).await;
    let (status, body) =
        bench.post(1, "/api/v1/what-if", "clusters: {west: {drain: {keep_percent: 10}}}").await;
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
    let preview = serde_json::from_slice::<WhatIf>(&body).unwrap().drain.unwrap();
    assert!(preview.moved.is_empty() && preview.unanswered.contains_key("west"), "{preview:?}");
    assert_eq!(drain_of(&bench, 1, "west"), None);
    drain(&bench, 1, "west", DrainSpec::default()).await.unwrap();
    for (scenario, expected) in
        [("clusters: {east: {drain: {}}}", 400), ("clusters: {north: {drain: {}}}", 404)]
    {
        assert_eq!(bench.post(1, "/api/v1/what-if", scenario).await.0, expected, "{scenario}");
    }
    let progress: DrainProgress =
        serde_json::from_slice(&bench.get(1, "/api/v1/clusters/west/drain").await.1).unwrap();
    assert!(progress.unanswered.contains_key("west"), "{progress:?}");
    bench.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_moves_the_services_that_the_new_owner_exports() {
    let bench = TestServers::new().await;
    let (east, west) = (bench.member(1, "east").await, bench.member(1, "west").await);
    let _first = west.publish(&bench, 1, 1, &["shop/cart", "shop/pay"]).await;
    let _second = east.publish(&bench, 1, 2, &["shop/cart"]).await;
    let select =
        |services| Some(pb::TransferSelection { from: "west".to_owned(), to: "east".to_owned(), services });
    let transfer = async |services: Vec<String>| {
        let request = pb::TransferOwnershipRequest { key: admin_key(), selection: select(services) };
        bench.admin(1).transfer_ownership(request).await
    };
    let owner = || {
        let state = bench.servers[&1].serving.state();
        state.service_config(&"shop/cart".parse().unwrap()).owner.unwrap().cluster.id
    };
    assert_eq!(transfer(vec!["shop/pay".to_owned()]).await.unwrap_err().code(), Code::NotFound);
    let too_many = (0..=1_000).map(|n| format!("shop/s{n}")).collect();
    assert_eq!(transfer(too_many).await.unwrap_err().code(), Code::InvalidArgument);
    let expected =
        pb::TransferPlan { services: vec!["shop/cart".to_owned()], not_exported: 1, ..Default::default() };
    let request = pb::PreviewTransferRequest { selection: select(Vec::new()) };
    let preview = bench.admin(1).preview_transfer(request).await.unwrap().into_inner();
    assert_eq!((preview.plan, owner()), (Some(expected.clone()), west.id));
    let reply = transfer(Vec::new()).await.unwrap().into_inner();
    assert_eq!((reply.plan, owner()), (Some(expected), east.id));
    bench.stop().await;
}
