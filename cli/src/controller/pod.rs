//! The flags that say which server a pod is, and where the federation is recorded.

use super::federation_secret::RecordStore;
use crate::k8s::KubeconfigArgs;
use anyhow::{Context, Result, ensure};
use clap::Args;
use kube::Client;
use sealane_client::credentials::ServerAddress;
use sealane_core::name::Namespace;
use std::str::FromStr;

/// Arguments that identify a server's pod and the federation's Secret.
#[derive(Debug, Clone, Args)]
pub struct ServerPodArgs {
    /// The name of the Secret that records the federation. The Secret must exist; it is empty at first.
    #[arg(long, value_name = "NAME")]
    pub secret: String,
    /// The namespace of the Secret.
    #[arg(long, env = "POD_NAMESPACE", default_value = "sealane-system")]
    pub namespace: Namespace,
    /// The name of this pod, which must be one of those given with --server.
    #[arg(long, env = "POD_NAME")]
    pub pod: String,
    /// A server of the federation: the name of its pod, the address of its gRPC API and the address of its status API.
    /// Repeat the option for every server; the first one creates the federation.
    #[arg(long = "server", value_name = "POD=HOST:PORT,HOST:PORT", required = true)]
    pub servers: Vec<ServerPod>,
    /// The cluster. In a pod, the default is the pod's own.
    #[command(flatten)]
    pub access: KubeconfigArgs,
}

/// One server of the federation, by the name of its pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerPod {
    /// The name of the server's pod.
    pub pod: String,
    /// HOST:PORT of the server's gRPC API.
    pub address: String,
    /// HOST:PORT of the server's status API.
    pub status_address: String,
}

impl ServerPodArgs {
    /// The index of this pod among the servers.
    pub(super) fn ordinal(&self) -> Result<usize> {
        let at = self.servers.iter().position(|m| m.pod == self.pod);
        at.with_context(|| format!("--pod {} is not one of the pods given with --server", self.pod))
    }

    /// Rejects duplicate server names or addresses.
    pub(super) fn check(&self) -> Result<()> {
        for (index, member) in self.servers.iter().enumerate() {
            let twice =
                self.servers[..index].iter().any(|m| m.address == member.address || m.pod == member.pod);
            ensure!(!twice, "--server {}: another server has the same name or the same address", member.pod);
        }
        Ok(())
    }

    /// The addresses of all servers.
    pub(super) fn server_addresses(&self) -> Vec<ServerAddress> {
        let reach =
            |m: &ServerPod| ServerAddress { grpc: m.address.clone(), status: m.status_address.clone() };
        self.servers.iter().map(reach).collect()
    }

    /// Creates a Kubernetes API client.
    pub(super) async fn client(&self) -> Result<Client> {
        self.access.client_or_in_cluster().await
    }

    /// The store for the federation's record.
    pub(super) fn records(&self, client: Client) -> RecordStore {
        RecordStore::new(client, self.namespace.as_str(), &self.secret)
    }
}

impl FromStr for ServerPod {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || format!("{text:?} is not POD=HOST:PORT,HOST:PORT");
        let (pod, addresses) = text.split_once('=').ok_or_else(bad)?;
        let (address, status_address) = addresses.split_once(',').ok_or_else(bad)?;
        if pod.is_empty() {
            return Err(bad());
        }
        let address = sealane_federation::args::host_port(address)?;
        let status_address = sealane_federation::args::host_port(status_address)?;
        Ok(ServerPod { pod: pod.to_owned(), address, status_address })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_a_pod_and_two_addresses() {
        let member = "fed-0=fed-0.fed.ns.svc:7443,[fd00::1]:7444".parse::<ServerPod>().unwrap();
        let expected = ServerPod {
            pod: "fed-0".to_owned(),
            address: "fed-0.fed.ns.svc:7443".to_owned(),
            status_address: "[fd00::1]:7444".to_owned(),
        };
        assert_eq!(member, expected);
        for bad in ["", "fed-0", "fed-0=a:1", "=a:1,b:2", "fed-0=a,b:2", "fed-0=0.0.0.0:1,b:2"] {
            assert!(bad.parse::<ServerPod>().is_err(), "{bad}");
        }
    }
}
