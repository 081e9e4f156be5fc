//! In east, web calls cart, which calls its local db, north's pay and an outside host. West is an idle copy without web.

use super::*;
use sealane_api::access::AccessVerdict;
use sealane_api::observed_calls::{
    CallCoverage, CallVerdict, CallVerdicts, ClusterCalls, ImportCall, MessageBudget, MtlsCaller,
    OutsidePeer, Peer, PeerCaveat, SeenCall, ServedPort, Workload, WorkloadCalls, WorkloadKind,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

fn seen(peer: Peer, port: u16) -> SeenCall {
    SeenCall { peer, port, last_ms: 0, failover: None }
}

fn identity(account: &str) -> String {
    format!("spiffe://east.fed/ns/shop/sa/{account}")
}

fn inbound(account: &str, service: &str) -> SeenCall {
    let caller = MtlsCaller { identity: identity(account), cluster: Some("east".to_owned()) };
    seen(Peer::Mtls { caller, service: Some(format!("shop/{service}")) }, 8080)
}

fn outside(host: &str) -> SeenCall {
    seen(
        Peer::Outside(OutsidePeer {
            host: host.to_owned(),
            address: "192.0.2.1".parse().ok(),
            is_tcp: false,
            caveat: None,
            via: None,
        }),
        443,
    )
}

fn cart_import(account: &str) -> ImportCall {
    ImportCall { identity: identity(account), service: "shop/cart".to_owned(), port: 80, last_ms: 0 }
}

fn app(name: &str, app_port: u16, calls: Vec<SeenCall>) -> WorkloadCalls {
    let labels = [("app".to_owned(), name.to_owned()), ("version".to_owned(), "v2".to_owned())].into();
    WorkloadCalls {
        workload: Workload {
            namespace: "shop".to_owned(),
            name: name.to_owned(),
            kind: WorkloadKind::Pods,
            labels,
        },
        is_present: true,
        is_meshed: true,
        ports: [ServedPort { service: format!("shop/{name}"), port: 80, app_port }].into(),
        enforced_policies: Vec::new(),
        calls,
    }
}

fn replica(workloads: Vec<WorkloadCalls>) -> ClusterCalls {
    let accounts =
        workloads.iter().map(|it| (format!("shop/{}", it.workload.name), [it.workload.name.clone()].into()));
    ClusterCalls { accounts: accounts.collect(), workloads, ..ClusterCalls::default() }
}

fn federation() -> FederationCalls {
    let east = vec![
        replica(vec![
            app("cart", 8080, vec![inbound("web", "cart")]),
            app("db", 8080, vec![inbound("cart", "db")]),
        ]),
        ClusterCalls {
            imports: vec![cart_import("web")],
            ..replica(vec![app("cart", 8080, vec![outside("api.example")])])
        },
    ];
    let west = vec![replica(vec![app("cart", 9090, vec![]), app("db", 9091, vec![])])];
    let north = vec![replica(vec![app("pay", 8080, vec![inbound("cart", "pay")])])];
    let mut all = FederationCalls::default();
    for (name, replicas, export) in
        [("east", east, "shop/cart"), ("west", west, "shop/cart"), ("north", north, "shop/pay")]
    {
        all.add(name, format!("{name}.fed").parse().unwrap(), replicas);
        let everyone = ["east", "north", "west"].map(str::to_owned).into();
        all.importers.insert(name.to_owned(), [(export.to_owned(), everyone)].into());
    }
    all
}

fn coverage(all: &FederationCalls) -> CallCoverage {
    all.coverage(&BTreeMap::<_, &str>::new())
}

fn suggested(all: &FederationCalls, cluster: &str) -> Vec<String> {
    suggested_with(all, cluster, &coverage(all))
}

/// The evidence and the rules in the YAML, which must mean the same as the objects.
fn suggested_with(all: &FederationCalls, cluster: &str, coverage: &CallCoverage) -> Vec<String> {
    let drafts = PolicyDrafts::new("shop", &expected_calls(all, cluster).workloads);
    let yaml = drafts.yaml(cluster, coverage);
    assert_eq!(serde_saphyr::from_multiple::<Value>(&yaml).unwrap(), drafts.objects());
    yaml.lines().filter_map(|line| Some(line.strip_prefix("    ")?.replace(" 1970-01-01", ""))).collect()
}

#[test]
fn an_idle_standby_gets_the_callers_and_destinations_of_a_failover() {
    let west = [
        "# east/shop/web: if east fails over to west; last seen in east",
        r#"- {clusters: [east], identities: ["*/ns/shop/sa/web"], ports: [9090]}"#,
        "# api.example: if east fails over to west; last seen in east",
        "- {hosts: [api.example], ports: [443]}",
        "# west/shop/cart: if east fails over to west; last seen in east",
        r#"- {clusters: [west], identities: ["*/ns/shop/sa/cart"], ports: [9091]}"#,
    ];
    assert_eq!(suggested(&federation(), "west"), west);
    let north = [
        "# east/shop/cart: last seen",
        "# west/shop/cart: if east fails over to west; last seen in east",
        r#"- {clusters: [east, west], identities: ["*/ns/shop/sa/cart"], ports: [8080]}"#,
    ];
    assert_eq!(suggested(&federation(), "north"), north);

    let mut scaled_to_zero = federation();
    let calls = scaled_to_zero.clusters.get_mut("west").unwrap();
    calls.workloads.remove(0);
    calls.accounts.insert("shop/cart".to_owned(), BTreeSet::new());
    assert_eq!(suggested(&scaled_to_zero, "west"), west.map(|line| line.replace("9090", "8080")));
}

#[test]
fn refused_callers_and_excluded_importers_get_no_rule() {
    let mut all = federation();
    let east = all.clusters.get_mut("east").unwrap();
    east.imports.push(cart_import("guest"));
    east.workloads[0].enforced_policies.push("shop/cart".to_owned());
    assert_eq!(suggested(&all, "west"), suggested(&federation(), "west"));
    all.importers.get_mut("west").unwrap().get_mut("shop/cart").unwrap().remove("east");
    assert_eq!(suggested(&all, "west"), suggested(&federation(), "west")[2..]);
}

#[test]
fn a_new_version_inherits_the_calls_of_the_former_one() {
    let (mut all, mut former) = (federation(), app("pay", 8080, vec![outside("weekly.example")]));
    former.is_present = false;
    former.workload.labels.insert("version".to_owned(), "v1".to_owned());
    all.clusters.get_mut("north").unwrap().workloads.push(former);
    let [present] = &expected_calls(&all, "north").workloads[..] else {
        panic!("the former version is listed")
    };
    assert!(present.is_present && present.calls.contains(&outside("weekly.example")));
}

#[test]
fn reported_text_cannot_widen_a_policy() {
    let (mut all, mut odd) =
        (FederationCalls::default(), app("no", 1, vec![outside("*.example"), outside("a\n    - {}")]));
    odd.workload.labels.insert("component".to_owned(), "1.0".to_owned());
    all.add("east", "east.fed".parse().unwrap(), vec![replica(vec![odd])]);
    let unanswered = all.coverage(&[("west".to_owned(), "\nkind: Secret")].into());
    assert_eq!(
        suggested_with(&all, "east", &unanswered)[2..],
        [r#"- {addresses: ["192.0.2.1/32"], ports: [443]}"#]
    );
    assert!(unanswered.incomplete);
}

#[test]
fn an_unverified_name_gets_a_rule_for_its_address_and_a_warning() {
    for (caveat, warning) in [
        (PeerCaveat::OtherAddresses, "cdn.example did not resolve to the dialled address"),
        (PeerCaveat::LookupFailed, "could not resolve cdn.example"),
        (PeerCaveat::EncryptedClientHello, "cdn.example may be the public name of Encrypted Client Hello"),
    ] {
        let mut call = outside("cdn.example");
        let Peer::Outside(to) = &mut call.peer else { unreachable!() };
        to.caveat = Some(caveat);
        let drafts = PolicyDrafts::new("shop", &[app("cart", 8080, vec![call])]);
        let rules = serde_json::json!([{"hosts": ["cdn.example"], "ports": [443]}, {"addresses": ["192.0.2.1/32"], "ports": [443]}]);
        assert_eq!(drafts.objects()[0]["spec"]["rules"], rules);
        let yaml = drafts.yaml("east", &CallCoverage::default());
        assert!(yaml.contains(warning), "{yaml}");
    }
}

#[test]
fn many_callers_are_split_into_policies_of_valid_size() {
    let calls = (0..65).map(|n| inbound(&format!("c{n}"), "cart")).collect();
    let objects = PolicyDrafts::new("shop", &[app("cart", 8080, calls)]).objects();
    let sizes: Vec<_> = objects.iter().map(|it| it["spec"]["rules"].as_array().unwrap().len()).collect();
    assert_eq!(sizes, [64, 1, 0]);
    assert_ne!(objects[0]["metadata"], objects[1]["metadata"]);
}

#[test]
fn a_crawler_displaces_no_other_workload_from_a_message() {
    let web = app("web", 1, vec![outside("a.example"), outside("b.example")]);
    let mut workloads = vec![app("crawler", 1, vec![outside(&"a".repeat(250)); 4_000]), web.clone()];
    let mut budget = MessageBudget::default();
    budget.truncate(&mut workloads);
    assert!(budget.is_exceeded() && serde_json::to_vec(&workloads).unwrap().len() < 1 << 20);
    assert_eq!(workloads[1], web);
}

#[test]
fn a_failover_is_refused_only_if_another_exporter_admits_the_caller() {
    let found = |denying: &[&str]| {
        let checked = ["east", "west"].map(|cluster| {
            let web =
                CallVerdict { workload: 0, call: 0, verdict: AccessVerdict::Denied, reason: String::new() };
            let refused = Vec::from_iter(denying.contains(&cluster).then_some(web));
            let verdicts = CallVerdicts { refused, ..CallVerdicts::default() };
            (
                cluster.parse().unwrap(),
                CheckedCalls { workloads: expected_calls(&federation(), cluster).workloads, verdicts },
            )
        });
        let found = refused_failovers(&checked.into()).into_iter();
        found.map(|it| format!("{} {} {:?}", it.service, it.cluster, it.callers)).collect::<String>()
    };
    assert_eq!(found(&["west"]), r#"shop/cart west {"east/shop/web"}"#);
    assert_eq!([found(&[]), found(&["east"]), found(&["east", "west"])], ["", "", ""]);
}

#[test]
fn a_local_caller_is_admitted_by_every_workload_behind_its_service() {
    let (mut all, mut canary) = (federation(), app("db", 7070, vec![]));
    canary.workload.labels.insert("app".to_owned(), "db-canary".to_owned());
    all.clusters.get_mut("east").unwrap().workloads.push(canary);
    let rule = r#"- {clusters: [east], identities: ["*/ns/shop/sa/cart"], ports: [7070]}"#;
    assert_eq!(suggested(&all, "east").last().unwrap(), rule);
}

#[test]
fn overlapping_selectors_and_replaced_enforced_policies_are_noted() {
    let yaml = |workloads: &[WorkloadCalls]| {
        PolicyDrafts::new("shop", workloads).yaml("east", &coverage(&federation()))
    };
    let mut workloads = vec![app("cart", 8080, vec![inbound("web", "cart")]); 2];
    assert!(!yaml(&workloads).contains("# Review"));
    let objects = PolicyDrafts::new("shop", &workloads).objects();
    workloads[0].enforced_policies.push(format!("shop/{}", objects[0]["metadata"]["name"].as_str().unwrap()));
    workloads[1].workload.labels.insert("component".to_owned(), "admin".to_owned());
    let text = yaml(&workloads);
    assert!(text.contains("also selects the pods with {app: cart, component: admin}"), "{text}");
    assert!(text.contains("back to Audit"), "{text}");
}
