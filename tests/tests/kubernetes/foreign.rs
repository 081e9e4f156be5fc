//! ForeignMeshes and ForeignServices on a real API server, with only the chart's permissions.

use crate::member::MemberCluster;
use crate::rbac::{AGENT, grant, grant_for};
use crate::sink::object;
use anyhow::{Context, Result, ensure};
use sealane_core::labels::MANAGED_BY;
use sealane_demo::harness::LocalFederation;
use sealane_demo::harness::wait::until_true;
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane};
use sealane_tests::third_party::spiffe_peer::SpiffePeer;
use sealane_tests::{WAIT_TIMEOUT, tools};
use serde_json::json;

const LEDGER: &str = "spiffe://legacy.example/ns/bank/sa/ledger";
const MESH: [&str; 2] = ["foreignmesh/legacy", "--namespace=sealane-system"];

/// Waits until an object's `Ready` condition has this reason.
async fn expect_state(plane: &ControlPlane, object: [&str; 2], expected: &str) -> Result<()> {
    let ready = r#"--output=jsonpath={.status.conditions[?(@.type=="Ready")]['reason', 'message']}"#;
    until_true(&format!("{object:?} is {expected}"), WAIT_TIMEOUT, async || {
        let state = plane.kubectl(&["get", object[0], object[1], ready]).await?;
        ensure!(state.starts_with(expected), "it is {state:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

fn foreign_service(name: &str) -> String {
    let spec =
        json!({"mesh": "legacy", "host": "ledger.legacy.example", "ports": [80], "identities": [LEDGER]});
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "ForeignService", "metadata": {"name": name, "namespace": "shop"}, "spec": spec})
        .to_string()
}

#[test]
fn foreign_objects_get_a_service_conditions_and_a_stored_bundle() {
    with_plane("foreign_objects_get_a_service_conditions_and_a_stored_bundle", async |lab| {
        let peer = SpiffePeer::with_domain(lab, lab.address(7, 1), "legacy.example", "p256").await?;
        let federation = LocalFederation::of(lab, 1).await?;
        let mut east = MemberCluster::enrol(&federation, lab, Shape::new("east", 1), 1).await?;
        grant(&east.plane).await?;
        let kubeconfig = east.plane.kubeconfig_of(AGENT, "")?;
        let gateway = format!("--gateway={}", lab.socket(1, 9, 15_443));
        east.start_with("a", Some(&kubeconfig), &[&gateway]).await?;

        let roots = lab.path().join("roots.pem");
        std::fs::write(&roots, peer.run("roots", &[]).await?)?;
        let (url, roots) =
            (format!("--url=https://{}", peer.bundle_endpoint), format!("--roots={}", roots.display()));
        let add = [
            "mesh",
            "add",
            "legacy",
            "--trust-domain=legacy.example",
            "--endpoint-id=spiffe://legacy.example/bundle-endpoint",
        ];
        let mesh = lab.launcher().run(&[&add[..], &[&url, &roots]].concat()).await?;
        peer.run("prepare", &[]).await?;
        east.serve("cart", 80, "10.1.0.1").await?;
        for manifest in [mesh, foreign_service("ledger"), foreign_service("cart")] {
            east.plane.apply(&manifest).await?;
        }
        expect_state(&east.plane, MESH, "Ready trusts 2 roots").await?;
        expect_state(&east.plane, ["foreignservice/ledger", "--namespace=shop"], "Ready").await?;
        expect_state(
            &east.plane,
            ["foreignservice/cart", "--namespace=shop"],
            "NotAccepted the name is taken",
        )
        .await?;
        let uid = async |plane: &ControlPlane| {
            Ok::<_, anyhow::Error>(object(plane, "service/ledger").await?["metadata"]["uid"].take())
        };
        until_true("the Service exists", WAIT_TIMEOUT, async || uid(&east.plane).await.map(|_| true)).await?;
        let before = uid(&east.plane).await?;
        istio_accepts_the_printed_objects(&federation, &east).await?;

        drop(peer);
        east.agents.clear();
        east.start_with("b", Some(&kubeconfig), &[&gateway]).await?;
        expect_state(&east.plane, MESH, "Ready trusts 2 roots of legacy.example; cannot update").await?;
        ensure!(uid(&east.plane).await? == before, "a restart recreated the Service");
        ensure!(object(&east.plane, "serviceimport/ledger").await.is_err(), "it is in the ClusterSet");

        east.plane.kubectl(&["delete", "foreignservice/ledger", "--namespace=shop"]).await?;
        until_true("the Service is deleted", WAIT_TIMEOUT, async || Ok(uid(&east.plane).await.is_err()))
            .await?;
        let users = apply_over_a_foreign_service(&east.plane).await?;
        east.agents.clear();
        grant_for(&east.plane, true).await?;
        lab.launcher().run(&["uninstall", "--kubeconfig", &kubeconfig.to_string_lossy(), "--yes"]).await?;
        ensure!(
            object(&east.plane, "service/moved").await?["metadata"]["uid"] == users,
            "the user's Service was replaced"
        );
        let left = east.plane.kubectl(&["get", "secrets,foreignmeshes", MESH[1], "--output=yaml"]).await?;
        ensure!(!left.contains("conditions") && !left.contains("foreign-bundles"), "{left}");
        Ok(())
    });
}

/// Applies a Service over that of a ForeignService, and then deletes the ForeignService. Returns the Service's UID.
async fn apply_over_a_foreign_service(plane: &ControlPlane) -> Result<serde_json::Value> {
    let foreign = ["foreignservice/moved", "--namespace=shop"];
    plane.apply(&foreign_service("moved")).await?;
    until_true("the Service exists", WAIT_TIMEOUT, async || {
        object(plane, "service/moved").await.map(|_| true)
    })
    .await?;
    let uid = object(plane, "service/moved").await?["metadata"]["uid"].take();
    let (metadata, spec) = (
        json!({"name": "moved", "namespace": "shop"}),
        json!({"selector": {"app": "moved"}, "ports": [{"port": 80}]}),
    );
    plane
        .apply(
            &json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec}).to_string(),
        )
        .await?;
    expect_state(plane, foreign, "NotAccepted the name is taken").await?;
    until_true("the agent has released the Service", WAIT_TIMEOUT, async || {
        let service = object(plane, "service/moved").await?;
        Ok(service["metadata"]["labels"][MANAGED_BY].is_null()
            && service["spec"]["selector"] == spec["selector"])
    })
    .await?;
    plane.kubectl(&["delete", foreign[0], foreign[1]]).await?;
    Ok(uid)
}

