//! Which objects of a file a rollout checks. The CLI and the servers must agree on that.

use sealane_core::kind::Kind;
use serde_json::{Value, json};

/// The versions of servers and agents that can check a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RolloutSupport {
    /// Version 0.4 and later.
    Since04,
    /// Version 0.5 and later.
    Since05,
}

impl RolloutSupport {
    /// `None` for a kind that is no configuration of Sealane's proxies.
    #[must_use]
    pub fn of(kind: Kind) -> Option<Self> {
        match kind {
            Kind::GrpcRoute
            | Kind::HttpRoute
            | Kind::TlsRoute
            | Kind::TcpRoute
            | Kind::TrafficPolicy
            | Kind::EgressPolicy => Some(Self::Since04),
            Kind::AccessPolicy
            | Kind::ServiceExport
            | Kind::ReferenceGrant
            | Kind::ForeignMesh
            | Kind::ForeignService
            | Kind::GatewayClass
            | Kind::Gateway
            | Kind::ListenerSet
            | Kind::BackendTlsPolicy
            | Kind::Secret
            | Kind::ConfigMap => Some(Self::Since05),
            Kind::Namespace
            | Kind::Node
            | Kind::Service
            | Kind::EndpointSlice
            | Kind::Pod
            | Kind::Endpoints
            | Kind::ServiceImport
            | Kind::ClusterProperty
            | Kind::Lease
            | Kind::ServiceAccount
            | Kind::Deployment
            | Kind::PodDisruptionBudget
            | Kind::StatefulSet
            | Kind::DaemonSet
            | Kind::ClusterRole
            | Kind::ClusterRoleBinding => None,
        }
    }
}

/// The kinds that a rollout checks.
pub fn checked_kinds() -> impl Iterator<Item = Kind> {
    Kind::ALL.into_iter().filter(|kind| RolloutSupport::of(*kind).is_some())
}

/// The kind of an object that a rollout checks. Of Secrets and ConfigMaps, these are the ones that a Gateway can use.
#[must_use]
pub fn checked_kind(object: &Value) -> Option<Kind> {
    let kind = checked_kinds().find(|kind| object["kind"] == kind.name())?;
    let group = object["apiVersion"].as_str().map(|version| version.split_once('/').unwrap_or_default().0);
    let is_unusable = public_entries(kind, object).is_some_and(|entries| entries == json!({}));
    (group.is_none_or(|group| group == kind.group()) && !is_unusable).then_some(kind)
}

/// The `data` and `stringData` of a Secret or a ConfigMap, with only the entries that a Gateway reads, and without the private key.
/// `None` for another kind.
#[must_use]
pub fn public_entries(kind: Kind, object: &Value) -> Option<Value> {
    let names: &[&str] = match kind {
        Kind::Secret => &["tls.crt"],
        Kind::ConfigMap => &["ca.crt", "parameters.yaml"],
        _ => return None,
    };
    let mut entries = json!({});
    for (map, name) in
        ["data", "stringData"].into_iter().flat_map(|map| names.iter().map(move |name| (map, *name)))
    {
        if let Some(entry) = object[map].get(name) {
            entries[map][name] = entry.clone();
        }
    }
    Some(entries)
}

/// An object's kind, namespace and name, as far as the file has them.
#[must_use]
pub fn display_name(object: &Value) -> String {
    let metadata = &object["metadata"];
    let name = Vec::from_iter(["namespace", "name"].into_iter().filter_map(|field| metadata[field].as_str()))
        .join("/");
    format!("{} {name}", object["kind"].as_str().unwrap_or("object")).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_certificate_of_a_secret_is_public() {
        let secret = |data: Value| json!({"apiVersion": "v1", "kind": "Secret", "data": data});
        let tls = secret(json!({"tls.crt": "chain", "tls.key": "key"}));
        assert_eq!(public_entries(Kind::Secret, &tls), Some(json!({"data": {"tls.crt": "chain"}})));
        assert_eq!(
            [tls, secret(json!({"password": "a"}))].each_ref().map(checked_kind),
            [Some(Kind::Secret), None]
        );
    }
}
