//! `sealane upgrade --check`: which versions run in a federation, and in which order to upgrade them. It changes nothing.
//!
//! This file queries the servers and prints the result; `plan` makes the decisions.

mod plan;
mod version;

use super::watch::WatchArgs;
use crate::k8s::hub::ServerAccess;
use anyhow::{Context, Result};
use clap::Args;
use futures::future::join_all;
use plan::{ComponentVersion, FederationVersions, UpgradeComponent, UpgradePlan, UpgradeStep};
use sealane_api::{Cluster, Server};
use sealane_client::credentials::ServerAddress;
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::command::COMMAND_VERSION;
use sealane_core::text::one_line;
use std::time::Duration;
use tokio::time::timeout;
use version::ReleaseVersion;

/// The timeout for asking one server for its version.
const VERSION_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// What a rollback does to AccessPolicies and EgressPolicies. The servers do not know which rules a cluster has, so the note is always shown.
const ROLLBACK_NOTE: &str = "
before a rollback to a version without deny, token and authorizer, remove these rules from your AccessPolicies:
  - an older agent reads such a policy as invalid, and sends none of its denies
  - current proxies that already enforce one of these denies then refuse every caller
  - older or newly created proxies admit the denied callers, if another policy allows them
  - older CRDs reject changes to such rules, or drop the rules

before a rollback to 0.4, remove strict, UDP rules, port ranges and wildcard hosts of TCP rules from your EgressPolicies:
  - an agent of 0.4 reads such a policy as `rules: []`, so the policy allows no outside connection";

