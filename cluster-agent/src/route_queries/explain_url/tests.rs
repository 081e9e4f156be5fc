//! Tests the explanation of URLs on a real translation.

use super::*;
use crate::ingress_findings::tests::translation;
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::proxy_config::SharedProxyConfig;
use serde_json::json;

fn explained(tls: bool, host: &str, port: u16, path: &str) -> ClusterGateways {
    let config = SharedProxyConfig::default();
    let model = TrafficModel {
        drains: &Default::default(),
        cluster: &"east".parse().unwrap(),
        config: &config,
        index: &ClusterIndex::default(),
        tables: &config.routes,
        ejections: &[],
        sharing: ConfigSharing::Details,
        outages: &[],
    };
    let url = json!({"method": "GET", "tls": tls, "host": host, "port": port, "path": path});
    explain(model, &translation(), &serde_json::from_value(url).unwrap(), Millis(0))
}

#[test]
fn the_normalized_request_goes_to_the_most_specific_host_that_has_a_rule() {
    for (host, path, outcome, selected) in [
        ("A.test.", "/x/../api", "HTTPRoute shop/api rules[0] matches", &[true][..]),
        ("a.test", "/", "HTTPRoute shop/rest rules[0] redirects it", &[false, true]),
        ("a.example", "/", "no rule matches, so the response is 404", &[]),
    ] {
        let route = explained(false, host, 80, path).gateways.remove(0).route;
        assert_eq!(route.outcome, outcome);
        assert_eq!(Vec::from_iter(route.rules.iter().map(|rule| rule.selected)), selected);
    }
}

#[test]
fn a_missing_certificate_and_a_wrong_scheme_are_named() {
    assert!(explained(true, "a.test", 443, "/").gateways[0].faults[0].contains("no usable certificate"));
    let ClusterGateways { gateways, notes } = explained(true, "a.test", 80, "/");
    assert!(gateways.is_empty() && notes.iter().any(|note| note.contains("http://*:80")), "{notes:?}");
}
