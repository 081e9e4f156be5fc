//! Tests drift in the objects that the sink (the agent's reconciler for imports) writes: manual edits, and admission
//! policies that change every write.

use super::*;
use sealane_agent_sink::kubernetes::objects::derived;

/// The time allowed to repair a manual edit.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(5);
/// The agent's backoff before it repairs the same Service for the fourth time.
const REPAIR_BACKOFF: Duration = Duration::from_secs(4);

const LOCAL: &str = r#"spec.internalTrafficPolicy is "Local" instead of "Cluster""#;

/// The derived Service of `shop/web`: the local Service that backs the import.
fn service() -> String {
    format!("service/{}", derived::name(&ServiceKey::parse("shop/web").unwrap()))
}

/// Builds the import `shop/web` with this port number.
fn at_port(port: u16) -> Import {
    let mut web = import("web", &["10.2.0.1"]);
    web.ports[0].port = port;
    web
}

impl SinkFixture {
    async fn patch(&self, what: &str, kind: &str, patch: &Value) -> Result<()> {
        let (kind, patch) = (format!("--type={kind}"), patch.to_string());
        self.plane.kubectl(&["patch", what, "--namespace=shop", &kind, "--patch", &patch]).await.map(drop)
    }

    /// Waits until the derived Service (the local Service that backs the import) has only this port, routes nowhere else,
    /// and has this address.
    async fn wait_for_service(&self, what: &str, port: u16, address: &str) -> Result<()> {
        let began = Instant::now();
        until_true(what, WAIT_TIMEOUT, async || {
            let spec = self.get(&service()).await?["spec"].clone();
            let ports = spec["ports"].as_array().context("ports")?;
            let only = ports.len() == 1 && ports[0]["port"] == port && ports[0]["protocol"] == "TCP";
            let plain =
                spec["type"] == "ClusterIP" && spec["selector"].is_null() && spec["externalIPs"].is_null();
            ensure!(only && plain && spec["clusterIP"] == address, "{spec}; {:?}", self.output_error());
            Ok(true)
        })
        .await?;
        benchmark::check_duration(what, began.elapsed(), REPAIR_BACKOFF + REPAIR_TIMEOUT)
    }

    /// Waits until the import is not ready, with a message that contains this text.
    async fn wait_until_unready(&self, expected: &str) -> Result<()> {
        until_true(&format!("the import says {expected:?}"), WAIT_TIMEOUT, async || {
            let ready = self.get("serviceimport/web").await?["status"]["conditions"][0].clone();
            let message = ready["message"].as_str().unwrap_or_default();
            ensure!(
                ready["status"] == "False" && ready["reason"] == "Failed" && message.contains(expected),
                "{ready}"
            );
            Ok(true)
        })
        .await
        .map(drop)
    }

    /// Waits until an Event and `sealane explain` both report this text for `shop/web`.
    async fn wait_for_report(&self, expected: &str) -> Result<()> {
        let web = ServiceKey::parse("shop/web")?;
        let mut troubles = self.import_errors.subscribe();
        let reported =
            troubles.wait_for(|reported| reported.get(&web).is_some_and(|why| why.contains(expected)));
        tokio::time::timeout(WAIT_TIMEOUT, reported).await.context(expected.to_owned())??;
        let messages = "-ojsonpath={.items[?(@.reason=='Failed')].message}";
        until_true(&format!("an Event says {expected:?}"), WAIT_TIMEOUT, async || {
            let events = self.plane.kubectl(&["get", "events", "--namespace=shop", messages]).await?;
            ensure!(events.contains(expected), "{events}");
            Ok(true)
        })
        .await
        .map(drop)
    }

    /// Installs an admission policy for all Services, and waits until it takes effect.
    async fn install_policy(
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
        until_true("the policy works", WAIT_TIMEOUT, async || {
            let probed = self.plane.kubectl(&probe).await;
            Ok(works(&probed.and_then(|text| Ok(serde_json::from_str(&text)?))))
        })
        .await
        .map(drop)
    }
}

#[test]
fn edited_derived_service_is_repaired_and_follows_its_exporter() {
    let name = "edited_derived_service_is_repaired_and_follows_its_exporter";
    with_plane(name, async |lab| {
        let mut fixture = SinkFixture::new(lab, 23).await?;
        fixture.set_imports(&[at_port(80)]);
        let import = fixture.ready("web").await?;
        let address = import["spec"]["ips"][0].as_str().context("an address")?.to_owned();
        let port = |field: &str, value: Value| json!([{"op": "replace", "path": format!("/spec/ports/0/{field}"), "value": value}]);
        fixture.patch(&service(), "json", &port("port", json!(81))).await?;
        fixture.wait_for_service("the number of the port is put right", 80, &address).await?;
        fixture.patch(&service(), "json", &port("protocol", json!("UDP"))).await?;
        fixture.wait_for_service("the protocol is put right", 80, &address).await?;

        let more = json!({"spec": {"selector": {"app": "mine"}, "externalIPs": ["192.0.2.1"],
            "ports": [{"name": "mine", "port": 90, "protocol": "TCP"}]}});
        fixture.patch(&service(), "strategic", &more).await?;
        fixture.wait_for_service("what was added goes", 80, &address).await?;

        // Apply the Service's current ports as another field manager, which server-side apply then records as their
        // co-owner.
        let same = json!({"apiVersion": "v1", "kind": "Service",
            "metadata": {"name": derived::name(&ServiceKey::parse("shop/web")?), "namespace": "shop"},
            "spec": {"ports": [{"name": "http", "port": 80, "protocol": "TCP"}]}});
        fixture.plane.apply(&same.to_string()).await?;
        fixture.set_imports(&[at_port(8080)]);
        fixture.wait_for_service("the exporter's change gets through", 8080, &address).await?;

        let elsewhere = json!({"spec": {"type": "ExternalName", "externalName": "example.org"}});
        fixture.patch(&service(), "merge", &elsewhere).await?;
        fixture.wait_for_service("its type and address are put right", 8080, &address).await?;

        let clusters =
            json!({"status": {"clusters": [{"cluster": "north"}, {"cluster": "west"}]}}).to_string();
        let args = ["patch", "serviceimport/web", "--namespace=shop", "--subresource=status", "--type=merge"];
        fixture.plane.kubectl(&[&args[..], &["--patch", &clusters]].concat()).await?;
        until_true("the exporters are put right", WAIT_TIMEOUT, async || {
            let import = fixture.get("serviceimport/web").await?;
            Ok(import["status"]["clusters"] == json!([{"cluster": "west"}]))
        })
        .await?;
        fixture.ready("web").await?;
        Ok(())
    });
}

