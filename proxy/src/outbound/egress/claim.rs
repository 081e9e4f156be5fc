//! Checks the name that a client claims against DNS, and replaces the name of an ExternalName Service by its target.

use super::decision::EgressCall;
use crate::context::ProxyContext;
use crate::dns::ResolveError;
use sealane_route::egress::{
    ClaimLookup, ClaimSource, EgressDestination, EgressPath, EgressTable, HostBinding, HostName,
    is_host_local,
};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::timeout;

/// How long the report or the refusal of a connection waits for the lookup of its name.
const CLAIM_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// What a client's first bytes, or one of its requests, say about the host.
#[derive(Debug, Clone)]
pub(super) struct Claim {
    pub(super) name: Option<HostName>,
    pub(super) source: ClaimSource,
}

impl EgressCall {
    pub(super) async fn set_claim(&mut self, context: &ProxyContext, claim: Claim) {
        (self.claimed_name, self.source, self.other_name) = (claim.name, claim.source, None);
        let Some(name) = self.claimed_name.clone() else { return };
        let mut address = self.dialled.ip();
        if self.needs_lookup(context) {
            // Box the future, so that an open connection does not keep its memory.
            address = Box::pin(self.look_up_claim(context, &name)).await.unwrap_or(address);
        }
        if let Some(target) = context.resolver.external_name(&name, address) {
            (self.claimed_name, self.other_name) = (Some(target), Some(name));
            self.choose_name(&context.current.load().egress);
        }
    }

    /// Uses the other name of an ExternalName Service, if the policies have a better verdict for it.
    pub(super) fn choose_name(&mut self, table: &EgressTable) {
        let Some(other) = &self.other_name else { return };
        let rank = |claimed_name| {
            let decision = table.decide(&EgressDestination { claimed_name, ..self.destination() });
            (decision.path.is_ok(), decision.audited.is_none())
        };
        if rank(Some(other)) > rank(self.claimed_name.as_ref()) {
            std::mem::swap(&mut self.claimed_name, &mut self.other_name);
        }
    }

    fn needs_lookup(&self, context: &ProxyContext) -> bool {
        let destination = self.destination();
        let HostBinding::Unverified(name) = destination.binding() else { return false };
        // A worker's own resolv.conf is not its pod's.
        let resolves_as_pod = context.supervisor.is_none() || context.resolver.is_conf_named();
        if !resolves_as_pod || is_host_local(self.dialled.ip()) {
            return false;
        }
        match context.current.load().egress.decide(&destination).path {
            // A suggested rule for the name would send the call to the name's addresses.
            Ok(EgressPath::Dialled) => true,
            Ok(EgressPath::Resolved | EgressPath::Via(_)) => false,
            Err(_) => context.resolver.may_be_service(name),
        }
    }

    /// Returns an address of the name.
    async fn look_up_claim(&mut self, context: &ProxyContext, name: &HostName) -> Option<IpAddr> {
        let resolved = timeout(CLAIM_LOOKUP_TIMEOUT, context.resolver.resolve(name)).await;
        let resolved = resolved.unwrap_or(Err(ResolveError::Unavailable));
        self.lookup = match resolved {
            Ok(_) => ClaimLookup::Answered,
            Err(ResolveError::NotFound) => ClaimLookup::NotFound,
            Err(ResolveError::Unavailable | ResolveError::Overloaded) => ClaimLookup::Failed,
        };
        for known in context.resolver.names_of(self.dialled.ip()) {
            if !self.dns_names.contains(&known) {
                self.dns_names.push(known);
            }
        }
        resolved.ok()?.first().copied()
    }
}
