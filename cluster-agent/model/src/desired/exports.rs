//! The conditions of ServiceExports. The agent never writes their spec.

use super::Sources;
use super::condition::{Condition, Draft, with_notes};
use crate::catalog::{Shard, validity};
use sealane_core::diagnostics::problem::REFUSED;
use sealane_core::model::service::{Invalid, Protocol};
use sealane_core::name::ServiceKey;
use sealane_core::reply::RefusalCode;
use sealane_core::view::{Conflict, ExportStatus, ViewItem, ViewKey};
use std::collections::BTreeSet;
use std::net::IpAddr;

const TOLD: usize = 10;

/// The condition message for an export that the servers rejected.
#[must_use]
pub fn refusal(why: &str) -> String {
    format!("{REFUSED}{why}")
}

/// The conditions of an export, each with its observed generation: `Valid`, `Ready` and, once the servers have evaluated it,
/// `Conflict`.
///
/// `before` holds the export's current conditions. Until the servers acknowledge this generation, the view's status keeps
/// its previous observed generation; without one, the status is unknown.
#[must_use]
pub fn conditions(
    sources: &Sources,
    service: &ServiceKey,
    shard: &Shard,
    before: &[Condition],
) -> Vec<(Draft, Option<i64>)> {
    let status = match sources.exports.get(&ViewKey::Export(service.clone())) {
        Some(ViewItem::Export(status)) => Some(status.as_ref()),
        _ => None,
    };
    let is_valid = validity(shard).is_ok();
    let current = !is_valid || sources.confirms(service, shard);
    let about = |kind: &str| match before.iter().find(|c| c.kind == kind && c.status != "Unknown") {
        _ if current => Some(shard.generation),
        former => former.map(|former| former.observed_generation),
    };
    let ready = ready(sources, service, shard, status);
    let ready = match about("Ready").filter(|_| ready.status != "Unknown") {
        Some(generation) => (ready, generation),
        None => (pending(), shard.generation),
    };
    let conflict = status.filter(|_| is_valid).map(|s| conflict(&s.conflicts));
    let conflict = conflict.and_then(|conflict| Some((conflict, about("Conflict")?)));
    [Some((valid(service, validity(shard)), shard.generation)), Some(ready), conflict]
        .into_iter()
        .flatten()
        .collect()
}

/// All possible `Valid` conditions of an export. Each message names the service.
#[must_use]
pub fn validities(service: &ServiceKey) -> [Draft; 3] {
    [Ok(()), Err(Invalid::NoService), Err(Invalid::InvalidServiceType)].map(|found| valid(service, found))
}

/// Builds the `Valid` condition. Never change these texts: if a status names no field manager, the agent uses them to
/// recognize that a released agent wrote it.
fn valid(service: &ServiceKey, validity: Result<(), Invalid>) -> Draft {
    match validity {
        Ok(()) => Draft::new("Valid", "True", "Valid", format!("Service {service} can be exported")),
        Err(Invalid::NoService) => {
            Draft::new("Valid", "False", "NoService", format!("there is no Service {service}"))
        }
        Err(Invalid::InvalidServiceType) => {
            let message = format!("Service {service} is of a type that can not be exported");
            Draft::new("Valid", "False", "InvalidServiceType", message)
        }
    }
}

fn ready(sources: &Sources, service: &ServiceKey, shard: &Shard, status: Option<&ExportStatus>) -> Draft {
    // Append the notes: a configuration error may be the cause.
    let noted = |message: String| with_notes(message, &shard.notes);
    if validity(shard).is_err() {
        return Draft::new("Ready", "False", "Pending", noted("the export is not valid".to_owned()));
    }
    if let Some(refusal) = sources.refused.get(service) {
        return Draft::new("Ready", "False", "Failed", noted(refusal.message.clone()));
    }
    match status.map(|s| &s.ready) {
        Some(Ok(())) => {
            let importers = status.map_or(0, |s| s.importers.len());
            let mut message = format!("other clusters that import it: {importers}");
            if status.is_some_and(|status| status.strict) {
                message.extend(kept_away(sources, shard));
            }
            message.extend(uncarried(shard));
            Draft::new("Ready", "True", "Exported", noted(message))
        }
        // The servers still have an older, invalid Service; the update is in flight.
        Some(Err(refusal)) if refusal.code == RefusalCode::Invalid => pending(),
        Some(Err(refusal)) => Draft::new("Ready", "False", "Failed", refusal.message.clone()),
        None => pending(),
    }
}

