//! The destination of an outbound connection, and its resolution to upstream candidates.

use super::local::LocalDestination;
use super::routing::PortRouting;
use super::{ConfigSnapshot, ImportPort, OutboundPort};
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::ServiceKey;
use sealane_route::table::{Backend, InvalidBackend, Rule};
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// What an application dialled. It stays valid across config changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OutboundDestination {
    /// A port of an import.
    Import(ImportPort),
    /// The address and application port of an import's endpoint in another cluster of a flat network.
    ImportEndpoint(SocketAddr),
    /// A port of a cluster IP, or of a meshed pod, in the proxy's own cluster.
    Local(SocketAddr),
    /// A port of a local Service that the proxy itself calls as an authorizer.
    Authorizer(ServiceKey, u16),
    /// A port of a local Service that a route of this ingress names.
    IngressBackend(ServiceKey, u16),
}

impl OutboundDestination {
    /// The destination that a backend of a Gateway's route stands for; `None` if it is invalid.
    pub(crate) fn of_ingress_backend(backend: &Backend) -> Option<Self> {
        match backend {
            Backend::Import { service, port, .. } => {
                Some(Self::Import(ImportPort { service: service.clone(), port: *port }))
            }
            Backend::Local { service, address } => {
                Some(Self::IngressBackend(service.clone(), address.port()))
            }
            Backend::Invalid(_) => None,
        }
    }

    /// The port that the client dialled.
    pub(crate) fn port(&self) -> u16 {
        match self {
            Self::Import(ImportPort { port, .. })
            | Self::Authorizer(_, port)
            | Self::IngressBackend(_, port) => *port,
            Self::ImportEndpoint(address) | Self::Local(address) => address.port(),
        }
    }
}

/// The current configuration of an [`OutboundDestination`].
#[derive(Debug, Clone)]
pub(crate) struct ResolvedDestination<'a> {
    /// The service; `None` for a pod's port that no Service leads to.
    pub(crate) service: Option<&'a ServiceKey>,
    /// The protocol and the candidates. The pointer changes when the port's configuration is rebuilt.
    pub(crate) port: Arc<OutboundPort>,
    /// The session affinity.
    pub(crate) affinity: SessionAffinity,
}

/// Why a rule or a mirror has no valid backend.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackendError {
    /// The agent found the backend invalid, and sent this message.
    #[error("{0}")]
    Invalid(InvalidBackend),
    #[error("{0} is unknown to this proxy")]
    Unknown(Box<Backend>),
    #[error("the rule has no backend with a weight above 0")]
    NoWeight,
}

/// A [`BackendError`] with the name of its route.
#[derive(Debug, thiserror::Error)]
#[error("route {route}: {cause}")]
pub(crate) struct RouteBackendError {
    route: String,
    cause: BackendError,
}

impl RouteBackendError {
    /// The service that the rule names, if it does not exist.
    pub(crate) fn missing_service(&self) -> Option<&ServiceKey> {
        match &self.cause {
            BackendError::Invalid(invalid) => invalid.missing.as_ref(),
            BackendError::Unknown(backend) => backend.service(),
            BackendError::NoWeight => None,
        }
    }
}

