//! Decisions and observed calls against a nameserver on loopback. Nothing is dialled.

use super::claim::Claim;
use super::decision::{EgressCall, EgressError, OutsideRoute};
use super::fallback::{self, FallbackName};
use crate::config::builder::SnapshotBuilder;
use crate::config::items::local::{LocalEndpointItem, LocalItem, LocalServiceItem, MeshItem};
use crate::config::items::{ConfigDelta, ConfigItem, ConfigKey};
use crate::context::ProxyContext;
use crate::dns::Resolver;
use crate::outbound::capture::{CaptureTarget, local_target};
use crate::role::tests::{port_name, service};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{Name, RData, Record};
use proptest::prelude::*;
use proptest::sample::select;
use sealane_core::model::service::{Port, Protocol, SessionAffinity};
use sealane_route::access::PolicyMode;
use sealane_route::egress::{
    ClaimSource, EgressPolicy, EgressRule, EgressTable, HostName, ObservedHost, RefusalCause, RuleTarget,
};
use sealane_route::hostname::HostPattern;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::UdpSocket;

/// `pay` is an ExternalName Service, and `alias.test` an ordinary CNAME.
const NAMES: [&str; 6] =
    ["one.db.test", "two.test", "alias.test", "pay", "under_score.test", "rotating.test"];

const CLUSTER_DNS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 10)), 53);

fn ip(last: u8) -> IpAddr {
    [192, 0, 2, last].into()
}

fn answer(query: &[u8], rotation: u8) -> Message {
    let mut message = Message::from_vec(query).unwrap().into_response();
    let mut owner = message.queries[0].name.clone();
    let (target, addresses) = match owner.to_ascii().as_str() {
        "one.db.test." => (None, vec![1]),
        "alias.test." => (Some("one.db.test."), vec![1]),
        "forged.test." => (Some("one.db.test."), vec![66]),
        "two.test." => (None, vec![2, 3]),
        "replica.test." => (None, vec![2]),
        "pay.shop.svc.cluster.local." => (Some("two.test."), vec![2, 3]),
        "under_score.test." => (None, vec![4]),
        "rotating.test." => (None, vec![rotation]),
        other => {
            let is_broken = other == "broken.test.";
            message.metadata.response_code =
                if is_broken { ResponseCode::ServFail } else { ResponseCode::NXDomain };
            return message;
        }
    };
    if let Some(target) = target.map(|name| Name::from_ascii(name).unwrap()) {
        message.answers.push(Record::from_rdata(owner, 0, RData::CNAME(CNAME(target.clone()))));
        owner = target;
    }
    let records =
        addresses.into_iter().map(|last| Record::from_rdata(owner.clone(), 0, RData::from(ip(last))));
    message.answers.extend(records);
    message
}

async fn nameserver() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut query = [0; 512];
        for rotation in (100..=255).cycle() {
            let (length, from) = socket.recv_from(&mut query).await.unwrap();
            socket.send_to(&answer(&query[..length], rotation).to_vec().unwrap(), from).await.unwrap();
        }
    });
    address
}

fn table(rules: Vec<EgressRule>) -> EgressTable {
    EgressTable::new(vec![EgressPolicy {
        name: "shop/web".to_owned(),
        mode: PolicyMode::Enforce,
        is_ceiling: false,
        strict: Vec::new(),
        rules,
    }])
}

fn host_rule(host: &str, is_tcp: bool) -> EgressRule {
    EgressRule {
        hosts: vec![HostPattern::parse(host).unwrap()],
        ports: vec![443],
        protocol: is_tcp.then_some(sealane_route::egress::EgressProtocol::Tcp),
        ..EgressRule::default()
    }
}

/// The Service at [`CLUSTER_DNS`], which is not meshed.
fn cluster_dns() -> ConfigItem {
    let port =
        Port { name: port_name(), protocol: Protocol::Tcp, port: CLUSTER_DNS.port(), app_protocol: None };
    let application = ([10, 1, 0, 2], 53).into();
    let endpoint = LocalEndpointItem::at(application);
    let item = LocalServiceItem {
        service: service(),
        ports: vec![(port, vec![endpoint])],
        affinity: SessionAffinity::None,
        affinity_timeout_s: None,
        uses_import: false,
        routing: None,
    };
    ConfigItem::Local(CLUSTER_DNS.ip(), LocalItem::Service(item))
}

/// A new meshed pod.
struct Pod {
    context: Arc<ProxyContext>,
    captures_dns: bool,
}

impl Pod {
    fn new(nameserver: SocketAddr, egress: EgressTable, captures_dns: bool) -> Self {
        let conf = format!(
            "nameserver {nameserver}\nsearch shop.svc.cluster.local svc.cluster.local\noptions no-aaaa"
        );
        let mut context = crate::role::tests::context(Vec::new());
        Arc::get_mut(&mut context).unwrap().resolver = Arc::new(Resolver::new(&conf, "", None));
        let mesh =
            Some(MeshItem { lookup_ranges: vec!["10.0.0.0/8".parse().unwrap()], ..MeshItem::default() });
        let upserts = vec![(ConfigKey::Local(CLUSTER_DNS.ip()), cluster_dns(), Default::default())];
        let delta = ConfigDelta { egress: Some(Arc::new(egress)), mesh, upserts, ..ConfigDelta::default() };
        let mut builder = SnapshotBuilder::new(context.identity.clone());
        builder.set_cluster("east".parse().unwrap());
        context.current.store(builder.apply(delta));
        Pod { context, captures_dns }
    }

