//! Checks one listener, and resolves its certificates. A fault affects only this listener.

use crate::inputs::IngressKind;
use crate::label_selector::LabelSelector;
use crate::objects::IngressObject;
use crate::output::{Certificate, ListenerStatus};
use crate::reason::{
    ACCEPTED, CONFLICTED, Cause, OVERLAPPING_TLS, PROGRAMMED, RESOLVED_REFS, Reason, condition,
};
use crate::references::Resolver;
use crate::spec::{FromNamespaces, FrontendValidation, ListenerSpec, RouteGroupKind, TlsMode};
use sealane_core::net::ports::SIDECAR_ADMIN_PORT;
use sealane_ingress::config::{ClientValidation, HEALTH_PORT, Listener, ListenerProtocol};
use sealane_ingress::hostname::HostPattern;
use sealane_route::kind::ObjectKind;
use sealane_route::object::GATEWAY_GROUP;
use sealane_route::validation::{SpecError, ensure};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The health port and the admin port of a Gateway's pods on Kubernetes.
const RESERVED_PORTS: [u16; 2] = [HEALTH_PORT, SIDECAR_ADMIN_PORT];

/// A listener of a Gateway or a ListenerSet.
pub(crate) struct ResolvedListener<'a> {
    pub(crate) spec: &'a ListenerSpec,
    /// What proxies get; `None` if the listener is invalid, or has lost a conflict.
    pub(crate) config: Option<Listener>,
    /// What proxies get of a refused listener, so that no other one gets its requests. It has no certificates and no routes.
    pub(crate) reservation: Option<Listener>,
    pub(crate) certificates: BTreeMap<String, Arc<Certificate>>,
    pub(crate) kinds: Vec<ObjectKind>,
    /// Why `Accepted` is false.
    pub(crate) refusal: Option<Cause>,
    /// Why `ResolvedRefs` is false.
    pub(crate) unresolved: Option<Cause>,
    /// Why an accepted listener cannot serve.
    unusable: Option<Cause>,
    /// Whether another TLS listener of the port matches some of the same names.
    pub(crate) is_overlapping: bool,
}

fn protocol(spec: &ListenerSpec) -> Result<ListenerProtocol, Cause> {
    match (spec.protocol.as_str(), spec.tls.as_ref().and_then(|tls| tls.mode)) {
        ("HTTP", _) => Ok(ListenerProtocol::Http),
        ("HTTPS", _) => Ok(ListenerProtocol::Https),
        ("TLS", Some(TlsMode::Passthrough)) => Ok(ListenerProtocol::TlsPassthrough),
        ("TLS", _) => Ok(ListenerProtocol::TlsTerminate),
        ("TCP", _) => Ok(ListenerProtocol::Tcp),
        (other, _) => Err(Reason::UnsupportedProtocol
            .because(format!("protocol: {other:?} is not HTTP, HTTPS, TLS or TCP"))),
    }
}

/// Checks that the fields fit the protocol.
fn check_fields(spec: &ListenerSpec, protocol: ListenerProtocol) -> Result<(), SpecError> {
    ensure(spec.filters.is_none(), "filters", "is not supported: put the filters in the routes")?;
    if let Some(tls) = &spec.tls {
        let is_plaintext = matches!(protocol, ListenerProtocol::Http | ListenerProtocol::Tcp);
        ensure(!is_plaintext, "tls", "needs the protocol HTTPS or TLS")?;
        let is_mode = protocol != ListenerProtocol::Https || tls.mode != Some(TlsMode::Passthrough);
        ensure(is_mode, "tls.mode", "Passthrough needs the protocol TLS")?;
        ensure(tls.options.is_empty(), "tls.options", "is not supported")?;
    }
    let has_certificates = spec.tls.as_ref().is_some_and(|tls| !tls.certificate_refs.is_empty());
    ensure(
        has_certificates || !protocol.terminates_tls(),
        "tls.certificateRefs",
        "is required to terminate TLS",
    )?;
    let namespaces = &spec.allowed_routes.namespaces;
    ensure(
        namespaces.from != Some(FromNamespaces::Selector)
            || namespaces.selector.as_ref().is_some_and(LabelSelector::is_valid),
        "allowedRoutes.namespaces.selector",
        "must be a valid label selector",
    )
}

fn hostname(spec: &ListenerSpec, protocol: ListenerProtocol) -> Result<HostPattern, SpecError> {
    let Some(hostname) = &spec.hostname else { return Ok(HostPattern::ANY) };
    ensure(protocol != ListenerProtocol::Tcp, "hostname", "is not allowed for the protocol TCP")?;
    HostPattern::parse(hostname).map_err(|error| SpecError::new("hostname", error))
}

impl<'a> ResolvedListener<'a> {
    pub(crate) fn new(resolver: Resolver<'_>, owner: &IngressObject, spec: &'a ListenerSpec) -> Self {
        let mut listener = ResolvedListener {
            spec,
            config: None,
            reservation: None,
            certificates: BTreeMap::new(),
            kinds: Vec::new(),
            refusal: None,
            unresolved: None,
            unusable: None,
            is_overlapping: false,
        };
        if let Err(cause) = listener.resolve(resolver, owner) {
            listener.refuse(cause);
        }
        listener
    }

