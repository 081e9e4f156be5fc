//! Where the agent learns what is in its cluster.
//!
//! A source sends [`SourceEvent`]s into a bounded channel; what they mean does not depend on the kind of source.

pub mod kubernetes;
pub mod manifests;
mod status;

pub use status::{Findings, Mistakes, Reading, SourceReport};

use sealane_agent_model::index::Change;
use sealane_core::name::ServiceKey;
use serde::Serialize;
use std::collections::BTreeMap;

/// What a source says.
#[derive(Debug, Clone, PartialEq)]
pub enum SourceEvent {
    /// These objects changed, in this order.
    Changed(Vec<Change>),
    /// Everything that existed at the start was sent: the cluster is known as a whole from here on.
    Ready,
    /// What is wrong with the source's objects now, all of it; empty when nothing is.
    Problems(Vec<Problem>),
    /// These kinds of objects can not be read now, by why; all can when it is empty. What was sent before stands.
    Unavailable(Failures),
    /// Whether endpoints can not be followed now; of an API server alone.
    Blind(bool),
}

/// Kinds of objects that can not be read, by why.
pub type Failures = BTreeMap<&'static str, String>;

/// An object that was refused, or a part of it that was left out, and why.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Problem {
    /// The file, relative to the manifest directory; of an API server, the resource.
    pub file: String,
    /// The document's place in the file, from 1; 0 for the file as a whole, and for an object of an API server.
    pub document: usize,
    /// The object, as far as it is known.
    pub object: Option<String>,
    /// The service that it belongs to, where that is known.
    #[serde(skip)]
    pub service: Option<ServiceKey>,
    /// The field, as a path from the object's root; empty for the document as a whole.
    pub field: String,
    /// What is wrong with it.
    pub reason: String,
    /// What comes of it.
    pub outcome: Outcome,
}

/// What comes of a mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The object is refused: what was known of it stays.
    Refused,
    /// The same, and nothing was known of it.
    #[serde(rename = "refused")]
    Unused,
    /// What is wrong was left out, and the rest of the object counts.
    LeftOut,
}

impl Problem {
    /// For people.
    #[must_use]
    pub fn sentence(&self) -> String {
        sentence(&[self])
    }

    /// Whether both are about one object, and the same comes of them.
    fn is_beside(&self, other: &Problem) -> bool {
        let of = |problem: &Problem| (problem.document, problem.outcome);
        self.file == other.file && self.object == other.object && of(self) == of(other)
    }

    /// The field and the reason.
    fn mistake(&self) -> String {
        let colon = if self.field.is_empty() { "" } else { ": " };
        format!("{}{colon}{}", self.field, self.reason)
    }
}

impl Outcome {
    /// For people, about the object or the part.
    fn words(self) -> &'static str {
        match self {
            Outcome::Refused => "what it said before counts",
            Outcome::Unused => "it is not used",
            Outcome::LeftOut => "this is left out",
        }
    }
}

/// What is wrong with one object. What one can do without comes last: where there is little room, the end is cut off.
fn sentence(problems: &[&Problem]) -> String {
    let Some(Problem { file, object, outcome, .. }) = problems.first().copied() else { return String::new() };
    let object = object.as_ref().map(|object| format!("{object}: ")).unwrap_or_default();
    let mistakes: Vec<String> = problems.iter().map(|problem| problem.mistake()).collect();
    format!("{object}{} ({file}: {})", mistakes.join("; "), outcome.words())
}

/// What is wrong with the objects of each service, for its owner.
fn by_service(problems: &[Problem]) -> BTreeMap<ServiceKey, String> {
    let mut services: BTreeMap<ServiceKey, Vec<&Problem>> = BTreeMap::new();
    for problem in problems {
        let Some(service) = &problem.service else { continue };
        services.entry(service.clone()).or_default().push(problem);
    }
    let told = |problems: Vec<&Problem>| {
        let objects = problems.chunk_by(|a, b| a.is_beside(b)).map(sentence);
        objects.collect::<Vec<_>>().join("; ")
    };
    services.into_iter().map(|(service, problems)| (service, told(problems))).collect()
}

/// How many events may wait for the agent: a source that is ahead by more waits.
pub const EVENTS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_proto::service_errors;

    fn problem(service: &str, field: &str, reason: &str) -> Problem {
        Problem {
            file: "teams/checkout/production/services.yaml".to_owned(),
            document: 1,
            object: Some(format!("Service {service}")),
            service: ServiceKey::parse(service).ok(),
            field: field.to_owned(),
            reason: reason.to_owned(),
            outcome: Outcome::Refused,
        }
    }

    #[test]
    fn what_is_wrong_with_an_object_comes_before_where_it_stands() {
        let problems = [
            problem("shop/web", "spec.ports[0].port", "0 is not a port"),
            problem("shop/web", "", "is cut off"),
            Problem { outcome: Outcome::LeftOut, ..problem("shop/web", "spec.ports[1]", "is no port") },
        ];
        let file = "teams/checkout/production/services.yaml";
        let expected = format!(
            "Service shop/web: spec.ports[0].port: 0 is not a port; is cut off ({file}: what it said before counts); \
             Service shop/web: spec.ports[1]: is no port ({file}: this is left out)"
        );
        assert_eq!(by_service(&problems), [(ServiceKey::parse("shop/web").unwrap(), expected)].into());
    }

    #[test]
    fn of_many_mistakes_each_is_told_with_its_reason() {
        let reason = "must be a whole number (line 1234, column 11)";
        let problems: Vec<Problem> =
            (0..25).map(|n| problem(&format!("shop/web-{n}"), "spec.ports[0].port", reason)).collect();
        let said = service_errors::say(&[], &by_service(&problems), &[]);
        assert_eq!(said.matches(&format!("spec.ports[0].port: {reason}")).count(), 25, "{said}");
    }
}
