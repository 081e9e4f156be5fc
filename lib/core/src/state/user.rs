//! Users that authenticate with a client certificate, and which of their certificates are revoked.
//!
//! A certificate states a generation: the second in which it was issued, or 0 if it has none. A renewal keeps it. A
//! revocation rejects all generations up to then, so a name that is added again does not revive an old certificate. The
//! generation comes from the clock, not from a counter, so that it also rises across a restore.
//!
//! Invariant: a name without a record was never revoked. Its certificates are valid.

use super::State;
use crate::identity::Principal;
use crate::name::ServiceAccount;
use crate::time::Millis;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

/// The administrator that `init` and `restore` create.
pub const FIRST_ADMIN: &str = "root";
/// The administrator in each server's pod. The pod issues its certificate with the root key.
pub const KUBERNETES_ADMIN: &str = "kubernetes";
/// The administrator that `sealane admin recover` acts as.
pub const ROOT_KEY_ADMIN: &str = "root-key";
/// The administrator that replays revocations after a restore. It has no certificate.
pub const RESTORE_ADMIN: &str = "restore";

/// What a user may do. The order of the variants is that of the stored record keys, not a ranking.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum UserRole {
    /// May change the federation.
    Admin,
    /// May only read.
    Reader,
    /// May read, tap requests, run test connections and read logs, but not change the federation.
    Operator,
}

impl UserRole {
    /// The subcommand of `sealane` that manages users of this role.
    #[must_use]
    pub const fn subcommand(self) -> &'static str {
        match self {
            UserRole::Admin => "admin",
            UserRole::Reader => "reader",
            UserRole::Operator => "operator",
        }
    }
}

impl fmt::Display for UserRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            UserRole::Admin => "administrator",
            UserRole::Reader => "reader",
            UserRole::Operator => "operator",
        })
    }
}

/// A user. Each role has its own names, so no command changes the role of a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct UserId {
    /// The user's role.
    pub role: UserRole,
    /// The name in the user's SPIFFE ID.
    pub name: ServiceAccount,
}

impl UserId {
    /// The administrator with this name.
    #[must_use]
    pub fn admin(name: ServiceAccount) -> Self {
        UserId { role: UserRole::Admin, name }
    }

    /// The administrator [`FIRST_ADMIN`].
    #[must_use]
    pub fn first_admin() -> Self {
        UserId::admin(ServiceAccount::parse(FIRST_ADMIN).expect("the constant is a valid name"))
    }

    /// The user that a principal is; `None` for a server or an agent.
    #[must_use]
    pub fn of(principal: &Principal) -> Option<Self> {
        match principal {
            Principal::Admin(name) => Some(UserId::admin(name.clone())),
            Principal::Reader(name) => Some(UserId { role: UserRole::Reader, name: name.clone() }),
            Principal::Operator(name) => Some(UserId { role: UserRole::Operator, name: name.clone() }),
            Principal::Server(_) | Principal::Agent(_) => None,
        }
    }

    /// Why this name can be neither added nor revoked; `None` for an ordinary name.
    #[must_use]
    pub fn reserved_for(&self) -> Option<&'static str> {
        match (self.role, self.name.as_str()) {
            (UserRole::Admin, KUBERNETES_ADMIN) => {
                Some("the servers' pods, and so for everybody whom Kubernetes RBAC allows to exec into them")
            }
            (UserRole::Admin, ROOT_KEY_ADMIN) => Some("whoever has the federation's root key"),
            (UserRole::Admin, RESTORE_ADMIN) => Some("the revocations that servers repeat after a restore"),
            _ => None,
        }
    }
}

impl fmt::Display for UserId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.name)
    }
}

/// The state record of one user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserRecord {
    /// The user.
    pub id: UserId,
    /// Certificates of a lower generation are revoked.
    pub min_generation: u32,
    /// The certificates that the user has had since the last revocation. `None` while the user is revoked.
    pub certificate: Option<UserCertificate>,
    /// The administrator who last issued a certificate or revoked the user.
    pub changed_by: ServiceAccount,
    /// The time of that change.
    pub changed: Millis,
}

impl UserRecord {
    /// Whether the user's certificates of this generation are revoked.
    #[must_use]
    pub fn revokes(&self, generation: u32) -> bool {
        self.certificate.is_none() || generation < self.min_generation
    }
}

/// The highest generation and the latest expiry of the certificates that were issued to a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UserCertificate {
    /// The generation in the certificate's subject.
    pub generation: u32,
    /// The expiry. A renewal with `--renew-admin` is not recorded.
    pub not_after: Millis,
}

impl State {
    /// The user's record, if it revokes a certificate of this generation.
    #[must_use]
    pub fn user_revocation(&self, user: &UserId, generation: u32) -> Option<&UserRecord> {
        self.users.get(user).map(Arc::as_ref).filter(|record| record.revokes(generation))
    }

    /// The generation of a certificate that is issued to the user now.
    #[must_use]
    pub fn next_user_generation(&self, user: &UserId, now: Millis) -> u32 {
        let seconds = u32::try_from(now.0 / 1000).unwrap_or(u32::MAX);
        seconds.max(self.users.get(user).map_or(0, |record| record.min_generation))
    }

    /// Records a new certificate. If the user was revoked, no older certificate becomes valid.
    pub fn record_user_certificate(
        &mut self,
        user: &UserId,
        issued: UserCertificate,
        by: &ServiceAccount,
        now: Millis,
    ) {
        let (min_generation, certificate) = match self.users.get(user).map(Arc::as_ref) {
            None => (0, issued),
            Some(UserRecord { certificate: None, .. }) => (issued.generation, issued),
            Some(UserRecord { certificate: Some(earlier), min_generation, .. }) => {
                let generation = earlier.generation.max(issued.generation);
                let not_after = earlier.not_after.max(issued.not_after);
                (*min_generation, UserCertificate { generation, not_after })
            }
        };
        let (id, certificate, changed_by) = (user.clone(), Some(certificate), by.clone());
        let record = UserRecord { id, min_generation, certificate, changed_by, changed: now };
        self.users.insert(user.clone(), Arc::new(record));
    }

    /// The administrators who are known to exist but have no record: the first one, the caller, and those who changed a
    /// record.
    #[must_use]
    pub fn unrecorded_admins(&self, caller: &ServiceAccount) -> BTreeSet<UserId> {
        let authors = self.users.values().map(|record| &record.changed_by).chain([caller]);
        let lasting = authors.filter(|name| ![ROOT_KEY_ADMIN, RESTORE_ADMIN].contains(&name.as_str()));
        let known = lasting.cloned().map(UserId::admin).chain([UserId::first_admin()]);
        known.filter(|user| !self.users.contains_key(user)).collect()
    }
}
