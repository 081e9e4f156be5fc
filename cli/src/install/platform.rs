//! Platform detection: which cloud a cluster runs on, and whether Sealane supports it.
//!
//! [`Platform::from_responses`] is a pure function of the API server's responses. An object that the user may not read
//! counts as absent.

use super::aws::AwsPlatform;
use super::options::InstallOptions;
use crate::k8s::tools::{KubectlCluster, NAMESPACE, ProgramFailure};
use anyhow::{Context, Result, bail};
use futures::future::try_join_all;
use sealane_client::output::print_progress;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const VERSION_PATH: &str = "/version";
const API_GROUPS: &str = "/apis";
const OIDC_DISCOVERY: &str = "/.well-known/openid-configuration";
/// The API path of the `kubernetes` Service, whose address shows the cluster's primary IP family.
const API_SERVICE: &str = "/api/v1/namespaces/default/services/kubernetes";
const FARGATE_NODES: &str = "/api/v1/nodes?limit=1&labelSelector=eks.amazonaws.com/compute-type%3Dfargate";
const OTHER_NODES: &str = "/api/v1/nodes?limit=1&labelSelector=eks.amazonaws.com/compute-type!%3Dfargate";
/// The API path of the mutating webhooks. The AWS Load Balancer Controller is detected by its webhooks, because its CRDs
/// remain after it is uninstalled.
const WEBHOOKS_PATH: &str = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations";
const AUTO_MODE_RESOURCES: &str = "/apis/eks.amazonaws.com/v1";
/// The admission policy that identifies AKS Automatic: AKS Standard does not have it.
const AKS_AUTOMATIC_POLICY: &str =
    "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies/aks-managed-protect-system-namespaces";
/// The rule of AKS Deployment Safeguards against Services with equal selectors. The charts have such Services.
const UNIQUE_SELECTOR_CONSTRAINTS: &str =
    "/apis/constraints.gatekeeper.sh/v1beta1/k8sazurev1uniqueserviceselector";
const DETECTION_PATHS: [&str; 10] = [
    VERSION_PATH,
    API_GROUPS,
    OIDC_DISCOVERY,
    API_SERVICE,
    FARGATE_NODES,
    OTHER_NODES,
    WEBHOOKS_PATH,
    AUTO_MODE_RESOURCES,
    AKS_AUTOMATIC_POLICY,
    UNIQUE_SELECTOR_CONSTRAINTS,
];

/// The Kubernetes API server's responses that platform detection evaluates, by request path.
#[derive(Debug, Default)]
struct ApiResponses(BTreeMap<&'static str, Value>);

impl ApiResponses {
    fn get(&self, path: &str) -> &Value {
        self.0.get(path).unwrap_or(&Value::Null)
    }

    fn has_api_group(&self, name: &str) -> bool {
        list(&self.get(API_GROUPS)["groups"]).iter().any(|group| group["name"] == name)
    }

    fn items(&self, path: &str) -> &[Value] {
        list(&self.get(path)["items"])
    }
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The properties of a cluster's platform that affect the installation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Platform {
    /// The AWS load balancer capabilities; `None` outside AWS.
    pub(super) aws: Option<AwsPlatform>,
    /// The public OIDC issuer of an EKS cluster. EKS rotates its signing key every 7 days, so a copy of the keys expires.
    pub(super) rotating_issuer: Option<String>,
    /// Whether the platform is EKS, GKE or AKS. These provide load balancers, even while they have no nodes.
    pub(super) is_managed: bool,
    /// The platform's known limitations.
    pub(crate) limitations: Vec<PlatformLimitation>,
}

/// A known limitation of a Kubernetes platform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlatformLimitation {
    /// All pods run on EKS Fargate.
    FargateOnly,
    /// Some pods run on EKS Fargate.
    FargateNodes,
    /// AWS without a controller for Network Load Balancers.
    ClassicLoadBalancer,
    /// AKS Deployment Safeguards reject the charts.
    AksSafeguards,
    /// AKS Automatic, with Sealane's namespace excluded from the safeguards.
    AksAutomatic,
}

impl PlatformLimitation {
    /// Whether this limitation would make an installation fail.
    pub(crate) fn blocks_install(self) -> bool {
        matches!(self, PlatformLimitation::FargateOnly | PlatformLimitation::AksSafeguards)
    }

