//! Findings about Gateways: their conditions and those of their routes, their certificates, and whether they have a proxy and an address.

#[cfg(test)]
pub(crate) mod tests;

use sealane_agent_ingress::inputs::{IngressKind, ObjectName};
use sealane_agent_ingress::output::{
    Certificate, CertifiedKey, ObjectStatus, TranslatedGateway, Translation,
};
use sealane_agent_ingress::workload_name;
use sealane_agent_model::ingress::{GatewayUnavailable, IngressState};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason};
use sealane_core::identity::SpiffeId;
use sealane_core::name::ServiceKey;
use sealane_core::text::name_list;
use sealane_core::time::Millis;
use sealane_ingress::config::Listener;
use sealane_ingress::peer_trust::PeerTrust;
use sealane_ingress::settings::IngressSettings;
use sealane_route::compile::RouteCondition;
use sealane_route::hostname::HostPattern;
use sealane_route::object::GatewayParentRef;
use sealane_route::table::Backend;
use sealane_runtime::monotonic_clock::now_ms;
use sealane_runtime::watch_ext::next_change;
use sealane_trust::clock::{self, rfc3339};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The minimum interval between two checks, each of which scans all routes and proxies.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The interval of checks without a change, because certificates and grace periods expire.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// How long a Gateway's first proxy may take to start or to reconnect.
const NO_PROXY_GRACE_PERIOD_MS: u64 = 30_000;
/// How long a new Gateway may wait for its objects and its load balancer.
const PROVISIONING_GRACE_PERIOD_MS: u64 = 120_000;
/// The reasons for `Programmed=False` that no other finding covers, and their effects.
const PROVISIONING_FAULTS: [(&str, &str); 3] = [
    ("AddressNotAssigned", "clients cannot connect through a load balancer"),
    ("AddressNotUsable", "clients cannot connect to the requested address"),
    ("NoResources", "its pods or its Service are missing or outdated"),
];
/// The longest warning before a certificate expires.
const MAX_EXPIRY_WARNING_MS: u64 = 21 * 24 * 3_600_000;
/// The reasons with which a Gateway only repeats the conditions of its listeners.
const LISTENER_REASONS: [&str; 2] = ["ListenersNotValid", "ListenersNotResolved"];

/// Publishes the findings until it is dropped.
pub(crate) async fn watch_gateways(
    mut ingress: watch::Receiver<Option<Arc<IngressState>>>,
    proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    publish: impl Fn(Vec<ConfigFinding>),
) {
    let (mut unserved, mut unprogrammed) = (PendingFindings::default(), PendingFindings::default());
    loop {
        let Some(state) = ingress.wait_for(Option::is_some).await.ok().and_then(|state| state.clone()) else {
            return std::future::pending().await;
        };
        let translation = &state.translation;
        let without_proxy = missing_proxies(translation, &connected_workloads(&proxies.borrow()));
        let mut findings = unserved.overdue(without_proxy, NO_PROXY_GRACE_PERIOD_MS, now_ms());
        findings.extend(unprogrammed.overdue(
            provisioning_faults(&state),
            PROVISIONING_GRACE_PERIOD_MS,
            now_ms(),
        ));
        findings.extend(
            object_findings(translation).chain(route_findings(translation)).chain(missing_parents(&state)),
        );
        findings.extend(missing_classes(&state).chain(paused_rollouts(&state)));
        for (name, gateway) in &translation.gateways {
            findings.extend(
                certificates(gateway)
                    .filter_map(|(secret, key)| certificate_finding(name, secret, key, clock::now())),
            );
            findings.extend(hosts_without_certificate(name, gateway));
            findings.extend(unsafe_trust(name, &gateway.config.settings));
        }
        publish(findings);
        tokio::time::sleep(MIN_CHECK_INTERVAL).await;
        tokio::select! {
            () = next_change(&mut ingress) => {}
            () = tokio::time::sleep(RESYNC_INTERVAL), if !translation.gateways.is_empty() => {}
        }
    }
}

