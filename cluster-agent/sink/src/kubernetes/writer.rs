//! Takes the steps of one service, one after the other, and says what came of them.

use super::api::{RequestError, Resources, UNMADE, ask};
use super::cache::object::{Digest, Kind, ObjectKey, Owner, Part};
use super::cache::owned_fields::whole;
use super::cache::reflector::{self, Found, reduce};
use super::effect::{Apply, Effect, Target};
use super::events::Teller;
use super::messages::diff::difference;
use super::messages::mutation::Altered;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::Status;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::object::Object;
use sealane_core::labels::MANAGER;
use sealane_core::name::ServiceKey;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

/// What came of a step.
#[derive(Debug)]
pub(super) enum Outcome {
    /// An object is so now.
    Seen(Box<Found>),
    /// An object is gone.
    Gone(ObjectKey),
    /// An object of others is where ours should be.
    Foreign(ObjectKey, Vec<String>),
    /// The API server does not give these addresses again, for now at least.
    Denied(Vec<IpAddr>),
    /// The object changed meanwhile; it is as was seen before this.
    Conflict,
    /// Somebody else may write now.
    Lost,
    /// This was done: it was written so, or the object removed.
    Took(Target, Option<Digest>),
    /// This was written, and the API server holds something else.
    Altered(Target, Digest, Altered),
    /// How an object is otherwise that somebody keeps changing; `None` where it is not any more.
    Compared(Target, Option<Altered>),
    /// The API server refuses this step, and will until something changes; the others were taken.
    Refused {
        /// What was to be written.
        target: Target,
        /// Why.
        error: String,
        /// The same in one word of a fixed list.
        reason: &'static str,
        /// How long the API server asks to wait.
        wait: Duration,
    },
    /// It failed; the rest of the steps may not have been taken.
    Failed {
        /// At what.
        key: ObjectKey,
        /// Why.
        error: String,
        /// The same in one word of a fixed list.
        reason: &'static str,
        /// How long the API server asks to wait.
        wait: Duration,
    },
}

/// What came of the steps for a service.
#[derive(Debug)]
pub(super) struct Done {
    pub(super) service: ServiceKey,
    pub(super) outcomes: Vec<Outcome>,
}

/// How the steps go on after one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Went {
    /// It was taken.
    Well,
    /// It was taken, and did not come to what it should.
    Otherwise,
    /// It was not, which is no reason for others to wait.
    Badly,
    /// Nobody can write now.
    Nowhere,
}

/// Takes steps.
#[derive(Clone)]
pub(super) struct Writer {
    pub(super) resources: Resources,
    pub(super) teller: Teller,
    pub(super) leadership: Leadership,
}

impl Writer {
    /// Takes the steps in their order, as far as they can be taken. One that is refused keeps only those back that depend
    /// on it; where the API server does not answer, or asks for patience, no more of them are tried.
    pub(super) async fn work(self, service: ServiceKey, effects: Vec<Effect>) -> Done {
        let mut outcomes = Vec::new();
        let mut unwritten = BTreeSet::new();
        for effect in effects {
            if effect.waits_for(&unwritten) {
                continue;
            }
            if !self.leadership.may_write() {
                outcomes.push(Outcome::Lost);
                break;
            }
            let (target, content) = (effect.target(), effect.content());
            let went = match effect {
                Effect::Apply(apply) => self.apply(apply, &mut outcomes).await,
                Effect::Delete { key, uid, version, .. } => {
                    let this = Preconditions { uid: Some(uid), resource_version: Some(version) };
                    self.delete(key, this, &mut outcomes).await
                }
                Effect::Look(key) => self.find(&(key, Part::Main), &mut outcomes).await,
                Effect::Compare(apply) => self.compare(&apply, &mut outcomes).await,
                Effect::Tell(note) => {
                    self.teller.tell(&note).await;
                    Went::Well
                }
            };
            match went {
                Went::Well => outcomes.extend(target.map(|target| Outcome::Took(target, content))),
                Went::Otherwise => {}
                Went::Badly => unwritten.extend(target),
                Went::Nowhere => break,
            }
        }
        Done { service, outcomes }
    }

    async fn apply(&self, mut apply: Apply, outcomes: &mut Vec<Outcome>) -> Went {
        if apply.claims {
            match self.claim(&apply, outcomes).await {
                Ok(version) => apply.over = Some(version),
                Err(went) => return went,
            }
        }
        let api = self.resources.beside(&apply.key);
        let params = PatchParams { force: apply.force, ..PatchParams::apply(MANAGER) };
        let mut body = apply.body.clone();
        body["metadata"]["resourceVersion"] = json!(apply.over.as_deref().unwrap_or(UNMADE));
        let patch = Patch::Apply(&body);
        let answer = match apply.part {
            Part::Main => ask(api.patch(&apply.key.name, &params, &patch)).await,
            Part::Status => ask(api.patch_status(&apply.key.name, &params, &patch)).await,
        };
        match answer {
            Ok(object) => answered(&apply, object, outcomes),
            Err(error) => self.refused(&apply, &error, outcomes).await,
        }
    }

