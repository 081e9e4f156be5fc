//! The network namespaces of an environment: one for the bridge between the clusters, and one per node.

use super::command::{COMMAND_TIMEOUT, command_with_args, run, without_proxy};
use super::layout::{HUB, HUB_6, NODE_PORTS, NodePlan, Plan, Topology};
use super::state::EnvironmentDir;
use anyhow::{Context, Result, ensure};
use rustix::thread::LinkNameSpaceType;
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;
use tokio::process::Command;

/// A command that runs in a network namespace, without the machine's HTTP proxy settings.
pub(super) fn inside<S: AsRef<OsStr>>(
    network: &Path,
    program: impl AsRef<OsStr>,
    arguments: &[S],
) -> Command {
    let mut command = command_with_args("nsenter", &[format!("--net={}", network.display())]);
    command.arg("--").arg(program).args(arguments);
    without_proxy(command.as_std_mut());
    command
}

/// Creates the network between the clusters: a bridge in its own namespace.
pub(super) async fn hub(env_dir: &EnvironmentDir) -> Result<()> {
    make(&env_dir.hub()).await?;
    let script = format!(
        "ip link set lo up\n\
         ip link add lan type bridge\n\
         ip addr add {HUB}/24 dev lan\n\
         ip addr add {HUB_6}/64 dev lan nodad\n\
         ip link set lan up\n"
    );
    sh(&env_dir.hub(), &script).await
}

/// Moves the calling thread into the network between the clusters.
pub(super) fn enter_hub(env_dir: &EnvironmentDir) -> Result<()> {
    let hub = File::open(env_dir.hub()).context("the clusters' network is gone")?;
    rustix::thread::move_into_link_name_space(hub.as_fd(), Some(LinkNameSpaceType::Network))
        .context("can not enter the clusters' network")
}

/// Creates a node's network namespace, with a veth pair to the bridge.
pub(super) async fn node(env_dir: &EnvironmentDir, node: NodePlan<'_>) -> Result<()> {
    let network = env_dir.network(node);
    make(&network).await?;
    let veth_script = format!(
        "ip link add {name} type veth peer name eth0 netns {network}\n\
         ip link set {name} master lan up\n",
        name = node.name(),
        network = network.display()
    );
    sh(&env_dir.hub(), &veth_script).await?;
    sh(&network, &interface_script(node)).await?;
    match node.cluster.topology {
        Topology::Flat => Ok(()),
        Topology::Networks => sh(&network, &firewall_script(node)).await,
    }
}

/// Adds routes to each node's pods: from the other nodes of its cluster, and on a flat network from all nodes and the
/// bridge's namespace.
pub(super) async fn routes(env_dir: &EnvironmentDir, plans: &[Plan]) -> Result<()> {
    let nodes: Vec<NodePlan<'_>> = plans.iter().flat_map(Plan::nodes).collect();
    let flat = nodes.iter().filter(|node| node.cluster.topology == Topology::Flat);
    sh(&env_dir.hub(), &flat.map(|node| route_script(*node, true)).collect::<String>()).await?;
    for from in &nodes {
        sh(&env_dir.network(*from), &routes_script(*from, &nodes)).await?;
    }
    Ok(())
}

fn interface_script(node: NodePlan<'_>) -> String {
    let mut script = format!(
        "ip link set lo up\n\
         ip addr add {}/24 dev eth0\n\
         ip link set eth0 up\n\
         ip route add default via {HUB}\n",
        node.address()
    );
    if node.cluster.dual_stack {
        let address = node.address_6();
        script.push_str(&format!(
            "ip addr add {address}/64 dev eth0 nodad\nip route add default via {HUB_6}\n"
        ));
    }
    script
}

/// The nftables rules that accept only replies and NodePort traffic from other clusters. They run after conntrack and before
/// kube-proxy's DNAT.
fn firewall_script(node: NodePlan<'_>) -> String {
    let (mut own, mut own_6) = (HUB.to_string(), HUB_6.to_string());
    for node in node.cluster.nodes() {
        own.push_str(&format!(", {}", node.address()));
        own_6.push_str(&format!(", {}", node.address_6()));
    }
    // The firewall accepts IP protocol 58, ICMPv6, which IPv6 neighbour discovery needs.
    format!(
        "nft -f - <<'END'\n\
         table inet fence {{\n\
         chain arriving {{\n\
         type filter hook prerouting priority -150; policy accept;\n\
         iifname != \"eth0\" accept\n\
         ct state established,related accept\n\
         ip saddr {{ {own} }} accept\n\
         ip6 saddr {{ {own_6} }} accept\n\
         meta l4proto 58 accept\n\
         tcp dport {}-{} accept\n\
         drop\n\
         }}\n\
         }}\n\
         END\n",
        NODE_PORTS.start(),
        NODE_PORTS.end()
    )
}

