//! Load balancers on AWS: their annotations, readiness gates and timeouts.
//!
//! Only a new load balancer gets Sealane's defaults. Changing the scheme or the type would make the controller replace an
//! existing one under a new host name, and could make an internal one public.

use super::membership::get_optional;
use super::release::{ChartRelease, load_balancer_services};
use crate::k8s::tools::{KubectlCluster, ProgramFailure};
use anyhow::Result;
use sealane_client::output::print_progress;
use serde_json::{Map, Value, json};
use std::time::Duration;

/// How long a load balancer may take to be provisioned and to register a target. AWS states 3 to 5 minutes.
pub(super) const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(8 * 60);
/// How long a terminating gateway keeps serving on AWS: the load balancer sends new connections to a deregistered target for
/// about 2 minutes.
pub(super) const GATEWAY_LINGER_SECONDS: u32 = 150;

const ANNOTATION_PREFIX: &str = "service.beta.kubernetes.io/aws-load-balancer-";
const SCHEME: &str = "service.beta.kubernetes.io/aws-load-balancer-scheme";
/// The deprecated form of [`SCHEME`]. The controller ignores it if both are set.
const INTERNAL_ANNOTATION: &str = "service.beta.kubernetes.io/aws-load-balancer-internal";
const TYPE_ANNOTATION: &str = "service.beta.kubernetes.io/aws-load-balancer-type";
const TARGET_TYPE: &str = "service.beta.kubernetes.io/aws-load-balancer-nlb-target-type";
const TARGET_GROUP_ATTRIBUTES: &str = "service.beta.kubernetes.io/aws-load-balancer-target-group-attributes";
const ATTRIBUTES_ANNOTATION: &str = "service.beta.kubernetes.io/aws-load-balancer-attributes";
const IP_ADDRESS_TYPE: &str = "service.beta.kubernetes.io/aws-load-balancer-ip-address-type";

/// Namespace labels that enable readiness gates. EKS Auto Mode ignores the label of the AWS Load Balancer Controller.
const CONTROLLER_GATE_LABEL: &str = "elbv2.k8s.aws/pod-readiness-gate-inject";
const AUTO_MODE_GATE_LABEL: &str = "eks.amazonaws.com/pod-readiness-gate-inject";

/// A map of Kubernetes annotations or labels.
pub(super) type MetadataMap = Map<String, Value>;

/// The load balancer capabilities of a cluster on AWS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AwsPlatform {
    /// Whether EKS Auto Mode manages load balancers.
    pub(super) auto_mode: bool,
    /// Whether the AWS Load Balancer Controller runs.
    pub(super) controller: bool,
    /// Whether Services get IPv6 addresses.
    pub(super) ipv6: bool,
}

impl AwsPlatform {
    pub(super) fn has_nlb_controller(self) -> bool {
        self.auto_mode || self.controller
    }

    /// The AWS annotations that these chart values need for the Helm release's load balancers; `None` if the release has no
    /// load balancer.
    pub(super) async fn annotations(
        self,
        release: &ChartRelease<'_>,
        values: &Value,
    ) -> Result<Option<MetadataMap>> {
        let rendered = load_balancer_services(&release.render(values).await?, release.chart)?;
        let Some(first) = rendered.first() else { return Ok(None) };
        for service in rendered.iter().filter_map(|service| service["metadata"]["name"].as_str()) {
            let live = get_optional(release.cluster, &["service", service]).await?;
            let Some(live) = live.filter(|live| live["spec"]["type"] == "LoadBalancer") else { continue };
            let kept = aws_annotations(&live);
            if self.has_nlb_controller() && kept.get(TARGET_TYPE).is_none_or(|kind| kind != "ip") {
                print_progress(&format!(
                    "  warning: the load balancer of {service} exists and keeps its settings. It may be internal, and has no \
                     readiness gates: see \"Amazon EKS\" in docs/start/platforms.md"
                ));
            }
            return Ok(Some(kept));
        }
        let added = self.defaults(&aws_annotations(first));
        if added.contains_key(SCHEME) {
            print_progress(&format!(
                "  new load balancers are internet-facing. For internal ones, set the annotation {SCHEME}"
            ));
        }
        Ok(Some(added))
    }

