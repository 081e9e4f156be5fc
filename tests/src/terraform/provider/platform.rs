//! Simulates what real providers and clouds do beyond storing a resource: the fields that a cluster's controllers write into
//! Sealane's Services, the arguments that force a replacement, and the data that modules check.
//!
//! The fake providers apply the controllers' changes when Terraform refreshes a resource, so the second plan sees them.

use crate::terraform::value::PathStep::{self, Index, Key};
use crate::terraform::value::{self, NULL};
use anyhow::Result;

/// The version of the EKS add-on `coredns`.
pub(super) const COREDNS_VERSION: &str = "v1.12.4-eksbuild.1";

const SERVICE: &str = "kubernetes_service_v1";
const NAME: &[PathStep] = &[Key("metadata"), Index(0), Key("name")];
const NAMESPACE: &[PathStep] = &[Key("metadata"), Index(0), Key("namespace")];
const SERVICE_TYPE: &[PathStep] = &[Key("spec"), Index(0), Key("type")];
const LOAD_BALANCER_CLASS: &[PathStep] = &[Key("spec"), Index(0), Key("load_balancer_class")];

/// The kind of cluster behind a Kubernetes provider.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Platform {
    /// EKS with the AWS Load Balancer Controller, whose webhook sets a default `loadBalancerClass` on Services.
    Eks,
    /// GKE, whose controllers add annotations to Services.
    Gke,
    /// A cluster that changes nothing that the provider reads back: AKS, or EKS without the Service webhook. AKS changes
    /// only webhook configurations, which Helm owns; the tests of the charts cover that.
    #[default]
    Unmodified,
}

impl Platform {
    /// Selects the simulated cloud (EKS, GKE or neither) from the kubeconfig context in a provider's configuration, using
    /// the context names of the Terraform examples.
    pub(super) fn of(configuration: &[u8]) -> Result<Self> {
        Ok(match value::text_at(configuration, &[Key("config_context")])?.as_deref() {
            Some("aws" | "east") => Platform::Eks,
            Some("google" | "south") => Platform::Gke,
            _ => Platform::Unmodified,
        })
    }

    /// Returns a resource's state as the provider would read it back, with the changes that the cluster's controllers make.
    pub(super) fn refresh(self, type_name: &str, state: Vec<u8>) -> Result<Vec<u8>> {
        if type_name != SERVICE || state == NULL {
            return Ok(state);
        }
        let is_load_balancer = value::text_at(&state, SERVICE_TYPE)?.as_deref() == Some("LoadBalancer");
        match self {
            Platform::Eks if is_load_balancer && value::text_at(&state, LOAD_BALANCER_CLASS)?.is_none() => {
                value::set(&state, LOAD_BALANCER_CLASS, &value::text("service.k8s.aws/nlb"))
            }
            Platform::Gke => {
                let mut added = vec![("cloud.google.com/neg", r#"{"ingress":true}"#)];
                if is_load_balancer {
                    // A real GKE Service gets some of these annotations, depending on the kind of its load balancer.
                    added.extend([
                        ("cloud.google.com/neg-status", r#"{"zones":["europe-west1-b"]}"#),
                        ("networking.gke.io/backend-service", "k8s2-backend"),
                        ("networking.gke.io/target-pool", "a0123456789"),
                    ]);
                }
                added.into_iter().try_fold(state, |state, (name, text)| {
                    let path = [Key("metadata"), Index(0), Key("annotations"), Key(name)];
                    value::set(&state, &path, &value::text(text))
                })
            }
            Platform::Eks | Platform::Unmodified => Ok(state),
        }
    }
}

/// The `ForceNew` arguments of load balancers, and of the resources that they depend on. Terraform replaces a resource if
/// one of these arguments changes.
pub(super) fn force_new(type_name: &str) -> &'static [&'static [PathStep]] {
    match type_name {
        SERVICE => &[NAME, NAMESPACE, LOAD_BALANCER_CLASS, &[Key("spec"), Index(0), Key("cluster_ip")]],
        "kubernetes_labels" => &[NAME, NAMESPACE, &[Key("api_version")], &[Key("kind")]],
        "helm_release" => &[&[Key("name")], &[Key("namespace")]],
        "aws_eks_addon" => &[&[Key("cluster_name")], &[Key("addon_name")]],
        "aws_security_group" => &[&[Key("name_prefix")], &[Key("description")], &[Key("vpc_id")]],
        _ => &[],
    }
}

/// Fills a data source with a supported cluster's values, where generated values would fail the modules' checks.
pub(super) fn read_data(type_name: &str, generated: Vec<u8>) -> Result<Vec<u8>> {
    match type_name {
        "aws_eks_addon_version" => value::set(&generated, &[Key("version")], &value::text(COREDNS_VERSION)),
        "kubernetes_nodes" => value::set(&generated, &[Key("nodes")], &value::list(&[])),
        _ => Ok(generated),
    }
}
