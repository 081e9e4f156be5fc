//! Joining with ServiceAccount tokens of the cluster's own issuer, and tracking each member's Kubernetes cluster UID.
//!
//! The receiving server verifies the token against the cluster's admission (the record that allows it to join). This code
//! checks that the admission is still current and that the token is unused. A token is bound to the first public key that
//! uses it, and only that key may retry, so a token copied from the wire or a log is useless.

use super::admin::validate_grant;
use super::capacity;
use super::draft::StateDraft;
use super::{drain, join};
use crate::apply::events::ClusterFact;
use crate::command::{AddCluster, IssuerTokenProof};
use crate::identity::ClusterId;
use crate::model::drain::Drain;
use crate::name::{ClusterName, ClusterUid, ServiceAccount, TrustDomain};
use crate::reply::{ClusterUidMismatch, JoinOutcome, Refusal, RefusalCode, Reply};
use crate::state::{
    Admission, CertificateRecord, Cluster, Hash, MEMBER_OVERHEAD_BYTES, NamespaceGrant, RecordKey, State,
    TOKEN_CLOCK_SKEW_WINDOW_MS, UsedToken,
};
use crate::time::Millis;
use std::sync::Arc;

/// Maximum number of stored admissions.
const MAX_ADMISSIONS: usize = 10_000;
/// Maximum number of used, unexpired ServiceAccount tokens recorded per cluster.
const MAX_USED_TOKENS: usize = 64;

/// Creates or updates a cluster's admission, which allows it to join with its own ServiceAccount tokens.
pub(super) fn add(draft: &mut StateDraft, by: &ServiceAccount, add: &AddCluster) -> Result<Reply, Refusal> {
    if let Some(flaw) = add.issuer.validation_error() {
        return Err(Refusal::new(RefusalCode::Invalid, flaw));
    }
    let existing = draft.state.admissions.get(&add.name).cloned();
    if existing.is_none() && draft.state.admissions.len() >= MAX_ADMISSIONS {
        let rule = format!(
            "the limit of {MAX_ADMISSIONS} added clusters is reached: remove some with `sealane cluster remove`"
        );
        return Err(Refusal::new(RefusalCode::Invalid, rule));
    }
    let member = draft.state.cluster_named(&add.name).cloned();
    let (trust_domain, [exports, imports, identities]) = match &member {
        Some(member) => existing_member_settings(member, add)?,
        None => requested_settings(&draft.state, add)?,
    };
    let was_drained = existing.as_ref().is_some_and(|admission| admission.drained);
    let has_changed = existing.is_some() && add.drained != was_drained;
    if let Some(member) = member.filter(|_| !add.declared || has_changed) {
        if add.drained && member.drain.is_none() {
            drain::start(draft, by, &add.name, &drain::of_admission())?;
        } else if !add.drained && add.declared {
            drain::set(draft, member.id, None);
        }
    }
    put(
        draft,
        Admission {
            cluster: add.name.clone(),
            trust_domain,
            exports,
            imports,
            identities,
            drained: add.drained || (was_drained && !add.declared),
            issuer: add.issuer.clone(),
            subject: add.subject.clone(),
            put: draft.state.meta.revision.index,
            used: existing.as_ref().map(|k| k.used.clone()).unwrap_or_default(),
            last_joined: existing.and_then(|k| k.last_joined),
            declared: add.declared,
        },
    );
    Ok(Reply::Done)
}

/// Returns a member's trust domain and grants, which are immutable after it joins.
fn existing_member_settings(
    member: &Cluster,
    add: &AddCluster,
) -> Result<(TrustDomain, [NamespaceGrant; 3]), Refusal> {
    let differs = add.trust_domain.as_ref().is_some_and(|d| *d != member.trust_domain)
        || add.exports.as_ref().is_some_and(|g| *g != member.exports)
        || add.imports.as_ref().is_some_and(|g| *g != member.imports);
    if differs {
        let rule = format!(
            "cluster {} is already a member, with trust domain {}, exports {} and imports {}. These cannot be changed \
             for a member: leave them out, or first remove the cluster with `sealane cluster remove {}`",
            member.name, member.trust_domain, member.exports, member.imports, member.name
        );
        return Err(Refusal::new(RefusalCode::Exists, rule));
    }
    if add.identities.as_ref().is_some_and(|grant| *grant != member.identities) {
        let Cluster { name, identities, .. } = member;
        let rule = format!(
            "cluster {name} is already a member, with the identity grant {identities}. It cannot be changed for a member: leave \
             it out, or first remove the cluster with `sealane cluster remove {name}`"
        );
        return Err(Refusal::new(RefusalCode::Exists, rule));
    }
    Ok((
        member.trust_domain.clone(),
        [&member.exports, &member.imports, &member.identities].map(Clone::clone),
    ))
}

