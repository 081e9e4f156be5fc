//! Merges the objects of one Service or import into a [`Routing`], and says what became of each (GEP-1294).

use crate::filter::Filters;
use crate::kind::ObjectKind;
use crate::limits::{MAX_BYTES_PER_PARENT, MAX_MATCHES_PER_PORT, MAX_REGEXES_PER_PORT};
use crate::matches::RequestMatch;
use crate::object::{BackendRef, ObjectContent, ObjectKey, ParentRef, RoutingObject, Target};
use crate::policy::TrafficPolicySpec;
use crate::table::{ActivePolicy, Backend, InvalidBackend, PortRoutes, Routing, Rule};
use crate::validation::SpecError;
use sealane_core::model::service::{Port, Protocol};
use std::collections::BTreeMap;

/// The `controllerName` in the status of routes.
pub const CONTROLLER_NAME: &str = "sealane.dev/mesh";

/// A status condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteCondition {
    /// The type, such as `Accepted`.
    pub kind: &'static str,
    /// The status.
    pub is_true: bool,
    /// The reason, such as `Conflicted`.
    pub reason: &'static str,
    /// The message.
    pub message: String,
}

impl RouteCondition {
    /// The condition `Accepted=False`.
    pub fn rejected(reason: &'static str, message: impl ToString) -> Self {
        RouteCondition { kind: "Accepted", is_true: false, reason, message: message.to_string() }
    }

    /// The condition `ResolvedRefs=False`.
    pub fn unresolved(reason: &'static str, message: impl ToString) -> Self {
        RouteCondition { kind: "ResolvedRefs", ..RouteCondition::rejected(reason, message) }
    }

    /// The condition `Accepted=False` of an object with an invalid field.
    #[must_use]
    pub fn invalid(error: &SpecError) -> Self {
        RouteCondition::rejected(
            if error.is_incompatible { "IncompatibleFilters" } else { "UnsupportedValue" },
            error,
        )
    }

    /// A true condition whose reason is its type.
    #[must_use]
    pub fn holds(kind: &'static str, message: String) -> Self {
        RouteCondition { kind, is_true: true, reason: kind, message }
    }

    /// Whether the condition reports a fault.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        match self.kind {
            "PartiallyInvalid" | "Conflicted" => self.is_true,
            _ => !self.is_true,
        }
    }
}

/// The conditions of one object for one of its parents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentStatus {
    /// The object.
    pub object: ObjectKey,
    /// The index in [`RoutingObject::parents`].
    pub parent: usize,
    /// The conditions, `Accepted` first.
    pub conditions: Vec<RouteCondition>,
}

/// The result of [`compile`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompiledRouting {
    /// What proxies get.
    pub routing: Routing,
    /// What the objects' authors get.
    pub statuses: Vec<ParentStatus>,
}

/// Merges the objects that hold together for the callers of `parent`.
///
/// `ports` are the parent's ports, or why it cannot be a parent. `resolve` finds a port of a backend, or returns
/// [`RouteCondition::unresolved`].
pub fn compile<'a>(
    parent: &Target,
    ports: Result<&[Port], &RouteCondition>,
    objects: impl IntoIterator<Item = &'a RoutingObject>,
    resolve: impl Fn(&RoutingObject, &Target, u16) -> Result<Backend, RouteCondition>,
) -> CompiledRouting {
    let mut objects: Vec<&RoutingObject> = objects.into_iter().collect();
    objects.sort_by_key(|object| (object.meta.key.kind, object.meta.created, &object.meta.key));
    let (mut merger, mut statuses) = (Merger::default(), Vec::new());
    for object in objects {
        let (rules, resolved) = resolve_rules(object, &resolve);
        for (index, reference) in object.parents.iter().enumerate().filter(|(_, p)| p.target == *parent) {
            let accepted = ports.map_err(Clone::clone).and_then(|ports| match &object.content {
                Ok(ObjectContent::Rules(_)) => {
                    merger.add_route(object, &rules, select_ports(object, reference, ports)?)
                }
                Ok(ObjectContent::Policy(spec)) => {
                    merger.add_policy(object, spec, select_ports(object, reference, ports)?)
                }
                Err(error) => Err(RouteCondition::invalid(error)),
            });
            let conditions = parent_conditions(object, accepted, resolved.clone());
            statuses.push(ParentStatus { object: object.meta.key.clone(), parent: index, conditions });
        }
    }
    CompiledRouting { routing: merger.routing, statuses }
}

