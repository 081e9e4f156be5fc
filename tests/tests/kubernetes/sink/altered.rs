//! What the sink wrote and others change: by hand, or by a policy of the cluster each time that it is written.

use super::*;
use sealane_agent_sink::kubernetes::objects::derived;

/// How soon a change by hand is put right.
const SOON: Duration = Duration::from_secs(5);
/// How long the agent waits before it repairs the same Service for the fourth time.
const PAUSE: Duration = Duration::from_secs(4);

const LOCAL: &str = r#"spec.internalTrafficPolicy is "Local" instead of "Cluster""#;

/// The derived Service of `shop/web`.
fn service() -> String {
    format!("service/{}", derived::name(&ServiceKey::parse("shop/web").unwrap()))
}

/// The import `shop/web` at this port.
fn at_port(port: u16) -> Import {
    let mut web = import("web", &["10.2.0.1"]);
    web.ports[0].port = port;
    web
}

impl Bench {
    async fn patch(&self, what: &str, kind: &str, patch: &Value) -> Result<()> {
        let (kind, patch) = (format!("--type={kind}"), patch.to_string());
        self.plane.kubectl(&["patch", what, "--namespace=shop", &kind, "--patch", &patch]).await.map(drop)
    }

    /// Waits until the derived Service has this port alone, leads nowhere else, and has its address.
    async fn serves(&self, what: &str, port: u16, address: &str) -> Result<()> {
        let began = Instant::now();
        until_true(what, PATIENCE, async || {
            let spec = self.get(&service()).await?["spec"].clone();
            let ports = spec["ports"].as_array().context("ports")?;
            let only = ports.len() == 1 && ports[0]["port"] == port && ports[0]["protocol"] == "TCP";
            let plain =
                spec["type"] == "ClusterIP" && spec["selector"].is_null() && spec["externalIPs"].is_null();
            ensure!(only && plain && spec["clusterIP"] == address, "{spec}; {:?}", self.output_error());
            Ok(true)
        })
        .await?;
        benchmark::check_duration(what, began.elapsed(), PAUSE + SOON)
    }

    /// Waits until the import is not ready for a reason that says this.
    async fn unready(&self, said: &str) -> Result<()> {
        until_true(&format!("the import says {said:?}"), PATIENCE, async || {
            let ready = self.get("serviceimport/web").await?["status"]["conditions"][0].clone();
            let message = ready["message"].as_str().unwrap_or_default();
            ensure!(
                ready["status"] == "False" && ready["reason"] == "Failed" && message.contains(said),
                "{ready}"
            );
            Ok(true)
        })
        .await
        .map(drop)
    }

    /// Waits until an Event and what `sealane explain` shows say this of `shop/web`.
    async fn told(&self, said: &str) -> Result<()> {
        let web = ServiceKey::parse("shop/web")?;
        let mut troubles = self.troubles.subscribe();
        let told = troubles.wait_for(|told| told.get(&web).is_some_and(|why| why.contains(said)));
        tokio::time::timeout(PATIENCE, told).await.context(said.to_owned())??;
        let messages = "-ojsonpath={.items[?(@.reason=='Failed')].message}";
        until_true(&format!("an Event says {said:?}"), PATIENCE, async || {
            let events = self.plane.kubectl(&["get", "events", "--namespace=shop", messages]).await?;
            ensure!(events.contains(said), "{events}");
            Ok(true)
        })
        .await
        .map(drop)
    }