/// Arguments of `sealane upgrade`.
#[derive(Debug, Clone, Copy, Args)]
pub struct UpgradeArgs {
    /// Only show the upgrade steps. Required, because the command itself upgrades nothing.
    #[arg(long, required = true)]
    pub check: bool,
    /// The watch options.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Shows the running versions, and what to upgrade to this program's version.
///
/// # Errors
/// Fails if no server responds.
pub async fn run(servers: ServerAccess<'_>, args: UpgradeArgs, format: OutputFormat) -> Result<()> {
    args.watch.show(async || once(servers, format).await).await
}

async fn once(servers: ServerAccess<'_>, format: OutputFormat) -> Result<()> {
    let (answered, command_version) = match servers {
        ServerAccess::Direct(context) => server_versions(&StatusClient::new(context.clone())).await?,
        ServerAccess::Kubernetes(hub) => {
            let status = hub.status().await?;
            let versions = hub.versions().await?.into_iter();
            (versions.map(|(name, version)| server(name, version)).collect(), status.command_version)
        }
    };
    let clusters = servers.clusters().await?.clusters;
    let kubernetes = clusters.iter().filter(|c| c.uid.is_some()).map(|c| c.name.clone()).collect();
    let server_cluster = match servers {
        ServerAccess::Direct(_) => None,
        ServerAccess::Kubernetes(hub) => hub.name_unless_member(&clusters).await,
    };
    let clusters = clusters.iter().map(agent).collect();
    let federation =
        FederationVersions { servers: answered, clusters, kubernetes, server_cluster, command_version };
    let own = env!("CARGO_PKG_VERSION").parse::<ReleaseVersion>().context("the version of this program")?;
    output::print(format, &plan::plan(federation, &own, COMMAND_VERSION), text)
}

/// The build version of every server that responds, and the active command version (the version of the raft command format).
async fn server_versions(client: &StatusClient) -> Result<(Vec<ComponentVersion>, u32)> {
    let status = client.status().await?;
    let servers = client.servers().await?.servers;
    let requests =
        servers.iter().map(|one| async move { server(one.id.to_string(), version_of(client, one).await) });
    Ok((join_all(requests).await, status.command_version))
}

async fn version_of(client: &StatusClient, one: &Server) -> Option<String> {
    let client = client.clone().at(ServerAddress::of(one)?);
    timeout(VERSION_QUERY_TIMEOUT, client.status()).await.ok()?.ok().map(|status| status.version)
}

fn server(name: String, version: Option<String>) -> ComponentVersion {
    ComponentVersion { name, answers: version.is_some(), version }
}

/// The version that a cluster's agent last reported, if its lease is live.
fn agent(cluster: &Cluster) -> ComponentVersion {
    let view = cluster.view.as_ref().filter(|_| sealane_client::rest::is_live(cluster));
    ComponentVersion {
        name: cluster.name.clone(),
        version: view.and_then(|view| view.version.clone()),
        answers: view.is_some(),
    }
}

fn text(plan: &UpgradePlan) -> String {
    let row = |kind: &str, one: &ComponentVersion| {
        let version = match (&one.version, one.answers) {
            (Some(version), _) => version.clone(),
            (None, true) => "older".to_owned(),
            (None, false) => "unknown".to_owned(),
        };
        [kind.to_owned(), one.name.clone(), version]
    };
    let servers = plan.servers.iter().map(|one| row("server", one));
    let rows = servers.chain(plan.clusters.iter().map(|one| row("agent of cluster", one)));
    let mut text = output::table(["program", "name", "version"], rows);
    if plan.steps.is_empty() {
        text.push_str(&format!("\n\nnothing to upgrade to {}", plan.to));
    } else {
        text.push_str(&format!("\n\nto upgrade to {}, in this order:", plan.to));
    }
    for (at, step) in plan.steps.iter().enumerate() {
        text.push_str(&format!("\n  {}. {}", at + 1, one_line(sentence(step))));
    }
    for warning in &plan.warnings {
        text.push_str("\nwarning: ");
        text.push_str(&one_line(warning.clone()));
    }
    format!("{text}\n{ROLLBACK_NOTE}")
}

fn sentence(step: &UpgradeStep) -> String {
    let of = step.of.join(", ");
    match step.upgrade {
        UpgradeComponent::Crds => format!("the CRDs of {of}"),
        UpgradeComponent::Servers => format!("the servers, one after the other: {of}"),
        UpgradeComponent::Agents => format!(
            "the agents of {of}, and on Kubernetes also the gateways. In node mode, first run \
             `sealane check --pre --kube-context CONTEXT`: it names the nodes where the upgrade would evict pods"
        ),
        UpgradeComponent::Proxies => {
            format!("the outdated proxies of {of}; on Kubernetes, `sealane proxies --outdated` lists them")
        }
        UpgradeComponent::CommandVersion => {
            "when everything runs well and you will not roll back: `sealane server raise-version`".to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::clusters::tests::cluster;
    use sealane_api::{AppliedView, LeaseState, Standing};

    #[test]
    fn cluster_without_live_lease_has_no_version() {
        let version = Some("0.1.0".to_owned());
        let view = Some(AppliedView { revision: "1.7".to_owned(), error: String::new(), server: 1, version });
        let agent_in =
            |state| agent(&Cluster { view: view.clone(), ..cluster(Standing::Live, state, Some(1)) });
        assert_eq!(agent_in(LeaseState::Live).version.as_deref(), Some("0.1.0"));
        assert_eq!(agent_in(LeaseState::Lapsed), server("west".to_owned(), None));
    }

    #[test]
    fn the_steps_are_numbered_sentences() {
        let federation = FederationVersions {
            servers: vec![server("1".to_owned(), Some("0.1.0".to_owned())), server("2".to_owned(), None)],
            clusters: Vec::new(),
            kubernetes: Vec::new(),
            server_cluster: None,
            command_version: 4,
        };
        let output = text(&plan::plan(federation, &"0.2.0".parse().unwrap(), 4));
        let expected = "\
PROGRAM  NAME  VERSION
server   1     0.1.0
server   2     unknown

to upgrade to 0.2.0, in this order:
  1. the servers, one after the other: 1
warning: no answer from 2: ";
        assert!(output.starts_with(expected) && output.ends_with(ROLLBACK_NOTE), "{output}");
    }
}
