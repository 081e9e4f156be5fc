//! Finds the deny rules with `hosts` that a Gateway's client can bypass: a route of a denied host also serves another host. Pure.
//!
//! Each pattern of the listeners, routes and access rules is tried as a name. As a name, `*.example.com` stands for the names that no
//! more specific pattern matches, and the empty pattern for those that no other pattern matches.

use crate::index::{ClusterIndex, IndexedPolicy, PolicyKey};
use crate::policy_status::PolicyStatus;
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_ingress::output::{TranslatedGateway, Translation};
use sealane_core::diagnostics::report::{ReportEffect, ReportReason};
use sealane_ingress::config::{Listener, ListenerProtocol, VirtualHost};
use sealane_ingress::router::{Router, index_tables};
use sealane_route::access::{AccessPolicy, AccessRule, PolicyMode};
use sealane_route::hostname::{HostMap, HostPattern};
use sealane_route::kind::ObjectKind;
use sealane_route::table::{Backend, Rule};
use std::collections::{BTreeMap, BTreeSet};

/// The most comparisons for one policy. The agent holds a lock meanwhile, and tenants write the routes and the rules.
const MAX_COMPARISONS: usize = 1 << 22;
/// Indexing a route's rule counts as this many comparisons.
const COMPARISONS_PER_INDEXED_RULE: usize = 32;

/// Reports each deny rule of a Gateway's policy that a client can bypass with another host name.
pub(super) fn check_denied_hosts(
    status: &mut PolicyStatus,
    index: &ClusterIndex,
    gateways: &Translation,
    key: &PolicyKey,
    policy: &IndexedPolicy,
) {
    let (Some(name), Some(access)) = (policy.target.gateway(), &policy.access) else { return };
    let is_host_deny = |(_, rule): &(usize, &AccessRule)| rule.is_deny() && !rule.hosts.is_empty();
    let denies = Vec::from_iter(access.rules.iter().enumerate().filter(is_host_deny));
    let name = ObjectName { namespace: key.namespace.to_string(), name: name.to_owned() };
    let gateway = gateways.gateways.get(&name).or_else(|| gateways.unprovisioned.get(&name));
    let Some(gateway) = gateway.filter(|_| !denies.is_empty()) else { return };
    let applied = index
        .policies_of_gateway(&key.namespace, &name.name)
        .into_iter()
        .filter(|(other_key, other)| *other_key == key || other.mode() == Some(PolicyMode::Enforce));
    let check = HostCheck::new(gateway, applied.filter_map(|(_, other)| other.access.as_deref()));
    let mut budget = ComparisonBudget(MAX_COMPARISONS);
    for (at, deny) in denies {
        let field = format!("spec.rules[{at}]");
        match check.find_bypass(deny, &mut budget) {
            Ok(None) => {}
            Ok(Some(HostBypass { route, denied, other })) => {
                let other = if *other == HostPattern::ANY { "any other host" } else { other.as_str() };
                let message = format!(
                    "{field} denies {denied}, but {route} serves that host and also {other}. Limit the route's hostnames, or deny \
                     its other hosts too"
                );
                status.report(
                    &field,
                    ReportReason::DenyMissesHosts,
                    ReportEffect::OtherHostReachesBackend,
                    message,
                );
            }
            Err(BudgetExceeded) => {
                let message = format!(
                    "the Gateway has too many routes and rules to check whether another host name bypasses {field}"
                );
                status.report(&field, ReportReason::TooManyRoutes, ReportEffect::Unspecified, message);
                return;
            }
        }
    }
}

/// A route that serves a denied host and another one.
struct HostBypass<'a> {
    /// The route, such as `HTTPRoute shop/admin`.
    route: String,
    denied: &'a HostPattern,
    other: &'a HostPattern,
}

/// The number of comparisons that are left.
struct ComparisonBudget(usize);

struct BudgetExceeded;

impl ComparisonBudget {
    fn spend(&mut self, comparisons: usize) -> Result<(), BudgetExceeded> {
        self.0 = self.0.checked_sub(comparisons).ok_or(BudgetExceeded)?;
        Ok(())
    }
}

/// The hosts, routes and access rules of one Gateway.
struct HostCheck<'a> {
    /// The listeners, without their routes.
    listeners: Router,
    ports: BTreeSet<u16>,
    hosts: BTreeSet<&'a HostPattern>,
    /// By the listener's name.
    virtual_hosts: BTreeMap<&'a str, HostMap<&'a VirtualHost>>,
    rules: Vec<&'a AccessRule>,
    /// Whether a request needs an allow rule.
    needs_allow: bool,
}