    /// Puts a policy in place that is asked about every Service, and waits until it is.
    async fn police(
        &self,
        kind: &str,
        mut spec: Value,
        works: impl Fn(&Result<Value>) -> bool,
    ) -> Result<()> {
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"],
            "resources": ["services"]});
        spec["matchConstraints"] = json!({"resourceRules": [rule]});
        let mut binding = json!({"policyName": "services"});
        if kind == "ValidatingAdmissionPolicy" {
            binding["validationActions"] = json!(["Deny"]);
        }
        let object = |kind: &str, spec: Value| {
            json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "services"},
                "spec": spec})
        };
        self.plane.apply(&object(kind, spec).to_string()).await?;
        self.plane.apply(&object(&format!("{kind}Binding"), binding).to_string()).await?;
        let probe =
            ["create", "service", "clusterip", "probe", "--tcp=1", "--dry-run=server", "--output=json"];
        until_true("the policy works", PATIENCE, async || {
            let probed = self.plane.kubectl(&probe).await;
            Ok(works(&probed.and_then(|text| Ok(serde_json::from_str(&text)?))))
        })
        .await
        .map(drop)
    }
}

#[test]
fn a_derived_service_that_somebody_edits_is_put_right_and_follows_its_exporter() {
    let name = "a_derived_service_that_somebody_edits_is_put_right_and_follows_its_exporter";
    with_plane(name, async |lab| {
        let mut bench = Bench::new(lab, 23).await?;
        bench.imports(&[at_port(80)]);
        let import = bench.ready("web").await?;
        let address = import["spec"]["ips"][0].as_str().context("an address")?.to_owned();
        let port = |field: &str, value: Value| json!([{"op": "replace", "path": format!("/spec/ports/0/{field}"), "value": value}]);
        bench.patch(&service(), "json", &port("port", json!(81))).await?;
        bench.serves("the number of the port is put right", 80, &address).await?;
        bench.patch(&service(), "json", &port("protocol", json!("UDP"))).await?;
        bench.serves("the protocol is put right", 80, &address).await?;

        let more = json!({"spec": {"selector": {"app": "mine"}, "externalIPs": ["192.0.2.1"],
            "ports": [{"name": "mine", "port": 90, "protocol": "TCP"}]}});
        bench.patch(&service(), "strategic", &more).await?;
        bench.serves("what was added goes", 80, &address).await?;

        // Somebody who applies the same owns it as well.
        let same = json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": derived::name(&ServiceKey::parse("shop/web")?), "namespace": "shop"},
            "spec": {"ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}});
        bench.plane.apply(&same.to_string()).await?;
        bench.imports(&[at_port(8080)]);
        bench.serves("the exporter's change gets through", 8080, &address).await?;

        let elsewhere = json!({"spec": {"type": "ExternalName", "externalName": "example.org"}});
        bench.patch(&service(), "merge", &elsewhere).await?;
        bench.serves("its type and address are put right", 8080, &address).await?;

        let clusters =
            json!({"status": {"clusters": [{"cluster": "north"}, {"cluster": "west"}]}}).to_string();
        let words =
            ["patch", "serviceimport/web", "--namespace=shop", "--subresource=status", "--type=merge"];
        bench.plane.kubectl(&[&words[..], &["--patch", &clusters]].concat()).await?;
        until_true("the exporters are put right", PATIENCE, async || {
            let import = bench.get("serviceimport/web").await?;
            Ok(import["status"]["clusters"] == json!([{"cluster": "west"}]))
        })
        .await?;
        bench.ready("web").await?;
        Ok(())
    });
}

#[test]
fn what_a_policy_makes_of_a_derived_service_is_told_until_the_policy_is_gone() {
    let name = "what_a_policy_makes_of_a_derived_service_is_told_until_the_policy_is_gone";
    with_plane(name, async |lab| {
        let mut bench = Bench::new(lab, 24).await?;
        let mutation = json!({"patchType": "JSONPatch", "jsonPatch": {"expression":
            r#"[JSONPatch{op: "add", path: "/spec/internalTrafficPolicy", value: "Local"}]"#}});
        let spec = json!({"mutations": [mutation], "reinvocationPolicy": "Never", "failurePolicy": "Fail"});
        let local = |service: &Value| service["spec"]["internalTrafficPolicy"] == "Local";
        bench.police("MutatingAdmissionPolicy", spec, |made| made.as_ref().is_ok_and(local)).await?;
        bench.imports(&[at_port(80)]);
        bench.unready(LOCAL).await?;
        bench.told(LOCAL).await?;

        bench.imports(&[at_port(81)]);
        let took = until_true("the exporter's change gets through", PATIENCE, async || {
            Ok(bench.get(&service()).await?["spec"]["ports"][0]["port"] == 81)
        })
        .await?;
        benchmark::check_duration("update of the derived Service", took, SOON)?;
        bench.unready(LOCAL).await?;

        for object in ["mutatingadmissionpolicybinding/services", "mutatingadmissionpolicy/services"] {
            bench.plane.kubectl(&["delete", object]).await?;
        }
        bench.ready("web").await?;
        assert_eq!(bench.get(&service()).await?["spec"]["internalTrafficPolicy"], "Cluster");
        let web = ServiceKey::parse("shop/web")?;
        bench.troubles.subscribe().wait_for(|told| !told.contains_key(&web)).await?;
        Ok(())
    });
}

/// Demands a label of every Service.
async fn demand_an_owner(bench: &Bench) -> Result<()> {
    let demand = json!({"expression": "has(object.metadata.labels) && 'owner' in object.metadata.labels",
        "message": "a Service needs an owner"});
    let spec = json!({"validations": [demand], "failurePolicy": "Fail"});
    bench.police("ValidatingAdmissionPolicy", spec, Result::is_err).await
}

#[test]
fn a_label_that_a_policy_demands_is_given_by_the_owner_of_the_cluster() {
    with_plane("a_label_that_a_policy_demands_is_given_by_the_owner_of_the_cluster", async |lab| {
        let mut bench = Bench::new(lab, 25).await?;
        demand_an_owner(&bench).await?;
        // Who begins under the policy finds out all the same what the cluster serves.
        bench.stop().await?;
        bench.start().await?;
        bench.imports(&[at_port(80)]);
        bench.unready("a Service needs an owner").await?;

        bench.stop().await?;
        let mark = |key: &str, value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
        bench.marks = Marks { labels: mark("owner", "team-a"), annotations: mark("example.com/note", "b") };
        bench.start().await?;
        bench.ready("web").await?;
        let metadata = bench.get(&service()).await?["metadata"].clone();
        assert_eq!(metadata["labels"]["owner"], "team-a");
        assert_eq!(metadata["annotations"]["example.com/note"], "b");
        Ok(())
    });
}

#[test]
fn a_refusal_is_told_where_an_old_crd_has_no_conditions() {
    with_plane("a_refusal_is_told_where_an_old_crd_has_no_conditions", async |lab| {
        let mut bench = Bench::new(lab, 26).await?;
        bench.stop().await?;
        let conditions = |version: u8| {
            let path = format!(
                "/spec/versions/{version}/schema/openAPIV3Schema/properties/status/properties/conditions"
            );
            json!({"op": "remove", "path": path})
        };
        let patch = json!([conditions(0), conditions(1)]);
        bench.patch("crd/serviceimports.multicluster.x-k8s.io", "json", &patch).await?;
        until_true("the API server describes the older CRD", PATIENCE, async || {
            let document = bench
                .plane
                .kubectl(&["get", "--raw", "/openapi/v3/apis/multicluster.x-k8s.io/v1beta1"])
                .await?;
            let document: Value = serde_json::from_str(&document)?;
            let schemas = document["components"]["schemas"].as_object().context("schemas")?;
            let import =
                schemas.iter().find(|(name, _)| name.ends_with(".ServiceImport")).context("imports")?.1;
            Ok(import["properties"]["status"]["properties"]["conditions"].is_null())
        })
        .await?;
        demand_an_owner(&bench).await?;
        bench.start().await?;
        bench.imports(&[at_port(80)]);
        bench.told("a Service needs an owner").await?;
        assert_eq!(bench.get("serviceimport/web").await?["status"]["conditions"], Value::Null);
        Ok(())
    });
}
