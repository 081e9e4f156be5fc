//! Resolves a Gateway with its parameters and its ListenerSets, and decides their conditions.
//!
//! Invariant: an invalid edit never stops a Gateway that runs. It is refused, and the last valid values stay in use.

use crate::conflicts::{PortClaims, mark_overlaps};
use crate::inputs::IngressKind;
use crate::listener::ResolvedListener;
use crate::objects::{Content, IngressObject};
use crate::output::{Infrastructure, ObjectStatus, TranslatedGateway};
use crate::parameters::Parameters;
use crate::reason::{ACCEPTED, Cause, INSECURE_VALIDATION, PROGRAMMED, RESOLVED_REFS, Reason, condition};
use crate::references::{ResolvedCertificates, Resolver};
use crate::spec::{AddressSpec, GatewaySpec, ListenerSpec};
use data_encoding::HEXLOWER;
use sealane_core::text::name_list;
use sealane_ingress::config::NAME_PREFIX;
use sealane_ingress::settings::IngressSettings;
use sealane_route::compile::RouteCondition;
use serde_json::Value;
use std::net::IpAddr;
use std::ops::Range;

/// The name of a Gateway's ServiceAccount, Deployment and Service: a DNS label.
///
/// Only a name with a hash contains `--`, so nobody can name a Gateway such that it gets another's identity.
#[must_use]
pub fn workload_name(gateway: &str) -> String {
    const MAX_LENGTH: usize = 63 - NAME_PREFIX.len();
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if gateway.len() <= MAX_LENGTH
        && gateway.split('-').all(|part| !part.is_empty() && part.chars().all(is_plain))
    {
        return format!("{NAME_PREFIX}{gateway}");
    }
    let hash = HEXLOWER.encode(&sealane_trust::sha256(gateway.as_bytes())[..10]);
    let start = gateway.chars().map(|c| if is_plain(c) { c } else { '-' }).take(MAX_LENGTH - hash.len() - 2);
    format!("{NAME_PREFIX}{}--{hash}", start.collect::<String>())
}

/// The default parameters of one of Sealane's classes, or why the class is not accepted.
pub(crate) type ClassDefaults<'a> = Result<Option<&'a Value>, Cause>;

/// What a Gateway is resolved from.
pub(crate) struct GatewaySource<'a> {
    pub(crate) object: &'a IngressObject,
    pub(crate) class: &'a str,
    pub(crate) defaults: ClassDefaults<'a>,
    /// The ListenerSets that name it, the oldest first.
    pub(crate) sets: Vec<&'a IngressObject>,
    /// Its last translation.
    pub(crate) previous: Option<&'a TranslatedGateway>,
}

/// How a Gateway's proxies run.
#[derive(Default)]
pub(crate) struct Workload {
    pub(crate) settings: IngressSettings,
    pub(crate) infrastructure: Infrastructure,
}

/// A Gateway or a ListenerSet, as a parent of routes.
pub(crate) struct ListenerOwner<'a> {
    pub(crate) object: &'a IngressObject,
    /// Its part of [`ResolvedGateway::listeners`].
    pub(crate) listeners: Range<usize>,
    /// Why the object's current version is refused as a whole.
    pub(crate) refusal: Option<Cause>,
}

/// A Gateway without its routes.
pub(crate) struct ResolvedGateway<'a> {
    pub(crate) object: &'a IngressObject,
    /// `None` if the Gateway may not run, or has no valid version.
    pub(crate) spec: Option<&'a GatewaySpec>,
    /// The Gateway itself, and then its ListenerSets.
    pub(crate) owners: Vec<ListenerOwner<'a>>,
    pub(crate) listeners: Vec<ResolvedListener<'a>>,
    /// `None` if the Gateway gets no new proxies.
    pub(crate) workload: Option<Workload>,
    pub(crate) client_certificate: ResolvedCertificates,
}

fn addresses(written: &[AddressSpec]) -> Result<Vec<IpAddr>, Cause> {
    let mut addresses = Vec::new();
    for (at, address) in written.iter().enumerate() {
        let refuse = |what: &str| Reason::UnsupportedAddress.because(format!("spec.addresses[{at}].{what}"));
        if !matches!(address.r#type.as_deref(), None | Some("IPAddress")) {
            return Err(refuse("type: only IPAddress is supported"));
        }
        if address.routability.as_deref().is_some_and(|routability| !routability.is_empty()) {
            return Err(refuse("routability: is not supported; set service.type in the parameters"));
        }
        if let Some(value) = address.value.as_deref().filter(|value| !value.is_empty()) {
            addresses.push(value.parse().map_err(|_| refuse("value: must be an IP address"))?);
        }
    }
    Ok(addresses)
}

