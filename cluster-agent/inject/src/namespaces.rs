//! Finds the namespaces that need the cluster's root certificates: the agents' own, and those with pods that have or will
//! have a sidecar.

use sealane_agent_model::index::Index;
use sealane_agent_source::Reading;
use sealane_core::labels::LABEL;
use sealane_core::name::Namespace;
use sealane_runtime::watch_ext;
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// A pod that is created before its namespace has the roots waits for them.
const LOOK: Duration = Duration::from_secs(1);

/// Publishes the namespaces until stopped. Publishes nothing before the initial sync, because a namespace that seems to need
/// no roots would lose them.
pub async fn follow(
    (index, reading): (Arc<RwLock<Index>>, watch::Receiver<Reading>),
    own: Namespace,
    told: watch::Sender<BTreeSet<Namespace>>,
    stop: CancellationToken,
) {
    let mut looks = interval(LOOK);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = looks.tick() => {}
        }
        if reading.borrow().unfinished().is_some() {
            continue;
        }
        let found = needing(&index.read().unwrap_or_else(PoisonError::into_inner), &own);
        watch_ext::tell(&told, found);
    }
}

/// Skips terminating namespaces, which accept no new objects.
fn needing(index: &Index, own: &Namespace) -> BTreeSet<Namespace> {
    let asking =
        index.namespaces.iter().filter(|(_, part)| part.labels.get(LABEL).is_some_and(|l| l == "enabled"));
    let served = index.pods.iter().filter(|(_, pod)| pod.inbound_port.is_some());
    let all = asking.map(|(name, _)| name).chain(served.map(|(key, _)| &key.namespace)).chain([own]);
    let lives = |name: &&Namespace| index.namespaces.get(*name).is_none_or(|part| !part.ending);
    all.filter(lives).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::index::{Flaws, INBOUND_PORT, NamespacePart, Pod};
    use sealane_agent_source::Findings;
    use serde_json::json;

    #[tokio::test(start_paused = true)]
    async fn nothing_is_told_of_a_cluster_that_was_not_read_yet() {
        let findings = Findings::default();
        let own = Namespace::parse("sealane-system").unwrap();
        let told: watch::Sender<BTreeSet<Namespace>> = watch::Sender::default();
        let mut namespaces = told.subscribe();
        let read = (Arc::default(), findings.reading());
        tokio::spawn(follow(read, own.clone(), told, CancellationToken::new()));
        tokio::time::sleep(LOOK * 3).await;
        assert_eq!(*namespaces.borrow(), BTreeSet::new());
        findings.ready();
        namespaces.changed().await.unwrap();
        assert_eq!(*namespaces.borrow(), BTreeSet::from([own]));
    }

    #[test]
    fn namespaces_that_ask_for_sidecars_or_have_some_need_the_roots() {
        let mut index = Index::default();
        for (name, said, deleted) in [
            ("asks", "enabled", None),
            ("refuses", "disabled", None),
            ("ends", "enabled", Some("2026-01-01T00:00:00Z")),
        ] {
            let object =
                json!({"metadata": {"name": name, "labels": {LABEL: said}, "deletionTimestamp": deleted}});
            let (name, part) = NamespacePart::reduce(serde_json::from_value(object).unwrap()).unwrap();
            index.namespaces.insert(name, part);
        }
        for (namespace, annotations) in [
            ("has", json!({INBOUND_PORT: "15008"})),
            ("ends", json!({INBOUND_PORT: "15008"})),
            ("without", json!({})),
        ] {
            let object =
                json!({"metadata": {"name": "a", "namespace": namespace, "annotations": annotations}});
            let reduced = Pod::reduce(serde_json::from_value(object).unwrap(), &mut Flaws::new());
            let (key, pod) = reduced.unwrap().unwrap();
            index.pods.insert(key, pod);
        }
        let expected = ["asks", "has", "sealane-system"].map(|name| Namespace::parse(name).unwrap());
        let own = Namespace::parse("sealane-system").unwrap();
        assert_eq!(needing(&index, &own), BTreeSet::from(expected));
    }
}
