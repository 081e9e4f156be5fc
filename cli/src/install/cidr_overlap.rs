//! Detects overlapping pod addresses between a new cluster and others in its network. With an overlap, gateway probes would
//! still pass, but calls within a network go from pod to pod and would fail.
//!
//! The check runs twice: before any change, from the cluster's nodes and the servers' data; and at the end, from the
//! servers' problems, because two clusters may enter a network at the same time.

use super::steps::step;
use crate::k8s::hub::ServerAccess;
use crate::k8s::tools::KubectlCluster;
use anyhow::{Result, bail};
use sealane_api::{Cluster as Member, Problem, Standing};
use sealane_core::name::NetworkName;
use sealane_core::net::cidr::{self, Cidr};
use sealane_core::text::one_line;
use sealane_diagnostics::problem::Code;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long to wait for the servers to learn the pod ranges. Agents report them every ten seconds.
const POD_RANGES_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval between queries to the servers while waiting for pod ranges.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The kubectl output with one line per node: its network annotation, if any, and its pod ranges.
const NODE_RANGES_OUTPUT: &str = r#"--output=jsonpath={range .items[*]}{.metadata.annotations.sealane\.dev/network}={.spec.podCIDRs[*]}{"\n"}{end}"#;
/// The kubectl output with the addresses of all pods.
const POD_IPS_OUTPUT: &str = "--output=jsonpath={.items[*].status.podIPs[*].ip}";

/// Rejects adding a cluster to a network in which another one has overlapping pod addresses.
pub(super) async fn ensure_no_overlap(
    servers: ServerAccess<'_>,
    cluster: &KubectlCluster,
    name: &str,
    network: &str,
) -> Result<()> {
    let overlap = predict_overlap(servers, cluster, name, network);
    let Some((other, range)) =
        step("compare the pod addresses with those of the network's other clusters", overlap).await?
    else {
        return Ok(());
    };
    // Suggest an explicit `--network`: without it, the Helm release would keep its current network.
    let own = if name == network { "ANOTHER-NAME" } else { name };
    bail!(
        "pods of {name} have the same addresses as pods of {other} ({range}), which is in the network {network}. Calls between \
         them would fail, or reach a wrong pod. Nothing was changed. Leave {name} out of that network, so that gateways carry \
         these calls: run the command with `--network {own}`, and without cluster.network in the files of --values"
    )
}

/// Finds a cluster of the network with overlapping pod addresses, and the overlapping range.
async fn predict_overlap(
    servers: ServerAccess<'_>,
    cluster: &KubectlCluster,
    name: &str,
    network: &str,
) -> Result<Option<(String, Cidr)>> {
    let mut members = servers.clusters().await?.clusters;
    if neighbours(&members, name, network).is_empty() {
        return Ok(None);
    }
    let nodes = cluster.kubectl(&["get", "nodes", NODE_RANGES_OUTPUT], b"").await?;
    let pods = cluster.kubectl(&["get", "pods", "--all-namespaces", POD_IPS_OUTPUT], b"").await?;
    let own = ranges(&nodes, &pods, network);
    let deadline = Instant::now() + POD_RANGES_TIMEOUT;
    loop {
        let others = neighbours(&members, name, network);
        let overlap = first_overlap(&own, &others);
        if overlap.is_some()
            || own.is_empty()
            || !others.into_iter().any(may_still_report)
            || Instant::now() >= deadline
        {
            return Ok(overlap);
        }
        sleep(POLL_INTERVAL).await;
        members = servers.clusters().await?.clusters;
    }
}

/// The clusters that are already in the network that the cluster `name` is about to enter. Empty if `name` is itself in that
/// network, since the command then creates no new overlap of pod addresses.
fn neighbours<'a>(members: &'a [Member], name: &str, network: &str) -> Vec<&'a Member> {
    let all: Vec<&Member> = members.iter().filter(|member| member.network == network).collect();
    if all.iter().any(|member| member.name == name) { Vec::new() } else { all }
}

/// Whether a Kubernetes cluster may still report its pod ranges: its agent may have just started.
fn may_still_report(member: &Member) -> bool {
    member.pod_ranges.is_empty() && member.uid.is_some() && member.standing == Standing::Live
}

/// The pod ranges that the cluster's agent would report, from kubectl's output for [`NODE_RANGES_OUTPUT`] and
/// [`POD_IPS_OUTPUT`]. Not every network plugin uses the nodes' ranges, so only a range with a pod in it counts.
fn ranges(nodes: &str, pods: &str, network: &str) -> Vec<Cidr> {
    let nodes = nodes.lines().filter_map(|line| line.rsplit_once('='));
    let own = nodes.filter(|(named, _)| named.is_empty() || *named == network);
    let mut ranges = parsed(own.flat_map(|(_, ranges)| ranges.split_whitespace()));
    let pods: Vec<IpAddr> = pods.split_whitespace().filter_map(|address| address.parse().ok()).collect();
    ranges.retain(|range| pods.iter().any(|address| range.contains(*address)));
    ranges
}

fn parsed<'a>(ranges: impl Iterator<Item = &'a str>) -> Vec<Cidr> {
    cidr::merge(ranges.filter_map(|range| range.parse().ok()))
}

fn first_overlap(own: &[Cidr], others: &[&Member]) -> Option<(String, Cidr)> {
    others.iter().find_map(|other| {
        let range = cidr::first_overlap(own, &parsed(other.pod_ranges.iter().map(String::as_str)))?;
        Some((other.name.clone(), range))
    })
}

