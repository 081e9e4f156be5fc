//! Derives a service's error in this cluster from its objects, for operators of other clusters who cannot see those objects.
//! Every replica computes it. No I/O.

use crate::kubernetes::cache::by_service::ObservedObjects;
use crate::kubernetes::cache::object::{ObjectKey, ObjectOwnership, ObjectPart, ObservedObject, SinkKind};
use crate::kubernetes::plan::{
    IP_FAMILY_NOT_SUPPORTED, WriteFeedback, refusal_message, unmanaged_object_message,
};
use crate::kubernetes::status_owner::StatusOwner;
use sealane_agent_model::desired::{Condition, refusal, validities};
use sealane_core::name::ServiceKey;
use sealane_proto::service_errors::IMPORT_NOT_READY_PREFIX;

/// A service's error: its import cannot be created or drifts, or the federation or the API server rejects it. `wanted` says
/// whether this cluster imports the service. `feedback` holds write results that its objects may not show.
pub(crate) fn service_error(
    observed: &ObservedObjects,
    service: &ServiceKey,
    wanted: bool,
    feedback: Option<&WriteFeedback>,
) -> Option<String> {
    let import = || {
        let why = match observed.import(service) {
            Some(seen) => import(service, seen, feedback),
            // No ServiceImport exists whose status could give the reason, so use the write results.
            None => feedback
                .and_then(|feedback| feedback.import_refusal(service).or_else(|| feedback.import_error())),
        };
        why.map(|why| format!("{IMPORT_NOT_READY_PREFIX}{why}"))
    };
    let import = wanted.then(import).flatten();
    let export = || export(service, observed.export(service)?);
    import.or_else(export).or_else(|| feedback?.status_error())
}

/// Why an import is not ready, for causes local to this cluster, which the federation's servers cannot know.
fn import(service: &ServiceKey, seen: &ObservedObject, feedback: Option<&WriteFeedback>) -> Option<String> {
    match &seen.owner {
        ObjectOwnership::Unmanaged(writers) => {
            Some(unmanaged_object_message(&ObjectKey::of_service(SinkKind::Import, service), writers))
        }
        ObjectOwnership::Managed | ObjectOwnership::Unlabelled | ObjectOwnership::Adopted => {
            // An older ServiceImport CRD has no status conditions, so fall back to the errors from the agent's API writes.
            failed(seen).map(str::to_owned).or_else(|| feedback?.import_error())
        }
    }
}

/// The error that a ServiceExport's status shows, if any. It may repeat the error of this cluster's import of the same
/// service.
fn export(service: &ServiceKey, seen: &ObservedObject) -> Option<String> {
    let import = (ObjectKey::of_service(SinkKind::Import, service), ObjectPart::Main);
    match StatusOwner::of(&ObjectKey::of_service(SinkKind::Export, service), seen, &validities(service)) {
        StatusOwner::OtherController(message) => Some(message),
        StatusOwner::Agent | StatusOwner::Unowned => {
            failed(seen).map(|why| match why.starts_with(&refusal_message(&import, "")) {
                true => format!("{IMPORT_NOT_READY_PREFIX}{why}"),
                false => refusal(why),
            })
        }
    }
}

/// The message of a failed `Ready` condition, ignoring pending ones. Includes unsupported IP families, which only this
/// cluster knows.
fn failed(seen: &ObservedObject) -> Option<&str> {
    let is_reported = |reason: &str| ["Failed", IP_FAMILY_NOT_SUPPORTED].contains(&reason);
    let is_it = |c: &&Condition| c.kind == "Ready" && c.status == "False" && is_reported(&c.reason);
    seen.conditions.iter().find(is_it).map(|c| c.message.as_str())
}
