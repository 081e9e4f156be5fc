//! Reconciles Admissions: objects in the servers' namespace that let clusters join with tokens of their own issuers.
//!
//! Invariant: deleting an Admission ends only the permission to join; only `removed: true` removes a cluster. Clusters that
//! `sealane cluster add` admitted without an Admission object are left alone. The decision is a pure function of the object
//! and the servers' state.

mod decide;

use crate::install::cluster_add::DEFAULT_SUBJECT;
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result};
use decide::{
    AdmissionAction, AdmissionObject, AdmissionSpec, REASON_REMOVED, REASON_RETURNED, decide, pruned_field,
};
use kube::api::{ApiResource, GroupVersionKind, ListParams, Patch, PatchParams};
use kube::{Api, Client};
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_model::desired::{Condition, ConditionDraft};
use sealane_agent_model::index::FieldError;
use sealane_agent_model::index::last_applied::{applied_spec, spec_with_nulls};
use sealane_api::{Added, Clusters};
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::exit::CommandFailure;
use sealane_client::rest::StatusClient;
use sealane_core::name::{ClusterName, Namespace};
use sealane_proto::federation::v1::add_cluster_request::{Discovery, GivenKeys, Issuer};
use sealane_proto::federation::v1::{AddClusterRequest, EndAdmissionRequest, RemoveClusterRequest};
use sealane_trust::bundle::RootHash;
use sealane_trust::clock;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The delay before an unchanged Admission that the servers refused is retried. The cause of the refusal may have gone away.
const REFUSAL_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The reconciler's state: the Kubernetes API client for Admission objects, and the Admissions that the servers recently
/// refused.
pub(super) struct AdmissionReconciler {
    objects: Api<LenientObject>,
    refused: BTreeMap<String, CachedRefusal>,
}

/// A cached refusal: the servers rejected this `metadata.generation` of an Admission object.
struct CachedRefusal {
    generation: Option<i64>,
    why: String,
    at: Instant,
}

impl AdmissionReconciler {
    pub(super) fn new(client: Client, namespace: &Namespace) -> Self {
        let kind = GroupVersionKind::gvk("sealane.dev", "v1alpha1", "Admission");
        let resource = ApiResource::from_gvk_with_plural(&kind, "admissions");
        let objects = Api::namespaced_with(client, namespace.as_str(), &resource);
        AdmissionReconciler { objects, refused: BTreeMap::new() }
    }

    /// Applies all Admission objects (permissions for clusters to join) to the servers, and updates each object's status.
    /// `version` is the federation's active raft command format version.
    pub(super) async fn reconcile(&mut self, context: &AdminContext, version: u32) -> Result<()> {
        let Some(all) = self.list().await? else { return Ok(()) };
        let all: Vec<AdmissionObject> =
            all.into_iter().map(|admission| admission.without_foreign_status(context.federation())).collect();
        let client = StatusClient::new(context.clone()).consistent(true);
        let mut clusters = client.clusters().await?;
        let mut changed = false;
        self.refused.retain(|name, _| all.iter().any(|admission| admission.name == *name));
        for admission in &all {
            changed |= self.apply((context, version), admission, &clusters).await?;
        }
        for gone in clusters.added.iter().filter(|a| a.declared && !all.iter().any(|w| w.name == a.name)) {
            end_admission(context, &gone.name).await?;
        }
        if changed {
            clusters = client.clusters().await?;
        }
        let servers = client.servers().await?.servers;
        let servers: Vec<String> = servers.into_iter().filter_map(|server| server.address).collect();
        for admission in &all {
            self.update_status(context, admission, &clusters, &servers).await?;
        }
        Ok(())
    }

    /// Lists the Admission objects (permissions for clusters to join). Returns `None` if their CRD is missing, so that the
    /// caller does not treat them all as deleted.
    async fn list(&self) -> Result<Option<Vec<AdmissionObject>>> {
        let listed = match with_api_timeout(self.objects.list(&ListParams::default())).await? {
            Err(kube::Error::Api(status)) if status.code == 404 => return Ok(None),
            listed => listed.context("cannot list the Admissions")?,
        };
        Ok(Some(listed.items.into_iter().filter_map(parse_admission).collect()))
    }

