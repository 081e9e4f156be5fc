use super::*;
use sealane_core::name::ServiceKey;
use sealane_core::time::Millis;
use sealane_route::access::{
    Authorizer, AuthorizerKind, AuthorizerProtocol, TokenLocation, TokenRule, TokenSource,
};
use std::time::Duration;

/// The literals name every field, so a new field does not compile until the round trips cover it.
fn access_rule(action: RuleAction) -> AccessRule {
    let token = TokenRule {
        issuer: "https://login.example".to_owned(),
        audiences: texts(["cart"]),
        claims: [("scope".to_owned(), texts(["write"]))].into(),
        key_set: "keys".to_owned(),
        accepts_any_audience: true,
        is_optional: true,
        source: TokenSource {
            locations: vec![
                TokenLocation::Header { name: "x-token".to_owned(), prefix: "Token ".to_owned() },
                TokenLocation::Cookie("session".to_owned()),
                TokenLocation::QueryParameter("token".to_owned()),
            ],
            is_from_authorizer: true,
        },
        claim_headers: [("x-email".to_owned(), "email".to_owned())].into(),
        payload_header: Some("x-payload".to_owned()),
    };
    let authorizer = Authorizer {
        service: ServiceKey::parse("auth/opa").unwrap(),
        kind: AuthorizerKind::ServiceImport,
        path: "/oauth2/auth".to_owned(),
        admit_statuses: vec![200, 202],
        client_headers: texts(["set-cookie"]),
        port: 9191,
        protocol: AuthorizerProtocol::Http,
        timeout: Duration::from_millis(250),
        path_prefix: "/check".to_owned(),
        request_headers: texts(["cookie"]),
        response_headers: texts(["x-user"]),
        policy_created: Millis(7),
    };
    AccessRule {
        identities: texts(["*/sa/web"]),
        clusters: texts(["east"]),
        namespaces: texts(["shop"]),
        hosts: vec![HostPattern::parse("*.shop.example").unwrap()],
        addresses: vec!["192.0.2.0/24".parse().unwrap()],
        ports: vec![80],
        methods: texts(["GET"]),
        paths: vec![PathPattern::parse("/admin/*").unwrap()],
        token: Some(Arc::new(token)),
        authorizer: Some(Arc::new(authorizer)),
        action,
        headers: Vec::new(),
    }
}

fn egress_rule() -> EgressRule {
    EgressRule {
        hosts: vec![HostPattern::parse("db.example").unwrap()],
        addresses: vec!["2001:db8::/32".parse().unwrap()],
        ports: vec![5432],
        port_ranges: vec![PortRange::new(11000, 11999).unwrap(), PortRange::new(20, 21).unwrap()],
        protocol: Some(EgressProtocol::Tcp),
        via: Some(Via {
            service: ServiceKey::parse("shop/db").unwrap(),
            clusters: vec!["west".parse().unwrap()],
        }),
    }
}

#[test]
fn every_field_survives_the_round_trip() {
    let allow = access_rule(RuleAction::Allow);
    let rules = vec![access_rule(RuleAction::Deny { exceptions: vec![allow.clone()] }), allow];
    for mode in [PolicyMode::Enforce, PolicyMode::Audit] {
        let policy = AccessPolicy { name: "shop/cart".to_owned(), mode, rules: rules.clone(), route: None };
        assert_eq!(decode_access_policy(encode_access_policy(&policy)), Ok(policy));
    }
    assert_eq!(decode_egress_rule(encode_egress_rule(&egress_rule())), Ok(egress_rule()));
    assert_eq!(decode_strict(&encode_strict(&StrictCheck::ALL)), StrictCheck::ALL);
}

#[test]
fn a_proxy_without_udp_rules_reads_one_without_destinations() {
    let rule =
        EgressRule { protocol: Some(EgressProtocol::Udp), hosts: Vec::new(), via: None, ..egress_rule() };
    let sent = encode_egress_rule(&rule);
    assert_eq!((sent.hosts.len(), sent.addresses.len()), (0, 0));
    assert_eq!(decode_egress_rule(sent), Ok(rule));
}

#[test]
fn an_unknown_mode_is_an_error() {
    let error = decode_access_policy(wire::AccessPolicy { mode: 9, ..Default::default() }).unwrap_err();
    assert_eq!(error.field, "access.mode");
}

#[test]
fn a_proxy_without_port_ranges_allows_only_their_first_ports() {
    let sent = encode_egress_rule(&EgressRule { ports: Vec::new(), ..egress_rule() });
    let read = decode_egress_rule(wire::EgressRule { port_range_ends: Vec::new(), ..sent }).unwrap();
    assert_eq!(Vec::from_iter((1..=u16::MAX).filter(|port| read.has_port(*port))), [20, 11000]);
}

#[test]
fn a_range_without_a_lower_first_port_is_an_error() {
    for (ports, port_range_ends) in [(vec![], vec![80]), (vec![81], vec![80]), (vec![80], vec![65536])] {
        let message = wire::EgressRule { ports, port_range_ends, ..Default::default() };
        assert_eq!(decode_egress_rule(message).unwrap_err().field, "rules.port_range_ends");
    }
}
