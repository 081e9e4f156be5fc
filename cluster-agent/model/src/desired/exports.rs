//! The conditions of ServiceExports. The agent never writes their spec.

use super::DesiredInputs;
use crate::catalog::{ExportShard, validity};
use crate::condition::{Condition, ConditionDraft, with_notes};
use crate::proxy_config::RequiredPolicy;
use sealane_core::diagnostics::error_prefix::EXPORT_REFUSED_PREFIX;
use sealane_core::model::service::{InvalidExportReason, Protocol};
use sealane_core::name::ServiceKey;
use sealane_core::reply::RefusalCode;
use sealane_core::view::{Conflict, ExportStatus, ViewItem, ViewKey};
use std::collections::BTreeSet;
use std::net::IpAddr;

const MAX_LISTED_ADDRESSES: usize = 10;

/// The reason of an export's condition, which decides its type and status. The reasons of conflicts come from the servers.
#[derive(Debug, Clone, Copy)]
enum ExportReason {
    Valid,
    NoService,
    InvalidServiceType,
    NotValid,
    Failed,
    MissingPolicy,
    Exported,
    Unconfirmed,
    NoConflicts,
}

impl ExportReason {
    fn draft(self, message: String) -> ConditionDraft {
        let (kind, status, reason) = match self {
            Self::Valid => ("Valid", "True", "Valid"),
            Self::NoService => ("Valid", "False", "NoService"),
            Self::InvalidServiceType => ("Valid", "False", "InvalidServiceType"),
            Self::NotValid => ("Ready", "False", "Pending"),
            Self::Failed => ("Ready", "False", "Failed"),
            Self::MissingPolicy => ("Ready", "False", "MissingPolicy"),
            Self::Exported => ("Ready", "True", "Exported"),
            Self::Unconfirmed => ("Ready", "Unknown", "Pending"),
            Self::NoConflicts => ("Conflict", "False", "NoConflicts"),
        };
        ConditionDraft::new(kind, status, reason, message)
    }
}

/// The condition message for an export that the servers rejected.
#[must_use]
pub fn refusal(why: &str) -> String {
    format!("{EXPORT_REFUSED_PREFIX}{why}")
}

