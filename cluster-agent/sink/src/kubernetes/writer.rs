//! Executes one service's effects in order, and returns their outcomes.

use super::api::{CREATE_ONLY_VERSION, SinkApiResources, SinkRequestError, with_write_timeout};
use super::cache::object::{ObjectKey, ObjectOwnership, ObjectPart, OwnedFieldsDigest, SinkKind};
use super::cache::owned_fields::exclusive_fields;
use super::cache::reflector::{self, ObservedEntry, reduce};
use super::effect::{ApplyRequest, SinkEffect, WriteTarget};
use super::events::SinkEventRecorder;
use super::messages::diff::difference;
use super::messages::mutation::DriftReport;
use super::objects::adopted::release_patch;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions};
use kube::core::Status;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_k8s::ownership::is_adopted;
use sealane_core::labels::MANAGER_NAME;
use sealane_core::name::ServiceKey;
use serde_json::json;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

/// An outcome of one effect (API server action).
#[derive(Debug)]
pub(super) enum EffectOutcome {
    /// The current state of an object.
    Observed(Box<ObservedEntry>),
    /// An object no longer exists, or was released to a user.
    Deleted(ObjectKey),
    /// An unmanaged object has the key of a desired one.
    Unmanaged(ObjectKey, Vec<String>),
    /// The API server refuses to give a derived Service its previous addresses, at least for now.
    AddressDenied(Vec<IpAddr>),
    /// The write conflicted: the object changed after the agent last observed it. The preceding `EffectOutcome` has the
    /// object's current state.
    Conflict,
    /// This replica may no longer write.
    LostLeadership,
    /// The apply or delete succeeded.
    Written(WriteTarget, Option<OwnedFieldsDigest>),
    /// The apply succeeded, but the API server stored something else.
    Altered(WriteTarget, OwnedFieldsDigest, DriftReport),
    /// How an object that another writer keeps changing differs from the desired state; `None` if it no longer does.
    Compared(WriteTarget, Option<DriftReport>),
    /// The API server rejects this effect until something changes. The other effects ran.
    Refused {
        /// The object or status whose write was rejected.
        target: WriteTarget,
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
pub(super) struct ReconcileResult {
    pub(super) service: ServiceKey,
    pub(super) outcomes: Vec<EffectOutcome>,
}

/// Whether a service's remaining API server actions run after one action has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EffectFlow {
    /// The effect succeeded.
    Done,
    /// The write succeeded, but the API server stored a mutated object.
    Mutated,
    /// The effect failed. Independent effects continue.
    Failed,
    /// No write can succeed now. Skip the remaining effects.
    Abort,
}

/// Executes effects against the API server.
#[derive(Clone)]
pub(super) struct SinkEffectExecutor {
    pub(super) resources: SinkApiResources,
    pub(super) recorder: SinkEventRecorder,
    pub(super) leadership: Leadership,
}

impl SinkEffectExecutor {
    /// Executes the effects in order. A rejected one skips only its dependents. If the API server does not answer or
    /// throttles, the rest is skipped.
    pub(super) async fn execute(self, service: ServiceKey, effects: Vec<SinkEffect>) -> ReconcileResult {
        let mut outcomes = Vec::new();
        let mut unwritten = BTreeSet::new();
        for effect in effects {
            if effect.waits_for(&unwritten) {
                continue;
            }
            if !self.leadership.may_write() {
                outcomes.push(EffectOutcome::LostLeadership);
                break;
            }
            let (target, content) = (effect.target(), effect.content());
            let flow = match effect {
                SinkEffect::Apply(apply) => self.apply(apply, &mut outcomes).await,
                SinkEffect::Delete { key, uid, version, .. } => {
                    let preconditions = Preconditions { uid: Some(uid), resource_version: Some(version) };
                    self.delete(key, preconditions, &mut outcomes).await
                }
                SinkEffect::Release(key) => self.release(key, &mut outcomes).await,
                SinkEffect::CheckUnmanaged(key) => {
                    self.check_owner(&(key, ObjectPart::Main), &mut outcomes).await
                }
                SinkEffect::Compare(apply) => self.compare(&apply, &mut outcomes).await,
                SinkEffect::RecordEvent(note) => {
                    self.recorder.record(&note).await;
                    EffectFlow::Done
                }
            };
            match flow {
                EffectFlow::Done => {
                    outcomes.extend(target.map(|target| EffectOutcome::Written(target, content)))
                }
                EffectFlow::Mutated => {}
                EffectFlow::Failed => unwritten.extend(target),
                EffectFlow::Abort => break,
            }
        }
        ReconcileResult { service, outcomes }
    }

