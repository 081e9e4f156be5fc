//! Reconciles the ConfigMap `sealane-roots`, with which proxies that have no certificate yet verify this cluster's agent.
//!
//! Invariant: only the leader writes, and an unmanaged ConfigMap of this name is left alone. The ConfigMaps are listed by
//! name, which also finds leftovers in namespaces that no longer need one.

use crate::root_rotation::reconciler::Published;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use sealane_agent_k8s::leader_election::{Leadership, ask_in_term};
use sealane_agent_k8s::ownership::is_ours;
use sealane_core::labels::{MANAGED_BY, MANAGER};
use sealane_core::name::Namespace;
use sealane_runtime::watch_ext::next;
use sealane_trust::pem;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The ConfigMap's name in every namespace.
pub const NAME: &str = "sealane-roots";
/// The ConfigMap key that holds the root certificates.
pub const KEY: &str = "roots.pem";
/// How often to check for changed or deleted ConfigMaps. A pod that starts meanwhile waits for its own.
const LOOK: Duration = Duration::from_secs(30);
/// Short, because pods may already be waiting.
const AGAIN: Duration = Duration::from_secs(5);
/// A resource version that makes an apply create-only: it creates a missing object and conflicts with an existing one. No
/// object has this version, because its namespace was written earlier.
const UNMADE: &str = "1";

/// The action for one ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    /// Write it, conditional on this resource version.
    Write { namespace: String, over: String },
    /// Delete the object with this UID: its namespace no longer needs it.
    Delete { namespace: String, uid: Option<String> },
    /// An unmanaged ConfigMap has the name. Report it and leave it alone.
    Leave { namespace: String },
}

/// Keeps a ConfigMap with the cluster's roots in exactly these namespaces, until stopped. An empty set means that they are
/// not known yet, and nothing is done.
pub async fn keep(
    client: Client,
    mut namespaces: watch::Receiver<BTreeSet<Namespace>>,
    mut roots: watch::Receiver<Published>,
    mut leadership: Leadership,
    stop: CancellationToken,
) {
    tokio::select! {
        () = stop.cancelled() => return,
        known = namespaces.wait_for(|known| !known.is_empty()) => if known.is_err() { return },
    }
    let mut told = BTreeSet::new();
    while stop.run_until_cancelled(leadership.writable()).await.is_some() {
        let wanted = namespaces.borrow_and_update().clone();
        let text = text(&roots.borrow_and_update().bundle.roots);
        let problems = update(&client, &wanted, &text, (&leadership, &stop)).await;
        for problem in problems.difference(&told) {
            tracing::warn!(problem, "proxies in a namespace may be unable to verify their agent");
        }
        let pause = if problems.is_empty() { LOOK } else { AGAIN };
        told = problems;
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(pause) => {}
            () = next(&mut namespaces) => {}
            () = next(&mut roots) => {}
        }
    }
}

/// Reconciles all ConfigMaps as far as possible, and returns the problems.
async fn update(
    client: &Client,
    wanted: &BTreeSet<Namespace>,
    text: &str,
    (leadership, stop): (&Leadership, &CancellationToken),
) -> BTreeSet<String> {
    // A cached list is enough, because a write with a stale version is rejected.
    let named = ListParams::default().fields(&format!("metadata.name={NAME}")).match_any();
    let all: Api<ConfigMap> = Api::all(client.clone());
    let found = match ask_in_term(&format!("list the ConfigMaps {NAME}"), all.list(&named)).await {
        Ok(found) => found.map(|list| list.items).unwrap_or_default(),
        Err(problem) => return BTreeSet::from([problem]),
    };
    let mut problems = BTreeSet::new();
    for step in plan(&found, wanted, text) {
        // Stop promptly: the Lease is released only after all writers have ended.
        if stop.is_cancelled() || !leadership.may_write() {
            break;
        }
        problems.extend(take(client, step, text).await.err());
    }
    problems
}