/// The workload of a Gateway's proxies, as `NAMESPACE/SERVICEACCOUNT`.
pub(crate) fn workload_of(gateway: &ObjectName) -> String {
    format!("{}/{}", gateway.namespace, workload_name(&gateway.name))
}

/// The service under which a Gateway's proxies count the requests that have no backend.
pub(crate) fn service_of(gateway: &ObjectName) -> Option<ServiceKey> {
    workload_of(gateway).parse().ok()
}

fn connected_workloads(proxies: &BTreeMap<u64, ProxyStatus>) -> BTreeSet<String> {
    let workload = |proxy: &ProxyStatus| {
        SpiffeId::parse(&proxy.spiffe_id)
            .ok()?
            .workload_name()
            .map(|(namespace, account)| format!("{namespace}/{account}"))
    };
    proxies.values().filter(|proxy| proxy.role == "ingress").filter_map(workload).collect()
}

/// Since when each object has had a finding, in monotonic milliseconds.
#[derive(Default)]
struct PendingFindings(BTreeMap<String, u64>);

impl PendingFindings {
    /// Records the current findings, and returns those that have lasted for the grace period.
    fn overdue(
        &mut self,
        mut current: Vec<ConfigFinding>,
        grace_period_ms: u64,
        now: u64,
    ) -> Vec<ConfigFinding> {
        let before = std::mem::take(&mut self.0);
        current.retain(|finding| {
            let since = before.get(&finding.object).copied().unwrap_or(now);
            self.0.insert(finding.object.clone(), since);
            now.saturating_sub(since) >= grace_period_ms
        });
        current
    }
}

/// The Gateways that have listeners, but no connected proxy.
fn missing_proxies(translation: &Translation, connected: &BTreeSet<String>) -> Vec<ConfigFinding> {
    let unserved = translation.gateways.iter().filter(|(name, gateway)| {
        !gateway.config.listeners.is_empty() && !connected.contains(&workload_of(name))
    });
    let cause = "has no proxy that is connected to its agent";
    let effect = "clients cannot connect, unless a proxy still runs with an old configuration";
    unserved
        .map(|(name, _)| {
            ConfigFinding::new(FindingKind::NoProxy, &format!("Gateway {name}"), "status", cause, effect)
        })
        .collect()
}

/// The faults of the Gateways' Services and Deployments, from the status that the reconciler stores on Kubernetes.
fn provisioning_faults(state: &IngressState) -> Vec<ConfigFinding> {
    let finding = |name: &ObjectName| {
        let conditions = state.objects.get(IngressKind::Gateway, name)?.status["conditions"].as_array()?;
        let programmed = conditions.iter().find(|condition| condition["type"] == "Programmed")?;
        let (reason, effect) =
            PROVISIONING_FAULTS.into_iter().find(|(reason, _)| programmed["reason"] == *reason)?;
        let cause = format!("is not programmed ({reason}): {}", programmed["message"].as_str()?);
        Some(ConfigFinding::new(
            FindingKind::NotServing,
            &format!("Gateway {name}"),
            "the parameters",
            &cause,
            effect,
        ))
    };
    state
        .translation
        .gateways
        .keys()
        .filter(|_| state.options.own_namespace.is_some())
        .filter_map(finding)
        .collect()
}

/// The usable certificates of a Gateway, with their Secrets.
pub(crate) fn certificates(gateway: &TranslatedGateway) -> impl Iterator<Item = (&String, &CertifiedKey)> {
    gateway.certificates.iter().filter_map(|(secret, certificate)| match &**certificate {
        Certificate::Valid(key) => Some((secret, key)),
        Certificate::Invalid => None,
    })
}

