//! Specs for the fields that an import takes from the Service: rows R3 to R9, O1 and O2 of the MCS API conformance suite.

use super::fixture::{SpecFixture, imported};
use super::objects::{self, AFFINITY_S, HELLO};
use anyhow::{Context, Result, ensure};
use sealane_tests::clusters::ObjectKind;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;

fn has(field: &'static str, value: Value) -> impl Fn(&Value) -> Result<()> {
    move |import| {
        ensure!(import["spec"][field] == value, "{field} is not {value}");
        Ok(())
    }
}

/// R3: the import has the Service's session affinity and its timeout.
pub(crate) async fn r3_session_affinity_matches(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    stage.export().await?;
    stage.imported("has its affinity", has("sessionAffinity", json!("ClientIP"))).await?;
    let config = json!({"clientIP": {"timeoutSeconds": AFFINITY_S}});
    stage.imported("has its time-out", has("sessionAffinityConfig", config)).await
}

/// R4: the import has the Service's internal traffic policy.
pub(crate) async fn r4_internal_traffic_policy_matches(stage: &SpecFixture) -> Result<()> {
    let service = objects::service_with(json!({"internalTrafficPolicy": "Local"}));
    stage.create(&[objects::deployment(1), service]).await?;
    stage.export().await?;
    stage.imported("has its policy", has("internalTrafficPolicy", json!("Local"))).await
}

/// R5: the import has the Service's traffic distribution.
pub(crate) async fn r5_traffic_distribution_matches(stage: &SpecFixture) -> Result<()> {
    let service = objects::service_with(json!({"trafficDistribution": "PreferClose"}));
    stage.create(&[objects::deployment(1), service]).await?;
    stage.export().await?;
    stage.imported("has its distribution", has("trafficDistribution", json!("PreferClose"))).await
}

/// R6: the import has one address for each of its IP families, in the same order.
pub(crate) async fn r6_one_address_for_each_family(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    stage.export().await?;
    for cluster in &stage.clusters {
        let import = imported(cluster, "has one address a family", one_a_family).await?;
        // Expect as many addresses as a dual-stack Service gets in each cluster.
        let probe = objects::service_with(json!({"selector": {"app": "nobody"}}));
        let probe = {
            let mut probe = probe;
            probe["metadata"]["name"] = json!("probe");
            probe
        };
        cluster.create(&probe).await?;
        let own = cluster.get(ObjectKind::Service, "probe").await?["spec"]["ipFamilies"].clone();
        let families = |list: &Value| -> BTreeSet<String> {
            list.as_array().into_iter().flatten().map(ToString::to_string).collect()
        };
        let exported = stage.east().get(ObjectKind::Service, HELLO).await?["spec"]["ipFamilies"].clone();
        let expected: BTreeSet<String> = families(&own).intersection(&families(&exported)).cloned().collect();
        let found = families(&import["spec"]["ipFamilies"]);
        ensure!(found == expected, "{} has {found:?}, not {expected:?}", cluster.name);
    }
    Ok(())
}

fn one_a_family(import: &Value) -> Result<()> {
    let ips = import["spec"]["ips"].as_array().context("no addresses")?;
    let families = import["spec"]["ipFamilies"].as_array().context("no families")?;
    ensure!(!ips.is_empty() && ips.len() == families.len(), "not one for each");
    for (ip, family) in ips.iter().zip(families) {
        let ip: IpAddr = ip.as_str().context("no text")?.parse()?;
        ensure!(*family == if ip.is_ipv4() { "IPv4" } else { "IPv6" }, "{ip} is not of {family}");
    }
    Ok(())
}

/// Converts a Service port to its ServiceImport form.
fn port(port: &Value) -> Value {
    let mut made = json!({"protocol": port["protocol"], "port": port["port"]});
    for field in ["name", "appProtocol"] {
        if !port[field].is_null() {
            made[field] = port[field].clone();
        }
    }
    made
}

/// Returns a check that an import has these ports, in any order.
fn has_ports(expected: &[Value]) -> impl Fn(&Value) -> Result<()> {
    let sorted = |ports: &mut dyn Iterator<Item = &Value>| {
        ports.map(|p| port(p).to_string()).collect::<BTreeSet<String>>()
    };
    let (count, expected) = (expected.len(), sorted(&mut expected.iter()));
    move |import| {
        let ports = import["spec"]["ports"].as_array().context("no ports")?;
        ensure!(ports.len() == count && sorted(&mut ports.iter()) == expected, "not {expected:?}");
        let unknown = ports.iter().flat_map(|p| p.as_object().into_iter().flatten());
        let unknown =
            unknown.filter(|(key, _)| !["name", "protocol", "port", "appProtocol"].contains(&key.as_str()));
        ensure!(unknown.count() == 0, "a port has more");
        Ok(())
    }
}

