//! Checks the Gateways of a run with the agent's translation.
//!
//! Only a Gateway names its class. So another object is checked only if the files show that it belongs to a Gateway of Sealane.

use crate::manifests::documents::ParsedDocument;
use sealane_agent_ingress::inputs::{
    ClusterFacts, CrossNamespaceRef, IngressKind, IngressNamespaces, IngressOptions,
};
use sealane_agent_ingress::output::Translation;
use sealane_agent_ingress::{IngressObject, IngressObjects, Reason, Translator};
use sealane_agent_model::index::{FieldError, FieldErrors, IndexedObject};
use sealane_core::model::service::Port;
use sealane_route::compile::RouteCondition;
use sealane_route::object::ObjectKey;
use sealane_route::object::{RoutingObject, Target};
use sealane_route::rule_policy::RulePolicy;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The reasons of conditions that no other object in the cluster can correct.
const CERTAIN_REASONS: [Reason; 9] = [
    Reason::Invalid,
    Reason::UnsupportedAddress,
    Reason::UnsupportedProtocol,
    Reason::UnsupportedValue,
    Reason::PortUnavailable,
    Reason::HostnameConflict,
    Reason::ProtocolConflict,
    Reason::InvalidRouteKinds,
    Reason::NoMatchingListenerHostname,
];

/// The routes of a run, in a cluster that permits every reference.
struct InputFacts(Vec<Arc<RoutingObject>>);

impl ClusterFacts for InputFacts {
    fn rule_policies(&self, _: &ObjectKey) -> Vec<(Option<String>, RulePolicy)> {
        Vec::new()
    }

    fn routes(&self) -> Vec<Arc<RoutingObject>> {
        self.0.clone()
    }

    fn namespace_labels(&self, namespace: &str) -> BTreeMap<String, String> {
        [("kubernetes.io/metadata.name".to_owned(), namespace.to_owned())].into()
    }

    fn is_granted(&self, _: CrossNamespaceRef<'_>) -> bool {
        true
    }

    fn ports(&self, _: &Target) -> Option<&[Port]> {
        None
    }
}

/// The translation of all objects of a run.
pub(super) struct InputGateways(Translation);

impl InputGateways {
    pub(super) fn of<'a>(documents: impl Iterator<Item = &'a ParsedDocument>) -> Self {
        let (mut objects, mut routes) = (IngressObjects::default(), Vec::new());
        for document in documents {
            match document {
                ParsedDocument::Valid(IndexedObject::Ingress(object), _) => drop(objects.set(object.clone())),
                ParsedDocument::Valid(
                    IndexedObject::Route(route) | IndexedObject::GatewayRoute(route),
                    _,
                ) => routes.push(route.object.clone()),
                _ => {}
            }
        }
        let options = IngressOptions { namespaces: IngressNamespaces::All, own_namespace: None };
        Self(Translator::default().translate(&objects, &InputFacts(routes), &options))
    }

    /// Adds the translation's errors to a document. An object that may be another controller's becomes ignored.
    pub(super) fn check(&self, document: ParsedDocument) -> ParsedDocument {
        let ParsedDocument::Valid(object, errors) = document else { return document };
        let errors = match &object {
            IndexedObject::Ingress(object) => self.object_errors(object),
            IndexedObject::GatewayRoute(route) => self.route_errors(&route.object),
            IndexedObject::Route(route) => self.route_errors(&route.object).or(Some(errors)),
            _ => Some(errors),
        };
        errors.map_or(ParsedDocument::Ignored { kind: String::new() }, |errors| {
            ParsedDocument::Valid(object, errors)
        })
    }

    fn object_errors(&self, object: &IngressObject) -> Option<FieldErrors> {
        let invalid = object
            .error()
            .or(object.data_error())
            .map(|error| vec![FieldError::new(&error.field, &error.reason)]);
        let Some(status) = self.0.statuses.get(&(object.kind, object.name.clone())) else {
            let mut gateways = self.0.gateways.values();
            let may_be_used = match object.kind {
                IngressKind::GatewayClass | IngressKind::Gateway | IngressKind::ListenerSet => false,
                IngressKind::Secret => {
                    gateways.any(|gateway| gateway.certificates.contains_key(&object.name.to_string()))
                }
                IngressKind::BackendTlsPolicy | IngressKind::ConfigMap => !self.0.statuses.is_empty(),
            };
            return may_be_used.then(|| invalid.unwrap_or_default());
        };
        let listeners = status.listeners.iter().enumerate();
        let listeners = listeners
            .filter_map(|(at, listener)| first_error(&format!("spec.listeners[{at}]"), &listener.conditions));
        Some(invalid.unwrap_or_else(|| {
            first_error("spec", &status.conditions).into_iter().chain(listeners).collect()
        }))
    }

    fn route_errors(&self, route: &RoutingObject) -> Option<FieldErrors> {
        let parents = &self.0.routes.get(&route.meta.key)?.parents;
        Some(parents.iter().filter_map(|parent| first_error("spec.parentRefs", &parent.conditions)).collect())
    }
}

fn first_error(field: &str, conditions: &[RouteCondition]) -> Option<FieldError> {
    // `Programmed` only follows from the other conditions.
    let mut causes = conditions.iter().filter(|condition| condition.kind != "Programmed");
    let condition =
        causes.find(|condition| CERTAIN_REASONS.iter().any(|reason| reason.is_reason_of(condition)))?;
    Some(FieldError::new(field, &condition.message))
}
