//! Resolves the port of a test call, and chooses its backend if there is no request to route.

use crate::config::app_protocol::RequestProtocol;
use crate::config::snapshot::destination::{OutboundDestination, RouteBackendError};
use crate::config::snapshot::{ConfigSnapshot, ImportPort, OutboundPort};
use crate::grpc_health;
use crate::outbound::call::client_draw;
use crate::outbound::http::test_client::PresetBackend;
use crate::outbound::inspection::Inspection;
use sealane_core::model::service::SessionAffinity;
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::net::sni::CLUSTERSET_SUFFIX;
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::RouteMatcher;
use sealane_route::matches::DescribedRequest;
use std::sync::Arc;

/// The target of a test call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TestCallRequest {
    /// The imported service to call.
    pub(crate) service: ServiceKey,
    /// The port; optional if the import has only one.
    pub(crate) port: Option<u16>,
    /// The exporting cluster to call, whatever the routes and the TrafficPolicy say.
    pub(crate) cluster: Option<ClusterName>,
    /// The path of an HTTP GET; `None` sends no data.
    pub(crate) http_path: Option<String>,
}

/// Why a test call has no candidates.
#[derive(Debug, thiserror::Error)]
pub(super) enum TestTargetError<'a> {
    #[error(
        "{0} has no port at this gateway: `sealane explain` shows why, and whether pods without a proxy need one"
    )]
    NoGatewayPort(&'a ServiceKey),
    #[error("the cluster does not import {0}: `sealane explain` shows why")]
    NotImported(&'a ServiceKey),
    #[error("{service} has no port {port}; its ports are {}. Call one of them, or declare the port in the Service", join_ports(.ports))]
    UnknownPort { service: &'a ServiceKey, port: u16, ports: Vec<u16> },
    #[error("{0} has no TCP port: declare each port that clients use in the Service")]
    NoTcpPort(&'a ServiceKey),
    #[error("{service} has the ports {}: specify which one to call", join_ports(.ports))]
    AmbiguousPort { service: &'a ServiceKey, ports: Vec<u16> },
    #[error("callers have no way to {service} in {cluster}: `sealane explain` shows why")]
    NoCandidate { service: &'a ServiceKey, cluster: &'a ClusterName },
}

fn join_ports(ports: &[u16]) -> String {
    ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The port of an import that a test call dials.
pub(super) struct TestTarget<'a> {
    pub(super) request: &'a TestCallRequest,
    pub(super) destination: OutboundDestination,
    /// With a chosen cluster, the port has only that cluster's candidates, and no routing.
    pub(super) port: Arc<OutboundPort>,
    number: u16,
    affinity: SessionAffinity,
    protocol: RequestProtocol,
}

impl<'a> TestTarget<'a> {
    pub(super) fn resolve(
        snapshot: &ConfigSnapshot,
        request: &'a TestCallRequest,
        by_gateway: bool,
    ) -> Result<Self, TestTargetError<'a>> {
        let TestCallRequest { service, port, cluster, .. } = request;
        let outbound = snapshot.outbound.get(service).ok_or(match by_gateway {
            true => TestTargetError::NoGatewayPort(service),
            false => TestTargetError::NotImported(service),
        })?;
        let ports: Vec<u16> = outbound.ports.keys().copied().collect();
        let port = match (port, &ports[..]) {
            (_, []) => return Err(TestTargetError::NoTcpPort(service)),
            (Some(port), _) | (None, [port]) => *port,
            (None, _) => return Err(TestTargetError::AmbiguousPort { service, ports }),
        };
        let import_port =
            outbound.ports.get(&port).ok_or(TestTargetError::UnknownPort { service, port, ports })?;
        let destination = OutboundDestination::Import(ImportPort { service: service.clone(), port });
        let mut target = TestTarget {
            request,
            destination,
            port: Arc::clone(import_port),
            number: port,
            affinity: outbound.affinity,
            protocol: import_port.request_protocol,
        };
        if target.matcher().is_some_and(|matcher| matcher.routes().kind == ObjectKind::GrpcRoute) {
            target.protocol = RequestProtocol::Grpc;
        }
        if let Some(cluster) = cluster {
            target.port = import_port.of_cluster(cluster);
            if target.port.choices.is_empty() {
                return Err(TestTargetError::NoCandidate { service, cluster });
            }
        }
        Ok(target)
    }

    pub(super) fn protocol(&self) -> RequestProtocol {
        self.protocol
    }

    fn host(&self) -> String {
        format!("{}.{}{CLUSTERSET_SUFFIX}", self.request.service.name, self.request.service.namespace)
    }

    pub(super) fn authority(&self) -> String {
        if self.number == 80 { self.host() } else { format!("{}:{}", self.host(), self.number) }
    }

    fn is_http(&self) -> bool {
        Inspection::of(&self.port) == Inspection::Http
    }

    /// The routes that apply. Bytes that are not parsed pass an HTTP route.
    pub(super) fn matcher(&self) -> Option<&Arc<RouteMatcher>> {
        let matcher = self.port.routing.as_ref()?.matcher.as_ref();
        matcher.filter(|matcher| self.is_http() || !matcher.routes().kind.is_http())
    }

    /// The position of the rule for a call of which only the service's name is known.
    fn default_rule(&self, matcher: &RouteMatcher) -> Option<usize> {
        if !matcher.routes().kind.is_http() {
            let rule = matcher.find_for_connection(Some(&self.host()))?;
            return matcher.routes().rules.iter().position(|other| std::ptr::eq(other, rule));
        }
        let mut request = DescribedRequest {
            method: "GET".to_owned(),
            target: "/".to_owned(),
            headers: vec![("host".to_owned(), self.authority())],
        };
        if self.protocol == RequestProtocol::Grpc {
            (request.method, request.target) = ("POST".to_owned(), grpc_health::CHECK_PATH.to_owned());
            request.headers.push(("content-type".to_owned(), "application/grpc".to_owned()));
        }
        matcher.find(&request).map(|matched| matched.position)
    }

    /// `None` if the route filter decides, as for any request. Otherwise the backend of the default rule, or of the first rule
    /// that has backends: callers are not at fault if no rule expects `GET /` or a health check.
    pub(super) fn preset_backend(
        &self,
        snapshot: &ConfigSnapshot,
        address_hash: u64,
    ) -> Result<Option<PresetBackend>, RouteBackendError> {
        let (routing, matcher) = (self.port.routing.as_ref(), self.matcher());
        let default_rule = matcher.and_then(|matcher| self.default_rule(matcher));
        let is_unmatched_health_check =
            self.protocol == RequestProtocol::Grpc && matcher.is_some() && default_rule.is_none();
        let has_request = self.is_http() && self.request.http_path.is_some();
        if has_request && self.request.cluster.is_none() && !is_unmatched_health_check {
            return Ok(None);
        }
        let mut preset = PresetBackend {
            rule: None,
            service: self.request.service.clone(),
            port: Arc::clone(&self.port),
            affinity: self.affinity,
            policy_hash: routing
                .is_some_and(|routing| routing.has_address_affinity())
                .then_some(address_hash),
        };
        if let Some((routing, matcher)) = routing.zip(matcher)
            && let rules = &matcher.routes().rules
            && let Some(at) =
                default_rule.into_iter().chain(0..rules.len()).find(|at| !rules[*at].backends.is_empty())
        {
            let (_, backend) = snapshot.pick_backend(
                &**routing,
                &rules[at],
                client_draw(preset.policy_hash, crate::config::snapshot::DrawPurpose::Backend),
            )?;
            preset.rule = Some((Arc::clone(matcher), at));
            preset.service = backend.service.cloned().unwrap_or(preset.service);
            (preset.port, preset.affinity) = (backend.port, backend.affinity);
        }
        Ok(Some(preset))
    }
}
