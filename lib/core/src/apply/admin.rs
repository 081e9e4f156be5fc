//! Admin commands. Each runs at most once per idempotency key, however late the retry: the
//! latest replies are cached, and commands issued before the oldest cached one are refused.

use super::draft::StateDraft;
use super::{drain, issuer, join, ownership, readmit, users};
use crate::apply::events::ClusterFact;
use crate::command::{ADMIN_CLOCK_SKEW_WINDOW_MS, AdminAction, issued_at};
use crate::identity::{ClusterId, ServerId};
use crate::name::{ClusterName, ServiceAccount};
use crate::reply::{Refusal, RefusalCode, Reply};
use crate::state::{
    AdminKey, AdminResult, Hash, JoinTokenRecord, MAX_ADMIN_RESULTS, NamespaceGrant, RecordKey, TokenScope,
};
use crate::time::Millis;
use std::sync::Arc;

/// Maximum number of stored tokens, including consumed ones.
const MAX_TOKENS: usize = 10_000;
/// How long an expired join token is retained, so that the caller that used it can retry and other callers get an "expired"
/// error.
const TOKEN_RETENTION_PERIOD_MS: u64 = 24 * 3600 * 1000;

/// Runs the action, or returns the cached reply for this idempotency key.
pub(super) fn run_idempotent(
    draft: &mut StateDraft,
    by: &ServiceAccount,
    key: [u8; 16],
    action: &AdminAction,
) -> Reply {
    let own = |cached: &&Arc<AdminResult>| cached.key == key && cached.by == *by;
    if let Some(cached) = draft.state.admin_results.values().find(own) {
        return cached.reply.clone();
    }
    if issued_at(&key) < draft.state.meta.admin_floor {
        let rule = "this command was sent so long ago that the federation no longer knows whether it was applied. \
             This attempt changed nothing: check the result, and run the command again if it is still \
             needed";
        return Reply::Refused(Refusal::new(RefusalCode::Forgotten, rule));
    }
    let reply = match draft.attempt(|draft| run(draft, by, action)) {
        Ok(reply) => reply,
        Err(refusal) => Reply::Refused(refusal),
    };
    cache_result(draft, AdminResult { by: by.clone(), key, reply: reply.clone() });
    reply
}

fn cache_result(draft: &mut StateDraft, result: AdminResult) {
    let result_key = AdminKey(draft.state.meta.revision.index);
    draft.state.admin_results.insert(result_key, Arc::new(result));
    draft.dirty.insert(RecordKey::AdminResult(result_key));
    while draft.state.admin_results.len() > MAX_ADMIN_RESULTS {
        let Some(oldest) = draft.state.admin_results.get_min().map(|(key, _)| *key) else { return };
        if let Some(evicted) = draft.state.admin_results.remove(&oldest) {
            // Cap the evicted command's issue time, which becomes the cutoff for old commands. A client clock that is far
            // ahead must not make other administrators' commands look too old to run.
            let issued = issued_at(&evicted.key).min(draft.now().plus(ADMIN_CLOCK_SKEW_WINDOW_MS));
            let floor = draft.state.meta.admin_floor.max(issued.plus(1));
            draft.state.meta.admin_floor = floor;
        }
        draft.dirty.insert(RecordKey::AdminResult(oldest));
    }
}

fn run(draft: &mut StateDraft, by: &ServiceAccount, action: &AdminAction) -> Result<Reply, Refusal> {
    match action {
        AdminAction::CreateToken { hash, scope, expires } => create_token(draft, *hash, scope, *expires),
        AdminAction::RemoveCluster { name } => remove_cluster(draft, name),
        AdminAction::AddCluster(add) => issuer::add(draft, by, add),
        AdminAction::EndAdmission { name } => issuer::end_declared_admission(draft, name),
        AdminAction::AddUser { user, certificate } => users::add(draft, by, user, *certificate),
        AdminAction::RevokeUser { user, below } => users::revoke(draft, by, user, *below),
        AdminAction::Drain { name, spec } => drain::start(draft, by, name, spec),
        AdminAction::Undrain { name } => drain::end(draft, name),
        AdminAction::TransferOwnership { services, to } => ownership::transfer(draft, services, to),
    }
}