/// The pod address overlap that the servers report for the cluster `name`, with advice; `None` if there is none. `stated` is
/// the cluster's intended network.
pub(super) async fn find(
    servers: ServerAccess<'_>,
    name: &str,
    stated: Option<&NetworkName>,
) -> Result<Option<String>> {
    let deadline = Instant::now() + POD_RANGES_TIMEOUT;
    loop {
        let members = servers.clusters().await?.clusters;
        if let Some(network) = network(&members, name, stated) {
            if network.len() < 2 {
                return Ok(None);
            }
            if let Some(problem) = of(&servers.problems().await?, &network, name) {
                return Ok(Some(problem_text(problem)));
            }
        }
        if Instant::now() >= deadline {
            return Ok(None);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The clusters in the same network as the cluster `name`, including itself. `None` until the servers know the cluster in
/// its intended network.
fn network<'a>(members: &'a [Member], name: &str, stated: Option<&NetworkName>) -> Option<Vec<&'a str>> {
    let own = members.iter().find(|member| member.name == name)?;
    if stated.is_some_and(|stated| own.network != stated.as_str()) {
        return None;
    }
    let overlap = members.iter().filter(|member| member.network == own.network);
    Some(overlap.map(|member| member.name.as_str()).collect())
}

/// Finds the overlap problem between the cluster `name` and another cluster of its network. The problem's subject is
/// whichever joined later, so `name` is either the subject or appears in the message.
fn of<'a>(problems: &'a [Problem], network: &[&str], name: &str) -> Option<&'a Problem> {
    let names = |message: &str| {
        message.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').any(|word| word == name)
    };
    problems.iter().find(|problem| {
        let has_it = problem.subject.name.as_str();
        problem.code == Code::PodAddressesOverlap.as_str()
            && network.contains(&has_it)
            && (has_it == name || names(&problem.message))
    })
}

fn problem_text(problem: &Problem) -> String {
    let Problem { message, next_step, .. } = problem;
    one_line(format!("{message}, so calls between them fail. Next step: {next_step}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::fixtures::member;
    use serde_json::json;

    fn in_network(name: &str, network: &str) -> Member {
        Member { network: network.to_owned(), ..member(name, &[]) }
    }

    #[test]
    fn only_clusters_of_the_same_network_matter_once_the_servers_know_it() {
        let members = [in_network("east", "flat"), in_network("west", "flat"), in_network("north", "north")];
        let flat = NetworkName::parse("flat").unwrap();
        assert_eq!(network(&members, "west", Some(&flat)), Some(vec!["east", "west"]));
        assert_eq!(network(&members, "north", None), Some(vec!["north"]));
        assert_eq!(network(&members, "north", Some(&flat)), None, "its agent has not said it yet");
        assert_eq!(network(&members, "south", None), None);
    }

    #[test]
    fn overlap_problem_is_reported_with_next_step() {
        let problem = |code: &str, cluster: &str| -> Problem {
            let message = format!("pods of {cluster} have the same addresses as pods of east");
            let problem = json!({
                "code": code, "severity": "error", "subject": {"kind": "cluster", "name": cluster, "cluster": null},
                "since": null, "affects": "calls", "message": message, "next_step": "change it", "docs": "",
            });
            serde_json::from_value(problem).unwrap()
        };
        let overlap = Code::PodAddressesOverlap.as_str();
        let others = [problem("gateway-down", "west"), problem(overlap, "north")];
        let network = ["east", "west", "south"];
        assert_eq!(of(&others, &network, "west"), None);
        let found = [problem("gateway-down", "west"), problem(overlap, "west")];
        let expected = "pods of west have the same addresses as pods of east, so calls between them fail. Next step: change it";
        for name in ["west", "east"] {
            assert_eq!(of(&found, &network, name).map(problem_text).as_deref(), Some(expected), "{name}");
        }
        assert_eq!(of(&found, &network, "south"), None, "two others have the same addresses");
    }

    #[test]
    fn overlap_is_found_before_cluster_enters_network() {
        let with = |name: &str, network: &str, range: &str| Member {
            pod_ranges: vec![range.to_owned()],
            ..in_network(name, network)
        };
        let members = [
            with("north", "flat", "10.1.0.0/16"),
            with("east", "flat", "10.244.0.0/16"),
            with("west", "west", "10.244.3.0/24"),
        ];
        let enter = |name: &str, network: &str, range: &str| {
            let overlap = first_overlap(&[range.parse().unwrap()], &neighbours(&members, name, network));
            overlap.map(|(other, range)| format!("{other} {range}"))
        };
        for name in ["west", "new"] {
            assert_eq!(enter(name, "flat", "10.244.3.0/24").as_deref(), Some("east 10.244.3.0/24"));
        }
        assert_eq!(enter("new", "flat", "10.2.0.0/16"), None);
        assert_eq!(enter("new", "other", "10.244.3.0/24"), None);
        assert_eq!(enter("east", "flat", "10.244.0.0/16"), None, "it is there already");

        let silent = Member { uid: Some("u".to_owned()), ..in_network("east", "flat") };
        assert!(may_still_report(&silent) && !may_still_report(&in_network("hosts", "flat")));
        assert!(!may_still_report(&Member { pod_ranges: vec!["10.1.0.0/16".to_owned()], ..silent }));
    }

    #[test]
    fn only_node_ranges_with_pods_of_the_network_count() {
        let nodes =
            "=10.244.0.0/24 fd00:1::/64\nflat=10.244.1.0/24\nother=10.244.2.0/24\n=10.244.9.0/24\n=\n";
        let found = ranges(nodes, "10.244.1.7 10.244.2.7 192.0.2.1", "flat");
        assert_eq!(found, ["10.244.0.0/23".parse::<Cidr>().unwrap()]);
        assert!(ranges(nodes, "192.0.2.1", "flat").is_empty(), "the network plugin has other addresses");
    }
}
