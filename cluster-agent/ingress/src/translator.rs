//! The steps of a translation: classes, Gateways with their listeners, routes, and BackendTLSPolicies.

use crate::attachment::GatewayRoutes;
use crate::backend_tls::BackendTlsPolicies;
use crate::gateway::{ClassDefaults, GatewaySource, ResolvedGateway, Workload};
use crate::gateway_cache::GatewayCache;
use crate::inputs::{ClusterFacts, IngressKind, IngressOptions, ObjectName, RouteChanges};
use crate::objects::{Content, IngressObject, IngressObjects};
use crate::output::{ObjectStatus, TranslatedGateway, Translation, reuse};
use crate::reason::{ACCEPTED, Cause, Reason, condition};
use crate::references::Resolver;
use crate::route_cache::{ParentIndex, RouteCache, RouteContext, Scope};
use sealane_ingress::config::GatewayConfig;
use std::collections::{BTreeMap, HashMap};
use std::mem::take;
use std::sync::Arc;

/// The class that needs no object in a manifest cluster.
const DEFAULT_CLASS: &str = "sealane";

/// Translates a cluster's objects again and again. It remembers the last valid version of each, and what need not be rebuilt.
#[derive(Debug, Default)]
pub struct Translator {
    last_valid: IngressObjects,
    routes: RouteCache,
    caches: HashMap<ObjectName, GatewayCache>,
    gateways: BTreeMap<ObjectName, Arc<TranslatedGateway>>,
    statuses: BTreeMap<(IngressKind, ObjectName), Arc<ObjectStatus>>,
}

impl Translator {
    /// Translates the current objects.
    pub fn translate(
        &mut self,
        objects: &IngressObjects,
        facts: &impl ClusterFacts,
        options: &IngressOptions,
    ) -> Translation {
        self.last_valid = objects.with_last_valid(&self.last_valid);
        self.run(objects, facts, options, None)
    }

    /// Like [`Self::translate`], if nothing but these routes has changed since the last translation. It reads only the routes
    /// that share host names with them.
    pub fn translate_routes(
        &mut self,
        objects: &IngressObjects,
        facts: &impl ClusterFacts,
        options: &IngressOptions,
        changes: &RouteChanges,
    ) -> Translation {
        self.run(objects, facts, options, Some(changes))
    }

    fn run(
        &mut self,
        objects: &IngressObjects,
        facts: &dyn ClusterFacts,
        options: &IngressOptions,
        changes: Option<&RouteChanges>,
    ) -> Translation {
        let resolver = Resolver { objects, last_valid: &self.last_valid, facts, options };
        let (previous, mut caches) = (take(&mut self.gateways), take(&mut self.caches));
        let resolved = resolve_gateways(resolver, &previous);
        let parents = ParentIndex::new(&resolved);
        let policies = BackendTlsPolicies::new(resolver);
        let context = RouteContext { facts, policies: &policies, parents: &parents };
        let (scope, routes) = match changes {
            Some(changes) => self.routes.apply(changes, context),
            None => (Scope::All, self.routes.refresh_all(context)),
        };
        let mut attached: Vec<_> =
            resolved.iter().map(|gateway| GatewayRoutes::new(resolver, gateway)).collect();
        self.routes.attach(&routes, &parents, &mut attached);
        let (mut statuses, mut unprovisioned) = (class_statuses(resolver), BTreeMap::new());
        for attached in &attached {
            let (gateway, name) = (attached.gateway, &attached.gateway.object.name);
            let cache = self.caches.entry(name.clone()).or_insert(caches.remove(name).unwrap_or_default());
            cache.update(attached, &scope);
            let owners = gateway.owners.iter().map(|owner| owner.object);
            statuses.extend(owners.zip(gateway.statuses(|listener| cache.attached_routes(listener))));
            if let Some(workload) = &gateway.workload {
                self.gateways
                    .insert(name.clone(), assemble(gateway, workload, cache, &policies, previous.get(name)));
            } else if gateway.spec.is_some() {
                unprovisioned
                    .insert(name.clone(), assemble(gateway, &Workload::default(), cache, &policies, None));
            }
        }
        statuses.extend(policies.statuses(&self.gateways));
        let previous_statuses = take(&mut self.statuses);
        for (object, status) in statuses {
            let key = (object.kind, object.name.clone());
            let status = reuse(previous_statuses.get(&key), status);
            self.statuses.insert(key, status);
        }
        Translation {
            gateways: self.gateways.clone(),
            unprovisioned,
            statuses: self.statuses.clone(),
            routes: self.routes.statuses.clone(),
            external_auth: self.routes.external_auth.clone(),
        }
    }
}

impl IngressObjects {
    /// Whether a Gateway's class exists, and belongs to another controller.
    #[must_use]
    pub fn has_foreign_class(&self, gateway: &ObjectName) -> bool {
        let content = |kind, name: &ObjectName| self.get(kind, name).map(|object| &object.content);
        let Some(Content::Gateway { class, .. }) = content(IngressKind::Gateway, gateway) else {
            return false;
        };
        let class = ObjectName { namespace: String::new(), name: class.clone() };
        matches!(content(IngressKind::GatewayClass, &class), Some(Content::Class { is_ours: false, .. }))
    }

    /// The name of a Gateway's class, if no such class exists.
    #[must_use]
    pub fn missing_class(&self, gateway: &ObjectName) -> Option<&str> {
        let Content::Gateway { class, .. } = &self.get(IngressKind::Gateway, gateway)?.content else {
            return None;
        };
        let name = ObjectName { namespace: String::new(), name: class.clone() };
        self.get(IngressKind::GatewayClass, &name).is_none().then_some(class.as_str())
    }

