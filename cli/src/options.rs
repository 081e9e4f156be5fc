//! Options that several commands share.

use clap::Args as ClapArgs;
use sealane_client::credentials::default_directory;
use sealane_client::output::OutputFormat;
use sealane_core::name::{ClusterName, ServiceKey};
use std::ffi::OsString;
use std::path::PathBuf;

/// The environment variable for `--credentials`.
const CREDENTIALS_ENV: &str = "SEALANE_CREDENTIALS";
/// The legacy name of [`CREDENTIALS_ENV`]. It still works, but the help does not show it.
const LEGACY_CREDENTIALS_ENV: &str = "SEALANE_CONTEXT";

/// The options of every operator command.
#[derive(Debug, Clone, ClapArgs)]
pub struct GlobalArgs {
    /// The directory with your client certificate, its key and the server addresses [default: $SEALANE_CREDENTIALS, or
    /// ~/.sealane].
    // `--context` is a legacy alias of `--credentials`. Charts and scripts still use it.
    // `credentials_dir` reads the environment, because clap's `env` rejects an empty variable.
    #[arg(long = "credentials", alias = "context", global = true, value_name = "DIR")]
    pub context: Option<PathBuf>,
    /// Query the federation whose servers run in the Kubernetes cluster of this kubeconfig context. The command runs in a
    /// server's pod, so it needs `kubectl`, and no --credentials.
    #[arg(long, global = true, value_name = "CONTEXT")]
    pub federation_context: Option<String>,
    /// The output format.
    #[arg(short, long, global = true, value_enum, default_value_t)]
    pub output: OutputFormat,
    /// Wait until the server has every change that was acknowledged before this command, so that the answer is not stale.
    #[arg(long, global = true)]
    pub consistent: bool,
}

impl GlobalArgs {
    /// The directory with the caller's credentials.
    pub(crate) fn credentials_dir(&self) -> PathBuf {
        credentials_dir(self.context.clone())
    }
}

/// The credentials directory: from the flag, else from the environment, else the default.
pub(crate) fn credentials_dir(flag: Option<PathBuf>) -> PathBuf {
    flag.or_else(|| credentials_from_env(std::env::var_os).next()).unwrap_or_else(default_directory)
}

/// The credentials directories that the environment names, by precedence.
fn credentials_from_env(lookup: impl Fn(&'static str) -> Option<OsString>) -> impl Iterator<Item = PathBuf> {
    let values = [CREDENTIALS_ENV, LEGACY_CREDENTIALS_ENV].into_iter().filter_map(lookup);
    values.filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// Arguments that select a service and the calling cluster.
#[derive(Debug, Clone, ClapArgs)]
pub struct ServiceFromArgs {
    /// The target service.
    #[arg(value_name = "NAMESPACE/NAME")]
    pub service: ServiceKey,
    /// The calling cluster.
    #[arg(long, value_name = "CLUSTER")]
    pub from: ClusterName,
}

/// Parses one namespace pattern. The servers validate it further.
pub(crate) fn pattern(text: &str) -> Result<String, String> {
    match text.contains([',', ' ']) {
        true => {
            Err("a pattern must not contain commas or spaces: for several patterns, repeat the option"
                .to_owned())
        }
        false => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_variables_name_the_credentials_and_the_new_one_wins() {
        let first = |env: &[(&str, &str)]| {
            let lookup =
                |name| env.iter().find(|(key, _)| *key == name).map(|(_, value)| OsString::from(value));
            credentials_from_env(lookup).next()
        };
        let (new, old) = (("SEALANE_CREDENTIALS", "new"), ("SEALANE_CONTEXT", "old"));
        assert_eq!(first(&[old, new]), Some("new".into()));
        assert_eq!(first(&[old]), Some("old".into()));
        assert_eq!(first(&[("SEALANE_CONTEXT", "")]), None);
    }

    #[test]
    fn empty_credentials_variable_counts_as_unset() {
        let lookup = |name: &str| Some(OsString::from(if name == CREDENTIALS_ENV { "" } else { "old" }));
        assert_eq!(credentials_from_env(lookup).next(), Some("old".into()));
        let command = GlobalArgs::augment_args(clap::Command::new("sealane"));
        assert!(command.get_arguments().all(|arg| arg.get_env().is_none()), "clap would reject it");
    }
}
