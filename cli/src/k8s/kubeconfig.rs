//! Selects a cluster by kubeconfig and context, as kubectl does.

use anyhow::{Context, Result, bail};
use clap::Args;
use kube::Client;
use sealane_agent_k8s::Kubernetes;
use sealane_core::name::Namespace;
use std::ffi::OsStr;
use std::path::PathBuf;

/// The options that select a cluster's API server.
#[derive(Debug, Clone, Default, Args)]
pub struct KubeconfigArgs {
    /// The kubeconfig file for access to the cluster [default: the file that KUBECONFIG names, or ~/.kube/config].
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The context of the kubeconfig file to use [default: its current context].
    #[arg(long, value_name = "CONTEXT")]
    pub kube_context: Option<String>,
}

impl KubeconfigArgs {
    /// Creates a client of the API server, without connecting yet.
    ///
    /// # Errors
    /// Fails if the kubeconfig is unusable or ambiguous.
    pub async fn client(&self) -> Result<Client> {
        let kubernetes = Kubernetes {
            kubeconfig: Some(self.file(std::env::var_os("KUBECONFIG").as_deref())?),
            context: self.kube_context.clone(),
            namespace: Namespace::parse("default")?,
            replica: String::new(),
        };
        Ok(sealane_agent_k8s::client(&kubernetes).await?)
    }

    fn file(&self, variable: Option<&OsStr>) -> Result<PathBuf> {
        if let Some(file) = &self.kubeconfig {
            return Ok(file.clone());
        }
        let named = variable.into_iter().flat_map(std::env::split_paths);
        let named: Vec<PathBuf> = named.filter(|file| !file.as_os_str().is_empty()).collect();
        match &named[..] {
            [] => {
                let home = std::env::home_dir().context("there is no home directory: give --kubeconfig")?;
                Ok(home.join(".kube/config"))
            }
            [file] => Ok(file.clone()),
            _ => bail!("KUBECONFIG names {} files: choose one with --kubeconfig", named.len()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kubeconfig_is_the_one_that_kubectl_would_read() {
        let file = |flag: Option<&str>, variable: &str| {
            let access = KubeconfigArgs { kubeconfig: flag.map(PathBuf::from), kube_context: None };
            access.file(Some(OsStr::new(variable))).map(|file| file.display().to_string())
        };
        assert_eq!(file(Some("given"), "named").unwrap(), "given");
        assert_eq!(file(None, ":named").unwrap(), "named");
        assert!(file(None, "").unwrap().ends_with("/.kube/config"));
        assert!(file(None, "a:b").unwrap_err().to_string().contains("KUBECONFIG names 2 files"));
    }
}
