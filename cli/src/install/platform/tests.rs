use super::*;
use serde_json::json;

const EKS_ISSUER: &str = "https://oidc.eks.eu-west-1.amazonaws.com/id/0A";

type Response = (&'static str, Value);

fn platform<const N: usize>(responses: [Response; N]) -> Platform {
    Platform::from_responses(&ApiResponses(responses.into()))
}

fn issuer(url: &str) -> Response {
    (OIDC_DISCOVERY, json!({"issuer": url}))
}

fn version(text: &str) -> Response {
    (VERSION_PATH, json!({"gitVersion": text}))
}

fn group(name: &str) -> Response {
    (API_GROUPS, json!({"groups": [{"name": name}]}))
}

fn webhook(name: &str) -> Response {
    (WEBHOOKS_PATH, json!({"items": [{"webhooks": [{"name": name}]}]}))
}

fn node(path: &'static str, provider: &str) -> Response {
    (path, json!({"items": [{"spec": {"providerID": provider}}]}))
}

#[test]
fn eks_auto_mode_is_detected_without_nodes() {
    let detected = platform([
        issuer(EKS_ISSUER),
        (AUTO_MODE_RESOURCES, json!({"resources": [{"name": "targetgroupbindings"}]})),
        (API_SERVICE, json!({"spec": {"ipFamilies": ["IPv6"]}})),
    ]);
    let expected = Platform {
        aws: Some(AwsPlatform { auto_mode: true, controller: false, ipv6: true }),
        rotating_issuer: Some(EKS_ISSUER.to_owned()),
        is_managed: true,
        limitations: Vec::new(),
    };
    assert_eq!(detected, expected);
}

#[test]
fn other_clusters_are_not_taken_for_eks() {
    assert_eq!(platform([]), Platform::default());
    assert_eq!(
        platform([node(OTHER_NODES, "kind://docker/a/a"), webhook("pods.sealane.dev")]),
        Platform::default()
    );
    let anywhere = [version("v1.33.1-eks-595af52"), issuer("https://kubernetes.default.svc.cluster.local")];
    assert_eq!(platform(anywhere), Platform::default());
    assert_eq!(platform([issuer("https://oidc.eks.example.org/a.amazonaws.com")]), Platform::default());
    let managed = Platform { is_managed: true, ..Platform::default() };
    assert_eq!(platform([version("v1.33.1-gke.1744000")]), managed);
    assert_eq!(platform([issuer("https://westus2.oic.prod-aks.azure.com/a/b/")]), managed);
}

#[test]
fn every_form_of_the_eks_issuer_is_detected() {
    for url in
        ["https://oidc.eks.cn-north-1.amazonaws.com.cn/id/0A", "https://oidc-eks.eu-west-1.api.aws/id/0A"]
    {
        assert_eq!(platform([issuer(url)]).rotating_issuer.as_deref(), Some(url));
    }
}

#[test]
fn the_load_balancer_controller_is_detected_by_its_webhook() {
    let running = platform([webhook("mpod.elbv2.k8s.aws")]);
    assert_eq!(running.aws, Some(AwsPlatform { auto_mode: false, controller: true, ipv6: false }));
    // If the user may not list webhooks, the AWS Load Balancer Controller is detected by its API group instead.
    assert_eq!(platform([group("elbv2.k8s.aws")]), running);
    let removed =
        platform([node(OTHER_NODES, "aws:///a/i-1"), group("elbv2.k8s.aws"), webhook("other.example.org")]);
    assert_eq!(removed.aws, Some(AwsPlatform { auto_mode: false, controller: false, ipv6: false }));
    assert_eq!(removed.limitations, [PlatformLimitation::ClassicLoadBalancer]);
}

#[test]
fn fargate_blocks_only_clusters_without_other_nodes() {
    let fargate = || node(FARGATE_NODES, "");
    assert_eq!(platform([fargate()]).limitations, [PlatformLimitation::FargateOnly]);
    assert_eq!(platform([fargate(), node(OTHER_NODES, "")]).limitations, [PlatformLimitation::FargateNodes]);
    assert_eq!(platform([fargate(), group("karpenter.sh")]).limitations, [PlatformLimitation::FargateNodes]);
}

#[test]
fn aks_safeguards_block_unless_our_namespace_is_exempt() {
    let automatic = || (AKS_AUTOMATIC_POLICY, json!({}));
    let constraint = |spec: Value| (UNIQUE_SELECTOR_CONSTRAINTS, json!({"items": [{"spec": spec}]}));
    assert_eq!(platform([automatic()]).limitations, [PlatformLimitation::AksSafeguards]);
    for spec in [json!({}), json!({"enforcementAction": "deny", "match": {"excludedNamespaces": ["kube-*"]}})]
    {
        assert_eq!(platform([constraint(spec)]).limitations, [PlatformLimitation::AksSafeguards]);
    }
    for spec in [
        json!({"enforcementAction": "warn"}),
        json!({"match": {"namespaces": ["shop"]}}),
        json!({"match": {"excludedNamespaces": ["sealane-system"]}}),
        json!({"match": {"excludedNamespaces": ["sealane-*"]}}),
    ] {
        assert_eq!(platform([constraint(spec.clone())]).limitations, []);
        assert_eq!(platform([automatic(), constraint(spec)]).limitations, [PlatformLimitation::AksAutomatic]);
    }
}

#[test]
fn only_a_first_installation_is_blocked() {
    let fargate = platform([node(FARGATE_NODES, "")]);
    let error = fargate.ensure_supported(&InstallOptions::default(), false).unwrap_err().to_string();
    assert!(
        error.starts_with("EKS Fargate is not supported") && error.ends_with("--skip-platform-check"),
        "{error}"
    );
    assert!(fargate.ensure_supported(&InstallOptions::default(), true).is_ok());
    assert!(
        fargate
            .ensure_supported(
                &InstallOptions { skip_platform_check: true, ..InstallOptions::default() },
                false
            )
            .is_ok()
    );
}