    async fn apply(&self, mut apply: ApplyRequest, outcomes: &mut Vec<EffectOutcome>) -> EffectFlow {
        if apply.claims_fields {
            match self.claim(&apply, outcomes).await {
                Ok(version) => apply.resource_version = Some(version),
                Err(flow) => return flow,
            }
        }
        let api = self.resources.namespaced(&apply.key);
        let params = PatchParams { force: apply.force, ..PatchParams::apply(MANAGER_NAME) };
        let mut body = apply.body.clone();
        body["metadata"]["resourceVersion"] =
            json!(apply.resource_version.as_deref().unwrap_or(CREATE_ONLY_VERSION));
        let patch = Patch::Apply(&body);
        let answer = match apply.part {
            ObjectPart::Main => with_write_timeout(api.patch(&apply.key.name, &params, &patch)).await,
            ObjectPart::Status => {
                with_write_timeout(api.patch_status(&apply.key.name, &params, &patch)).await
            }
        };
        match answer {
            Ok(object) => handle_apply_response(&apply, object, outcomes),
            Err(error) => self.handle_apply_error(&apply, &error, outcomes).await,
        }
    }

    /// Makes the agent the sole field manager of the fields that it must own exclusively. Returns the object's new resource
    /// version.
    async fn claim(
        &self,
        apply: &ApplyRequest,
        outcomes: &mut Vec<EffectOutcome>,
    ) -> Result<String, EffectFlow> {
        let (target, api) = (apply.target(), self.resources.namespaced(&apply.key));
        let object = match with_write_timeout(api.get_opt(&apply.key.name)).await {
            Ok(Some(object)) if object.metadata.resource_version == apply.resource_version => object,
            Ok(_) => return Err(self.refresh(&target, outcomes).await),
            Err(error) => return Err(fail(&target, &error, outcomes)),
        };
        let entries = object.metadata.managed_fields.clone().unwrap_or_default();
        let claimed = exclusive_fields(apply.key.kind, apply.part)
            .and_then(|whole| whole.claim(&reflector::to_json(object), &entries, apply.part));
        let Some(claimed) = claimed else { return Ok(apply.resource_version.clone().unwrap_or_default()) };
        let patch =
            json!({ "metadata": { "resourceVersion": apply.resource_version, "managedFields": claimed } });
        let params = PatchParams { field_manager: Some(MANAGER_NAME.to_owned()), ..PatchParams::default() };
        match with_write_timeout(api.patch(&apply.key.name, &params, &Patch::Merge(&patch))).await {
            Ok(object) => Ok(object.metadata.resource_version.unwrap_or_default()),
            Err(error) if error.status().is_some_and(|s| s.is_conflict() || s.is_not_found()) => {
                Err(self.refresh(&target, outcomes).await)
            }
            Err(error) => Err(fail(&target, &error, outcomes)),
        }
    }

    /// Reads an object that another writer keeps changing, and compares it with its desired content.
    async fn compare(&self, apply: &ApplyRequest, outcomes: &mut Vec<EffectOutcome>) -> EffectFlow {
        match with_write_timeout(self.resources.namespaced(&apply.key).get_opt(&apply.key.name)).await {
            Ok(found) => outcomes.extend(compared(apply, found)),
            Err(error) => return fail(&apply.target(), &error, outcomes),
        }
        EffectFlow::Done
    }

    async fn handle_apply_error(
        &self,
        apply: &ApplyRequest,
        error: &SinkRequestError,
        outcomes: &mut Vec<EffectOutcome>,
    ) -> EffectFlow {
        let target = (apply.key.clone(), apply.part);
        let Some(status) = error.status() else { return fail(&target, error, outcomes) };
        if apply.resource_version.is_none() && status.code == 409 {
            // The object to create already exists. A managed one is updated in the next reconcile; an unmanaged one stays.
            let flow = self.check_owner(&target, outcomes).await;
            if let Some(EffectOutcome::Deleted(_)) = outcomes.last() {
                // The object does not exist, so the conflict has another cause, such as a concurrent quota update.
                outcomes.push(EffectOutcome::Conflict);
            }
            return flow;
        }
        if apply.resource_version.is_some()
            && !is_field_conflict(status)
            && (status.is_conflict() || status.is_not_found())
        {
            // The agent's watch cache is stale, so read the object directly from the API server.
            return self.refresh(&target, outcomes).await;
        }
        let pinned = apply.body["spec"]["clusterIPs"].as_array();
        let denied = status.code == 422 && is_address_error(status) && !is_allocator_not_ready(status);
        let pinned = pinned.filter(|_| apply.resource_version.is_none() && denied);
        match pinned {
            Some(ips) => {
                let ips = ips.iter().filter_map(|ip| ip.as_str()?.parse().ok());
                outcomes.push(EffectOutcome::AddressDenied(ips.collect()));
                EffectFlow::Failed
            }
            None => fail(&target, error, outcomes),
        }
    }