fn workload(
    resolver: Resolver<'_>,
    source: &GatewaySource<'_>,
    spec: &GatewaySpec,
) -> Result<Workload, Cause> {
    let own = resolver.parameters(source.object, spec.infrastructure.parameters_ref.as_ref())?;
    let parameters = Parameters::merged([source.defaults.clone()?, own].into_iter().flatten())
        .map_err(|error| Reason::InvalidParameters.because(error))?;
    let infrastructure = Infrastructure {
        name: workload_name(&source.object.name.name),
        uid: source.object.uid.clone(),
        class: source.class.to_owned(),
        labels: spec.infrastructure.labels.clone(),
        annotations: spec.infrastructure.annotations.clone(),
        addresses: addresses(&spec.addresses)?,
        replicas: parameters.replicas.map(i32::from),
        resources: parameters.resources(),
        service_type: parameters.service.r#type,
        external_traffic_policy: parameters.service.external_traffic_policy,
        service_annotations: parameters.service.annotations,
        health_port: parameters.service.health_port,
        patch: parameters.patch,
    };
    Ok(Workload { settings: parameters.proxy, infrastructure })
}

fn namespace_refusal(resolver: Resolver<'_>, namespace: &str) -> Option<Cause> {
    if resolver.is_own_namespace(namespace) {
        return Some(
            Reason::NotAllowed
                .because("A Gateway cannot be in the agent's own namespace: move it to another one"),
        );
    }
    let message =
        || format!("Gateways are not enabled in {namespace}: add it to the chart value ingress.namespaces");
    (!resolver.is_ingress_namespace(namespace)).then(|| Reason::NotAllowed.because(message()))
}

fn spec_refusal(object: &IngressObject) -> Option<Cause> {
    object.error().map(|error| Reason::Invalid.because(error))
}

impl<'a> ResolvedGateway<'a> {
    pub(crate) fn new(resolver: Resolver<'a>, source: &GatewaySource<'a>) -> Self {
        let object = source.object;
        let mut gateway = ResolvedGateway {
            object,
            spec: None,
            owners: Vec::new(),
            listeners: Vec::new(),
            workload: None,
            client_certificate: ResolvedCertificates::default(),
        };
        let refusal = namespace_refusal(resolver, &object.name.namespace)
            .or_else(|| gateway.resolve_spec(resolver, source));
        let mut claims = PortClaims::default();
        let specs = gateway.spec.map(|spec| spec.listeners.as_slice()).unwrap_or_default();
        let listeners = gateway.add_listeners(resolver, object, specs, &mut claims);
        gateway.owners.push(ListenerOwner { object, listeners, refusal });
        for &set in &source.sets {
            let refusal = gateway.set_refusal(resolver, set);
            let specs = match resolver.last_valid_content(set.kind, &set.name) {
                Some(Content::ListenerSet { spec: Ok(spec), .. }) if refusal.is_none() => {
                    spec.listeners.as_slice()
                }
                _ => &[],
            };
            let listeners = gateway.add_listeners(resolver, set, specs, &mut claims);
            gateway.owners.push(ListenerOwner {
                object: set,
                listeners,
                refusal: refusal.or_else(|| spec_refusal(set)),
            });
        }
        mark_overlaps(&mut gateway.listeners);
        if source.previous.is_none() && gateway.listeners.iter().all(|listener| listener.config.is_none()) {
            gateway.workload = None;
        }
        gateway
    }

    /// Finds the `spec` and the parameters that are in use. Returns why the current ones are refused.
    fn resolve_spec(&mut self, resolver: Resolver<'a>, source: &GatewaySource<'a>) -> Option<Cause> {
        let mut refusal = spec_refusal(self.object);
        if let Some(Content::Gateway { spec: Ok(spec), .. }) =
            resolver.last_valid_content(IngressKind::Gateway, &self.object.name)
        {
            self.workload = match workload(resolver, source, spec) {
                Ok(workload) => Some(workload),
                Err(cause) => {
                    refusal.get_or_insert(cause);
                    source.previous.map(|previous| Workload {
                        settings: previous.config.settings.clone(),
                        infrastructure: previous.infrastructure.clone(),
                    })
                }
            };
            self.spec = Some(&**spec);
            self.client_certificate =
                resolver.certificates(self.object, spec.tls.backend.client_certificate_ref.as_slice());
        }
        refusal
    }

