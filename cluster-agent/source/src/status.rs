//! The source's status: whether the initial sync is complete, and which objects have errors.

use super::{SourceProblem, UnlistedKinds, UnreadableKinds, by_service, manifests};
use sealane_core::diagnostics::report::{ObjectReport, ReportEffect, ReportReason, ReportText};
use sealane_core::kind::Kind;
use sealane_core::name::ServiceKey;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::sync::Arc;
use tokio::sync::watch;

/// The source's sync state and errors.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SourceSyncState {
    /// Whether the initial sync is complete.
    ready: bool,
    /// The kinds that cannot be read now, with the reasons.
    unavailable: UnreadableKinds,
    unlisted: UnlistedKinds,
    /// The objects with errors.
    problems: Vec<SourceProblem>,
    /// The routes and TrafficPolicies that do not apply as written.
    route_problems: Vec<ReportText>,
}

/// The source's errors, as they are reported to the servers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SourceErrors {
    /// Services with a rejected or partly dropped object, with the reason.
    pub services: BTreeMap<ServiceKey, String>,
    /// Messages about the manifest directory, files and documents that the agent cannot read. Those may contain any object.
    pub unread: Vec<String>,
    /// Errors in objects that belong to no service, such as nodes.
    pub others: Vec<String>,
}

/// The state of the source (manifests or API server) as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SourceReport {
    /// Whether the agent has completed its first full read of the source.
    pub ready: bool,
    /// The reason why the source is currently unreadable.
    pub unavailable: Option<String>,
    /// The object kinds that the agent cannot read, for the metrics.
    #[serde(skip)]
    pub unreadable: BTreeSet<&'static str>,
    /// The objects with errors.
    pub problems: Vec<SourceProblem>,
    /// The routes and TrafficPolicies that do not apply as written, each with the reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routes: BTreeMap<String, String>,
}

/// The channels on which the source publishes its status.
#[derive(Debug, Clone, Default)]
pub struct SourceStatusPublisher {
    sync_state: watch::Sender<SourceSyncState>,
    errors: watch::Sender<Arc<SourceErrors>>,
    exports: watch::Sender<Arc<BTreeMap<ServiceKey, String>>>,
}

impl SourceStatusPublisher {
    /// Subscribes to the sync state.
    #[must_use]
    pub fn sync_state(&self) -> watch::Receiver<SourceSyncState> {
        self.sync_state.subscribe()
    }

    /// Subscribes to the errors that the source found in the cluster's objects.
    #[must_use]
    pub fn errors(&self) -> watch::Receiver<Arc<SourceErrors>> {
        self.errors.subscribe()
    }

    /// Subscribes to the errors of exported services.
    #[must_use]
    pub fn export_errors(&self) -> watch::Receiver<Arc<BTreeMap<ServiceKey, String>>> {
        self.exports.subscribe()
    }

    /// Publishes the errors of exported services.
    pub fn exports(&self, errors: &Arc<BTreeMap<ServiceKey, String>>) {
        sealane_runtime::watch_ext::send_if_changed(&self.exports, Arc::clone(errors));
    }

    /// Marks the initial sync as complete.
    pub fn ready(&self) {
        self.sync_state.send_modify(|sync_state| sync_state.ready = true);
    }

    /// Publishes the kinds that cannot be read now; an empty map clears them.
    pub fn unavailable(&self, failures: UnreadableKinds) {
        self.sync_state.send_if_modified(|sync_state| {
            replace(&mut sync_state.unavailable, failures) != sync_state.unavailable
        });
        self.publish_errors();
    }

    /// Publishes the kinds that the agent runs without having listed.
    pub fn unlisted(&self, kinds: UnlistedKinds) {
        self.sync_state
            .send_if_modified(|sync_state| replace(&mut sync_state.unlisted, kinds) != sync_state.unlisted);
    }

    /// Publishes all current object problems.
    pub fn problems(&self, problems: Vec<SourceProblem>) {
        self.sync_state.send_if_modified(|sync_state| {
            replace(&mut sync_state.problems, problems) != sync_state.problems
        });
        self.publish_errors();
    }

