//! Starts [background probes](crate::balance::reprobe) of upstream candidates that have failed.

use super::call::OutboundCall;
use super::connect::MAX_ATTEMPTS;
use super::upstream;
use crate::balance::reprobe;
use crate::config::snapshot::{UpstreamChoice, UpstreamRoute};
use crate::context::ProxyContext;
use crate::timeouts::CALLER_HEDGE_DELAY;
use crate::tls;
use rand::seq::SliceRandom;
use std::sync::Arc;

/// Probes one candidate with the identity of `call`.
pub(super) fn start(context: &ProxyContext, call: &OutboundCall<'_>, choice: &UpstreamChoice) {
    let Ok(dial) = &choice.dial else { return };
    if let Some(mtls) = &dial.mtls {
        let (address, addresses) = (dial.address.clone(), Arc::clone(&dial.pool.addresses));
        upstream::dialer(context, call, mtls).reprobe(&choice.health, CALLER_HEDGE_DELAY, address, addresses);
    } else if let UpstreamRoute::Plaintext(address) | UpstreamRoute::ClusterIp(address) = choice.via {
        let mark = context.mark;
        let probe = move || async move { tls::client::connect_to_proxy(address, mark).await.is_ok() };
        reprobe::spawn(&choice.health, CALLER_HEDGE_DELAY, probe);
    }
}

/// Probes as many random candidates as one connection would try.
pub(crate) fn start_sample(context: &ProxyContext, choices: &mut [Arc<UpstreamChoice>]) {
    choices.shuffle(&mut rand::rng());
    let call = OutboundCall::new(choices);
    for choice in call.choices.iter().take(MAX_ATTEMPTS) {
        start(context, &call, choice);
    }
}