    /// Claims what is ours as a whole in an object, and others own as well. Gives the version that it has then.
    async fn claim(&self, apply: &Apply, outcomes: &mut Vec<Outcome>) -> Result<String, Went> {
        let (target, api) = (apply.target(), self.resources.beside(&apply.key));
        let object = match ask(api.get_opt(&apply.key.name)).await {
            Ok(Some(object)) if object.metadata.resource_version == apply.over => object,
            Ok(_) => return Err(self.look(&target, outcomes).await),
            Err(error) => return Err(fail(&target, &error, outcomes)),
        };
        let entries = object.metadata.managed_fields.clone().unwrap_or_default();
        let claimed = whole(apply.key.kind, apply.part)
            .and_then(|whole| whole.claim(&reflector::whole(object), &entries, apply.part));
        let Some(claimed) = claimed else { return Ok(apply.over.clone().unwrap_or_default()) };
        let patch = json!({ "metadata": { "resourceVersion": apply.over, "managedFields": claimed } });
        let params = PatchParams { field_manager: Some(MANAGER.to_owned()), ..PatchParams::default() };
        match ask(api.patch(&apply.key.name, &params, &Patch::Merge(&patch))).await {
            Ok(object) => Ok(object.metadata.resource_version.unwrap_or_default()),
            Err(error) if error.status().is_some_and(|s| s.is_conflict() || s.is_not_found()) => {
                Err(self.look(&target, outcomes).await)
            }
            Err(error) => Err(fail(&target, &error, outcomes)),
        }
    }

    /// Sees how an object is otherwise that somebody keeps changing.
    async fn compare(&self, apply: &Apply, outcomes: &mut Vec<Outcome>) -> Went {
        match ask(self.resources.beside(&apply.key).get_opt(&apply.key.name)).await {
            Ok(found) => outcomes.extend(compared(apply, found)),
            Err(error) => return fail(&apply.target(), &error, outcomes),
        }
        Went::Well
    }

    async fn refused(&self, apply: &Apply, error: &RequestError, outcomes: &mut Vec<Outcome>) -> Went {
        let target = (apply.key.clone(), apply.part);
        let Some(status) = error.status() else { return fail(&target, error, outcomes) };
        if apply.over.is_none() && status.code == 409 {
            // Whatever is there already is either ours, and changed as such, or stays as it is.
            let went = self.find(&target, outcomes).await;
            if let Some(Outcome::Gone(_)) = outcomes.last() {
                // Nothing is: it was refused for something else, a quota that others change perhaps.
                outcomes.push(Outcome::Conflict);
            }
            return went;
        }
        if apply.over.is_some() && !is_about_fields(status) && (status.is_conflict() || status.is_not_found())
        {
            // The watch is behind: what is there now is looked at instead.
            return self.look(&target, outcomes).await;
        }
        let pinned = apply.body["spec"]["clusterIPs"].as_array();
        let denied = status.code == 422 && about_addresses(status) && !is_unready(status);
        let pinned = pinned.filter(|_| apply.over.is_none() && denied);
        match pinned {
            Some(ips) => {
                let ips = ips.iter().filter_map(|ip| ip.as_str()?.parse().ok());
                outcomes.push(Outcome::Denied(ips.collect()));
                Went::Badly
            }
            None => fail(&target, error, outcomes),
        }
    }

    /// Finds out whose the object is that is where ours should be.
    async fn find(&self, target: &Target, outcomes: &mut Vec<Outcome>) -> Went {
        let key = &target.0;
        outcomes.push(match ask(self.resources.beside(key).get_opt(&key.name)).await {
            Ok(Some(object)) => found(key, object),
            Ok(None) => Outcome::Gone(key.clone()),
            Err(error) => return fail(target, &error, outcomes),
        });
        Went::Badly
    }

    /// Looks at an object that is not as it was thought to be.
    async fn look(&self, target: &Target, outcomes: &mut Vec<Outcome>) -> Went {
        let key = &target.0;
        match ask(self.resources.beside(key).get_opt(&key.name)).await {
            Ok(None) => outcomes.push(Outcome::Gone(key.clone())),
            Ok(Some(object)) => {
                outcomes.extend(reduce(key.kind, object).map(|found| Outcome::Seen(Box::new(found))))
            }
            Err(error) => return fail(target, &error, outcomes),
        }
        outcomes.push(Outcome::Conflict);
        Went::Badly
    }