    /// Reads an existing object that has the name of a desired one, to find out whether the agent manages it.
    async fn check_owner(&self, target: &WriteTarget, outcomes: &mut Vec<EffectOutcome>) -> EffectFlow {
        let key = &target.0;
        outcomes.push(match with_write_timeout(self.resources.namespaced(key).get_opt(&key.name)).await {
            Ok(Some(object)) => classify_existing(key, object),
            Ok(None) => EffectOutcome::Deleted(key.clone()),
            Err(error) => return fail(target, &error, outcomes),
        });
        EffectFlow::Failed
    }

    /// Rereads an object whose cached state is stale.
    async fn refresh(&self, target: &WriteTarget, outcomes: &mut Vec<EffectOutcome>) -> EffectFlow {
        let key = &target.0;
        match with_write_timeout(self.resources.namespaced(key).get_opt(&key.name)).await {
            Ok(None) => outcomes.push(EffectOutcome::Deleted(key.clone())),
            Ok(Some(object)) => outcomes
                .extend(reduce(key.kind, object).map(|found| EffectOutcome::Observed(Box::new(found)))),
            Err(error) => return fail(target, &error, outcomes),
        }
        outcomes.push(EffectOutcome::Conflict);
        EffectFlow::Failed
    }

    /// Removes the agent's metadata from an adopted Service. The source then indexes it like any other Service.
    async fn release(&self, key: ObjectKey, outcomes: &mut Vec<EffectOutcome>) -> EffectFlow {
        let (api, target) = (self.resources.namespaced(&key), (key.clone(), ObjectPart::Main));
        let patch = match with_write_timeout(api.get_opt(&key.name)).await {
            Ok(Some(object)) if is_adopted(&object.metadata) => release_patch(&object.metadata),
            Ok(_) => return self.refresh(&target, outcomes).await,
            Err(error) => return fail(&target, &error, outcomes),
        };
        let params = PatchParams { field_manager: Some(MANAGER_NAME.to_owned()), ..PatchParams::default() };
        if let Err(error) = with_write_timeout(api.patch(&key.name, &params, &Patch::Merge(&patch))).await {
            return fail(&target, &error, outcomes);
        }
        tracing::warn!(object = %key, "a user overwrote the Service of a ForeignService: the agent no longer manages it");
        outcomes.push(EffectOutcome::Deleted(key));
        EffectFlow::Done
    }

    async fn delete(
        &self,
        key: ObjectKey,
        preconditions: Preconditions,
        outcomes: &mut Vec<EffectOutcome>,
    ) -> EffectFlow {
        let params = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::background() };
        match with_write_timeout(self.resources.namespaced(&key).delete(&key.name, &params)).await {
            Ok(_) => {
                outcomes.push(EffectOutcome::Deleted(key));
                EffectFlow::Done
            }
            Err(error) if error.status().is_some_and(Status::is_not_found) => {
                outcomes.push(EffectOutcome::Deleted(key));
                EffectFlow::Done
            }
            Err(error) if error.status().is_some_and(Status::is_conflict) => {
                self.refresh(&(key, ObjectPart::Main), outcomes).await
            }
            Err(error) => fail(&(key, ObjectPart::Main), &error, outcomes),
        }
    }
}

/// The outcomes of comparing an object, if it exists, with its desired content.
pub(super) fn compared(apply: &ApplyRequest, object: Option<LenientObject>) -> Vec<EffectOutcome> {
    let target = apply.target();
    let Some(object) = object else {
        let altered = DriftReport::removed(&target);
        return vec![
            EffectOutcome::Deleted(apply.key.clone()),
            EffectOutcome::Compared(target, Some(altered)),
        ];
    };
    let difference = difference(apply.key.kind, apply.part, &apply.body, &object);
    let Some((key, service, mut seen)) = reduce(apply.key.kind, object) else { return Vec::new() };
    if difference.is_none() {
        seen.record_applied(apply.part, apply.digest);
    }
    let altered =
        difference.map(|how| DriftReport::by_other_writers(&target, seen.other_writers(apply.part), how));
    vec![EffectOutcome::Observed(Box::new((key, service, seen))), EffectOutcome::Compared(target, altered)]
}

