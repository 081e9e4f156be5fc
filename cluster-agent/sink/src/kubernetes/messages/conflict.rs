//! Builds the Kubernetes Event for a managed object that another writer keeps changing.

use crate::kubernetes::cache::by_service::ServiceObjects;
use crate::kubernetes::cache::object::{ObjectPart, SinkKind};
use crate::kubernetes::effect::{PlannedEvent, WriteTarget, describe_target};

/// The Event reason for an object that another writer keeps changing.
const CONTENDED_REASON: &str = "Contended";

/// The warning Event for an object that another writer keeps changing. It is recorded on the object's ServiceImport or
/// ServiceExport; `None` if neither exists.
pub(crate) fn contention_event(observed: &ServiceObjects, target: &WriteTarget) -> Option<PlannedEvent> {
    let (key, part) = target;
    let kind = if key.kind == SinkKind::Export { SinkKind::Export } else { SinkKind::Import };
    let (about, seen) = observed.of(kind).next().or_else(|| observed.of(SinkKind::Export).next())?;
    let who = observed.get(key).map_or(&[][..], |seen| seen.other_writers(*part));
    if *part == ObjectPart::Status && who.is_empty() {
        // No other writer touches the status: it is rewritten only to track the generations that changes to the spec create.
        // So record no Event.
        return None;
    }
    let who = if who.is_empty() { "somebody".to_owned() } else { who.join(", ") };
    let message = format!(
        "{who} keeps changing or removing {}: Sealane restores it, with a backoff of up to a minute",
        describe_target(target)
    );
    Some(PlannedEvent {
        regarding: about.clone(),
        uid: seen.uid.clone(),
        warning: true,
        reason: CONTENDED_REASON.to_owned(),
        message,
    })
}
