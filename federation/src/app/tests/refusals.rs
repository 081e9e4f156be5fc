//! Tests that a server's refusals reach the problems of every server.

use super::harness::{TestServers, eventually};
use sealane_api::{Problems, Severity};
use sealane_proto::federation::v1::JoinRequest;
use sealane_proto::federation::v1::enroll_client::EnrollClient;
use sealane_trust::csr::Csr;
use sealane_trust::key::PrivateKey;

#[tokio::test(flavor = "multi_thread")]
async fn a_reused_join_token_is_reported_and_an_unknown_one_is_not() {
    let mut bench = TestServers::new().await;
    let other = bench.add_server().await;
    let key = || PrivateKey::generate().unwrap();
    let csr = Csr::create(&key()).unwrap().der().to_vec();
    let unknown = JoinRequest { secret: vec![7; 32], csr, projected: None };
    EnrollClient::new(bench.channel(1, None)).join(unknown).await.unwrap_err();
    let token = bench.token(1, Some("west")).await;
    bench.enroll(1, &token, &key()).await.unwrap();
    bench.enroll(1, &token, &key()).await.unwrap_err();

    let refusals = eventually("the other server reports the refusal", || async {
        let mut found: Problems =
            serde_json::from_slice(&bench.get(other, "/api/v1/problems").await.1).unwrap();
        found.problems.retain(|problem| problem.code == "client-refused");
        Some(found.problems).filter(|problems| !problems.is_empty())
    })
    .await;
    let [refusal] = &refusals[..] else { panic!("{refusals:?}") };
    assert_eq!(refusal.severity, Severity::Notice);
    let expected = "the servers refused an agent of west: the join token was already used";
    assert!(refusal.message.starts_with(expected), "{refusal:?}");
    bench.stop().await;
}
