//! Builds EgressPolicies from the outside destinations that another mesh allows.
//!
//! In Istio and Linkerd, a namespace can allow more than the default for all namespaces. It cannot exceed Sealane's ceiling. So the
//! default becomes a ceiling only if no namespace exceeds it. Otherwise each namespace of the input gets a copy.

use crate::field::Field;
use crate::inventory::Inventory;
use crate::labels::Labels;
use crate::manifest::{SEALANE_VERSION, check_manifest, manifest};
use crate::output::Output;
use crate::scope::PodScope;
use sealane_core::net::cidr::Cidr;
use sealane_route::access::PolicyMode;
use sealane_route::hostname::HostPattern;
use sealane_route::spec::{
    EgressPolicySpec, EgressProtocol, EgressRuleSpec, List, MAX_LIST_ITEMS, PortEntry, to_json,
};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of destinations in all allowlists together. Copies for many namespaces multiply the input.
pub(crate) const MAX_DESTINATIONS: usize = 1_000_000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EgressTarget {
    /// A TLS server name or a `Host`.
    Host(HostPattern),
    /// The addresses of a name.
    TcpHost(HostPattern),
    Addresses(Cidr),
    UdpAddresses(Cidr),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AllowedDestination {
    pub(crate) target: EgressTarget,
    /// `None` for all ports.
    pub(crate) port: Option<u16>,
}

/// All outside destinations that some pods may connect to.
#[derive(Debug, Clone)]
pub(crate) struct Allowlist<'a> {
    /// Where findings are reported.
    pub(crate) source: Field<'a>,
    pub(crate) pods: PodScope,
    /// `Audit` if the other mesh also allows all other destinations.
    pub(crate) mode: PolicyMode,
    pub(crate) destinations: BTreeSet<AllowedDestination>,
}

impl Allowlist<'_> {
    fn is_enforced(&self) -> bool {
        self.mode == PolicyMode::Enforce
    }

    fn is_ceiling_of(&self, other: &Self) -> bool {
        other.is_enforced() && other.destinations.is_subset(&self.destinations)
    }

    /// Targets of one kind that have the same ports share a rule.
    fn rules(&self) -> Vec<EgressRuleSpec> {
        let mut ports_by_target = BTreeMap::<_, Vec<u16>>::new();
        for AllowedDestination { target, port } in &self.destinations {
            ports_by_target.entry(target).or_default().extend(port);
        }
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        for (target, ports) in &ports_by_target {
            let (is_host, protocol, text) = match target {
                EgressTarget::Host(host) => (true, None, host.to_string()),
                EgressTarget::TcpHost(host) => (true, Some(EgressProtocol::Tcp), host.to_string()),
                EgressTarget::Addresses(range) => (false, None, range.to_string()),
                EgressTarget::UdpAddresses(range) => (false, Some(EgressProtocol::Udp), range.to_string()),
            };
            for ports in chunks(ports) {
                groups.entry((is_host, protocol, ports)).or_default().push(text.clone());
            }
        }
        let rules = groups.iter().flat_map(|(&(is_host, protocol, ports), targets)| {
            chunks(targets).map(move |targets| {
                let targets = List::from(targets.to_vec());
                let (hosts, addresses) =
                    if is_host { (targets, List::default()) } else { (List::default(), targets) };
                let ports = ports.iter().copied().map(PortEntry::Single).collect();
                EgressRuleSpec { hosts, addresses, ports, protocol, ..EgressRuleSpec::default() }
            })
        });
        rules.collect()
    }
}

/// Splits a list, to stay within the limits of an EgressPolicy. An empty list has one empty chunk.
fn chunks<T>(items: &[T]) -> impl Iterator<Item = &[T]> {
    items.chunks(MAX_LIST_ITEMS).chain(items.is_empty().then_some(items))
}

