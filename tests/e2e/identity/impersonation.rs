//! Impersonation with wrong certificates: an impostor server receives no data, and an impostor client is rejected.

use anyhow::{Context, Result, ensure};
use sealane_core::identity::SpiffeId;
use sealane_demo::harness::mtls_client::{ALPN, DialRefusal, DirectCaller};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, RecordingRelay, http, inspect, wait,
};
use sealane_lab::faults::forge;
use sealane_lab::faults::impostor::ImpostorServer;
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use sealane_trust::tls::TlsIdentity;
use std::net::SocketAddr;
use std::time::Duration;

/// Three clusters: `east` calls `shop/echo` of `west`, through its gateway, and `shop/stock` of `edge`, directly.
struct ThreeClusters {
    _federation: LocalFederation,
    east: LabCluster,
    west: LabCluster,
    edge: LabCluster,
}

impl ThreeClusters {
    async fn new(lab: &LocalLab) -> Result<Self> {
        let federation = LocalFederation::create(lab, &[]).await?;
        let lan = |name: &str, block| LabClusterSpec::new(name, block).in_network("lan");
        let (mut east, mut west, mut edge) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, lan("east", 1)),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3).tapped()),
            LabCluster::enrol(&federation, lab, lan("edge", 5))
        )?;
        let client = LocalPodSpec::client("client", "client", lab.address(8, 10), 15_008);
        let client = client.calling("echo", 80, 18_001).calling("stock", 80, 18_002);
        let echo = LocalPodSpec::server("echo-1", "echo", lab.address(9, 10), 8080, 15_008).of("echo");
        let stock = LocalPodSpec::server("stock-1", "stock", lab.address(10, 10), 8080, 15_008).of("stock");
        for (site, service, pod) in [(&mut west, "echo", echo), (&mut edge, "stock", stock.tapped(15_009))] {
            site.serve("shop", service, 80)?;
            site.start_pod(pod).await?;
            site.export("shop", service)?;
        }
        east.start_pod(client).await?;
        let three = ThreeClusters { _federation: federation, east, west, edge };
        three.answered("echo", "west/echo-1").await?;
        three.answered("stock", "edge/stock-1").await?;
        Ok(three)
    }

    async fn answered(&self, service: &str, by: &str) -> Result<()> {
        wait::until_true(&format!("{service} is answered by {by}"), WAIT_TIMEOUT, async || {
            Ok(sealane_lab::call(&self.east, service).await?.name == by)
        })
        .await?;
        Ok(())
    }
}

/// An impostor's identity, and the reason for which it must be rejected.
struct ImpostorCase {
    who: &'static str,
    identity: TlsIdentity,
    reason: &'static str,
}

const WRONG_DOMAIN: &str = "was expected";
const NOT_ACCEPTED: &str = "which is not accepted here";
const UNKNOWN: &str = "is not signed by a root that is trusted here";
const EXPIRED: &str = "certificate expired";

fn case(who: &'static str, identity: TlsIdentity, reason: &'static str) -> ImpostorCase {
    ImpostorCase { who, identity, reason }
}

/// The impostor identities for the service `shop/NAME` of cluster `owner`: those that `owner` can issue for another
/// ServiceAccount, and those that another cluster can issue.
async fn cases(owner: &LabCluster, other_cluster: &LabCluster, name: &str) -> Result<Vec<ImpostorCase>> {
    let (theirs, own) = (forge::authority(owner)?, forge::authority(other_cluster)?);
    let id = format!("spiffe://{}/ns/shop/sa/{name}", theirs.trust_domain());
    let true_root = std::slice::from_ref(theirs.root_certificate());
    Ok(vec![
        case(
            "the thief's own workload of the same name",
            DirectCaller::enrol(other_cluster, "shop", name).await?.identity,
            WRONG_DOMAIN,
        ),
        case(
            "the thief's gateway",
            DirectCaller::enrol_as(other_cluster, &["--gateway"]).await?.identity,
            WRONG_DOMAIN,
        ),
        case(
            "another account of the owner",
            DirectCaller::enrol(owner, "shop", "other").await?.identity,
            NOT_ACCEPTED,
        ),
        case(
            "the owner's gateway",
            DirectCaller::enrol_as(owner, &["--gateway"]).await?.identity,
            NOT_ACCEPTED,
        ),
        case("the owner's identity by the thief's authority", forge::identity(&own, &id, &[])?, UNKNOWN),
        case("the same, with the owner's root behind it", forge::identity(&own, &id, true_root)?, UNKNOWN),
        case("what the owner was", forge::expired(&theirs, &SpiffeId::parse(&id)?)?, EXPIRED),
    ])
}

