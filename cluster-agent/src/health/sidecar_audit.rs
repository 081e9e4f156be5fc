//! Finds pods whose sidecar is missing, bypassed or disconnected, for `sealane status`.
//!
//! The audit also runs while injection is off: the pods of an earlier installation keep their labels and their sidecars.

use crate::connection_stats::ProxyStatsCollector;
use crate::node_mode;
use sealane_agent_model::index::{ClusterIndex, PodInfo, PodInjectionState};
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_core::diagnostics::summary::{ALL_PODS_SUFFIX, SidecarFault, SidecarFaultKind, truncate_text};
use sealane_core::labels::{MESH_LABEL, MeshMode};
use sealane_core::name::{Namespace, PodKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const AUDIT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a sidecar may take to reconnect, for example after the agent restarted.
const RECONNECT_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// The maximum number of sidecar faults kept per kind. A summary has room for fewer.
const MAX_FAULTS: usize = 200;
const INJECTION_OFF: &str = "injection is off: install the chart with injection.enabled=true";
const MANUAL_SIDECAR: &str = "the sidecar was added manually, so calls inside the cluster are plaintext";

/// The state of the audit that finds missing, bypassed and disconnected sidecars.
#[derive(Debug)]
pub struct SidecarAudit {
    /// The agent's namespace, whose pods get no sidecars.
    namespace: Namespace,
    /// Whether this agent injects sidecars.
    injects: bool,
    /// For each ready pod whose sidecar is not connected to this replica, the time since when it is disconnected.
    disconnected: BTreeMap<PodKey, Instant>,
}

impl SidecarAudit {
    /// Creates the sidecar audit for an agent that runs in `namespace`.
    #[must_use]
    pub fn new(namespace: Namespace, injects: bool) -> Self {
        SidecarAudit { namespace, injects, disconnected: BTreeMap::new() }
    }

    /// Periodically publishes which pods have a missing, bypassed or disconnected sidecar, until stopped.
    pub async fn run(
        mut self,
        index: Arc<RwLock<ClusterIndex>>,
        proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
        summaries: ProxyStatsCollector,
        stop: CancellationToken,
    ) {
        while stop.run_until_cancelled(sleep(AUDIT_INTERVAL)).await.is_some() {
            let connected = proxies.borrow().values().filter_map(|proxy| proxy.pod.clone()).collect();
            let index = index.read().unwrap_or_else(PoisonError::into_inner);
            summaries.set_sidecar_faults(self.faults(&index, &connected, Instant::now()));
        }
    }

    fn faults(
        &mut self,
        index: &ClusterIndex,
        connected: &BTreeSet<String>,
        now: Instant,
    ) -> Vec<SidecarFault> {
        let fault = |pod: &PodKey, kind, reason: &str| SidecarFault {
            pod: truncate_text(&pod.to_string()),
            kind,
            reason: truncate_text(reason),
        };
        let pods = index.pods.iter();
        let found = pods.filter_map(|(key, pod)| {
            self.injection_fault(index, key, pod).map(|(kind, reason)| fault(key, kind, &reason))
        });
        let mut faults: Vec<SidecarFault> = self
            .namespace_faults(index)
            .chain(found)
            .chain(node_mode::faults(index))
            .take(MAX_FAULTS)
            .collect();

        let previous = std::mem::take(&mut self.disconnected);
        let mut overdue = Vec::new();
        for (key, pod) in index.pods.iter() {
            if let Some(kind) = disconnection_kind(index, key, pod)
                && !connected.contains(&key.to_string())
            {
                let since = previous.get(key).copied().unwrap_or(now);
                self.disconnected.insert(key.clone(), since);
                if now - since >= RECONNECT_GRACE_PERIOD {
                    overdue.push((pod.started, key, kind));
                }
            }
        }
        // List the oldest disconnected sidecars first, so that every replica's size-limited list includes the pods created
        // before the cluster rejoined.
        overdue.sort();
        let overdue = overdue.into_iter().take(MAX_FAULTS);
        faults.extend(overdue.map(|(_, key, kind)| fault(key, kind, "")));
        faults
    }

    /// One fault for each namespace that has the mesh label while injection is off, also if it has no pods yet.
    fn namespace_faults(&self, index: &ClusterIndex) -> impl Iterator<Item = SidecarFault> {
        index.namespaces.keys().filter(|name| self.is_reported_as_namespace(index, name)).map(|name| {
            SidecarFault {
                pod: format!("{name}{ALL_PODS_SUFFIX}"),
                kind: SidecarFaultKind::Missing,
                reason: INJECTION_OFF.to_owned(),
            }
        })
    }

    fn is_reported_as_namespace(&self, index: &ClusterIndex, name: &Namespace) -> bool {
        !self.injects
            && !self.is_excluded(name)
            && index.namespaces.get(name).is_some_and(|part| part.mesh_mode() == Ok(Some(MeshMode::Sidecar)))
    }

    /// Whether the webhook never injects into a namespace.
    fn is_excluded(&self, namespace: &Namespace) -> bool {
        *namespace == self.namespace || namespace.as_str() == "kube-system"
    }

    fn injection_fault(
        &self,
        index: &ClusterIndex,
        key: &PodKey,
        pod: &PodInfo,
    ) -> Option<(SidecarFaultKind, String)> {
        match &pod.injection {
            PodInjectionState::Manual
                if !pod.mesh.injected
                    && !self.is_excluded(&key.namespace)
                    && index.mesh_mode(key, pod) == Ok(Some(MeshMode::Sidecar)) =>
            {
                Some((SidecarFaultKind::Bypassed, MANUAL_SIDECAR.to_owned()))
            }
            PodInjectionState::Manual | PodInjectionState::Exempt => None,
            PodInjectionState::Injected { bypass } => {
                let is_unmeshed =
                    !pod.mesh.injected && index.mesh_mode(key, pod) == Ok(Some(MeshMode::Sidecar));
                let unmeshed = || {
                    format!(
                        "the sidecar was not injected for {MESH_LABEL}=sidecar, so calls inside the cluster are plaintext"
                    )
                };
                Some((SidecarFaultKind::Bypassed, bypass.clone().or_else(|| is_unmeshed.then(unmeshed))?))
            }
            PodInjectionState::Absent { .. }
                if self.is_excluded(&key.namespace)
                    || self.is_reported_as_namespace(index, &key.namespace) =>
            {
                None
            }
            PodInjectionState::Absent { reason } => {
                let unseen = match self.injects {
                    true => "it was created before the label was set, or while no agent was responding",
                    false => INJECTION_OFF,
                };
                let reason = match index.mesh_mode(key, pod) {
                    Ok(None | Some(MeshMode::Disabled | MeshMode::Node)) => return None,
                    Ok(Some(_)) if index.is_enrolled(key, pod) => return None,
                    Ok(Some(_)) => reason.as_deref().unwrap_or(unseen).to_owned(),
                    Err(unknown) => unknown.to_string(),
                };
                Some((SidecarFaultKind::Missing, reason))
            }
        }
    }
}

/// The fault of a pod whose proxy is not connected to the agent; `None` if it need not be. Excludes pods on unreachable nodes:
/// they stay ready in the index, but their proxies are not at fault.
pub(super) fn disconnection_kind(
    index: &ClusterIndex,
    key: &PodKey,
    pod: &PodInfo,
) -> Option<SidecarFaultKind> {
    let kind = match pod.injection {
        PodInjectionState::Injected { .. } => pod.ready.then_some(SidecarFaultKind::Disconnected),
        _ => node_mode::should_have_worker(index, key, pod).then_some(SidecarFaultKind::WorkerDisconnected),
    };
    let node = || index.nodes.get(pod.node.as_deref()?);
    kind.filter(|_| node().is_none_or(|node| node.unreachable_since.is_none()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use SidecarFaultKind::{Bypassed, Disconnected, Missing};
    use sealane_agent_model::index::{FieldErrors, INBOUND_PORT, NamespacePart};
    use sealane_core::labels::{
        CAPTURE_CONTAINER, INJECT_LABEL, INJECTED_MESH, INJECTED_UID, MIRROR_ANNOTATION, PROXY_CONTAINER,
        STATUS_ANNOTATION,
    };
    use serde_json::{Value, json};

    /// Builds an index in which the namespaces `shop` and `kube-system` request sidecars.
    fn index(pods: Vec<(&str, Value)>) -> ClusterIndex {
        let mut index = ClusterIndex::default();
        for name in ["shop", "kube-system"] {
            let labels = [(INJECT_LABEL.to_owned(), "enabled".to_owned())].into();
            index.namespaces.insert(
                Namespace::parse(name).unwrap(),
                NamespacePart { labels, ..NamespacePart::default() },
            );
        }
        for (key, mut pod) in pods {
            let (namespace, name) = key.split_once('/').unwrap();
            (pod["metadata"]["namespace"], pod["metadata"]["name"]) = (json!(namespace), json!(name));
            let (key, pod) = PodInfo::reduce(serde_json::from_value(pod).unwrap(), &mut FieldErrors::new())
                .unwrap()
                .unwrap();
            index.pods.insert(key, pod);
        }
        index
    }

    fn injected(status: &str, app_user: Value) -> Value {
        json!({"metadata": {"annotations": {STATUS_ANNOTATION: status, INBOUND_PORT: "15008"}}, "status": {
            "conditions": [{"type": "Ready", "status": "True"}],
            "initContainerStatuses": [{"name": CAPTURE_CONTAINER}, {"name": PROXY_CONTAINER, "user": {"linux": {"uid": 5678}}}],
            "containerStatuses": [{"name": "app", "user": app_user}]}})
    }

    fn audit() -> SidecarAudit {
        SidecarAudit::new(Namespace::parse("sealane-system").unwrap(), true)
    }

    #[test]
    fn missing_and_bypassed_sidecars_are_reported() {
        let metadata = |metadata: Value| json!({"metadata": metadata});
        let mut same_uid = injected("injected", Value::Null);
        same_uid["spec"] = json!({"securityContext": {"runAsUser": 5678}});
        let mut other_uid = same_uid.clone();
        other_uid["metadata"]["annotations"][INJECTED_UID] = json!("5679");
        let index = index(vec![
            ("kube-system/dns", json!({})),
            ("other/labelled", metadata(json!({"labels": {INJECT_LABEL: "enabled"}}))),
            ("other/plain", json!({})),
            ("shop/disabled", metadata(json!({"labels": {INJECT_LABEL: "disabled"}}))),
            ("shop/fine", injected("injected", json!({"linux": {"uid": 1000}}))),
            ("shop/image-uid", injected("injected", json!({"linux": {"uid": 5678}}))),
            ("shop/mirror", metadata(json!({"annotations": {MIRROR_ANNOTATION: "1"}}))),
            ("shop/other-uid", other_uid),
            ("shop/own-sidecar", metadata(json!({"annotations": {INBOUND_PORT: "15008"}}))),
            ("shop/refused", metadata(json!({"annotations": {STATUS_ANNOTATION: "not injected: quota"}}))),
            ("shop/same-uid", same_uid),
            ("shop/terminating", metadata(json!({"deletionTimestamp": "2026-01-01T00:00:00Z"}))),
            ("shop/uncaptured", injected("injected: not captured", Value::Null)),
        ]);
        let uid =
            "container app runs as UID 5678, like the sidecar: set sealane.dev/proxy-uid to another UID";
        let expected = [
            (
                "other/labelled",
                Missing,
                "it was created before the label was set, or while no agent was responding",
            ),
            ("shop/image-uid", Bypassed, uid),
            ("shop/refused", Missing, "quota"),
            ("shop/same-uid", Bypassed, uid),
            ("shop/uncaptured", Bypassed, "not captured"),
        ];
        let expected = expected.map(|(pod, kind, reason)| SidecarFault {
            pod: pod.to_owned(),
            kind,
            reason: reason.to_owned(),
        });
        assert_eq!(audit().faults(&index, &BTreeSet::new(), Instant::now()), expected);
    }

    #[test]
    fn mesh_label_requests_a_sidecar() {
        let labelled = |value: &str| json!({"metadata": {"labels": {MESH_LABEL: value}}});
        let mut meshed = injected("injected", Value::Null);
        meshed["metadata"]["annotations"][INJECTED_MESH] = json!("sidecar");
        let mut index = index(vec![
            ("mesh/imports-only", injected("injected", Value::Null)),
            ("mesh/manual", json!({"metadata": {"annotations": {INBOUND_PORT: "15008"}}})),
            ("mesh/meshed", meshed),
            ("mesh/plain", json!({})),
            ("other/labelled", labelled("sidecar")),
            ("other/typo", labelled("on")),
            ("shop/disabled", labelled("disabled")),
        ]);
        for name in ["empty", "mesh"] {
            let labels = [(MESH_LABEL.to_owned(), "sidecar".to_owned())].into();
            index
                .namespaces
                .insert(name.parse().unwrap(), NamespacePart { labels, ..NamespacePart::default() });
        }
        let faults = |injects| {
            let faults = SidecarAudit { injects, ..audit() }.faults(&index, &BTreeSet::new(), Instant::now());
            assert!(faults.last().unwrap().reason.contains("must be sidecar, node or disabled"));
            faults
                .iter()
                .map(|fault| format!("{} {:?}", fault.pod, fault.kind))
                .collect::<Vec<_>>()
                .join(", ")
        };
        let others = "other/labelled Missing, other/typo Missing";
        let bypassed = "mesh/imports-only Bypassed, mesh/manual Bypassed";
        assert_eq!(faults(true), format!("{bypassed}, mesh/plain Missing, {others}"));
        assert_eq!(faults(false), format!("empty/* Missing, mesh/* Missing, {bypassed}, {others}"));
    }

    #[test]
    fn a_sidecar_is_disconnected_after_the_grace_period() {
        let index = index(vec![("shop/inv", injected("injected", Value::Null))]);
        let (mut audit, start) = (audit(), Instant::now());
        let mut kinds = |periods: u32, connected: &[&str]| {
            let connected = connected.iter().map(|pod| (*pod).to_owned()).collect();
            let faults = audit.faults(&index, &connected, start + RECONNECT_GRACE_PERIOD * periods);
            faults.into_iter().map(|fault| fault.kind).collect::<Vec<_>>()
        };
        assert!(kinds(0, &[]).is_empty());
        assert_eq!(kinds(1, &[]), [Disconnected]);
        assert!(kinds(2, &["shop/inv"]).is_empty());
        assert!(kinds(3, &[]).is_empty(), "the grace period starts again");
    }
}