impl ConfigSnapshot {
    /// Resolves a destination; `None` if the configuration has no route for it. It is cheap enough for every request.
    pub(crate) fn resolve(&self, destination: &OutboundDestination) -> Option<ResolvedDestination<'_>> {
        let (service, port, affinity) = match destination {
            OutboundDestination::Import(ImportPort { service, port }) => {
                let import = self.outbound.get(service)?;
                (&import.service, import.ports.get(port)?, import.affinity)
            }
            OutboundDestination::ImportEndpoint(address) => {
                let import = self.outbound.get(self.by_endpoint_address.get(address)?)?;
                (&import.service, import.by_endpoint_address.get(address)?, SessionAffinity::None)
            }
            OutboundDestination::Authorizer(service, port) => {
                let (service, authorizer) = self.authorizers.get_key_value(service)?;
                (service, authorizer.ports.get(port)?, authorizer.affinity)
            }
            OutboundDestination::IngressBackend(service, port) => {
                let (service, backend) = self.ingress.as_ref()?.backends.get_key_value(service)?;
                (service, backend.ports.get(port)?, backend.affinity)
            }
            OutboundDestination::Local(address) => return self.resolve_local(*address),
        };
        Some(ResolvedDestination { service: Some(service), port: Arc::clone(port), affinity })
    }

    /// Resolves a backend of a port's routes. It means endpoints, so its own routes do not apply. A Gateway's routes
    /// have no `routing`.
    ///
    /// # Errors
    /// Returns why the backend is invalid.
    pub(crate) fn resolve_backend<'a, 'r>(
        &self,
        routing: impl Into<Option<&'r PortRouting>>,
        backend: &'a Backend,
    ) -> Result<ResolvedDestination<'a>, BackendError> {
        let found = match backend {
            Backend::Import { service, port, cluster } => self.outbound.get(service).and_then(|import| {
                let port = import.ports.get(port)?;
                let port =
                    cluster.as_ref().map_or_else(|| Arc::clone(port), |cluster| port.of_cluster(cluster));
                Some((service, port, import.affinity))
            }),
            Backend::Local { service, address } => match routing.into() {
                Some(routing) => {
                    let local = routing.service.local_backends.get(address);
                    local.map(|(port, affinity)| (service, Arc::clone(port), *affinity))
                }
                None => self.ingress.as_ref().and_then(|ingress| {
                    let backend = ingress.backends.get(service)?;
                    Some((service, Arc::clone(backend.ports.get(&address.port())?), backend.affinity))
                }),
            },
            Backend::Invalid(reason) => return Err(BackendError::Invalid(reason.clone())),
        };
        let (service, port, affinity) =
            found.ok_or_else(|| BackendError::Unknown(Box::new(backend.clone())))?;
        Ok(ResolvedDestination { service: Some(service), port, affinity })
    }

    /// Picks and resolves a rule's backend for a uniformly random `draw`. Returns it with its index.
    ///
    /// # Errors
    /// Returns why the rule has no valid backend for this draw.
    pub(crate) fn pick_backend<'a, 'r>(
        &self,
        routing: impl Into<Option<&'r PortRouting>>,
        rule: &'a Rule<Backend>,
        draw: u32,
    ) -> Result<(usize, ResolvedDestination<'a>), RouteBackendError> {
        let at = rule.pick_backend(draw).ok_or(BackendError::NoWeight);
        let resolved = at.and_then(|at| Ok((at, self.resolve_backend(routing, &rule.backends[at].backend)?)));
        resolved.map_err(|cause| RouteBackendError { route: rule.route.clone(), cause })
    }

    /// The ports of imports that can serve calls to a destination: its own, and the backends of its routes.
    pub(crate) fn import_ports(&self, destination: &OutboundDestination) -> BTreeSet<ImportPort> {
        let resolved = self.resolve(destination);
        let routing = resolved.as_ref().and_then(|to| to.port.routing.as_deref());
        let rules =
            routing.iter().flat_map(|routing| &routing.matcher).flat_map(|matcher| &matcher.routes().rules);
        let mut ports = BTreeSet::new();
        for weighted in rules.flat_map(|rule| &rule.backends) {
            match &weighted.backend {
                Backend::Import { service, port, .. } => {
                    ports.insert(ImportPort { service: service.clone(), port: *port });
                }
                Backend::Local { service, address } if self.is_merged_backend(routing, &weighted.backend) => {
                    ports.insert(ImportPort { service: service.clone(), port: address.port() });
                }
                Backend::Local { .. } | Backend::Invalid(_) => {}
            }
        }
        if let OutboundDestination::Import(own) = destination {
            ports.insert(own.clone());
        } else if let Some(service) =
            resolved.as_ref().filter(|to| to.port.is_merged).and_then(|to| to.service)
        {
            ports.insert(ImportPort { service: service.clone(), port: destination.port() });
        }
        ports
    }

    /// Whether a backend is a port of a local Service that is merged with its import.
    pub(crate) fn is_merged_backend(&self, routing: Option<&PortRouting>, backend: &Backend) -> bool {
        self.resolve_backend(routing, backend).is_ok_and(|to| to.port.is_merged)
    }

    /// The number of the Service port that a destination is; `None` for a port of a pod.
    pub(crate) fn service_port(&self, destination: &OutboundDestination) -> Option<u16> {
        match destination {
            OutboundDestination::Import(import) => Some(import.port),
            OutboundDestination::Authorizer(_, port) | OutboundDestination::IngressBackend(_, port) => {
                Some(*port)
            }
            OutboundDestination::ImportEndpoint(_) => None,
            OutboundDestination::Local(address) => {
                matches!(**self.local.get(&address.ip())?, LocalDestination::Service(_))
                    .then(|| address.port())
            }
        }
    }

    fn resolve_local(&self, address: SocketAddr) -> Option<ResolvedDestination<'_>> {
        let mesh = self.mesh.as_ref()?;
        match &**self.local.get(&address.ip())? {
            LocalDestination::Service(local) => {
                let may_be_stale = !self.can_look_up && !mesh.refuse_unknown;
                let without_agent = local.ports_without_agent.get(&address.port()).filter(|_| may_be_stale);
                let port = Arc::clone(without_agent.or_else(|| local.ports.get(&address.port()))?);
                Some(ResolvedDestination { service: Some(&local.service), port, affinity: local.affinity })
            }
            LocalDestination::Pod(pod) if !pod.direct_ports.contains(&address.port()) => {
                let (service, port) = match pod.ports.get(&address.port()) {
                    Some((service, port)) => (Some(service), Arc::clone(port)),
                    None => (None, pod.unlisted_port(address)),
                };
                Some(ResolvedDestination { service, port, affinity: SessionAffinity::None })
            }
            LocalDestination::Pod(_)
            | LocalDestination::PortMappings(_)
            | LocalDestination::DeletedService { .. }
            | LocalDestination::FormerlyMeshedPod { .. }
            | LocalDestination::Unmeshed { .. }
            | LocalDestination::Invalid => None,
        }
    }
}

impl fmt::Display for OutboundDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OutboundDestination::Import(ImportPort { service, port })
            | OutboundDestination::Authorizer(service, port)
            | OutboundDestination::IngressBackend(service, port) => {
                write!(f, "port {port} of {service}")
            }
            OutboundDestination::ImportEndpoint(address) | OutboundDestination::Local(address) => {
                address.fmt(f)
            }
        }
    }
}
