//! The Certificate of `certificates.md` as a cluster's root, issued and renewed by the real cert-manager.

use super::issuer::{CompanyIssuer, IssuedCa};
use crate::member::MemberCluster;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{LabCluster, LabClusterSpec, TrafficGenerator, inspect};
use sealane_lab::{ClusterPair, call, repository};
use sealane_tests::WAIT_TIMEOUT;
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane};
use sealane_trust::pem;
use serde_json::{Value, json};

/// The manual's Certificate, for this cluster.
fn certificate_of_the_manual(cluster: &str) -> Result<Value> {
    let page = std::fs::read_to_string(repository::root().join("docs/operate/certificates.md"))?;
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
    let block =
        blocks.find(|block| block.contains("kind: Certificate\n")).context("the page has no Certificate")?;
    Ok(serde_saphyr::from_str(&block.replace("west", cluster))?)
}

fn is_signing_root(ca: &IssuedCa, stored: &[u8]) -> Result<bool> {
    Ok(pem::certificates(stored)?[..] == pem::certificates(ca.certificate.as_bytes())?[..1])
}

#[test]
fn cert_manager_issues_and_renews_a_clusters_root() {
    with_plane("cert_manager_issues_and_renews_a_clusters_root", async |lab| {
        let west =
            LabClusterSpec { agent: vec!["--svid-ttl=16s".to_owned()], ..LabClusterSpec::new("west", 3) };
        let mut pair =
            ClusterPair::with(lab, 1, LabClusterSpec::new("east", 1).without_gateway(), west).await?;
        // Without sessions, every request verifies a certificate.
        pair.west.export_without_sessions("shop", "echo")?;
        let mut north = MemberCluster::enrol(&pair.federation, lab, Shape::new("north", 5), 5).await?;
        let mut issuer = CompanyIssuer::start(lab, &north.plane).await?;

        let traffic = TrafficGenerator::start(pair.east.pod("client")?.calls("shop/echo:80")?);
        default_key_is_refused(&mut pair.west, &mut issuer, &north.plane).await?;
        let first = issuer.issue(&north.plane, &certificate_of_the_manual("west")?).await?;
        ensure!(first.key.starts_with("-----BEGIN EC PRIVATE KEY"), "the default encoding has changed");
        wait_for_whole_rotation(&pair, &first).await?;
        let second = issuer.renew(&north.plane, "Always").await?;
        ensure!(second.key != first.key);
        wait_for_whole_rotation(&pair, &second).await?;
        let third = issuer.renew(&north.plane, "Never").await?;
        ensure!(third.key == second.key && third.certificate != second.certificate);
        wait_for_whole_rotation(&pair, &third).await?;
        let tally = traffic.stop_when_conclusive().await;
        ensure!(tally.failed == 0, "{tally:?}");

        let problems = pair.federation.client()?.problems().await?.context("no list of problems")?.problems;
        ensure!(problems.iter().all(|problem| problem.code != "certificate-expiring"), "{problems:?}");
        new_cluster_starts_with_the_issued_root(&mut north, &mut issuer).await
    });
}

/// cert-manager generates an RSA key by default. The agent keeps its root, and names the setting.
async fn default_key_is_refused(
    west: &mut LabCluster,
    issuer: &mut CompanyIssuer,
    plane: &ControlPlane,
) -> Result<()> {
    let mut certificate = certificate_of_the_manual("west")?;
    certificate["spec"].as_object_mut().context("no spec")?.remove("privateKey");
    issuer.issue(plane, &certificate).await?;
    west.restart_agent_with(&[&issuer.root_dir_option()]).await?;
    let reported = until_true("the agent reports the RSA key", WAIT_TIMEOUT, async || {
        let root = inspect::agent(west.agent_admin()).await?["root"].take();
        let problem = root["problem"].as_str().unwrap_or_default();
        ensure!(problem.contains("this is an RSA key") && problem.contains("algorithm: ECDSA"), "{root}");
        Ok(root["former_trusted"] == false)
    });
    reported.await.map(drop)
}

/// Waits until west signs with this CA, and has withdrawn its previous root.
async fn wait_for_whole_rotation(pair: &ClusterPair, ca: &IssuedCa) -> Result<()> {
    for is_trusted in [true, false] {
        until_true(&format!("the previous root is trusted: {is_trusted}"), WAIT_TIMEOUT, async || {
            let root = inspect::agent(pair.west.agent_admin()).await?["root"].take();
            ensure!(root["former_trusted"] == is_trusted && root["problem"].is_null(), "{root}");
            is_signing_root(ca, &std::fs::read(pair.west.state().join("ca/root.pem"))?)
        })
        .await?;
    }
    call(&pair.east, "echo").await.map(drop)
}

/// An agent that keeps its roots in a Secret, and a key in cert-manager's other encoding.
async fn new_cluster_starts_with_the_issued_root(
    north: &mut MemberCluster,
    issuer: &mut CompanyIssuer,
) -> Result<()> {
    let mut certificate = certificate_of_the_manual("north")?;
    certificate["spec"]["privateKey"]["encoding"] = json!("PKCS8");
    let first = issuer.issue(&north.plane, &certificate).await?;
    ensure!(first.key.starts_with("-----BEGIN PRIVATE KEY"));
    north.start_with("a", None, &[&issuer.root_dir_option()]).await?;
    let signs_with = async |ca: &IssuedCa| {
        let template = r#"--output=go-template={{index .data "tls.crt" | base64decode}}"#;
        let get = ["get", "secret/sealane-agent-ca", "--namespace=sealane-system", template];
        is_signing_root(ca, north.plane.kubectl(&get).await?.as_bytes())
    };
    ensure!(signs_with(&first).await?, "the agent generated a root");
    let second = issuer.renew(&north.plane, "Always").await?;
    until_true("north has the renewed root", WAIT_TIMEOUT, async || signs_with(&second).await).await.map(drop)
}
