//! Generates a node's configuration files, without I/O.

use super::layout::{NodePlan, Topology};
use super::requirements::CNI_PLUGIN_DIR;
use serde_json::{Value, json};
use std::path::Path;

/// The path of containerd's socket inside a node.
pub(super) const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";

/// The containerd configuration.
pub(super) fn containerd(state: &Path, snapshotter: &str, pause: &str) -> String {
    let state = state.display();
    format!(
        r#"version = 2
root = "{state}/containerd"
state = "/run/containerd"
[grpc]
address = "{CONTAINERD_SOCKET}"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
# Without it a root without CAP_SYS_RESOURCE can not start a container.
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{CNI_PLUGIN_DIR}"
conf_dir = "{state}/cni"
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "{snapshotter}"
default_runtime_name = "runc"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
SystemdCgroup = false
"#
    )
}

/// The CNI configuration of the pod network.
pub(super) fn network(node: NodePlan<'_>) -> Value {
    let ranges: Vec<Value> = node.pods().iter().map(|range| json!([{"subnet": range}])).collect();
    let defaults = ["0.0.0.0/0", "::/0"].iter().take(ranges.len());
    json!({
        "cniVersion": "0.4.0",
        "name": "pods",
        "plugins": [
            {
                "type": "bridge",
                "bridge": "cni0",
                "isGateway": true,
                "hairpinMode": true,
                // If clusters are on separate networks, their pod addresses overlap, so masquerade (SNAT) pod traffic to the
                // node's address.
                "ipMasq": node.cluster.topology == Topology::Networks,
                "ipam": {
                    "type": "host-local",
                    "ranges": ranges,
                    "routes": defaults.map(|dst| json!({"dst": dst})).collect::<Vec<_>>(),
                },
            },
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ],
    })
}

/// The kubelet configuration.
pub(super) fn kubelet(state: &Path, pki: &Path, node: NodePlan<'_>, group: &str) -> Value {
    let own = pki.join(certificate(node));
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": {"enabled": false},
            "webhook": {"enabled": true},
            "x509": {"clientCAFile": pki.join("ca.pem")},
        },
        "authorization": {"mode": "Webhook"},
        "tlsCertFile": own.with_extension("pem"),
        "tlsPrivateKeyFile": own.with_extension("key"),
        "containerRuntimeEndpoint": format!("unix://{CONTAINERD_SOCKET}"),
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": group,
        "failCgroupV1": false,
        "failSwapOn": false,
        "clusterDNS": [node.cluster.dns()],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "volumePluginDir": state.join("plugins"),
        "serializeImagePulls": false,
        "maxPods": 200,
        // The machine is shared, so keep the kubelet's eviction and image garbage collection from reacting to the machine's
        // memory and disk usage.
        "evictionHard": {"memory.available": "50Mi", "nodefs.available": "1%", "imagefs.available": "1%"},
        "imageGCHighThresholdPercent": 100,
        "imageGCLowThresholdPercent": 99,
    })
}

/// The base name of a kubelet's certificate files.
pub(super) fn certificate(node: NodePlan<'_>) -> String {
    format!("kubelet-{}", node.name())
}

/// The kube-proxy configuration.
pub(super) fn proxy(state: &Path, node: NodePlan<'_>) -> Value {
    json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "mode": "nftables",
        "clientConnection": {"kubeconfig": state.join("kube-proxy.kubeconfig")},
        "hostnameOverride": node.name(),
        "clusterCIDR": node.cluster.pods().join(","),
        // Keep kube-proxy from changing the conntrack settings, which apply to the whole machine.
        "conntrack": {
            "maxPerCore": 0, "min": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s",
        },
    })
}

#[cfg(test)]
mod tests {
    use super::super::layout::plan;
    use super::*;

    #[test]
    fn dual_stack_node_gives_pods_an_address_and_default_route_per_family() {
        let plans = plan(2, Topology::Flat, &["east".to_owned()]).unwrap();
        let bridge = &network(plans[0].first())["plugins"][0];
        assert_eq!(
            bridge["ipam"],
            json!({
                "type": "host-local",
                "ranges": [[{"subnet": "10.101.0.0/20"}], [{"subnet": "fd00:101::/80"}]],
                "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
            })
        );
        assert_eq!(bridge["ipMasq"], false);
        assert_eq!(proxy(Path::new("/s"), plans[0].first())["clusterCIDR"], "10.101.0.0/16,fd00:101::/64");
    }

    #[test]
    fn overlapping_pod_addresses_are_masqueraded() {
        let plans = plan(1, Topology::Networks, &[]).unwrap();
        assert_eq!(network(plans[0].first())["plugins"][0]["ipMasq"], true);
    }
}