    /// Publishes the routes and TrafficPolicies that do not apply as written.
    pub fn route_problems(&self, problems: Vec<ReportText>) {
        self.sync_state.send_if_modified(|sync_state| {
            replace(&mut sync_state.route_problems, problems) != sync_state.route_problems
        });
    }

    fn publish_errors(&self) {
        let errors = Arc::new(SourceErrors::of(&self.sync_state.borrow()));
        sealane_runtime::watch_ext::send_if_changed(&self.errors, errors);
    }
}

impl SourceErrors {
    fn of(sync_state: &SourceSyncState) -> Self {
        let problems = &sync_state.problems;
        let services = by_service(problems);
        let directory = sync_state.unreadable(manifests::DIRECTORY).map(|why| {
            format!("the agent ignores every change, because it cannot read the manifest directory: {why}")
        });
        let unread = problems.iter().filter(|p| p.object.is_none());
        let unread = unread
            .map(|p| format!("{}: {}", p.file, p.field_and_reason()).trim_start_matches(": ").to_owned());
        let others = problems.iter().filter(|p| p.object.is_some() && p.service.is_none());
        SourceErrors {
            services,
            unread: directory.into_iter().chain(unread).collect(),
            others: others.map(SourceProblem::message).collect(),
        }
    }
}

impl SourceSyncState {
    /// Why the initial sync is not complete; `None` once it is.
    #[must_use]
    pub fn not_synced_reason(&self) -> Option<String> {
        let reason = || self.unavailable().map_or_else(String::new, |reason| format!(": {reason}"));
        (!self.ready).then(|| format!("the agent has not read the whole cluster yet{}", reason()))
    }

    /// Why this kind cannot be read now; `None` while it can.
    #[must_use]
    pub fn unreadable(&self, kind: &str) -> Option<&str> {
        self.unavailable.get(kind).map(String::as_str)
    }

    /// Whether the agent knows every ForeignMesh. A manifest that it cannot parse may hold one.
    #[must_use]
    pub fn has_all_foreign_meshes(&self) -> bool {
        self.ready
            && !self.unlisted.contains_key(&Kind::ForeignMesh)
            && self.unreadable(Kind::ForeignMesh.resource()).is_none()
            && self.unreadable(manifests::DIRECTORY).is_none()
            && self.problems.iter().all(|problem| problem.object.is_some())
    }

    /// The source section of `/status`.
    #[must_use]
    pub fn report(&self) -> SourceReport {
        SourceReport {
            ready: self.ready,
            unavailable: self.unavailable(),
            unreadable: self.unavailable.keys().copied().collect(),
            problems: self.problems.clone(),
            routes: self.route_problems.iter().cloned().map(|p| (p.subject, p.why)).collect(),
        }
    }

    /// All unreadable kinds and unusable objects, for the summary sent to the servers.
    #[must_use]
    pub fn unread(&self) -> Vec<ObjectReport> {
        let kinds = self.unavailable.iter().map(|(kind, why)| {
            let reason = match *kind {
                manifests::DIRECTORY => ReportReason::DirectoryUnreadable,
                _ => ReportReason::KindUnreadable,
            };
            ObjectReport::new(kind, "", reason, ReportEffect::Unspecified, why.clone())
        });
        let objects = self.problems.iter().map(SourceProblem::report);
        kinds.chain(objects).chain(self.route_problems.iter().cloned().map(ObjectReport::from_text)).collect()
    }

    fn unavailable(&self) -> Option<String> {
        let named: Vec<String> =
            self.unavailable.iter().map(|(kind, why)| format!("{kind}: {why}")).collect();
        (!named.is_empty()).then(|| named.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_manifest_directory_is_reported_until_it_recovers() {
        let findings = SourceStatusPublisher::default();
        let errors = findings.errors();
        let unread = || errors.borrow().unread.clone();
        let away = |kind| UnreadableKinds::from([(kind, "no such directory".to_owned())]);
        findings.unavailable(away(manifests::DIRECTORY));
        findings.problems(vec![]);
        let why = "the agent ignores every change, because it cannot read the manifest directory: no such directory";
        assert_eq!(unread(), [why]);
        findings.unavailable(UnreadableKinds::new());
        assert_eq!(unread(), Vec::<String>::new());
        findings.unavailable(away("pods"));
        assert_eq!(unread(), Vec::<String>::new(), "an API server has no such directory");
    }
}
