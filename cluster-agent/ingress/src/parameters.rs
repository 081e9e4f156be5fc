//! The `parameters.yaml` of a Gateway or a GatewayClass.

use crate::patch::{WorkloadPatch, merge};
use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use sealane_ingress::peer_trust::PeerTrust;
use sealane_ingress::settings::IngressSettings;
use sealane_route::object::{read, without_nulls};
use sealane_route::validation::{SpecError, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The key in the ConfigMap.
pub const PARAMETERS_KEY: &str = "parameters.yaml";

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct Parameters {
    pub(crate) replicas: Option<u16>,
    resources: Option<Resources>,
    pub(crate) service: ServiceParameters,
    pub(crate) patch: WorkloadPatch,
    pub(crate) proxy: IngressSettings,
}

/// Unlike [`ResourceRequirements`], this refuses unknown fields, and takes `cpu: 0.5` without quotes.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Resources {
    requests: Option<BTreeMap<String, Value>>,
    limits: Option<BTreeMap<String, Value>>,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub(crate) struct ServiceParameters {
    pub(crate) r#type: Option<String>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) external_traffic_policy: Option<String>,
    pub(crate) health_port: Option<u16>,
}

/// Parses the text, and checks each field by itself. Fields that depend on each other are checked after the merge.
pub(crate) fn parse_document(text: &str) -> Result<Value, SpecError> {
    let document: Value = serde_saphyr::from_str(text).map_err(|error| {
        // The further lines quote the document.
        SpecError::new(PARAMETERS_KEY, error.to_string().lines().next().unwrap_or_default())
    })?;
    let document = if document.is_null() { json!({}) } else { without_nulls(&document) };
    let parameters: Parameters = read(&document, "parameters")?;
    parameters.check_workload()?;
    parameters.patch.validate()?;
    check_settings(&parameters.proxy)?;
    Ok(document)
}

fn quantity(value: &Value) -> Quantity {
    Quantity(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

fn is_quantity(Quantity(text): &Quantity) -> bool {
    const SUFFIXES: [&str; 10] = ["", "m", "k", "M", "G", "T", "Ki", "Mi", "Gi", "Ti"];
    let (number, suffix) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    number.parse::<f64>().is_ok_and(|number| number >= 0.0) && SUFFIXES.contains(&suffix)
}

impl Parameters {
    /// Merges documents field by field. A later one wins, and a list is replaced as a whole.
    pub(crate) fn merged<'a>(documents: impl IntoIterator<Item = &'a Value>) -> Result<Self, SpecError> {
        let mut merged = json!({});
        for document in documents {
            merge(&mut merged, document);
        }
        let parameters: Self = read(&merged, "parameters")?;
        let has_peers = !parameters.proxy.proxy_protocol || !parameters.proxy.trusted_proxies.is_empty();
        ensure(
            has_peers,
            "parameters.proxy.proxyProtocol",
            "needs the load balancer's addresses in trustedProxies",
        )?;
        Ok(parameters)
    }

    pub(crate) fn resources(&self) -> Option<ResourceRequirements> {
        let convert = |amounts: &BTreeMap<String, Value>| -> BTreeMap<String, Quantity> {
            amounts.iter().map(|(name, value)| (name.clone(), quantity(value))).collect()
        };
        self.resources.as_ref().map(|resources| ResourceRequirements {
            requests: resources.requests.as_ref().map(convert),
            limits: resources.limits.as_ref().map(convert),
            claims: None,
        })
    }

    fn check_workload(&self) -> Result<(), SpecError> {
        let resources = self.resources().unwrap_or_default();
        for (name, amount) in resources.requests.iter().chain(&resources.limits).flatten() {
            let reason = format!("{name} must be a quantity such as 500m or 128Mi");
            ensure(is_quantity(amount), "parameters.resources", reason)?;
        }
        let (kind, policy) =
            (self.service.r#type.as_deref(), self.service.external_traffic_policy.as_deref());
        let is_type = matches!(kind, None | Some("LoadBalancer" | "NodePort" | "ClusterIP"));
        ensure(is_type, "parameters.service.type", "must be LoadBalancer, NodePort or ClusterIP")?;
        let field = "parameters.service.externalTrafficPolicy";
        ensure(matches!(policy, None | Some("Cluster" | "Local")), field, "must be Cluster or Local")
    }
}

fn check_settings(settings: &IngressSettings) -> Result<(), SpecError> {
    PeerTrust::new(settings)?;
    settings
        .compression
        .iter()
        .try_for_each(|compression| compression.validate("parameters.proxy.compression"))?;
    for (name, value, range) in [
        ("maxConnections", settings.max_connections, 1..=10_000_000),
        ("maxConnectionsPerSource", settings.max_connections_per_source, 1..=10_000_000),
        ("maxHandshakesPerSecondPerSource", settings.max_handshakes_per_second_per_source, 1..=10_000_000),
        ("maxStreams", settings.max_streams, 1..=1024),
        ("streamWindowBytes", settings.stream_window_bytes, 64 * 1024..=4 * 1024 * 1024),
        ("maxHeadBytes", settings.max_head_bytes, 1024..=128 * 1024),
        ("headTimeoutSeconds", settings.head_timeout_seconds, 1..=86_400),
        ("bodyTimeoutSeconds", settings.body_timeout_seconds, 1..=86_400),
        ("idleTimeoutSeconds", settings.idle_timeout_seconds, 1..=86_400),
    ] {
        let reason = format!("must be from {} to {}", range.start(), range.end());
        ensure(range.contains(&value), &format!("parameters.proxy.{name}"), reason)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_is_invalid_only_if_no_other_can_complete_it() {
        let error = parse_document("proxy: {maxHeadBytes: 99999999}").unwrap_err();
        assert_eq!(error.field, "parameters.proxy.maxHeadBytes");
        assert!(parse_document("proxy: {proxyProtocol: true}").is_ok());
    }
}
