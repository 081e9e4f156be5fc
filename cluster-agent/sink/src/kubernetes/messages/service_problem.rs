//! What the objects of a service show to be wrong with it here, in a sentence: what people elsewhere can not see. Every
//! replica reads it, whoever writes. Pure.

use crate::kubernetes::cache::by_service::Observed;
use crate::kubernetes::cache::object::{Kind, ObjectKey, Owner, Part, Seen};
use crate::kubernetes::plan::{Learnt, UNSUPPORTED, foreign, refused};
use crate::kubernetes::status_owner::Claim;
use sealane_agent_model::desired::{Condition, refusal, validities};
use sealane_core::name::ServiceKey;
use sealane_proto::service_errors::NOT_READY;

/// What is wrong with a service: its import can not be made or does not stay as it should be, or the federation or the API server
/// refuses it. `wanted` says whether it is imported here; `learnt` is what requests taught of it, which its objects may not show.
pub(crate) fn of(
    observed: &Observed,
    service: &ServiceKey,
    wanted: bool,
    learnt: Option<&Learnt>,
) -> Option<String> {
    let import = || {
        let why = match observed.import(service) {
            Some(seen) => import(service, seen, learnt),
            // There is none that could say why.
            None => learnt.and_then(|learnt| learnt.unmade(service)),
        };
        why.map(|why| format!("{NOT_READY}{why}"))
    };
    let import = wanted.then(import).flatten();
    let export = || export(service, observed.export(service)?);
    import.or_else(export).or_else(|| learnt?.unsaid())
}

/// Why an import is not ready, where the servers can not know it.
fn import(service: &ServiceKey, seen: &Seen, learnt: Option<&Learnt>) -> Option<String> {
    match &seen.owner {
        Owner::Foreign(writers) => Some(foreign(&ObjectKey::of_service(Kind::Import, service), writers)),
        Owner::Ours | Owner::Unlabelled => {
            // An older CRD has no conditions that could say it.
            failed(seen).map(str::to_owned).or_else(|| learnt?.trouble_of_import())
        }
    }
}

/// What is wrong with an export. It repeats what its own cluster's import says.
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

/// Why an object is not ready, where that is more than a wait. Which address families a cluster has it knows alone.
fn failed(seen: &Seen) -> Option<&str> {
    let is_told = |reason: &str| ["Failed", UNSUPPORTED].contains(&reason);
    let is_it = |c: &&Condition| c.kind == "Ready" && c.status == "False" && is_told(&c.reason);
    seen.conditions.iter().find(is_it).map(|c| c.message.as_str())
}
