//! A deny and a token rule make an injected sidecar capture their port, without `mtls: Strict`. The policy also admits the
//! cluster's own tokens, and asks an authorizer in the pod.

use super::sidecars::LABEL;
use super::wait_for_pod;
use crate::clusters::POD_START_TIMEOUT;
use crate::end_user_fixture::{CLOSED_PORT, PORT, REQUESTS, policy};
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{Environment, ObjectKind};
use serde_json::{Value, json};

pub(crate) async fn deny_and_token_apply_to_plaintext_callers(environment: &Environment) -> Result<()> {
    let discovery =
        environment.kubectl("west", &["get", "--raw", "/.well-known/openid-configuration"]).await?;
    let issuer = serde_json::from_str::<Value>(&discovery)?["issuer"].take();
    let in_pod = |port| json!({"kind": "Pod", "port": port, "protocol": "HTTP", "timeout": "4s"});
    let more_rules = [
        json!({"http": {"ports": [PORT], "token": {"issuer": issuer, "audiences": ["cart"], "clusterKeys": true}}}),
        // The application answers every check with 200.
        json!({"http": {"ports": [PORT], "paths": ["/checked"], "authorizer": in_pod(PORT)}}),
        json!({"http": {"ports": [PORT], "paths": ["/unchecked"], "authorizer": in_pod(CLOSED_PORT)}}),
    ];
    environment.apply("west", &policy("login", &more_rules).to_string()).await?;
    wait_for_condition(environment, "Accepted").await?;
    environment.apply("west", &pod().to_string()).await?;
    // The readiness probe has no token.
    wait_for_pod(environment, "west", "login").await?;
    let address = ["get", "--namespace=shop", "pod/login", "--output=jsonpath={.status.podIP}"];
    let address = environment.kubectl("west", &address).await?;
    let own = environment
        .kubectl("west", &["create", "token", "default", "--namespace=shop", "--audience=cart"])
        .await?;
    let more_requests = [("/cart", own.trim(), 200), ("/checked", "none", 200), ("/unchecked", "none", 503)];
    for (path, token, status) in REQUESTS.into_iter().chain(more_requests) {
        let request = format!("-H 'authorization: Bearer {token}' http://{address}:{PORT}{path}");
        let script = format!("curl -s -m 5 -o /dev/null -w '%{{http_code}}' {request}");
        wait_for_output(environment, &script, &status.to_string()).await?;
    }
    // curl exits with 7 if the connection is refused.
    wait_for_output(environment, &format!("curl -s -m 5 http://{address}:{CLOSED_PORT}; echo $?"), "7")
        .await?;
    wait_for_condition(environment, "Enforced").await?;
    let delete = ["delete", "--namespace=shop", "pod/login", "accesspolicy/end-users", "--wait=false"];
    environment.kubectl("west", &delete).await.map(drop)
}

async fn wait_for_condition(environment: &Environment, condition: &str) -> Result<()> {
    let shop = environment.namespace("west", "shop");
    until_true(&format!("the policy is {condition}"), POD_START_TIMEOUT, async || {
        let field = async |name| shop.condition(ObjectKind::AccessPolicy, "end-users", condition, name).await;
        ensure!(field("status").await? == "True", "{}", field("message").await?);
        Ok(true)
    })
    .await
    .map(drop)
}

/// Runs a script in a pod without a proxy, until it prints `expected`.
async fn wait_for_output(environment: &Environment, script: &str, expected: &str) -> Result<()> {
    until_true(&format!("`{script}` prints {expected}"), POD_START_TIMEOUT, async || {
        let output = environment.shell("west", script).await?;
        ensure!(output.trim() == expected, "it prints {output:?}");
        Ok(true)
    })
    .await
    .map(drop)
}

fn pod() -> Value {
    let (image, listen) =
        (concat!("sealane:", env!("CARGO_PKG_VERSION")), format!("--listen=0.0.0.0:{PORT}"));
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "login", "namespace": "shop", "labels": {"app": "login", LABEL: "enabled"}},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [{
            "name": "app", "image": image, "imagePullPolicy": "IfNotPresent", "args": ["app", listen, "--name=west/login"],
            "readinessProbe": {"httpGet": {"port": PORT}, "periodSeconds": 1, "timeoutSeconds": 5},
        }]},
    })
}