/// Processes the response to an apply.
pub(super) fn handle_apply_response(
    apply: &ApplyRequest,
    object: LenientObject,
    outcomes: &mut Vec<EffectOutcome>,
) -> EffectFlow {
    let difference = difference(apply.key.kind, apply.part, &apply.body, &object);
    let Some((key, service, mut seen)) = reduce(apply.key.kind, object) else { return EffectFlow::Done };
    let difference = difference.filter(|_| !seen.matches(apply.part, apply.digest));
    if difference.is_none() {
        // The stored object is equivalent to the applied one, even if the API server normalized it. Record it as applied.
        seen.record_applied(apply.part, apply.digest);
    }
    outcomes.push(EffectOutcome::Observed(Box::new((key, service, seen))));
    let Some(difference) = difference else { return EffectFlow::Done };
    let altered = DriftReport::by_admission(&apply.target(), difference);
    outcomes.push(EffectOutcome::Altered(apply.target(), apply.content, altered));
    EffectFlow::Mutated
}

/// Classifies an object that already existed when the agent tried to create it: managed by the agent, or foreign, with its
/// field managers.
fn classify_existing(key: &ObjectKey, object: LenientObject) -> EffectOutcome {
    let entries = object.metadata.managed_fields.iter().flatten();
    let writers: Vec<String> = entries.filter_map(|e| e.manager.clone()).collect();
    match reduce(key.kind, object) {
        // Return an unmanaged ServiceImport as an observed object, like a managed one: the planner handles that conflict
        // itself.
        Some(found)
            if key.kind == SinkKind::Import || !matches!(found.2.owner, ObjectOwnership::Unmanaged(_)) =>
        {
            EffectOutcome::Observed(Box::new(found))
        }
        _ => EffectOutcome::Unmanaged(key.clone(), writers),
    }
}

/// Whether an apply failed with a field manager conflict.
fn is_field_conflict(status: &Status) -> bool {
    status.details.iter().flat_map(|d| &d.causes).any(|c| c.reason == "FieldManagerConflict")
}

/// Whether a Service was rejected because of its cluster IPs.
fn is_address_error(status: &Status) -> bool {
    status.details.iter().flat_map(|d| &d.causes).any(|c| c.field.starts_with("spec.clusterIP"))
}

/// Whether the API server's IP allocator is still starting. It reports this as an address error.
fn is_allocator_not_ready(status: &Status) -> bool {
    status.message.contains("allocator not ready")
}

/// Records why an effect failed.
fn fail(target: &WriteTarget, error: &SinkRequestError, outcomes: &mut Vec<EffectOutcome>) -> EffectFlow {
    let wait = error.status().and_then(|s| s.details.as_ref()).map_or(0, |d| d.retry_after_seconds);
    let (wait, error_text) = (Duration::from_secs(wait.into()), error.to_string());
    let flow = flow_after(error.status());
    let reason = error.reason();
    outcomes.push(match error.status().is_some_and(is_refusal) {
        true => EffectOutcome::Refused { target: target.clone(), error: error_text, reason, wait },
        false => EffectOutcome::Failed { key: target.0.clone(), error: error_text, reason, wait },
    });
    flow
}

/// How an error response affects the remaining effects.
fn flow_after(answer: Option<&Status>) -> EffectFlow {
    match answer {
        Some(status) if is_refusal(status) || status.code == 409 => EffectFlow::Failed,
        _ => EffectFlow::Abort,
    }
}

/// Whether a rule, a quota or a webhook rejects this specific request, as opposed to a temporary failure of all requests.
pub(super) fn is_refusal(status: &Status) -> bool {
    match status.code {
        408 | 409 | 429 => false,
        400..500 => !is_allocator_not_ready(status),
        // Status 500 counts as a rejection if it comes from a failing webhook, or from an API server that is older than the
        // one whose schema was read.
        500 => status.message.contains("webhook") || status.message.contains("not declared in schema"),
        _ => false,
    }
}

#[cfg(test)]
mod tests;
