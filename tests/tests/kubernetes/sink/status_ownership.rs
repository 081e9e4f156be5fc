//! Ownership of a ServiceExport's status: the sink (the agent's reconciler for imports) leaves another controller's status
//! alone, and still writes everything else.

use super::*;
use sealane_agent_model::catalog::ExportShard;
use sealane_core::model::service::{Export, InvalidExportReason};
use sealane_core::time::Millis;

/// Gives the reconciler an export `shop/web` that is invalid for this reason.
fn exported(fixture: &mut SinkFixture, reason: InvalidExportReason) {
    fixture.set_imports(&[import("cart", &["10.2.0.3"])]);
    let export = Export { spec: Err(reason), importers: None, created: Millis(1) };
    let shard = ExportShard {
        foreign_callers: Vec::new(),
        is_access_difference_intended: false,
        exit: None,
        without_sessions: false,
        export,
        backends: BTreeMap::new(),
        notes: Vec::new(),
        generation: Some(1),
    };
    fixture.common.send_modify(|common| {
        let common = Arc::make_mut(common.as_mut().expect("it was just made"));
        let mut catalog = LocalCatalog::clone(&common.catalog);
        catalog.shards.insert(ServiceKey::parse("shop/web").unwrap(), Arc::new(shard));
        common.catalog = Arc::new(catalog);
    });
}

/// Writes the condition `Valid` as another field manager.
pub(super) async fn write_status(plane: &ControlPlane, what: &str, who: &str, message: &str) -> Result<()> {
    let condition = json!({"type": "Valid", "status": "True", "reason": "Valid", "message": message,
        "lastTransitionTime": "2026-01-02T03:04:05Z"});
    let status = json!({"status": {"conditions": [condition]}}).to_string();
    let manager = format!("--field-manager={who}");
    let args =
        ["patch", what, "--namespace=shop", "--subresource=status", "--type=merge", &manager, "--patch"];
    plane.kubectl(&[&args[..], &[&status]].concat()).await.map(drop)
}

async fn wait_for_message(fixture: &SinkFixture, message: &str) -> Result<()> {
    until_true(&format!("the export says {message:?}"), WAIT_TIMEOUT, async || {
        let export = fixture.get("serviceexport/web").await?;
        let actual = export["status"]["conditions"][0]["message"].clone();
        ensure!(actual == message, "it says {actual}; {:?}", fixture.output_error());
        Ok(true)
    })
    .await
    .map(drop)
}

/// Extracts the arguments of the kubectl command that a problem message about an export suggests.
fn suggested_kubectl_args(message: &str) -> Vec<String> {
    let (_, args) = message.split_once("kubectl ").unwrap_or_default();
    let (args, patch) = args.split_once(" --patch ").unwrap_or_default();
    let mut args: Vec<String> = args.split_whitespace().map(str::to_owned).collect();
    args.push(format!("--patch={}", patch.trim_matches('\'')));
    args
}

#[test]
fn export_of_another_controller_is_left_alone_and_blocks_nothing() {
    let name = "export_of_another_controller_is_left_alone_and_blocks_nothing";
    with_plane(name, async |lab| {
        let mut fixture = SinkFixture::new(lab, 20).await?;
        let web = ServiceKey::parse("shop/web")?;
        // The API server tracks field managers only on objects that already have managed fields.
        for (metadata, who) in [
            (json!({"name": "web", "namespace": "shop", "labels": {"team": "a"}}), "lighthouse-agent"),
            (json!({"name": "web", "namespace": "shop"}), "somebody unnamed"),
        ] {
            fixture.stop().await?;
            let export = json!({"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport",
                "metadata": metadata});
            fixture.plane.apply(&export.to_string()).await?;
            write_status(&fixture.plane, "serviceexport/web", "lighthouse-agent", "theirs").await?;
            let before = fixture.get("serviceexport/web").await?;
            fixture.start().await?;
            exported(&mut fixture, InvalidExportReason::NoService);
            fixture.ready("cart").await?;
            let mut troubles = fixture.import_errors.subscribe();
            let error = troubles.wait_for(|error| error.contains_key(&web)).await?[&web].clone();
            ensure!(
                error.starts_with(&format!("{who} writes the status of ServiceExport shop/web")),
                "{error}"
            );
            assert_eq!(fixture.get("serviceexport/web").await?, before);

            let args = suggested_kubectl_args(&error);
            fixture.plane.kubectl(&args.iter().map(String::as_str).collect::<Vec<_>>()).await?;
            wait_for_message(&fixture, "there is no Service shop/web").await?;
            troubles.wait_for(|error| !error.contains_key(&web)).await?;
            fixture.plane.kubectl(&["delete", "serviceexport/web", "--namespace=shop"]).await?;
        }
        Ok(())
    });
}

#[test]
fn export_status_stays_managed_after_managed_fields_reset_or_manual_edit() {
    let name = "export_status_stays_managed_after_managed_fields_reset_or_manual_edit";
    with_plane(name, async |lab| {
        let mut fixture = SinkFixture::new(lab, 21).await?;
        let export = r#"{"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport",
            "metadata": {"name": "web", "namespace": "shop"}}"#;
        fixture.plane.apply(export).await?;
        exported(&mut fixture, InvalidExportReason::NoService);
        wait_for_message(&fixture, "there is no Service shop/web").await?;

        fixture.stop().await?;
        let bare = r#"{"metadata": {"managedFields": [{}]}}"#;
        let args = ["patch", "serviceexport/web", "--namespace=shop", "--type=merge", "--patch", bare];
        fixture.plane.kubectl(&args).await?;
        fixture.start().await?;
        exported(&mut fixture, InvalidExportReason::InvalidServiceType);
        let message = "Service shop/web is of a type that can not be exported";
        wait_for_message(&fixture, message).await?;

        // A manual edit of the `Ready` condition, which the agent owns, is reverted.
        let patch = r#"[{"op": "replace", "path": "/status/conditions/1/message", "value": "never"}]"#;
        let args = ["patch", "serviceexport/web", "--namespace=shop", "--subresource=status", "--type=json"];
        fixture.plane.kubectl(&[&args[..], &["--patch", patch]].concat()).await?;
        until_true("Ready says what it said", WAIT_TIMEOUT, async || {
            let export = fixture.get("serviceexport/web").await?;
            Ok(export["status"]["conditions"][1]["message"] == "the export is not valid")
        })
        .await?;
        Ok(())
    });
}
