//! Checks that `status`, `routes` and `policies` name mistakes in objects, with the consequences that callers see.

use anyhow::{Result, ensure};
use sealane_demo::harness::{LabCluster, LocalFederation, LocalLab, wait};
use sealane_lab::WAIT_TIMEOUT;
use sealane_lab::fixtures::route_commands::{canary, expect, run};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const POLICIES: &str = "apiVersion: sealane.dev/v1alpha1
kind: TrafficPolicy
metadata: {name: cart, namespace: shop, annotations: {sealane.dev/scope: federation}}
spec:
  targetRef: {group: multicluster.x-k8s.io, kind: ServiceImport, name: cart}
  clusters: [{name: wset}, {name: east, priority: 1}]
  faults: {delay: {percent: 10, duration: 1ms}}
---
apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {name: callers, namespace: shop}
spec: {rules: [{clusters: [east, esat]}, {deny: {identities: ['spiffe://cluster.local/ns/shop/sa/client']}}]}
";

/// `west` exports `shop/cart` and `shop/cart-v2`. A caller in `east` reaches `shop/cart` at `address`.
pub(super) async fn check(
    lab: &LocalLab,
    federation: &LocalFederation,
    west: &LabCluster,
    address: SocketAddr,
) -> Result<()> {
    let typo = canary(0, 1).replace("cart-v2, port: 80, weight", "crat-v2, port: 80, weight");
    let shadowed = canary(9, 1).replace("name: canary", "name: rollout");
    west.apply("mistakes", &[&typo, &shadowed, POLICIES].join("---\n"))?;
    let expected = [
        "Service shop/crat-v2 does not exist (did you mean cart-v2?)",
        "in east and west: 100 % of the requests that match spec.rules[1] get 500",
        "HTTPRoute shop/rollout gets no request, because spec.rules[0] of HTTPRoute shop/canary",
        "names the cluster wset, which is not in the federation (did you mean west?)",
        "TrafficPolicy shop/cart injects a delay of 1ms into 10 % of the requests",
        "AccessPolicy shop/callers names the cluster esat",
        "AccessPolicy shop/callers names the identity spiffe://cluster.local/ns/shop/sa/client",
    ];
    wait::until_true("each mistake is one problem", WAIT_TIMEOUT, async || {
        let (_, text) = run(lab, federation, "status").await?;
        let text = text.replace('\n', " ");
        ensure!(expected.iter().all(|part| text.matches(part).count() == 1), "{text}");
        ensure!(!text.contains("manifest-invalid") && !text.contains("names the cluster east"), "{text}");
        Ok(true)
    })
    .await?;
    wait::until_true("the caller gets 500", WAIT_TIMEOUT, async || {
        let (mut stream, mut status) = (TcpStream::connect(address).await?, [0; 12]);
        stream.write_all(b"GET / HTTP/1.1\r\nHost: cart\r\n\r\n").await?;
        stream.read_exact(&mut status).await?;
        Ok(&status == b"HTTP/1.1 500")
    })
    .await?;

    let rows =
        ["HTTPRoute shop/canary west federation shop/cart ResolvedRefs=False (BackendNotFound)", expected[2]];
    expect(lab, federation, "routes", 0, &rows).await?;
    let rule = "rules[0]: prefix /beta and header x-beta -> Service shop/cart-v2:80";
    expect(lab, federation, "routes shop/cart-v2", 0, &[rule, "Accepted=True"]).await?;
    let settings =
        ["clusters: wset, then east", "allow callers in the cluster east, esat", expected[3], expected[5]];
    expect(lab, federation, "policies shop/cart", 0, &settings).await?;
    let of_identity =
        [expected[6], "Enforced=False (DenyMatchesNobody", "ResolvedRefs=False (UnknownTrustDomain)"];
    expect(lab, federation, "policies shop/cart", 0, &of_identity).await?;
    for filter in ["--cluster east", "-n bank"] {
        expect(lab, federation, &format!("policies {filter}"), 0, &["no policies found"]).await?;
    }
    expect(lab, federation, "policies shop/crat", 3, &["unknown service shop/crat"]).await?;
    expect(lab, federation, "routes --cluster wset", 3, &["there is no cluster wset"]).await
}