/// The conditions of an object for one parent. `accepted` is the message of `Accepted`, or the refusal.
#[must_use]
pub fn parent_conditions(
    object: &RoutingObject,
    accepted: Result<String, RouteCondition>,
    resolved: Option<RouteCondition>,
) -> Vec<RouteCondition> {
    let dropped = object.dropped.first().filter(|_| accepted.is_ok()).map(|error| RouteCondition {
        reason: "UnsupportedValue",
        ..RouteCondition::holds("PartiallyInvalid", format!("Dropped Rule: {error}"))
    });
    let accepted =
        accepted.map_or_else(|rejected| rejected, |message| RouteCondition::holds("Accepted", message));
    [accepted].into_iter().chain(resolved).chain(dropped).collect()
}

/// Resolves the backends of a route. Returns its rules, and its condition `ResolvedRefs`.
pub fn resolve_rules(
    object: &RoutingObject,
    resolve: &impl Fn(&RoutingObject, &Target, u16) -> Result<Backend, RouteCondition>,
) -> (Vec<Rule<Backend>>, Option<RouteCondition>) {
    let filters = object.rules().iter().flat_map(Rule::all_filters);
    let unsupported = filters.filter_map(Filters::unsupported).next();
    let mut failure = unsupported.map(|error| RouteCondition::unresolved("InvalidKind", error));
    let mut backend = |backend: &BackendRef| {
        let target =
            backend.target.as_ref().map_err(|reason| RouteCondition::unresolved("InvalidKind", reason));
        target.and_then(|target| resolve(object, target, backend.port)).unwrap_or_else(|condition| {
            let missing = backend.target.as_ref().ok().filter(|_| condition.reason == "BackendNotFound");
            let missing = missing.map(|target| target.service.clone());
            let invalid = Backend::Invalid(InvalidBackend { reason: condition.message.clone(), missing });
            failure.get_or_insert(condition);
            invalid
        })
    };
    // The condition names the first failure, so check the backends that get traffic before mirrors and idle backends.
    for reference in object.backends_with_traffic() {
        backend(reference);
    }
    let rules = object.rules().iter().map(|rule| rule.map(&mut backend)).collect();
    let condition =
        failure.unwrap_or_else(|| RouteCondition::holds("ResolvedRefs", "All backends exist".to_owned()));
    (rules, (object.meta.key.kind != ObjectKind::TrafficPolicy).then_some(condition))
}

/// The ports of a parent that an object applies to, and those that it skips because they are not HTTP.
struct PortSelection {
    ports: Vec<u16>,
    skipped: Vec<u16>,
}

fn list(ports: &[u16]) -> String {
    let numbers: Vec<String> = ports.iter().map(ToString::to_string).collect();
    format!("{} {}", if ports.len() == 1 { "port" } else { "ports" }, numbers.join(", "))
}

impl PortSelection {
    fn message(&self) -> String {
        let skipped = format!("; skips {}, which the Service does not declare as HTTP", list(&self.skipped));
        format!("Applies to {}{}", list(&self.ports), if self.skipped.is_empty() { "" } else { &skipped })
    }
}

/// Whether a port has `appProtocol: tcp`, or is listed in `sealane.dev/opaque-ports`. No route makes callers parse it.
#[must_use]
pub fn is_declared_opaque(port: &Port) -> bool {
    port.app_protocol.as_deref() == Some("tcp")
}