fn ports(service: &Value) -> Vec<Value> {
    service["spec"]["ports"].as_array().cloned().unwrap_or_default()
}

/// R7: the import has the Service's ports, with their names, protocols and application protocols.
pub(crate) async fn r7_ports_match(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    stage.export().await?;
    stage.imported("has its ports", has_ports(&ports(&objects::service()))).await
}

/// R8: the import has the union of two Services' ports, and both exports report a conflict.
pub(crate) async fn r8_ports_are_united_and_the_difference_told(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    let more = json!({"name": "stcp", "protocol": "SCTP", "port": 142});
    let tcp = ports(&objects::service()).remove(0);
    stage.west().create(&objects::service_with(json!({"ports": [tcp, more]}))).await?;
    stage.export_both().await?;
    let mut all = ports(&objects::service());
    all.push(more);
    stage.imported("has all ports", has_ports(&all)).await?;
    stage.wait_for_condition_on_both("Conflict", "True", "PortConflict").await
}

/// R9: for conflicting ports the oldest export wins, and both exports report a conflict.
pub(crate) async fn r9_of_conflicting_ports_the_oldest_win(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    // The second cluster's ports conflict with the first's: one reuses a name with a different number, and one reuses a
    // number with a different name.
    let others = json!([
        {"name": "tcp", "protocol": "TCP", "port": 4242},
        {"name": "other", "protocol": "UDP", "port": 42},
    ]);
    stage.west().create(&objects::service_with(json!({"ports": others}))).await?;
    stage.export_both().await?;
    stage.wait_for_condition_on_both("Conflict", "True", "PortConflict").await?;
    stage.imported("has the oldest ports", has_ports(&ports(&objects::service()))).await
}

/// Builds a ServiceExport whose `metadata` labels and annotations differ from its `exportedLabels` and
/// `exportedAnnotations`.
fn exporting(own: &Value, exported: &Value) -> Value {
    let mut export = objects::export();
    export["metadata"]["labels"] = own.clone();
    export["metadata"]["annotations"] = own.clone();
    export["spec"] = json!({"exportedLabels": exported, "exportedAnnotations": exported});
    export
}

/// Checks that both labels and annotations have this key and value, and none of the keys in `none`.
fn labelled(
    key: &'static str,
    value: &'static str,
    none: &'static [&'static str],
) -> impl Fn(&Value) -> Result<()> {
    move |import| {
        for field in ["labels", "annotations"] {
            let found = &import["metadata"][field];
            ensure!(found[key] == value, "{key} is not {value} in {field} {found}");
            let unexpected: Vec<&&str> = none.iter().filter(|n| !found[**n].is_null()).collect();
            ensure!(unexpected.is_empty(), "{unexpected:?} in {field} {found}");
        }
        Ok(())
    }
}

/// O1: an import has exactly the exported labels and annotations, and no others from the export or the Service.
pub(crate) async fn o1_only_exported_labels_are_imported(stage: &SpecFixture) -> Result<()> {
    let mut service = objects::service();
    service["metadata"]["labels"] = json!({"of-service": "yes"});
    service["metadata"]["annotations"] = json!({"of-service": "yes"});
    stage.create(&[objects::deployment(1), service]).await?;
    let export = exporting(&json!({"of-export": "yes"}), &json!({"exported": "yes"}));
    stage.east().create(&export).await?;
    stage.imported("is labelled", labelled("exported", "yes", &["of-export", "of-service"])).await
}

/// O2: for conflicting labels the oldest export's set wins as a whole, and both exports report a conflict.
pub(crate) async fn o2_of_conflicting_labels_the_oldest_win(stage: &SpecFixture) -> Result<()> {
    stage.hello_without_clients().await?;
    stage.west().create(&objects::service()).await?;
    let first = exporting(&json!({}), &json!({"exported": "first"}));
    let second = exporting(&json!({}), &json!({"exported": "second", "more": "yes"}));
    stage.export_these(&first, &second).await?;
    stage.wait_for_condition_on_both("Conflict", "True", "LabelsConflict").await?;
    stage.wait_for_condition_on_both("Conflict", "True", "AnnotationsConflict").await?;
    stage.imported("is labelled by the oldest", labelled("exported", "first", &["more"])).await
}
