//! Parses a TrafficPolicy for a route of a Gateway.

use super::{GATEWAY_GROUP, ObjectContent, ObjectKey, RawParent, RoutingObject, policy_settings, read};
use crate::kind::ObjectKind;
use crate::rule_policy::RulePolicy;
use crate::validation::{SpecError, ensure};
use serde_json::Value;
use std::fmt;

/// The fields that only a policy for a route has.
pub(super) const ROUTE_FIELDS: [&str; 3] = ["maxBodyBytes", "bufferBodyBytes", "compression"];

/// An HTTPRoute or a GRPCRoute in a policy's own namespace, or one of its rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteTarget {
    /// The route.
    pub route: ObjectKey,
    /// The rule's name.
    pub rule: Option<String>,
}

impl fmt::Display for RouteTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rule.iter().try_for_each(|rule| write!(f, "rule {rule} of the "))?;
        write!(f, "{}", self.route)
    }
}

impl RouteTarget {
    /// Whether the target is this route, or one of its valid rules.
    #[must_use]
    pub fn is_in(&self, route: &RoutingObject) -> bool {
        self.route == route.meta.key
            && (self.rule.is_none() || route.rules().iter().any(|rule| rule.name == self.rule))
    }

    /// The route that the `targetRef` of this policy names; `None` for another kind of target.
    pub(super) fn of(reference: &Value, policy: &ObjectKey) -> Option<Self> {
        let kind = ObjectKind::parse(reference["kind"].as_str()?).filter(|kind| kind.is_http())?;
        let name = reference["name"].as_str().unwrap_or_default().to_owned();
        let route = ObjectKey { kind, namespace: policy.namespace.clone(), name };
        Some(RouteTarget { route, rule: reference["sectionName"].as_str().map(str::to_owned) })
    }
}

pub(super) fn parse(spec: Value, key: &ObjectKey) -> Result<ObjectContent, SpecError> {
    let field = "spec.targetRef";
    let target: RawParent = read(&spec["targetRef"], field)?;
    let is_group = target.group.is_none_or(|group| group == GATEWAY_GROUP);
    ensure(is_group, field, format!("a route needs group: {GATEWAY_GROUP}"))?;
    let is_own = target.namespace.is_none_or(|namespace| namespace == key.namespace.as_str());
    ensure(is_own, field, "must be in the policy's own namespace")?;
    ensure(target.port.is_none(), field, "a route has no port; sectionName names one of its rules")?;
    for name in spec.as_object().into_iter().flatten().map(|(name, _)| name.as_str()) {
        let is_known = matches!(name, "targetRef" | "rateLimit") || ROUTE_FIELDS.contains(&name);
        let reason = "a policy for a route takes rateLimit, maxBodyBytes, bufferBodyBytes and compression";
        ensure(is_known, &format!("spec.{name}"), reason)?;
    }
    Ok(ObjectContent::Policy(Box::new(policy_settings(spec)?)))
}

impl RoutingObject {
    /// What a valid policy for a route does to its rules.
    #[must_use]
    pub fn rule_policy(&self) -> Option<(&RouteTarget, RulePolicy)> {
        let (Some(target), Ok(ObjectContent::Policy(spec))) = (&self.route_target, &self.content) else {
            return None;
        };
        let policy = RulePolicy {
            name: format!("{}/{}", self.meta.key.namespace, self.meta.key.name),
            rate_limit: spec.rate_limit,
            max_body_bytes: spec.max_body_bytes,
            buffer_body_bytes: spec.buffer_body_bytes,
            compression: spec.compression.clone(),
        };
        Some((target, policy))
    }
}