async fn istio_accepts_the_printed_objects(federation: &LocalFederation, east: &MemberCluster) -> Result<()> {
    let crds = std::fs::read_to_string(tools::istio_crds()?)?;
    for name in ["serviceentries", "destinationrules"].map(|plural| format!("{plural}.networking.istio.io")) {
        let crd = crds
            .split("\n---\n")
            .find(|crd| crd.contains(&format!("  name: {name}\n")))
            .context("no such CRD")?;
        east.plane.apply(crd).await?;
        east.plane.wait_for_crds().await?;
    }
    east.plane.kubectl(&["create", "namespace", "istio-system"]).await?;
    east.export("cart").await?;
    let callers = format!("sealane.dev/foreign-callers={LEDGER}");
    east.plane.kubectl(&["annotate", "serviceexport/cart", "--namespace=shop", &callers]).await?;
    let file = tempfile::NamedTempFile::new()?;
    until_true("the export is printed", WAIT_TIMEOUT, async || {
        let printed = federation.sealane(&["mesh", "show", "legacy", "--for", "istio"]).await?;
        std::fs::write(&file, &printed)?;
        Ok(printed.contains("kind: DestinationRule"))
    })
    .await?;
    let filename = format!("--filename={}", file.path().display());
    let created = east.plane.kubectl(&["create", "--validate=strict", "--dry-run=server", &filename]).await?;
    ensure!(created.lines().count() == 2, "{created}");
    Ok(())
}
