use super::*;
use crate::spec::EgressProtocol;
use proptest::prelude::*;
use sealane_core::name::ServiceKey;

const UNNAMED: EgressDestination<'static> = EgressDestination {
    address: Some(std::net::IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7))),
    port: 443,
    claimed_name: None,
    dns_names: &[],
};

fn host(pattern: &str) -> EgressRule {
    EgressRule {
        hosts: vec![HostPattern::parse(pattern).unwrap()],
        ports: vec![443],
        ..EgressRule::default()
    }
}

fn range(text: &str) -> EgressRule {
    EgressRule { addresses: vec![text.parse().unwrap()], ..EgressRule::default() }
}

fn exit(pattern: &str, service: &str) -> EgressRule {
    let via = Via { service: ServiceKey::parse(service).unwrap(), clusters: vec!["west".parse().unwrap()] };
    EgressRule { via: Some(via), ..host(pattern) }
}

fn policy(name: &str, rules: Vec<EgressRule>) -> EgressPolicy {
    EgressPolicy {
        name: name.into(),
        mode: PolicyMode::Enforce,
        is_ceiling: name.starts_with("system/"),
        strict: Vec::new(),
        rules,
    }
}

fn audit(name: &str, rules: Vec<EgressRule>) -> EgressPolicy {
    EgressPolicy { mode: PolicyMode::Audit, ..policy(name, rules) }
}

fn result(table: &EgressTable, name: &str) -> String {
    let decision =
        table.decide(&EgressDestination { claimed_name: HostName::parse(name).as_ref(), ..UNNAMED });
    match (decision.path, decision.audited) {
        (Err(denial), _) => format!("refused by {denial}"),
        (Ok(EgressPath::Via(via)), _) => format!("via {}", via.service),
        (Ok(path), Some(denial)) => format!("{path:?}, audited by {denial}"),
        (Ok(path), None) => format!("{path:?}"),
    }
}

#[test]
fn a_claimed_name_allows_only_its_own_addresses_and_ports() {
    let table = EgressTable::new(vec![policy("shop/a", vec![host("*.files.example")])]);
    assert_eq!(result(&table, "EU.b.Files.example."), "Resolved");
    for other in ["files.example", "evilfiles.example", ""] {
        assert_eq!(result(&table, other), "refused by EgressPolicy shop/a");
    }
    let name = HostName::parse("a.files.example");
    assert!(
        table.decide(&EgressDestination { claimed_name: name.as_ref(), port: 80, ..UNNAMED }).path.is_err()
    );
    assert!(table.needs_name(&UNNAMED) && !table.needs_name(&EgressDestination { port: 80, ..UNNAMED }));
    assert!(!table.allows_address(([192, 0, 2, 7], 443).into()));
}

#[test]
fn a_tcp_rule_believes_only_dns_and_waits_for_no_bytes() {
    let rules = vec![
        EgressRule { protocol: Some(EgressProtocol::Tcp), ..host("db.example") },
        exit("bank.example", "shop/bank"),
    ];
    let table = EgressTable::new(vec![policy("shop/a", rules)]);
    assert_eq!(result(&table, "db.example"), "refused by EgressPolicy shop/a");
    let resolved = EgressDestination { dns_names: &[HostName::parse("db.example").unwrap()], ..UNNAMED };
    assert_eq!(table.decide(&resolved).path, Ok(EgressPath::Dialled));
    assert!(!table.needs_name(&resolved));
    assert_eq!((table.tcp_hosts(443).count(), table.tcp_hosts(80).count()), (1, 0));
    for (name, port, expected) in
        [("db.example", 443, true), ("db.example", 80, false), ("bank.example", 443, false)]
    {
        assert_eq!(table.is_tcp_host(&HostName::parse(name).unwrap(), port), expected, "{name}:{port}");
    }
}