/// cert-manager renews with a third of the lifetime left, so the warning begins only with a quarter.
pub(crate) fn certificate_finding(
    gateway: &ObjectName,
    secret: &str,
    key: &CertifiedKey,
    now: Millis,
) -> Option<ConfigFinding> {
    let warning_ms = MAX_EXPIRY_WARNING_MS.min(key.not_after.since(key.not_before) / 4);
    let (kind, verb, time) = match key.not_after.since(now) {
        0 => (FindingKind::CertificateExpired, "expired at", key.not_after),
        _ if now < key.not_before => (FindingKind::CertificateExpired, "is not valid before", key.not_before),
        left if left < warning_ms => (FindingKind::CertificateExpiring, "expires at", key.not_after),
        _ => return None,
    };
    let effect = if kind == FindingKind::CertificateExpired {
        "TLS handshakes fail"
    } else {
        "TLS handshakes will fail then"
    };
    let cause = format!("uses the certificate in Secret {secret}, which {verb} {}", rfc3339(time));
    Some(ConfigFinding::new(kind, &format!("Gateway {gateway}"), &format!("Secret {secret}"), &cause, effect))
}

/// The listeners whose certificates lack the host name of the listener, or one of its routes. Many clients then close without an alert.
fn hosts_without_certificate(name: &ObjectName, gateway: &TranslatedGateway) -> Vec<ConfigFinding> {
    let finding = |listener: &Listener| {
        let own = Vec::from_iter(
            certificates(gateway).filter(|(secret, _)| listener.certificates.contains(secret)),
        );
        own.first()?;
        let of_routes = gateway.virtual_hosts.keys().filter(|key| key.listener == listener.name);
        let hosts = of_routes.map(|key| &key.hostname).chain([&listener.hostname]).map(HostPattern::as_str);
        // A more specific listener of the port gets the connections for its names.
        let siblings = gateway.config.listeners.iter().filter(|other| other.port == listener.port);
        let siblings = siblings.map(|other| &other.hostname);
        let siblings = siblings
            .filter(|other| **other != listener.hostname && listener.hostname.matches(other.as_str()));
        let is_own = |host: &&str| !siblings.clone().any(|other| other.matches(host));
        let hosts = BTreeSet::from_iter(
            hosts.filter(|host| !host.is_empty() && !host.starts_with('*')).filter(is_own),
        );
        let missing = own.iter().fold(Vec::from_iter(hosts), |hosts, (_, key)| key.missing_names(hosts));
        missing.first()?;
        let secrets = name_list(own.iter().map(|(secret, _)| secret.as_str()));
        let cause = format!(
            "has no certificate for {} in its listener {}: that in Secret {secrets} is for other names",
            name_list(missing),
            listener.name
        );
        Some(ConfigFinding::new(
            FindingKind::NotServing,
            &format!("Gateway {name}"),
            &format!("Secret {secrets}"),
            &cause,
            "clients that verify the certificate cannot connect",
        ))
    };
    gateway.config.listeners.iter().filter_map(finding).collect()
}

/// The trust in peers that may let a client choose its own address.
pub(crate) fn unsafe_trust(name: &ObjectName, settings: &IngressSettings) -> Option<ConfigFinding> {
    let trust = PeerTrust::new(settings).ok()?;
    let cause = if trust.forwarded_headers.ranges().iter().any(|range| range.bits() == 0) {
        "believes X-Forwarded-For from every address: list only the HTTP proxies, in proxy.forwardedHeaderSources"
    } else if !settings.trusted_proxies.is_empty() && !settings.proxy_protocol {
        "believes X-Forwarded-For from proxy.trustedProxies, which is wrong for a TCP load balancer: move its addresses to \
         unlimitedSources, and those of an HTTP proxy also to forwardedHeaderSources"
    } else {
        return None;
    };
    let effect = "a client may be able to choose the address that policies and limits see";
    Some(ConfigFinding::new(
        FindingKind::UnsafeTrust,
        &format!("Gateway {name}"),
        "the parameters",
        cause,
        effect,
    ))
}

