//! The decisions of a Gateway's policies. HTTP listeners apply all rules to each request, and other listeners to each connection.

use super::denial::DenialCause;
use super::request::{RequestDecision, RequestRules};
use super::rule::OutsideClient;
use super::table::AccessTable;

impl AccessTable {
    /// Selects the rules for a client's requests to one host; `None` without policies.
    #[must_use]
    pub fn outside_request_rules(&self, client: &OutsideClient, port: u16) -> Option<RequestRules> {
        (!self.is_empty()).then(|| self.select_rules(client.into(), port))
    }

    /// Decides about a connection to a TCP or TLS listener, whose requests the Gateway cannot see.
    ///
    /// An `http` allow rule never admits it. An `http` deny rule refuses it if the rule names its port or its host.
    #[must_use]
    pub fn decide_outside_connection(&self, client: &OutsideClient, port: u16) -> RequestDecision {
        let mut decision = RequestDecision::default();
        for (index, rule) in self.deny_rules().filter(|(_, rule)| rule.denies(client, port)) {
            let cause = match rule.is_http() {
                true if rule.ports.is_empty() && rule.hosts.is_empty() => continue,
                true => DenialCause::NotHttp,
                false => DenialCause::DenyRule,
            };
            decision.add(self.policy(index).mode, [self.denial(index, cause)]);
        }
        if let Some(mode) = self.allow_mode().filter(|_| decision.denied.is_empty())
            && !self.allow_rules().any(|(_, rule)| !rule.is_http() && rule.allows(client, port))
        {
            decision.add(mode, self.no_rule_denials());
        }
        decision
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::table::tests::{policy, table_of};
    use crate::access::{AccessRule, PathPattern, PolicyMode, RuleAction, TokenError};
    use crate::hostname::HostPattern;
    use std::sync::Arc;

    fn host(name: &str) -> AccessRule {
        AccessRule { hosts: vec![HostPattern::parse(name).unwrap()], ..AccessRule::default() }
    }

    fn office() -> AccessRule {
        AccessRule { addresses: vec!["192.0.2.0/24".parse().unwrap()], ..AccessRule::default() }
    }

    /// The causes of refusing a request without a token, a preflight, and a connection.
    fn causes(rule: &AccessRule, address: &str, host: &str) -> [&'static str; 3] {
        let table = table_of(&[policy("shop/edge", PolicyMode::Enforce, vec![rule.clone()])]);
        let client = OutsideClient { address: address.parse().ok(), host: host.to_owned() };
        let rules = table.outside_request_rules(&client, 443).unwrap();
        let request = rules
            .decide(&crate::matches::DescribedRequest::new("GET", "/admin"), |_| Err(TokenError::Missing));
        [request, rules.decide_preflight(), table.decide_outside_connection(&client, 443)]
            .map(|decision| decision.denied.first().map_or("", |denial| denial.cause.code()))
    }

    #[test]
    fn hosts_and_addresses_decide_on_every_listener() {
        let deny =
            AccessRule { action: RuleAction::Deny { exceptions: vec![office()] }, ..host("*.corp.test") };
        assert_eq!(causes(&deny, "203.0.113.1", "a.b.corp.test"), ["deny_rule"; 3]);
        assert_eq!(causes(&deny, "::ffff:192.0.2.1", "a.corp.test"), [""; 3]);
        assert_eq!(causes(&deny, "203.0.113.1", "corp.test"), [""; 3]);
        assert_eq!(causes(&office(), "192.0.2.1", ""), [""; 3]);
        assert_eq!(causes(&office(), "2001:db8::1", ""), ["no_rule"; 3]);
        assert_eq!(causes(&AccessRule::deny_all(), "192.0.2.1", ""), ["invalid_policy"; 3]);
    }

    #[test]
    fn http_rules_pass_preflights_and_admit_no_connection() {
        let token = AccessRule { token: Some(Arc::default()), ..office() };
        assert_eq!(causes(&token, "192.0.2.1", ""), ["token_missing", "", "no_rule"]);
        assert_eq!(causes(&token, "203.0.113.1", ""), ["no_rule"; 3]);
        let admin =
            AccessRule { paths: vec![PathPattern::parse("/admin").unwrap()], ..AccessRule::deny_all() };
        assert_eq!(causes(&admin, "192.0.2.1", "a.test"), ["deny_rule", "", ""]);
        let of_host = AccessRule { hosts: host("a.test").hosts, ..admin };
        assert_eq!(causes(&of_host, "192.0.2.1", "a.test"), ["deny_rule", "", "not_http"]);
    }
}