#[test]
fn a_port_range_allows_only_its_own_ports() {
    let (name, port_ranges) = (HostName::parse("a.example"), vec![PortRange::new(11000, 11999).unwrap()]);
    for (rule, needs_name) in [(range("192.0.2.0/24"), false), (host("a.example"), true)] {
        let rule = EgressRule { ports: Vec::new(), port_ranges: port_ranges.clone(), ..rule };
        let table = EgressTable::new(vec![policy("shop/a", vec![rule])]);
        for (port, is_allowed) in [(443, false), (10999, false), (11000, true), (11999, true), (12000, false)]
        {
            let unnamed = EgressDestination { port, ..UNNAMED };
            let named = EgressDestination { claimed_name: name.as_ref(), ..unnamed };
            assert_eq!(table.decide(&named).path.is_ok(), is_allowed, "{port}");
            assert_eq!(table.needs_name(&unnamed), needs_name && is_allowed, "{port}");
        }
    }
}

#[test]
fn a_namespace_can_only_narrow_the_ceiling() {
    let ceiling = policy("system/all", vec![host("*.example"), exit("bank.example", "exits/bank")]);
    let own = policy("shop/a", vec![host("a.example"), host("a.test"), exit("bank.example", "shop/bank")]);
    let table = EgressTable::new(vec![own, ceiling.clone()]);
    assert_eq!(result(&table, "a.example"), "Resolved");
    assert_eq!(result(&table, "b.example"), "refused by EgressPolicy shop/a");
    assert_eq!(result(&table, "a.test"), "refused by EgressPolicy system/all");
    assert_eq!(result(&table, "bank.example"), "via exits/bank");
    let table = EgressTable::new(vec![policy("shop/a", vec![range("0.0.0.0/0")]), ceiling]);
    assert_eq!(result(&table, "b.example"), "Resolved");
}

#[test]
fn an_address_rule_does_not_bypass_an_exit() {
    let table = EgressTable::new(vec![policy(
        "shop/a",
        vec![range("192.0.2.0/24"), exit("bank.example", "shop/bank")],
    )]);
    assert!(table.needs_name(&UNNAMED) && !table.needs_name(&EgressDestination { port: 22, ..UNNAMED }));
    assert_eq!(result(&table, "bank.example"), "via shop/bank");
    assert_eq!(result(&table, "other.example"), "Dialled");
}

#[test]
fn an_audit_policy_neither_redirects_nor_refuses_nor_allows() {
    let audited = audit("shop/a", vec![exit("bank.example", "shop/bank")]);
    let table = EgressTable::new(vec![audited.clone()]);
    assert!(!table.is_enforced() && !table.needs_name(&UNNAMED));
    assert_eq!(result(&table, "bank.example"), "Dialled");
    assert_eq!(result(&table, "b.example"), "Dialled, audited by EgressPolicy shop/a");
    let table = EgressTable::new(vec![audited, policy("shop/b", Vec::new())]);
    assert_eq!(result(&table, "bank.example"), "refused by EgressPolicy shop/b");
}

fn strict(policy: EgressPolicy) -> EgressPolicy {
    EgressPolicy { strict: StrictCheck::ALL.to_vec(), ..policy }
}

fn udp(addresses: &str, ports: &[u16]) -> EgressRule {
    EgressRule { protocol: Some(EgressProtocol::Udp), ports: ports.to_vec(), ..range(addresses) }
}

fn describe(verdict: AddressVerdict<'_>) -> String {
    match verdict {
        AddressVerdict::Allowed => "allowed".to_owned(),
        AddressVerdict::Audited(denial) => format!("audited by {denial}"),
        AddressVerdict::Refused(denial) => format!("refused by {denial}"),
    }
}

