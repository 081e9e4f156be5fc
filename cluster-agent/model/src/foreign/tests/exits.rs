//! ForeignServices of the type `External`.

use super::*;
use crate::catalog::testing;
use crate::index::policy::PolicySubject;
use crate::index::{IndexedObjectKey, IndexedPolicy};
use crate::proxy_config::{ProxyConfigItem, wire};
use sealane_core::model::service::ServiceKind;
use sealane_proto::agent::v1::{Inbound, proxy_item};

const EXIT: &str = "shop/web";

fn exit_spec() -> Value {
    json!({"type": "External", "host": "API.Bank.example.", "ports": [443]})
}

fn exporting(allowed: &str, spec: &Value) -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.own.allowed_external = allowed.split_whitespace().map(|text| text.parse().unwrap()).collect();
    cluster.put(testing::export());
    cluster.add_service(EXIT, spec);
    cluster
}

impl TestCluster {
    fn sent_to_gateways(&self) -> Option<Inbound> {
        let inputs = ProxyConfigInputs {
            own: &self.own,
            cached_view: &self.view,
            catalog: &Arc::new(self.catalog.clone()),
            verdicts: &Arc::default(),
            foreign: &Arc::new(self.resolve().0),
        };
        let empty = SharedProxyConfig::default();
        let config =
            empty.next(&inputs, &ProxyConfigChanges::since(&empty, &inputs), |_| Default::default())?;
        match wire::item(&ProxyConfigItem::Inbound(config.inbound.get(&testing::key())?.clone())).kind? {
            proxy_item::Kind::Inbound(inbound) => Some(inbound),
            _ => None,
        }
    }

    /// Returns the policy's errors.
    fn add_policy(&mut self, name: &str, spec: &Value) -> String {
        let object =
            serde_json::from_value(json!({"metadata": {"name": name, "namespace": "shop"}, "spec": spec}));
        let (key, policy) = IndexedPolicy::reduce(object.unwrap(), &mut Vec::new()).unwrap();
        let errors = policy.errors.join("; ");
        self.put(IndexedObject::Policy(key, policy));
        errors
    }
}

#[test]
fn an_exit_is_exported_only_if_all_its_hosts_are_allowed() {
    for (allowed, host, expected) in [
        ("", "api.bank.example", false),
        ("0.0.0.0/0", "api.bank.example", false),
        ("api.bank.example", "API.bank.example.", true),
        ("api.bank.example", "*.bank.example", false),
        ("*.bank.example", "*.bank.example", true),
        ("*.bank.example", "*.eu.bank.example", true),
        ("*.bank.example", "*.example", false),
        ("*", "*.example", true),
    ] {
        let cluster = exporting(allowed, &with(exit_spec(), "host", json!(host)));
        assert_eq!(cluster.sent_to_gateways().is_some(), expected, "{allowed} {host}");
        assert!(cluster.resolve().0.hidden_imports.is_empty());
        if !expected {
            cluster.assert_refused(EXIT, "--allow-external-hosts");
        }
    }
}

#[test]
fn an_invalid_exit_names_its_field_and_hides_no_import() {
    for (field, value, reason) in [
        ("type", json!("external"), "spec.type"),
        ("type", Value::Null, "mesh"),
        ("mesh", json!("legacy"), "mesh"),
        ("host", json!("192.0.2.1"), "spec.host"),
        ("host", json!("*"), "spec.host"),
        ("ports", json!([]), "spec.ports"),
        ("tls", Value::Null, "spec.tls"),
        ("tls.port", json!(0), "spec.tls.port"),
        ("tls.roots", json!(""), "spec.tls.roots"),
        ("tls.insecure", json!(true), "insecure"),
    ] {
        let cluster = exporting("*", &with(exit_spec(), field, value));
        cluster.assert_refused(EXIT, reason);
        assert!(cluster.sent_to_gateways().is_none() && cluster.resolve().0.hidden_imports.is_empty());
    }
}

#[test]
fn gateways_get_the_exit_with_the_current_cluster_ranges_until_it_is_deleted() {
    let mut cluster = exporting("* 10.1.9.0/24", &exit_spec());
    cluster.put(testing::pod(None));
    let inbound = cluster.sent_to_gateways().unwrap();
    assert!(!inbound.ports[0].targets[0].ready, "an old gateway must not dial the placeholder address");
    let expected = sealane_proto::agent::v1::Exit {
        host: "api.bank.example".to_owned(),
        cluster_ranges: vec!["10.1.0.0/16".to_owned()],
        allowed_ranges: vec!["10.1.9.0/24".to_owned()],
        tls: None,
    };
    assert_eq!(inbound.exit, Some(expected));
    let affected = cluster.index.apply(IndexChange::Remove(IndexedObjectKey::ForeignService(name(EXIT))));
    cluster.catalog.update(&cluster.index, &cluster.own, &affected);
    assert_eq!(cluster.sent_to_gateways(), None);
}

#[test]
fn an_exit_needs_an_export_and_a_name_of_its_own() {
    let mut cluster = exporting("*", &exit_spec());
    cluster.add_service("shop/other", &exit_spec());
    cluster.assert_refused("shop/other", "create a ServiceExport");
    cluster.put(testing::facts(ServiceKind::ClusterIp));
    cluster.assert_refused(EXIT, "the name is taken");
    assert_eq!(cluster.sent_to_gateways().unwrap().exit, None);
}

#[test]
fn an_exit_has_the_policies_that_name_it_and_those_without_a_selector() {
    let mut cluster = exporting("*", &exit_spec());
    let rules = json!([{"namespaces": ["pay"]}]);
    let for_exit =
        |name: &str| json!({"targetRef": {"kind": "ForeignService", "name": name}, "rules": rules});
    assert_eq!(cluster.add_policy("named", &for_exit("web")), "");
    let by_path = json!([{"http": {"ports": [443], "paths": ["/"]}}]);
    assert!(
        cluster
            .add_policy("other", &with(for_exit("other"), "rules", by_path))
            .contains("does not check requests")
    );
    assert!(cluster.index.access_to(&name("shop"), None).is_empty());
    assert!(cluster.index.access_to_gateway(&name("shop"), "web").is_empty());
    cluster.add_policy("all", &json!({"rules": rules}));
    cluster.add_policy("some", &json!({"podSelector": {"matchLabels": {"app": "a"}}, "rules": rules}));
    let inbound = cluster.sent_to_gateways().unwrap();
    let names: BTreeSet<&str> = inbound.access.iter().map(|policy| policy.name.as_str()).collect();
    assert_eq!(names, BTreeSet::from(["shop/all", "shop/named"]));
    let by_text = PolicySubject::access_by_text(&cluster.index, inbound.ports[0].targets[0].pod());
    assert_eq!(by_text, Some(cluster.index.access_to_exit(&name(EXIT))));
}
