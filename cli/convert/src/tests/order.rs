//! Compares the first match of a VirtualService with the choice of the proxy's matcher.

use super::*;
use proptest::option::weighted;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use sealane_core::model::service::{Port, Protocol};
use sealane_core::name::{PortName, ServiceKey};
use sealane_core::time::Millis;
use sealane_route::compile::compile;
use sealane_route::kind::ObjectKind;
use sealane_route::matcher::RouteMatcher;
use sealane_route::matches::DescribedRequest;
use sealane_route::object::{ObjectKey, ObjectMetadata, RoutingObject, Target, TargetKind};
use sealane_route::table::Backend;
use serde_json::json;

const PATHS: [&str; 6] = ["/", "/a", "/a/", "/ab", "/a/b", "/b"];
const USERS: [&str; 3] = ["ada", "adam", "bob"];
const METHODS: [&str; 2] = ["GET", "POST"];

/// The conditions on the path, the method and the user, each as its type and its value.
type Conditions = [Option<(&'static str, &'static str)>; 3];

fn conditions() -> impl Strategy<Value = Conditions> {
    let text = |values: &'static [&'static str]| (select(&["exact", "prefix"][..]), select(values));
    let path = prop_oneof![8 => text(&PATHS), 1 => Just(("regex", "/a.*b"))];

    (weighted(0.8, path), weighted(0.3, text(&METHODS)), weighted(0.4, text(&USERS))).prop_map(<[_; 3]>::from)
}

fn is_met(conditions: &Conditions, request: [&str; 3]) -> bool {
    conditions.iter().zip(request).all(|(condition, value)| match *condition {
        None => true,
        Some(("exact", text)) => value == text,
        Some(("prefix", text)) => value.starts_with(text),
        Some(_) => value.starts_with("/a") && value.ends_with('b'),
    })
}

/// Rule number N sends to port N + 1.
fn virtual_service(rules: &[Conditions]) -> String {
    let rule = |(conditions, port): (&Conditions, u16)| {
        let [uri, method, user] =
            conditions.map(|condition| condition.map(|(kind, text)| json!({kind: text})));
        let matched =
            json!({"uri": uri, "method": method, "headers": user.map(|user| json!({"user": user}))});
        json!({"match": [matched], "route": [{"destination": {"host": "backend", "port": {"number": port}}}]})
    };
    let ports: Value = (1..=rules.len()).map(|port| json!({"port": port})).collect();
    format!(
        "{}\n---\n{}",
        manifest(&format!("Service backend {}", json!({"ports": ports}))),
        manifest(&format!(
            "VirtualService cart {}",
            json!({"hosts": ["cart"], "http": rules.iter().zip(1..).map(rule).collect::<Value>()})
        ))
    )
}

fn matcher(conversion: &Conversion) -> RouteMatcher {
    let parse = |object: &Value| {
        let name = object["metadata"]["name"].as_str().unwrap().to_owned();
        let key = ObjectKey { kind: ObjectKind::HttpRoute, namespace: "shop".parse().unwrap(), name };
        RoutingObject::parse(
            ObjectMetadata { key, generation: 1, created: Millis(0), scope: None },
            &object["spec"],
        )
    };
    let routes: Vec<_> = conversion.objects.iter().map(parse).collect();
    let port = Port {
        name: PortName::parse("http").unwrap(),
        protocol: Protocol::Tcp,
        port: 80,
        app_protocol: None,
    };
    let parent = Target { kind: TargetKind::Service, service: ServiceKey::parse("shop/cart").unwrap() };
    let resolve = |_: &RoutingObject, target: &Target, port| {
        Ok(Backend::Import { service: target.service.clone(), port, cluster: None })
    };
    RouteMatcher::new(compile(&parent, Ok(&[port]), &routes, resolve).routing.ports.remove(&80).unwrap())
}

fn chosen_rule(matcher: &RouteMatcher, [path, method, user]: [&str; 3]) -> Option<usize> {
    let headers = vec![("user".to_owned(), user.to_owned())];
    let found =
        matcher.find(&DescribedRequest { method: method.to_owned(), target: path.to_owned(), headers })?;
    let Backend::Import { port, .. } = found.rule.backends[0].backend else { return None };
    Some(usize::from(port) - 1)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, rng_seed: RngSeed::Fixed(38), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_first_rule_wins_unless_a_difference_is_reported(rules in proptest::collection::vec(conditions(), 1..7)) {
        let conversion = converted(&[&virtual_service(&rules)]);
        let differs = conversion.findings.iter().any(|finding| finding.reason.contains("more specific"));
        prop_assert!(!differs || rules.iter().any(|rule| matches!(rule[0], Some(("regex", _)))), "{:#?}", conversion.findings);
        let matcher = matcher(&conversion);
        for path in PATHS.iter().filter(|_| !differs) {
            for request in METHODS.iter().flat_map(|method| USERS.map(|user| [path, method, user])) {
                let first = rules.iter().position(|conditions| is_met(conditions, request));
                prop_assert_eq!(chosen_rule(&matcher, request), first, "{:?}", request);
            }
        }
    }
}

#[test]
fn a_long_list_is_split_in_its_order() {
    let filler = |at: usize| [Some(("exact", &*format!("/{at}").leak())), None, None];
    let (first, last) =
        ([Some(("prefix", "/a")), None, None], [Some(("prefix", "/")), None, Some(("exact", "ada"))]);
    let rules: Vec<Conditions> = [first].into_iter().chain((0..20).map(filler)).chain([last]).collect();
    let conversion = converted(&[&virtual_service(&rules)]);
    assert_eq!(conversion.assert_findings(&[]).objects.len(), 2);
    let chosen = ["/a", "/19", "/b"].map(|path| chosen_rule(&matcher(&conversion), [path, "GET", "ada"]));
    assert_eq!(chosen, [Some(0), Some(20), Some(21)]);
}

#[test]
fn an_order_that_cannot_be_kept_and_a_hidden_rule_are_reported() {
    let by_user = [Some(("prefix", "/a/")), None, Some(("exact", "ada"))];
    converted(&[&virtual_service(&[[Some(("regex", "/a.*b")), None, None], by_user])])
        .assert_findings(&["spec.http[0]"]);
    converted(&[&virtual_service(&[[None; 3], by_user])]).assert_findings(&["spec.http[1]"]);
}