    async fn resolve(&self, name: &str, port: u16) -> SocketAddr {
        SocketAddr::new(self.context.resolver.look_up_as_pod(name, self.captures_dns).await[0], port)
    }

    async fn observe(&self, call: &TestCall) -> ObservedHost {
        let mut seen = EgressCall::new(&self.context, self.resolve(call.dialled, call.port).await);
        seen.set_claim(&self.context, call.claim()).await;
        ObservedHost::of(&seen.destination(), seen.source, seen.lookup)
    }

    /// Whether the call reaches the address that it dials.
    async fn reaches(&self, call: &TestCall) -> Result<bool, EgressError> {
        let dialled = self.resolve(call.dialled, call.port).await;
        let mut made = EgressCall::new(&self.context, dialled);
        if made.keeps_destination(&self.context).await {
            return Ok(true);
        }
        if call.source != ClaimSource::Opaque {
            made.set_claim(&self.context, call.claim()).await;
        }
        Ok(matches!(made.route(&self.context).await?, OutsideRoute::Direct(to) if to == [dialled]))
    }
}

#[derive(Debug, Clone)]
struct TestCall {
    dialled: &'static str,
    port: u16,
    claimed: &'static str,
    source: ClaimSource,
}

impl TestCall {
    fn tls(dialled: &'static str, claimed: &'static str) -> Self {
        TestCall { dialled, port: 443, claimed, source: ClaimSource::Tls }
    }

    fn claim(&self) -> Claim {
        Claim { name: HostName::parse(self.claimed), source: self.source }
    }
}

fn calls() -> impl Strategy<Value = Vec<TestCall>> {
    let claimed = select([&NAMES[..], &["", "tenant.internal", "broken.test"]].concat());
    let source =
        select(vec![ClaimSource::Tls, ClaimSource::TlsWithEch, ClaimSource::Http, ClaimSource::Opaque]);
    let call = (select(NAMES.to_vec()), select(vec![80, 443]), proptest::option::of(claimed), source);
    let call = call.prop_map(|(dialled, port, claimed, source)| match dialled {
        // No rule can allow addresses that rotate unless the proxy has learned their name.
        "rotating.test" => TestCall { port, ..TestCall::tls(dialled, dialled) },
        _ => TestCall { dialled, port, claimed: claimed.unwrap_or(dialled), source },
    });
    proptest::collection::vec(call, 1..5)
}

fn suggested_rules(host: &ObservedHost) -> Vec<EgressRule> {
    let rules = host.rule_targets().into_iter().map(|target| match target {
        RuleTarget::Host { name, is_tcp } => host_rule(name.as_str(), is_tcp),
        RuleTarget::Address(address) => {
            EgressRule { addresses: vec![format!("{address}/32").parse().unwrap()], ..EgressRule::default() }
        }
    });
    rules.map(|rule| EgressRule { ports: vec![host.port], ..rule }).collect()
}

proptest! {
#![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn every_observed_call_works_under_its_suggestion(calls in calls(), captures_dns: bool) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let nameserver = nameserver().await;
            let (before, mut observed) = (Pod::new(nameserver, EgressTable::default(), captures_dns), Vec::new());
            for call in &calls {
                observed.push(before.observe(call).await);
            }
            let suggested = table(observed.iter().flat_map(suggested_rules).collect());
            let after = Pod::new(nameserver, suggested.clone(), true);
            for (call, host) in calls.iter().zip(&observed) {
                let reached = after.reaches(call).await;
                assert!(matches!(reached, Ok(true)), "{call:?}, observed as {host:?}: {reached:?}");
                assert_eq!(host.refusal(&suggested), None, "{host:?}");
            }
        });
    }
}

#[tokio::test]
async fn a_host_header_that_is_not_in_dns_is_observed_as_the_host_that_was_dialled() {
    let (nameserver, call) = (nameserver().await, TestCall::tls("one.db.test", "tenant.internal"));
    let name = HostName::parse("one.db.test").unwrap();
    for (captures_dns, expected) in
        [(false, RuleTarget::Address(ip(1))), (true, RuleTarget::Host { name, is_tcp: true })]
    {
        let observed = Pod::new(nameserver, EgressTable::default(), captures_dns).observe(&call).await;
        assert_eq!(observed.rule_targets(), [expected]);
        let by_claim = table(vec![host_rule("tenant.internal", false)]);
        assert_eq!(observed.refusal(&by_claim).unwrap().0, RefusalCause::NoRule);
    }
}

