//! Verifies that clusters on different networks are isolated, before any test runs between them.
//!
//! Each cluster gets test pods that other clusters reach only through a NodePort. One pod has the same address as a pod of
//! another cluster. The pods keep running after the check, to keep the addresses overlapping and to provide a plaintext
//! client and server.

use super::layout::{Plan, Topology};
use super::{Environment, ObjectKind, images};
use crate::kubernetes::arguments::PORT;
use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use sealane_demo::harness::wait::until_true;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The namespace of the isolation test pods and the name of their Service, which listens on port 42.
pub const ISOLATION_NAMESPACE: &str = "apart";
/// The NodePort at which the isolation test pods answer other clusters in plaintext.
pub const PLAINTEXT_NODE_PORT: u16 = 30_042;
/// The timeout for the isolation test pods to start on a busy machine.
const POD_START_TIMEOUT: Duration = Duration::from_secs(90);

impl Environment {
    /// Fails if clusters reach more than each other's NodePorts, or have no overlapping pod address. Each cluster probes
    /// only the next, because all have the same rules. Does nothing on a flat network.
    pub(super) async fn verify_isolation(&self) -> Result<()> {
        let plans: Vec<&Plan> = self.plans().filter(|plan| plan.topology == Topology::Networks).collect();
        try_join_all(plans.iter().map(|plan| self.deploy_isolation_pods(&plan.name))).await?;
        if plans.len() > 1 {
            let next = plans.iter().cycle().skip(1);
            try_join_all(plans.iter().zip(next).map(|(from, to)| self.verify_isolated_from(from, to)))
                .await?;
            self.progress.log("the clusters' networks are apart");
        }
        Ok(())
    }

    /// Runs a shell script in an isolation test pod and returns its output. Only for clusters on different networks.
    ///
    /// # Errors
    /// Fails with the script's error output.
    pub async fn shell(&self, cluster: &str, script: &str) -> Result<String> {
        let namespace = self.namespace(cluster, ISOLATION_NAMESPACE);
        let pods = namespace
            .fields(ObjectKind::Pod, &format!("app={ISOLATION_NAMESPACE}"), "/metadata/name")
            .await?;
        namespace
            .shell(pods.first().context("there is no isolation test pod")?, ISOLATION_NAMESPACE, script)
            .await
    }

    async fn deploy_isolation_pods(&self, cluster: &str) -> Result<()> {
        self.apply(cluster, &objects(cluster).to_string()).await?;
        let deployment = format!("deployment/{ISOLATION_NAMESPACE}");
        let args = ["rollout", "status", "--namespace", ISOLATION_NAMESPACE, &deployment, "--timeout=50s"];
        until_true(&format!("pods of {cluster} run"), POD_START_TIMEOUT, async || {
            self.kubectl(cluster, &args).await.map(|_| true)
        })
        .await
        .map(drop)
    }

    /// Probes a cluster from another cluster's pod: the open NodePort, every other listening port of its node, and its pods.
    async fn verify_isolated_from(&self, from: &Plan, to: &Plan) -> Result<()> {
        let (here, there) = tokio::try_join!(self.addresses(&from.name), self.addresses(&to.name))?;
        ensure!(!here.is_disjoint(&there), "no address is both of {here:?} and of {there:?}");
        let (node, answer) = (to.first().address(), answer(&to.name));
        let ask = format!("echo hi | nc -w 3 {node} {PLAINTEXT_NODE_PORT}");
        until_true(
            &format!("{node}:{PLAINTEXT_NODE_PORT} answers {}", from.name),
            POD_START_TIMEOUT,
            async || {
                let output = self.shell(&from.name, &ask).await?;
                ensure!(output.trim() == answer, "it says {output:?}");
                Ok(true)
            },
        )
        .await?;

        let mut ports = listening(&self.node(&to.first().name(), &["ss", "-Hltn"]).await?);
        // Check that the list of listening ports was read correctly: probing an empty list would prove nothing.
        ensure!(ports.contains(&PORT), "the API server of {} is not among {ports:?}", to.name);
        ports.insert(PLAINTEXT_NODE_PORT);
        let ports = words(&ports);
        let ask = format!("for p in {ports}; do {{ nc -z -w 3 {node} $p && echo $p; }} & done; wait");
        let open = self.shell(&from.name, &ask).await?;
        ensure!(
            open.trim() == PLAINTEXT_NODE_PORT.to_string(),
            "of {ports} a pod of {} reaches {open:?}",
            from.name
        );

        let pods = words(&there);
        let ask = format!("for a in {pods}; do echo hi | nc -w 3 $a 42 & done; wait; echo asked");
        let output = self.shell(&from.name, &ask).await?;
        ensure!(output.ends_with("asked\n") && !output.contains(&answer), "at {pods} there is {output:?}");
        Ok(())
    }

