//! Tests an AccessPolicy, from audit mode to its enforcement on open connections.

use super::sidecars::{GUEST, call_service};
use crate::clusters::POD_START_TIMEOUT;
use crate::port_forward::get_via_port_forward;
use anyhow::{Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::charts::NAMESPACE;
use sealane_tests::clusters::{Environment, ObjectKind};
use serde_json::json;
use std::time::Duration;

/// The timeout for an AccessPolicy to take effect. It includes up to two seconds for the pod `guest` to reconnect.
const POLICY_TIMEOUT: Duration = Duration::from_secs(10);
/// The greeting that the pod `guarded` sends on each connection.
const GREETING: &str = "here is guarded\n";

/// Tests an AccessPolicy first in audit mode, then enforced. It allows the ServiceAccount of the pod `client`, but not that
/// of the pod `guest`.
pub(crate) async fn a_policy_is_tried_and_then_holds(environment: &Environment) -> Result<()> {
    until_true("the guest keeps a connection", POD_START_TIMEOUT, async || {
        Ok(log(environment).await?.ends_with(GREETING))
    })
    .await?;
    let before = log(environment).await?;
    write(environment, "Audit").await?;
    until_true("the guest is named, and let through", POD_START_TIMEOUT, async || {
        let response = call_service(environment, "guest", "guarded").await?;
        ensure!(response == GREETING, "the guest hears {response:?}");
        is_reported(environment).await
    })
    .await?;
    until_true(
        "the policy names the guest, whichever replica the sidecar reports to",
        POD_START_TIMEOUT,
        async || {
            let shop = environment.namespace("west", "shop");
            Ok(shop
                .condition(ObjectKind::AccessPolicy, "guarded", "CallersRefused", "message")
                .await?
                .contains(GUEST))
        },
    )
    .await?;
    let after = log(environment).await?;
    ensure!(after == before, "a policy that is only tried ended a connection: {after}");

    write(environment, "Enforce").await?;
    let refused = "over\nover\n";
    until_true("the guest's connection ends, and no other begins", POLICY_TIMEOUT, async || {
        Ok(log(environment).await?.ends_with(refused))
    })
    .await?;
    for (pod, expected) in [("guest", ""), ("client", GREETING)] {
        let response = call_service(environment, pod, "guarded").await?;
        ensure!(response == expected, "{pod} hears {response:?}");
    }
    Ok(())
}

async fn write(environment: &Environment, mode: &str) -> Result<()> {
    let policy = json!({
        "apiVersion": "sealane.dev/v1alpha1", "kind": "AccessPolicy",
        "metadata": {"name": "guarded", "namespace": "shop"},
        "spec": {
            "podSelector": {"matchLabels": {"app": "guarded"}},
            "mode": mode,
            "rules": [{"identities": ["*/ns/shop/sa/default"]}],
        },
    });
    environment.apply("west", &policy.to_string()).await
}

/// Whether any agent reports that the policy would deny the pod `guest`. Only the agent replica that serves the called
/// sidecar reports it.
async fn is_reported(environment: &Environment) -> Result<bool> {
    for agent in ["sealane-agent-0", "sealane-agent-1"] {
        let status = get_via_port_forward(environment, ("west", NAMESPACE, agent, 7451), "/status").await?;
        if status["proxies"].to_string().contains(GUEST) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The log of the pod `guest`, which records the data and disconnects of its connection.
async fn log(environment: &Environment) -> Result<String> {
    environment.namespace("east", "shop").log("guest", "guest", "").await
}
