//! The observed state of a cluster and its DNS server, as plain data.

use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// The Kubernetes distribution of a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// Amazon EKS.
    Eks,
    /// Google GKE.
    Gke,
    /// Azure AKS.
    Aks,
    /// A local kind cluster.
    Kind,
    /// A cluster set up by kubeadm.
    Kubeadm,
    /// Any other distribution.
    #[default]
    Other,
}

impl Distribution {
    /// Detects the distribution from the API server's version, a node's metadata, and the presence of kubeadm's ConfigMap.
    pub(super) fn of(version: &str, node: &DnsNodeInfo, kubeadm: bool) -> Self {
        if version.contains("-eks-") {
            Distribution::Eks
        } else if version.contains("-gke.") {
            Distribution::Gke
        } else if node.labels.contains_key("kubernetes.azure.com/cluster") {
            Distribution::Aks
        } else if node.provider.starts_with("kind://") {
            Distribution::Kind
        } else if kubeadm {
            Distribution::Kubeadm
        } else {
            Distribution::Other
        }
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Distribution::Eks => "EKS",
            Distribution::Gke => "GKE",
            Distribution::Aks => "AKS",
            Distribution::Kind => "kind",
            Distribution::Kubeadm => "kubeadm",
            Distribution::Other => "other",
        })
    }
}

/// One of the cluster's nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DnsNodeInfo {
    pub(super) name: String,
    /// The node's `spec.providerID`.
    pub(super) provider: String,
    pub(super) labels: BTreeMap<String, String>,
}

/// A ConfigMap of kube-system.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DnsConfigMap {
    pub(super) data: BTreeMap<String, String>,
    pub(super) annotations: BTreeMap<String, String>,
    /// The ConfigMap's resourceVersion.
    pub(super) version: String,
    /// Whether `sealane dns apply` created the ConfigMap.
    pub(super) is_managed: bool,
    /// Whether EKS manages the Corefile in this ConfigMap.
    pub(super) is_managed_by_eks: bool,
}

/// The Deployment of CoreDNS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CorednsDeployment {
    /// The CoreDNS version; `None` if the image has no version tag.
    pub(super) version: Option<CorednsVersion>,
    /// The ServiceAccount of CoreDNS.
    pub(super) account: String,
    /// Whether CoreDNS also reads the ConfigMap `coredns-custom`.
    pub(super) custom: bool,
}

/// A version such as 1.12.2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CorednsVersion(pub(super) [u32; 3]);

impl CorednsVersion {
    /// Parses an image tag: `eks/coredns:v1.12.2-eksbuild.4` is 1.12.2.
    pub(super) fn of(image: &str) -> Option<Self> {
        let (_, tag) = image.split('@').next()?.rsplit('/').next()?.split_once(':')?;
        let mut numbers = tag
            .trim_start_matches('v')
            .split(|c: char| !c.is_ascii_digit())
            .map(|number| number.parse().ok());
        Some(CorednsVersion([numbers.next()??, numbers.next()??, numbers.next()??]))
    }
}

impl fmt::Display for CorednsVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CorednsVersion([major, minor, patch]) = self;
        write!(f, "{major}.{minor}.{patch}")
    }
}

/// All inputs of a DNS plan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ObservedDns {
    pub(super) distribution: Distribution,
    /// Whether there are nodes of EKS Auto Mode, which run a DNS server of their own.
    pub(super) auto_mode: bool,
    /// Whether GKE's pods use Cloud DNS; `None` if that cannot be determined.
    pub(super) cloud_dns: Option<bool>,
    pub(super) coredns: Option<CorednsDeployment>,
    /// The ConfigMap `coredns`.
    pub(super) corefile: Option<DnsConfigMap>,
    /// The ConfigMap `coredns-custom`.
    pub(super) custom: Option<DnsConfigMap>,
    /// The ConfigMap `kube-dns`.
    pub(super) kube_dns: Option<DnsConfigMap>,
    /// The ConfigMap `node-local-dns`.
    pub(super) node_local: Option<DnsConfigMap>,
    /// The address of the Service `sealane-dns`.
    pub(super) service: Option<IpAddr>,
    /// Whether there is a CRD for ServiceImports.
    pub(super) has_import_crd: bool,
    /// Whether Sealane's ClusterRole `sealane-dns` exists.
    pub(super) has_role: bool,
    /// The ServiceAccount that Sealane's ClusterRoleBinding is bound to.
    pub(super) bound_account: Option<String>,
}

/// Whether GKE's pods use Cloud DNS instead of kube-dns. Autopilot clusters, recognized by their node names, always do.
/// Otherwise Cloud DNS is in use if the kubelet does not give pods the address of kube-dns.
pub(super) fn cloud_dns(node: &str, kubelet_dns: Option<&[IpAddr]>, kube_dns: &[IpAddr]) -> Option<bool> {
    if node.starts_with("gk3-") {
        return Some(true);
    }
    kubelet_dns.map(|kubelet_dns| !kubelet_dns.iter().any(|address| kube_dns.contains(address)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_distribution_is_detected() {
        let node = |provider: &str, label: &str| DnsNodeInfo {
            provider: provider.to_owned(),
            labels: [(label.to_owned(), "x".to_owned())].into(),
            ..DnsNodeInfo::default()
        };
        let plain = node("", "kubernetes.io/os");
        let azure = node("azure:///subscriptions/x", "kubernetes.azure.com/cluster");
        let table = [
            (Distribution::of("v1.33.1-eks-595af52", &plain, false), Distribution::Eks),
            (Distribution::of("v1.33.1-gke.1744000", &plain, false), Distribution::Gke),
            (Distribution::of("v1.33.1", &azure, false), Distribution::Aks),
            (
                Distribution::of("v1.37.0", &node("kind://docker/east/east-worker", "a"), true),
                Distribution::Kind,
            ),
            (Distribution::of("v1.37.0", &node("aws:///eu-west-1a/i-1", "a"), true), Distribution::Kubeadm),
            (Distribution::of("v1.33.1+k3s1", &plain, false), Distribution::Other),
        ];
        for (found, expected) in table {
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn version_is_parsed_from_image_tag() {
        let table = [
            ("registry.k8s.io/coredns/coredns:v1.12.2", Some([1, 12, 2])),
            ("localhost:5000/eks/coredns:v1.11.4-eksbuild.14@sha256:0a", Some([1, 11, 4])),
            ("coredns:1.12", None),
            ("localhost:5000/coredns@sha256:0a", None),
            ("coredns:latest", None),
        ];
        for (image, version) in table {
            assert_eq!(CorednsVersion::of(image), version.map(CorednsVersion), "{image}");
        }
        assert!(CorednsVersion([1, 9, 4]) < CorednsVersion([1, 12, 2]));
    }

    #[test]
    fn cloud_dns_is_detected_from_kubelet_servers() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let service = [address("10.0.0.10")];
        assert_eq!(cloud_dns("gke-a-1", Some(&service), &service), Some(false));
        assert_eq!(cloud_dns("gke-a-1", Some(&[address("169.254.169.254")]), &service), Some(true));
        assert_eq!(cloud_dns("gke-a-1", None, &service), None);
        assert_eq!(cloud_dns("gk3-a-1", None, &[]), Some(true));
    }
}
