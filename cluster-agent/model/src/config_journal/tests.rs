use super::*;
use crate::catalog::testing::{endpoint, facts, pod, slice};
use crate::index::{IndexChange, IndexedObject, IndexedPolicy, IndexedRoute};
use sealane_core::model::service::ServiceKind;
use sealane_route::kind::ObjectKind;
use serde_json::{Value, json};

fn route(timeout: &str) -> IndexedObject {
    let metadata = serde_json::from_value(json!({"name": "r", "namespace": "shop"})).unwrap();
    let spec = json!({"parentRefs": [{"group": "", "kind": "Service", "name": "cart"}],
        "rules": [{"timeouts": {"request": timeout}, "backendRefs": [{"name": "v2", "port": 80}]}]});
    IndexedObject::Route(
        IndexedRoute::reduce(ObjectKind::HttpRoute, &metadata, &spec, None).unwrap().unwrap(),
    )
}

fn policy(spec: &Value) -> IndexedObject {
    let object =
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "shop"}, "spec": spec}));
    let (key, policy) = IndexedPolicy::reduce(object.unwrap(), &mut Vec::new()).unwrap();
    IndexedObject::Policy(key, policy)
}

#[derive(Default)]
struct Replica {
    index: ClusterIndex,
    journal: ConfigJournal,
}

impl Replica {
    fn start(timeout: &str, now: u64) -> Self {
        let mut replica = Replica::default();
        replica.index.apply(IndexChange::Put(route(timeout)));
        replica.journal.resync(&replica.index, Millis(now));
        replica
    }

    fn put(&mut self, object: IndexedObject, now: u64) {
        let key = object.key();
        self.index.apply(IndexChange::Put(object));
        self.journal.observe(&self.index, &key, Millis(now));
    }

    fn last(&self) -> ConfigChange {
        self.journal.changes_after(None, ConfigSharing::Details).pop().unwrap()
    }

    fn after(&self, cursor: Option<ConfigCursor>) -> Vec<String> {
        let line = |change: &ConfigChange| {
            format!("{:?}{}", change.action(), change.details.replace("rules[0].timeouts.request", ""))
        };
        self.journal.changes_after(cursor, ConfigSharing::Details).iter().map(line).collect()
    }
}

#[test]
fn a_new_leader_continues_after_the_last_reported_change() {
    let (mut leader, mut follower) = (Replica::start("5s", 10), Replica::start("5s", 20));
    assert_eq!(leader.after(None), ["Unspecified"]);
    leader.put(route("1s"), 1_000);
    for (timeout, now) in [("1s", 1_005), ("1s", 1_500), ("5s", 2_000), ("1s", 2_000)] {
        follower.put(route(timeout), now);
    }
    assert_eq!(follower.after(leader.last().cursor), ["Changed: 1s -> 5s", "Changed: 5s -> 1s"]);
    assert!(follower.after(follower.last().cursor).is_empty());
    assert_eq!([leader.last().services, leader.last().backends], [["shop/cart"], ["shop/v2"]]);
}

#[test]
fn a_restart_without_the_journal_reports_a_gap_only_if_something_changed() {
    let cursor = Replica::start("5s", 10).last().cursor;
    assert!(Replica::start("5s", 90_000).after(cursor).is_empty());
    let mut restarted = Replica::start("1s", 90_000);
    restarted.put(route("5s"), 91_000);
    assert_eq!(restarted.after(cursor), ["Gap", "Changed: 1s -> 5s"]);
}

#[test]
fn a_restart_with_the_journal_finds_what_changed_meanwhile() {
    let mut replica = Replica::start("5s", 10);
    let cursor = replica.last().cursor;
    replica.index = ClusterIndex::default();
    replica.index.apply(IndexChange::Put(policy(&json!({"mtls": "Strict"}))));
    replica.journal.resync(&replica.index, Millis(20));
    let changes = replica.journal.changes_after(cursor, ConfigSharing::NamesOnly);
    let found: Vec<_> = changes.iter().map(|c| (c.action(), c.name.as_str(), c.found_at_start)).collect();
    assert_eq!(found, [(ConfigAction::Removed, "shop/r", true), (ConfigAction::Added, "shop/p", true)]);
    assert_eq!(changes[1].details, "the cluster does not share the details");
}

#[test]
fn an_overflow_becomes_a_gap() {
    let mut replica = Replica::start("5s", 10);
    let cursor = replica.last().cursor;
    (0..MAX_ENTRIES + 5).for_each(|n| replica.put(route(&format!("{n}ms")), 20));
    let lines = replica.after(cursor);
    assert_eq!(lines.len(), MAX_ENTRIES + 1);
    assert_eq!(lines[..2], ["Gap", "Changed: 4ms -> 5ms"]);
}

#[test]
fn an_access_policy_concerns_the_services_of_its_old_and_new_pods() {
    let mut replica = Replica::start("5s", 10);
    for object in [facts(ServiceKind::ClusterIp), pod(None), slice(vec![endpoint("10.1.0.1", Some("web-0"))])]
    {
        replica.put(object, 20);
    }
    let services = ["Exists", "DoesNotExist", "Exists"].map(|operator| {
        let selector = json!({"matchExpressions": [{"key": "other", "operator": operator}]});
        replica.put(policy(&json!({"podSelector": selector, "mtls": "Strict"})), 30);
        replica.last().services.concat()
    });
    assert_eq!(services, ["", "shop/web", "shop/web"]);
}
