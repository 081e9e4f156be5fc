//! `sealane cluster remove` and `sealane server remove`.

use super::confirmation;
use crate::k8s::hub::ServerAccess;
use anyhow::{Context, Result, ensure};
use sealane_api::{Cluster, OnlyCopy, Standing};
use sealane_client::admin;
use sealane_client::credentials::{Context as AdminContext, ServerAddress};
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::name::ClusterName;
use sealane_core::text::one_line;
use sealane_proto::federation::v1::{RemoveClusterRequest, RemoveServerRequest};
use serde::Serialize;

/// Asks for confirmation before a live cluster is removed. Asks only in a terminal.
///
/// # Errors
/// Fails if the answer is not yes, or no server reports whether the cluster is live.
pub async fn confirm(servers: ServerAccess<'_>, name: &ClusterName) -> Result<()> {
    if !confirmation::is_interactive() {
        return Ok(());
    }
    let clusters = servers.clusters().await.context(
        "nothing was removed, because no server reported whether the cluster is live (--yes skips this check)",
    )?;
    let cluster = clusters.clusters.iter().find(|cluster| cluster.name == name.as_str());
    let Some(question) = cluster.and_then(question) else { return Ok(()) };
    let lost = only_copies(servers, name).await;
    let warnings =
        String::from_iter(lost.iter().map(|copy| format!("warning: {}\n", loss_text(copy, "would lose"))));
    ensure!(
        confirmation::ask(&format!("{warnings}{question}"))?,
        "nothing was removed, because you did not confirm"
    );
    Ok(())
}

/// The federation-wide objects that end with the cluster. A failure must not keep a broken cluster from being removed.
async fn only_copies(servers: ServerAccess<'_>, name: &ClusterName) -> Vec<OnlyCopy> {
    match servers.what_if(serde_json::json!({"clusters": {name.as_str(): {"down": true}}}).to_string()).await
    {
        Ok(answer) => answer.only_copies,
        Err(error) if matches!(error.downcast_ref(), Some(CommandFailure::NotFound(_))) => Vec::new(),
        Err(error) => {
            tracing::warn!("cannot check whether {name} has the only copy of a route or policy: {error:#}");
            Vec::new()
        }
    }
}

fn loss_text(copy: &OnlyCopy, verb: &str) -> String {
    one_line(format!("{} {verb} the only copy of {}", copy.service, copy.objects.join(", ")))
}

/// The prompt that asks the user to confirm a cluster's removal; `None` unless the cluster is live.
fn question(cluster: &Cluster) -> Option<String> {
    let Cluster { name, exports, imports, .. } = cluster;
    (cluster.standing == Standing::Live).then(|| {
        format!(
            "cluster {name} is live (exports: {exports}, imports: {imports}). If you remove it, the other clusters no longer see \
             its services or trust its certificates, and its agent deletes its imports.\nRemove it? [y/N]"
        )
    })
}

#[derive(Debug, Serialize)]
struct RemoveClusterOutput {
    removed: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost_copies: Vec<OnlyCopy>,
}

/// Removes a cluster from the federation.
///
/// # Errors
/// Fails if there is no such cluster, or the write is refused.
pub async fn cluster(context: &AdminContext, name: &ClusterName, format: OutputFormat) -> Result<()> {
    let mut client = admin::connect(context)?;
    let lost_copies = only_copies(ServerAccess::Direct(context), name).await;
    let request = RemoveClusterRequest { key: admin::idempotency_key()?, name: name.to_string() };
    let reply =
        admin::write(context, async || Ok(client.remove_cluster(request.clone()).await?.into_inner()))
            .await?;
    let revision = reply.revision.map(|r| format!("{}.{}", r.generation, r.index));
    output::print(format, &RemoveClusterOutput { removed: name.to_string(), revision, lost_copies }, |r| {
        let lost = String::from_iter(
            r.lost_copies.iter().map(|copy| format!("\nwarning: {}", loss_text(copy, "has lost"))),
        );
        format!("removed cluster {} at revision {}{lost}", r.removed, output::or_dash(r.revision.as_ref()))
    })
}

#[derive(Debug, Serialize)]
struct RemoveServerOutput {
    removed: String,
    /// Whether the server was still running when it was removed.
    ran: bool,
}

/// Removes a server, and prints what happens if it is still running.
///
/// # Errors
/// Fails if there is no such server, or the write is refused.
pub async fn server(context: &AdminContext, id: u64, format: OutputFormat) -> Result<()> {
    let ran = is_running(context, id).await?;
    remove_member(context, id).await?;
    output::print(format, &RemoveServerOutput { removed: id.to_string(), ran }, removed_server_text)
}

/// Removes a server from the federation.
///
/// # Errors
/// Fails if there is no such server, or the write is refused.
pub async fn remove_member(context: &AdminContext, id: u64) -> Result<()> {
    let mut client = admin::connect(context)?;
    let request = RemoveServerRequest { key: admin::idempotency_key()?, id };
    admin::write(context, async || Ok(client.remove_server(request.clone()).await?.into_inner())).await?;
    Ok(())
}

/// Whether the server with this id responds at its address.
async fn is_running(context: &AdminContext, id: u64) -> Result<bool> {
    let client = StatusClient::new(context.clone());
    let servers = client.servers().await?.servers;
    let server = servers.into_iter().find(|s| s.id == id);
    let Some((Some(grpc), Some(status))) = server.map(|s| (s.address, s.status_address)) else {
        return Ok(false);
    };
    // Check the id: a server that lost its disk returns at the same address under another id.
    Ok(client.at(ServerAddress { grpc, status }).status().await.is_ok_and(|status| status.server == id))
}

/// The reminder to keep the root CA key, which may be in a removed server's directory.
const ROOT_KEY_WARNING: &str =
    "Keep the file pki/root.key if its directory has one: without it no server can join any more.";

fn removed_server_text(removed: &RemoveServerOutput) -> String {
    let RemoveServerOutput { removed: id, ran } = removed;
    if !ran {
        return format!("removed server {id}. Never start it again. {ROOT_KEY_WARNING}");
    }
    format!(
        "removed server {id}, which was running: it stops now, and whenever it is started again.\n{ROOT_KEY_WARNING}\n\
         To replace the server, empty the directory and let the new server join there.\n\
         On Kubernetes, the pod restarts again and again until you do one of these:\n  \
         - lower servers.replicas in the chart's values, which removes the last pods\n  \
         - delete the pod's PersistentVolumeClaim (state-POD) and then the pod, which joins as a new server"
    )
}

#[cfg(test)]
mod tests {
    use super::super::clusters::tests::cluster;
    use super::*;
    use sealane_api::LeaseState;

    #[test]
    fn only_live_cluster_prompts() {
        let of = |standing, lease| question(&cluster(standing, lease, None));
        let prompt = of(Standing::Live, LeaseState::Live).unwrap();
        assert!(
            prompt.starts_with("cluster west is live (exports: 0, imports: 0). If you remove it,"),
            "{prompt}"
        );
        assert_eq!(of(Standing::Joining, LeaseState::Never), None);
        assert_eq!(of(Standing::Withdrawn, LeaseState::Lapsed), None);
    }

    #[test]
    fn output_explains_what_happens_to_running_server() {
        let of = |ran| removed_server_text(&RemoveServerOutput { removed: "3".to_owned(), ran });
        assert!(of(false).starts_with("removed server 3. Never start it again. Keep the file pki/root.key"));
        assert!(of(true).starts_with("removed server 3, which was running: it stops now"));
    }
}
