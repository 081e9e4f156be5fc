//! Reports the pods and ports that the other mesh protects and the converted policies do not, or the reverse.

use crate::field::Field;
use crate::inventory::Inventory;
use crate::labels::Labels;
use crate::scope::PodScope;
use crate::scope_index::ScopeIndex;
use std::collections::BTreeSet;

/// The annotations that take inbound ports out of the other mesh, and so out of its policies.
const PORT_EXCLUSIONS: [&str; 5] = [
    "traffic.sidecar.istio.io/excludeInboundPorts",
    "traffic.sidecar.istio.io/includeInboundPorts",
    "config.linkerd.io/skip-inbound-ports",
    "consul.hashicorp.com/transparent-proxy-exclude-inbound-ports",
    "openservicemesh.io/inbound-port-exclusion-list",
];

/// For a mesh that can refuse calls by default: reports the Services without a policy, in the namespaces of these policies.
pub(crate) fn reject_unprotected_services(inventory: &Inventory<'_>, policies: Vec<PodScope>, remedy: &str) {
    let namespaces: BTreeSet<_> = policies.iter().filter_map(|scope| scope.namespace.clone()).collect();
    let policies: ScopeIndex<()> = policies.into_iter().map(|scope| (scope, ())).collect();
    let is_protected = |pods: PodScope| policies.covering(&pods).next().is_some();
    for namespace in namespaces {
        for service in inventory
            .selected_services(&PodScope::new(&namespace, Labels::new()))
            .filter(|it| !is_protected(it.pods()))
        {
            let mut workloads = inventory.selected_workloads(&service.pods()).peekable();
            if workloads.peek().is_none() || !workloads.all(|workload| is_protected(workload.pods())) {
                service.object.root().fail(format!(
                    "has pods without a policy. They would admit everybody, although the other mesh may refuse calls by default: {remedy}"
                ));
            }
        }
    }
}

/// Warns of ports that were outside the other mesh, at the pods of these policies.
pub(crate) fn warn_of_excluded_ports(inventory: &Inventory<'_>, policies: &ScopeIndex<()>) {
    let namespaces = inventory
        .all("", "Namespace")
        .into_iter()
        .map(|it| (it.annotations(), PodScope::new(&it.name, Labels::new())));
    for (annotations, pods) in
        namespaces.chain(inventory.workloads(None).map(|it| (it.annotations(), it.pods())))
    {
        for field in PORT_EXCLUSIONS.map(|name| annotations.get(name)) {
            if field.is_set() && field.peek() != "*" && policies.overlapping(&pods).next().is_some() {
                field.warn("is not converted, so policies apply to all ports: list the open ports in the pods' annotation sealane.dev/exclude-inbound-ports");
            }
        }
    }
}

impl PodScope {
    /// Warns of a selector that matches no workload. If the input has none, the selectors of its Services stand for the pods' labels.
    pub(crate) fn warn_if_unmatched(&self, field: &Field<'_>, inventory: &Inventory<'_>) {
        if self.gateway.is_some()
            || self.labels.is_empty() && self.expressions.is_empty()
            || field.object.has_errors()
        {
            return;
        }
        let is_matched = match inventory.workloads(self.namespace.as_deref()).next() {
            Some(_) => inventory.selected_workloads(self).next().is_some(),
            None => inventory.selected_services(self).next().is_some(),
        };
        if !is_matched {
            field.warn("selects no workload of the input, so it may protect no pod: check the selector, or add the workload");
        }
    }
}