/// A note that lists the addresses to which gateways do not connect, and the fix.
fn kept_away(sources: &Sources, shard: &Shard) -> Option<String> {
    let stray: BTreeSet<IpAddr> = shard.endpoints().filter(|e| e.stray).map(|e| e.address).collect();
    let mut peers = sources.common.peers.values();
    if stray.is_empty() || !peers.any(|peer| peer.own && !peer.probes.is_empty()) {
        return None;
    }
    let mut told: Vec<String> = stray.iter().take(TOLD).map(ToString::to_string).collect();
    if stray.len() > TOLD {
        told.push(format!("and {} more", stray.len() - TOLD));
    }
    Some(format!(
        "; the gateways do not connect to {}: no pod here has such an address, and the agent's option --allow-endpoints does not \
         allow it",
        told.join(", ")
    ))
}

/// A note that lists the ports that other networks cannot reach, because gateways carry only TCP.
fn uncarried(shard: &Shard) -> Option<String> {
    let ports = shard.export.spec.as_ref().ok()?.ports.iter().filter(|port| port.protocol != Protocol::Tcp);
    let named = ports.map(|port| match port.name.as_str() {
        "" => format!("{} port {}", port.protocol, port.port),
        name => format!("{} port {} ({name})", port.protocol, port.port),
    });
    let named: Vec<String> = named.collect();
    let are = if named.len() == 1 { "is" } else { "are" };
    (!named.is_empty()).then(|| format!("; {} {are} not carried to other networks", named.join(", ")))
}

fn pending() -> Draft {
    Draft::new("Ready", "Unknown", "Pending", "the federation has not confirmed it yet".to_owned())
}

fn conflict(conflicts: &[Conflict]) -> Draft {
    if conflicts.is_empty() {
        return Draft::new(
            "Conflict",
            "False",
            "NoConflicts",
            "all exports of this service agree".to_owned(),
        );
    }
    let mut reasons: Vec<&str> = conflicts.iter().map(|c| c.field.reason()).collect();
    reasons.dedup();
    let messages: Vec<&str> = conflicts.iter().map(|c| c.message.as_str()).collect();
    Draft::new("Conflict", "True", &reasons.join(","), messages.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy_config::{Common, TrustedPeer, testing};
    use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
    use sealane_core::model::service::Port;
    use std::sync::Arc;

    #[test]
    fn whoever_exports_is_told_where_gateways_do_not_connect_to() {
        let told = |strict: bool, gateway: bool| {
            let mut shard = testing::shard(&["cart-0", "cart-1"]);
            shard.backends.values_mut().for_each(|backend| backend.endpoint.stray = true);
            let ViewItem::Export(mut status) = testing::exported("shop/cart", &["west"]) else { panic!() };
            Arc::make_mut(&mut status).strict = strict;
            let held = testing::held(1, vec![ViewItem::Export(status.clone())]);
            let mut world = testing::World::new(held, testing::catalog(&[("shop/cart", shard.clone())]));
            let mut common = world.make(&Common::default());
            let mut own = TrustedPeer::clone(&common.peers[&testing::own().cluster]);
            let address = GatewayAddress { host: GatewayHost::Ip([10, 9, 0, 1].into()), port: 15443 };
            own.probes.extend(gateway.then_some(address));
            common.peers.insert(own.name.clone(), Arc::new(own));
            let sources = Sources { common: Arc::new(common), ..Sources::default() };
            ready(&sources, &testing::name("shop/cart"), &shard, Some(&status)).message
        };
        let usual = "other clusters that import it: 1";
        assert_eq!([told(false, true), told(true, false)], [usual, usual]);
        let expected =
            format!("{usual}; the gateways do not connect to 10.1.0.1: no pod here has such an address, ");
        assert!(told(true, true).starts_with(&expected), "{}", told(true, true));
    }

    #[test]
    fn whoever_exports_is_told_which_ports_other_networks_do_not_get() {
        let told = |extra: &[(&str, Protocol)]| {
            let mut shard = testing::shard(&["cart-0"]);
            let ports = extra.iter().map(|(name, protocol)| Port {
                name: testing::name(name),
                protocol: *protocol,
                port: 53,
                app_protocol: None,
            });
            shard.export.spec.as_mut().unwrap().ports.extend(ports);
            let ViewItem::Export(status) = testing::exported("shop/cart", &["west"]) else { panic!() };
            ready(&Sources::default(), &testing::name("shop/cart"), &shard, Some(&status)).message
        };
        let usual = "other clusters that import it: 1";
        assert_eq!(told(&[("dns-tcp", Protocol::Tcp)]), usual);
        let one = format!("{usual}; UDP port 53 (dns) is not carried to other networks");
        assert_eq!(told(&[("dns", Protocol::Udp)]), one);
        let two = format!("{usual}; UDP port 53 (dns), SCTP port 53 (x) are not carried to other networks");
        assert_eq!(told(&[("dns", Protocol::Udp), ("x", Protocol::Sctp)]), two);
    }
}
