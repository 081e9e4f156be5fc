//! Reconciles the ConfigMap `sealane-roots`, with which proxies that have no certificate yet verify this cluster's agent.
//!
//! Invariant: only the leader writes, and an unmanaged ConfigMap of this name is left alone. The ConfigMaps are listed by
//! name, which also finds leftovers in namespaces that no longer need one.

use crate::root_rotation::reconciler::PublishedRoots;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use sealane_agent_k8s::leader_election::{Leadership, leader_request};
use sealane_agent_k8s::ownership::is_managed;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME};
use sealane_core::name::Namespace;
use sealane_runtime::watch_ext::next_change;
use sealane_trust::pem;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The ConfigMap's name in every namespace.
pub const ROOTS_CONFIG_MAP: &str = "sealane-roots";
/// The ConfigMap key that holds the root certificates.
pub const ROOTS_KEY: &str = "roots.pem";
/// How often to check for changed or deleted `sealane-roots` ConfigMaps. A pod that starts while its namespace's ConfigMap
/// is missing waits for it.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The delay before a failed reconcile is retried. It is short, because pods may already be waiting for the ConfigMap.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// A resource version that makes an apply create-only: it creates a missing object and conflicts with an existing one. No
/// ConfigMap can have this version, because its namespace was written before it.
const CREATE_ONLY_VERSION: &str = "1";

/// The action for one ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq)]
enum RootsMapAction {
    /// Write the `sealane-roots` ConfigMap, provided that its resource version is still `version`.
    Write { namespace: String, version: String },
    /// Delete the `sealane-roots` ConfigMap with this UID, because its namespace no longer needs it.
    Delete { namespace: String, uid: Option<String> },
    /// A ConfigMap named `sealane-roots` exists that Sealane does not manage. Report it and leave it alone.
    Conflict { namespace: String },
}

/// Keeps a ConfigMap with the cluster's roots in exactly these namespaces, until stopped. An empty set means that the
/// namespaces are not known yet, and nothing is done.
pub async fn run_roots_map_reconciler(
    client: Client,
    mut namespaces: watch::Receiver<BTreeSet<Namespace>>,
    mut roots: watch::Receiver<PublishedRoots>,
    mut leadership: Leadership,
    stop: CancellationToken,
) {
    tokio::select! {
        () = stop.cancelled() => return,
        known = namespaces.wait_for(|known| !known.is_empty()) => if known.is_err() { return },
    }
    let mut last_problems = BTreeSet::new();
    while stop.run_until_cancelled(leadership.writable()).await.is_some() {
        let wanted = namespaces.borrow_and_update().clone();
        let text = text(&roots.borrow_and_update().bundle.roots);
        let problems = update(&client, &wanted, &text, (&leadership, &stop)).await;
        for problem in problems.difference(&last_problems) {
            tracing::warn!(problem, "proxies in a namespace may be unable to verify their agent");
        }
        let pause = if problems.is_empty() { RESYNC_INTERVAL } else { RETRY_DELAY };
        last_problems = problems;
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(pause) => {}
            () = next_change(&mut namespaces) => {}
            () = next_change(&mut roots) => {}
        }
    }
}

/// Reconciles as many of the `sealane-roots` ConfigMaps as possible, and returns the error messages.
async fn update(
    client: &Client,
    wanted: &BTreeSet<Namespace>,
    text: &str,
    (leadership, stop): (&Leadership, &CancellationToken),
) -> BTreeSet<String> {
    // A list from the API server's cache is enough, because a write with a stale resource version is rejected.
    let named = ListParams::default().fields(&format!("metadata.name={ROOTS_CONFIG_MAP}")).match_any();
    let all: Api<ConfigMap> = Api::all(client.clone());
    let found =
        match leader_request(&format!("list the ConfigMaps {ROOTS_CONFIG_MAP}"), all.list(&named)).await {
            Ok(found) => found.map(|list| list.items).unwrap_or_default(),
            Err(problem) => return BTreeSet::from([problem]),
        };
    let mut problems = BTreeSet::new();
    for step in plan(&found, wanted, text) {
        // Stop promptly: the leader election Lease is released only after all writers have ended.
        if stop.is_cancelled() || !leadership.may_write() {
            break;
        }
        problems.extend(execute(client, step, text).await.err());
    }
    problems
}