/// Calls a service until the caller's proxy rejects the impostor for the expected reason. None of the test's requests may
/// ever get a response.
async fn calls_are_refused(three: &ThreeClusters, service: &str, case: &ImpostorCase) -> Result<()> {
    let pod = three.east.pod("client")?;
    let entry = pod.calls(&format!("shop/{service}:80"))?;
    let what = format!("{service} is refused, because of {}", case.who);
    wait::until_true(&what, WAIT_TIMEOUT, async || {
        let answer = http::get_with_marker(entry, "marker-for-nobody", http::REQUEST_TIMEOUT).await;
        ensure!(answer.is_err(), "{}: it was answered", case.who);
        let name = format!("shop/{service}");
        let all = inspect::connections(pod.admin).await?;
        let last = all.into_iter().rfind(|c| c.direction == "outbound" && c.service.as_ref() == Some(&name));
        let reason = last.and_then(|c| c.reason).context("no connection in the record")?;
        ensure!(reason.contains(case.reason), "{reason}");
        Ok(true)
    })
    .await?;
    Ok(())
}

/// Runs all impostor cases at one address, and then the legitimate identity.
async fn run_impostor_cases(
    three: &ThreeClusters,
    address: SocketAddr,
    service: &str,
    cases: &[ImpostorCase],
    own: &LabCluster,
) -> Result<()> {
    let impostor = ImpostorServer::bind(address, &cases[0].identity, &[ALPN]).await?;
    for case in cases {
        impostor.present(&case.identity);
        let refused = impostor.captured().refused;
        calls_are_refused(three, service, case).await?;
        let what = format!("the impostor has counted a refusal of {}", case.who);
        wait::until_true(&what, WAIT_TIMEOUT, async || Ok(impostor.captured().refused > refused)).await?;
        let captured = impostor.captured();
        ensure!(captured.bytes.is_empty(), "{}: {captured:?}", case.who);
    }
    // Control: with the right identity, the impostor server does receive the data.
    impostor.present(&DirectCaller::enrol(own, "shop", service).await?.identity);
    let entry = three.east.pod("client")?.calls(&format!("shop/{service}:80"))?;
    wait::until_true("the true one hears the marker", WAIT_TIMEOUT, async || {
        let _ = http::get_with_marker(entry, "marker-for-the-true-one", Duration::from_millis(500)).await;
        Ok(impostor.captured().contains(b"marker-for-the-true-one"))
    })
    .await?;
    let captured = impostor.captured();
    ensure!(!captured.contains(b"marker-for-nobody"), "{captured:?}");
    Ok(())
}

