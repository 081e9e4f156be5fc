//! Routing from one cluster to other clusters' endpoints: by port, network, gateway and sidecar, and by the service's
//! traffic policy.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{
    LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, inspect, manifests, wait,
};
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, call, in_lab};
use std::collections::{BTreeMap, BTreeSet};

/// The number of the test lab's subnet for the pods.
const POD_NETWORK: u8 = 12;
/// The number of calls that sample the load balancing.
const CALLS: usize = 60;

/// Creates the Service `shop/SERVICE` and a pod that serves it.
async fn serve(site: &mut LabCluster, lab: &LocalLab, service: &str, host: u8) -> Result<()> {
    site.serve("shop", service, 80)?;
    let pod =
        LocalPodSpec::server(&format!("{service}-1"), service, lab.address(POD_NETWORK, host), 8080, 15_008);
    site.start_pod(pod.of(service)).await
}

/// Starts a client pod whose sidecar listens for these services.
async fn client(site: &mut LabCluster, lab: &LocalLab, services: &[&str]) -> Result<()> {
    let mut client = LocalPodSpec::client("client", "client", lab.address(POD_NETWORK, 100), 15_008);
    for (port, service) in (18_001..).zip(services) {
        client = client.calling(service, 80, port);
    }
    site.start_pod(client).await
}

/// Counts the responses to calls to a service of `shop`, by pod.
async fn responses_by_pod(site: &LabCluster, service: &str) -> Result<BTreeMap<String, usize>> {
    let mut answers = BTreeMap::new();
    for _ in 0..CALLS {
        *answers.entry(call(site, service).await?.name).or_default() += 1;
    }
    Ok(answers)
}

/// Waits until exactly these pods answer, each at least a fifth of the calls. The balancer avoids a pod for some seconds after its
/// start, and after a late first byte.
async fn wait_for_balance(site: &LabCluster, service: &str, pods: [&str; 2]) -> Result<()> {
    wait::until_true("both pods get their share", WAIT_TIMEOUT, async || {
        let answers = responses_by_pod(site, service).await?;
        ensure!(answers.keys().eq(pods) && answers.values().all(|count| *count >= CALLS / 5), "{answers:?}");
        Ok(true)
    })
    .await?;
    Ok(())
}

/// Checks that `explain`, the import's condition and the caller's proxy agree on a service.
async fn agree(federation: &LocalFederation, east: &LabCluster, service: &str, reached: bool) -> Result<()> {
    let what = format!("shop/{service} is reached: {reached}");
    wait::until_true(&what, WAIT_TIMEOUT, async || {
        let explained = federation.client()?.explain(&format!("shop/{service}"), "east").await?;
        let (status, reason) =
            inspect::import_ready(&east.out(), "shop", service)?.context("there is no import")?;
        let called = call(east, service).await;
        ensure!(
            explained.ready == Some(reached) && (status == "True") == reached && called.is_ok() == reached,
            "explain: {:?} {:?}; Ready: {status} {reason}; called: {called:?}",
            explained.ready,
            explained.reach
        );
        Ok(true)
    })
    .await?;
    Ok(())
}

/// With one network or two, with or without a gateway or a sidecar: exactly the services reported as reachable are
/// reachable.
#[test]
fn reported_reachability_is_right_in_every_combination() {
    in_lab(async |lab| {
        let federation = LocalFederation::create(lab, &[]).await?;
        let spec = |name: &str, block| LabClusterSpec::new(name, block);
        let (mut east, near, near_shut, far, far_shut) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, spec("east", 1).in_network("lan").without_gateway()),
            LabCluster::enrol(&federation, lab, spec("near", 3).in_network("lan")),
            LabCluster::enrol(&federation, lab, spec("near-shut", 5).in_network("lan").without_gateway()),
            LabCluster::enrol(&federation, lab, spec("far", 7)),
            LabCluster::enrol(&federation, lab, spec("far-shut", 9).without_gateway()),
        )?;
        // Each exporter has one endpoint with a sidecar and one without.
        let mut exporters = [
            (near, [true, true]),
            (near_shut, [true, false]),
            (far, [true, true]),
            (far_shut, [false, false]),
        ];
        for (host, (site, _)) in (1..).zip(&mut exporters) {
            let name = site.name().to_owned();
            serve(site, lab, &name, host).await?;
            site.export("shop", &name)?;
        }
        client(&mut east, lab, &["near", "near-shut", "far", "far-shut"]).await?;
        for (site, [with_sidecar, _]) in &exporters {
            agree(&federation, &east, site.name(), *with_sidecar).await?;
        }
        for (site, [_, without]) in &exporters {
            let (name, pod) = (site.name(), site.pod(&format!("{}-1", site.name()))?);
            let bare =
                manifests::pod(name, "shop", &pod.spec.name, &pod.spec.account, pod.spec.address, None);
            site.apply(&format!("shop.{}.pod", pod.spec.name), &bare)?;
            agree(&federation, &east, name, *without).await?;
        }
        Ok(())
    });
}

