//! The events that the stream of one kind sends to the cache.

use super::collection::ObjectName;
use super::partial_object::SlimObject;
use crate::{ProblemOutcome, SourceProblem};
use sealane_agent_model::index::{FieldError, FieldErrors, IndexedObject};
use sealane_core::kind::Kind;
use sealane_core::name::ServiceKey;

/// An event from the stream of one kind.
#[derive(Debug)]
pub(super) enum ListWatchEvent {
    /// A list request has started.
    ListStarted,
    /// An object was listed, added or changed.
    Object(Box<ParsedObject>),
    /// An object was deleted.
    Deleted(ObjectName),
    /// The most recent list is complete.
    Listed,
    /// The API server does not serve an optional kind. It may be starting.
    NotServed,
    /// The API server has not served an optional kind for some time, so its CRD is absent.
    Absent,
    /// The agent may not list an extension kind, and has not listed it since its start.
    Forbidden,
    /// The watch resumed where it ended.
    Resumed,
    /// Listing or watching the kind failed.
    Failed(String),
}

/// One listed or watched Kubernetes object, converted for the agent's cluster index.
#[derive(Debug)]
pub(super) struct ParsedObject {
    pub(super) name: ObjectName,
    pub(super) version: Box<str>,
    /// The converted object. The outer `None` means that it is rejected; the inner `None` means that the agent ignores it.
    pub(super) part: Option<Option<IndexedObject>>,
    /// The object's validation problems.
    pub(super) problems: Vec<SourceProblem>,
}

impl ParsedObject {
    /// Creates the record of an object from its conversion result and its dropped fields.
    pub(super) fn new(
        kind: Kind,
        (name, service): (ObjectName, Option<ServiceKey>),
        version: &str,
        part: Result<Option<IndexedObject>, FieldError>,
        field_errors: FieldErrors,
    ) -> Self {
        let problem = |error: &FieldError, outcome| SourceProblem {
            file: kind.resource().to_owned(),
            document: 0,
            object: Some(name.to_string()),
            service: service.clone(),
            field: error.field.clone(),
            reason: error.message(),
            outcome,
        };
        let (part, problems) = match part {
            Ok(part) => {
                let problems = field_errors.iter().map(|flaw| problem(flaw, ProblemOutcome::of_field(flaw)));
                (Some(part), problems.collect())
            }
            Err(flaw) => (None, vec![problem(&flaw, ProblemOutcome::Refused)]),
        };
        ParsedObject { version: version.into(), part, problems, name }
    }
}

pub(super) fn object_event<T: SlimObject>(object: T) -> ListWatchEvent {
    let name = object.metadata().object_name();
    let version = object.metadata().resource_version.clone();
    let (service, mut field_errors) = (object.service(), FieldErrors::new());
    let part = object.into_indexed(&mut field_errors);
    ListWatchEvent::Object(Box::new(ParsedObject::new(
        T::KIND,
        (name, service),
        &version,
        part,
        field_errors,
    )))
}

pub(super) fn deleted_event<T: SlimObject>(object: &T) -> ListWatchEvent {
    ListWatchEvent::Deleted(object.metadata().object_name())
}