/// A name on the listener that owns it.
struct ServedHost<'a> {
    host: &'a HostPattern,
    listener: &'a Listener,
    /// The most specific first.
    virtual_hosts: Vec<&'a VirtualHost>,
}

impl<'a> HostCheck<'a> {
    fn new(gateway: &'a TranslatedGateway, policies: impl Iterator<Item = &'a AccessPolicy>) -> Self {
        let (mut rules, mut needs_allow) = (Vec::new(), false);
        for policy in policies {
            needs_allow |= policy.rules.is_empty() || policy.rules.iter().any(|rule| !rule.is_deny());
            rules.extend(policy.rules.iter());
        }
        let mut virtual_hosts = BTreeMap::<&str, HostMap<&VirtualHost>>::new();
        for (key, host) in &gateway.virtual_hosts {
            virtual_hosts.entry(&key.listener).or_default().insert(&key.hostname, host);
        }
        let listeners = &gateway.config.listeners;
        let of_rules = rules.iter().copied().flat_map(with_exceptions).flat_map(|rule| &rule.hosts);
        let of_routes = gateway.virtual_hosts.keys().map(|key| &key.hostname);
        HostCheck {
            listeners: Router::new(listeners, []),
            ports: listeners.iter().map(|listener| listener.port).collect(),
            hosts: listeners
                .iter()
                .map(|listener| &listener.hostname)
                .chain(of_routes)
                .chain(of_rules)
                .collect(),
            virtual_hosts,
            rules,
            needs_allow,
        }
    }

    /// The names on the ports of `deny`. A TCP listener sees no name.
    fn served_hosts<'s>(&'s self, deny: &'s AccessRule) -> impl Iterator<Item = Option<ServedHost<'s>>> {
        let ports = self.ports.iter().filter(|port| deny.has_port(**port));
        ports.flat_map(move |port| {
            self.hosts.iter().map(move |host| {
                let listener = &self.listeners.listener(*port, host.as_str())?.listener;
                let of_listener = self.virtual_hosts.get(listener.name.as_str())?;
                let virtual_hosts = of_listener.matching(host.as_str()).copied().collect();
                (listener.protocol != ListenerProtocol::Tcp).then_some(ServedHost {
                    host,
                    listener,
                    virtual_hosts,
                })
            })
        })
    }

    fn find_bypass<'s>(
        &'s self,
        deny: &'s AccessRule,
        budget: &mut ComparisonBudget,
    ) -> Result<Option<HostBypass<'s>>, BudgetExceeded> {
        let (mut protected, mut others) = (BTreeMap::new(), Vec::new());
        for served in self.served_hosts(deny) {
            budget.spend(item_count(deny))?;
            let Some(served) = served else { continue };
            if !with_exceptions(deny).any(|rule| names(rule, served.host)) {
                others.push(served);
            } else if served.is_denied_by(deny) {
                budget.spend(served.rules().count() * (1 + deny.paths.len()))?;
                for (kind, rule) in served.protected_rules(deny) {
                    protected.entry((rule.route.as_str(), rule.index)).or_insert((kind, served.host));
                }
            }
        }
        let access_cost =
            self.rules.iter().map(|rule| item_count(rule)).sum::<usize>() * (1 + deny.paths.len());
        for other in others {
            let rule_count = other.rules().count();
            budget.spend(rule_count)?;
            if !other.rules().any(|rule| protected.contains_key(&(rule.route.as_str(), rule.index))) {
                continue;
            }
            budget.spend(access_cost + rule_count * COMPARISONS_PER_INDEXED_RULE)?;
            if self.is_open(&other, deny)
                && let Some(bypass) = other.find_reachable(|rule| {
                    let (kind, denied) = *protected.get(&(rule.route.as_str(), rule.index))?;
                    Some(HostBypass {
                        route: format!("{} {}", kind.as_str(), rule.route),
                        denied,
                        other: other.host,
                    })
                })
            {
                return Ok(Some(bypass));
            }
        }
        Ok(None)
    }

    /// Whether the requests that `deny` refuses are admitted for this host. An allow rule that names the host and restricts its
    /// clients does not count: the user has given the host a restriction of its own.
    fn is_open(&self, served: &ServedHost<'_>, deny: &AccessRule) -> bool {
        let applies = |rule: &&AccessRule| {
            rule.has_port(served.listener.port) && (rule.hosts.is_empty() || names(rule, served.host))
        };
        let refuses = |rule: &AccessRule| {
            rule.is_deny()
                && (served.is_http() || !rule.is_http() || !rule.hosts.is_empty() || !rule.ports.is_empty())
                && rule.covers_requests(deny)
                && (rule.addresses.is_empty() || rule.addresses == deny.addresses)
                && rule
                    .exceptions()
                    .iter()
                    .all(|exception| !applies(&exception) || deny.exceptions().contains(exception))
        };
        let admits = |rule: &AccessRule| {
            let is_own_restriction =
                !rule.hosts.is_empty() && (!rule.addresses.is_empty() || rule.checks_credentials());
            let fits = if served.is_http() { rule.shares_requests(deny) } else { !rule.is_http() };
            !rule.is_deny() && !is_own_restriction && fits
        };
        let rules = || self.rules.iter().copied().filter(applies);
        !rules().any(refuses) && (!self.needs_allow || rules().any(admits))
    }
}

