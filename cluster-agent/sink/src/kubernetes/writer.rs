//! Executes one service's effects in order, and returns their outcomes.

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

/// An outcome of one effect.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The current state of an object.
    Seen(Box<Found>),
    /// An object no longer exists.
    Gone(ObjectKey),
    /// An unmanaged object has the key of a desired one.
    Foreign(ObjectKey, Vec<String>),
    /// The API server does not reassign these addresses, at least for now.
    Denied(Vec<IpAddr>),
    /// The object changed meanwhile. The preceding outcome has its current state.
    Conflict,
    /// This replica may no longer write.
    Lost,
    /// The apply or delete succeeded.
    Took(Target, Option<Digest>),
    /// The apply succeeded, but the API server stored something else.
    Altered(Target, Digest, Altered),
    /// How a contested object differs; `None` if it no longer does.
    Compared(Target, Option<Altered>),
    /// The API server rejects this effect until something changes. The other effects ran.
    Refused {
        /// The rejected target.
        target: Target,
        /// The error message.
        error: String,
        /// The reason as a metric label.
        reason: &'static str,
        /// The API server's retry-after delay.
        wait: Duration,
    },
    /// The request failed. The remaining effects may not have run.
    Failed {
        /// The object of the request.
        key: ObjectKey,
        /// The error message.
        error: String,
        /// The reason as a metric label.
        reason: &'static str,
        /// The API server's retry-after delay.
        wait: Duration,
    },
}

/// The outcomes of one service's effects.
#[derive(Debug)]
pub(super) struct Done {
    pub(super) service: ServiceKey,
    pub(super) outcomes: Vec<Outcome>,
}

/// How execution continues after an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Went {
    /// The effect succeeded.
    Well,
    /// The effect ran, but the stored object differs.
    Otherwise,
    /// The effect failed. Independent effects continue.
    Badly,
    /// No write can succeed now. Skip the remaining effects.
    Nowhere,
}

/// Executes effects against the API server.
#[derive(Clone)]
pub(super) struct Writer {
    pub(super) resources: Resources,
    pub(super) teller: Teller,
    pub(super) leadership: Leadership,
}

impl Writer {
    /// Executes the effects in order. A rejected one skips only its dependents. If the API server does not answer or
    /// throttles, the rest is skipped.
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

    /// Claims the exclusive fields that other managers share. Returns the new resource version.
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

    /// Compares a contested object with its desired content.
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
            // The object exists. A managed one is updated next time; an unmanaged one stays.
            let went = self.find(&target, outcomes).await;
            if let Some(Outcome::Gone(_)) = outcomes.last() {
                // It does not exist, so the conflict has another cause, such as a concurrent quota update.
                outcomes.push(Outcome::Conflict);
            }
            return went;
        }
        if apply.over.is_some() && !is_about_fields(status) && (status.is_conflict() || status.is_not_found())
        {
            // The watch is behind, so read the object directly.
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

    /// Finds out who owns the object that has a desired key.
    async fn find(&self, target: &Target, outcomes: &mut Vec<Outcome>) -> Went {
        let key = &target.0;
        outcomes.push(match ask(self.resources.beside(key).get_opt(&key.name)).await {
            Ok(Some(object)) => found(key, object),
            Ok(None) => Outcome::Gone(key.clone()),
            Err(error) => return fail(target, &error, outcomes),
        });
        Went::Badly
    }

    /// Rereads an object whose cached state is stale.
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

/// The outcomes of comparing an object, if it exists, with its desired content.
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

/// Processes the response to an apply.
pub(super) fn answered(apply: &Apply, object: Object, outcomes: &mut Vec<Outcome>) -> Went {
    let difference = difference(apply.key.kind, apply.part, &apply.body, &object);
    let Some((key, service, mut seen)) = reduce(apply.key.kind, object) else { return Went::Well };
    let difference = difference.filter(|_| !seen.is(apply.part, apply.digest));
    if difference.is_none() {
        // The stored form is equivalent, however the API server normalized it.
        seen.answered(apply.part, apply.digest);
    }
    outcomes.push(Outcome::Seen(Box::new((key, service, seen))));
    let Some(difference) = difference else { return Went::Well };
    let altered = Altered::when_stored(&apply.target(), difference);
    outcomes.push(Outcome::Altered(apply.target(), apply.content, altered));
    Went::Otherwise
}

/// Classifies an object that exists where one was to be created: managed, or foreign with its field managers.
fn found(key: &ObjectKey, object: Object) -> Outcome {
    let entries = object.metadata.managed_fields.iter().flatten();
    let writers: Vec<String> = entries.filter_map(|e| e.manager.clone()).collect();
    match reduce(key.kind, object) {
        // The planner handles a foreign ServiceImport itself.
        Some(found) if key.kind == Kind::Import || !matches!(found.2.owner, Owner::Foreign(_)) => {
            Outcome::Seen(Box::new(found))
        }
        _ => Outcome::Foreign(key.clone(), writers),
    }
}

/// Whether an apply failed with a field manager conflict.
fn is_about_fields(status: &Status) -> bool {
    status.details.iter().flat_map(|d| &d.causes).any(|c| c.reason == "FieldManagerConflict")
}

/// Whether a Service was rejected because of its cluster IPs.
fn about_addresses(status: &Status) -> bool {
    status.details.iter().flat_map(|d| &d.causes).any(|c| c.field.starts_with("spec.clusterIP"))
}

/// Whether the API server's IP allocator is still starting. It reports this as an address error.
fn is_unready(status: &Status) -> bool {
    status.message.contains("allocator not ready")
}

/// Records why an effect failed.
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

/// How an error response affects the remaining effects.
fn went(answer: Option<&Status>) -> Went {
    match answer {
        Some(status) if is_refusal(status) || status.code == 409 => Went::Badly,
        _ => Went::Nowhere,
    }
}

/// Whether a rule, a quota or a webhook rejects this specific request, as opposed to a temporary failure of all requests.
pub(super) fn is_refusal(status: &Status) -> bool {
    match status.code {
        408 | 409 | 429 => false,
        400..500 => !is_unready(status),
        // A failing webhook, or an API server that is older than the one whose schema was read.
        500 => status.message.contains("webhook") || status.message.contains("not declared in schema"),
        _ => false,
    }
}

#[cfg(test)]
mod tests;