fn create_token(
    draft: &mut StateDraft,
    hash: Hash,
    scope: &TokenScope,
    expires: Millis,
) -> Result<Reply, Refusal> {
    prune_expired_tokens(draft);
    if expires <= draft.now() {
        return Err(Refusal::new(
            RefusalCode::Invalid,
            "the token would already be expired: choose a later expiry",
        ));
    }
    if draft.state.tokens.contains_key(&hash) {
        return Err(Refusal::new(
            RefusalCode::Exists,
            "a token with this secret already exists: create one with another secret",
        ));
    }
    if draft.state.tokens.len() >= MAX_TOKENS {
        let rule = format!("the limit of {MAX_TOKENS} unexpired tokens is reached: wait until some expire");
        return Err(Refusal::new(RefusalCode::Invalid, rule));
    }
    let scope = match scope {
        TokenScope::Cluster { name, trust_domain, exports, imports, identities } => {
            [exports, imports, identities].into_iter().try_for_each(validate_grant)?;
            join::check_name_available(&draft.state, name, trust_domain)?;
            issuer::check_no_admission(&draft.state, name)?;
            scope.clone()
        }
        TokenScope::Server { id } => TokenScope::Server { id: allocate_server_id(draft, *id)? },
        TokenScope::Member { id } => {
            let member = readmit::member(&draft.state, *id)?;
            issuer::check_no_admission(&draft.state, &member.name)?;
            scope.clone()
        }
    };
    let server = match &scope {
        TokenScope::Server { id } => Some(*id),
        TokenScope::Cluster { .. } | TokenScope::Member { .. } => None,
    };
    draft.state.tokens.insert(hash, Arc::new(JoinTokenRecord { hash, scope, expires, consumed: None }));
    draft.dirty.insert(RecordKey::Token(hash));
    Ok(Reply::TokenCreated { server })
}

pub(super) fn validate_grant(grant: &NamespaceGrant) -> Result<(), Refusal> {
    grant.validation_error().map_or(Ok(()), |flaw| Err(Refusal::new(RefusalCode::Invalid, flaw)))
}

/// Allocates a new server's id: the next one, or `wanted` if it was never used.
fn allocate_server_id(draft: &mut StateDraft, wanted: ServerId) -> Result<ServerId, Refusal> {
    let next = draft.state.meta.next_server;
    let id = if wanted.0 == 0 { next } else { wanted.0 };
    if id < next {
        let rule = format!(
            "the server id {id} was used before, and ids are never reused: let the federation choose the id"
        );
        return Err(Refusal::new(RefusalCode::Exists, rule));
    }
    draft.state.meta.next_server = id.saturating_add(1);
    Ok(ServerId(id))
}

fn prune_expired_tokens(draft: &mut StateDraft) {
    let now = draft.now();
    drop_tokens(draft, |token| token.expires.plus(TOKEN_RETENTION_PERIOD_MS) < now);
}

/// Deletes the join tokens for which `gone` is true, and returns their count.
pub(super) fn drop_tokens(draft: &mut StateDraft, gone: impl Fn(&JoinTokenRecord) -> bool) -> usize {
    let hashes: Vec<Hash> = draft.state.tokens.values().filter(|t| gone(t)).map(|t| t.hash).collect();
    for hash in &hashes {
        draft.state.tokens.remove(hash);
        draft.dirty.insert(RecordKey::Token(*hash));
    }
    hashes.len()
}

fn remove_cluster(draft: &mut StateDraft, name: &ClusterName) -> Result<Reply, Refusal> {
    let added = issuer::remove_admission(draft, name);
    // A removed cluster must not rejoin with a leftover token.
    let to_it =
        |token: &JoinTokenRecord| matches!(&token.scope, TokenScope::Cluster { name: to, .. } if to == name);
    let left = if draft.state.meta.cluster_version < 3 { 0 } else { drop_tokens(draft, to_it) };
    let Some(id) = draft.state.by_name.get(name).copied() else {
        if added || left > 0 {
            return Ok(Reply::Done);
        }
        return Err(Refusal::new(RefusalCode::NotFound, format!("there is no cluster {name}")));
    };
    let services: Vec<_> = draft.state.services_of(id).cloned().collect();
    for service in &services {
        draft.remove_shard(service, id);
    }
    drop_tokens(draft, |token| {
        token.scope == TokenScope::Member { id }
            || token.consumed.as_ref().is_some_and(|c| c.cluster == Some(id))
    });
    forget_lanes_to(draft, id);
    if let Some(cluster) = draft.state.clusters.remove(&id) {
        draft.state.by_name.remove(&cluster.name);
        for namespace in cluster.interest.iter() {
            draft.state.interested.remove(&(namespace.clone(), id));
        }
        draft.state.by_trust_domain.remove(&cluster.trust_domain);
        draft.events.lanes.extend(cluster.lanes.keys().map(|target| (id, *target)));
    }
    ownership::forget(draft, id);
    draft.dirty.insert(RecordKey::Cluster(id));
    draft.events.fact(id, ClusterFact::Membership);
    Ok(Reply::Done)
}

fn forget_lanes_to(draft: &mut StateDraft, target: ClusterId) {
    let reporters: Vec<ClusterId> =
        draft.state.clusters.values().filter(|c| c.lanes.contains_key(&target)).map(|c| c.id).collect();
    for reporter in reporters {
        draft.edit(reporter, None, |cluster| {
            cluster.lanes.remove(&target);
        });
        draft.events.lanes.insert((reporter, target));
    }
}
