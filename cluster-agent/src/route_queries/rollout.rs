//! Reports which version of an object this agent replica has, and which of its proxies have another. Each group of kinds has a module.

mod export;
mod foreign;
mod gateway;
mod grant;
mod policy;
mod policy_conditions;
mod route;
mod selected_pods;

pub use foreign::ForeignSources;
pub(super) use policy_conditions::add_policy_conditions;
pub(super) use route::{obstacle, worst_condition};
pub(super) use selected_pods::add_selected_pods;

use super::object_key;
use crate::proxy_api::applied_routes::ProxyRoutes;
use crate::proxy_api::registry::ProxyWithRoutes;
use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_agent_model::index::{ClusterIndex, GrantKey, IndexedObjectKey, IngressVersions, PolicyKey};
use sealane_agent_model::ingress::IngressState;
use sealane_agent_model::proxy_config::SharedProxyConfig;
use sealane_api::agent_routes::{Obstacle, OwnObject, ReplicaRollout, RoutingDocument};
use sealane_api::routes::{LaggingProxies, RolloutState};
use sealane_core::kind::Kind;
use sealane_core::name::{Namespace, PodKey, ServiceKey};
use sealane_core::time::Revision;
use sealane_trust::sha256;
use serde_json::{Value, json};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

const UNACKNOWLEDGED: &str = "it has not acknowledged the configuration";

/// All that the checks read.
pub(super) struct RolloutInputs<'a> {
    pub(super) index: &'a RwLock<ClusterIndex>,
    pub(super) config: &'a SharedProxyConfig,
    pub(super) ingress: Option<&'a IngressState>,
    /// The index's versions. They are read after `config` and `ingress`, so they include all that those have.
    pub(super) ingress_versions: IngressVersions,
    pub(super) foreign: &'a ForeignSources,
    pub(super) proxies: &'a [ProxyWithRoutes],
}

impl RolloutInputs<'_> {
    pub(super) fn check(
        &self,
        documents: &[RoutingDocument],
        revision: Option<&str>,
    ) -> Result<ReplicaRollout, String> {
        let wanted = revision.map(str::parse::<Revision>).transpose().map_err(|error| error.to_string())?;
        let behind_revision = wanted.map(|wanted| {
            lagging(self.proxies, |proxy| {
                let applied: Revision = proxy.status.applied_revision.parse().unwrap_or_default();
                (applied < wanted).then(|| format!("it has applied revision {applied}"))
            })
        });
        let check_document = |document: &RoutingDocument| {
            Ok::<_, String>(match index_key(document)? {
                IndexedObjectKey::Route(_) => {
                    route::check(self.config, self.ingress, self.proxies, document)?
                }
                IndexedObjectKey::Policy(key) => policy::check_access(self, &key, document),
                IndexedObjectKey::EgressPolicy(key) => policy::check_egress(self, &key, document),
                IndexedObjectKey::Export(key) => export::check(self, &key, document),
                IndexedObjectKey::Grant(key) => grant::check(self, &key, document),
                IndexedObjectKey::Ingress(kind, name) => gateway::check(self, kind, &name, document),
                IndexedObjectKey::ForeignMesh(key) => foreign::check_mesh(self, &key, document),
                IndexedObjectKey::ForeignService(key) => foreign::check_service(self, &key, document),
                IndexedObjectKey::Service(_)
                | IndexedObjectKey::Slice(_)
                | IndexedObjectKey::Endpoints(_)
                | IndexedObjectKey::Pod(_)
                | IndexedObjectKey::Namespace(_)
                | IndexedObjectKey::Node(_) => return Err(unsupported(document)),
            })
        };
        Ok(ReplicaRollout {
            revision: self.config.revision.to_string(),
            proxies: u32::try_from(self.proxies.len()).unwrap_or(u32::MAX),
            behind_revision: behind_revision.unwrap_or_default(),
            objects: documents.iter().map(check_document).collect::<Result<_, _>>()?,
        })
    }

    fn index(&self) -> RwLockReadGuard<'_, ClusterIndex> {
        self.index.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The proxies that have acknowledged no configuration, or one that is not `is_current`.
    fn lagging_unless(
        &self,
        is_current: impl Fn(&SharedProxyConfig, &ProxyRoutes) -> bool,
    ) -> LaggingProxies {
        lagging(self.proxies, |proxy| {
            let has_it =
                proxy.routes.applied.as_deref().is_some_and(|applied| is_current(applied, &proxy.routes));
            (!has_it).then(|| UNACKNOWLEDGED.to_owned())
        })
    }

    /// False for an ingress that has not acknowledged a translation of the current index.
    fn has_current_translation(&self, proxy: &ProxyRoutes) -> bool {
        let is_current = |state: &IngressState| state.includes(self.ingress_versions);
        proxy.gateway.is_none() || proxy.applied_ingress.as_deref().is_some_and(is_current)
    }
}

