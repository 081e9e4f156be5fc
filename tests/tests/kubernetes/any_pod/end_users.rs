//! A deny and a token rule make an injected sidecar capture their port, without `mtls: Strict`.

use super::sidecars::LABEL;
use super::wait_for_pod;
use crate::clusters::POD_START_TIMEOUT;
use crate::end_user_fixture::{CLOSED_PORT, PORT, REQUESTS, policy};
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::{Environment, ObjectKind};
use serde_json::{Value, json};

pub(crate) async fn deny_and_token_apply_to_plaintext_callers(environment: &Environment) -> Result<()> {
    environment.apply("west", &policy("login", &[]).to_string()).await?;
    wait_for_condition(environment, "Accepted").await?;
    environment.apply("west", &pod().to_string()).await?;
    // The readiness probe has no token.
    wait_for_pod(environment, "west", "login").await?;
    let address = ["get", "--namespace=shop", "pod/login", "--output=jsonpath={.status.podIP}"];
    let address = environment.kubectl("west", &address).await?;
    for (path, token, status) in REQUESTS {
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
