//! Chooses the sidecar's UID. Pure.
//!
//! The capture rules exempt the sidecar's UID, so no other container of the pod may use it.

use super::options::NamespaceMetadata;
use sealane_core::labels::{DEFAULT_PROXY_UID, PROXY_UID};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The UIDs that OpenShift allows in a namespace, as `FIRST/COUNT` or `FIRST-LAST`.
const OPENSHIFT_UID_RANGE_ANNOTATION: &str = "openshift.io/sa.scc.uid-range";
/// The highest UID that Kubernetes accepts.
const MAX_UID: u32 = i32::MAX.unsigned_abs();

/// The sidecar's `runAsUser`. `None` leaves it to the pod, the platform or the image, and is only for sidecars without capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProxyUid(pub(super) Option<u32>);

impl Default for ProxyUid {
    fn default() -> Self {
        ProxyUid(Some(DEFAULT_PROXY_UID))
    }
}

impl ProxyUid {
    /// Chooses the sidecar's Unix UID: the one in `annotation`, or else one that no container uses and the namespace allows.
    pub(super) fn choose(
        pod: &Value,
        namespace: &NamespaceMetadata,
        annotation: &str,
    ) -> Result<Self, String> {
        let used_uids: BTreeSet<u32> =
            containers(pod).filter_map(|container| uid_of(pod, container)).collect();
        let is_free = |uid: &u32| !used_uids.contains(uid);
        if !annotation.is_empty() {
            return match annotation.trim().parse::<u32>().ok().filter(|uid| (1..=MAX_UID).contains(uid)) {
                Some(uid) if is_free(&uid) => Ok(ProxyUid(Some(uid))),
                Some(uid) => Err(format!(
                    "{PROXY_UID}: a container of the pod already runs as UID {uid}: choose another"
                )),
                None => Err(format!("{PROXY_UID}: {annotation:?} is not a UID from 1 to {MAX_UID}")),
            };
        }
        // Ignore OpenShift's UID range for a pod in a user namespace, which has only the UIDs below 65536.
        let range = namespace
            .annotations
            .get(OPENSHIFT_UID_RANGE_ANNOTATION)
            .filter(|_| pod["spec"]["hostUsers"] != false);
        // Search for a free UID from the end of the namespace's range: OpenShift gives the range's first UID to containers
        // that set none.
        let assigned = range.and_then(|range| parse_range(range)?.rev().find(is_free));
        Ok(ProxyUid(assigned.or_else(|| (DEFAULT_PROXY_UID..=MAX_UID).find(is_free))))
    }

    /// Runs the sidecar with the Unix UID of the pod's first container, for clusters that allow no other UID. Never chooses
    /// root.
    pub(super) fn of_pod(pod: &Value) -> Self {
        match uid_of(pod, &pod["spec"]["containers"][0]) {
            Some(0) => ProxyUid::default(),
            uid => ProxyUid(uid),
        }
    }
}

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers"].into_iter().filter_map(|list| pod["spec"][list].as_array()).flatten()
}

fn uid_of(pod: &Value, container: &Value) -> Option<u32> {
    let uid =
        [container, &pod["spec"]].iter().find_map(|level| level["securityContext"]["runAsUser"].as_u64());
    u32::try_from(uid?).ok()
}

fn parse_range(text: &str) -> Option<RangeInclusive<u32>> {
    let (first, second) = text.split_once(['/', '-'])?;
    let (first, second): (u32, u32) = (first.trim().parse().ok()?, second.trim().parse().ok()?);
    let last = if text.contains('/') { first.checked_add(second)?.checked_sub(1)? } else { second };
    Some(first.max(1)..=last.min(MAX_UID))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_uid_is_free_in_the_pod_and_allowed_in_the_namespace() {
        let choose = |spec: &Value, range: &str, annotation: &str| {
            let annotations = [(OPENSHIFT_UID_RANGE_ANNOTATION.to_owned(), range.to_owned())].into();
            let namespace = NamespaceMetadata { annotations, ..NamespaceMetadata::default() };
            ProxyUid::choose(&json!({"spec": spec}), &namespace, annotation).map(|uid| uid.0.unwrap())
        };
        let user = |uid: u32| json!({"securityContext": {"runAsUser": uid}});
        let plain = json!({"containers": [{}]});
        let colliding = json!({"securityContext": {"runAsUser": 5678}, "containers": [{}], "initContainers": [user(5679)]});
        let table = [
            (&plain, "", "", 5678),
            (&colliding, "", "", 5680),
            (&plain, "1000110000/10000", "", 1_000_119_999),
            (&json!({"containers": [user(2999)]}), "2000-2999", "", 2998),
            (&json!({"hostUsers": false}), "1000110000/10000", "", 5678),
            (&plain, "4294967295/9", "", 5678),
            (&plain, "2000/10", "1337", 1337),
        ];
        for (spec, range, annotation, expected) in table {
            assert_eq!(choose(spec, range, annotation), Ok(expected), "{spec} {range}");
        }
        for annotation in ["0", "-1", "root", "5679"] {
            assert!(choose(&colliding, "", annotation).unwrap_err().starts_with(PROXY_UID));
        }
    }
}
