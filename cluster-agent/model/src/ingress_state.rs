//! The translation of the cluster's Gateways, as proxies and status writers read it.

use crate::index::{IndexedRoute, IngressVersions};
use crate::shared_map::SharedMap;
use sealane_agent_ingress::Reason;
use sealane_agent_ingress::inputs::{IngressKind, IngressOptions, ObjectName};
use sealane_agent_ingress::objects::IngressObjects;
use sealane_agent_ingress::output::Translation;
use sealane_core::name::Namespace;
use sealane_route::access::AccessTable;
use sealane_route::object::ObjectKey;
use std::collections::{BTreeMap, BTreeSet};

/// A translation, with the objects that it was made from.
#[derive(Debug, Clone)]
pub struct IngressState {
    /// The Gateways' configuration, and the status that the objects should have.
    pub translation: Translation,
    /// The AccessPolicies of each translated Gateway. They are read together with the routes, so that a route and a policy
    /// that change together reach a proxy in the same delta.
    pub access: BTreeMap<ObjectName, AccessTable>,
    /// Gateways and the other kinds that only they need.
    pub objects: IngressObjects,
    /// The routes that have a Gateway or a ListenerSet as a parent, or still have a status for one.
    pub routes: SharedMap<ObjectKey, IndexedRoute>,
    /// The agent's settings.
    pub options: IngressOptions,
    /// The namespaces whose Secrets or ConfigMaps the agent may not list. The translation of their Gateways must not be applied.
    pub forbidden: BTreeSet<Namespace>,
    /// The versions of the index that it was made from.
    pub versions: IngressVersions,
}

/// Why the proxies of a Gateway must keep the configuration that they have.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GatewayUnavailable {
    /// Its certificates and parameters are unknown.
    #[error("the agent may not list the Secrets and ConfigMaps of the namespace {0}: restore its Role there")]
    Forbidden(Namespace),
    /// Its `spec` has been unreadable since the agent started, so only its proxies can have its last valid version.
    #[error("Gateway {0} is invalid: {1}")]
    Invalid(ObjectName, String),
    /// Its class has been missing since the agent started.
    #[error("GatewayClass {0} does not exist: create it, or correct the Gateway's gatewayClassName")]
    MissingClass(String),
}

impl IngressState {
    /// Whether the translation has all changes up to `versions`.
    #[must_use]
    pub fn includes(&self, versions: IngressVersions) -> bool {
        self.versions.inputs >= versions.inputs && self.versions.routes >= versions.routes
    }

    /// A Secret of a Gateway that exists, but is invalid. Only the running proxies may still have its last valid certificate.
    #[must_use]
    pub fn invalid_secret(&self, gateway: &ObjectName) -> Option<&ObjectName> {
        self.translation.gateways.get(gateway)?.certificates.keys().find_map(|key| {
            let (namespace, name) = key.split_once('/')?;
            let name = ObjectName { namespace: namespace.to_owned(), name: name.to_owned() };
            let secret = self.objects.get(IngressKind::Secret, &name)?;
            secret.data_error().map(|_| &secret.name)
        })
    }

    /// Why a Gateway's translation must not be sent to its proxies.
    #[must_use]
    pub fn unavailable(&self, gateway: &ObjectName) -> Option<GatewayUnavailable> {
        if let Some(namespace) = self.forbidden.iter().find(|name| name.as_str() == gateway.namespace) {
            return Some(GatewayUnavailable::Forbidden(namespace.clone()));
        }
        if self.translation.gateways.contains_key(gateway)
            || self.translation.unprovisioned.contains_key(gateway)
        {
            return None;
        }
        let Some(status) = self.translation.statuses.get(&(IngressKind::Gateway, gateway.clone())) else {
            let class = self.objects.missing_class(gateway)?.to_owned();
            return self
                .options
                .namespaces
                .contains(&gateway.namespace)
                .then_some(GatewayUnavailable::MissingClass(class));
        };
        // A Gateway that may no longer run in its namespace must stop serving.
        let cause = status
            .conditions
            .iter()
            .find(|condition| !condition.is_true)
            .filter(|cause| !Reason::NotAllowed.is_reason_of(cause))?;
        Some(GatewayUnavailable::Invalid(gateway.clone(), cause.message.clone()))
    }
}
