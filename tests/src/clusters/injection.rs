//! Sidecar injection for tests whose pods must have a proxy.

use serde_json::{Value, json};
use std::time::Duration;

/// How often manifests are applied again after a webhook failure. No controller retries the creation of a bare pod.
pub(super) const MAX_RETRIES: usize = 10;
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The chart value `injection`, with the failure policy `Fail`. With the default, a pod starts without a sidecar whenever a busy
/// machine makes the webhook or its dry run time out.
#[must_use]
pub fn fail_closed_injection() -> Value {
    json!({"enabled": true, "failurePolicy": "Fail"})
}

/// Whether kubectl failed because the injection webhook gave no decision. A denial is a decision.
pub(super) fn is_webhook_failure(error: &anyhow::Error) -> bool {
    let message = format!("{error:#}");
    ["pods", "namespaces"]
        .iter()
        .any(|name| message.contains(&format!("failed calling webhook \"{name}.sealane.dev\"")))
}