    fn resolve(&mut self, resolver: Resolver<'_>, owner: &IngressObject) -> Result<(), Cause> {
        let (spec, port) = (self.spec, self.spec.port.get());
        let protocol = protocol(spec)?;
        self.select_kinds(protocol);
        let hostname = hostname(spec, protocol).map_err(|error| Reason::UnsupportedValue.because(error))?;
        if resolver.options.own_namespace.is_some() && RESERVED_PORTS.contains(&port) {
            return Err(Reason::PortUnavailable.because(format!("port: the proxy itself uses {port}")));
        }
        let name = match owner.kind {
            IngressKind::ListenerSet => format!("{}/{}", owner.name, spec.name),
            _ => spec.name.clone(),
        };
        let config = self.config.insert(Listener {
            name,
            port,
            protocol,
            hostname,
            certificates: Vec::new(),
            client_validation: None,
        });
        check_fields(spec, protocol).map_err(|error| Reason::UnsupportedValue.because(error))?;
        if let Some(tls) = spec.tls.as_ref().filter(|_| protocol.terminates_tls()) {
            let resolved = resolver.certificates(owner, &tls.certificate_refs);
            if let Some(error) = resolved.error {
                if resolved.by_name.values().all(|certificate| **certificate == Certificate::Invalid) {
                    self.unusable = Some(Reason::Invalid.because(&error));
                }
                self.unresolved = Some(error.cause(Reason::InvalidCertificateRef));
            }
            (config.certificates, self.certificates) = (resolved.names, resolved.by_name);
        }
        Ok(())
    }

    fn select_kinds(&mut self, protocol: ListenerProtocol) {
        self.kinds = match protocol {
            ListenerProtocol::Http | ListenerProtocol::Https => {
                vec![ObjectKind::HttpRoute, ObjectKind::GrpcRoute]
            }
            ListenerProtocol::TlsPassthrough | ListenerProtocol::TlsTerminate => vec![ObjectKind::TlsRoute],
            ListenerProtocol::Tcp => vec![ObjectKind::TcpRoute],
        };
        let spec = self.spec;
        let listed = &spec.allowed_routes.kinds;
        let names = |entry: &RouteGroupKind, kind: &ObjectKind| {
            entry.kind == kind.as_str() && matches!(entry.group.as_deref(), None | Some(GATEWAY_GROUP))
        };
        self.kinds.retain(|kind| listed.is_empty() || listed.iter().any(|entry| names(entry, kind)));
        if let Some(entry) = listed.iter().find(|entry| !self.kinds.iter().any(|kind| names(entry, kind))) {
            let message =
                format!("allowedRoutes.kinds: the protocol {} does not take {:?}", spec.protocol, entry.kind);
            self.unusable = self.kinds.is_empty().then(|| Reason::Invalid.because(&message));
            self.unresolved = Some(Reason::InvalidRouteKinds.because(message));
        }
    }

    /// Applies the Gateway's `tls.frontend`. Without a valid root, the listener keeps its host name and refuses all handshakes.
    pub(crate) fn validate_clients(
        &mut self,
        resolver: Resolver<'_>,
        gateway: &IngressObject,
        validation: &FrontendValidation,
    ) {
        let Some(config) = self.config.as_mut().filter(|config| config.protocol.terminates_tls()) else {
            return;
        };
        let roots =
            resolver.roots(gateway, &validation.ca_certificate_refs, Reason::InvalidCaCertificateKind);
        if roots.pem.is_empty() {
            let message =
                roots.failure.as_ref().map_or("caCertificateRefs is empty", |cause| cause.message.as_str());
            self.refusal = Some(Reason::NoValidCaCertificate.because(message));
            config.certificates.clear();
            self.certificates.clear();
        }
        config.client_validation =
            Some(ClientValidation { roots: roots.pem, is_optional: validation.is_optional() });
        self.unresolved = roots.failure.or(self.unresolved.take());
    }

    pub(crate) fn refuse(&mut self, cause: Cause) {
        self.reservation = self.config.take().map(|config| Listener { certificates: Vec::new(), ..config });
        self.refusal = Some(cause);
        self.certificates.clear();
    }

    /// Why `Programmed` is false.
    pub(crate) fn failure(&self) -> Option<&Cause> {
        self.refusal.as_ref().or(self.unusable.as_ref())
    }

    pub(crate) fn status(&self, attached_routes: u32) -> ListenerStatus {
        let mut conditions = vec![
            condition(ACCEPTED, self.refusal.as_ref()),
            condition(RESOLVED_REFS, self.unresolved.as_ref()),
            condition(PROGRAMMED, self.failure()),
        ];
        let is_conflict =
            |cause: &&Cause| matches!(cause.reason, Reason::HostnameConflict | Reason::ProtocolConflict);
        conditions.extend(self.refusal.as_ref().filter(is_conflict).map(|cause| cause.to_true(CONFLICTED)));
        if self.is_overlapping {
            let message = "Another listener of this port matches some of the same names. The more specific one serves them";
            conditions.push(Reason::OverlappingHostnames.because(message).to_true(OVERLAPPING_TLS));
        }
        ListenerStatus {
            name: self.spec.name.clone(),
            supported_kinds: self.kinds.clone(),
            attached_routes,
            has_only_invalid_secrets: !self.certificates.is_empty()
                && self.certificates.values().all(|certificate| **certificate == Certificate::Invalid),
            conditions,
        }
    }
}
