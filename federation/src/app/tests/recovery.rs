use super::harness::{TestServers, eventually, export, subscribe};
use crate::app::{ServerDirectory, recover};
use crate::args::RecoverArgs;
use sealane_core::name::ServiceKey;
use sealane_core::time::Revision;
use sealane_proto::Wire;
use sealane_proto::federation::v1 as pb;

#[tokio::test(flavor = "multi_thread")]
async fn one_surviving_disk_becomes_a_federation_with_everything_that_was_acknowledged() {
    let mut bench = TestServers::new().await;
    bench.add_server().await;
    bench.add_server().await;
    let east = bench.member(1, "east").await;
    let mut session = east.publish(&bench, 1, 1, &["shop/cart"]).await;
    let late = ServiceKey::parse("shop/late").unwrap();
    session.write(2, &[export(&late)]).await.unwrap();
    let survivor = bench.dir.path().join("1");
    for running in std::mem::take(&mut bench.servers).into_values() {
        running.stop().await;
    }
    // Delete the restart image (the stored state), so that only the raft log records which clusters joined. Their keys must
    // stay valid after the recovery.
    let image = ServerDirectory::load(&survivor).unwrap().storage().join("state");
    eventually("the restart image is gone", || async { std::fs::remove_dir_all(&image).ok() }).await;
    recover(RecoverArgs { dir: survivor.clone(), force_new_cluster: true }).await.unwrap();
    bench.restart(1, survivor).await;
    assert_eq!(bench.leader().await, 1);
    eventually("the lost servers are forgotten", || async {
        let state = bench.replica(1).state();
        (state.1.state.servers.len() == 1).then_some(())
    })
    .await;
    let mut watching = east.watch(&bench, 1, subscribe(&bench)).await.unwrap();
    watching
        .until("both services", |w| w.import("shop/cart").is_some() && w.import("shop/late").is_some())
        .await;
    let meta = bench.replica(1).state().1.state.meta.clone();
    assert_eq!(meta.next_server, meta.revision.generation, "no lost server's id is given again");
    // An agent with a newer view from a lost server keeps that view until all clusters have republished. The agent then gets
    // a full resync instead of waiting for the server to reach that revision again.
    let last_revision = bench.replica(1).state().1.revision();
    let lost = Revision { generation: last_revision.generation - 1, index: last_revision.index + 1_000 };
    let token = pb::ResumeToken { revision: Some(lost.to_wire()), ..watching.token.clone() };
    let resume = pb::Subscribe { resume: Some(token), ..subscribe(&bench) };
    let mut further = east.watch(&bench, 1, resume.clone()).await.unwrap();
    let early = further.step().await.unwrap_err();
    assert!(early.message().contains("cluster east has not sent its exports again yet"), "{early}");
    let _session = east.publish(&bench, 1, 2, &["shop/cart", "shop/late"]).await;
    let mut further = east.watch(&bench, 1, resume).await.unwrap();
    let refused = further.step().await.unwrap();
    assert!(matches!(refused, pb::watch_reply::Kind::ResumeRefused(_)), "{refused:?}");
    let removal = pb::RemoveClusterRequest { key: vec![1; 16], name: "east".to_owned() };
    bench.admin(1).remove_cluster(removal).await.unwrap();
    bench.stop().await;
}
