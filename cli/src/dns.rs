//! `sealane dns`: configures a cluster's DNS for `clusterset.local`, and undoes that.
//!
//! Invariant: the changes are a function of the observed cluster state, and `plan` prints what `apply` does. Other people
//! configure the same DNS server, and their configuration is always preserved.

mod cluster;
mod corefile;
mod delegation;
mod observed;
mod plan;
mod stub_domains;

pub use cluster::DnsCluster;
pub use observed::Distribution;
pub use plan::{ConfigMapWrite, DnsChange, DnsMethod, DnsPlan, ManualSetting};

use crate::k8s::KubeconfigArgs;
use anyhow::Result;
use clap::{Args, Subcommand};
use plan::ValueDiff;
use sealane_client::output::{self, OutputFormat};
use sealane_core::name::Namespace;

/// Subcommands of `sealane dns`.
#[derive(Debug, Subcommand)]
pub enum DnsCommand {
    /// Show what `sealane dns apply` would change, and what you must configure manually. Changes nothing.
    #[command(after_help = PLAN_HELP)]
    Plan(DnsPlanArgs),
    /// Configure the cluster's DNS server to resolve `clusterset.local`.
    ///
    /// CoreDNS 1.12.2 or newer gets a server block that answers from ServiceImports, and the permission to read them. Other
    /// DNS servers forward the names to the Service `sealane-dns`. You may run the command again at any time.
    #[command(after_help = APPLY_HELP)]
    Apply {
        /// The cluster and the method.
        #[command(flatten)]
        args: DnsPlanArgs,
        /// Only show the changes, as `sealane dns plan` does.
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove what `sealane dns apply` added, and keep the rest of the DNS server's configuration.
    #[command(after_help = UNDO_HELP)]
    Undo {
        /// The cluster.
        #[command(flatten)]
        cluster: DnsClusterArgs,
        /// Only show the changes.
        #[arg(long)]
        dry_run: bool,
    },
}

const PLAN_HELP: &str = "\
Examples:
  sealane dns plan --kube-context east
  sealane dns plan --kube-context east -o json | jq .by_hand";

const APPLY_HELP: &str = "\
Examples:
  sealane dns apply --kube-context east
  sealane dns apply --kube-context east --method stub-domain      let the agents answer, whatever CoreDNS can do";

const UNDO_HELP: &str = "\
Examples:
  sealane dns undo --kube-context east --dry-run
  sealane dns undo --kube-context east";

/// The cluster and the method of a DNS plan.
#[derive(Debug, Clone, Args)]
pub struct DnsPlanArgs {
    /// The Kubernetes cluster to inspect.
    #[command(flatten)]
    pub cluster: DnsClusterArgs,
    /// How the DNS server resolves the names [default: `multicluster` if supported, else `stub-domain`].
    #[arg(long, value_enum)]
    pub method: Option<DnsMethod>,
}

/// A cluster, and Sealane's namespace in it.
#[derive(Debug, Clone, Args)]
pub struct DnsClusterArgs {
    /// The kubeconfig options.
    #[command(flatten)]
    pub access: KubeconfigArgs,
    /// The namespace where the agents run.
    #[arg(long, default_value = "sealane-system")]
    pub namespace: Namespace,
}

impl DnsClusterArgs {
    async fn open(self) -> Result<DnsCluster> {
        Ok(DnsCluster::new(self.access.client().await?, self.namespace))
    }
}

/// Runs `sealane dns`.
///
/// # Errors
/// Fails if the API server refuses a request, or the cluster's DNS server is not supported.
pub async fn run(command: DnsCommand, format: OutputFormat) -> Result<()> {
    let (plan, applied) = match command {
        DnsCommand::Plan(args) | DnsCommand::Apply { args, dry_run: true } => {
            (args.cluster.open().await?.plan(args.method).await?, false)
        }
        DnsCommand::Apply { args, .. } => (args.cluster.open().await?.apply(args.method).await?, true),
        DnsCommand::Undo { cluster, dry_run: true } => (cluster.open().await?.plan_undo().await?, false),
        DnsCommand::Undo { cluster, .. } => (cluster.open().await?.undo().await?, true),
    };
    output::print(format, &plan, |plan| format_plan(plan, applied))
}

/// Formats a plan as text. `applied` says whether its changes were made.
#[must_use]
pub fn format_plan(plan: &DnsPlan, applied: bool) -> String {
    let mut parts = vec![format!("cluster: {}\nDNS server: {}", plan.cluster, plan.server)];
    if plan.changes.is_empty() {
        parts.push("there is nothing to change in the cluster".to_owned());
    } else {
        parts.push(if applied { "changed:" } else { "to be changed:" }.to_owned());
    }
    parts.extend(plan.changes.iter().map(change));
    for ManualSetting { place, text } in &plan.by_hand {
        parts.push(format!("set this yourself in {place}:\n\n{}", indented(text)));
    }
    parts.extend(plan.notes.iter().map(|note| format!("note: {note}")));
    parts.join("\n\n")
}

fn change(change: &DnsChange) -> String {
    match change {
        DnsChange::ConfigMap(write) => {
            let (how, part) = match &write.part {
                ValueDiff::Added(part) => ("gets", part),
                ValueDiff::Removed(part) => ("loses", part),
            };
            format!(
                "- {} in the ConfigMap kube-system/{} {how}:\n\n{}",
                write.key,
                write.name,
                indented(part)
            )
        }
        DnsChange::Grant { service_account } => format!(
            "- the ClusterRole and ClusterRoleBinding sealane-dns: the ServiceAccount kube-system/{service_account} may read \
             ServiceImports"
        ),
        DnsChange::Revoke => "- the ClusterRole and ClusterRoleBinding sealane-dns are deleted".to_owned(),
    }
}

/// Indents a text for the terminal, and replaces tabs and CRLF line ends.
fn indented(text: &str) -> String {
    let lines = text.lines().map(|line| format!("    {}", line.replace('\t', "    ")));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_text_lists_changes_and_manual_steps() {
        let write = ConfigMapWrite {
            name: "coredns",
            key: "Corefile",
            value: Some("whole".to_owned()),
            part: ValueDiff::Added("a {\n\tb\n}".to_owned()),
            annotations: [].into(),
            version: None,
            last: false,
        };
        let plan = DnsPlan {
            cluster: Distribution::Eks,
            server: "CoreDNS 1.12.2".to_owned(),
            changes: vec![DnsChange::ConfigMap(write)],
            by_hand: vec![ManualSetting { place: "there".to_owned(), text: "this".to_owned() }],
            notes: vec!["wait".to_owned()],
        };
        let expected = "cluster: EKS\nDNS server: CoreDNS 1.12.2\n\nto be changed:\n\n- Corefile in the ConfigMap \
                        kube-system/coredns gets:\n\n    a {\n        b\n    }\n\nset this yourself in there:\n\n    this\n\n\
                        note: wait";
        assert_eq!(format_plan(&plan, false), expected);
        let json = serde_json::json!({
            "cluster": "eks", "server": "CoreDNS 1.12.2", "notes": ["wait"],
            "changes": [{"kind": "config_map", "name": "coredns", "key": "Corefile", "value": "whole"}],
            "by_hand": [{"place": "there", "text": "this"}],
        });
        assert_eq!(serde_json::to_value(&plan).unwrap(), json);
        let nothing = DnsPlan { changes: vec![], by_hand: vec![], notes: vec![], ..plan };
        assert!(format_plan(&nothing, true).ends_with("there is nothing to change in the cluster"));
    }
}