    /// Applies one Admission to the servers, and returns whether anything changed.
    async fn apply(
        &mut self,
        (context, version): (&AdminContext, u32),
        admission: &AdmissionObject,
        clusters: &Clusters,
    ) -> Result<bool> {
        let (added, is_member) = find(clusters, &admission.name);
        let step = decide(admission, added, is_member, epoch(clusters));
        if step == AdmissionAction::Keep {
            self.refused.remove(&admission.name);
            return Ok(false);
        }
        let cached = self.refused.get(&admission.name);
        let is_known =
            |r: &CachedRefusal| r.generation == admission.generation && r.at.elapsed() < REFUSAL_RETRY_DELAY;
        if cached.is_some_and(is_known) {
            return Ok(false);
        }
        let done = match step {
            AdmissionAction::Remove => remove(context, &admission.name).await,
            _ => match admission.spec.check(version) {
                Ok(()) => add(context, &admission.name, &admission.spec).await,
                Err(refusal) => Err(refusal.into()),
            },
        };
        self.refused.remove(&admission.name);
        match done {
            Ok(()) => Ok(true),
            Err(error) => match error.downcast_ref::<CommandFailure>() {
                Some(CommandFailure::Refused(why) | CommandFailure::NotFound(why)) => {
                    let refused = CachedRefusal {
                        generation: admission.generation,
                        why: why.clone(),
                        at: Instant::now(),
                    };
                    self.refused.insert(admission.name.clone(), refused);
                    Ok(false)
                }
                _ => Err(error),
            },
        }
    }

    /// Writes the object's status, if it differs.
    async fn update_status(
        &self,
        context: &AdminContext,
        admission: &AdmissionObject,
        clusters: &Clusters,
        servers: &[String],
    ) -> Result<()> {
        let refused = self.refused.get(&admission.name).map(|refused| refused.why.as_str());
        let (added, _) = find(clusters, &admission.name);
        let draft = accepted_condition(admission, refused, added.is_some(), epoch(clusters));
        let condition = draft.stamp(&admission.conditions, admission.generation, clock::now());
        let root = context.roots().first().map(|root| RootHash::of(root).to_string());
        let status = json!({
            "federation": context.federation(),
            "root": root,
            "servers": servers,
            "trustDomain": added.map(|added| &added.trust_domain),
            "epoch": epoch(clusters),
            "conditions": [condition],
        });
        if status_matches(&admission.status, &status) {
            return Ok(());
        }
        let patch = Patch::Merge(json!({ "status": status }));
        let parameters = PatchParams::default();
        match with_api_timeout(self.objects.patch_status(&admission.name, &parameters, &patch)).await? {
            // Ignore a 404: the Admission object was deleted in the meantime.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            patched => {
                patched.with_context(|| {
                    format!("cannot write the status of the Admission {}", admission.name)
                })?;
                Ok(())
            }
        }
    }
}

/// Parses an Admission. One with an invalid spec still counts as present, but is not applied.
fn parse_admission(object: LenientObject) -> Option<AdmissionObject> {
    let mut stored = object.data["spec"].clone();
    // Drop `spec.subject` if it equals the default. When a user writes `subject: null`, kubectl drops the field and the API
    // server fills in the default, which would hide the `null` from validation.
    if let Some(fields) = stored.as_object_mut() {
        fields.retain(|name, value| name != "subject" || *value != DEFAULT_SUBJECT);
    }
    let pruned = pruned_field(&applied_spec(&object.metadata), &stored);
    let mut spec = AdmissionSpec::parse(&spec_with_nulls(&object.metadata, stored));
    spec.mistake = spec.mistake.take().or(pruned);
    let name = object.metadata.name?;
    let status = object.data["status"].clone();
    let conditions: Vec<Condition> = serde_json::from_value(status["conditions"].clone()).unwrap_or_default();
    Some(AdmissionObject { name, generation: object.metadata.generation, spec, conditions, status })
}

/// The first error of an Admission that shows without the servers.
pub(crate) fn admission_error(object: &Value) -> Option<FieldError> {
    if let Err(error) = ClusterName::parse(object["metadata"]["name"].as_str().unwrap_or_default()) {
        return Some(FieldError::new("metadata.name", error));
    }
    let spec = AdmissionSpec::parse(&object["spec"]);
    let is_complete = spec.issuer.is_some() || spec.jwks.is_some() || spec.removed;
    let missing = (!is_complete).then(|| "needs an issuer, or its keys as jwks".to_owned());
    spec.mistake.or(missing).map(|reason| FieldError::new("spec", reason))
}

