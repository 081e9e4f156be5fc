//! Computes the condition `AuthorizerReady` of an AccessPolicy. Pure.

use crate::desired::{ConditionDraft, shorten};
use crate::index::ClusterIndex;
use crate::proxy_config::SharedProxyConfig;
use sealane_core::model::service::{Port, Protocol};
use sealane_route::access::{AccessPolicy, Authorizer};

pub(crate) const AUTHORIZER_READY: &str = "AuthorizerReady";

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
    fn reason(self) -> &'static str {
        match self {
            Self::ServiceNotFound => "ServiceNotFound",
            Self::ImportNotFound => "ImportNotFound",
            Self::PortNotFound(_) => "PortNotFound",
            Self::NoEndpoints => "NoEndpoints",
        }
    }
}

/// The condition, which names the first rule with a problem; `None` if the policy has no authorizer. `config` is `None` while the
/// agent starts.
#[must_use]
pub fn authorizer_ready(
    policy: &AccessPolicy,
    index: &ClusterIndex,
    config: Option<&SharedProxyConfig>,
) -> Option<ConditionDraft> {
    let authorizers =
        || policy.rules.iter().enumerate().filter_map(|(at, rule)| Some((at, rule.authorizer.as_ref()?)));
    authorizers().next()?;
    let Some(config) = config else {
        return Some(ConditionDraft::new(
            AUTHORIZER_READY,
            "Unknown",
            "Pending",
            "the agent is starting".to_owned(),
        ));
    };
    for (at, authorizer) in authorizers() {
        if let Err(problem) = check(authorizer, index, config) {
            let message = format!(
                "spec.rules[{at}].http.authorizer: {} {problem}, so every check fails",
                authorizer.service
            );
            return Some(ConditionDraft::new(AUTHORIZER_READY, "False", problem.reason(), shorten(message)));
        }
    }
    Some(ConditionDraft::new(
        AUTHORIZER_READY,
        "True",
        "Ready",
        "every authorizer has a ready endpoint".to_owned(),
    ))
}

fn check(
    authorizer: &Authorizer,
    index: &ClusterIndex,
    config: &SharedProxyConfig,
) -> Result<(), AuthorizerProblem> {
    let (key, no_port) = (&authorizer.service, AuthorizerProblem::PortNotFound(authorizer.port));
    let is_named = |port: &&Port| port.port == authorizer.port && port.protocol == Protocol::Tcp;
    let has_endpoints = if authorizer.is_import {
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