#[test]
fn an_outside_endpoint_is_refused_only_by_an_enforced_layer_that_lists_the_check() {
    let (none, listed) = (|name| policy(name, Vec::new()), |name| policy(name, vec![range("192.0.2.0/24")]));
    for (policies, expected) in [
        (vec![], "allowed"),
        (vec![none("shop/a")], "audited by EgressPolicy shop/a with strict: [ServiceEndpoints]"),
        (vec![strict(none("shop/a"))], "refused by EgressPolicy shop/a"),
        (vec![strict(audit("shop/a", Vec::new()))], "audited by EgressPolicy shop/a"),
        (vec![strict(none("shop/a")), listed("shop/b")], "allowed"),
        (vec![strict(none("system/all")), listed("shop/b")], "refused by EgressPolicy system/all"),
        (vec![none("system/all"), strict(none("shop/a"))], "refused by EgressPolicy shop/a"),
        (vec![strict(policy("shop/a", vec![udp("192.0.2.0/24", &[])]))], "refused by EgressPolicy shop/a"),
    ] {
        assert_eq!(
            describe(EgressTable::new(policies).decide_endpoint(([192, 0, 2, 7], 443).into())),
            expected
        );
    }
}

#[test]
fn a_datagram_needs_a_udp_rule_and_a_private_one_is_refused_only_with_the_check() {
    let lenient = policy("shop/a", vec![range("0.0.0.0/0"), udp("192.0.2.0/24", &[123])]);
    let (refused, audited) =
        ("refused by EgressPolicy shop/a", "audited by EgressPolicy shop/a with strict: [PrivateUDP]");
    for (to, expected) in [
        ("192.0.2.7:123", ["allowed"; 2]),
        ("192.0.2.7:124", [refused; 2]),
        ("192.168.9.9:443", [refused; 2]),
        ("192.168.9.9:8443", [audited, refused]),
    ] {
        let verdict = |policy| describe(EgressTable::new(vec![policy]).decide_datagram(to.parse().unwrap()));
        assert_eq!([lenient.clone(), strict(lenient.clone())].map(verdict), expected, "{to}");
    }
}

#[test]
fn a_udp_allowlist_is_bounded_and_says_so() {
    let of_ports = |count: u16| {
        let rules = vec![udp("192.0.2.0/24", &Vec::from_iter(1..=count))];
        let (allowlist, is_truncated) = EgressTable::new(vec![policy("shop/a", rules)]).udp_allowlist();
        (allowlist.destinations.len(), is_truncated)
    };
    assert_eq!([256, 257].map(of_ports), [(256, false), (256, true)]);
}

fn udp_policies() -> impl Strategy<Value = Vec<EgressPolicy>> {
    let ranges = prop::sample::select(vec!["0.0.0.0/0", "10.0.0.0/7", "10.1.0.0/16", "192.0.2.0/24", "::/0"]);
    let rule = (ranges, prop::sample::subsequence(vec![123, 443], 0..=2))
        .prop_map(|(range, ports)| udp(range, &ports));
    let name = prop::sample::select(vec!["system/a", "system/b", "shop/a", "shop/b"]);
    let one = (name, prop::collection::vec(rule, 0..3), 0..4, any::<bool>()).prop_map(
        |(name, rules, mode, is_strict)| {
            let policy = if mode == 0 { audit(name, rules) } else { policy(name, rules) };
            if is_strict { strict(policy) } else { policy }
        },
    );
    prop::collection::vec(one, 0..4).prop_map(|others| [others, vec![policy("shop/c", Vec::new())]].concat())
}

proptest! {
    #[test]
    fn the_udp_allowlist_has_exactly_what_the_policies_do_not_refuse(policies in udp_policies()) {
        let table = EgressTable::new(policies);
        let allowed = table.udp_allowlist().0.with_exempt(&[]);
        for address in ["10.1.0.1", "10.2.0.1", "11.0.0.1", "192.0.2.1", "fd00::1", "2001:db8::1"] {
            for to in [9, 123, 443].map(|port| SocketAddr::new(address.parse().unwrap(), port)) {
                let is_listed = allowed.iter().any(|destination| destination.contains(to));
                prop_assert_eq!(is_listed, table.decide_datagram(to).refusal().is_none(), "{}", to);
            }
        }
    }
}
