//! That clusters of different networks are apart, proven before anything is tested between them.
//!
//! Pods of each cluster, of which one has the address of another's, are reached from elsewhere at a port of their node alone.
//! They stay, so that addresses go on to be the same, and to have somebody who asks, and who answers without encryption.

use super::layout::{Plan, Topology};
use super::{Environment, images};
use crate::kubernetes::arguments::PORT;
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use sealane_demo::harness::wait::until_true;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

/// The namespace of the pods; their Service is called so too, and answers at the port 42.
pub const APART: &str = "apart";
/// The port of nodes at which the pods answer clusters of other networks, without encryption.
pub const CLEAR: u16 = 30_042;
/// How long the pods may take to run on a busy machine.
const PODS: Duration = Duration::from_secs(90);

impl Environment {
    /// Refuses clusters that reach more of each other than ports of nodes, or whose pods have no address in common. Each asks
    /// the next one, for all have the same rules. Nothing is asked on a flat network.
    pub(super) async fn prove_apart(&self) -> Result<()> {
        let plans: Vec<&Plan> = self.plans().filter(|plan| plan.topology == Topology::Networks).collect();
        try_join_all(plans.iter().map(|plan| self.settle(&plan.name))).await?;
        if plans.len() > 1 {
            let next = plans.iter().cycle().skip(1);
            try_join_all(plans.iter().zip(next).map(|(from, to)| self.ask_other(from, to))).await?;
            self.progress.say("the clusters' networks are apart");
        }
        Ok(())
    }

    /// What a shell prints in one of the pods that stay, on clusters of different networks.
    ///
    /// # Errors
    /// When it fails, with what it said.
    pub async fn shell(&self, cluster: &str, script: &str) -> Result<String> {
        let pod = format!("deployment/{APART}");
        self.kubectl(cluster, &["exec", "--namespace", APART, &pod, "--", "sh", "-c", script]).await
    }

    async fn settle(&self, cluster: &str) -> Result<()> {
        self.apply(cluster, &objects(cluster).to_string()).await?;
        let deployment = format!("deployment/{APART}");
        let words = ["rollout", "status", "--namespace", APART, &deployment, "--timeout=50s"];
        until_true(&format!("pods of {cluster} run"), PODS, async || {
            self.kubectl(cluster, &words).await.map(|_| true)
        })
        .await
        .map(drop)
    }

    /// Asks a cluster from a pod of another one: the one port that answers, whatever else listens on its node, and its pods.
    async fn ask_other(&self, from: &Plan, to: &Plan) -> Result<()> {
        let (here, there) = tokio::try_join!(self.addresses(&from.name), self.addresses(&to.name))?;
        ensure!(!here.is_disjoint(&there), "no address is both of {here:?} and of {there:?}");
        let (node, answer) = (to.first().address(), answer(&to.name));
        let ask = format!("echo hi | nc -w 3 {node} {CLEAR}");
        until_true(&format!("{node}:{CLEAR} answers {}", from.name), PODS, async || {
            let said = self.shell(&from.name, &ask).await?;
            ensure!(said.trim() == answer, "it says {said:?}");
            Ok(true)
        })
        .await?;

        let mut ports = listening(&self.node(&to.first().name(), &["ss", "-Hltn"]).await?);
        // A look that finds nothing would prove nothing.
        ensure!(ports.contains(&PORT), "the API server of {} is not among {ports:?}", to.name);
        ports.insert(CLEAR);
        let ports = words(&ports);
        let ask = format!("for p in {ports}; do {{ nc -z -w 3 {node} $p && echo $p; }} & done; wait");
        let open = self.shell(&from.name, &ask).await?;
        ensure!(open.trim() == CLEAR.to_string(), "of {ports} a pod of {} reaches {open:?}", from.name);

        let pods = words(&there);
        let ask = format!("for a in {pods}; do echo hi | nc -w 3 $a 42 & done; wait; echo asked");
        let said = self.shell(&from.name, &ask).await?;
        ensure!(said.ends_with("asked\n") && !said.contains(&answer), "at {pods} there is {said:?}");
        Ok(())
    }

    /// The addresses of all pods of a cluster that run.
    async fn addresses(&self, cluster: &str) -> Result<BTreeSet<String>> {
        let running = "--field-selector=status.phase=Running";
        let path = "--output=jsonpath={.items[*].status.podIP}";
        let said = self.kubectl(cluster, &["get", "pods", "--all-namespaces", running, path]).await?;
        Ok(said.split_whitespace().map(str::to_owned).collect())
    }
}

/// What the pods of a cluster answer.
fn answer(cluster: &str) -> String {
    format!("here is {cluster}")
}

/// Words of a shell.
fn words<T: ToString>(all: &BTreeSet<T>) -> String {
    all.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// The ports on which somebody listens for more than its own machine, as `ss -Hltn` says it.
fn listening(said: &str) -> BTreeSet<u16> {
    let sockets = said.lines().filter_map(|line| line.split_whitespace().nth(3)?.rsplit_once(':'));
    let outside = sockets.filter(|(address, _)| !address.starts_with("127.") && *address != "[::1]");
    outside.filter_map(|(_, port)| port.parse().ok()).collect()
}

/// Two pods, because the first address of a cluster may be that of a pod which ended; each reads a line and answers.
fn objects(cluster: &str) -> Value {
    let labels = json!({"app": APART});
    let serve = format!("SYSTEM:read asked; echo {}", answer(cluster));
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": APART, "namespace": APART},
        "spec": {"replicas": 2, "selector": {"matchLabels": labels}, "template": {
            "metadata": {"labels": labels},
            "spec": {
                "terminationGracePeriodSeconds": 0,
                "containers": [{
                    "name": APART, "image": images::SOCAT, "imagePullPolicy": "IfNotPresent",
                    "args": ["TCP-LISTEN:42,reuseaddr,fork", serve],
                }],
            },
        }},
    });
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": APART, "namespace": APART},
        "spec": {"type": "NodePort", "selector": labels, "ports": [{"port": 42, "nodePort": CLEAR}]},
    });
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": APART}});
    json!({"apiVersion": "v1", "kind": "List", "items": [namespace, deployment, service]})
}

#[cfg(test)]
mod tests {
    use super::super::layout::NODE_PORTS;
    use super::*;

    #[test]
    fn who_listens_for_its_own_machine_alone_is_left_out() {
        let said = "LISTEN 0 4096 127.0.0.1:10248 0.0.0.0:*\n\
                    LISTEN 0 4096 10.87.0.11:10250 0.0.0.0:*\n\
                    LISTEN 0 4096 [::1]:2379 [::]:*\n\
                    LISTEN 0 4096 *:6443 *:*\n";
        assert_eq!(listening(said), BTreeSet::from([6443, 10250]));
        assert!(NODE_PORTS.contains(&CLEAR));
    }
}