/// The conditions of an export, each with its observed generation: `Valid`, `Ready` and, once the servers have evaluated it,
/// `Conflict`.
///
/// `before` holds the export's current conditions. Until the servers acknowledge this generation, the view's status keeps
/// its previous observed generation; without one, the status is unknown.
#[must_use]
pub fn conditions(
    sources: &DesiredInputs,
    service: &ServiceKey,
    shard: &ExportShard,
    before: &[Condition],
) -> Vec<(ConditionDraft, Option<i64>)> {
    let status = match sources.exports.get(&ViewKey::Export(service.clone())) {
        Some(ViewItem::Export(status)) => Some(status.as_ref()),
        _ => None,
    };
    let is_valid = validity(shard).is_ok();
    let current = !is_valid || sources.confirms(service, shard);
    let about = |kind: &str| match before.iter().find(|c| c.kind == kind && c.status != "Unknown") {
        _ if current => Some(shard.generation),
        previous => previous.map(|previous| previous.observed_generation),
    };
    let ready = ready(sources, service, shard, status);
    // The agent knows of a missing policy without the servers.
    let is_local = RequiredPolicy::of(shard, status).is_some_and(|required| required.is_missing);
    let generation = if is_local { Some(shard.generation) } else { about("Ready") };
    let ready = match generation.filter(|_| ready.status != "Unknown") {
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
pub fn validities(service: &ServiceKey) -> [ConditionDraft; 3] {
    [Ok(()), Err(InvalidExportReason::NoService), Err(InvalidExportReason::InvalidServiceType)]
        .map(|found| valid(service, found))
}

/// Builds the `Valid` condition. Never change these texts: if a status names no field manager, the agent uses them to
/// recognize that a released agent wrote it.
fn valid(service: &ServiceKey, validity: Result<(), InvalidExportReason>) -> ConditionDraft {
    match validity {
        Ok(()) => ExportReason::Valid.draft(format!("Service {service} can be exported")),
        Err(InvalidExportReason::NoService) => {
            ExportReason::NoService.draft(format!("there is no Service {service}"))
        }
        Err(InvalidExportReason::InvalidServiceType) => {
            let message = format!("Service {service} is of a type that can not be exported");
            ExportReason::InvalidServiceType.draft(message)
        }
    }
}

fn ready(
    sources: &DesiredInputs,
    service: &ServiceKey,
    shard: &ExportShard,
    status: Option<&ExportStatus>,
) -> ConditionDraft {
    // Append the export's notes to the message: a configuration error may be why the export is not ready.
    let noted = |message: String| with_notes(message, &shard.notes);
    if validity(shard).is_err() {
        return ExportReason::NotValid.draft(noted("the export is not valid".to_owned()));
    }
    if let Some(refusal) = sources.refused.get(service) {
        return ExportReason::Failed.draft(noted(refusal.message.clone()));
    }
    let required = RequiredPolicy::of(shard, status);
    let unshared = status.and_then(|status| unshared_requirement_note(shard, status));
    if let Some(RequiredPolicy { name, is_missing: true }) = &required {
        let mut message = format!(
            "this cluster gets no calls to the import until it has a valid AccessPolicy {}/{name} with rules, in Enforce mode, \
             that selects all endpoints of the Service",
            service.namespace
        );
        message.extend(unshared);
        return ExportReason::MissingPolicy.draft(noted(message));
    }
    match status.map(|s| &s.ready) {
        Some(Ok(())) => {
            let importers = status.map_or(0, |s| s.importers.len());
            let mut message = format!("other clusters that import it: {importers}");
            if status.is_some_and(|status| status.strict) {
                message.extend(stray_endpoints_note(sources, shard));
            }
            message.extend(non_tcp_ports_note(shard));
            message.extend(unshared);
            ExportReason::Exported.draft(noted(message))
        }
        // Report the export as pending, not failed: the servers rejected an older, invalid version of the Service, and the
        // corrected one is on its way to them.
        Some(Err(refusal)) if refusal.code == RefusalCode::Invalid => pending(),
        // The required policy has arrived, and the servers do not know it yet.
        Some(Err(refusal)) if refusal.code == RefusalCode::Forbidden && required.is_some() => pending(),
        Some(Err(refusal)) => ExportReason::Failed.draft(refusal.message.clone()),
        None => pending(),
    }
}

/// A note that the policy which this export requires does not bind the other exporters.
fn unshared_requirement_note(shard: &ExportShard, status: &ExportStatus) -> Option<String> {
    let own = shard.export.spec.as_ref().ok()?.protection.required_policy.as_ref()?;
    let cause = match &status.required_policy {
        Some(shared) if shared == own => return None,
        Some(shared) => format!("the service's owner requires the AccessPolicy {shared}"),
        None => "another cluster owns the service and must set it, or the servers need an upgrade and raise-version".to_owned(),
    };
    Some(format!("; sealane.dev/require-policy has no effect on other clusters: {cause}"))
}

/// A note that lists the export's endpoint addresses that gateways refuse to connect to, because they belong to no pod and
/// `--allow-endpoints` does not cover them.
fn stray_endpoints_note(sources: &DesiredInputs, shard: &ExportShard) -> Option<String> {
    let stray: BTreeSet<IpAddr> = shard.endpoints().filter(|e| e.stray).map(|e| e.address).collect();
    let mut peers = sources.common.peers.values();
    if stray.is_empty() || !peers.any(|peer| peer.own && !peer.probes.is_empty()) {
        return None;
    }
    let mut listed: Vec<String> = stray.iter().take(MAX_LISTED_ADDRESSES).map(ToString::to_string).collect();
    if stray.len() > MAX_LISTED_ADDRESSES {
        listed.push(format!("and {} more", stray.len() - MAX_LISTED_ADDRESSES));
    }
    Some(format!(
        "; the gateways do not connect to {}: no pod here has such an address, and the agent's option --allow-endpoints does not \
         allow it",
        listed.join(", ")
    ))
}

/// A note that lists the ports that other networks cannot reach, because gateways carry only TCP.
fn non_tcp_ports_note(shard: &ExportShard) -> Option<String> {
    let ports = shard.export.spec.as_ref().ok()?.ports.iter().filter(|port| port.protocol != Protocol::Tcp);
    let named = ports.map(|port| match port.name.as_str() {
        "" => format!("{} port {}", port.protocol, port.port),
        name => format!("{} port {} ({name})", port.protocol, port.port),
    });
    let named: Vec<String> = named.collect();
    let are = if named.len() == 1 { "is" } else { "are" };
    (!named.is_empty()).then(|| format!("; {} {are} not carried to other networks", named.join(", ")))
}

fn pending() -> ConditionDraft {
    ExportReason::Unconfirmed.draft("the federation has not confirmed it yet".to_owned())
}

fn conflict(conflicts: &[Conflict]) -> ConditionDraft {
    if conflicts.is_empty() {
        return ExportReason::NoConflicts.draft("all exports of this service agree".to_owned());
    }
    let mut reasons: Vec<&str> = conflicts.iter().map(|c| c.field.reason()).collect();
    reasons.dedup();
    let messages: Vec<&str> = conflicts.iter().map(|c| c.message.as_str()).collect();
    ConditionDraft::new("Conflict", "True", &reasons.join(","), messages.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy_config::{SharedProxyConfig, TrustedPeer, testing};
    use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};
    use sealane_core::model::service::Port;
    use std::sync::Arc;

    #[test]
    fn export_status_lists_stray_endpoints() {
        let listed = |strict: bool, gateway: bool| {
            let mut shard = testing::shard(&["cart-0", "cart-1"]);
            shard.backends.values_mut().for_each(|backend| backend.endpoint.stray = true);
            let ViewItem::Export(mut status) = testing::exported("shop/cart", &["west"]) else { panic!() };
            Arc::make_mut(&mut status).strict = strict;
            let cached = testing::held(1, vec![ViewItem::Export(status.clone())]);
            let mut world =
                testing::ConfigTestState::new(cached, testing::catalog(&[("shop/cart", shard.clone())]));
            let mut common = world.build(&SharedProxyConfig::default());
            let mut own = TrustedPeer::clone(&common.peers[&testing::own().cluster]);
            let address = GatewayAddress { host: GatewayHost::Ip([10, 9, 0, 1].into()), port: 15443 };
            own.probes.extend(gateway.then_some(address));
            common.peers.insert(own.name.clone(), Arc::new(own));
            let sources = DesiredInputs { common: Arc::new(common), ..DesiredInputs::default() };
            ready(&sources, &testing::name("shop/cart"), &shard, Some(&status)).message
        };
        let usual = "other clusters that import it: 1";
        assert_eq!([listed(false, true), listed(true, false)], [usual, usual]);
        let expected =
            format!("{usual}; the gateways do not connect to 10.1.0.1: no pod here has such an address, ");
        assert!(listed(true, true).starts_with(&expected), "{}", listed(true, true));
    }

    #[test]
    fn ready_condition_names_a_missing_policy_and_a_requirement_without_effect() {
        let ready = |own: Option<&str>, of_service: Option<&str>, enforced: &[&str]| {
            let (service, mut shard) =
                (testing::name::<ServiceKey>("shop/cart"), testing::shard(&["cart-0"]));
            shard.generation = None;
            let protection = &mut shard.export.spec.as_mut().unwrap().protection;
            protection.required_policy = own.map(str::to_owned);
            protection.enforced_policies = enforced.iter().map(|name| (*name).to_owned()).collect();
            let ViewItem::Export(mut status) = testing::exported("shop/cart", &["west"]) else { panic!() };
            Arc::make_mut(&mut status).required_policy = of_service.map(str::to_owned);
            let exports = testing::held(1, vec![ViewItem::Export(status)]).items;
            let (ready, _) =
                conditions(&DesiredInputs { exports, ..DesiredInputs::default() }, &service, &shard, &[])
                    .remove(1);
            (ready.reason.clone(), ready.message.contains("has no effect on other clusters"))
        };
        for (own, of_service, enforced, reason, is_unshared) in [
            (None, Some("a"), &[][..], "MissingPolicy", false),
            (Some("a"), None, &[], "MissingPolicy", true),
            (Some("a"), Some("a"), &["a"], "Exported", false),
            (Some("a"), None, &["a"], "Exported", true),
            (Some("a"), Some("b"), &["a", "b"], "Exported", true),
        ] {
            assert_eq!(
                ready(own, of_service, enforced),
                (reason.to_owned(), is_unshared),
                "{own:?} {of_service:?}"
            );
        }
    }

    #[test]
    fn export_status_lists_non_tcp_ports() {
        let listed = |extra: &[(&str, Protocol)]| {
            let mut shard = testing::shard(&["cart-0"]);
            let ports = extra.iter().map(|(name, protocol)| Port {
                name: testing::name(name),
                protocol: *protocol,
                port: 53,
                app_protocol: None,
            });
            shard.export.spec.as_mut().unwrap().ports.extend(ports);
            let ViewItem::Export(status) = testing::exported("shop/cart", &["west"]) else { panic!() };
            ready(&DesiredInputs::default(), &testing::name("shop/cart"), &shard, Some(&status)).message
        };
        let usual = "other clusters that import it: 1";
        assert_eq!(listed(&[("dns-tcp", Protocol::Tcp)]), usual);
        let one = format!("{usual}; UDP port 53 (dns) is not carried to other networks");
        assert_eq!(listed(&[("dns", Protocol::Udp)]), one);
        let two = format!("{usual}; UDP port 53 (dns), SCTP port 53 (x) are not carried to other networks");
        assert_eq!(listed(&[("dns", Protocol::Udp), ("x", Protocol::Sctp)]), two);
    }
}
