//! The source's status: whether the initial sync is complete, and which objects have errors.

use super::{Failures, Problem, by_service, manifests};
use sealane_core::diagnostics::summary::{Unread, short};
use sealane_core::name::ServiceKey;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::sync::Arc;
use tokio::sync::watch;

/// The source's sync state and errors.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Reading {
    /// Whether the initial sync is complete.
    ready: bool,
    /// The kinds that cannot be read now, with the reasons.
    unavailable: Failures,
    /// The objects with errors.
    problems: Vec<Problem>,
}

/// The source's errors, as they are reported to the servers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Mistakes {
    /// Services with a rejected or partly dropped object, with the reason.
    pub services: BTreeMap<ServiceKey, String>,
    /// The directory, files and documents that the agent cannot read. They may contain any object.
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
    pub problems: Vec<Problem>,
}

/// The channels on which the source publishes its status.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    reading: watch::Sender<Reading>,
    mistakes: watch::Sender<Arc<Mistakes>>,
    exports: watch::Sender<Arc<BTreeMap<ServiceKey, String>>>,
}

impl Findings {
    /// Subscribes to the sync state.
    #[must_use]
    pub fn reading(&self) -> watch::Receiver<Reading> {
        self.reading.subscribe()
    }

    /// Subscribes to the errors.
    #[must_use]
    pub fn mistakes(&self) -> watch::Receiver<Arc<Mistakes>> {
        self.mistakes.subscribe()
    }

    /// Subscribes to the errors of exported services.
    #[must_use]
    pub fn exported(&self) -> watch::Receiver<Arc<BTreeMap<ServiceKey, String>>> {
        self.exports.subscribe()
    }

    /// Publishes the errors of exported services.
    pub fn exports(&self, mistakes: &Arc<BTreeMap<ServiceKey, String>>) {
        sealane_runtime::watch_ext::tell(&self.exports, Arc::clone(mistakes));
    }

    /// Marks the initial sync as complete.
    pub fn ready(&self) {
        self.reading.send_modify(|reading| reading.ready = true);
    }

    /// Publishes the kinds that cannot be read now; an empty map clears them.
    pub fn unavailable(&self, failures: Failures) {
        self.reading
            .send_if_modified(|reading| replace(&mut reading.unavailable, failures) != reading.unavailable);
        self.tell_mistakes();
    }

    /// Publishes all current object problems.
    pub fn problems(&self, problems: Vec<Problem>) {
        self.reading.send_if_modified(|reading| replace(&mut reading.problems, problems) != reading.problems);
        self.tell_mistakes();
    }

    fn tell_mistakes(&self) {
        let mistakes = Arc::new(Mistakes::of(&self.reading.borrow()));
        sealane_runtime::watch_ext::tell(&self.mistakes, mistakes);
    }
}

impl Mistakes {
    fn of(reading: &Reading) -> Self {
        let problems = &reading.problems;
        let services = by_service(problems);
        let directory = reading.unreadable(manifests::DIRECTORY).map(|why| {
            format!("the agent ignores every change, because it cannot read the manifest directory: {why}")
        });
        let unread = problems.iter().filter(|p| p.object.is_none());
        let unread =
            unread.map(|p| format!("{}: {}", p.file, p.mistake()).trim_start_matches(": ").to_owned());
        let others = problems.iter().filter(|p| p.object.is_some() && p.service.is_none());
        Mistakes {
            services,
            unread: directory.into_iter().chain(unread).collect(),
            others: others.map(Problem::sentence).collect(),
        }
    }
}

impl Reading {
    /// Why the initial sync is not complete; `None` once it is.
    #[must_use]
    pub fn unfinished(&self) -> Option<String> {
        let reason = || self.unavailable().map_or_else(String::new, |reason| format!(": {reason}"));
        (!self.ready).then(|| format!("the agent has not read the whole cluster yet{}", reason()))
    }

    /// Why this kind cannot be read now; `None` while it can.
    #[must_use]
    pub fn unreadable(&self, kind: &str) -> Option<&str> {
        self.unavailable.get(kind).map(String::as_str)
    }

    /// The source section of `/status`.
    #[must_use]
    pub fn report(&self) -> SourceReport {
        SourceReport {
            ready: self.ready,
            unavailable: self.unavailable(),
            unreadable: self.unavailable.keys().copied().collect(),
            problems: self.problems.clone(),
        }
    }

    /// All unreadable kinds and unusable objects, for the summary sent to the servers.
    #[must_use]
    pub fn unread(&self) -> Vec<Unread> {
        let kinds = self.unavailable.iter().map(|(kind, why)| ((*kind).to_owned(), why.clone()));
        let objects = self.problems.iter().map(|problem| {
            let Problem { file, object, outcome, .. } = problem;
            let why = format!("{} ({file}: {})", problem.mistake(), outcome.words());
            (object.clone().unwrap_or_else(|| file.clone()), why)
        });
        kinds
            .chain(objects)
            .map(|(subject, why)| Unread { subject: short(&subject), why: short(&why) })
            .collect()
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
    fn a_manifest_directory_that_cannot_be_read_is_told_to_the_store_until_it_can() {
        let findings = Findings::default();
        let told = findings.mistakes();
        let unread = || told.borrow().unread.clone();
        let away = |kind| Failures::from([(kind, "no such directory".to_owned())]);
        findings.unavailable(away(manifests::DIRECTORY));
        findings.problems(vec![]);
        let why = "the agent ignores every change, because it cannot read the manifest directory: no such directory";
        assert_eq!(unread(), [why]);
        findings.unavailable(Failures::new());
        assert_eq!(unread(), Vec::<String>::new());
        findings.unavailable(away("pods"));
        assert_eq!(unread(), Vec::<String>::new(), "an API server has no such directory");
    }
}