    async fn delete(&self, key: ObjectKey, this: Preconditions, outcomes: &mut Vec<Outcome>) -> Went {
        let params = DeleteParams { preconditions: Some(this), ..DeleteParams::background() };
        match ask(self.resources.beside(&key).delete(&key.name, &params)).await {
            Ok(_) => {
                outcomes.push(Outcome::Gone(key));
                Went::Well
            }
            Err(error) if error.status().is_some_and(Status::is_not_found) => {
                outcomes.push(Outcome::Gone(key));
                Went::Well
            }
            Err(error) if error.status().is_some_and(Status::is_conflict) => {
                self.look(&(key, Part::Main), outcomes).await
            }
            Err(error) => fail(&(key, Part::Main), &error, outcomes),
        }
    }
}

/// How an object, if it is there, is otherwise than it is to be.
pub(super) fn compared(apply: &Apply, object: Option<Object>) -> Vec<Outcome> {
    let target = apply.target();
    let Some(object) = object else {
        let altered = Altered::removed(&target);
        return vec![Outcome::Gone(apply.key.clone()), Outcome::Compared(target, Some(altered))];
    };
    let difference = difference(apply.key.kind, apply.part, &apply.body, &object);
    let Some((key, service, mut seen)) = reduce(apply.key.kind, object) else { return Vec::new() };
    if difference.is_none() {
        seen.answered(apply.part, apply.digest);
    }
    let altered = difference.map(|how| Altered::afterwards(&target, seen.others(apply.part), how));
    vec![Outcome::Seen(Box::new((key, service, seen))), Outcome::Compared(target, altered)]
}

/// Takes in what became of what was written.
pub(super) fn answered(apply: &Apply, object: Object, outcomes: &mut Vec<Outcome>) -> Went {
    let difference = difference(apply.key.kind, apply.part, &apply.body, &object);
    let Some((key, service, mut seen)) = reduce(apply.key.kind, object) else { return Went::Well };
    let difference = difference.filter(|_| !seen.is(apply.part, apply.digest));
    if difference.is_none() {
        // Whatever the API server made of it, it comes to the same.
        seen.answered(apply.part, apply.digest);
    }
    outcomes.push(Outcome::Seen(Box::new((key, service, seen))));
    let Some(difference) = difference else { return Went::Well };
    let altered = Altered::when_stored(&apply.target(), difference);
    outcomes.push(Outcome::Altered(apply.target(), apply.content, altered));
    Went::Otherwise
}

/// An object where one was to be made: it is ours, or others' (then who wrote it).
fn found(key: &ObjectKey, object: Object) -> Outcome {
    let entries = object.metadata.managed_fields.iter().flatten();
    let writers: Vec<String> = entries.filter_map(|e| e.manager.clone()).collect();
    match reduce(key.kind, object) {
        // The plan knows what to do about a ServiceImport of others.
        Some(found) if key.kind == Kind::Import || !matches!(found.2.owner, Owner::Foreign(_)) => {
            Outcome::Seen(Box::new(found))
        }
        _ => Outcome::Foreign(key.clone(), writers),
    }
}

/// Whether an apply would have to take fields from other managers.
fn is_about_fields(status: &Status) -> bool {
    status.details.iter().flat_map(|d| &d.causes).any(|c| c.reason == "FieldManagerConflict")
}

/// Whether an invalid Service is invalid for its addresses.
fn about_addresses(status: &Status) -> bool {
    status.details.iter().flat_map(|d| &d.causes).any(|c| c.field.starts_with("spec.clusterIP"))
}

/// Whether the API server can not tell yet which addresses are free: it has only begun. It says so of the addresses.
fn is_unready(status: &Status) -> bool {
    status.message.contains("allocator not ready")
}

/// Takes in why a step was not taken.
fn fail(target: &Target, error: &RequestError, outcomes: &mut Vec<Outcome>) -> Went {
    let wait = error.status().and_then(|s| s.details.as_ref()).map_or(0, |d| d.retry_after_seconds);
    let (wait, said) = (Duration::from_secs(wait.into()), error.to_string());
    let went = went(error.status());
    let reason = error.reason();
    outcomes.push(match error.status().is_some_and(is_refusal) {
        true => Outcome::Refused { target: target.clone(), error: said, reason, wait },
        false => Outcome::Failed { key: target.0.clone(), error: said, reason, wait },
    });
    went
}

/// What an answer means for the other steps.
fn went(answer: Option<&Status>) -> Went {
    match answer {
        Some(status) if is_refusal(status) || status.code == 409 => Went::Badly,
        _ => Went::Nowhere,
    }
}

/// Whether this very step is refused, by a rule, a quota or a webhook, and not all of them for now.
pub(super) fn is_refusal(status: &Status) -> bool {
    match status.code {
        408 | 409 | 429 => false,
        400..500 => !is_unready(status),
        // An older API server than the one that was asked what it declares.
        500 => status.message.contains("webhook") || status.message.contains("not declared in schema"),
        _ => false,
    }
}

#[cfg(test)]
mod tests;
