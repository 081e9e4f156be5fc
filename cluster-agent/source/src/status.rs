//! What the agent finds out while it reads the cluster: whether it has read everything, and which objects have mistakes.

use super::{Failures, Problem, by_service, manifests};
use sealane_core::diagnostics::summary::{Unread, short};
use sealane_core::name::ServiceKey;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use std::sync::Arc;
use tokio::sync::watch;

/// How far the agent has read the cluster.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Reading {
    /// Whether it has read everything once.
    ready: bool,
    /// The kinds of objects that it cannot read now, with the reasons.
    unavailable: Failures,
    /// The objects with mistakes.
    problems: Vec<Problem>,
}

/// The mistakes, as the store hears of them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Mistakes {
    /// Services whose objects are refused, or have a part that was left out, with the reason.
    pub services: BTreeMap<ServiceKey, String>,
    /// The directory, files and documents that the agent cannot read. They may be about any object.
    pub unread: Vec<String>,
    /// What is wrong with objects that belong to no service, such as nodes.
    pub others: Vec<String>,
}

/// The manifests, or the API server, as `/status` shows them.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SourceReport {
    /// Whether the agent has read all of them once.
    pub ready: bool,
    /// Why it cannot read them now.
    pub unavailable: Option<String>,
    /// The kinds of objects that it cannot read, for the metrics.
    #[serde(skip)]
    pub unreadable: BTreeSet<&'static str>,
    /// The objects with mistakes.
    pub problems: Vec<Problem>,
}

/// The channels by which the source tells the rest of the agent.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    reading: watch::Sender<Reading>,
    mistakes: watch::Sender<Arc<Mistakes>>,
    exports: watch::Sender<Arc<BTreeMap<ServiceKey, String>>>,
}

impl Findings {
    /// Follows how far the agent has read the cluster.
    #[must_use]
    pub fn reading(&self) -> watch::Receiver<Reading> {
        self.reading.subscribe()
    }

    /// Follows the mistakes.
    #[must_use]
    pub fn mistakes(&self) -> watch::Receiver<Arc<Mistakes>> {
        self.mistakes.subscribe()
    }

    /// What is wrong with the services that the cluster exports.
    #[must_use]
    pub fn exported(&self) -> watch::Receiver<Arc<BTreeMap<ServiceKey, String>>> {
        self.exports.subscribe()
    }

    /// This is wrong with the services that the cluster exports.
    pub fn exports(&self, mistakes: &Arc<BTreeMap<ServiceKey, String>>) {
        sealane_runtime::watch_ext::tell(&self.exports, Arc::clone(mistakes));
    }

    /// The agent has read the whole cluster.
    pub fn ready(&self) {
        self.reading.send_modify(|reading| reading.ready = true);
    }

    /// The agent cannot read these kinds of objects now. It can read all kinds if the map is empty.
    pub fn unavailable(&self, failures: Failures) {
        self.reading
            .send_if_modified(|reading| replace(&mut reading.unavailable, failures) != reading.unavailable);
        self.tell_mistakes();
    }

    /// These are all objects that have mistakes now.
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
    /// Says that the agent has not read the whole cluster yet, and why; `None` once it has.
    #[must_use]
    pub fn unfinished(&self) -> Option<String> {
        let reason = || self.unavailable().map_or_else(String::new, |reason| format!(": {reason}"));
        (!self.ready).then(|| format!("the agent has not read the whole cluster yet{}", reason()))
    }

    /// Why the agent cannot read this kind of objects now; `None` while it can.
    #[must_use]
    pub fn unreadable(&self, kind: &str) -> Option<&str> {
        self.unavailable.get(kind).map(String::as_str)
    }

    /// The part of the source in `/status`.
    #[must_use]
    pub fn report(&self) -> SourceReport {
        SourceReport {
            ready: self.ready,
            unavailable: self.unavailable(),
            unreadable: self.unavailable.keys().copied().collect(),
            problems: self.problems.clone(),
        }
    }

    /// Everything that the agent can not use, for people of the federation.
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
