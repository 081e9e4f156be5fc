//! Installs Sealane in existing clusters, with the charts that are built into the program.
//!
//! Invariant: every step is idempotent. The steps run helm and kubectl, as a user would, with arguments that are a function
//! of the cluster's state. No secret leaves the cluster that it belongs to.

mod admission;
mod aws;
mod charts;
mod cidr_overlap;
mod client_only;
mod cluster;
pub mod cluster_add;
mod crds;
mod dns_setup;
mod dry_run;
mod expose;
#[cfg(test)]
mod fixtures;
mod ingress;
mod lanes;
mod membership;
mod options;
mod orphaned_gateways;
mod platform;
mod release;
mod rollout;
mod servers;
mod steps;

pub(crate) use admission::delete_managed;
pub use options::{Expose, InstallOptions};
pub(crate) use platform::Platform;
pub use servers::{HELP as SERVERS_HELP, InstallArgs, run as federation};

use crate::k8s::hub::ServerAccess;
use anyhow::Result;
use cluster_add::{AddArgs, admit, format_values, issuer};
use sealane_client::output::{self, OutputFormat};

/// Runs `sealane cluster add`.
///
/// # Errors
/// Fails if a file is unusable, or the write is refused.
pub async fn add_cluster(servers: ServerAccess<'_>, args: &AddArgs, format: OutputFormat) -> Result<()> {
    cluster_add::ensure_supported(servers, args).await?;
    if let Some(context) = &args.kube_context {
        return cluster::run(servers, context, args, format).await;
    }
    let added = admit(servers, args, issuer(args)?).await?;
    output::print(format, &added, |added| format_values(added, args.common.dry_run))
}