fn requested_settings(
    state: &State,
    add: &AddCluster,
) -> Result<(TrustDomain, [NamespaceGrant; 3]), Refusal> {
    let trust_domain = match &add.trust_domain {
        Some(stated) => stated.clone(),
        None => TrustDomain::parse(&format!("{}.{}", add.name, state.meta.trust_domain))
            .map_err(|e| Refusal::new(RefusalCode::Invalid, e.to_string()))?,
    };
    join::check_name_available(state, &add.name, &trust_domain)?;
    let conflicts = |other: &&Arc<Admission>| other.trust_domain == trust_domain && other.cluster != add.name;
    if let Some(other) = state.admissions.values().find(conflicts) {
        let rule = format!(
            "the trust domain {trust_domain} is reserved for cluster {}: choose another",
            other.cluster
        );
        return Err(Refusal::new(RefusalCode::Exists, rule));
    }
    let grants = [
        add.exports.clone().unwrap_or_else(NamespaceGrant::exports),
        add.imports.clone().unwrap_or_else(NamespaceGrant::all),
        add.identities.clone().unwrap_or_else(NamespaceGrant::all),
    ];
    grants.iter().try_for_each(validate_grant)?;
    Ok((trust_domain, grants))
}

fn put(draft: &mut StateDraft, admission: Admission) {
    draft.dirty.insert(RecordKey::Admission(admission.cluster.clone()));
    draft.state.admissions.insert(admission.cluster.clone(), Arc::new(admission));
}

/// Removes a cluster's admission. Returns whether it existed.
pub(super) fn remove_admission(draft: &mut StateDraft, name: &ClusterName) -> bool {
    let existed = draft.state.admissions.remove(name).is_some();
    if existed {
        draft.dirty.insert(RecordKey::Admission(name.clone()));
    }
    existed
}

/// Removes an admission that an Admission object declared. Manually added admissions are kept, and the cluster stays a
/// member.
pub(super) fn end_declared_admission(draft: &mut StateDraft, name: &ClusterName) -> Result<Reply, Refusal> {
    if draft.state.admissions.get(name).is_some_and(|admission| admission.declared) {
        remove_admission(draft, name);
        return Ok(Reply::Done);
    }
    Err(Refusal::new(RefusalCode::NotFound, format!("no Admission object allows cluster {name} to join")))
}

/// Refuses a cluster that has an admission: a cluster joins by issuer or by join token, never both.
pub(super) fn check_no_admission(state: &State, name: &ClusterName) -> Result<(), Refusal> {
    if !state.admissions.contains_key(name) {
        return Ok(());
    }
    let rule = format!(
        "cluster {name} needs no join token, because it was added with `sealane cluster add` and joins with tokens of \
         its own issuer. To use a join token instead, first run `sealane cluster remove {name}`"
    );
    Err(Refusal::new(RefusalCode::Exists, rule))
}

