//! Istio's egress control. ServiceEntries list the destinations, and `exportTo` and Sidecars decide which pods see them.
//! `outboundTrafficPolicy` decides whether other destinations are refused.

mod service_entry;
mod sidecar;

use super::NETWORKING;
use super::mesh_config::MeshConfig;
use crate::Severity;
use crate::egress::{Allowlist, MAX_DESTINATIONS, add_policies, report_too_many_destinations};
use crate::field::Field;
use crate::inventory::{Inventory, list};
use crate::labels::Labels;
use crate::output::Output;
use crate::scope::PodScope;
use sealane_route::access::PolicyMode;
use sealane_route::hostname::HostPattern;
use serde_json::Value;
use service_entry::ServiceEntry;
use sidecar::Sidecar;
use std::collections::BTreeMap;

/// The maximum number of selectors for the pods that no Sidecar's `workloadSelector` matches.
const MAX_REMAINING_SELECTORS: usize = 16;

/// What applies to all namespaces.
struct Registry<'a> {
    entries: Vec<ServiceEntry<'a>>,
    mode: PolicyMode,
    /// Where findings about pods without a Sidecar are reported.
    source: Field<'a>,
}

pub(super) fn convert<'a>(output: &mut Output<'a>, configs: &[MeshConfig<'a>]) {
    let inventory = output.inventory;
    let sidecars: Vec<_> = inventory.all(NETWORKING, "Sidecar").into_iter().map(Sidecar::read).collect();
    let Some(registry) = Registry::read(inventory, configs, &sidecars) else { return };
    let root = sidecars
        .iter()
        .find(|it| it.is_default() && it.spec.object.namespace == inventory.options.istio_root_namespace);
    let mut namespaces: BTreeMap<&str, Vec<&Sidecar<'a>>> =
        registry.entries.iter().flat_map(ServiceEntry::namespaces).map(|name| (name, Vec::new())).collect();
    for sidecar in &sidecars {
        namespaces.entry(&sidecar.spec.object.namespace).or_default().push(sidecar);
    }
    let overrides = namespaces.iter().flat_map(|(namespace, own)| assign_pods(namespace, own, root));
    let overrides = overrides.map(|(pods, sidecar)| registry.allowlist(pods, sidecar));
    add_policies(output, "istio-egress", Some(registry.allowlist(PodScope::default(), root)), overrides);
}

impl<'a> Registry<'a> {
    fn read(inventory: &Inventory<'a>, configs: &[MeshConfig<'a>], sidecars: &[Sidecar<'a>]) -> Option<Self> {
        let strict = configs.iter().find(|it| it.value["outboundTrafficPolicy"]["mode"] == "REGISTRY_ONLY");
        let is_restricted =
            strict.is_some() || sidecars.iter().any(|it| it.mode == Some(PolicyMode::Enforce));
        // A difference cannot allow more if Istio allows every destination.
        let severity = if is_restricted { Severity::Widening } else { Severity::Warning };
        let default_export: Vec<_> = configs
            .iter()
            .flat_map(|it| list(&it.value["defaultServiceExportTo"]))
            .filter_map(Value::as_str)
            .collect();
        let objects = inventory.all(NETWORKING, "ServiceEntry");
        let entries: Vec<_> =
            objects.iter().filter_map(|it| ServiceEntry::read(it, &default_export, severity)).collect();
        let source = strict
            .map(|config| config.object.root())
            .or_else(|| Some(entries.first()?.object.root()))
            .or_else(|| Some(sidecars.first()?.spec.clone()))?;
        // The mesh's settings are often in the input only for their authorizers. A policy without the entries would cause an outage.
        if is_restricted && objects.is_empty() {
            source.warn(
                "REGISTRY_ONLY gives no EgressPolicy, because the input has no ServiceEntry: add those of all namespaces. If there \
                 are none, write a policy with `rules: []`",
            );
            return None;
        }
        if entries.iter().flat_map(|it| it.destinations(&HostPattern::ANY)).nth(MAX_DESTINATIONS).is_some() {
            report_too_many_destinations(&source);
            return None;
        }
        if !is_restricted && !entries.is_empty() {
            source.warn(
                "ServiceEntries give EgressPolicies with mode: Audit, because the input does not set REGISTRY_ONLY. If your mesh \
                 sets it, add the IstioOperator or the ConfigMap istio",
            );
        }
        report_lost_routing(inventory, &entries, severity);
        let mode = if strict.is_some() { PolicyMode::Enforce } else { PolicyMode::Audit };
        Some(Registry { entries, mode, source })
    }