/// The key of a document's object.
pub(super) fn index_key(document: &RoutingDocument) -> Result<IndexedObjectKey, String> {
    let name = || document.name.clone();
    let namespace = || Namespace::parse(&document.namespace).map_err(|error| error.to_string());
    let service = || {
        ServiceKey::parse(&format!("{}/{}", document.namespace, document.name))
            .map_err(|error| format!("{document}: {error}"))
    };
    let ingress = |kind| {
        IndexedObjectKey::Ingress(kind, ObjectName { namespace: document.namespace.clone(), name: name() })
    };
    Ok(match Kind::parse(&document.kind).ok_or_else(|| unsupported(document))? {
        Kind::GrpcRoute | Kind::HttpRoute | Kind::TlsRoute | Kind::TcpRoute | Kind::TrafficPolicy => {
            IndexedObjectKey::Route(object_key(document)?)
        }
        Kind::AccessPolicy => IndexedObjectKey::Policy(PolicyKey { namespace: namespace()?, name: name() }),
        Kind::EgressPolicy => {
            IndexedObjectKey::EgressPolicy(PolicyKey { namespace: namespace()?, name: name() })
        }
        Kind::ReferenceGrant => IndexedObjectKey::Grant(GrantKey { namespace: namespace()?, name: name() }),
        Kind::ServiceExport => IndexedObjectKey::Export(service()?),
        Kind::ForeignMesh => IndexedObjectKey::ForeignMesh(service()?),
        Kind::ForeignService => IndexedObjectKey::ForeignService(service()?),
        Kind::GatewayClass => ingress(IngressKind::GatewayClass),
        Kind::Gateway => ingress(IngressKind::Gateway),
        Kind::ListenerSet => ingress(IngressKind::ListenerSet),
        Kind::BackendTlsPolicy => ingress(IngressKind::BackendTlsPolicy),
        Kind::Secret => ingress(IngressKind::Secret),
        Kind::ConfigMap => ingress(IngressKind::ConfigMap),
        // The test below compares this with the kinds that servers ask about.
        _ => return Err(unsupported(document)),
    })
}

fn unsupported(document: &RoutingDocument) -> String {
    format!("the agent cannot check a {}: upgrade it", document.kind)
}

/// A document as a Kubernetes object with this `spec`.
fn manifest(document: &RoutingDocument, spec: &Value) -> Value {
    let RoutingDocument { namespace, name, annotations, .. } = document;
    json!({"metadata": {"namespace": namespace, "name": name, "annotations": annotations}, "spec": spec})
}

/// The report about an object that stays in its cluster. Replicas that have the same generation have the same version.
fn local_object(generation: u64, has_content: bool, obstacle: Option<Obstacle>) -> OwnObject {
    OwnObject {
        generation,
        digest: sha256(&generation.to_be_bytes()),
        has_content,
        obstacle,
        ..OwnObject::default()
    }
}

/// The generation of an object; 0 for a manifest.
fn generation(stored: Option<i64>) -> u64 {
    stored.map_or(0, i64::unsigned_abs)
}

fn pending(reason: impl ToString) -> Obstacle {
    Obstacle { state: RolloutState::Pending, reason: reason.to_string() }
}

fn rejected(reason: impl ToString) -> Obstacle {
    Obstacle { state: RolloutState::Rejected, reason: reason.to_string() }
}

/// Whether a proxy awaits its first configuration in a pod that is not ready. Such a pod starts with the current routes, so
/// no rollout waits for it. In a ready pod, the proxy has only reconnected, and may still use older routes.
pub(super) fn is_starting(
    pod: Option<&str>,
    routes: &ProxyRoutes,
    is_ready: impl Fn(&PodKey) -> bool,
) -> bool {
    routes.applied.is_none() && pod.and_then(pod_key).is_some_and(|pod| !is_ready(&pod))
}

fn pod_key(text: &str) -> Option<PodKey> {
    let (namespace, name) = text.split_once('/')?;
    Some(PodKey { namespace: namespace.parse().ok()?, name: name.into() })
}

fn lagging(
    proxies: &[ProxyWithRoutes],
    mut reason: impl FnMut(&ProxyWithRoutes) -> Option<String>,
) -> LaggingProxies {
    let mut lagging = LaggingProxies::default();
    for proxy in proxies {
        let error = &proxy.status.error;
        let error = (!error.is_empty()).then(|| format!("it cannot apply its configuration: {error}"));
        if let Some(reason) = error.or_else(|| reason(proxy)) {
            lagging.push(proxy.name.clone(), reason);
        }
    }
    lagging
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::rollout_kinds::RolloutSupport;
    use std::sync::Arc;

    #[test]
    fn the_agent_checks_every_kind_that_servers_ask_about() {
        for kind in Kind::ALL {
            let [name, namespace] = ["a", "shop"].map(str::to_owned);
            let document =
                RoutingDocument { kind: kind.name().to_owned(), namespace, name, ..Default::default() };
            assert_eq!(
                index_key(&document).ok().map(|key| key.kind()),
                RolloutSupport::of(kind).map(|_| kind)
            );
        }
    }

    #[test]
    fn only_an_unconfigured_proxy_of_an_unready_pod_is_starting() {
        let starting = |routes: &ProxyRoutes| {
            [Some("shop/new"), Some("shop/ready"), None]
                .map(|pod| is_starting(pod, routes, |pod| &*pod.name == "ready"))
        };
        let mut routes = ProxyRoutes::default();
        assert_eq!(starting(&routes), [true, false, false]);
        routes.applied = Some(Arc::default());
        assert_eq!(starting(&routes), [false; 3]);
    }
}
