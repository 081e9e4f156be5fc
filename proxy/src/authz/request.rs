//! Authorization of single HTTP requests: a pure function of a pod's policies, the caller, the method and the path.
//!
//! [`evaluate`](super::policy::evaluate) admits a connection if any rule names its caller. On a port that a rule with methods
//! or paths names, each request must then match one of that caller's rules.

use super::policy::{AccessPolicy, AccessRule, CallerIdentity, PolicyMode};
use sealane_route::access::RequestPath;
use std::sync::Arc;

/// The rules for one caller's requests to one port.
#[derive(Debug)]
pub(crate) struct RequestRules {
    /// Whether a request that matches no rule is denied or only reported.
    pub(crate) mode: PolicyMode,
    /// The names of the policies in that mode.
    pub(crate) policies: Vec<String>,
    /// The rules that name the caller and the port, each as a policy and an index into its rules.
    rules: Vec<(Arc<AccessPolicy>, usize)>,
}

/// The mode in which a port's requests are checked; `None` if no rule with methods or paths names the port. Audit policies
/// have no effect beside an enforced one.
pub(crate) fn request_mode(policies: &[Arc<AccessPolicy>], port: u16) -> Option<PolicyMode> {
    let is_enforced = policies.iter().any(|policy| policy.mode == PolicyMode::Enforce);
    let mode = if is_enforced { PolicyMode::Enforce } else { PolicyMode::Audit };
    let mut rules = policies.iter().filter(|policy| policy.mode == mode).flat_map(|policy| &policy.rules);
    rules.any(|rule| rule.is_http() && rule.has_port(port)).then_some(mode)
}

impl RequestRules {
    /// Selects the caller's rules; `None` if the port's requests are not checked. A plaintext caller has no identity, so it
    /// gets only the rules that name no caller.
    pub(crate) fn of(
        policies: &[Arc<AccessPolicy>],
        caller: Option<&CallerIdentity>,
        port: u16,
    ) -> Option<Self> {
        let mode = request_mode(policies, port)?;
        let applies = |rule: &AccessRule| match caller {
            Some(caller) => rule.allows(caller, port),
            None => !rule.names_callers() && rule.has_port(port),
        };
        let mut selected = RequestRules { mode, policies: Vec::new(), rules: Vec::new() };
        for policy in policies.iter().filter(|policy| policy.mode == mode) {
            selected.policies.push(policy.name.clone());
            let indexes = (0..policy.rules.len()).filter(|at| applies(&policy.rules[*at]));
            selected.rules.extend(indexes.map(|at| (Arc::clone(policy), at)));
        }
        Some(selected)
    }

    fn rules(&self) -> impl Iterator<Item = &AccessRule> {
        self.rules.iter().map(|(policy, at)| &policy.rules[*at])
    }

    /// Whether a rule without methods and paths admits the caller.
    pub(crate) fn allows_all(&self) -> bool {
        self.rules().any(|rule| !rule.is_http())
    }

    /// Whether a rule allows the request. `path` has no query.
    pub(crate) fn allows(&self, method: &[u8], path: &[u8]) -> bool {
        let path = RequestPath::new(path);
        self.rules().any(|rule| {
            (rule.methods.is_empty() || rule.methods.iter().any(|own| own.as_bytes() == method))
                && (rule.paths.is_empty() || rule.paths.iter().any(|pattern| pattern.matches(&path)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use PolicyMode::{Audit, Enforce};
    use sealane_core::identity::SpiffeId;
    use sealane_route::access::PathPattern;

    fn rule(namespaces: &[&str], methods: &[&str], paths: &[&str]) -> AccessRule {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let paths = paths.iter().map(|path| PathPattern::parse(path).unwrap()).collect();
        AccessRule {
            namespaces: texts(namespaces),
            ports: vec![80],
            methods: texts(methods),
            paths,
            ..AccessRule::default()
        }
    }

    fn policy(mode: PolicyMode, rules: Vec<AccessRule>) -> Arc<AccessPolicy> {
        Arc::new(AccessPolicy { name: "shop/cart".to_owned(), mode, rules })
    }

    #[test]
    fn request_must_match_the_caller_the_method_and_the_path_of_one_rule() {
        let rules = vec![
            rule(&["web"], &["GET"], &["/a/*"]),
            rule(&["web"], &["POST"], &["/b"]),
            rule(&["admin"], &[], &[]),
        ];
        let policies = [
            policy(Enforce, rules),
            policy(Enforce, vec![rule(&[], &[], &["/health"])]),
            policy(Audit, vec![rule(&[], &[], &[])]),
        ];
        let allowed = |namespace: Option<&str>| {
            let id =
                namespace.map(|name| SpiffeId::parse(&format!("spiffe://east.test/ns/{name}/sa/a")).unwrap());
            let caller = id.map(|id| CallerIdentity::new(&id, &"east".parse().unwrap()));
            let rules = RequestRules::of(&policies, caller.as_ref(), 80).unwrap();
            [("GET", "/a/1"), ("POST", "/b"), ("POST", "/a/1"), ("get", "/a/1"), ("PUT", "/health")]
                .map(|(method, path)| rules.allows(method.as_bytes(), path.as_bytes()))
        };
        assert_eq!(allowed(Some("web")), [true, true, false, false, true]);
        assert_eq!(allowed(Some("admin")), [true; 5]);
        assert_eq!(allowed(Some("pay")), [false, false, false, false, true]);
        assert_eq!(allowed(None), [false, false, false, false, true]);
    }

    #[test]
    fn only_named_ports_of_effective_policies_are_checked() {
        let (http, tcp) = (|| vec![rule(&[], &["GET"], &[])], || vec![rule(&["web"], &[], &[])]);
        let table = [
            (vec![], None),
            (vec![policy(Enforce, tcp())], None),
            (vec![policy(Audit, http())], Some(Audit)),
            (vec![policy(Audit, http()), policy(Enforce, tcp())], None),
            (vec![policy(Audit, tcp()), policy(Enforce, http())], Some(Enforce)),
        ];
        for (policies, expected) in table {
            assert_eq!([80, 81].map(|port| request_mode(&policies, port)), [expected, None], "{policies:?}");
        }
    }
}
