//! Commands that add and revoke users. `state/user.rs` explains generations.
//!
//! Invariant: an administrator always remains. Nobody can revoke their own name, and a revoked administrator's commands are
//! refused. So of two administrators who revoke each other at once, only the first succeeds.

use super::draft::StateDraft;
use crate::identity::Principal;
use crate::name::ServiceAccount;
use crate::reply::{Refusal, RefusalCode, Reply};
use crate::state::{RecordKey, State, UserCertificate, UserId, UserRecord, UserRole};
use std::sync::Arc;

/// Maximum number of user records, revoked ones included. Agents store the revocations in their membership checkpoint.
pub(super) const MAX_USERS: usize = 1_000;
/// Maximum number of user records for a revocation, so that a full table does not protect a name that has no record.
const MAX_USERS_FOR_REVOCATION: usize = 2 * MAX_USERS;
/// How long a reader's or operator's record stays after its last change: a day more than the longest certificate lifetime.
/// Administrators' records stay forever, because `--renew-admin` also renews expired certificates.
pub(super) const USER_RETENTION_PERIOD_MS: u64 = 91 * 24 * 3600 * 1000;

/// Refuses a revoked user's command. The server that authenticated the user may not have known of the revocation yet.
pub(super) fn check_not_revoked(state: &State, by: Option<&Principal>) -> Result<(), Refusal> {
    match by.and_then(UserId::of).and_then(|user| state.users.get(&user)) {
        Some(record) if record.certificate.is_none() => {
            let message = format!("{} was revoked by {}", record.id, record.changed_by);
            Err(Refusal::new(RefusalCode::Forbidden, message))
        }
        _ => Ok(()),
    }
}

pub(super) fn add(
    draft: &mut StateDraft,
    by: &ServiceAccount,
    user: &UserId,
    certificate: UserCertificate,
) -> Result<Reply, Refusal> {
    check_not_reserved(user, "choose another name")?;
    prune_expired_users(draft);
    check_limit(&draft.state, user, MAX_USERS)?;
    if draft.state.users.get(user).is_some_and(|record| certificate.generation < record.min_generation) {
        let message =
            format!("{user} was revoked while this command ran: run it again if it is still needed");
        return Err(Refusal::new(RefusalCode::Expired, message));
    }
    let now = draft.now();
    draft.state.record_user_certificate(user, certificate, by, now);
    draft.dirty.insert(RecordKey::User(user.clone()));
    Ok(Reply::Done)
}

/// Revokes the generations below `below`, or all certificates so far.
pub(super) fn revoke(
    draft: &mut StateDraft,
    by: &ServiceAccount,
    user: &UserId,
    below: Option<u32>,
) -> Result<Reply, Refusal> {
    check_not_reserved(user, "it cannot be revoked")?;
    if *user == UserId::admin(by.clone()) {
        let message = format!(
            "{user} cannot revoke their own name, so that the last administrator is never removed: run this \
             command as another administrator. `sealane admin create` adds one"
        );
        return Err(Refusal::new(RefusalCode::Invalid, message));
    }
    check_limit(&draft.state, user, MAX_USERS_FOR_REVOCATION)?;
    let record = draft.state.users.get(user);
    let certificate = record.and_then(|record| record.certificate);
    let is_done = |record: &Arc<UserRecord>| match below {
        Some(below) => below <= record.min_generation,
        None => record.certificate.is_none(),
    };
    if record.is_some_and(is_done) {
        return Ok(Reply::Done);
    }
    let min_generation = below.unwrap_or_else(|| {
        let current = draft.state.next_user_generation(user, draft.now());
        current.max(certificate.map_or(0, |issued| issued.generation)).saturating_add(1)
    });
    let certificate = certificate.filter(|issued| below.is_some_and(|below| issued.generation >= below));
    let (id, changed_by, changed) = (user.clone(), by.clone(), draft.now());
    let record = UserRecord { id, min_generation, certificate, changed_by, changed };
    draft.state.users.insert(user.clone(), Arc::new(record));
    draft.dirty.insert(RecordKey::User(user.clone()));
    Ok(Reply::Done)
}

fn check_not_reserved(user: &UserId, advice: &str) -> Result<(), Refusal> {
    let Some(purpose) = user.reserved_for() else { return Ok(()) };
    Err(Refusal::new(
        RefusalCode::Invalid,
        format!("the name {} is reserved for {purpose}: {advice}", user.name),
    ))
}

fn check_limit(state: &State, user: &UserId, limit: usize) -> Result<(), Refusal> {
    if state.users.len() < limit || state.users.contains_key(user) {
        return Ok(());
    }
    let message = format!(
        "the limit of {limit} user names is reached: use a listed name, or wait until \
         readers or operators expire"
    );
    Err(Refusal::new(RefusalCode::Invalid, message))
}

fn prune_expired_users(draft: &mut StateDraft) {
    let now = draft.now();
    let is_expired = |record: &&Arc<UserRecord>| {
        record.id.role != UserRole::Admin && record.changed.plus(USER_RETENTION_PERIOD_MS) < now
    };
    let expired: Vec<UserId> = draft.state.users.values().filter(is_expired).map(|r| r.id.clone()).collect();
    for user in expired {
        draft.state.users.remove(&user);
        draft.dirty.insert(RecordKey::User(user));
    }
}
