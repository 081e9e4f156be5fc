//! Turns expected calls into the rules of AccessPolicies and EgressPolicies, each with its evidence. Pure.
//!
//! Invariant: no name that a client or an agent sent becomes a wildcard, or makes a policy invalid.

use super::names::caller_name;
use sealane_api::observed_calls::{ExitChoice, Failover, OutsidePeer, Peer, SeenCall};
use sealane_core::identity::SpiffeId;
use sealane_core::time::Millis;
use sealane_route::egress::{HostName, is_host_local};
use sealane_route::hostname::HostPattern;
use sealane_trust::clock::rfc3339;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

/// The maximum length of a list in an AccessPolicy, and of an egress rule's ports.
pub(super) const MAX_LIST_ITEMS: usize = 64;

#[derive(Clone)]
pub(super) struct SuggestedRule {
    pub(super) evidence: Vec<String>,
    pub(super) fields: Value,
}

/// The calls of one caller, or to one destination.
#[derive(Default)]
struct Evidence<'a> {
    ports: BTreeSet<u16>,
    last_ms: BTreeMap<Option<&'a Failover>, u64>,
}

impl<'a> Evidence<'a> {
    fn add(&mut self, call: &'a SeenCall) {
        self.ports.insert(call.port);
        let last_ms = self.last_ms.entry(call.failover.as_ref()).or_default();
        *last_ms = call.last_ms.max(*last_ms);
    }
}

impl fmt::Display for Evidence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((failover, last_ms)) = self.last_ms.first_key_value() else { return Ok(()) };
        let time = rfc3339(Millis(*last_ms));
        match failover {
            None => write!(f, "last seen {}", date(&time)),
            Some(failover) => write!(f, "{failover}; last seen {} in {}", date(&time), failover.from),
        }
    }
}

/// The day of a time in RFC 3339. With a finer unit, two suggestions for the same traffic would differ.
pub(super) fn date(time: &str) -> &str {
    time.split_once('T').map_or(time, |(date, _)| date)
}

/// One rule for each identity, with the clusters that use the same ports.
pub(super) fn access_rules(calls: &[&SeenCall]) -> Vec<SuggestedRule> {
    let mut callers = BTreeMap::<_, Evidence<'_>>::new();
    for call in calls {
        let Peer::Mtls { caller, .. } = &call.peer else { continue };
        let Ok(id) = SpiffeId::parse(&caller.identity) else { continue };
        // This pattern still matches when the caller gets or loses its sidecar.
        let pattern = match id.caller().filter(|_| caller.cluster.is_some()) {
            Some((namespace, account)) => format!("*/ns/{namespace}/sa/{account}"),
            None => id.to_string(),
        };
        callers.entry((pattern, caller.cluster.as_ref(), caller_name(caller))).or_default().add(call);
    }
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for ((pattern, cluster, name), evidence) in &callers {
        groups.entry((pattern, &evidence.ports)).or_default().push((*cluster, format!("{name}: {evidence}")));
    }
    let mut rules = Vec::new();
    for ((pattern, ports), callers) in groups {
        for callers in callers.chunks(MAX_LIST_ITEMS) {
            let (clusters, evidence): (Vec<_>, Vec<_>) = callers.iter().cloned().unzip();
            let mut fields = json!({"identities": [pattern]});
            if clusters.iter().all(Option::is_some) {
                fields["clusters"] = json!(clusters);
            }
            rules.extend(with_ports(&SuggestedRule { evidence, fields }, ports));
        }
    }
    rules
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RuleDestination<'a> {
    Host { name: HostName, is_tcp: bool, via: Option<&'a ExitChoice> },
    Address(IpAddr),
}

impl<'a> RuleDestination<'a> {
    /// The name if a rule can allow the destination by it, or else the address.
    fn of(to: &'a OutsidePeer) -> Option<Self> {
        let needs_address = to.via.is_none() && to.address.is_some_and(is_host_local);
        match HostName::parse(&to.host)
            .filter(|name| !needs_address && HostPattern::parse(name.as_str()).is_ok())
        {
            Some(name) => Some(RuleDestination::Host { name, is_tcp: to.is_tcp, via: to.via.as_ref() }),
            None => to.address.map(|address| RuleDestination::Address(address.to_canonical())),
        }
    }

    fn fields(&self) -> Value {
        match self {
            RuleDestination::Address(IpAddr::V4(address)) => json!({"addresses": [format!("{address}/32")]}),
            RuleDestination::Address(IpAddr::V6(address)) => json!({"addresses": [format!("{address}/128")]}),
            RuleDestination::Host { name, is_tcp, via } => {
                let mut fields = json!({"hosts": [name.as_str()]});
                if *is_tcp {
                    fields["protocol"] = json!("TCP");
                }
                if let Some(via) = via {
                    fields["via"] = json!(via);
                }
                fields
            }
        }
    }
}

/// One rule for each outside host.
pub(super) fn egress_rules(calls: &[&SeenCall]) -> Vec<SuggestedRule> {
    let mut destinations = BTreeMap::<_, BTreeMap<&str, Evidence<'_>>>::new();
    for call in calls {
        if let Peer::Outside(to) = &call.peer
            && let Some(destination) = RuleDestination::of(to)
        {
            destinations.entry(destination).or_default().entry(&to.host).or_default().add(call);
        }
    }
    let rules = destinations.iter().flat_map(|(destination, hosts)| {
        let evidence = hosts.iter().map(|(host, evidence)| format!("{host}: {evidence}")).collect();
        let ports = hosts.values().flat_map(|evidence| &evidence.ports).copied().collect();
        with_ports(&SuggestedRule { evidence, fields: destination.fields() }, &ports)
    });
    rules.collect()
}

fn with_ports(rule: &SuggestedRule, ports: &BTreeSet<u16>) -> Vec<SuggestedRule> {
    let with = |ports: &[&u16]| {
        let mut rule = rule.clone();
        rule.fields["ports"] = json!(ports);
        rule
    };
    Vec::from_iter(ports.range(1..)).chunks(MAX_LIST_ITEMS).map(with).collect()
}
