//! Tests `wait` with policies, exports, grants and foreign objects.

use super::draft;
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_demo::harness::{LabCluster, LocalFederation, LocalLab};
use sealane_lab::fixtures::route_commands::{expect, run};

fn manifest(version: &str, kind: &str, metadata: &str, spec: &str) -> String {
    format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{namespace: shop, {metadata}}}\nspec: {spec}\n")
}

fn sealane_object(kind: &str, spec: &str) -> String {
    manifest("sealane.dev/v1alpha1", kind, "name: other", spec)
}

/// `west` exports `shop/cart` and `shop/cart-v2`, and `east` imports them.
pub(super) async fn check_wait(
    lab: &LocalLab,
    federation: &LocalFederation,
    west: &LabCluster,
) -> Result<()> {
    let wait = format!("wait -f {}", draft(lab, "")?);
    let glance = format!("{wait} --timeout 1s");
    let deny = |namespace: &str| {
        sealane_object("AccessPolicy", &format!("{{rules: [{{deny: {{namespaces: [{namespace}]}}}}]}}"))
    };
    let egress = sealane_object("EgressPolicy", "{mode: Audit, rules: []}");
    west.apply("other.egress", &egress)?;
    draft(lab, &format!("{egress}---\n{}", deny("blog")))?;
    let never_applied = ["EgressPolicy shop/other west in force", "AccessPolicy shop/other - pending"];
    expect(lab, federation, &glance, 7, &never_applied).await?;

    west.apply("other.access", &deny("news"))?;
    expect(lab, federation, &glance, 7, &["its agent has other content than the file"]).await?;
    let gateway = west.gateway.as_ref().context("west has no gateway")?;
    gateway.signal(Signal::STOP)?;
    west.apply("other.access", &deny("blog"))?;
    expect(lab, federation, &glance, 7, &["AccessPolicy shop/other west pending 2/3"]).await?;
    gateway.signal(Signal::CONT)?;
    expect(lab, federation, &format!("{wait} --allow-unenforced"), 0, &[]).await?;
    // It has another name, because no edit may add or remove a `targetRef`.
    let no_target = manifest(
        "sealane.dev/v1alpha1",
        "AccessPolicy",
        "name: gateway",
        "{targetRef: {kind: Gateway, name: missing}, rules: [{addresses: [10.0.0.0/8]}]}",
    );
    west.apply("gateway.access", &no_target)?;
    draft(lab, &no_target)?;
    let not_enforced = ["west pending - Enforced=False (NoGateway", "--allow-unenforced"];
    expect(lab, federation, &glance, 7, &not_enforced).await?;
    expect(lab, federation, &format!("{wait} --allow-unenforced"), 0, &[]).await?;
    west.remove("gateway.access")?;

    let folder = lab.directory("drafts")?;
    let export = |name: &str, annotations: &str| {
        manifest(
            "multicluster.x-k8s.io/v1beta1",
            "ServiceExport",
            &format!("name: {name}, annotations: {{{annotations}}}"),
            // The agent leaves this label out.
            "{exportedLabels: {app.kubernetes.io/managed-by: Helm}}",
        )
    };
    let grant = "{from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: blog}], to: [{group: '', kind: Service}]}";
    let files = [
        ("other.access", sealane_object("AccessPolicy", "{mode: Audit, rules: [{namespaces: [shop]}]}")),
        ("other.export", export("other", "sealane.dev/traffic: spread")),
        ("other.grant", manifest("gateway.networking.k8s.io/v1", "ReferenceGrant", "name: other", grant)),
        ("other.service", manifest("v1", "Service", "name: other", "{ports: [{port: 80}]}")),
    ];
    for (name, text) in &files {
        west.apply(name, text)?;
        std::fs::write(folder.join(format!("{name}.yaml")), text)?;
    }
    let (code, text) = run(lab, federation, &format!("wait -f {} --allow-missing", folder.display())).await?;
    let expected = [
        "AccessPolicy shop/other west in force 3/3",
        "ServiceExport shop/other west in force 3/3",
        "ServiceExport shop/other of west east in force 1/1",
        "ReferenceGrant shop/other west in force 3/3",
        "warning: AccessPolicy shop/other in west: Enforced=False (Audit",
        "not checked: Service shop/other",
    ];
    ensure!(code == 0 && expected.iter().all(|line| text.contains(line)), "exit code {code}:\n{text}");
    draft(lab, &export("other", "sealane.dev/importers: west"))?;
    expect(lab, federation, &glance, 7, &["its agent has other content than the file"]).await?;

    west.apply("other.foreign", &sealane_object("ForeignService", "{type: Unknown}"))?;
    expect(lab, federation, "wait foreignservice/shop/other", 4, &["west rejected - spec.type"]).await?;
    let others = ["other.egress", "other.foreign"].into_iter();
    others.chain(files.iter().map(|(name, _)| *name)).try_for_each(|name| west.remove(name))?;
    // The agent applies the removal of a file after a delay, and later steps expect only the two other Services.
    expect(lab, federation, "history --service shop/other", 0, &["west no longer exports shop/other"]).await
}