    pub(crate) fn cause(self) -> &'static str {
        match self {
            PlatformLimitation::FargateOnly => {
                "EKS Fargate is not supported, and the cluster has only Fargate nodes: Fargate has no EBS volumes for servers \
                 and agents, and no NET_ADMIN for sidecars"
            }
            PlatformLimitation::FargateNodes => {
                "the cluster has EKS Fargate nodes, which are not supported: Fargate has no EBS volumes for servers and \
                 agents, and no NET_ADMIN for sidecars"
            }
            PlatformLimitation::ClassicLoadBalancer => {
                "found neither the AWS Load Balancer Controller nor EKS Auto Mode: Classic Load Balancers have no IPv6 and no \
                 readiness gates, so replacing gateways interrupts calls"
            }
            PlatformLimitation::AksSafeguards => {
                "AKS Automatic and enforced AKS Deployment Safeguards are not supported: they reject Services with equal \
                 selectors, which the charts have"
            }
            PlatformLimitation::AksAutomatic => {
                "AKS Automatic is not supported: it may forbid the change in kube-system that makes clusterset.local resolve"
            }
        }
    }

    pub(crate) fn remedy(self) -> &'static str {
        match self {
            PlatformLimitation::FargateOnly => {
                "add EC2 nodes, and make sure that no Fargate profile selects the namespace sealane-system"
            }
            PlatformLimitation::FargateNodes => {
                "make sure that no Fargate profile selects the namespace sealane-system"
            }
            PlatformLimitation::ClassicLoadBalancer => "install the AWS Load Balancer Controller first",
            PlatformLimitation::AksSafeguards => {
                "use AKS Standard, or exclude the namespace: `az aks safeguards update --excluded-ns sealane-system`"
            }
            PlatformLimitation::AksAutomatic => "use AKS Standard",
        }
    }
}