#[test]
fn policy_mutation_of_derived_service_is_reported_until_policy_is_removed() {
    let name = "policy_mutation_of_derived_service_is_reported_until_policy_is_removed";
    with_plane(name, async |lab| {
        let mut fixture = SinkFixture::new(lab, 24).await?;
        let mutation = json!({"patchType": "JSONPatch", "jsonPatch": {"expression":
            r#"[JSONPatch{op: "add", path: "/spec/internalTrafficPolicy", value: "Local"}]"#}});
        let spec = json!({"mutations": [mutation], "reinvocationPolicy": "Never", "failurePolicy": "Fail"});
        let local = |service: &Value| service["spec"]["internalTrafficPolicy"] == "Local";
        fixture
            .install_policy("MutatingAdmissionPolicy", spec, |made| made.as_ref().is_ok_and(local))
            .await?;
        fixture.set_imports(&[at_port(80)]);
        fixture.wait_until_unready(LOCAL).await?;
        fixture.wait_for_report(LOCAL).await?;

        fixture.set_imports(&[at_port(81)]);
        let took = until_true("the exporter's change gets through", WAIT_TIMEOUT, async || {
            Ok(fixture.get(&service()).await?["spec"]["ports"][0]["port"] == 81)
        })
        .await?;
        benchmark::check_duration("update of the derived Service", took, REPAIR_TIMEOUT)?;
        fixture.wait_until_unready(LOCAL).await?;

        for object in ["mutatingadmissionpolicybinding/services", "mutatingadmissionpolicy/services"] {
            fixture.plane.kubectl(&["delete", object]).await?;
        }
        fixture.ready("web").await?;
        assert_eq!(fixture.get(&service()).await?["spec"]["internalTrafficPolicy"], "Cluster");
        let web = ServiceKey::parse("shop/web")?;
        fixture.import_errors.subscribe().wait_for(|errors| !errors.contains_key(&web)).await?;
        Ok(())
    });
}

/// Installs a policy that requires a label on every Service.
async fn require_owner_label(fixture: &SinkFixture) -> Result<()> {
    let demand = json!({"expression": "has(object.metadata.labels) && 'owner' in object.metadata.labels",
        "message": "a Service needs an owner"});
    let spec = json!({"validations": [demand], "failurePolicy": "Fail"});
    fixture.install_policy("ValidatingAdmissionPolicy", spec, Result::is_err).await
}

#[test]
fn configured_labels_satisfy_an_admission_policy() {
    with_plane("configured_labels_satisfy_an_admission_policy", async |lab| {
        let mut fixture = SinkFixture::new(lab, 25).await?;
        require_owner_label(&fixture).await?;
        // A reconciler that starts while the admission policy is active still discovers which APIs the cluster serves.
        fixture.stop().await?;
        fixture.start().await?;
        fixture.set_imports(&[at_port(80)]);
        fixture.wait_until_unready("a Service needs an owner").await?;

        fixture.stop().await?;
        let mark = |key: &str, value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
        fixture.marks = ExtraServiceMetadata {
            labels: mark("owner", "team-a"),
            annotations: mark("example.com/note", "b"),
        };
        fixture.start().await?;
        fixture.ready("web").await?;
        let metadata = fixture.get(&service()).await?["metadata"].clone();
        assert_eq!(metadata["labels"]["owner"], "team-a");
        assert_eq!(metadata["annotations"]["example.com/note"], "b");
        Ok(())
    });
}

#[test]
fn rejection_is_reported_when_old_crd_has_no_conditions() {
    with_plane("rejection_is_reported_when_old_crd_has_no_conditions", async |lab| {
        let mut fixture = SinkFixture::new(lab, 26).await?;
        fixture.stop().await?;
        let conditions = |version: u8| {
            let path = format!(
                "/spec/versions/{version}/schema/openAPIV3Schema/properties/status/properties/conditions"
            );
            json!({"op": "remove", "path": path})
        };
        let patch = json!([conditions(0), conditions(1)]);
        fixture.patch("crd/serviceimports.multicluster.x-k8s.io", "json", &patch).await?;
        until_true("the API server describes the older CRD", WAIT_TIMEOUT, async || {
            let document = fixture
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
        require_owner_label(&fixture).await?;
        fixture.start().await?;
        fixture.set_imports(&[at_port(80)]);
        fixture.wait_for_report("a Service needs an owner").await?;
        assert_eq!(fixture.get("serviceimport/web").await?["status"]["conditions"], Value::Null);
        Ok(())
    });
}