    fn allowlist(&self, pods: PodScope, sidecar: Option<&Sidecar<'a>>) -> Allowlist<'a> {
        let namespace = pods.namespace.as_deref();
        let visible = self.entries.iter().filter(|entry| entry.is_exported_to(namespace));
        let destinations = match sidecar {
            Some(sidecar) => visible.flat_map(|entry| sidecar.imports(entry, namespace)).collect(),
            None => visible.flat_map(|entry| entry.destinations(&HostPattern::ANY)).collect(),
        };
        Allowlist {
            source: sidecar.map_or(&self.source, |it| &it.spec).clone(),
            pods,
            mode: sidecar.and_then(|it| it.mode).unwrap_or(self.mode),
            destinations,
        }
    }
}

/// Divides the pods of a namespace among its Sidecars. EgressPolicies add up, but Istio gives a pod only one Sidecar: the oldest that
/// selects it, or else the default of its namespace, or else that of the root namespace.
fn assign_pods<'s, 'a>(
    namespace: &str,
    sidecars: &[&'s Sidecar<'a>],
    root: Option<&'s Sidecar<'a>>,
) -> Vec<(PodScope, Option<&'s Sidecar<'a>>)> {
    let (defaults, selective): (Vec<&Sidecar<'a>>, Vec<_>) = sidecars.iter().partition(|it| it.is_default());
    let (mut remaining, mut assigned) = (vec![PodScope::new(namespace, Labels::new())], Vec::new());
    for sidecar in selective {
        let own = remaining.iter().filter_map(|pods| pods.intersection(&sidecar.pods));
        assigned.extend(own.map(|pods| (pods, Some(sidecar))));
        let others: Vec<_> =
            remaining.iter().filter_map(|pods| pods.without(&sidecar.pods)).flatten().collect();
        if others.len() <= MAX_REMAINING_SELECTORS {
            remaining = others;
        } else {
            sidecar.spec.get("workloadSelector").widens(
                "its pods also get the EgressPolicy of the namespace's other pods: select them by a single label",
            );
        }
    }
    for ignored in defaults.iter().skip(1) {
        ignored.spec.warn("is left out: the namespace has an older Sidecar without a workloadSelector");
    }
    let default = defaults.first().copied().or(root);
    remaining.into_iter().map(|pods| (pods, default)).chain(assigned).collect()
}

/// Reports the egress gateways and the TLS origination of the entries' hosts. Both need an exit, and the input names no cluster for it.
fn report_lost_routing(inventory: &Inventory<'_>, entries: &[ServiceEntry<'_>], severity: Severity) {
    let is_listed = |host: &Value| {
        let host = host.as_str().and_then(|host| HostPattern::parse(host).ok());
        host.is_some_and(|host| entries.iter().flat_map(|it| &it.hosts).any(|own| own.intersects(&host)))
    };
    for object in inventory.all(NETWORKING, "VirtualService") {
        let spec = &object.value["spec"];
        let is_for_pods = spec["gateways"][0].is_null() || list(&spec["gateways"]).any(|it| it == "mesh");
        if is_for_pods && list(&spec["hosts"]).any(is_listed) {
            let reason = "pods connect directly to the host of a ServiceEntry, without these routes. To replace an egress \
                          gateway, add an exit with `via`";
            object.root().note(severity, reason.to_owned());
        }
    }
    for object in inventory.all(NETWORKING, "DestinationRule") {
        let spec = &object.value["spec"];
        let policies = list(&spec["subsets"]).chain([spec]).map(|it| &it["trafficPolicy"]);
        let mut settings = policies.flat_map(|policy| list(&policy["portLevelSettings"]).chain([policy]));
        if settings.any(|it| matches!(it["tls"]["mode"].as_str(), Some("SIMPLE" | "MUTUAL")))
            && is_listed(&spec["host"])
        {
            object.root().widens(
                "pods send plaintext to this host, because only an exit originates TLS: add one with `via`, or use TLS in the application",
            );
        }
    }
}
