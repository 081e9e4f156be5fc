//! Computes the condition `AuthorizerReady` of an AccessPolicy. Pure.

use crate::index::ClusterIndex;
use crate::policy_status::PolicyStatus;
use crate::proxy_config::SharedProxyConfig;
use sealane_agent_ingress::output::Translation;
use sealane_core::diagnostics::report::{ConditionType, ReportEffect, ReportReason};
use sealane_core::model::service::{Port, Protocol};
use sealane_route::access::{AccessPolicy, Authorizer, AuthorizerKind};
use sealane_route::object::ObjectKey;

/// Why an authorizer cannot be asked.
#[derive(Debug, Clone, Copy, thiserror::Error)]
enum AuthorizerProblem {
    #[error("is no Service of this cluster")]
    ServiceNotFound,
    #[error("is not imported")]
    ImportNotFound,
    #[error("has no TCP port {0}")]
    PortNotFound(u16),
    #[error("has no ready endpoint")]
    NoEndpoints,
}

impl AuthorizerProblem {
    fn reason(self) -> ReportReason {
        match self {
            Self::ServiceNotFound => ReportReason::ServiceNotFound,
            Self::ImportNotFound => ReportReason::ImportNotFound,
            Self::PortNotFound(_) => ReportReason::PortNotFound,
            Self::NoEndpoints => ReportReason::NoEndpoints,
        }
    }
}

/// Reports a policy for a route that admits nobody, because a Gateway of the route may not ask one of its authorizers.
pub(super) fn check_grants(
    status: &mut PolicyStatus,
    (route, policy): (&ObjectKey, &AccessPolicy),
    index: &ClusterIndex,
    gateways: &Translation,
) {
    let parents = gateways.routes.get(route).into_iter().flat_map(|status| &status.parents);
    let mut parents = parents.filter(|parent| parent.conditions[0].is_true);
    if let Some(authorizer) =
        parents.find_map(|parent| index.ungranted_authorizer(&parent.gateway, route, policy))
    {
        let service = &authorizer.service;
        let message = format!(
            "no ReferenceGrant in {} lets the {route} use the authorizer {service}",
            service.namespace
        );
        status.report(
            "spec.rules",
            ReportReason::AuthorizerNotPermitted,
            ReportEffect::AuthorizerRequestsRefused,
            message,
        );
    }
}

/// Adds the condition, which names the first rule with a problem, if the policy has an authorizer. `config` is `None` while the
/// agent starts.
pub fn check_authorizers(
    status: &mut PolicyStatus,
    policy: &AccessPolicy,
    index: &ClusterIndex,
    config: Option<&SharedProxyConfig>,
) {
    let authorizers =
        || policy.rules.iter().enumerate().filter_map(|(at, rule)| Some((at, rule.authorizer.as_ref()?)));
    if authorizers().next().is_none() {
        return;
    }
    let fault = match config {
        None => Some((ReportReason::AuthorizerPending, "the agent is starting".to_owned())),
        Some(config) => authorizers().find_map(|(at, authorizer)| {
            let (service, problem) = (&authorizer.service, check(authorizer, index, config).err()?);
            let message =
                format!("spec.rules[{at}].http.authorizer: {service} {problem}, so every check fails");
            Some((problem.reason(), message))
        }),
    };
    if let Some((reason, message)) = fault {
        status.report("spec.rules", reason, ReportEffect::AuthorizerRequestsRefused, message);
    }
    status.derive_condition(ConditionType::AuthorizerReady, "every authorizer has a ready endpoint");
}

fn check(
    authorizer: &Authorizer,
    index: &ClusterIndex,
    config: &SharedProxyConfig,
) -> Result<(), AuthorizerProblem> {
    let (key, no_port) = (&authorizer.service, AuthorizerProblem::PortNotFound(authorizer.port));
    let is_named = |port: &&Port| port.port == authorizer.port && port.protocol == Protocol::Tcp;
    let has_endpoints = if authorizer.kind == AuthorizerKind::Pod {
        true
    } else if authorizer.kind == AuthorizerKind::ServiceImport {
        let import = &config.outbound.get(key).ok_or(AuthorizerProblem::ImportNotFound)?.import;
        import.ports.iter().find(is_named).ok_or(no_port)?;
        !import.candidates.is_empty()
    } else {
        let service = index.services.get(key).ok_or(AuthorizerProblem::ServiceNotFound)?;
        let port = service.facts.ports.iter().find(is_named).ok_or(no_port)?;
        let slices = index.slices_of(key).filter(|(_, slice)| slice.target_port(port).is_some());
        slices
            .flat_map(|(_, slice)| &slice.endpoints)
            .any(|endpoint| index.is_ready(endpoint, index.pod_of(&key.namespace, endpoint)))
    };
    has_endpoints.then_some(()).ok_or(AuthorizerProblem::NoEndpoints)
}
