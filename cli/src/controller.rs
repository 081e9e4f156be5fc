//! What the charts run beside the components.
//!
//! `enter` is what a federation server's pod does before it serves: it founds the federation, joins it, restores it from a
//! backup, or goes on with its disk. `attend` runs beside the server and keeps objects up to date. `crds` installs
//! CustomResourceDefinitions where Helm can ask no cluster.
//!
//! Law of `enter`: a federation is founded once. Which one it is stands in a Secret, written by the server that founded it at the
//! version that it had read; where one is recorded, an empty disk only joins, and another federation's disk is refused.
//! The decision ([`bootstrap_plan`]) is a function of what disk and Secret say.

mod bootstrap;
mod bootstrap_plan;
mod crds;
mod federation_secret;
mod pod;
mod reconciler;

pub use bootstrap::enter;
pub use crds::{CrdsArgs, crds};
pub use pod::{Member, PodArgs};
pub use reconciler::{AttendArgs, attend};

use crate::backup::{CredentialArgs, Place};
use clap::{Args, Subcommand};
use sealane_core::name::TrustDomain;
use std::path::PathBuf;

/// `sealane kubernetes`.
#[derive(Debug, Subcommand)]
pub enum KubernetesCommand {
    /// Prepare this pod's disk before its federation server starts. The charts run this command.
    ///
    /// A Secret records which federation the servers belong to. If none is recorded yet, the first server creates it.
    /// If one is recorded and the disk is empty, the server joins it. Otherwise the disk stays as it is.
    #[command(after_help = ENTER)]
    Enter(EnterArgs),
    /// Keep objects of this cluster up to date while this pod's federation server leads. The charts run this command.
    #[command(after_help = ATTEND)]
    Attend(AttendArgs),
    /// Install CustomResourceDefinitions, but neither over a newer schema nor over what somebody else installed. The chart
    /// sealane-crds runs it when Helm has no access to the cluster.
    #[command(after_help = CRDS)]
    Crds(CrdsArgs),
}

const CRDS: &str = "\
Example:
  sealane kubernetes crds --auto serviceexports.yaml --auto serviceimports.yaml --kubeconfig ~/.kube/config";

const ATTEND: &str = "\
Example:
  sealane kubernetes attend --secret sealane-federation --pod sealane-federation-0 \\
      --server sealane-federation-0=s0.example.org:7443,s0.example.org:7444 --admin /run/sealane/admin \\
      --backup-secret sealane-backup";

const ENTER: &str = "\
Example:
  sealane kubernetes enter --dir /var/lib/sealane/server --secret sealane-federation --pod sealane-federation-0 \\
      --server sealane-federation-0=s0.example.org:7443,s0.example.org:7444 --admin-out /run/sealane/admin";

/// `sealane kubernetes enter`.
#[derive(Debug, Args)]
pub struct EnterArgs {
    /// The server's directory, the same as for `sealane federation run --dir`.
    #[arg(long)]
    pub dir: PathBuf,
    /// Which server this is.
    #[command(flatten)]
    pub at: PodArgs,
    /// The trust domain of servers, agents and administrators. It is used only when the federation is created.
    #[arg(long, default_value = "sealane.local")]
    pub trust_domain: TrustDomain,
    /// The directory for an administrator's context. Whatever is in it is deleted first.
    #[arg(long, value_name = "CONTEXT-DIR")]
    pub admin_out: PathBuf,
    /// A backup from which the first server restores the federation that the Secret records, if no server of it is left. This
    /// happens once for each value of the option. Write the backup as for `sealane restore`.
    #[arg(long, value_name = "BACKUP")]
    pub restore: Option<Place>,
    /// Who gives the credentials for the backup.
    #[command(flatten)]
    pub credentials: CredentialArgs,
}