/// One pod without a sidecar does not let the gateway decrypt traffic to the service's other pods.
#[test]
fn gateway_terminates_tls_only_for_pods_without_a_sidecar() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 1).await?;
        let bare = LocalPodSpec::server("echo-2", "echo", lab.address(9, 11), 8080, 15_008).of("echo");
        pair.west.start_pod(bare).await?;
        let manifest = manifests::pod("west", "shop", "echo-2", "echo", lab.address(9, 11), None);
        pair.west.apply("shop.echo-2.pod", &manifest)?;
        let admin = pair.east.pod("client")?.admin;
        wait::until_true("east tells both sorts apart", WAIT_TIMEOUT, async || {
            let config = inspect::config(admin).await?;
            Ok(config.candidates("shop/echo").any(|candidate| candidate.path == "gateway-itself"))
        })
        .await?;
        wait::until_true("each pod is answered for by whom it should be", WAIT_TIMEOUT, async || {
            let answers = responses_by_pod(&pair.east, "echo").await?;
            let of = |pod: &str| answers.get(pod).copied().unwrap_or(0);
            ensure!(answers.len() == 2, "{answers:?}");
            let mut records = inspect::connections(admin).await?;
            records.retain(|r| r.direction == "outbound" && r.service.as_deref() == Some("shop/echo"));
            let last = records.iter().rev().take(CALLS);
            let gateway = Some("spiffe://west.sealane.local/sealane/gateway");
            let by_gateway = last.filter(|record| record.peer_identity.as_deref() == gateway).count();
            ensure!(by_gateway == of("west/echo-2"), "the gateway answered {by_gateway} calls: {answers:?}");
            Ok(true)
        })
        .await?;
        wait_for_balance(&pair.east, "echo", ["west/echo-1", "west/echo-2"]).await
    });
}

/// A Service with two database endpoints outside the cluster. The operator allows only one of the addresses. The test never
/// calls them.
const OUTSIDE: &str = "\
apiVersion: v1
kind: Service
metadata: {name: ledger, namespace: shop}
spec: {ports: [{name: sql, port: 5432}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: ledger-a, namespace: shop, labels: {kubernetes.io/service-name: ledger}}
addressType: IPv4
ports: [{name: sql, port: 5432}]
endpoints:
- {addresses: [192.0.2.1]}
- {addresses: [192.0.2.77]}
";

/// A gateway connects only to pods and to addresses that its operator allows. Any other endpoint is reported by address.
#[test]
fn gateway_forwards_only_to_pods_and_allowed_addresses() {
    in_lab(async |lab| {
        let federation = LocalFederation::create(lab, &[]).await?;
        let agent = ["--allow-endpoints", "192.0.2.0/28"].map(str::to_owned).to_vec();
        let (mut east, mut west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)),
            LabCluster::enrol(&federation, lab, LabClusterSpec { agent, ..LabClusterSpec::new("west", 3) }),
        )?;
        serve(&mut west, lab, "cart", 1).await?;
        west.export("shop", "cart")?;
        client(&mut east, lab, &["cart"]).await?;
        agree(&federation, &east, "cart", true).await?;
        // The application keeps running, but no Pod has its address any more.
        west.remove("shop.cart-1.pod")?;
        agree(&federation, &east, "cart", false).await?;
        let pod = &west.pod("cart-1")?.spec;
        let bare = manifests::pod("west", "shop", &pod.name, &pod.account, pod.address, None);
        west.apply("shop.cart-1.pod", &bare)?;
        agree(&federation, &east, "cart", true).await?;

        west.apply("shop.ledger", OUTSIDE)?;
        west.export("shop", "ledger")?;
        let client = federation.client()?;
        wait::until_true("explain tells the one from the other", WAIT_TIMEOUT, async || {
            let decisions = client.explain("shop/ledger", "east").await?.decisions;
            let reason = |address: &str| {
                let found = decisions.iter().find(|decision| decision.address == address);
                found.map(|decision| decision.reason.clone()).unwrap_or_default()
            };
            let (allowed, other) = (reason("192.0.2.1"), reason("192.0.2.77"));
            ensure!(allowed.contains("is reached through its cluster's gateways"), "{allowed}");
            ensure!(other.contains("gateways do not connect to it"), "{other}");
            Ok(true)
        })
        .await?;
        let export = west.out().join("serviceexports/shop.ledger.yaml");
        wait::until_true("the export's condition names the address", WAIT_TIMEOUT, async || {
            let text = std::fs::read_to_string(&export).context("no export is written yet")?;
            Ok(text.contains("192.0.2.77"))
        })
        .await?;
        Ok(())
    });
}

/// Replaces text in the manifests of a Service and of its EndpointSlice.
fn rewrite(site: &LabCluster, service: &str, from: &str, to: &str) -> Result<()> {
    let pod = &site.pod(&format!("{service}-1"))?.spec;
    let slice = manifests::slice(site.name(), "shop", service, &pod.name, pod.address, 8080);
    let written = manifests::service("shop", service, 80);
    ensure!(written.contains(from) || slice.contains(from), "nothing says {from}");
    site.apply(&format!("shop.{service}.service"), &written.replace(from, to))?;
    site.apply(&format!("shop.{service}.{}.slice", pod.name), &slice.replace(from, to))
}

