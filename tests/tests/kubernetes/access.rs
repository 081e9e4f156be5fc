//! Tests policies through a real API server. An invalid policy is either rejected by the API server, or reported by
//! the agent and then denies all callers.

use crate::agent_fixture::AgentFixture;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait;
use sealane_tests::charts::path;
use sealane_tests::control_plane::with_plane;
use sealane_tests::previous_release::{self, ReleaseChoice};
use sealane_tests::{WAIT_TIMEOUT, skip};
use serde_json::{Value, json};

fn policy(name: &str, spec: &Value) -> Value {
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy",
        "metadata": {"name": name, "namespace": "shop"}, "spec": spec})
}

fn valid_spec() -> Value {
    json!({"podSelector": {"matchLabels": {"app": "cart"}}, "mtls": "Strict",
        "rules": [{"clusters": ["east"], "namespaces": ["web"]}]})
}

/// The valid AccessPolicy, with one field overridden.
fn with_field(name: &str, parent: &str, field: &str, value: Value) -> Result<Value> {
    let mut object = policy(name, &valid_spec());
    object.pointer_mut(parent).context("no such parent")?[field] = value;
    Ok(object)
}

/// Rules with a mistake in `deny`, `token` or `authorizer`, and a part of the API server's message.
fn invalid_rules() -> [(Value, &'static str); 7] {
    let token = json!({"issuer": "https://a.example", "audiences": ["a"], "claims": {"scope": null}});
    let authorizer = json!({"service": "opa", "port": 9191, "protocol": "GRPC", "timeout": "11s"});
    [
        (json!({"deny": {"ports": [80]}, "except": {"namespaces": ["ops"]}}), "the only field of its rule"),
        (json!({"deny": {"hosts": ["shop.example.com"]}}), "need spec.targetRef"),
        (json!({"deny": {"ports": [80], "except": {}}}), "would exempt every caller"),
        (json!({"deny": {"ports": [80], "exceptAny": [{"paths": ["/a"]}]}}), "needs deny.http"),
        (json!({"http": {"ports": [80], "paths": ["/a"], "tokn": {}}}), "unknown field"),
        (json!({"http": {"ports": [80], "token": token}}), "a claim has no value"),
        (json!({"http": {"ports": [80], "authorizer": authorizer}}), "from 1ms to 10s"),
    ]
}

/// Valid policies that no case edits with `kubectl replace`.
fn other_valid_policies() -> [Value; 5] {
    let of_gateway =
        json!([{"deny": {"http": {"paths": ["/a"]}, "exceptAny": [{"addresses": ["192.0.2.0/24"]}]}}]);
    let authorizer = json!({"service": "opa", "namespace": "auth", "port": 9191, "protocol": "GRPC"});
    let rules = json!([{"deny": {"http": {"ports": [80]}, "except": {"paths": ["/a"]}}},
        {"http": {"ports": [80], "authorizer": authorizer}}]);
    [
        policy("updated", &valid_spec()),
        policy("patched", &valid_spec()),
        policy("all-pods", &json!({"podSelector": {}, "mode": "Audit"})),
        policy("gateway", &json!({"targetRef": {"kind": "Gateway", "name": "public"}, "rules": of_gateway})),
        policy("end-users", &json!({"rules": rules})),
    ]
}

#[test]
fn the_egress_crd_takes_port_ranges_except_with_an_exit() {
    with_plane("the_egress_crd_takes_port_ranges_except_with_an_exit", async |lab| {
        let east = AgentFixture::new(lab).await?;
        let plane = &east.plane;
        plane
            .apply(&std::fs::read_to_string(path("sealane-crds").join("files/egresspolicies.yaml"))?)
            .await?;
        plane.wait_for_crds().await?;
        let direct = |ports: Value| json!({"hosts": ["*.db.example"], "ports": ports, "protocol": "TCP"});
        let by_exit = |ports: Value| json!({"hosts": ["db.example"], "ports": ports, "via": {"service": "db", "clusters": ["west"]}});
        let apply = async |rules: &[Value]| {
            let mut object = policy("out", &json!({"rules": rules}));
            object["kind"] = json!("EgressPolicy");
            plane.apply(&object.to_string()).await
        };
        apply(&[direct(json!([5432, "11000-11999"])), by_exit(json!([443]))]).await?;
        for (rule, expected) in [
            (direct(json!([65536])), "less than or equal to 65535"),
            (direct(json!(["https"])), "should match"),
            (by_exit(json!([443, "8000-8999"])), "a port range cannot be used with via"),
        ] {
            let refusal = format!("{:#}", apply(&[rule]).await.err().context("nothing was refused")?);
            ensure!(refusal.contains(expected), "{refusal}");
        }
        Ok(())
    });
}

#[test]
fn a_mistake_in_a_policy_is_refused_or_named() {
    with_plane("a_mistake_in_a_policy_is_refused_or_named", async |lab| {
        let mut east = AgentFixture::with_crds(lab).await?;
        east.plane
            .apply(&std::fs::read_to_string(path("sealane-crds").join("files/accesspolicies.yaml"))?)
            .await?;
        east.plane.wait_for_crds().await?;
        east.start("a", None)?;
        let file = lab.path().join("policies.json");
        // Write without kubectl's validation, as Helm and most controllers do.
        let kubectl = async |verb: &[&str], objects: &[Value]| {
            std::fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string())?;
            let filename = format!("--filename={}", file.display());
            east.plane.kubectl(&[verb, &["--validate=false", &filename]].concat()).await
        };

        let unknown = "unknown field, or a field without a value";
        let mut mistakes = vec![
            ("/spec/rules/0", "namespaces", json!(null), unknown),
            ("/spec/rules/0", "namespace", json!(["web"]), unknown),
            ("/spec/rules/0", "namespaces", json!([]), "at least 1"),
            ("/spec/rules/0", "paths", json!(["/a"]), unknown),
            ("/spec/rules/0", "http", json!({"ports": [80], "paths": ["/a"]}), "the only field of its rule"),
            ("/spec", "rules", json!([{"http": {"paths": ["/a"]}}]), "needs ports"),
            ("/spec", "rules", json!([{"http": {"ports": [80]}}]), "needs methods or paths"),
            (
                "/spec",
                "rules",
                json!([{"http": {"ports": [80], "methods": ["GET"], "paths": null}}]),
                unknown,
            ),
            ("/spec", "rules", json!([{"http": {"ports": [80], "paths": ["/a/../b"]}}]), "should match"),
            ("/spec", "rules", json!(null), unknown),
            ("/spec", "mtls", json!(null), "mtls"),
            ("/spec", "podSelector", json!(null), unknown),
            ("/spec", "podSelector", json!({}), "cannot empty spec.podSelector"),
            ("/spec", "ports", json!([80]), unknown),
            ("/spec/podSelector", "app", json!("cart"), unknown),
            ("/spec/podSelector/matchLabels", "app", json!(null), "a label has no value"),
            ("/spec/podSelector/matchLabels", "app", json!(""), "the value of a label empty"),
            ("", "rules", json!([]), unknown),
            ("", "spec", json!(null), "spec is missing"),
            ("", "spec", json!({"mtls": "Strict"}), "cannot remove spec.rules"),
        ];
        mistakes.extend(invalid_rules().map(|(rule, message)| ("/spec", "rules", json!([rule]), message)));
        let (mut valid, mut edited) = (Vec::from(other_valid_policies()), Vec::new());
        for (at, (parent, field, value, _)) in mistakes.iter().enumerate() {
            valid.push(policy(&format!("p-{at}"), &valid_spec()));
            edited.push(with_field(&format!("p-{at}"), parent, field, value.clone())?);
        }
        kubectl(&["apply"], &valid).await?;
        // `kubectl replace` gets a conflict instead of a validation error if the agent writes a policy's status meanwhile.
        let (refusals, _) = wait::until("no edit has a conflict", WAIT_TIMEOUT, async || {
            let error = kubectl(&["replace"], &edited).await.err().context("nothing was refused")?;
            Ok(Some(format!("{error:#}")).filter(|text| !text.contains("the object has been modified")))
        })
        .await?;
        for (at, (.., expected)) in mistakes.iter().enumerate() {
            let refusal = refusals.split_once(&format!("\"p-{at}\" is invalid")).map(|(_, rest)| rest);
            let refusal = refusal.and_then(|rest| rest.split("Error from server").next());
            ensure!(refusal.is_some_and(|text| text.contains(expected)), "p-{at}: {refusals}");
        }
        let patch = ["patch", "accesspolicy/patched", "--namespace=shop", "--type=merge"];
        let patched =
            east.plane.kubectl(&[&patch[..], &[r#"--patch={"spec":{"rules":null}}"#]].concat()).await;
        ensure!(patched.is_err_and(|error| format!("{error:#}").contains("cannot remove spec.rules")));

        // `kubectl apply` drops a null field from a new object, so the API server never sees it and accepts the policy.
        let created = [
            with_field("created", "/spec/rules/0", "namespaces", json!(null))?,
            with_field("updated", "/spec", "rules", json!([]))?,
        ];
        kubectl(&["apply"], &created).await?;
        east.until("the agent names both mistakes, and no other", "a", |status| {
            let problems = status["source"]["problems"].as_array().into_iter().flatten();
            let closed = |problem: &Value| {
                problem["reason"].as_str().is_some_and(|why| why.ends_with("admits nobody"))
            };
            let found: Vec<_> =
                problems.map(|problem| (problem["field"].as_str(), closed(problem))).collect();
            found == [(Some("spec.rules[0].namespaces"), true), (Some("spec.rules"), true)]
        })
        .await?;
        Ok(())
    });
}

/// Waits until an agent reports that the policy's first rule makes it admit nobody.
async fn wait_until_closed(east: &AgentFixture, what: &str, replica: &str, cause: &str) -> Result<()> {
    let is_closed = |problem: &Value| {
        let reason = problem["reason"].as_str().unwrap_or_default();
        problem["field"] == "spec.rules[0]" && reason.contains(cause) && reason.ends_with("admits nobody")
    };
    let has_problem =
        |status: &Value| status["source"]["problems"].as_array().into_iter().flatten().any(is_closed);
    east.until(what, replica, has_problem).await.map(drop)
}

mod older_releases {
    use super::*;

    #[test]
    fn http_rule_admits_nobody_after_a_rollback() {
        const TEST_NAME: &str = "http_rule_admits_nobody_after_a_rollback";
        if let Some(reason) = previous_release::missing(ReleaseChoice::Second) {
            return skip(TEST_NAME, &reason);
        }
        with_plane(TEST_NAME, async |lab| {
            let release =
                tokio::task::spawn_blocking(|| previous_release::find(ReleaseChoice::Second)).await??;
            let mut east = AgentFixture::with_crds(lab).await?;
            let crd =
                |chart: std::path::PathBuf| std::fs::read_to_string(chart.join("files/accesspolicies.yaml"));
            east.plane.apply(&crd(path("sealane-crds"))?).await?;
            east.plane.wait_for_crds().await?;
            let paths = ["/", "/*", "/.well-known/*", "/shop.Cart/Get"];
            let http = json!({"namespaces": ["web"], "ports": [80], "methods": ["GET"], "paths": paths});
            east.plane.apply(&policy("cart", &json!({"rules": [{"http": http}]})).to_string()).await?;
            east.start_binary(&release.binary, "a", None)?;
            wait_until_closed(&east, "the released agent rejects the rule", "a", "http").await?;

            east.plane.apply(&crd(release.charts.join("sealane-crds"))?).await?;
            wait::until_true("the released CRD prunes the whole rule", WAIT_TIMEOUT, async || {
                let stored = east
                    .plane
                    .kubectl(&["get", "accesspolicy/cart", "--namespace=shop", "--output=json"])
                    .await?;
                Ok(serde_json::from_str::<Value>(&stored)?["spec"]["rules"] == json!([{}]))
            })
            .await?;
            // Pruning sends no watch event, so only a new replica is sure to read the pruned rule.
            east.start_binary(&release.binary, "b", None)?;
            wait_until_closed(&east, "the released agent rejects the pruned rule", "b", "names nobody")
                .await?;
            east.start("c", None)?;
            wait_until_closed(&east, "this agent rejects the pruned rule", "c", "an older CRD").await
        });
    }
}