async fn execute(client: &Client, step: RootsMapAction, text: &str) -> Result<(), String> {
    let maps = |namespace: &str| Api::<ConfigMap>::namespaced(client.clone(), namespace);
    match step {
        RootsMapAction::Write { namespace, version } => {
            let params = PatchParams::apply(MANAGER_NAME).force();
            let (maps, patch) = (maps(&namespace), Patch::Apply(body(text, &version)));
            let written = maps.patch(ROOTS_CONFIG_MAP, &params, &patch);
            leader_request(&format!("write the ConfigMap {namespace}/{ROOTS_CONFIG_MAP}"), written)
                .await
                .map(drop)
        }
        RootsMapAction::Delete { namespace, uid } => {
            let this = Preconditions { uid, resource_version: None };
            let params = DeleteParams { preconditions: Some(this), ..DeleteParams::background() };
            let maps = maps(&namespace);
            let deleted = maps.delete(ROOTS_CONFIG_MAP, &params);
            leader_request(&format!("delete the ConfigMap {namespace}/{ROOTS_CONFIG_MAP}"), deleted)
                .await
                .map(drop)
        }
        RootsMapAction::Conflict { namespace } => Err(format!(
            "the ConfigMap {namespace}/{ROOTS_CONFIG_MAP} was not created by Sealane: delete it so that Sealane can \
             create its own"
        )),
    }
}

/// Plans the writes and deletions, given all existing `sealane-roots` ConfigMaps. Pure.
fn plan(found: &[ConfigMap], wanted: &BTreeSet<Namespace>, text: &str) -> Vec<RootsMapAction> {
    let mut missing: BTreeSet<&str> = wanted.iter().map(Namespace::as_str).collect();
    let mut steps = Vec::new();
    for map in found {
        let namespace = map.metadata.namespace.clone().unwrap_or_default();
        let is_wanted = missing.remove(namespace.as_str());
        let current = map.data.as_ref().and_then(|data| data.get(ROOTS_KEY));
        let version = map.metadata.resource_version.clone().unwrap_or_default();
        steps.extend(match (is_wanted, is_managed(&map.metadata, MANAGED_BY)) {
            (true, true) if current.is_some_and(|current| current == text) => None,
            (true, true) => Some(RootsMapAction::Write { namespace, version }),
            (true, false) => Some(RootsMapAction::Conflict { namespace }),
            (false, true) => Some(RootsMapAction::Delete { namespace, uid: map.metadata.uid.clone() }),
            (false, false) => None,
        });
    }
    let make = |namespace: &str| RootsMapAction::Write {
        namespace: namespace.to_owned(),
        version: CREATE_ONLY_VERSION.to_owned(),
    };
    steps.extend(missing.into_iter().map(make));
    steps
}

/// The body of the server-side apply.
fn body(text: &str, version: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": ROOTS_CONFIG_MAP, "resourceVersion": version, "labels": {MANAGED_BY: MANAGER_NAME}},
        "data": {ROOTS_KEY: text},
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
    fn roots_reach_each_namespace_and_unmanaged_maps_stay() {
        let there = [
            found("current", MANAGER_NAME, "new"),
            found("outdated", MANAGER_NAME, "old"),
            found("left", MANAGER_NAME, "new"),
            found("theirs", "somebody", "old"),
            found("unconcerned", "somebody", "old"),
        ];
        let wanted = ["current", "missing", "outdated", "theirs"].map(|name| name.parse().unwrap());
        let expected = [
            RootsMapAction::Write { namespace: "outdated".to_owned(), version: "7".to_owned() },
            RootsMapAction::Delete { namespace: "left".to_owned(), uid: Some("u-left".to_owned()) },
            RootsMapAction::Conflict { namespace: "theirs".to_owned() },
            RootsMapAction::Write {
                namespace: "missing".to_owned(),
                version: CREATE_ONLY_VERSION.to_owned(),
            },
        ];
        assert_eq!(plan(&there, &BTreeSet::from(wanted), "new"), expected);
    }

    #[test]
    fn all_roots_are_published_during_rotation() {
        let last_problems = text(&[vec![1, 2, 3], vec![4, 5, 6]]);
        let found: Vec<Vec<u8>> =
            pem::certificates(last_problems.as_bytes()).unwrap().iter().map(|root| root.to_vec()).collect();
        assert_eq!(found, [[1, 2, 3], [4, 5, 6]]);
    }
}
