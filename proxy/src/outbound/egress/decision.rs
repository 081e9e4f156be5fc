//! Completes the decisions of the pod's [`EgressTable`] with what only DNS and the agent know.
//!
//! Invariant: a name that the client claims leads only to that name's own addresses, or to its exit.

use super::fallback::UsedFallbacks;
use crate::context::ProxyContext;
use crate::dns::ResolveError;
use crate::outbound::capture::{CaptureTarget, capture_target, local_target};
use crate::outbound::exit::ExitTarget;
use crate::outbound::passthrough::UnroutedReason;
use futures::StreamExt;
use sealane_core::name::ServiceKey;
use sealane_route::egress::{
    ClaimLookup, ClaimSource, EgressDenial, EgressDestination, EgressPath, EgressTable, HostBinding,
    HostName, Via, is_host_local,
};
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The most addresses of a name that one connection tries.
pub(super) const MAX_ADDRESSES: usize = 8;
/// How many hosts of `protocol: TCP` rules one connection resolves at a time, and for how long in total.
const MAX_CONCURRENT_QUERIES: usize = 16;
const TCP_HOSTS_TIMEOUT: Duration = Duration::from_secs(5);

/// The destination of a connection or a request.
#[derive(Debug, Clone)]
pub(crate) struct EgressCall {
    pub(crate) dialled: SocketAddr,
    /// The TLS server name or the `Host`, or the target of the ExternalName Service that it names.
    pub(crate) claimed_name: Option<HostName>,
    /// Of an ExternalName Service's own name and its target, the one that is not `claimed_name`.
    pub(super) other_name: Option<HostName>,
    pub(super) source: ClaimSource,
    /// Whether the server's first bytes have shown a protocol of [`ClaimSource::Opaque`].
    pub(super) is_opaque: bool,
    pub(super) lookup: ClaimLookup,
    /// The names of the dialled address. An open connection keeps them after DNS has changed.
    pub(super) dns_names: Vec<HostName>,
    pub(super) fallbacks: UsedFallbacks,
}

/// Where an allowed connection goes.
#[derive(Debug, Clone)]
pub(crate) enum OutsideRoute {
    /// To the first of these addresses that accepts. There is at least one.
    Direct(Vec<SocketAddr>),
    Exit {
        via: Via,
        target: ExitTarget,
    },
}

/// Why an outside destination has no route.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EgressError {
    #[error("{destination} is not allowed by {policies}")]
    Denied { destination: String, policies: String },
    #[error(
        "{destination} is not allowed by {policies}: the rule for {name} needs a TLS server name, or a Host header with a relative URL. Use protocol: TCP for other clients"
    )]
    DeniedWithoutName { destination: SocketAddr, policies: String, name: HostName },
    #[error(
        "{destination} is not allowed by {policies}: the client may hide the name {name} by Encrypted Client Hello (ECH). Use protocol: TCP in its rule"
    )]
    DeniedWithEch { destination: String, policies: String, name: HostName },
    #[error(
        "{name} resolves to {address}, a loopback, link-local or cluster address that is not in the addresses of {policies}"
    )]
    InternalAddress { name: HostName, address: IpAddr, policies: String },
    #[error(
        "the EgressPolicies need the name of the host, but the client sent no TLS ClientHello or HTTP request"
    )]
    NoName,
    #[error("cannot resolve {name}: {cause}")]
    Unresolved { name: HostName, cause: ResolveError },
    #[error("{0} has no address that may be dialled directly")]
    NoAddress(HostName),
    #[error("no cluster in via.clusters exports port {port} of the exit {service} to this cluster")]
    NoExit { service: ServiceKey, port: u16 },
}

impl EgressError {
    /// Whether the policies refuse the destination. Otherwise they allow it, but it cannot be reached.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::Denied { .. }
                | Self::DeniedWithoutName { .. }
                | Self::DeniedWithEch { .. }
                | Self::InternalAddress { .. }
                | Self::NoName
        )
    }
}

impl OutsideRoute {
    pub(super) fn exit(&self) -> Option<&Via> {
        match self {
            OutsideRoute::Direct(_) => None,
            OutsideRoute::Exit { via, .. } => Some(via),
        }
    }
}

impl fmt::Display for EgressCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.claimed_name {
            Some(name) => write!(f, "{name}:{}", self.dialled.port()),
            None => write!(f, "{}", self.dialled),
        }
    }
}

impl EgressCall {
    pub(crate) fn new(context: &ProxyContext, dialled: SocketAddr) -> Self {
        let dns_names =
            if is_host_local(dialled.ip()) { Vec::new() } else { context.resolver.names_of(dialled.ip()) };
        EgressCall {
            dialled,
            claimed_name: None,
            other_name: None,
            source: ClaimSource::Tls,
            is_opaque: false,
            lookup: ClaimLookup::Skipped,
            dns_names,
            fallbacks: UsedFallbacks::default(),
        }
    }