    fn set_refusal(&self, resolver: Resolver<'_>, set: &IngressObject) -> Option<Cause> {
        let (name, namespace) = (&self.object.name, &set.name.namespace);
        let Some(spec) = self.spec else {
            return Some(Reason::ParentNotAccepted.because(format!("Gateway {name} is not accepted")));
        };
        let allowed = &spec.allowed_listeners.namespaces;
        let is_allowed = allowed.from.is_some() && resolver.admits(self.object, allowed, namespace);
        let message =
            || format!("spec.allowedListeners of Gateway {name} does not allow the namespace {namespace}");
        (!is_allowed).then(|| Reason::NotAllowed.because(message()))
    }

    fn add_listeners(
        &mut self,
        resolver: Resolver<'_>,
        owner: &IngressObject,
        specs: &'a [ListenerSpec],
        claims: &mut PortClaims,
    ) -> Range<usize> {
        let start = self.listeners.len();
        for spec in specs {
            let mut listener = ResolvedListener::new(resolver, owner, spec);
            if let Some(validation) =
                self.spec.and_then(|gateway| gateway.tls.frontend.validation(spec.port.get()))
            {
                listener.validate_clients(resolver, self.object, validation);
            }
            self.listeners.push(listener);
        }
        claims.claim(&mut self.listeners[start..]);
        start..self.listeners.len()
    }

    /// The status of each of `owners`. `attached_routes` counts the routes of one of `listeners`.
    pub(crate) fn statuses(&self, attached_routes: impl Fn(usize) -> u32) -> Vec<ObjectStatus> {
        let status = |owner: &ListenerOwner<'_>| ObjectStatus {
            generation: owner.object.generation,
            conditions: self.owner_conditions(owner),
            listeners: owner
                .listeners
                .clone()
                .map(|at| self.listeners[at].status(attached_routes(at)))
                .collect(),
            ..ObjectStatus::default()
        };
        let mut statuses: Vec<ObjectStatus> = self.owners.iter().map(status).collect();
        statuses[0].attached_listener_sets =
            statuses[1..].iter().map(|set| u32::from(set.conditions[0].is_true)).sum();
        statuses[0].conditions.extend(self.gateway_conditions());
        statuses
    }

    /// `Accepted` and `Programmed`.
    fn owner_conditions(&self, owner: &ListenerOwner<'_>) -> Vec<RouteCondition> {
        let listeners = &self.listeners[owner.listeners.clone()];
        let is_gateway = owner.object.kind == IngressKind::Gateway;
        let failed =
            name_list(listeners.iter().filter(|l| l.failure().is_some()).map(|l| l.spec.name.as_str()));
        let invalid = (!failed.is_empty())
            .then(|| Reason::ListenersNotValid.because(format!("These listeners cannot serve: {failed}")));
        // A Gateway gets its address while it waits for a certificate, because the issuer may need that address.
        let is_usable = match is_gateway {
            true => {
                self.workload.is_some() && self.listeners.iter().any(|listener| listener.refusal.is_none())
            }
            false => listeners.iter().any(|listener| listener.failure().is_none()),
        };
        let accepted = match (&owner.refusal, &invalid) {
            (Some(refusal), _) if is_usable => refusal
                .reason
                .because(format!("{}; the last valid values stay in use", refusal.message))
                .to_false(ACCEPTED),
            (None, Some(invalid)) if is_usable => invalid.to_true(ACCEPTED),
            (refusal, invalid) => condition(ACCEPTED, refusal.as_ref().or(invalid.as_ref())),
        };
        let programmed = match (is_usable, is_gateway) {
            (true, _) => condition(PROGRAMMED, None),
            (false, true) => Reason::Invalid.because(&accepted.message).to_false(PROGRAMMED),
            (false, false) => RouteCondition { kind: PROGRAMMED, ..accepted.clone() },
        };
        vec![accepted, programmed]
    }

    /// The conditions that a ListenerSet does not have.
    fn gateway_conditions(&self) -> Vec<RouteCondition> {
        let Some(spec) = self.spec else { return Vec::new() };
        let own = self.listeners[self.owners[0].listeners.clone()].iter();
        let names = name_list(own.filter(|l| l.unresolved.is_some()).map(|l| l.spec.name.as_str()));
        let unresolved = match &self.client_certificate.error {
            Some(error) => Some(error.cause(Reason::InvalidClientCertificateRef)),
            None if names.is_empty() => None,
            None => Some(
                Reason::ListenersNotResolved
                    .because(format!("These listeners have unresolved references: {names}")),
            ),
        };
        let mut conditions = vec![condition(RESOLVED_REFS, unresolved.as_ref())];
        if spec.tls.frontend.has_insecure_fallback() {
            let message = "AllowInsecureFallback admits clients without a valid certificate";
            conditions.push(Reason::ConfigurationChanged.because(message).to_true(INSECURE_VALIDATION));
        }
        conditions
    }
}