async fn take(client: &Client, step: Step, text: &str) -> Result<(), String> {
    let maps = |namespace: &str| Api::<ConfigMap>::namespaced(client.clone(), namespace);
    match step {
        Step::Write { namespace, over } => {
            let params = PatchParams::apply(MANAGER).force();
            let (maps, patch) = (maps(&namespace), Patch::Apply(body(text, &over)));
            let written = maps.patch(NAME, &params, &patch);
            ask_in_term(&format!("write the ConfigMap {namespace}/{NAME}"), written).await.map(drop)
        }
        Step::Delete { namespace, uid } => {
            let this = Preconditions { uid, resource_version: None };
            let params = DeleteParams { preconditions: Some(this), ..DeleteParams::background() };
            let maps = maps(&namespace);
            let deleted = maps.delete(NAME, &params);
            ask_in_term(&format!("delete the ConfigMap {namespace}/{NAME}"), deleted).await.map(drop)
        }
        Step::Leave { namespace } => Err(format!(
            "the ConfigMap {namespace}/{NAME} was not created by Sealane: delete it so that Sealane can \
             create its own"
        )),
    }
}

/// Plans the actions, given all existing ConfigMaps of this name. Pure.
fn plan(found: &[ConfigMap], wanted: &BTreeSet<Namespace>, text: &str) -> Vec<Step> {
    let mut missing: BTreeSet<&str> = wanted.iter().map(Namespace::as_str).collect();
    let mut steps = Vec::new();
    for map in found {
        let namespace = map.metadata.namespace.clone().unwrap_or_default();
        let is_wanted = missing.remove(namespace.as_str());
        let held = map.data.as_ref().and_then(|data| data.get(KEY));
        let over = map.metadata.resource_version.clone().unwrap_or_default();
        steps.extend(match (is_wanted, is_ours(&map.metadata, MANAGED_BY)) {
            (true, true) if held.is_some_and(|held| held == text) => None,
            (true, true) => Some(Step::Write { namespace, over }),
            (true, false) => Some(Step::Leave { namespace }),
            (false, true) => Some(Step::Delete { namespace, uid: map.metadata.uid.clone() }),
            (false, false) => None,
        });
    }
    let make = |namespace: &str| Step::Write { namespace: namespace.to_owned(), over: UNMADE.to_owned() };
    steps.extend(missing.into_iter().map(make));
    steps
}

/// The body of the server-side apply.
fn body(text: &str, over: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": NAME, "resourceVersion": over, "labels": {MANAGED_BY: MANAGER}},
        "data": {KEY: text},
    })
}

/// Encodes root certificates as PEM.
pub fn text(roots: &[Vec<u8>]) -> String {
    roots.iter().map(|root| pem::encode("CERTIFICATE", root)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(namespace: &str, manager: &str, text: &str) -> ConfigMap {
        let mut map = body(text, "7");
        map["metadata"]["namespace"] = json!(namespace);
        map["metadata"]["uid"] = json!(format!("u-{namespace}"));
        map["metadata"]["managedFields"] = json!([{"manager": manager, "operation": "Apply"}]);
        serde_json::from_value(map).unwrap()
    }

    #[test]
    fn each_namespace_that_needs_the_roots_has_them_and_what_others_made_stays() {
        let there = [
            found("current", MANAGER, "new"),
            found("outdated", MANAGER, "old"),
            found("left", MANAGER, "new"),
            found("theirs", "somebody", "old"),
            found("unconcerned", "somebody", "old"),
        ];
        let wanted = ["current", "missing", "outdated", "theirs"].map(|name| name.parse().unwrap());
        let expected = [
            Step::Write { namespace: "outdated".to_owned(), over: "7".to_owned() },
            Step::Delete { namespace: "left".to_owned(), uid: Some("u-left".to_owned()) },
            Step::Leave { namespace: "theirs".to_owned() },
            Step::Write { namespace: "missing".to_owned(), over: UNMADE.to_owned() },
        ];
        assert_eq!(plan(&there, &BTreeSet::from(wanted), "new"), expected);
    }

    #[test]
    fn all_roots_of_an_exchange_are_told() {
        let told = text(&[vec![1, 2, 3], vec![4, 5, 6]]);
        let found: Vec<Vec<u8>> =
            pem::certificates(told.as_bytes()).unwrap().iter().map(|root| root.to_vec()).collect();
        assert_eq!(found, [[1, 2, 3], [4, 5, 6]]);
    }
}