/// The findings about GatewayClasses, Gateways, ListenerSets and BackendTLSPolicies.
pub(crate) fn object_findings(translation: &Translation) -> impl Iterator<Item = ConfigFinding> {
    translation.statuses.iter().flat_map(|((kind, name), status)| status_findings(*kind, name, status))
}

/// The condition that says most. The others follow from it.
fn main_fault<'a>(conditions: impl IntoIterator<Item = &'a RouteCondition>) -> Option<&'a RouteCondition> {
    let faults = conditions.into_iter().filter(|condition| condition.is_problem());
    faults.min_by_key(|condition| (condition.kind != "ResolvedRefs", condition.kind == "Programmed"))
}

fn status_findings(kind: IngressKind, name: &ObjectName, status: &ObjectStatus) -> Vec<ConfigFinding> {
    let finding = |field: &str, what: &str, fault: &RouteCondition, effect: &str| {
        let cause = format!("{what} ({}): {}", fault.reason, fault.message);
        ConfigFinding::new(
            FindingKind::NotServing,
            &format!("{} {name}", kind.as_str()),
            field,
            &cause,
            effect,
        )
    };
    let own =
        status.conditions.iter().chain(status.ancestors.iter().flat_map(|ancestor| &ancestor.conditions));
    let own = own.filter(|condition| {
        condition.kind != "Programmed"
            && (!LISTENER_REASONS.contains(&condition.reason) || status.listeners.is_empty())
    });
    let mut findings = Vec::new();
    if let Some(fault) = main_fault(own) {
        if fault.kind != "ResolvedRefs" {
            return vec![finding("spec", "is not accepted", fault, "clients are not served as it says")];
        }
        findings.push(finding("spec", "has an unusable reference", fault, "requests that need it fail"));
    }
    for listener in &status.listeners {
        let Some(fault) = main_fault(&listener.conditions) else { continue };
        let what = if fault.kind == "ResolvedRefs" { "has an unusable reference in" } else { "cannot use" };
        let effect = match listener
            .conditions
            .iter()
            .any(|condition| condition.kind == "Programmed" && condition.is_true)
        {
            true => "the listener keeps serving with what is valid",
            false if listener.has_only_invalid_secrets => {
                "only proxies that still have an earlier certificate can serve the listener"
            }
            false => "the listener's clients cannot connect",
        };
        let name = &listener.name;
        findings.push(finding(
            &format!("the listener {name}"),
            &format!("{what} its listener {name}"),
            fault,
            effect,
        ));
    }
    findings
}

/// The key of a parent among the objects and their statuses.
pub(crate) fn parent_key(parent: &GatewayParentRef) -> (IngressKind, ObjectName) {
    let kind = if parent.is_listener_set { IngressKind::ListenerSet } else { IngressKind::Gateway };
    (kind, ObjectName { namespace: parent.namespace.clone(), name: parent.name.clone() })
}

/// The routes whose parent does not exist, and which so get no condition. Only a notice, because it may be another controller's.
fn missing_parents(state: &IngressState) -> impl Iterator<Item = ConfigFinding> {
    state.routes.iter().filter(|_| !state.translation.gateways.is_empty()).filter_map(|(key, route)| {
        let mut parents = route.object.gateway_parents.iter().map(parent_key);
        let (kind, name) = parents.find(|(kind, name)| state.objects.get(*kind, name).is_none())?;
        let message = format!("names the parent {} {name}, which does not exist", kind.as_str());
        let (reason, effect) = (ReportReason::ParentNotFound, ReportEffect::NoRequestFromParent);
        ObjectReport::new(&key.to_string(), "spec.parentRefs", reason, effect, message).finding()
    })
}

