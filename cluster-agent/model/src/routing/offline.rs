//! Finds what an agent reports about routes and TrafficPolicies whatever else its cluster has, for `sealane validate`.
//!
//! It runs the agent's compiler under the most favourable assumptions: all parents and backends exist, all ports are HTTP,
//! and references that name a port in different ways mean different ports.

use super::federated::{ReceivedObjects, travels_with};
use crate::index::{IndexedRoute, RoutingObjects};
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::model::service::{Port, Protocol};
use sealane_route::compile::compile;
use sealane_route::findings::{policy_findings, route_findings};
use sealane_route::limits::MAX_REGEXES_PER_PORT;
use sealane_route::object::{ObjectKey, RoutingObject, Target};
use sealane_route::table::Backend;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The result of [`check_offline`].
#[derive(Debug, Default)]
pub struct OfflineReport {
    /// Why objects exceed a limit or conflict.
    pub refusals: BTreeMap<ObjectKey, String>,
    /// The findings about the accepted objects.
    pub findings: BTreeSet<ConfigFinding>,
}

/// Checks objects that are applied together. An object replaces an earlier one with its key.
/// Objects that are invalid by themselves are left out.
pub fn check_offline(objects: impl IntoIterator<Item = RoutingObject>) -> OfflineReport {
    let (mut all, mut ports) = (RoutingObjects::default(), BTreeMap::<Target, BTreeMap<_, u16>>::new());
    for mut object in objects {
        for parent in &mut object.parents {
            let numbers = ports.entry(parent.target.clone()).or_default();
            let next = u16::try_from(numbers.len() + 1).unwrap_or(u16::MAX);
            let name = parent.section_name.take().filter(|_| parent.port.is_none());
            parent.port = Some(*numbers.entry((parent.port, name)).or_insert(next));
        }
        let key = object.meta.key.clone();
        let route = object.content.is_ok().then(|| IndexedRoute { object: Arc::new(object), stored: None });
        all.set_route(&key, route, &BTreeMap::new());
    }
    let mut report = OfflineReport::default();
    for parent in ports.keys() {
        let reason = federation_refusal(&all, parent);
        // Consumer routes have a table for each namespace.
        let mut tables = BTreeMap::<_, Vec<_>>::new();
        for object in all.of_parent(parent) {
            tables.entry(&object.meta.key.namespace).or_default().push(object);
            if let Some(reason) = reason.as_ref().filter(|_| travels_with(object, parent)) {
                report.refusals.insert(object.meta.key.clone(), reason.clone());
            }
        }
        tables.values().for_each(|objects| check_table(parent, objects, &mut report));
    }
    // Other files and clusters may have these names.
    report
        .findings
        .retain(|finding| !finding.kind.needs_confirmation() && finding.kind != FindingKind::UnknownRule);
    report
}

fn check_table(parent: &Target, objects: &[&RoutingObject], report: &mut OfflineReport) {
    let numbers: BTreeSet<u16> =
        objects.iter().flat_map(|object| &object.parents).filter_map(|p| p.port).collect();
    let http =
        |port| Some(Port { name: "http".parse().ok()?, protocol: Protocol::Tcp, port, app_protocol: None });
    let ports: Vec<Port> = numbers.into_iter().filter_map(http).collect();
    let compiled = compile(parent, Ok(&ports), objects.iter().copied(), |_, backend, port| {
        Ok(Backend::Import { service: backend.service.clone(), port, cluster: None })
    });
    let refusals = compiled.statuses.into_iter().filter_map(|status| {
        let refusal = status.conditions.first().filter(|accepted| !accepted.is_true)?;
        // The port's number is only assumed.
        let reason = refusal.message.split(" on port ").next()?;
        Some((status.object, format!("is not accepted for {parent}: {reason}")))
    });
    report.refusals.extend(refusals);
    report.findings.extend(route_findings(&compiled.routing, objects));
    report.findings.extend(policy_findings(&[&compiled.routing], &ports));
}

/// Why the federation-wide objects of a service are not sent, or no importer reads them.
fn federation_refusal(all: &RoutingObjects, parent: &Target) -> Option<String> {
    match all.federated(&parent.service, None) {
        Err(too_large) => Some(too_large.message(&parent.service)),
        Ok(sent) => (!ReceivedObjects::fit_regex_limit(sent.iter().map(|object| &*object.spec))).then(|| {
            format!("the federation-wide routes of {parent} exceed the limit of {MAX_REGEXES_PER_PORT} regular expressions")
        }),
    }
}
