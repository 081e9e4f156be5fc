//! Issues, lists and revokes the certificates of users. `lib/core/src/apply/users.rs` has the rules.
//!
//! Invariant: a certificate is signed only after the log has recorded it. [`may_skip_record`] has the exceptions.

use super::AdminService;
use crate::identity::pki::ADMIN_CERT_TTL;
use crate::rpc::{invalid, refused, unexpected};
use sealane_core::command::{AdminAction, USERS_VERSION, admin_key, user_role_version};
use sealane_core::name::ServiceAccount;
use sealane_core::reply::Reply;
use sealane_core::state::{ROOT_KEY_ADMIN, State, UserCertificate, UserId, UserRole};
use sealane_proto::Wire;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_trust::clock;
use sealane_trust::csr::Csr;
use sealane_trust::issue::Validity;
use std::time::Duration;
use tonic::{Request, Status};

/// The minimum TTL of a user's certificate.
const MIN_USER_TTL: Duration = Duration::from_secs(60);
/// The maximum TTL of a reader's certificate that is issued while the log cannot be written. `sealane ui` asks for this.
const MAX_UNRECORDED_TTL: Duration = Duration::from_secs(24 * 3600);

/// Whether this server can write to the log now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LogAccess {
    Writable,
    ReadOnly,
}

/// Whether a certificate is issued without a record. It can still be revoked by name.
///
/// Before [`USERS_VERSION`], readers get one, and so does the holder of the root key, who needs an administrator to raise
/// the version. Afterwards only a short-lived reader does, so that the web UI opens during an outage.
fn may_skip_record(state: &State, log: LogAccess, by: &ServiceAccount, user: &UserId, ttl: Duration) -> bool {
    let is_reader = user.role == UserRole::Reader;
    if state.meta.cluster_version < USERS_VERSION {
        let is_recovery = user.role == UserRole::Admin && by.as_str() == ROOT_KEY_ADMIN;
        return is_reader || (is_recovery && user.reserved_for().is_none());
    }
    let is_revoked = state.users.get(user).is_some_and(|record| record.certificate.is_none());
    log == LogAccess::ReadOnly && is_reader && ttl <= MAX_UNRECORDED_TTL && !is_revoked
}

impl AdminService {
    pub(super) async fn handle_create_user(
        &self,
        role: UserRole,
        request: Request<pb::CreateReaderRequest>,
    ) -> Result<pb::CreateReaderReply, Status> {
        let admin = self.serving.admin(&request)?;
        let pb::CreateReaderRequest { name, csr, ttl_s } = request.get_ref();
        let user = UserId { role, name: field::name(name, "name").map_err(|e| invalid(&e))? };
        let csr = Csr::parse(csr).map_err(|e| Status::invalid_argument(format!("csr: {e}")))?;
        let ttl = Duration::from_secs(*ttl_s);
        if !(MIN_USER_TTL..=ADMIN_CERT_TTL).contains(&ttl) {
            let days = ADMIN_CERT_TTL.as_secs() / 86_400;
            return Err(Status::invalid_argument(format!(
                "the lifetime (--ttl) must be from a minute to {days} days"
            )));
        }
        let validity = Validity::starting(clock::now(), ttl);
        let state = self.serving.state();
        let recorded = !may_skip_record(&state, self.log_access(), &admin, &user, ttl);
        let generation = if recorded {
            self.record_certificate(&request, &user, validity).await?
        } else {
            state.users.get(&user).map_or(0, |record| record.min_generation)
        };
        let issued = self.serving.pki.issue_user(csr.public_key(), &user, generation, validity);
        let issued = issued.map_err(|error| {
            tracing::error!(%error, %user, "cannot issue a user's certificate");
            Status::failed_precondition(format!("this server cannot issue the certificate: {error}"))
        })?;
        let until = clock::rfc3339(issued.not_after);
        tracing::info!(%admin, %user, until, recorded, "issued a user's certificate");
        let chain = issued.chain.iter().map(|certificate| certificate.to_vec()).collect();
        Ok(pb::CreateReaderReply { chain, expires_ms: issued.not_after.0, recorded })
    }

    /// Records a certificate in the log, and returns its generation.
    async fn record_certificate<T>(
        &self,
        request: &Request<T>,
        user: &UserId,
        validity: Validity,
    ) -> Result<u32, Status> {
        let admin = self.authenticate_after_catch_up(request).await?;
        let now = self.serving.writer.clock().now();
        let generation = self.serving.state().next_user_generation(user, now);
        let certificate = UserCertificate { generation, not_after: validity.not_after };
        // The server chooses the idempotency key. With a repeated key, a client would get a cached reply, and so a
        // certificate without a record.
        let key = admin_key(now, rand::random());
        self.user_command(admin, &key, AdminAction::AddUser { user: user.clone(), certificate }).await?;
        Ok(generation)
    }