/// The routes from a node to other nodes' pods.
fn routes_script(from: NodePlan<'_>, nodes: &[NodePlan<'_>]) -> String {
    let flat = from.cluster.topology == Topology::Flat;
    let others = nodes.iter().filter(|to| **to != from && (flat || to.cluster == from.cluster));
    others.map(|to| route_script(*to, from.cluster.dual_stack)).collect()
}

/// The `ip route` commands that route to a node's pods, for IPv4 or both families.
fn route_script(to: NodePlan<'_>, both: bool) -> String {
    let families = if both { 2 } else { 1 };
    let cidr_routes = to.pods().into_iter().zip(to.addresses()).take(families);
    cidr_routes.map(|(pods, node)| format!("ip route add {pods} via {node}\n")).collect()
}

/// Creates a network namespace and mounts it on this file. The namespace persists while it is mounted.
async fn make(network: &Path) -> Result<()> {
    std::fs::write(network, "").with_context(|| format!("can not make {}", network.display()))?;
    let arguments = [format!("--net={}", network.display()), "true".to_owned()];
    run(&mut command_with_args("unshare", &arguments), COMMAND_TIMEOUT).await.map(|_| ())
}

async fn sh(network: &Path, script: &str) -> Result<()> {
    if script.is_empty() {
        return Ok(());
    }
    run(&mut inside(network, "sh", &["-ec", script]), COMMAND_TIMEOUT).await.map(|_| ())
}

/// Unmounts all mounts below a directory.
pub(super) async fn unmount(folder: &Path) -> Result<()> {
    let below =
        mounts_below(&std::fs::read_to_string("/proc/self/mountinfo").context("no list of mounts")?, folder);
    for mount in below {
        run(&mut command_with_args("umount", &["--lazy", &mount]), COMMAND_TIMEOUT).await?;
    }
    let left =
        mounts_below(&std::fs::read_to_string("/proc/self/mountinfo").context("no list of mounts")?, folder);
    ensure!(left.is_empty(), "can not unmount {}", left.join(" "));
    Ok(())
}

/// The mounts below a folder, newest first.
fn mounts_below(mountinfo: &str, folder: &Path) -> Vec<String> {
    let points = mountinfo.lines().filter_map(|line| line.split(' ').nth(4));
    let mut below: Vec<String> =
        points.filter(|p| Path::new(p).starts_with(folder)).map(str::to_owned).collect();
    below.reverse();
    below
}

#[cfg(test)]
mod tests {
    use super::super::layout::{plan, with_workers};
    use super::*;

    #[test]
    fn dual_stack_clusters_get_a_route_per_family() {
        let plans = plan(2, Topology::Flat, &["east".to_owned()]).unwrap();
        let plans = with_workers(plans, &["east".to_owned()]).unwrap();
        let nodes: Vec<NodePlan<'_>> = plans.iter().flat_map(Plan::nodes).collect();
        assert_eq!(
            routes_script(nodes[0], &nodes),
            "ip route add 10.101.16.0/20 via 10.87.0.21\n\
             ip route add fd00:101:0:0:1::/80 via fd00:87::21\n\
             ip route add 10.102.0.0/20 via 10.87.0.12\n"
        );
        assert_eq!(
            routes_script(nodes[2], &nodes),
            "ip route add 10.101.0.0/20 via 10.87.0.11\nip route add 10.101.16.0/20 via 10.87.0.21\n"
        );
    }

    #[test]
    fn separate_networks_have_no_routes_to_other_pods() {
        let plans = plan(2, Topology::Networks, &[]).unwrap();
        let nodes: Vec<NodePlan<'_>> = plans.iter().flat_map(Plan::nodes).collect();
        assert_eq!(routes_script(nodes[0], &nodes), "");
    }

    #[test]
    fn firewall_accepts_node_port_traffic() {
        let plans = plan(2, Topology::Networks, &[]).unwrap();
        let fence = firewall_script(plans[1].first());
        let accepted: Vec<&str> = fence.lines().filter_map(|line| line.strip_suffix(" accept")).collect();
        assert_eq!(
            accepted,
            [
                "iifname != \"eth0\"",
                "ct state established,related",
                "ip saddr { 10.87.0.1, 10.87.0.12 }",
                "ip6 saddr { fd00:87::1, fd00:87::12 }",
                "meta l4proto 58",
                "tcp dport 30000-32767",
            ]
        );
        assert!(fence.ends_with("\ndrop\n}\n}\nEND\n"), "{fence}");
    }

    #[test]
    fn what_is_mounted_last_is_unmounted_first() {
        let info = "22 1 8:1 / / rw - ext4 /dev/a rw\n\
                    30 22 0:4 net:[1] /var/x/hub.net rw - nsfs nsfs rw\n\
                    31 22 0:4 net:[2] /var/x/east/net rw - nsfs nsfs rw\n\
                    32 22 0:4 / /var/xyz rw - tmpfs tmpfs rw\n";
        assert_eq!(mounts_below(info, Path::new("/var/x")), ["/var/x/east/net", "/var/x/hub.net"]);
    }
}