/// If no client can connect to an import, neither `sealane explain` nor the import's Ready condition reports it as
/// reachable.
#[test]
fn unreachable_import_is_not_ready() {
    in_lab(async |lab| {
        let federation = LocalFederation::create(lab, &[]).await?;
        let (east, mut west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)),
        )?;
        serve(&mut west, lab, "cart", 1).await?;
        west.export("shop", "cart")?;
        for (from, to, expected) in [
            ("TCP", "TCP", "Ready"),
            ("protocol: TCP", "protocol: UDP", "NotTCP"),
            ("type: ClusterIP", "clusterIP: None", "NoAddress"),
            ("ready: true", "ready: false", "NoReadyEndpoint"),
            ("TCP", "TCP", "Ready"),
        ] {
            rewrite(&west, "cart", from, to)?;
            wait::until_true(&format!("{to:?} makes it {expected}"), WAIT_TIMEOUT, async || {
                let explained = federation.client()?.explain("shop/cart", "east").await?;
                let (status, reason) =
                    inspect::import_ready(&east.out(), "shop", "cart")?.context("there is no import")?;
                let ready = expected == "Ready";
                ensure!(
                    reason == expected && (status == "True") == ready && explained.ready == Some(ready),
                    "explain: {:?} {:?}; Ready: {status} {reason}",
                    explained.ready,
                    explained.reach
                );
                Ok(true)
            })
            .await?;
        }
        Ok(())
    });
}

/// Three clusters export the same port, one named `http`, one `web`, and one unnamed. The import treats it as one port,
/// served by all three.
#[test]
fn a_port_is_the_same_whatever_each_cluster_calls_it() {
    in_lab(async |lab| {
        let federation = LocalFederation::create(lab, &[]).await?;
        let (mut east, mut west, mut edge) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("edge", 5)),
        )?;
        for (host, site, called) in [(1, &mut west, "http"), (2, &mut edge, "web"), (3, &mut east, "''")] {
            serve(site, lab, "cart", host).await?;
            rewrite(site, "cart", "name: http", &format!("name: {called}"))?;
            site.export("shop", "cart")?;
            let name = site.name().to_owned();
            wait::until_true(&format!("{name} exports it"), WAIT_TIMEOUT, async || {
                inspect::is_exported(&site.out(), "shop", "cart")
            })
            .await?;
        }
        client(&mut east, lab, &["cart"]).await?;
        wait::until_true("east's own pod answers", WAIT_TIMEOUT, async || {
            Ok(call(&east, "cart").await?.name == "east/cart-1")
        })
        .await?;
        east.remove("shop.cart.cart-1.slice")?;
        wait::until_true("the pods of both others answer", WAIT_TIMEOUT, async || {
            let all = responses_by_pod(&east, "cart").await?.into_keys().collect::<BTreeSet<_>>();
            Ok(all == BTreeSet::from(["edge/cart-1".to_owned(), "west/cart-1".to_owned()]))
        })
        .await?;
        let explained = federation.client()?.explain("shop/cart", "east").await?;
        let [conflict] = &explained.conflicts[..] else { anyhow::bail!("{:?}", explained.conflicts) };
        let names = "80/TCP is called \"http\" in west and \"web\" in edge and nothing in east";
        ensure!(conflict.reason == "PortConflict" && conflict.message.contains(names), "{conflict:?}");
        Ok(())
    });
}

/// Callers prefer their own cluster or spread over all, as the service's owner configures.
#[test]
fn callers_follow_the_traffic_annotation() {
    in_lab(async |lab| {
        let federation = LocalFederation::create(lab, &[]).await?;
        let (mut east, mut west) = tokio::try_join!(
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1)),
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)),
        )?;
        for (host, site) in [(1, &mut west), (2, &mut east)] {
            serve(site, lab, "cart", host).await?;
            site.export("shop", "cart")?;
            wait::until_true("it is exported", WAIT_TIMEOUT, async || {
                inspect::is_exported(&site.out(), "shop", "cart")
            })
            .await?;
        }
        client(&mut east, lab, &["cart"]).await?;
        wait::until_true("only east's own pod answers", WAIT_TIMEOUT, async || {
            Ok(responses_by_pod(&east, "cart").await?.into_keys().eq(["east/cart-1".to_owned()]))
        })
        .await?;
        // Annotate west's export: `west` exported the service first, and the oldest export's annotation applies.
        let spread = "  annotations:\n    sealane.dev/traffic: spread\n";
        west.apply("shop.cart.export", &(manifests::export("shop", "cart") + spread))?;
        wait::until_true("west answers too", WAIT_TIMEOUT, async || {
            Ok(call(&east, "cart").await?.cluster == "west")
        })
        .await?;
        wait_for_balance(&east, "cart", ["east/cart-1", "west/cart-1"]).await?;
        let explained = federation.client()?.explain("shop/cart", "east").await?;
        ensure!(explained.traffic.as_deref() == Some("spread"), "{explained:?}");
        Ok(())
    });
}