    pub(super) async fn handle_list_users(
        &self,
        request: Request<pb::ListUsersRequest>,
    ) -> Result<pb::ListUsersReply, Status> {
        let admin = match request.get_ref().consistent {
            true => self.authenticate_after_catch_up(&request).await?,
            false => self.serving.admin(&request)?,
        };
        let state = self.serving.state();
        let include_operators = request.get_ref().include_operators;
        let records =
            state.users.values().filter(|record| include_operators || record.id.role != UserRole::Operator);
        Ok(pb::ListUsersReply {
            users: records.map(|record| record.to_wire()).collect(),
            unrecorded: field::to_list(&state.unrecorded_admins(&admin)),
        })
    }

    pub(super) async fn handle_revoke_user(
        &self,
        request: Request<pb::RevokeUserRequest>,
    ) -> Result<pb::RevokeUserReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let pb::RevokeUserRequest { key, user, unlisted } = request.into_inner();
        let user: UserId = field::required(user, "user").map_err(|e| invalid(&e))?;
        let state = self.serving.state();
        let is_listed = state.users.contains_key(&user) || state.unrecorded_admins(&admin).contains(&user);
        // Leave an old command version and a reserved name to the command, whose refusal names the real cause.
        let is_revocable =
            state.meta.cluster_version >= user_role_version(user.role) && user.reserved_for().is_none();
        if is_revocable && !is_listed && !unlisted {
            return Err(Status::not_found(format!(
                "there is no record of {user}: check the name with `sealane {} list`. To revoke a certificate that \
                 was issued without a record, as older versions do, add --unlisted",
                user.role.subcommand()
            )));
        }
        let action = AdminAction::RevokeUser { user: user.clone(), below: None };
        let index = self.user_command(admin.clone(), &key, action).await?;
        tracing::info!(%admin, %user, "revoked a user");
        Ok(pb::RevokeUserReply { revision: Some(self.serving.writer.revision(index).to_wire()) })
    }

    /// Runs an admin command that returns no data, and returns its log index.
    async fn user_command(
        &self,
        admin: ServiceAccount,
        key: &[u8],
        action: AdminAction,
    ) -> Result<u64, Status> {
        match self.command(admin, key, action).await? {
            (index, Reply::Done) => Ok(index),
            (_, Reply::Refused(refusal)) => Err(refused(&refusal)),
            _ => Err(unexpected()),
        }
    }

    fn log_access(&self) -> LogAccess {
        let status = self.serving.replica.status();
        let raft = status.borrow();
        if raft.leader.is_some() && raft.disk_full.is_none() {
            LogAccess::Writable
        } else {
            LogAccess::ReadOnly
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::state::UserRecord;
    use sealane_core::time::Millis;
    use std::sync::Arc;

    #[test]
    fn only_old_federations_and_short_lived_readers_in_an_outage_skip_the_record() {
        use LogAccess::{ReadOnly, Writable};
        use UserRole::{Admin, Operator, Reader};
        let user = |role, name: &str| UserId { role, name: name.parse().unwrap() };
        let (id, changed_by) = (user(Reader, "eve"), "root".parse().unwrap());
        let revoked = UserRecord { id, min_generation: 5, certificate: None, changed_by, changed: Millis(1) };
        let mut state = State::empty();
        state.users.insert(revoked.id.clone(), Arc::new(revoked));
        for (version, log, by, role, name, days, expected) in [
            (6, Writable, "root", Reader, "ann", 90, true),
            (6, Writable, "root", Admin, "ann", 90, false),
            (6, Writable, "root-key", Admin, "ann", 90, true),
            (6, Writable, "root-key", Admin, "kubernetes", 90, false),
            (6, Writable, "root-key", Operator, "ann", 90, false),
            (10, ReadOnly, "root", Operator, "ann", 1, false),
            (7, Writable, "root", Reader, "ann", 1, false),
            (7, ReadOnly, "root", Reader, "ann", 1, true),
            (7, ReadOnly, "root", Reader, "ann", 2, false),
            (7, ReadOnly, "root", Reader, "eve", 1, false),
            (7, ReadOnly, "root-key", Admin, "ann", 1, false),
        ] {
            state.meta.cluster_version = version;
            let (user, ttl) = (user(role, name), Duration::from_secs(days * 86_400));
            let skips = may_skip_record(&state, log, &by.parse().unwrap(), &user, ttl);
            assert_eq!(skips, expected, "version {version}, {log:?}, {by} for {user}, {days} days");
        }
    }
}
