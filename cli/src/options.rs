//! Options that several commands share.

use clap::Args as ClapArgs;
use sealane_client::output::Format;
use sealane_core::name::{ClusterName, ServiceKey};
use std::path::PathBuf;

/// What every operator command takes.
#[derive(Debug, Clone, ClapArgs)]
pub struct GlobalArgs {
    /// The administrator's context: a directory with a certificate, its key and the addresses of the servers [default:
    /// ~/.sealane].
    #[arg(long, global = true, env = "SEALANE_CONTEXT", value_name = "DIR")]
    pub context: Option<PathBuf>,
    /// Ask the federation whose servers run in the Kubernetes cluster of this kubeconfig context. The command runs in a
    /// server's pod, so it needs `kubectl`, and no administrator's context.
    #[arg(long, global = true, value_name = "CONTEXT")]
    pub federation_context: Option<String>,
    /// The format of the output.
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub output: Format,
    /// Wait until the server has everything that was acknowledged before this command, so that the answer is not old.
    #[arg(long, global = true)]
    pub consistent: bool,
}

/// A service, as one cluster sees it.
#[derive(Debug, Clone, ClapArgs)]
pub struct ServiceFrom {
    /// The service that is called.
    #[arg(value_name = "NAMESPACE/NAME")]
    pub service: ServiceKey,
    /// The cluster where the caller is.
    #[arg(long, value_name = "CLUSTER")]
    pub from: ClusterName,
}

/// One pattern. What else it may be, the servers say.
pub(crate) fn pattern(text: &str) -> Result<String, String> {
    match text.contains([',', ' ']) {
        true => {
            Err("a pattern has no comma and no space: for several patterns, repeat the option".to_owned())
        }
        false => Ok(text.to_owned()),
    }
}