    /// The chart value `ingress.loadBalancer.annotations`, given the annotations of the east-west gateways' load balancer.
    pub(super) fn ingress_annotations(self, of_gateways: &MetadataMap) -> MetadataMap {
        let mut annotations = self.defaults(&MetadataMap::new());
        if of_gateways.get(SCHEME).is_none_or(|scheme| scheme != "internet-facing") {
            annotations.insert(SCHEME.to_owned(), json!("internal"));
        }
        // Address lists and the limits for each source need the client's address.
        if let Some(attributes) = annotations.get_mut(TARGET_GROUP_ATTRIBUTES) {
            *attributes = json!("preserve_client_ip.enabled=true");
        }
        annotations
    }

    /// The default annotations of a new load balancer, except those that the user sets.
    fn defaults(self, stated: &MetadataMap) -> MetadataMap {
        let has_nlb = self.has_nlb_controller();
        // Omit the Network Load Balancer annotations if the user chose another load balancer type: the legacy AWS controller
        // may handle that type, and it rejects some of Sealane's annotations.
        let has_nlb =
            has_nlb && stated.get(TYPE_ANNOTATION).is_none_or(|kind| kind == "external" || kind == "nlb-ip");
        let defaults = [
            (SCHEME, "internet-facing", !stated.contains_key(INTERNAL_ANNOTATION)),
            // Use the target type `ip`: readiness gates need pods as the load balancer's targets.
            (TARGET_TYPE, "ip", true),
            // Set the type explicitly: the Service webhook of the AWS Load Balancer Controller may be turned off.
            (TYPE_ANNOTATION, "external", self.controller),
            // With client IP preservation, a hairpin connection to the client's own node or pod times out.
            (TARGET_GROUP_ATTRIBUTES, "preserve_client_ip.enabled=false", has_nlb),
            // Each server is a single pod in one zone, so it needs cross-zone load balancing.
            (ATTRIBUTES_ANNOTATION, "load_balancing.cross_zone.enabled=true", has_nlb),
            (IP_ADDRESS_TYPE, "dualstack", self.ipv6),
        ];
        let missing = defaults.into_iter().filter(|(key, _, applies)| *applies && !stated.contains_key(*key));
        missing.map(|(key, value, _)| (key.to_owned(), json!(value))).collect()
    }

    /// The namespace labels that keep a new pod unready until its load balancer reports it healthy.
    pub(super) fn readiness_gate_labels(self) -> MetadataMap {
        let labels = [
            (CONTROLLER_GATE_LABEL, self.controller || !self.auto_mode),
            (AUTO_MODE_GATE_LABEL, self.auto_mode),
        ];
        labels
            .into_iter()
            .filter(|(_, applies)| *applies)
            .map(|(key, _)| (key.to_owned(), json!("enabled")))
            .collect()
    }
}

fn aws_annotations(service: &Value) -> MetadataMap {
    let annotations = service["metadata"]["annotations"].as_object().into_iter().flatten();
    annotations
        .filter(|(key, value)| key.starts_with(ANNOTATION_PREFIX) && *value != "")
        .map(|(k, v)| (k.clone(), v.clone()))
        .collect()
}

/// Clears the AWS load balancer type annotation in the chart values of a LoadBalancer Service that is to become a NodePort.
/// With the type `external`, the AWS Load Balancer Controller would keep its load balancer.
pub(super) fn clear_load_balancer_type(service: &mut Value) {
    if service["type"] == "LoadBalancer" && service["annotations"][TYPE_ANNOTATION] == "external" {
        service["annotations"][TYPE_ANNOTATION] = json!("");
    }
}

/// Whether `HOST:PORT` names a load balancer of AWS.
pub(super) fn is_load_balancer_address(address: &str) -> bool {
    address.contains(".elb.") && address.contains(".amazonaws.com")
}