fn select_ports(
    object: &RoutingObject,
    reference: &ParentRef,
    ports: &[Port],
) -> Result<PortSelection, RouteCondition> {
    let is_named = |port: &&Port| {
        port.protocol == Protocol::Tcp
            && reference.port.is_none_or(|number| number == port.port)
            && reference.section_name.as_ref().is_none_or(|name| name == port.name.as_str())
    };
    let named: Vec<&Port> = ports.iter().filter(is_named).collect();
    let needs_http = match &object.content {
        Ok(ObjectContent::Policy(spec)) => spec.has_http_settings(),
        _ => object.meta.key.kind.is_http(),
    };
    // A policy keeps an opaque port, because its rate limit holds there too.
    let is_opaque = |port: &Port| object.meta.key.kind.is_http() && is_declared_opaque(port);
    let is_selected = |port: &Port| !needs_http || port.is_http() || named.len() == 1 && !is_opaque(port);
    let numbers =
        |wanted| named.iter().filter(|port| is_selected(port) == wanted).map(|port| port.port).collect();
    let selection = PortSelection { ports: numbers(true), skipped: numbers(false) };
    let why = match (named.is_empty(), selection.ports.is_empty()) {
        (true, _) => "has no such TCP port",
        (false, true) if named.len() == 1 => "declares this port as opaque TCP",
        (false, true) => "declares none of its ports as HTTP: set port or sectionName",
        (false, false) => return Ok(selection),
    };
    Err(RouteCondition::rejected("NoMatchingParent", format!("{} {why}", reference.target)))
}

/// Checks what would be used with one more route.
///
/// # Errors
/// Returns that route's refusal.
pub fn check_limit(used: usize, limit: usize, what: &str) -> Result<(), RouteCondition> {
    if used > limit {
        let message = format!("This route exceeds the limit of {limit} {what}");
        return Err(RouteCondition::rejected("UnsupportedValue", message));
    }
    Ok(())
}

/// What the routes of one port use of the limits.
#[derive(Default)]
struct PortUsage {
    routes: Vec<ObjectKey>,
    matches: usize,
    regexes: usize,
}

#[derive(Default)]
struct Merger {
    routing: Routing,
    usage: BTreeMap<u16, PortUsage>,
    bytes: usize,
}

impl Merger {
    /// Adds a route to all its ports or to none. Returns the message of `Accepted`.
    fn add_route(
        &mut self,
        object: &RoutingObject,
        rules: &[Rule<Backend>],
        selection: PortSelection,
    ) -> Result<String, RouteCondition> {
        let key = &object.meta.key;
        let all_matches = || rules.iter().flat_map(|rule| &rule.matches);
        let (matches, regexes) =
            (all_matches().count(), all_matches().map(RequestMatch::regex_count).sum::<usize>());
        let mut ports = selection.ports.clone();
        // Two references may name the same port.
        ports.retain(|port| !self.usage.entry(*port).or_default().routes.contains(key));
        for port in &ports {
            let usage = &self.usage[port];
            if let Some(winner) =
                usage.routes.first().filter(|w| w.kind != key.kind || key.kind == ObjectKind::TcpRoute)
            {
                return Err(RouteCondition::rejected(
                    "Conflicted",
                    format!("{winner} takes precedence on port {port}"),
                ));
            }
            check_limit(usage.matches + matches, MAX_MATCHES_PER_PORT, "matches on one port")?;
            check_limit(usage.regexes + regexes, MAX_REGEXES_PER_PORT, "regular expressions on one port")?;
        }
        let bytes = self.bytes + ports.len() * serde_json::to_vec(rules).map_or(0, |encoded| encoded.len());
        check_limit(bytes, MAX_BYTES_PER_PARENT, "bytes in the rules of one service")?;
        self.bytes = bytes;
        for port in ports {
            let usage = self.usage.entry(port).or_default();
            usage.routes.push(key.clone());
            (usage.matches, usage.regexes) = (usage.matches + matches, usage.regexes + regexes);
            let routes =
                self.routing.ports.entry(port).or_insert(PortRoutes { kind: key.kind, rules: Vec::new() });
            routes.rules.extend_from_slice(rules);
        }
        Ok(selection.message())
    }

    fn add_policy(
        &mut self,
        object: &RoutingObject,
        spec: &TrafficPolicySpec,
        selection: PortSelection,
    ) -> Result<String, RouteCondition> {
        if let Some(older) = &self.routing.policy {
            return Err(RouteCondition::rejected(
                "Conflicted",
                format!("The older TrafficPolicy {} takes precedence", older.name),
            ));
        }
        let (key, has_http) = (&object.meta.key, spec.has_http_settings());
        let message = if has_http { selection.message() } else { "Applies to all ports".to_owned() };
        self.routing.policy = Some(ActivePolicy {
            name: format!("{}/{}", key.namespace, key.name),
            spec: spec.clone(),
            http_ports: if has_http { selection.ports } else { Vec::new() },
            unready: BTreeMap::new(),
        });
        Ok(message)
    }
}