    /// The Gateways that ask for Sealane, whether they are accepted or not.
    pub fn own_gateways(&self) -> impl Iterator<Item = &ObjectName> {
        let is_ours = move |class: &str| {
            let object = self.get(
                IngressKind::GatewayClass,
                &ObjectName { namespace: String::new(), name: class.to_owned() },
            );
            object.map_or(class == DEFAULT_CLASS, |object| {
                matches!(object.content, Content::Class { is_ours: true, .. })
            })
        };
        self.of_kind(IngressKind::Gateway)
            .filter(
                move |gateway| matches!(&gateway.content, Content::Gateway { class, .. } if is_ours(class)),
            )
            .map(|gateway| &gateway.name)
    }
}

/// `None` if the class is not Sealane's.
fn class_defaults<'a>(resolver: Resolver<'a>, class: &str) -> Option<ClassDefaults<'a>> {
    let name = ObjectName { namespace: String::new(), name: class.to_owned() };
    let Some(object) = resolver.objects.get(IngressKind::GatewayClass, &name) else {
        return (class == DEFAULT_CLASS && resolver.options.own_namespace.is_none()).then_some(Ok(None));
    };
    let Content::Class { is_ours: true, spec } = &object.content else { return None };
    Some(match spec {
        Ok(spec) => resolver.parameters(object, spec.parameters_ref.as_ref()),
        Err(error) => Err(Reason::Invalid.because(format!("GatewayClass {class} is invalid: {error}"))),
    })
}

/// A missing class may be a typo, or about to be recreated. For a Gateway of Sealane, it counts as an invalid edit.
fn missing_class_refusal(
    objects: &IngressObjects,
    gateway: &ObjectName,
    previous: Option<&TranslatedGateway>,
) -> Option<Cause> {
    let class =
        objects.missing_class(gateway).filter(|class| previous.is_some() || *class == DEFAULT_CLASS)?;
    Some(Reason::Invalid.because(format!("spec.gatewayClassName: GatewayClass {class} does not exist")))
}

fn class_statuses(resolver: Resolver<'_>) -> Vec<(&IngressObject, ObjectStatus)> {
    let mut statuses = Vec::new();
    for class in resolver.objects.of_kind(IngressKind::GatewayClass) {
        if let Some(defaults) = class_defaults(resolver, &class.name.name) {
            let conditions = vec![condition(ACCEPTED, defaults.as_ref().err())];
            statuses.push((
                &**class,
                ObjectStatus { generation: class.generation, conditions, ..ObjectStatus::default() },
            ));
        }
    }
    statuses
}

fn resolve_gateways<'a>(
    resolver: Resolver<'a>,
    previous: &'a BTreeMap<ObjectName, Arc<TranslatedGateway>>,
) -> Vec<ResolvedGateway<'a>> {
    let mut sets = HashMap::<&ObjectName, Vec<&IngressObject>>::new();
    for set in resolver.objects.oldest_first(IngressKind::ListenerSet) {
        if let Some(parent) =
            resolver.last_valid.get(set.kind, &set.name).and_then(|set| set.parent_gateway())
        {
            sets.entry(parent).or_default().push(set);
        }
    }
    let mut gateways = Vec::new();
    for object in resolver.objects.of_kind(IngressKind::Gateway) {
        let previous =
            previous.get(&object.name).map(Arc::as_ref).filter(|old| old.infrastructure.uid == object.uid);
        if let Some(Content::Gateway { class, .. }) = resolver.last_valid_content(object.kind, &object.name)
            && let Some(defaults) = class_defaults(resolver, class)
                .or_else(|| missing_class_refusal(resolver.last_valid, &object.name, previous).map(Err))
        {
            let sets = sets.remove(&object.name).unwrap_or_default();
            gateways.push(ResolvedGateway::new(
                resolver,
                &GatewaySource { object, class, defaults, sets, previous },
            ));
        }
    }
    gateways
}

fn assemble(
    gateway: &ResolvedGateway<'_>,
    workload: &Workload,
    cache: &GatewayCache,
    policies: &BackendTlsPolicies<'_>,
    previous: Option<&Arc<TranslatedGateway>>,
) -> Arc<TranslatedGateway> {
    let ResolvedGateway { listeners, client_certificate, .. } = gateway;
    let config = GatewayConfig {
        listeners: listeners
            .iter()
            .filter_map(|listener| listener.config.as_ref().or(listener.reservation.as_ref()))
            .cloned()
            .collect(),
        settings: workload.settings.clone(),
        is_missing: false,
    };
    let certificates =
        listeners.iter().flat_map(|listener| &listener.certificates).chain(&client_certificate.by_name);
    let certificates = certificates.map(|(name, certificate)| {
        let old = previous.and_then(|old| old.certificates.get(name)).filter(|old| *old == certificate);
        (name.clone(), Arc::clone(old.unwrap_or(certificate)))
    });
    let backends = cache.backends();
    let gateway = TranslatedGateway {
        config: reuse(previous.map(|old| &old.config), config),
        virtual_hosts: cache.virtual_hosts.clone(),
        certificates: certificates.collect(),
        backend_tls: policies.for_backends(&backends, client_certificate.names.first()),
        backends,
        infrastructure: workload.infrastructure.clone(),
    };
    reuse(previous, gateway)
}