/// The Gateways that have no status because their class is missing. Only a notice, because they may be another controller's.
fn missing_classes(state: &IngressState) -> impl Iterator<Item = ConfigFinding> {
    state.objects.of_kind(IngressKind::Gateway).filter_map(|gateway| {
        let GatewayUnavailable::MissingClass(class) = state.unavailable(&gateway.name)? else { return None };
        let cause = format!("names the GatewayClass {class}, which does not exist");
        let effect = "it gets no proxies, and those that run get no updates";
        Some(ConfigFinding::new(
            FindingKind::Unused,
            &format!("Gateway {}", gateway.name),
            "spec.gatewayClassName",
            &cause,
            effect,
        ))
    })
}

/// The Gateways whose Deployment the agent pauses. A manifest cluster has no Deployments.
fn paused_rollouts(state: &IngressState) -> impl Iterator<Item = ConfigFinding> {
    state.translation.gateways.keys().filter(|_| state.options.own_namespace.is_some()).filter_map(|name| {
        let secret = state.invalid_secret(name)?;
        let cause =
            format!("has its rollouts paused until the invalid Secret {secret} is corrected or deleted");
        let effect = "its pods get no new image or resources";
        Some(ConfigFinding::new(
            FindingKind::NotServing,
            &format!("Gateway {name}"),
            &format!("Secret {secret}"),
            &cause,
            effect,
        ))
    })
}

/// An invalid backend of each route that has one. The proxies count the failed requests under that service.
fn invalid_backends(translation: &Translation) -> BTreeMap<String, ServiceKey> {
    let hosts = translation.gateways.values().flat_map(|gateway| gateway.virtual_hosts.values());
    let mut found = BTreeMap::new();
    for table in hosts.flat_map(|host| &host.tables) {
        for rule in &table.rules {
            let mut invalid = rule
                .backends
                .iter()
                .map(|weighted| &weighted.backend)
                .filter(|backend| matches!(backend, Backend::Invalid(_)));
            if let Some(service) = invalid.find_map(Backend::service) {
                found
                    .entry(format!("{} {}", table.kind.as_str(), rule.route))
                    .or_insert_with(|| service.clone());
            }
        }
    }
    found
}

/// The findings about the routes of Gateways.
pub(crate) fn route_findings(translation: &Translation) -> BTreeSet<ConfigFinding> {
    let (mut findings, backends) = (BTreeSet::new(), LazyCell::new(|| invalid_backends(translation)));
    for (key, status) in &translation.routes {
        for parent in &status.parents {
            let Some(fault) = parent.conditions.iter().find(|condition| condition.is_problem()) else {
                continue;
            };
            let (field, reason, effect) = match fault.kind {
                "ResolvedRefs" => {
                    ("spec.rules", ReportReason::UnusableBackendAtGateway, ReportEffect::BackendRequestsFail)
                }
                "PartiallyInvalid" => {
                    ("spec.rules", ReportReason::InvalidRuleAtGateway, ReportEffect::RuleGetsNoRequest)
                }
                _ => ("spec", ReportReason::NotAcceptedByGateway, ReportEffect::NoRequestFromParent),
            };
            let message = format!("Gateway {} ({}): {}", parent.gateway, fault.reason, fault.message);
            let report = ObjectReport::new(&key.to_string(), field, reason, effect, message);
            let backend =
                backends.get(&report.object).filter(|_| reason == ReportReason::UnusableBackendAtGateway);
            let service = backend.cloned().or_else(|| service_of(&parent.gateway));
            findings.extend(report.finding().map(|finding| ConfigFinding { service, ..finding }));
        }
    }
    findings
}

/// Adds the findings about Gateways to those about the mesh. A fault of a route's rules counts once for both kinds of parents.
pub(crate) fn merge(of_mesh: &mut Vec<ConfigFinding>, of_gateways: impl IntoIterator<Item = ConfigFinding>) {
    let of_rules =
        of_mesh.iter().filter(|found| found.kind != FindingKind::NotAccepted && found.owner.is_none());
    let known: BTreeSet<_> = of_rules.map(|found| (found.kind, found.object.clone())).collect();
    of_mesh
        .extend(of_gateways.into_iter().filter(|found| !known.contains(&(found.kind, found.object.clone()))));
}