#[test]
fn impostor_server_receives_no_data() {
    in_lab(async |lab| {
        let mut three = ThreeClusters::new(lab).await?;
        let (gateway, inbound) = (three.west.gateway_address(), three.edge.pod("stock-1")?.inbound());
        // The clusters `edge` and `west` impersonate each other. Both are legitimate members.
        let at_gateway = cases(&three.west, &three.edge, "echo").await?;
        let at_endpoint = cases(&three.edge, &three.west, "stock").await?;
        three.west.gateway_tap = None;
        three.edge.pod_mut("stock-1")?.tap = None;
        tokio::try_join!(
            run_impostor_cases(&three, gateway, "echo", &at_gateway, &three.west),
            run_impostor_cases(&three, inbound, "stock", &at_endpoint, &three.edge)
        )?;
        // With the real servers back, calls work again.
        let listen = three.west.gateway_listen();
        let back = async || Ok(RecordingRelay::start(gateway, listen).await.ok());
        three.west.gateway_tap = Some(wait::until("the place is free", WAIT_TIMEOUT, back).await?.0);
        wait::until_true("stock's place is free", WAIT_TIMEOUT, async || {
            Ok(three.edge.pod_mut("stock-1")?.start_tap().await.is_ok())
        })
        .await?;
        three.answered("echo", "west/echo-1").await?;
        three.answered("stock", "edge/stock-1").await
    });
}

/// An endpoint with a wrong certificate fails no call while another endpoint works.
#[test]
fn call_skips_an_endpoint_with_a_wrong_certificate() {
    in_lab(async |lab| {
        let mut three = ThreeClusters::new(lab).await?;
        let next = LocalPodSpec::server("stock-2", "stock", lab.address(10, 11), 8080, 15_008).of("stock");
        three.edge.start_pod(next).await?;
        three.answered("stock", "edge/stock-2").await?;
        let address = three.edge.pod("stock-1")?.inbound();
        three.edge.pod_mut("stock-1")?.tap = None;
        let other = DirectCaller::enrol(&three.edge, "shop", "other").await?.identity;
        let impostor = ImpostorServer::bind(address, &other, &[ALPN]).await?;
        for _ in 0..60 {
            ensure!(sealane_lab::call(&three.east, "stock").await?.name == "edge/stock-2");
        }
        let captured = impostor.captured();
        ensure!(captured.refused > 0 && captured.bytes.is_empty(), "{captured:?}");
        Ok(())
    });
}

/// A caller that presents a cluster's identity without a valid certificate from that cluster's CA is rejected.
#[test]
fn caller_with_another_clusters_identity_is_rejected() {
    in_lab(async |lab| {
        let three = ThreeClusters::new(lab).await?;
        let sni = "p80.echo.shop.svc.clusterset.local";
        let west = forge::authority(&three.west)?;
        let trust = DirectCaller::enrol(&three.west, "shop", "echo").await?.bundle;
        let (east, edge) = (forge::authority(&three.east)?, forge::authority(&three.edge)?);
        let id = format!("spiffe://{}/ns/shop/sa/client", east.trust_domain());
        let root = std::slice::from_ref(east.root_certificate());
        let forged = [
            ("east's identity by edge's authority", forge::identity(&edge, &id, &[])?),
            ("the same, with east's root behind it", forge::identity(&edge, &id, root)?),
            ("the same, with west's root behind it", forge::identity(&edge, &id, west.chain())?),
            ("what east's client was", forge::expired(&east, &SpiffeId::parse(&id)?)?),
            ("an agent of the federation", forge::agent(&three.edge)?),
            // This identity is from an allowed cluster, but is a gateway's and not a workload's.
            ("east's gateway", DirectCaller::enrol_as(&three.east, &["--gateway"]).await?.identity),
        ];
        let addresses = [three.west.gateway_address(), three.west.pod("echo-1")?.inbound()];
        for address in addresses {
            for (who, identity) in &forged {
                let caller = DirectCaller { identity: identity.clone(), bundle: trust.clone() };
                let answer = caller.dial_with_alert_timeout(address, sni, &trust, WAIT_TIMEOUT).await?;
                ensure!(matches!(answer, Err(DialRefusal::Alert(_))), "{who} at {address}: {answer:?}");
            }
            // Control: the same identity is accepted when its own cluster's CA signs it.
            let caller = DirectCaller { identity: forge::identity(&east, &id, &[])?, bundle: trust.clone() };
            let peer = caller.dial(address, sni, &trust).await??;
            ensure!(peer == "spiffe://west.sealane.local/ns/shop/sa/echo", "{peer}");
        }
        Ok(())
    });
}
