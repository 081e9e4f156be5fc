//! Specs for the lifecycle and type of imports: rows R1, R2 and R10 to R14 of the MCS API conformance suite.

use super::fixture::{SpecFixture, absent, condition_is, pods};
use super::names::name;
use super::objects::{self, HELLO};
use super::traffic::request;
use super::wait::{
    CONVERGE_TIMEOUT, STABILITY_PERIOD, consistently, consistently_during, eventually, in_a_row,
};
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::ObjectKind;
use serde_json::{Value, json};

/// The number of requests to a name that must not be reachable.
const TRIES: u32 = 20;

fn is_of_type(kind: &'static str) -> impl Fn(&Value) -> Result<()> {
    move |import| {
        ensure!(import["spec"]["type"] == kind, "it is of another type");
        Ok(())
    }
}

/// R1: a ServiceImport exists while, and only while, at least one cluster exports the Service.
pub(crate) async fn r1_import_exists_while_a_cluster_exports(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    stage.west().create(&objects::service()).await?;
    stage.export_both().await?;
    stage
        .imported("names both clusters", |import| {
            let clusters = import["status"]["clusters"].as_array().map(Vec::len);
            ensure!(clusters == Some(2), "{}", import["status"]);
            Ok(())
        })
        .await?;
    stage.east().delete(ObjectKind::ServiceExport, HELLO).await?;
    for cluster in &stage.clusters {
        consistently("one cluster exports it, and there is an import", STABILITY_PERIOD, async || {
            cluster.get(ObjectKind::ServiceImport, HELLO).await.map(drop)
        })
        .await?;
    }
    stage.west().delete(ObjectKind::ServiceExport, HELLO).await?;
    stage.wait_until_import_gone().await
}

/// R2: the export of a Service with a cluster IP is valid, and creates a ClusterSetIP import in every cluster.
pub(crate) async fn r2_cluster_ip_is_imported_everywhere(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    stage.export().await?;
    condition_is(stage.east(), "Valid", "True", "Valid").await?;
    stage.imported("is of the type ClusterSetIP", is_of_type("ClusterSetIP")).await?;
    stage.east().delete(ObjectKind::ServiceExport, HELLO).await?;
    stage.wait_until_import_gone().await
}

/// R10: the export of a headless Service creates a Headless import in every cluster.
pub(crate) async fn r10_headless_is_imported_everywhere(stage: &SpecFixture) -> Result<()> {
    stage.create(&[objects::deployment(1), objects::headless()]).await?;
    stage.export().await?;
    condition_is(stage.east(), "Valid", "True", "Valid").await?;
    stage.imported("is of the type Headless", is_of_type("Headless")).await?;
    stage.east().delete(ObjectKind::ServiceExport, HELLO).await?;
    stage.wait_until_import_gone().await
}

/// R11: an import of the type Headless never has an address.
pub(crate) async fn r11_headless_has_no_address(stage: &SpecFixture) -> Result<()> {
    stage.create(&[objects::deployment(1), objects::headless()]).await?;
    stage.export().await?;
    stage.imported("is of the type Headless", is_of_type("Headless")).await?;
    consistently("no address", STABILITY_PERIOD, async || {
        for cluster in &stage.clusters {
            let import = cluster.get(ObjectKind::ServiceImport, HELLO).await?;
            ensure!(import["spec"]["ips"].as_array().is_none_or(Vec::is_empty), "{}", import["spec"]);
        }
        Ok(())
    })
    .await
}

/// R12: the export of an ExternalName Service is invalid and creates no import.
pub(crate) async fn r12_external_name_is_not_valid(stage: &SpecFixture) -> Result<()> {
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": HELLO},
        "spec": {"type": "ExternalName", "externalName": "example.com"},
    });
    // Control: a valid export from the same namespace is imported in the same period.
    let mut other = objects::service();
    other["metadata"]["name"] = json!("other");
    stage.create(&[service, other, objects::export_of("other")]).await?;
    stage.export().await?;
    condition_is(stage.east(), "Valid", "False", "InvalidServiceType").await?;
    consistently("no import", STABILITY_PERIOD, async || {
        for cluster in &stage.clusters {
            absent(cluster, HELLO).await?;
        }
        Ok(())
    })
    .await?;
    for cluster in &stage.clusters {
        eventually("the other one is imported", CONVERGE_TIMEOUT, async || {
            cluster.get(ObjectKind::ServiceImport, "other").await
        })
        .await?;
    }
    Ok(())
}

/// R13: if the newer export's Service is headless and the older one's is not, both exports report a conflict, and the import
/// always has the older one's type.
pub(crate) async fn r13_conflicting_headlessness_is_told(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    stage.west().create(&objects::headless()).await?;
    let is_typed = async || {
        for cluster in &stage.clusters {
            if let Some(import) = cluster.find(ObjectKind::ServiceImport, HELLO).await? {
                is_of_type("ClusterSetIP")(&import).with_context(|| cluster.name.clone())?;
            }
        }
        Ok(())
    };
    let conflict = async {
        stage.export_both().await?;
        stage.wait_for_condition_on_both("Conflict", "True", "TypeConflict").await?;
        stage.imported("is there", |_| Ok(())).await
    };
    consistently_during("imports are of the type ClusterSetIP", conflict, is_typed).await?;
    consistently("imports are of the type ClusterSetIP", STABILITY_PERIOD, is_typed).await
}

/// R14: an unexported Service is not reachable by its clusterset name. The same request succeeds by its local name, before
/// and after, and by its clusterset name once it is exported.
pub(crate) async fn r14_unexported_is_inaccessible(stage: &SpecFixture) -> Result<()> {
    stage.hello().await?;
    stage.west().create(&objects::deployment(1)).await?;
    stage.west().create(&objects::service()).await?;
    let ask = |zone: &str| format!("{}; echo asked", request(&name(stage.east(), zone), objects::PORT));
    let reached = async |zone: &str| {
        for cluster in &stage.clusters {
            in_a_row(&format!("{zone} answers in {}", cluster.name), 1, async || {
                let output = cluster.shell(&ask(zone)).await?;
                ensure!(output.contains("pod ip"), "{output:?}");
                Ok(())
            })
            .await?;
        }
        anyhow::Ok(())
    };
    for cluster in &stage.clusters {
        pods(cluster, 1).await?;
    }
    reached("cluster.local").await?;
    for cluster in &stage.clusters {
        // Retry a command that did not run to completion, because it proves nothing about reachability.
        for _ in 0..TRIES {
            let output = eventually("a try ends", CONVERGE_TIMEOUT, async || {
                cluster.shell(&ask("clusterset.local")).await
            })
            .await?;
            ensure!(output.trim() == "asked", "it was reached in {}: {output}", cluster.name);
        }
    }
    reached("cluster.local").await?;
    stage.export_both().await?;
    reached("clusterset.local").await
}