#[tokio::test]
async fn a_tcp_rule_allows_an_alias_only_at_the_addresses_of_its_target() {
    let nameserver = nameserver().await;
    for host in ["one.db.test", "*.db.test"] {
        for (dialled, expected) in
            [("one.db.test", true), ("alias.test", true), ("forged.test", false), ("two.test", false)]
        {
            let (table, call) = (table(vec![host_rule(host, true)]), TestCall::tls(dialled, ""));
            let pod = Pod::new(nameserver, table.clone(), true);
            let refusal = pod.observe(&call).await.refusal(&table);
            assert!(refusal.is_none_or(|(cause, _)| cause.is_conditional()), "{dialled} under {host}");
            assert_eq!(pod.reaches(&call).await.is_ok(), expected, "{dialled} under {host}");
        }
    }
}

#[tokio::test]
async fn an_external_name_service_counts_as_its_target_but_another_alias_does_not() {
    let nameserver = nameserver().await;
    for captures_dns in [true, false] {
        for (allowed, name, expected) in [
            ("two.test", "pay", true),
            ("two.test", "pay.shop.svc.cluster.local", true),
            ("pay", "pay", true),
            ("one.db.test", "pay", false),
            ("one.db.test", "alias.test", false),
        ] {
            let pod = Pod::new(nameserver, table(vec![host_rule(allowed, false)]), captures_dns);
            let reached = pod.reaches(&TestCall::tls(name, name)).await;
            assert_eq!(reached.ok(), expected.then_some(true), "{name} under {allowed}, {captures_dns}");
        }
    }
}

#[tokio::test]
async fn a_refusal_names_encrypted_client_hello_and_a_tcp_rule_allows_it() {
    let nameserver = nameserver().await;
    let call = TestCall { source: ClaimSource::TlsWithEch, ..TestCall::tls("one.db.test", "two.test") };
    let pod = |is_tcp| Pod::new(nameserver, table(vec![host_rule("one.db.test", is_tcp)]), true);
    assert_eq!(
        pod(false).reaches(&call).await.unwrap_err().to_string(),
        "two.test:443 is not allowed by EgressPolicy shop/web: the client may hide the name one.db.test by Encrypted Client Hello (ECH). Use protocol: TCP in its rule"
    );
    assert!(pod(true).reaches(&call).await.unwrap());
}

#[tokio::test]
async fn a_fallback_address_belongs_to_the_name_that_led_to_the_dialled_one() {
    let pod = Pod::new(nameserver().await, EgressTable::default(), true);
    let fallback = async |last, name| {
        let name = HostName::parse(name);
        fallback::addresses(
            &pod.context,
            SocketAddr::new(ip(last), 443),
            FallbackName::Checked(name.as_ref()),
        )
        .await
    };
    let second = [SocketAddr::new(ip(3), 443)];
    assert_eq!(fallback(2, "two.test").await, second);
    assert_eq!(fallback(9, "two.test").await, []);
    assert_eq!(fallback(2, "").await, [], "only the proxy has resolved the name");
    pod.resolve("two.test", 443).await;
    assert_eq!(fallback(2, "").await, second);
    pod.resolve("replica.test", 443).await;
    assert_eq!(fallback(2, "").await, []);
}

#[tokio::test]
async fn a_lookup_of_a_forbidden_name_does_not_remove_the_fallback_of_a_tcp_host() {
    let pod = Pod::new(nameserver().await, table(vec![host_rule("two.test", true)]), true);
    let dialled = pod.resolve("two.test", 443).await;
    pod.resolve("replica.test", 443).await;
    let others = fallback::addresses(&pod.context, dialled, FallbackName::Checked(None)).await;
    assert_eq!(others, [SocketAddr::new(ip(3), 443)]);
}

#[tokio::test]
async fn a_wildcard_of_the_ceiling_does_not_hide_the_target_of_an_alias() {
    let policy = |is_ceiling, host| EgressPolicy {
        name: format!("shop/{is_ceiling}"),
        mode: PolicyMode::Enforce,
        is_ceiling,
        strict: Vec::new(),
        rules: vec![host_rule(host, true)],
    };
    let (nameserver, table) =
        (nameserver().await, EgressTable::new(vec![policy(true, "*.test"), policy(false, "one.db.test")]));
    for (dialled, expected) in [("alias.test", true), ("forged.test", false), ("two.test", false)] {
        let reached = Pod::new(nameserver, table.clone(), true).reaches(&TestCall::tls(dialled, "")).await;
        assert_eq!(reached.is_ok(), expected, "{dialled}");
    }
}

#[tokio::test(start_paused = true)]
async fn under_a_policy_dns_over_tcp_to_a_service_is_not_routed_so_that_its_answers_are_read() {
    for (egress, is_routed) in [(EgressTable::default(), true), (table(Vec::new()), false)] {
        let (target, _) = local_target(&Pod::new(CLUSTER_DNS, egress, true).context, CLUSTER_DNS).await;
        assert_eq!(matches!(target, CaptureTarget::Outbound(_)), is_routed, "{target:?}");
    }
}