impl<'a> ServedHost<'a> {
    fn is_http(&self) -> bool {
        matches!(self.listener.protocol, ListenerProtocol::Http | ListenerProtocol::Https)
    }

    /// Whether `deny` names this host, and no exception exempts all its requests.
    fn is_denied_by(&self, deny: &AccessRule) -> bool {
        let exempts = |exception: &AccessRule| {
            has_only_hosts(exception) && exception.has_port(self.listener.port) && names(exception, self.host)
        };
        names(deny, self.host) && !deny.exceptions().iter().any(exempts)
    }

    fn rules(&self) -> impl Iterator<Item = &Rule<Backend>> {
        self.virtual_hosts.iter().flat_map(|host| &host.tables).flat_map(|table| &table.rules)
    }

    /// The rules with backends that `deny` protects. Only the most specific virtual host that has a denied path counts: it is no fault
    /// that a request falls through from there to a route for other hosts.
    fn protected_rules(&self, deny: &AccessRule) -> Vec<(ObjectKind, &'a Rule<Backend>)> {
        let has_denied_path = |rule: &Rule<Backend>| {
            !self.is_http()
                || deny.paths.is_empty()
                || rule.matches.iter().any(|own| deny.paths.iter().any(|path| path.may_intersect(&own.path)))
        };
        for host in self.virtual_hosts.iter().copied() {
            let all = host.tables.iter().flat_map(|table| table.rules.iter().map(|rule| (table.kind, rule)));
            let mut rules = Vec::from_iter(all.filter(|(_, rule)| has_denied_path(rule)));
            if !rules.is_empty() {
                // A route's `hostnames` cannot exclude a name from a wildcard, so users write such a deny rule.
                let excludes_name = has_only_hosts(deny)
                    && host.key.hostname.as_str().starts_with('*')
                    && host.key.hostname != *self.host;
                rules.retain(|(_, rule)| {
                    !excludes_name && rule.filters.redirect.is_none() && !rule.backends.is_empty()
                });
                return rules;
            }
        }
        Vec::new()
    }

    /// Searches the rules that no other rule shadows for this name.
    fn find_reachable<T>(&self, find: impl FnMut(&Rule<Backend>) -> Option<T>) -> Option<T> {
        let tables = Vec::from_iter(
            self.virtual_hosts.iter().map(|host| (&host.key, index_tables(VirtualHost::clone(host)))),
        );
        let router = Router::new(
            std::slice::from_ref(self.listener),
            tables.iter().map(|(key, tables)| (*key, tables)),
        );
        let name = self.host.as_str();
        router.listener(self.listener.port, name)?.reachable_rules(name).into_iter().find_map(find)
    }
}

fn with_exceptions(rule: &AccessRule) -> impl Iterator<Item = &AccessRule> {
    std::iter::once(rule).chain(rule.exceptions())
}

fn names(rule: &AccessRule, host: &HostPattern) -> bool {
    rule.hosts.iter().any(|own| own.matches(host.as_str()))
}

/// Whether a rule matches every client and request of its hosts and ports.
fn has_only_hosts(rule: &AccessRule) -> bool {
    !rule.is_http() && rule.addresses.is_empty() && rule.exceptions().is_empty()
}

fn item_count(rule: &AccessRule) -> usize {
    with_exceptions(rule).map(|part| 1 + part.hosts.len() + part.addresses.len() + part.paths.len()).sum()
}

#[cfg(test)]
mod tests;