    /// The addresses of all running pods in a cluster.
    async fn addresses(&self, cluster: &str) -> Result<BTreeSet<String>> {
        let running = "--field-selector=status.phase=Running";
        let path = "--output=jsonpath={.items[*].status.podIP}";
        let output = self.kubectl(cluster, &["get", "pods", "--all-namespaces", running, path]).await?;
        Ok(output.split_whitespace().map(str::to_owned).collect())
    }
}

/// The response that a cluster's test pods send.
fn answer(cluster: &str) -> String {
    format!("here is {cluster}")
}

/// Joins values with spaces, for a shell.
fn words<T: ToString>(all: &BTreeSet<T>) -> String {
    all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// Parses the non-loopback listening ports from `ss -Hltn`.
fn listening(output: &str) -> BTreeSet<u16> {
    let sockets = output.lines().filter_map(|line| line.split_whitespace().nth(3)?.rsplit_once(':'));
    let outside = sockets.filter(|(address, _)| !address.starts_with("127.") && *address != "[::1]");
    outside.filter_map(|(_, port)| port.parse().ok()).collect()
}

/// The manifests of two pods that each read a line and respond. One pod is not enough to get overlapping addresses: a
/// cluster's first pod address may belong to a terminated pod.
fn objects(cluster: &str) -> Value {
    let labels = json!({"app": ISOLATION_NAMESPACE});
    let serve = format!("SYSTEM:read asked; echo {}", answer(cluster));
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": ISOLATION_NAMESPACE, "namespace": ISOLATION_NAMESPACE},
        "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {
                "terminationGracePeriodSeconds": 0,
                "containers": [{
                    "name": ISOLATION_NAMESPACE, "image": images::SOCAT_IMAGE, "imagePullPolicy": "IfNotPresent",
                    "args": ["TCP-LISTEN:42,reuseaddr,fork", serve],
                }],
            },
        }},
    });
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": ISOLATION_NAMESPACE, "namespace": ISOLATION_NAMESPACE},
        "spec": {"type": "NodePort", "selector": labels, "ports": [{"port": 42, "nodePort": PLAINTEXT_NODE_PORT}]},
    });
    let namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": ISOLATION_NAMESPACE}});
    json!({"apiVersion": "v1", "kind": "List", "items": [namespace, deployment, service]})
}

#[cfg(test)]
mod tests {
    use super::super::layout::NODE_PORTS;
    use super::*;

    #[test]
    fn loopback_listeners_are_ignored() {
        let output = "LISTEN 0 4096 127.0.0.1:10248 0.0.0.0:*\n\
                    LISTEN 0 4096 10.87.0.11:10250 0.0.0.0:*\n\
                    LISTEN 0 4096 [::1]:2379 [::]:*\n\
                    LISTEN 0 4096 *:6443 *:*\n";
        assert_eq!(listening(output), BTreeSet::from([6443, 10250]));
        assert!(NODE_PORTS.contains(&PLAINTEXT_NODE_PORT));
    }
}