/// Joins or rejoins a cluster. An existing member gets a new certificate and is otherwise unchanged.
pub(super) fn join(
    draft: &mut StateDraft,
    proof: &IssuerTokenProof,
    key: Hash,
    not_after: Millis,
) -> Result<Reply, Refusal> {
    let admission = check_admission(draft, proof, &key)?;
    let certificate = CertificateRecord { key, not_after };
    let (id, trust_domain, generation) = match draft.state.cluster_named(&proof.cluster).cloned() {
        Some(member) => {
            check_same_cluster(&member, proof.uid.as_ref())
                .map_err(|other| Refusal::new(RefusalCode::Exists, other.to_string()))?;
            if member.certificate != certificate {
                draft.edit(member.id, None, |cluster| cluster.certificate = certificate);
            }
            (member.id, member.trust_domain.clone(), member.generation)
        }
        None => {
            let Admission { cluster, trust_domain, exports, imports, identities, .. } = &*admission;
            join::check_name_available(&draft.state, cluster, trust_domain)?;
            capacity::check_capacity(&draft.state, MEMBER_OVERHEAD_BYTES)?;
            let (id, generation) =
                join::add_cluster(draft, cluster, trust_domain, [exports, imports, identities], certificate);
            let since = draft.now();
            drain::set(
                draft,
                id,
                admission.drained.then(|| Drain { spec: drain::of_admission(), since, by: None }),
            );
            (id, trust_domain.clone(), generation)
        }
    };
    record_uid(draft, id, proof.uid.as_ref());
    if !admission.used.contains_key(&proof.token) {
        record_token_use(draft, Admission::clone(&admission), proof, key)?;
    }
    Ok(Reply::Joined(JoinOutcome::Cluster { id, name: proof.cluster.clone(), trust_domain, generation }))
}

fn record_token_use(
    draft: &mut StateDraft,
    mut admission: Admission,
    proof: &IssuerTokenProof,
    key: Hash,
) -> Result<(), Refusal> {
    let now = draft.now();
    admission.used.retain(|_, used| used.expires.plus(TOKEN_CLOCK_SKEW_WINDOW_MS) > now);
    admission.used.insert(proof.token, UsedToken { key, expires: proof.expires });
    if admission.used.len() > MAX_USED_TOKENS {
        let rule = format!(
            "cluster {} has joined with {MAX_USED_TOKENS} tokens that have not expired yet, which is the limit: find out why \
             it joins so often, and try again when they have expired",
            proof.cluster
        );
        return Err(Refusal::new(RefusalCode::Invalid, rule));
    }
    admission.last_joined = Some(now);
    put(draft, admission);
    Ok(())
}

/// Returns the admission (the record that allows a cluster to join) for a verified token, if the admission is unchanged and
/// no other key has used the token.
fn check_admission(
    draft: &StateDraft,
    proof: &IssuerTokenProof,
    key: &Hash,
) -> Result<Arc<Admission>, Refusal> {
    let name = &proof.cluster;
    let existing = draft.state.admissions.get(name).filter(|admission| admission.put == proof.admission);
    let Some(admission) = existing else {
        let rule = format!(
            "cluster {name} may not join with a token of its issuer: allow it with `sealane cluster add \
             {name}`. If you just did that, try again"
        );
        return Err(Refusal::new(RefusalCode::NotFound, rule));
    };
    if proof.expires.plus(TOKEN_CLOCK_SKEW_WINDOW_MS) <= draft.now() {
        return Err(Refusal::new(RefusalCode::Expired, "the token expired: use a newer one"));
    }
    match admission.used.get(&proof.token) {
        Some(used) if used.key != *key => {
            let rule = "the token was already used with another key: wait until the issuer renews it. If this cluster's \
                        agent did not use it, find out who did";
            Err(Refusal::new(RefusalCode::Consumed, rule))
        }
        _ => Ok(admission.clone()),
    }
}

/// Checks that the Kubernetes cluster UID that an agent states matches the one recorded for the member. Passes if either is
/// unknown.
pub(super) fn check_same_cluster(
    member: &Cluster,
    stated: Option<&ClusterUid>,
) -> Result<(), ClusterUidMismatch> {
    match (&member.uid, stated) {
        (Some(recorded), Some(stated)) if recorded != stated => Err(ClusterUidMismatch {
            name: member.name.clone(),
            known: recorded.clone(),
            stated: stated.clone(),
        }),
        _ => Ok(()),
    }
}

/// Records a member's Kubernetes cluster UID if it is not yet known.
pub(super) fn record_uid(draft: &mut StateDraft, id: ClusterId, stated: Option<&ClusterUid>) {
    let unknown = draft.state.clusters.get(&id).is_some_and(|cluster| cluster.uid.is_none());
    if let Some(stated) = stated.filter(|_| unknown) {
        // Emit a change event so that views are recomputed: a UID marks the member as a Kubernetes cluster, which cannot use
        // loopback or link-local addresses of other clusters.
        draft.edit(id, Some(ClusterFact::Membership), |cluster| cluster.uid = Some(stated.clone()));
    }
}
