//! Tests `wait`, `explain`, `what-if` and `history` with a route that travels.

mod history;
mod other_kinds;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab};
use sealane_lab::fixtures::route_commands::{canary, deploy, expect, run};
use sealane_lab::in_lab;

/// Writes a file that no agent reads, and returns its path.
fn draft(lab: &LocalLab, text: &str) -> Result<String> {
    let path = lab.path().join("draft.yaml");
    std::fs::write(&path, text)?;
    Ok(path.display().to_string())
}

#[test]
fn pipeline_previews_applies_awaits_and_explains_a_canary() {
    in_lab(async |lab| {
        let mut federation = LocalFederation::of(lab, 3).await?;
        let mut west = LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 1)).await?;
        let mut east = LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 3)).await?;
        deploy(lab, &mut west, "cart", 10).await?;
        west.serve("shop", "cart-v2", 80)?;
        west.export("shop", "cart-v2")?;
        let what_if = format!("what-if -f {} --cluster west", draft(lab, &canary(90, 10))?);
        let shares = [
            "traffic from east to ServiceImport shop/cart, port 80",
            "before no route ServiceImport shop/cart:80 100% west 100%",
            "after HTTPRoute shop/canary rules[1] Service shop/cart:80 in west 90% west 90%",
            "warning: in east: Service shop/cart-v2:80 in west has no ready endpoint, but would get 10%",
        ];
        expect(lab, &federation, &what_if, 0, &shares).await?;
        deploy(lab, &mut west, "cart-v2", 11).await?;
        check_wait(lab, &federation, &west, &east).await?;
        check_explain(lab, &federation).await?;
        other_kinds::check_wait(lab, &federation, &west).await?;
        history::check_federation_wide_change(lab, &federation).await?;
        deploy(lab, &mut east, "cart", 12).await?;
        check_second_exporter(lab, &federation, &east).await?;
        history::check_local_changes(lab, &mut federation, &mut west).await
    });
}

async fn check_wait(
    lab: &LocalLab,
    federation: &LocalFederation,
    west: &LabCluster,
    east: &LabCluster,
) -> Result<()> {
    let wait = format!("wait -f {}", draft(lab, &canary(90, 10))?);
    let patient = format!("{wait} --allow-missing --timeout 7s");
    tokio::try_join!(
        expect(lab, federation, &wait, 3, &["shop/canary does not exist in any cluster"]),
        expect(lab, federation, &patient, 7, &["no cluster reports it"]),
    )?;
    west.apply("canary", &canary(90, 10))?;
    let (code, text) = run(lab, federation, &wait).await?;
    ensure!(
        code == 0 && text.contains("shop/canary west in force 3/3\nHTTPRoute shop/canary east in force 1/1"),
        "{text}"
    );

    let gateway = east.gateway.as_ref().context("east has no gateway")?;
    gateway.signal(Signal::STOP)?;
    west.apply("canary", &canary(50, 50))?;
    draft(lab, &canary(50, 50))?;
    let lagging = [
        "west in force 3/3",
        "east pending 0/1",
        "timed out waiting for HTTPRoute shop/canary in east (spiffe://",
    ];
    expect(lab, federation, &format!("{wait} --timeout 1s"), 7, &lagging).await?;
    expect(lab, federation, &format!("{wait} --ignore-cluster east"), 0, &["west in force"]).await?;
    gateway.signal(Signal::CONT)?;
    let (code, text) = run(lab, federation, "wait httproute/shop/canary --cluster west -o json").await?;
    let rollout: serde_json::Value = serde_json::from_str(&text[..=text.rfind('}').context("no JSON")?])?;
    ensure!(
        code == 0 && rollout["state"] == "in_force" && rollout["checks"][1]["cluster"] == "east",
        "{text}"
    );
    let revision = rollout["revision"].as_str().context("no revision")?;
    expect(lab, federation, &format!("wait --revision {revision}"), 0, &["east in force 1/1"]).await?;
    expect(lab, federation, "wait --revision 1.999999 --timeout 1s", 7, &["its agent has revision 1."])
        .await?;

    let invalid =
        canary(1, 1).replace("name: canary", "name: invalid").replace("value: /beta", "value: beta");
    west.apply("invalid", &invalid)?;
    expect(lab, federation, "wait httproute/shop/invalid", 4, &["west rejected", "spec.rules[0]"]).await?;
    west.remove("invalid")
}

async fn check_explain(lab: &LocalLab, federation: &LocalFederation) -> Result<()> {
    let explain = "explain shop/cart --from east --path /beta/items";
    let split = [
        "HTTPRoute shop/canary comes from west",
        "- HTTPRoute shop/canary rules[0] the header x-beta is missing or does not match",
        "+ HTTPRoute shop/canary rules[1] it matches",
        "Service shop/cart-v2:80 in west 50% west 50%",
    ];
    expect(lab, federation, explain, 0, &split).await?;
    let beta = [
        "port 80: HTTPRoute shop/canary rules[0] matches",
        "rules[1] it matches, but has a lower precedence",
    ];
    expect(lab, federation, &format!("{explain} -X post -H X-Beta:yes"), 0, &beta).await?;
    expect(lab, federation, &format!("{explain} --port 81"), 3, &["has no TCP port 81"]).await
}

/// `east` exports `shop/cart` too, but later than `west`.
async fn check_second_exporter(
    lab: &LocalLab,
    federation: &LocalFederation,
    east: &LabCluster,
) -> Result<()> {
    let scenario = draft(lab, "clusters: {west: {not_exported: [shop/cart]}}")?;
    let moves = "warning: the right to send routes for shop/cart would move from west to east";
    expect(lab, federation, &format!("what-if -f {scenario}"), 0, &[moves]).await?;

    let policy = "apiVersion: sealane.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: stock, namespace: shop}\nspec:
  targetRef: {group: multicluster.x-k8s.io, kind: ServiceImport, name: cart}
  clusters: [{name: local, weight: 25}, {name: west, weight: 75}]\n";
    let refusing = "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop, labels: {sealane.dev/federated-routes: disabled}}\n";
    east.apply("shop.namespace", refusing)?;
    expect(
        lab,
        federation,
        "wait httproute/shop/canary",
        0,
        &["east overridden - the namespace shop refuses"],
    )
    .await?;
    let shares = ["before no route ServiceImport shop/cart:80 100% east 100%", "100% east 25%, west 75%"];
    expect(lab, federation, &format!("what-if -f {} --cluster east", draft(lab, policy)?), 0, &shares)
        .await?;

    let diversion = canary(1, 0).replace("name: canary", "name: diversion").replace("cart-v2", "cart");
    let what_if = format!("what-if -f {} --cluster east", draft(lab, &diversion)?);
    expect(
        lab,
        federation,
        &what_if,
        0,
        &["would not apply federation-wide, and would show Conflicted: west has"],
    )
    .await?;
    east.apply("diversion", &diversion)?;
    expect(
        lab,
        federation,
        "wait httproute/shop/diversion --timeout 1s",
        4,
        &["east rejected - Conflicted: west owns"],
    )
    .await?;
    let (_, text) = run(lab, federation, "explain shop/cart --from west --path /").await?;
    ensure!(text.contains("+ HTTPRoute shop/canary") && !text.contains("diversion"), "{text}");
    Ok(())
}