/// The cluster's admission (its permission to join) as the servers store it, if any, and whether the cluster is a federation
/// member.
fn find<'a>(clusters: &'a Clusters, name: &str) -> (Option<&'a Added>, bool) {
    let is_member = clusters.clusters.iter().any(|cluster| cluster.name == name);
    (clusters.added.iter().find(|added| added.name == name), is_member)
}

/// The epoch: the GENERATION part of the servers' `GENERATION.INDEX` revision. It changes when the servers are restored from
/// a backup.
fn epoch(clusters: &Clusters) -> &str {
    let revision = clusters.freshness.revision.as_str();
    revision.split_once('.').map_or(revision, |(generation, _)| generation)
}

/// Whether an Admission's status has all expected field values. A field that is expected to be null may be missing.
fn status_matches(status: &Value, expected: &Value) -> bool {
    let mut fields = expected.as_object().into_iter().flatten();
    fields.all(|(name, value)| status[name.as_str()] == *value)
}

fn accepted_condition(
    admission: &AdmissionObject,
    refused: Option<&str>,
    is_added: bool,
    epoch: &str,
) -> ConditionDraft {
    let name = &admission.name;
    match refused {
        Some(why) => ConditionDraft::new("Accepted", "False", "Refused", why.to_owned()),
        None if admission.spec.removed => {
            let message = format!("cluster {name} is not in the federation, and cannot join");
            ConditionDraft::new("Accepted", "False", REASON_REMOVED, message)
        }
        None if !is_added => {
            let message = format!(
                "cluster {name} was removed with `sealane cluster remove`. To let it join again, delete \
                 and recreate this object"
            );
            ConditionDraft::new("Accepted", "False", REASON_REMOVED, message)
        }
        None if admission.returned_from_backup(epoch) => {
            let message = format!(
                "cluster {name} was removed, but the servers were restored from a backup that still has \
                 it. Remove it again: `sealane cluster remove {name}`. To keep it, delete and recreate \
                 this object"
            );
            ConditionDraft::new("Accepted", "False", REASON_RETURNED, message)
        }
        None => {
            let message = format!("cluster {name} may join with tokens of its issuer");
            ConditionDraft::new("Accepted", "True", "Accepted", message)
        }
    }
}

async fn add(context: &AdminContext, name: &str, spec: &AdmissionSpec) -> Result<()> {
    let url = spec.issuer.clone().unwrap_or_default();
    let issuer = match &spec.jwks {
        Some(jwks) => Issuer::Keys(GivenKeys { name: url, jwks: jwks.clone().into_bytes() }),
        None => Issuer::Discovery(Discovery { url, authorities: Vec::new() }),
    };
    let request = AddClusterRequest {
        key: admin::idempotency_key()?,
        name: name.to_owned(),
        trust_domain: String::new(),
        exports: spec.exports.clone(),
        imports: spec.imports.clone(),
        identities: spec.identities.clone(),
        drained: spec.drained,
        subject: spec.subject().to_owned(),
        issuer: Some(issuer),
        declared: true,
    };
    let mut client = admin::connect(context)?;
    admin::write(context, async || client.add_cluster(request.clone()).await.map(drop)).await?;
    tracing::info!(cluster = name, "admitted a cluster, as specified by its Admission");
    Ok(())
}

async fn remove(context: &AdminContext, name: &str) -> Result<()> {
    let request = RemoveClusterRequest { key: admin::idempotency_key()?, name: name.to_owned() };
    let mut client = admin::connect(context)?;
    admin::write(context, async || client.remove_cluster(request.clone()).await.map(drop)).await?;
    tracing::info!(cluster = name, "removed a cluster, as specified by its Admission");
    Ok(())
}

async fn end_admission(context: &AdminContext, name: &str) -> Result<()> {
    let request = EndAdmissionRequest { key: admin::idempotency_key()?, name: name.to_owned() };
    let mut client = admin::connect(context)?;
    admin::write(context, async || client.end_admission(request.clone()).await.map(drop)).await?;
    tracing::info!(
        cluster = name,
        "revoked a cluster's permission to join, because its Admission was deleted"
    );
    Ok(())
}
