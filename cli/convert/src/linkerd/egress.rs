//! Linkerd's EgressNetworks. A namespace that has one ignores those of the global namespace. An address outside all networks is allowed.

mod network;
mod route;

use super::POLICY;
use crate::egress::{AllowedDestination, Allowlist, EgressTarget, add_policies};
use crate::output::Output;
use crate::scope::PodScope;
use network::{EgressNetwork, partition};
use route::EgressRoute;
use sealane_route::access::PolicyMode;
use std::collections::{BTreeMap, BTreeSet};

const KIND: &str = "EgressNetwork";

pub(super) fn convert(output: &mut Output<'_>) {
    let inventory = output.inventory;
    let mut networks = BTreeMap::<&str, Vec<_>>::new();
    for object in inventory.all(POLICY, KIND) {
        networks.entry(&object.namespace).or_default().push(EgressNetwork::read(object));
    }
    let routes = route::read_all(inventory);
    let global_namespace = inventory.options.linkerd_egress_namespace.as_str();
    let global = networks.get(global_namespace);
    let mut namespaces: BTreeSet<_> =
        routes.iter().map(|it| it.spec.object.namespace.as_str()).chain(networks.keys().copied()).collect();
    namespaces.remove(global_namespace);
    let overrides = namespaces
        .into_iter()
        .filter_map(|name| allowlist(Some(name), networks.get(name).or(global)?, &routes));
    add_policies(output, "linkerd-egress", global.and_then(|it| allowlist(None, it, &routes)), overrides);
}

/// `namespace` is that of the pods; `None` for one that no object names.
fn allowlist<'a>(
    namespace: Option<&str>,
    networks: &[EgressNetwork<'a>],
    routes: &[EgressRoute<'a>],
) -> Option<Allowlist<'a>> {
    let denying = networks.iter().find(|it| it.denies);
    let mut list = Allowlist {
        source: denying.or(networks.first())?.object.root(),
        pods: PodScope { namespace: namespace.map(str::to_owned), ..PodScope::default() },
        mode: PolicyMode::Enforce,
        destinations: BTreeSet::new(),
    };
    if denying.is_none() {
        list.source.warn("allows every destination, so it needs no EgressPolicy");
        return Some(Allowlist { mode: PolicyMode::Audit, ..list });
    }
    if networks.iter().any(|it| it.object.has_errors()) {
        return Some(list);
    }
    let parts = partition(networks);
    let has_several_denying = parts.keys().flatten().count() > 1;
    for (denier, ranges) in parts {
        let addresses = ranges.iter().copied().map(EgressTarget::Addresses);
        let Some(network) = denier.map(|at| networks[at].object) else {
            list.destinations.extend(addresses.map(|target| AllowedDestination { target, port: None }));
            continue;
        };
        for route in route::active(routes, network, namespace) {
            route.report_lost_conditions();
            let allow = |target| AllowedDestination { target, port: Some(route.port) };
            list.destinations.extend(route.hosts.iter().cloned().map(EgressTarget::Host).map(allow));
            if route.hosts.is_empty() {
                list.destinations.extend(addresses.clone().map(allow));
            } else if has_several_denying {
                route
                    .spec
                    .get("hostnames")
                    .widens(format!("are allowed at any address, also outside {network}"));
            }
        }
    }
    Some(list)
}