/// Adds missing labels to a namespace. Only warns if the user lacks permission: the installation works without them.
pub(super) async fn label_namespace(
    cluster: &KubectlCluster,
    name: &str,
    labels: &MetadataMap,
) -> Result<()> {
    if labels.is_empty() {
        return Ok(());
    }
    let namespace = cluster.get(&["namespace", name]).await?;
    for (key, value) in
        labels.iter().filter(|(key, _)| namespace["metadata"]["labels"][key.as_str()].is_null())
    {
        let label = format!("{key}={}", value.as_str().unwrap_or_default());
        match cluster.kubectl(&["label", "namespace", name, &label], b"").await {
            Err(error)
                if error
                    .downcast_ref::<ProgramFailure>()
                    .is_some_and(|e| e.stderr.contains("(Forbidden)")) =>
            {
                print_progress(&format!(
                    "  warning: you lack permission to label the namespace {name} with {label}. Until \
                     an administrator does, upgrades interrupt calls"
                ));
            }
            labelled => drop(labelled?),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTROLLER: AwsPlatform = AwsPlatform { auto_mode: false, controller: true, ipv6: false };
    const AUTO_MODE: AwsPlatform = AwsPlatform { auto_mode: true, controller: false, ipv6: true };
    const CLASSIC: AwsPlatform = AwsPlatform { auto_mode: false, controller: false, ipv6: false };

    fn defaults(aws: AwsPlatform, stated: &Value) -> Value {
        aws.defaults(stated.as_object().unwrap()).into()
    }

    #[test]
    fn a_new_load_balancer_is_public_and_targets_pods() {
        let (client_ip, cross_zone) =
            ("preserve_client_ip.enabled=false", "load_balancing.cross_zone.enabled=true");
        let expected = json!({
            SCHEME: "internet-facing", TARGET_TYPE: "ip", TYPE_ANNOTATION: "external",
            TARGET_GROUP_ATTRIBUTES: client_ip, ATTRIBUTES_ANNOTATION: cross_zone,
        });
        assert_eq!(defaults(CONTROLLER, &json!({})), expected);
        let expected = json!({
            SCHEME: "internet-facing", TARGET_TYPE: "ip", IP_ADDRESS_TYPE: "dualstack",
            TARGET_GROUP_ATTRIBUTES: client_ip, ATTRIBUTES_ANNOTATION: cross_zone,
        });
        assert_eq!(defaults(AUTO_MODE, &json!({})), expected);
        // Without the AWS Load Balancer Controller, the type must not be `external`: nothing would create the load balancer.
        assert_eq!(defaults(CLASSIC, &json!({})), json!({SCHEME: "internet-facing", TARGET_TYPE: "ip"}));
    }

    #[test]
    fn a_load_balancer_that_the_user_wants_internal_stays_internal() {
        for stated in [
            json!({SCHEME: "internal", TYPE_ANNOTATION: "nlb"}),
            json!({INTERNAL_ANNOTATION: "true", TYPE_ANNOTATION: "nlb"}),
        ] {
            assert_eq!(defaults(CONTROLLER, &stated), json!({TARGET_TYPE: "ip"}));
        }
    }

    #[test]
    fn a_change_to_node_ports_removes_the_load_balancer() {
        let service = |kind: &str, annotation: &str| json!({"type": kind, "annotations": {TYPE_ANNOTATION: annotation}});
        for (kind, expected) in [("LoadBalancer", ""), ("NodePort", "external")] {
            let mut values = service(kind, "external");
            clear_load_balancer_type(&mut values);
            assert_eq!(values, service(kind, expected));
        }
    }

    #[test]
    fn each_controller_has_its_own_readiness_gate_label() {
        let labels = |aws: AwsPlatform| aws.readiness_gate_labels().keys().cloned().collect::<Vec<_>>();
        assert_eq!(labels(CONTROLLER), [CONTROLLER_GATE_LABEL]);
        assert_eq!(labels(AUTO_MODE), [AUTO_MODE_GATE_LABEL]);
        assert_eq!(labels(AwsPlatform { controller: true, ..AUTO_MODE }).len(), 2);
    }

    #[test]
    fn a_gateway_is_public_only_if_the_east_west_gateways_are() {
        for (of_gateways, scheme) in [
            (json!({SCHEME: "internet-facing"}), "internet-facing"),
            (json!({SCHEME: "internal"}), "internal"),
            (json!({INTERNAL_ANNOTATION: "true"}), "internal"),
        ] {
            let annotations = CONTROLLER.ingress_annotations(of_gateways.as_object().unwrap());
            let found = [SCHEME, TARGET_TYPE, TARGET_GROUP_ATTRIBUTES].map(|key| &annotations[key]);
            assert_eq!(found, [scheme, "ip", "preserve_client_ip.enabled=true"]);
        }
    }
}
