//! Turns expected calls into the rules of AccessPolicies and EgressPolicies, each with its evidence.
//!
//! Invariant: no name that a client or an agent sent becomes a wildcard, or makes a policy invalid.

use crate::names::caller_name;
use crate::time::{date, rfc3339};
use sealane_api::observed_calls::{ExitChoice, Failover, OutsidePeer, Peer, PeerCaveat, SeenCall};
use sealane_core::identity::SpiffeId;
use sealane_core::text::name_list;
use sealane_route::egress::RuleTarget;
use sealane_route::spec::{
    AccessRuleSpec, EgressProtocol, EgressRuleSpec, MAX_LIST_ITEMS, Port, PortEntry, ViaSpec, to_json,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

#[derive(Debug, Clone)]
pub(crate) struct SuggestedRule {
    pub(crate) evidence: Vec<String>,
    pub(crate) fields: Value,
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
        let time = rfc3339(*last_ms);
        match failover {
            None => write!(f, "last seen {}", date(&time)),
            Some(failover) => write!(f, "{failover}; last seen {} in {}", date(&time), failover.from),
        }
    }
}

/// One rule for each identity, with the clusters that use the same ports.
pub(crate) fn access_rules(calls: &[&SeenCall]) -> Vec<SuggestedRule> {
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
            // A caller from a foreign mesh has no cluster.
            let clusters: Option<Vec<String>> = clusters.into_iter().map(|it| it.cloned()).collect();
            let spec = AccessRuleSpec {
                identities: vec![pattern.clone()].into(),
                clusters: clusters.unwrap_or_default().into(),
                ..AccessRuleSpec::default()
            };
            rules.extend(with_ports(&evidence, ports, |ports| {
                to_json(&AccessRuleSpec { ports: ports.iter().copied().map(Port).collect(), ..spec.clone() })
            }));
        }
    }
    rules
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RuleDestination<'a> {
    target: RuleTarget,
    via: Option<&'a ExitChoice>,
}

impl<'a> RuleDestination<'a> {
    fn all_of(to: &'a OutsidePeer, port: u16) -> Vec<Self> {
        let host = to.at(port);
        match host.host_target().zip(to.via.as_ref()) {
            Some((target, via)) => vec![RuleDestination { target, via: Some(via) }],
            None => {
                host.rule_targets().into_iter().map(|target| RuleDestination { target, via: None }).collect()
            }
        }
    }

    /// Uses only the forms that agents and proxies of 0.4 know.
    fn spec(&self, ports: &[u16]) -> EgressRuleSpec {
        let mut spec = EgressRuleSpec {
            ports: ports.iter().copied().map(PortEntry::Single).collect(),
            via: self.via.map(|via| ViaSpec {
                service: Some(via.service.clone()),
                clusters: via.clusters.clone().into(),
            }),
            ..EgressRuleSpec::default()
        };
        match &self.target {
            RuleTarget::Address(IpAddr::V4(address)) => spec.addresses = vec![format!("{address}/32")].into(),
            RuleTarget::Address(IpAddr::V6(address)) => {
                spec.addresses = vec![format!("{address}/128")].into()
            }
            RuleTarget::Host { name, is_tcp } => {
                spec.hosts = vec![name.to_string()].into();
                spec.protocol = is_tcp.then_some(EgressProtocol::Tcp);
            }
        }
        spec
    }
}

/// One rule for each outside host.
pub(crate) fn egress_rules(calls: &[&SeenCall]) -> Vec<SuggestedRule> {
    let mut destinations = BTreeMap::<_, BTreeMap<&str, Evidence<'_>>>::new();
    for call in calls {
        let Peer::Outside(to) = &call.peer else { continue };
        for destination in RuleDestination::all_of(to, call.port) {
            destinations.entry(destination).or_default().entry(&to.host).or_default().add(call);
        }
    }
    let rules = destinations.iter().flat_map(|(destination, hosts)| {
        let evidence: Vec<_> = hosts.iter().map(|(host, evidence)| format!("{host}: {evidence}")).collect();
        let ports = hosts.values().flat_map(|evidence| &evidence.ports).copied().collect();
        with_ports(&evidence, &ports, |ports| to_json(&destination.spec(ports)))
    });
    rules.collect()
}

/// What a reviewer must know about the hosts that were not verified.
pub(crate) fn caveat_notes(calls: &[&SeenCall]) -> Vec<String> {
    let mut hosts = BTreeMap::<_, BTreeSet<&str>>::new();
    for call in calls {
        if let Peer::Outside(OutsidePeer { host, caveat: Some(caveat), via: None, .. }) = &call.peer {
            hosts.entry(*caveat).or_default().insert(host);
        }
    }
    let notes = hosts.into_iter().map(|(caveat, hosts)| {
        let hosts = name_list(hosts);
        match caveat {
            PeerCaveat::OtherAddresses => format!(
                "{hosts} did not resolve to the dialled address, which therefore has a rule too: delete that rule if the host rotates its addresses"
            ),
            PeerCaveat::LookupFailed => format!(
                "the proxy could not resolve {hosts}, so the dialled address has a rule too: delete that rule if the name resolves in the pod"
            ),
            PeerCaveat::ServiceEndpoint => format!(
                "the calls to {hosts} went through a Service: a policy needs their rules only with strict: [ServiceEndpoints]"
            ),
            PeerCaveat::EncryptedClientHello => format!(
                "{hosts} may be the public name of Encrypted Client Hello (ECH), which allows every site behind it: list the true host with protocol: TCP instead"
            ),
        }
    });
    notes.collect()
}

/// As many rules as the ports need. `fields` writes the rule for some of them.
fn with_ports(
    evidence: &[String],
    ports: &BTreeSet<u16>,
    fields: impl Fn(&[u16]) -> Value,
) -> Vec<SuggestedRule> {
    let rule = |ports: &[u16]| SuggestedRule { evidence: evidence.to_vec(), fields: fields(ports) };
    Vec::from_iter(ports.range(1..).copied()).chunks(MAX_LIST_ITEMS).map(rule).collect()
}