impl Platform {
    /// Detects the platform. `get` returns the JSON at a path of the API server, or `None` if it is absent or forbidden.
    pub(crate) async fn detect(get: impl AsyncFn(&'static str) -> Result<Option<Value>>) -> Result<Self> {
        let responses = try_join_all(DETECTION_PATHS.map(|path| get(path))).await?;
        let found =
            DETECTION_PATHS.into_iter().zip(responses).filter_map(|(path, response)| Some((path, response?)));
        Ok(Self::from_responses(&ApiResponses(found.collect())))
    }

    /// Detects the platform with kubectl. With `--skip-platform-check`, a path that cannot be read counts as absent.
    pub(super) async fn of(cluster: &KubectlCluster, common: &InstallOptions) -> Result<Self> {
        let get = async |path: &str| -> Result<Option<Value>> {
            let text = none_if_absent_or_forbidden(cluster.kubectl(&["get", "--raw", path], b"").await)?;
            text.map(|text| serde_json::from_str(&text).with_context(|| format!("{path} is not JSON")))
                .transpose()
        };
        Self::detect(async |path| match get(path).await {
            Err(error) if common.skip_platform_check => {
                print_progress(&format!("  warning: cannot read {path}: {error:#}"));
                Ok(None)
            }
            result => {
                result.context("cannot detect the platform (use --skip-platform-check to continue anyway)")
            }
        })
        .await
    }

    fn from_responses(responses: &ApiResponses) -> Self {
        let version = responses.get(VERSION_PATH)["gitVersion"].as_str().unwrap_or_default();
        let issuer = responses.get(OIDC_DISCOVERY)["issuer"].as_str();
        let rotating_issuer = issuer.filter(|issuer| is_eks_issuer(issuer)).map(str::to_owned);
        // Detect EKS by its token issuer, and by its version string only if the issuer is unknown: EKS Anywhere has the same
        // version strings as EKS, but a different issuer.
        let is_eks = rotating_issuer.is_some() || (issuer.is_none() && version.contains("-eks-"));
        let is_aks = issuer
            .and_then(issuer_host)
            .is_some_and(|host| host.ends_with(".azmk8s.io") || host.ends_with(".oic.prod-aks.azure.com"));
        let aws = detect_aws(responses, is_eks);
        let classic =
            aws.filter(|aws| !aws.has_nlb_controller()).map(|_| PlatformLimitation::ClassicLoadBalancer);
        let limitations = [fargate_limitation(responses, aws), classic, aks_limitation(responses)];
        Platform {
            aws,
            rotating_issuer,
            is_managed: is_eks || is_aks || version.contains("-gke."),
            limitations: limitations.into_iter().flatten().collect(),
        }
    }

    /// Prints the platform's limitations, and fails if one blocks a first installation. Upgrades and `--skip-platform-check`
    /// continue.
    pub(super) fn ensure_supported(&self, common: &InstallOptions, is_installed: bool) -> Result<()> {
        for limitation in &self.limitations {
            let (cause, remedy) = (limitation.cause(), limitation.remedy());
            if limitation.blocks_install() && !is_installed && !common.skip_platform_check && !common.dry_run
            {
                bail!("{cause}. To fix this, {remedy}. To install anyway, give --skip-platform-check");
            }
            print_progress(&format!("  warning: {cause}. To fix this, {remedy}"));
        }
        Ok(())
    }

    /// How long a load balancer may take to send traffic to a pod that is ready.
    pub(super) fn registration_timeout(&self) -> Duration {
        self.aws.map_or(Duration::ZERO, |_| super::aws::REGISTRATION_TIMEOUT)
    }
}

/// The result of a kubectl request; `None` if the object is not found or access is forbidden.
fn none_if_absent_or_forbidden<T>(result: Result<T>) -> Result<Option<T>> {
    let is_hidden = |refused: &ProgramFailure| {
        ["(NotFound)", "(Forbidden)"].iter().any(|why| refused.stderr.contains(why))
    };
    match result {
        Err(error) if error.downcast_ref().is_some_and(is_hidden) => Ok(None),
        result => result.map(Some),
    }
}

fn issuer_host(issuer: &str) -> Option<&str> {
    issuer.strip_prefix("https://")?.split('/').next()
}

/// Whether an issuer is that of EKS: `oidc.eks.REGION.amazonaws.com`, also in China, or the dual-stack
/// `oidc-eks.REGION.api.aws`.
fn is_eks_issuer(issuer: &str) -> bool {
    const AWS_DOMAINS: [&str; 4] =
        [".amazonaws.com", ".amazonaws.com.cn", ".api.aws", ".api.amazonwebservices.com.cn"];
    issuer_host(issuer).is_some_and(|host| {
        (host.starts_with("oidc.eks.") || host.starts_with("oidc-eks."))
            && AWS_DOMAINS.iter().any(|domain| host.ends_with(domain))
    })
}

fn detect_aws(responses: &ApiResponses, is_eks: bool) -> Option<AwsPlatform> {
    let resources = list(&responses.get(AUTO_MODE_RESOURCES)["resources"]);
    let auto_mode = resources.iter().any(|resource| resource["name"] == "targetgroupbindings");
    let controller = if responses.get(WEBHOOKS_PATH).is_null() {
        responses.has_api_group("elbv2.k8s.aws")
    } else {
        let mut webhooks = responses.items(WEBHOOKS_PATH).iter().flat_map(|item| list(&item["webhooks"]));
        webhooks.any(|webhook| webhook["name"].as_str().is_some_and(|name| name.ends_with(".elbv2.k8s.aws")))
    };
    let is_ec2 =
        |node: &Value| node["spec"]["providerID"].as_str().is_some_and(|id| id.starts_with("aws://"));
    let ipv6 = responses.get(API_SERVICE)["spec"]["ipFamilies"][0] == "IPv6";
    let is_aws = is_eks || auto_mode || controller || responses.items(OTHER_NODES).iter().any(is_ec2);
    is_aws.then_some(AwsPlatform { auto_mode, controller, ipv6 })
}

fn fargate_limitation(responses: &ApiResponses, aws: Option<AwsPlatform>) -> Option<PlatformLimitation> {
    responses.items(FARGATE_NODES).first()?;
    // A cluster with only Fargate nodes can still get EC2 nodes: Karpenter often runs on Fargate itself, and starts EC2
    // nodes for other pods.
    let gets_ec2_nodes = !responses.items(OTHER_NODES).is_empty()
        || responses.has_api_group("karpenter.sh")
        || aws.is_some_and(|aws| aws.auto_mode);
    Some(if gets_ec2_nodes { PlatformLimitation::FargateNodes } else { PlatformLimitation::FargateOnly })
}

fn aks_limitation(responses: &ApiResponses) -> Option<PlatformLimitation> {
    let is_automatic = !responses.get(AKS_AUTOMATIC_POLICY).is_null();
    let constraints = responses.items(UNIQUE_SELECTOR_CONSTRAINTS);
    // AKS Automatic enforces the Gatekeeper constraint against Services with equal selectors, even if the user cannot read
    // that constraint.
    if constraints.iter().any(denies_our_namespace) || (is_automatic && constraints.is_empty()) {
        return Some(PlatformLimitation::AksSafeguards);
    }
    is_automatic.then_some(PlatformLimitation::AksAutomatic)
}

/// Whether a Gatekeeper constraint is enforced in Sealane's namespace.
fn denies_our_namespace(constraint: &Value) -> bool {
    let spec = &constraint["spec"];
    let matches = |pattern: &str| match (pattern.strip_suffix('*'), pattern.strip_prefix('*')) {
        (Some(prefix), _) => NAMESPACE.starts_with(prefix),
        (None, Some(suffix)) => NAMESPACE.ends_with(suffix),
        (None, None) => pattern == NAMESPACE,
    };
    let names_us = |patterns: &[Value]| patterns.iter().filter_map(Value::as_str).any(matches);
    let included = list(&spec["match"]["namespaces"]);
    spec["enforcementAction"].as_str().is_none_or(|action| action == "deny")
        && (included.is_empty() || names_us(included))
        && !names_us(list(&spec["match"]["excludedNamespaces"]))
}

#[cfg(test)]
mod tests;
