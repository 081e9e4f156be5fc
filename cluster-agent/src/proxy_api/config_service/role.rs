//! Decides which role a proxy asks for, and whether its certificate authorizes that role.

use super::ConfigService;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::workload_name;
use sealane_agent_model::index::IngressSync;
use sealane_agent_model::proxy_config::ProxyConfigRole;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{Namespace, PodKey, ServiceAccount};
use sealane_proto::agent::v1 as wire;
use std::sync::PoisonError;
use tonic::Status as Refusal;

/// The namespace of a workload's identity.
pub(super) fn namespace_of(id: &SpiffeId) -> Option<Namespace> {
    Namespace::parse(id.path().strip_prefix("ns/")?.split('/').next()?).ok()
}

fn invalid(error: impl std::error::Error) -> Refusal {
    Refusal::invalid_argument(error.to_string())
}

pub(super) fn requested(id: &SpiffeId, hello: &wire::ProxyHello) -> Result<ProxyConfigRole, Refusal> {
    let pod = match hello.pod_name.as_str() {
        "" => Ok(None),
        name => Namespace::parse(&hello.pod_namespace)
            .map(|namespace| Some(PodKey { namespace, name: name.into() })),
    };
    match wire::Role::try_from(hello.role) {
        Ok(wire::Role::Gateway) => Ok(ProxyConfigRole::Gateway),
        Ok(wire::Role::Sidecar) => Ok(ProxyConfigRole::Sidecar(pod.map_err(invalid)?)),
        Ok(wire::Role::Ingress) => {
            let namespace = namespace_of(id).ok_or_else(|| {
                Refusal::permission_denied("an ingress must present a workload certificate")
            })?;
            let gateway =
                ObjectName { namespace: namespace.to_string(), name: hello.ingress_gateway.clone() };
            Ok(ProxyConfigRole::Ingress { gateway, pod: pod.map_err(invalid)? })
        }
        _ => Err(Refusal::invalid_argument(
            "unsupported proxy role: the agent serves only sidecars, gateways and ingresses",
        )),
    }
}

impl ConfigService {
    /// Checks that the certificate authorizes the role: a gateway needs the gateway identity, a sidecar that of its
    /// pod's ServiceAccount, and an ingress that of its Gateway.
    pub(super) fn authorize_role(&self, id: &SpiffeId, role: &ProxyConfigRole) -> Result<(), Refusal> {
        let domain = &self.own.trust_domain;
        let expected = match role {
            ProxyConfigRole::Gateway => SpiffeId::gateway(domain),
            ProxyConfigRole::Ingress { gateway, pod } => self.ingress_identity(gateway, pod.as_ref())?,
            ProxyConfigRole::Sidecar(None) if id.trust_domain() == domain && id.path().starts_with("ns/") => {
                return Ok(());
            }
            ProxyConfigRole::Sidecar(None) => {
                return Err(Refusal::permission_denied("a sidecar must present a workload certificate"));
            }
            ProxyConfigRole::Sidecar(Some(pod)) => {
                let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
                let found = index.pods.get(pod);
                let found =
                    found.ok_or_else(|| Refusal::not_found(format!("this cluster has no Pod {pod}")))?;
                let account = found.account.as_ref().ok_or_else(|| {
                    Refusal::permission_denied(format!(
                        "cannot issue an identity to Pod {pod}: the name of its ServiceAccount is too long"
                    ))
                })?;
                SpiffeId::workload(domain, &pod.namespace, account)
            }
        };
        if *id == expected {
            return Ok(());
        }
        let reason = format!(
            "the proxy needs the certificate of {expected}, not of {id}: create a token for that identity \
             (`sealane agent workload-token`), and start the proxy with it"
        );
        Err(Refusal::permission_denied(reason))
    }

    /// The only identity that gets a Gateway's configuration and keys.
    fn ingress_identity(&self, gateway: &ObjectName, pod: Option<&PodKey>) -> Result<SpiffeId, Refusal> {
        let index = self.index.read().unwrap_or_else(PoisonError::into_inner);
        if *index.ingress.sync() == IngressSync::Disabled {
            return Err(Refusal::failed_precondition(
                "this agent runs no Gateways: set the chart value ingress.namespaces (--ingress-namespaces)",
            ));
        }
        let namespace = Namespace::parse(&gateway.namespace).map_err(invalid)?;
        let account = ServiceAccount::parse(&workload_name(&gateway.name)).map_err(invalid)?;
        let is_of_other_workload = |pod: &&PodKey| {
            pod.namespace != namespace
                || index.pods.get(pod).is_some_and(|found| found.account.as_ref() != Some(&account))
        };
        if let Some(pod) = pod.filter(is_of_other_workload) {
            return Err(Refusal::permission_denied(format!(
                "Pod {pod} needs the ServiceAccount {namespace}/{account} to serve Gateway {gateway}"
            )));
        }
        Ok(SpiffeId::workload(&self.own.trust_domain, &namespace, &account))
    }
}