/// Adds the policies of one mesh. `default` applies to each namespace that has none of the `overrides`.
pub(crate) fn add_policies<'a>(
    output: &mut Output<'a>,
    name: &str,
    default: Option<Allowlist<'a>>,
    overrides: impl Iterator<Item = Allowlist<'a>>,
) {
    let Some(mut lists) = collect_bounded(overrides) else { return };
    match default {
        Some(default) if default.is_enforced() && lists.iter().all(|list| default.is_ceiling_of(list)) => {
            default.source.warn(
                "gives an enforced EgressPolicy for all namespaces: the input must have the outside destinations of all of them",
            );
            lists.retain(|list| list.destinations != default.destinations);
            lists.insert(0, default);
        }
        Some(default) => {
            if default.is_enforced() {
                default.source.widens(
                    "restricts the egress of all namespaces, but some of them allow more, so only the namespaces of the input get an EgressPolicy",
                );
            }
            let mut namespaces = namespaces(output.inventory);
            for namespace in lists.iter().filter_map(|list| list.pods.namespace.as_deref()) {
                namespaces.remove(namespace);
            }
            let copy =
                |namespace| Allowlist { pods: PodScope::new(namespace, Labels::new()), ..default.clone() };
            lists = collect_bounded(lists.into_iter().chain(namespaces.into_iter().map(copy)))
                .unwrap_or_default();
        }
        None => {}
    }
    for list in lists.iter().filter(|list| list.is_enforced() || !list.destinations.is_empty()) {
        add_policy(output, name, list);
    }
}

fn collect_bounded<'a>(lists: impl Iterator<Item = Allowlist<'a>>) -> Option<Vec<Allowlist<'a>>> {
    let (mut all, mut size) = (Vec::new(), 0);
    for list in lists {
        size += list.destinations.len();
        if size > MAX_DESTINATIONS {
            report_too_many_destinations(&list.source);
            return None;
        }
        all.push(list);
    }
    Some(all)
}

pub(crate) fn report_too_many_destinations(field: &Field<'_>) {
    field.fail(format!(
        "the EgressPolicies would have more than {MAX_DESTINATIONS} destinations: convert fewer namespaces at a time"
    ));
}

/// The namespaces that the input declares, or in which it has a Service or a workload.
fn namespaces<'a>(inventory: &Inventory<'a>) -> BTreeSet<&'a str> {
    let declared = inventory.all("", "Namespace").into_iter().map(|it| it.name.as_str());
    let members = inventory.workloads(None).map(|it| it.template.object).chain(inventory.all("", "Service"));
    declared.chain(members.map(|it| it.namespace.as_str())).collect()
}

fn add_policy(output: &mut Output<'_>, name: &str, list: &Allowlist<'_>) {
    let agent_namespace = &output.inventory.options.agent_namespace;
    if list.pods.namespace.as_ref() == Some(agent_namespace) {
        if list.is_enforced() {
            list.source.widens(format!(
                "gives no EgressPolicy for {agent_namespace}, because a policy there applies to all namespaces"
            ));
        }
        return;
    }
    let namespace = list.pods.namespace.as_ref().unwrap_or(agent_namespace);
    for rules in chunks(&list.rules()) {
        let spec = to_json(&EgressPolicySpec {
            pod_selector: Some(list.pods.selector()),
            mode: Some(list.mode),
            rules: Some(rules.to_vec()),
            ..EgressPolicySpec::default()
        });
        let mut policy = manifest(SEALANE_VERSION, "EgressPolicy", (namespace, name), spec);
        if rules.is_empty() {
            policy["spec"]["rules"] = json!([]);
        }
        // It is printed even if its source has an error: without it, the pods could connect to any host.
        if check_manifest(&list.source, &policy) {
            output.add(Vec::new(), policy);
        }
    }
}

/// Parses an address range, or a single address.
pub(crate) fn parse_range(text: &str) -> Option<Cidr> {
    let width = if text.contains(':') { 128 } else { 32 };
    text.parse().or_else(|_| format!("{text}/{width}").parse()).ok()
}

pub(crate) fn read_range(field: &Field<'_>) -> Option<Cidr> {
    let range = parse_range(field.required_text()?);
    if range.is_none() {
        field.fail("must be an address, or a range such as 192.0.2.0/24");
    }
    range
}

pub(crate) fn read_host(field: &Field<'_>) -> Option<HostPattern> {
    let text = field.required_text()?;
    if parse_range(text).is_some() {
        field.fail("must be a DNS name, and not an address");
        return None;
    }
    HostPattern::parse(text).inspect_err(|error| field.fail(error.to_string())).ok()
}

pub(crate) fn read_port(field: &Field<'_>) -> Option<u16> {
    let port = field.require(field.integer())?;
    if port == 0 {
        field.fail("must be from 1 to 65535");
    }
    (port != 0).then_some(port)
}
