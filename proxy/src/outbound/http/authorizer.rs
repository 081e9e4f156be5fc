//! Sends a check to an external authorizer, with the pools, the load balancer and the metrics of an application's request. It passes
//! no filters, so no route can redirect it or answer it.
//!
//! The check has the identity of the pod that the policy protects. A gateway uses that pod's delegated identity, and never its own.

mod in_pod;

use super::dispatch::OutboundDispatch;
use super::selector::RequestBackend;
use super::{DelegatedClient, HttpClient};
use crate::authz::ext_authz::CheckError;
use crate::authz::ext_authz::answer::CheckAnswer;
use crate::config::snapshot::destination::OutboundDestination;
use crate::config::snapshot::{ConfigSnapshot, ImportPort, OutboundPort, UpstreamRoute};
use crate::config::workload_index::UnknownSource;
use crate::context::ProxyContext;
use crate::identity::{DelegatedCertCache, DelegatedCertError};
use crate::outbound::call::DelegatedCaller;
use crate::outbound::endpoint_watch;
use in_pod::InPodDispatch;
use sealane_core::name::{Namespace, ServiceKey};
use sealane_http::ProxyError;
use sealane_http::subrequest::Subrequest;
use sealane_route::access::{Authorizer, AuthorizerKind};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// Why an authorizer has not decided about a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthorizerError {
    #[error("the Service {0} does not exist")]
    NoService(ServiceKey),
    #[error("{0} is not imported")]
    NoImport(ServiceKey),
    #[error("{0} has no TCP port {1}")]
    NoPort(ServiceKey, u16),
    #[error("a gateway asks an authorizer of another namespace only with mTLS: mesh the pods of {0}")]
    PlaintextToOtherNamespace(ServiceKey),
    #[error("a gateway cannot reach an authorizer inside a pod: mesh that pod")]
    InOtherPod,
    #[error("the gateway cannot identify the called pod: {0}")]
    UnknownPod(#[from] UnknownSource),
    #[error("the gateway has no certificate for the called pod: {0}")]
    NoCertificate(#[from] DelegatedCertError),
    #[error("{}", .0.details())]
    Call(ProxyError),
    #[error(transparent)]
    Check(#[from] CheckError),
}

/// Asks authorizers on behalf of the pod that a policy protects.
///
/// If an imported authorizer is also a route's backend, or local pods call it through the gateway, a gateway uses only its endpoints
/// behind the gateways of other clusters.
#[derive(Clone, Copy)]
pub(crate) struct AuthorizerClient<'a> {
    pub(crate) context: &'a Arc<ProxyContext>,
    pub(crate) application: SocketAddr,
    /// The namespace of the called service, if there is one.
    pub(crate) namespace: Option<&'a Namespace>,
}

impl AuthorizerClient<'_> {
    pub(crate) async fn check(
        self,
        authorizer: Arc<Authorizer>,
        request: Subrequest,
    ) -> Result<CheckAnswer, AuthorizerError> {
        let (context, service, deadline) =
            (self.context, authorizer.service.clone(), Instant::now() + authorizer.timeout);
        if authorizer.kind == AuthorizerKind::Pod {
            // Only an east-west gateway has no workload's identity, and its loopback is not the protected pod's.
            context.identity.current().spiffe_id.caller().ok_or(AuthorizerError::InOtherPod)?;
            let mut dispatch = InPodDispatch::new(context, authorizer.port);
            let response = Box::pin(request.send(context.http_limits, deadline, &mut dispatch)).await;
            return Ok(CheckAnswer::decode(&authorizer, &response.map_err(AuthorizerError::Call)?)?);
        }
        if authorizer.kind == AuthorizerKind::ServiceImport {
            let (destination, _) = resolve(&context.current.load(), &authorizer)?;
            // The watch outlives the check. If the wait uses up the time, the call fails with its own timeout.
            let _ = Box::pin(timeout_at(deadline, endpoint_watch::acquire(context, &destination))).await;
        }
        // The check uses exactly the endpoints for which a gateway has chosen its identity.
        let (destination, backend) = resolve(&context.current.load(), &authorizer)?;
        let delegated = match &context.delegated_certs {
            Some(certs) => Box::pin(self.delegate(certs, &service, &backend.port, deadline)).await?,
            None => None,
        };
        let client = HttpClient {
            delegated,
            ..HttpClient::new(context, self.application, Some(&destination), service)
        };
        let mut dispatch = OutboundDispatch::new(&client);
        dispatch.snapshot = None;
        dispatch
            .selector
            .set_backend(client.context.delegated_certs.as_ref().map(|_| backend), Default::default());
        let response =
            request.send(client.limits(), deadline, &mut dispatch).await.map_err(AuthorizerError::Call)?;
        Ok(CheckAnswer::decode(&authorizer, &response)?)
    }

    /// The identity with which a gateway asks; `None` if all endpoints are called in plaintext.
    async fn delegate(
        self,
        certs: &Arc<DelegatedCertCache>,
        service: &ServiceKey,
        port: &OutboundPort,
        deadline: Instant,
    ) -> Result<Option<Arc<DelegatedClient>>, AuthorizerError> {
        let (config, address) = (&self.context.current, self.application.ip());
        let plaintext =
            port.choices.iter().filter(|choice| matches!(choice.via, UpstreamRoute::Plaintext(_))).count();
        // Pods and NetworkPolicies trust what comes from a gateway, so one tenant could send requests to another's pods.
        if plaintext > 0 && self.namespace != Some(&service.namespace) {
            return Err(AuthorizerError::PlaintextToOtherNamespace(service.clone()));
        }
        if plaintext == port.choices.len() {
            return Ok(None);
        }
        let owner = config.origins.lookup(address)?;
        // A Service can list the address of another namespace's pod, and must not gain that pod's identity.
        let workload = owner.workload.clone().filter(|workload| Some(&workload.namespace) == self.namespace);
        let workload = workload.ok_or(UnknownSource::NoPod)?;
        let identity =
            timeout_at(deadline, certs.get(&workload)).await.unwrap_or(Err(DelegatedCertError::Timeout))?;
        let caller = DelegatedCaller { identity, source: Some(address), revoked: owner.revoked.clone() };
        Ok(Some(Arc::new(DelegatedClient { caller, workload, certs: Arc::clone(certs) })))
    }
}

fn resolve(
    snapshot: &ConfigSnapshot,
    authorizer: &Authorizer,
) -> Result<(OutboundDestination, RequestBackend), AuthorizerError> {
    let (service, port) = (authorizer.service.clone(), authorizer.port);
    let destination = match authorizer.kind == AuthorizerKind::ServiceImport {
        true if snapshot.outbound.contains_key(&service) => {
            OutboundDestination::Import(ImportPort { service, port })
        }
        true => return Err(AuthorizerError::NoImport(service)),
        false if snapshot.authorizers.contains_key(&service) => {
            OutboundDestination::Authorizer(service, port)
        }
        false => return Err(AuthorizerError::NoService(service)),
    };
    let resolved = snapshot
        .resolve(&destination)
        .and_then(RequestBackend::new)
        .ok_or_else(|| AuthorizerError::NoPort(authorizer.service.clone(), port))?;
    Ok((destination, resolved))
}
