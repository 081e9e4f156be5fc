//! Derives a service's local error from its objects, for operators of other clusters who cannot see them. Every replica
//! computes it. Pure.

use crate::kubernetes::cache::by_service::Observed;
use crate::kubernetes::cache::object::{Kind, ObjectKey, Owner, Part, Seen};
use crate::kubernetes::plan::{Learnt, UNSUPPORTED, foreign, refused};
use crate::kubernetes::status_owner::Claim;
use sealane_agent_model::desired::{Condition, refusal, validities};
use sealane_core::name::ServiceKey;
use sealane_proto::service_errors::NOT_READY;

/// A service's error: its import cannot be created or drifts, or the federation or the API server rejects it. `wanted` says
/// whether it is imported here. `feedback` holds write results that its objects may not show.
pub(crate) fn of(
    observed: &Observed,
    service: &ServiceKey,
    wanted: bool,
    learnt: Option<&Learnt>,
) -> Option<String> {
    let import = || {
        let why = match observed.import(service) {
            Some(seen) => import(service, seen, learnt),
            // No import exists whose status could give the reason.
            None => learnt.and_then(|learnt| learnt.unmade(service)),
        };
        why.map(|why| format!("{NOT_READY}{why}"))
    };
    let import = wanted.then(import).flatten();
    let export = || export(service, observed.export(service)?);
    import.or_else(export).or_else(|| learnt?.unsaid())
}

/// Why an import is not ready, for causes that the servers cannot know.
fn import(service: &ServiceKey, seen: &Seen, learnt: Option<&Learnt>) -> Option<String> {
    match &seen.owner {
        Owner::Foreign(writers) => Some(foreign(&ObjectKey::of_service(Kind::Import, service), writers)),
        Owner::Ours | Owner::Unlabelled => {
            // An older CRD has no conditions, so fall back to the write results.
            failed(seen).map(str::to_owned).or_else(|| learnt?.trouble_of_import())
        }
    }
}

/// An export's error. It may repeat the error of the local import.
fn export(service: &ServiceKey, seen: &Seen) -> Option<String> {
    let import = (ObjectKey::of_service(Kind::Import, service), Part::Main);
    match Claim::of(&ObjectKey::of_service(Kind::Export, service), seen, &validities(service)) {
        Claim::Theirs(message) => Some(message),
        Claim::Ours | Claim::Free => failed(seen).map(|why| match why.starts_with(&refused(&import, "")) {
            true => format!("{NOT_READY}{why}"),
            false => refusal(why),
        }),
    }
}

/// The message of a failed `Ready` condition, ignoring pending ones. Includes unsupported IP families, which only this
/// cluster knows.
fn failed(seen: &Seen) -> Option<&str> {
    let is_told = |reason: &str| ["Failed", UNSUPPORTED].contains(&reason);
    let is_it = |c: &&Condition| c.kind == "Ready" && c.status == "False" && is_told(&c.reason);
    seen.conditions.iter().find(is_it).map(|c| c.message.as_str())
}
