//! The ForeignServices that `services` and `endpoints` show. No cluster exports them, so only the agents' reports have them.

use crate::commands::mesh;
use anyhow::Result;
use sealane_api::{ForeignObject, OneCluster};
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind};
use sealane_core::name::ServiceKey;
use serde_json::json;
use std::collections::BTreeSet;

/// Whether ForeignServices are shown with this response about one service. As JSON, a successful response is printed unchanged.
pub(super) fn is_shown<T>(response: &Result<T>, format: OutputFormat) -> bool {
    match response {
        Ok(_) => format == OutputFormat::Table,
        Err(error) => matches!(error.downcast_ref(), Some(CommandFailure::NotFound(_))),
    }
}

/// A refused ForeignService may have lost its name to an exported Service.
pub(super) fn replaces_import(service: &ForeignObject) -> bool {
    service.state != ForeignHealth::NotAccepted.as_str()
}

/// A cluster's ForeignServices, or the one with this name.
pub(super) async fn of_cluster(
    client: &StatusClient,
    cluster: &str,
    name: Option<&ServiceKey>,
) -> Result<Vec<ForeignObject>> {
    let OneCluster { foreign: mut objects, more_foreign, .. } = client.cluster(cluster).await?;
    if more_foreign > 0 {
        output::print_progress(&format!(
            "warning: ForeignServices of {cluster} may be missing: its agent's report omits {more_foreign} objects"
        ));
    }
    objects.retain(|object| {
        object.kind == ForeignKind::Service.as_str()
            && name.is_none_or(|name| name.to_string() == object.name)
    });
    Ok(objects)
}

/// The same for every cluster that has a ForeignMesh.
pub(super) async fn of_all_clusters(
    client: &StatusClient,
    name: Option<&ServiceKey>,
) -> Result<Vec<ForeignObject>> {
    let meshes = client.status().await?.foreign_meshes;
    let mut services = Vec::new();
    for cluster in meshes.iter().map(|mesh| &mesh.cluster).collect::<BTreeSet<_>>() {
        services.extend(of_cluster(client, cluster, name).await?);
    }
    Ok(services)
}

/// A table that follows other text; empty without ForeignServices.
pub(super) fn section(services: &[ForeignObject]) -> String {
    if services.is_empty() { String::new() } else { format!("\n\n{}", mesh::table(services)) }
}

pub(super) fn print(services: &[ForeignObject], format: OutputFormat) -> Result<()> {
    output::print(format, &json!({"foreign": services}), |_| mesh::table(services))
}