    pub(crate) fn destination(&self) -> EgressDestination<'_> {
        EgressDestination {
            address: Some(self.dialled.ip()),
            port: self.dialled.port(),
            claimed_name: self.claimed_name.as_ref(),
            dns_names: &self.dns_names,
        }
    }

    /// Asks DNS which hosts of the port's `protocol: TCP` rules have the dialled address, unless each layer knows one that
    /// has. A wildcard cannot be resolved, so the matching CNAME targets in the address's answers are always checked.
    pub(crate) async fn resolve_tcp_hosts(&mut self, context: &ProxyContext) {
        let (snapshot, address, port) = (context.current.load(), self.dialled.ip(), self.dialled.port());
        if is_host_local(address) || snapshot.egress.tcp_hosts(port).next().is_none() {
            return;
        }
        let mut hosts: BTreeSet<_> = context.resolver.cnames_of(address).into_iter().collect();
        hosts.retain(|name| snapshot.egress.is_tcp_host(name, port));
        if snapshot.egress.lacks_tcp_host(&self.dns_names, port) {
            hosts.extend(snapshot.egress.tcp_hosts(port).filter_map(|host| HostName::parse(host.as_str())));
        }
        hosts.retain(|name| !self.dns_names.contains(name));
        if hosts.is_empty() {
            return;
        }
        let search = async {
            let check =
                |host: HostName| async move { has_address(context, &host, address).await.then_some(host) };
            let mut results =
                futures::stream::iter(hosts).map(check).buffer_unordered(MAX_CONCURRENT_QUERIES);
            while let Some(found) = results.next().await {
                self.dns_names.extend(found);
            }
        };
        // A host that is not resolved in time allows nothing.
        let _ = Box::pin(timeout(TCP_HOSTS_TIMEOUT, search)).await;
    }

    /// Whether the connection may go to the dialled address, whatever the client sends.
    pub(crate) async fn keeps_destination(&mut self, context: &ProxyContext) -> bool {
        self.resolve_tcp_hosts(context).await;
        let (snapshot, destination) = (context.current.load(), self.destination());
        !snapshot.egress.needs_name(&destination)
            && snapshot.egress.decide(&destination).path == Ok(EgressPath::Dialled)
    }

    /// Decides by the policies that are current when it returns.
    pub(crate) async fn route(&self, context: &ProxyContext) -> Result<OutsideRoute, EgressError> {
        loop {
            let table = Arc::clone(&context.current.load().egress);
            let route = match table.decide(&self.destination()).path {
                Err(denial) => Err(self.explain_denial(&table, denial)),
                Ok(EgressPath::Dialled) => Ok(OutsideRoute::Direct(vec![self.dialled])),
                Ok(EgressPath::Resolved) => Box::pin(self.route_by_name(context, &table)).await,
                Ok(EgressPath::Via(via)) => Box::pin(self.route_to_exit(context, &table, via)).await,
            };
            if Arc::ptr_eq(&table, &context.current.load().egress) {
                return route;
            }
        }
    }

    /// Whether an open connection through `exit` may stay after a change of the policies. It stays if its claimed name is allowed
    /// but cannot be resolved. After a fallback, both the dialled and the reached address must be allowed.
    pub(super) async fn is_still_allowed(&mut self, context: &ProxyContext, exit: Option<&Via>) -> bool {
        for reached in self.fallbacks.addresses() {
            let (claimed_name, other_name) = (self.claimed_name.clone(), self.other_name.clone());
            let mut call = EgressCall { claimed_name, other_name, ..EgressCall::new(context, reached) };
            if !call.is_dialled_allowed(context, exit).await {
                return false;
            }
        }
        self.is_dialled_allowed(context, exit).await
    }

    async fn is_dialled_allowed(&mut self, context: &ProxyContext, exit: Option<&Via>) -> bool {
        self.resolve_tcp_hosts(context).await;
        self.choose_name(&context.current.load().egress);
        match self.route(context).await {
            Ok(OutsideRoute::Direct(_)) => true,
            Ok(OutsideRoute::Exit { via, .. }) => exit.is_some_and(|used| {
                used.service == via.service
                    && used.clusters.iter().all(|cluster| via.clusters.contains(cluster))
            }),
            Err(error) => !error.is_refusal(),
        }
    }

    /// Says so if the client has not shown a name of the dialled address with which it would have been allowed.
    fn explain_denial(&self, table: &EgressTable, denial: EgressDenial<'_>) -> EgressError {
        let allowed_name = self.dns_names.iter().find(|&name| {
            let named = EgressDestination { claimed_name: Some(name), ..self.destination() };
            table.decide(&named).path.is_ok()
        });
        let (Some(name), policies) = (allowed_name.cloned(), denial.to_string()) else {
            return self.denied(denial);
        };
        match self.destination().binding() {
            HostBinding::Resolved(_) => {
                EgressError::DeniedWithoutName { destination: self.dialled, policies, name }
            }
            HostBinding::Unverified(_) | HostBinding::Claimed(_)
                if self.source == ClaimSource::TlsWithEch =>
            {
                EgressError::DeniedWithEch { destination: self.to_string(), policies, name }
            }
            _ => self.denied(denial),
        }
    }

    fn denied(&self, denial: EgressDenial<'_>) -> EgressError {
        EgressError::Denied { destination: self.to_string(), policies: denial.to_string() }
    }

    async fn route_by_name(
        &self,
        context: &ProxyContext,
        table: &EgressTable,
    ) -> Result<OutsideRoute, EgressError> {
        let (name, dialled) = (self.claimed_name.as_ref().ok_or(EgressError::NoName)?, self.dialled);
        let may_keep = !is_host_local(dialled.ip());
        let is_bound = self.destination().binding() == HostBinding::Claimed(name);
        if is_bound || may_keep && context.resolver.is_known(name, dialled.ip()) {
            return Ok(OutsideRoute::Direct(vec![dialled]));
        }
        let resolved = context.resolver.resolve(name).await;
        let mut addresses =
            resolved.map_err(|cause| EgressError::Unresolved { name: name.clone(), cause })?.to_vec();
        if may_keep && addresses.contains(&dialled.ip()) {
            return Ok(OutsideRoute::Direct(vec![dialled]));
        }
        addresses.sort_by_key(|address| address.is_ipv4() != dialled.is_ipv4());
        let (mut allowed, mut error) = (Vec::new(), EgressError::NoAddress(name.clone()));
        for address in addresses.into_iter().take(MAX_ADDRESSES) {
            let to = SocketAddr::new(address.to_canonical(), dialled.port());
            let call = EgressCall { claimed_name: Some(name.clone()), ..EgressCall::new(context, to) };
            match (table.decide(&call.destination()).path, table.address_denial(to)) {
                (Err(denial), _) => error = call.denied(denial),
                (Ok(EgressPath::Via(_)), _) => {}
                (Ok(_), Some(denial)) if !is_outside(context, to).await => {
                    error = EgressError::InternalAddress {
                        name: name.clone(),
                        address,
                        policies: denial.to_string(),
                    };
                }
                (Ok(_), _) => allowed.push(to),
            }
        }
        if allowed.is_empty() { Err(error) } else { Ok(OutsideRoute::Direct(allowed)) }
    }

    async fn route_to_exit(
        &self,
        context: &ProxyContext,
        table: &EgressTable,
        via: &Via,
    ) -> Result<OutsideRoute, EgressError> {
        let (host, port) = (self.exit_host(table, via).ok_or(EgressError::NoName)?, self.dialled.port());
        // A layer that allows only the dialled address must not open the exit to another host.
        let by_name = EgressDestination {
            address: None,
            port,
            claimed_name: Some(host),
            dns_names: std::slice::from_ref(host),
        };
        if let Err(denial) = table.decide(&by_name).path
            && !self.dns_names.contains(host)
            && !has_address(context, host, self.dialled.ip()).await
        {
            return Err(self.denied(denial));
        }
        Ok(OutsideRoute::Exit { via: via.clone(), target: ExitTarget { host: host.clone(), port } })
    }

    /// The name by which the rule with this exit has matched.
    fn exit_host(&self, table: &EgressTable, via: &Via) -> Option<&HostName> {
        let matched = table
            .matching_rules(&self.destination())
            .into_iter()
            .find(|it| it.path == EgressPath::Via(via))?;
        let rule = &matched.policy.rules[matched.index];
        if !rule.is_tcp() {
            return self.claimed_name.as_ref();
        }
        self.dns_names.iter().find(|name| rule.hosts.iter().any(|host| host.matches(name.as_str())))
    }
}

pub(super) async fn has_address(context: &ProxyContext, name: &HostName, address: IpAddr) -> bool {
    context.resolver.is_known(name, address)
        || context.resolver.resolve(name).await.is_ok_and(|addresses| addresses.contains(&address))
}

/// Whether an address is known to be neither host-local, nor a Service, a pod or an import.
pub(crate) async fn is_outside(context: &ProxyContext, to: SocketAddr) -> bool {
    !is_host_local(to.ip()) && is_outside_cluster(context, to).await
}

/// Whether an address is known to be no Service, pod or import.
pub(super) async fn is_outside_cluster(context: &ProxyContext, to: SocketAddr) -> bool {
    let target = match capture_target(context, Some(to)) {
        CaptureTarget::Lookup(to) => local_target(context, to).await.0,
        target => target,
    };
    target == CaptureTarget::Unrouted(to, UnroutedReason::OutsideCluster)
}
