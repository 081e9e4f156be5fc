//! Commands of the Raft log. Only commands change the replicated state.

use crate::identity::{ClusterId, FederationId, InstanceId, Principal, ServerId, SessionId};
use crate::model::drain::DrainSpec;
use crate::model::endpoint::{Endpoint, Gateway, GatewayAddress, Locality};
use crate::model::service::{Export, ExportProtection};
use crate::model::trust_bundle::Bundle;
use crate::name::{
    ClusterName, ClusterUid, EndpointId, Namespace, NetworkName, ServiceKey, Subject, TrustDomain,
};
use crate::state::{
    CatalogLimits, Hash, LaneVerdict, NamespaceGrant, TokenIssuer, TokenScope, UserCertificate, UserId,
    UserRole,
};
use crate::time::Millis;
use std::collections::BTreeSet;

/// The version of the command set that this build understands.
///
/// 2: clusters join with tokens of their issuers ([`AdminAction::AddCluster`], [`Action::JoinByIssuer`]) and state their
/// Kubernetes cluster UID.
///
/// 3: each cluster's exports have a size limit; removing a cluster revokes its other tokens; an agent's lanes survive a
/// reconnect.
///
/// 4: cluster names have up to 63 characters; a join token can readmit a member ([`Action::Readmit`]); endpoints have
/// `draining` and `stray` flags; servers report their state capacity ([`Action::PutCapacity`]); a bundle whose sequence
/// number is far in the future does not block later bundles.
///
/// 5: admissions can be declared by Admission objects and end with them ([`AdminAction::EndAdmission`]); after a restore,
/// the keys of new clusters start at the restore's generation.
///
/// 6: exports carry routes and TrafficPolicies.
///
/// 7: administrators and readers are recorded and can be revoked ([`AdminAction::AddUser`], [`AdminAction::RevokeUser`]).
///
/// 8: shard records and size estimates group the endpoints that have equal attributes.
///
/// 9: a new session can resume the previous one ([`Action::OpenSession`]).
///
/// 10: users can be operators.
///
/// 11: clusters can be drained, and have an identity grant; the ownership of services is recorded; exports name AccessPolicies.
pub const COMMAND_VERSION: u32 = 11;
/// First command version with [drains](AdminAction::Drain).
pub const DRAINS_VERSION: u32 = 11;
/// First command version with the [identity grant](crate::state::Cluster::identities).
pub const IDENTITY_GRANT_VERSION: u32 = 11;
/// First command version that records [`ServiceOwnership`](crate::state::ServiceOwnership), and in which exports have
/// [`protection`](crate::model::service::ExportSpec::protection) and their routes
/// [`parent_subsets`](crate::model::routing::FederatedObject::parent_subsets).
pub const OWNERSHIP_VERSION: u32 = 11;
/// First command version that records and revokes operators.
const OPERATORS_VERSION: u32 = 10;
/// First command version in which a new session can resume the previous one.
pub const SESSION_RESUME_VERSION: u32 = 9;
/// First command version in which a shard that changes becomes [grouped](crate::state::Shard::grouped).
pub const GROUPED_ENDPOINTS_VERSION: u32 = 8;
/// First command version that records and revokes administrators and readers.
pub const USERS_VERSION: u32 = 7;
/// First command version in which exports carry [routes and TrafficPolicies](Export::routing).
pub const ROUTES_VERSION: u32 = 6;
/// First command version with [long](ClusterName::is_long) cluster names.
pub const LONG_NAMES_VERSION: u32 = 4;
/// First command version in which a join token can readmit a member.
const READMISSION_VERSION: u32 = 4;
/// First command version with the endpoint flags [draining](Endpoint::draining) and [stray](Endpoint::stray).
const DRAINING_VERSION: u32 = 4;
/// First command version in which gateways skip the stray endpoints (addresses that belong to no pod) of new exports.
pub(crate) const STRICT_EXPORTS_VERSION: u32 = 4;

/// First command version with [declared admissions](AddCluster::declared).
pub const DECLARED_ADMISSION_VERSION: u32 = 5;

/// First command version in which the keys of new clusters start at the generation of the latest restore.
pub(crate) const RESTORE_KEY_GENERATION_VERSION: u32 = 5;

/// First command version in which servers report their state capacity.
pub const CAPACITY_VERSION: u32 = 4;

/// Maximum number of changes in one catalog write.
pub const MAX_CATALOG_CHANGES: usize = 1_000;

/// One entry of the replicated log.
#[derive(Debug, Clone, PartialEq)]
pub struct Command {
    /// The lowest command version that supports this command. An older replica stops with an error.
    pub min_version: u32,
    /// The proposer's timestamp. `apply` makes it monotonic.
    pub at: Millis,
    /// The requester, as authenticated by the receiving server. `None` for the server's own decisions.
    pub principal: Option<Principal>,
    /// The state change to apply.
    pub action: Action,
}

/// The state change that a command requests.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Creates the federation. This is the first command of every log.
    Found {
        /// The federation id.
        federation: FederationId,
        /// The federation's trust domain.
        trust_domain: TrustDomain,
        /// Per-cluster limits.
        limits: CatalogLimits,
    },
    /// Records or updates a server's addresses.
    PutServer {
        /// The server's raft id.
        id: ServerId,
        /// The address that peers, agents and administrators dial.
        address: String,
        /// The address of the status API.
        status_address: String,
    },
    /// Records how much state a server can hold.
    PutCapacity {
        /// The server's raft id.
        id: ServerId,
        /// The server's capacity, in approximate bytes of memory.
        bytes: u64,
    },
    /// Raises the federation's command version. A lower version is ignored.
    RaiseVersion {
        /// The new command version, which every server supports.
        version: u32,
    },
    /// Removes the record of a server that left the raft group.
    RemoveServer {
        /// The server's raft id.
        id: ServerId,
    },
    /// An admin command. Retries with the same idempotency key have no further effect.
    Admin {
        /// The idempotency key, built by the caller with [`admin_key`] and unique per intent. Keys are scoped per
        /// administrator.
        key: [u8; 16],
        /// The admin action to apply.
        action: AdminAction,
    },
    /// Consumes a join token. A retry with the same public key succeeds; a different key is refused.
    Join {
        /// The SHA-256 of the token's secret.
        token: Hash,
        /// SHA-256 of the public key in the certificate request.
        key: Hash,
        /// The expiry of the certificate that will be issued.
        not_after: Millis,
    },
    /// Readmits a member with a join token made for it, and revokes its previous keys.
    Readmit {
        /// The SHA-256 of the token's secret.
        token: Hash,
        /// The member's previous key, with which its agent proved its identity for readmission.
        former: PreviousKey,
        /// SHA-256 of the public key in the certificate request.
        key: Hash,
        /// The expiry of the certificate that will be issued.
        not_after: Millis,
    },
    /// Joins a cluster with a token of its issuer. The proposing server verified the token against the cluster's admission.
    JoinByIssuer {
        /// The verified token claims.
        proof: IssuerTokenProof,
        /// SHA-256 of the public key in the certificate request.
        key: Hash,
        /// The expiry of the certificate that will be issued.
        not_after: Millis,
    },
    /// Records that a cluster's agent renewed its certificate.
    Renew {
        /// The cluster whose agent renewed its certificate.
        cluster: ClusterId,
        /// SHA-256 of the public key of the new certificate.
        key: Hash,
        /// The new certificate's expiry.
        not_after: Millis,
    },
    /// Opens a catalog session: revives the cluster's lease, fences the previous session and clears the lane verdicts,
    /// unless the same agent instance reconnects with a live lease. Refused while another agent instance has an open session
    /// with a live lease.
    OpenSession {
        /// The cluster that opens the session.
        cluster: ClusterId,
        /// The ID of the new session.
        session: SessionId,
        /// The agent instance that opens the session.
        instance: InstanceId,
        /// The Kubernetes cluster UID. `None` if the agent's source has none.
        uid: Option<ClusterUid>,
        /// Asks to resume the previous session: the sequence number of the last write that was acknowledged to the agent. A
        /// resumed session keeps its [sequence number](crate::state::Session::sequence). Any other session starts at 0.
        resume: Option<u64>,
    },
    /// A write to a cluster's own catalog.
    Catalog {
        /// The cluster whose catalog is written.
        cluster: ClusterId,
        /// The writing session. Any session but the current one gets [`crate::reply::CatalogError::Fenced`].
        session: SessionId,
        /// The write's sequence number in its session: the previous one plus 1. Repeating the last number returns the cached
        /// result without effect.
        sequence: u64,
        /// The changes, applied in order. A refused change does not affect the others.
        changes: Vec<CatalogChange>,
    },
    /// Records that a session's lease expired. Ignored unless that session is the current one.
    Lapse {
        /// The cluster whose lease expired.
        cluster: ClusterId,
        /// The session whose heartbeats stopped.
        session: SessionId,
    },
    /// The session's stream ended or went silent, so another instance may take over. Nothing else changes. Ignored if the
    /// session is not current.
    Close {
        /// The cluster that owns the session.
        cluster: ClusterId,
        /// The session whose stream ended.
        session: SessionId,
    },
    /// Revives an expired lease after a heartbeat from its session. Ignored unless that session is the current one.
    Revive {
        /// The cluster whose lease is revived.
        cluster: ClusterId,
        /// The session that sent the heartbeat.
        session: SessionId,
    },
    /// Ends a cluster's drain if its time has passed. Ignored otherwise.
    ExpireDrain {
        /// The drained cluster.
        cluster: ClusterId,
    },
}

/// The claims of an issuer token, as attested by the server that verified it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuerTokenProof {
    /// The cluster that may join.
    pub cluster: ClusterName,
    /// The version of the cluster's admission (the record that allows it to join) against which the token was verified:
    /// [`crate::state::Admission::put`].
    pub admission: u64,
    /// The SHA-256 of the token's signed content.
    pub token: Hash,
    /// The token's expiry.
    pub expires: Millis,
    /// The Kubernetes cluster UID that the joining agent states.
    pub uid: Option<ClusterUid>,
}

/// An agent's previous key, as attested by the server that verified its signature and certificate. The certificate may have
/// expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PreviousKey {
    /// The cluster that owned the key.
    pub cluster: ClusterId,
    /// The key's generation, a counter that revokes older keys when it increases: [`crate::state::Cluster::generation`].
    pub generation: u32,
}

impl Action {
    /// The lowest command version that supports this action in full.
    #[must_use]
    pub fn version(&self) -> u32 {
        match self {
            // A new federation starts at the command version of its first server.
            Action::Found { .. } => COMMAND_VERSION,
            Action::ExpireDrain { .. }
            | Action::Admin {
                action:
                    AdminAction::Drain { .. }
                    | AdminAction::Undrain { .. }
                    | AdminAction::AddCluster(AddCluster { drained: true, .. }),
                ..
            } => DRAINS_VERSION,
            Action::Admin {
                action:
                    AdminAction::CreateToken { scope: TokenScope::Cluster { identities, .. }, .. }
                    | AdminAction::AddCluster(AddCluster { identities: Some(identities), .. }),
                ..
            } if !identities.is_all() => IDENTITY_GRANT_VERSION,
            Action::Admin { action: AdminAction::TransferOwnership { .. }, .. } => OWNERSHIP_VERSION,
            Action::Catalog { changes, .. }
                if changes.iter().any(|change| change.export_version() == OWNERSHIP_VERSION) =>
            {
                OWNERSHIP_VERSION
            }
            Action::OpenSession { resume: Some(_), .. } => SESSION_RESUME_VERSION,
            Action::Admin {
                action: AdminAction::AddUser { user, .. } | AdminAction::RevokeUser { user, .. },
                ..
            } => user_role_version(user.role),
            Action::Catalog { changes, .. }
                if changes.iter().any(|change| change.export_version() == ROUTES_VERSION) =>
            {
                ROUTES_VERSION
            }
            Action::Admin {
                action:
                    AdminAction::EndAdmission { .. } | AdminAction::AddCluster(AddCluster { declared: true, .. }),
                ..
            } => DECLARED_ADMISSION_VERSION,
            _ if self.has_long_name() => LONG_NAMES_VERSION,
            Action::Readmit { .. }
            | Action::Admin {
                action: AdminAction::CreateToken { scope: TokenScope::Member { .. }, .. },
                ..
            } => READMISSION_VERSION,
            Action::Catalog { changes, .. } if changes.iter().any(CatalogChange::uses_endpoint_flags) => {
                DRAINING_VERSION
            }
            Action::PutCapacity { .. } => CAPACITY_VERSION,
            Action::JoinByIssuer { .. }
            | Action::Admin { action: AdminAction::AddCluster(_), .. }
            | Action::OpenSession { uid: Some(_), .. } => 2,
            _ => 1,
        }
    }

    /// Whether the action has a cluster name too long for older servers.
    fn has_long_name(&self) -> bool {
        match self {
            Action::Admin { action, .. } => match action {
                AdminAction::CreateToken { scope: TokenScope::Cluster { name, .. }, .. }
                | AdminAction::RemoveCluster { name }
                | AdminAction::EndAdmission { name }
                | AdminAction::Drain { name, .. }
                | AdminAction::Undrain { name }
                | AdminAction::TransferOwnership { to: name, .. }
                | AdminAction::AddCluster(AddCluster { name, .. }) => name.is_long(),
                AdminAction::CreateToken { .. }
                | AdminAction::AddUser { .. }
                | AdminAction::RevokeUser { .. } => false,
            },
            Action::JoinByIssuer { proof, .. } => proof.cluster.is_long(),
            Action::Catalog { changes, .. } => changes.iter().any(CatalogChange::has_long_name),
            _ => false,
        }
    }
}

impl Export {
    /// The lowest command version that stores the export's routes and policy names.
    #[must_use]
    pub fn version(&self) -> u32 {
        let names_policies = self.spec.as_ref().is_ok_and(|spec| spec.protection.names().next().is_some());
        match self.routing() {
            objects if names_policies || objects.iter().any(|object| !object.parent_subsets.is_empty()) => {
                OWNERSHIP_VERSION
            }
            [] => 1,
            _ => ROUTES_VERSION,
        }
    }

    /// Removes what a federation at command version `version` cannot store.
    pub fn downgrade_to(&mut self, version: u32) {
        let Ok(spec) = &mut self.spec else { return };
        if version < ROUTES_VERSION {
            spec.routing.clear();
        }
        if version < OWNERSHIP_VERSION {
            *spec.protection = ExportProtection::default();
            spec.routing.iter_mut().for_each(|object| object.parent_subsets.clear());
        }
    }
}

impl CatalogChange {
    /// Downgrades the change for a federation at command version `version`, because agents may be newer than the servers.
    /// Before `DRAINING_VERSION`, a draining endpoint is simply not ready, and no endpoint is stray.
    #[must_use]
    pub fn downgrade_to(mut self, version: u32) -> Self {
        if let CatalogChange::PutEndpoints { endpoints, .. } = &mut self
            && version < DRAINING_VERSION
        {
            for endpoint in endpoints {
                (endpoint.draining, endpoint.stray) = (false, false);
            }
        }
        if let CatalogChange::PutExport { export, .. } = &mut self {
            export.downgrade_to(version);
        }
        self
    }

    fn export_version(&self) -> u32 {
        if let CatalogChange::PutExport { export, .. } = self { export.version() } else { 1 }
    }

    /// Whether the change sets endpoint flags that older servers do not support.
    fn uses_endpoint_flags(&self) -> bool {
        let tells_more = |endpoint: &Endpoint| endpoint.draining || endpoint.stray;
        matches!(self, CatalogChange::PutEndpoints { endpoints, .. } if endpoints.iter().any(tells_more))
    }

    fn has_long_name(&self) -> bool {
        match self {
            CatalogChange::PutExport { export, .. } => {
                export.importers.iter().flatten().any(ClusterName::is_long)
            }
            CatalogChange::PutLanes { lanes } => lanes.iter().any(|(name, ..)| name.is_long()),
            CatalogChange::RemoveLanes { targets } => targets.iter().any(ClusterName::is_long),
            _ => false,
        }
    }
}

/// The first command version that records and revokes users of this role.
#[must_use]
pub const fn user_role_version(role: UserRole) -> u32 {
    match role {
        UserRole::Admin | UserRole::Reader => USERS_VERSION,
        UserRole::Operator => OPERATORS_VERSION,
    }
}

/// How far an administrator's clock may be ahead of the servers'.
pub const ADMIN_CLOCK_SKEW_WINDOW_MS: u64 = 600_000;

/// Builds an admin idempotency key from the issue time (caller's clock) and unique bytes. The time identifies commands so
/// old that their reply is no longer cached; these are never run again.
#[must_use]
pub fn admin_key(issued: Millis, unique: [u8; 10]) -> [u8; 16] {
    let mut key = [0; 16];
    key[..6].copy_from_slice(&issued.0.to_be_bytes()[2..]);
    key[6..].copy_from_slice(&unique);
    key
}

/// Extracts the issue time from an admin idempotency key.
#[must_use]
pub fn issued_at(key: &[u8; 16]) -> Millis {
    Millis(key[..6].iter().fold(0, |ms, byte| ms << 8 | u64::from(*byte)))
}

/// An administrator's operation.
#[derive(Debug, Clone, PartialEq)]
pub enum AdminAction {
    /// Creates a join token.
    CreateToken {
        /// The SHA-256 of the token's secret.
        hash: Hash,
        /// The cluster or server that the token lets join. For a server id of 0, `apply` assigns one.
        scope: TokenScope,
        /// The token's expiry.
        expires: Millis,
    },
    /// Removes a cluster: revokes its keys, drops its exports and bundle from every view, and deletes its admission.
    RemoveCluster {
        /// The cluster's name.
        name: ClusterName,
    },
    /// Creates or updates an admission, which lets a cluster join with tokens of its issuer.
    AddCluster(AddCluster),
    /// Deletes a cluster's admission (its permission to join) after the Admission object that declared it is gone. The
    /// cluster stays a member.
    EndAdmission {
        /// The cluster's name.
        name: ClusterName,
    },
    /// Records a certificate of a user. The user's other certificates stay valid.
    AddUser {
        /// The certificate's owner.
        user: UserId,
        /// The certificate that will be issued.
        certificate: UserCertificate,
    },
    /// Revokes the certificates of a user, who need not have a record.
    RevokeUser {
        /// The user to revoke.
        user: UserId,
        /// For a revocation that is replayed after a restore: the lowest generation that stays valid. `None` revokes all.
        below: Option<u32>,
    },
    /// Drains a member, or replaces its drain. Refused if every other member is drained.
    Drain {
        /// The cluster's name.
        name: ClusterName,
        /// The settings.
        spec: DrainSpec,
    },
    /// Ends a cluster's drain, if it has one. A cluster that has not joined yet will join undrained.
    Undrain {
        /// The cluster's name.
        name: ClusterName,
    },
    /// Makes an exporter the owner of services. Then only its own routes, TrafficPolicy and required policy are in force.
    TransferOwnership {
        /// The services.
        services: BTreeSet<ServiceKey>,
        /// The new owner.
        to: ClusterName,
    },
}

/// The admission settings of a cluster that joins with tokens of its issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddCluster {
    /// The cluster's name.
    pub name: ClusterName,
    /// The cluster's trust domain. `None` means the default, or the current one if the cluster is already a member.
    pub trust_domain: Option<TrustDomain>,
    /// The namespaces that the cluster may export from. `None` means the default, or the current grant if it is already a
    /// member.
    pub exports: Option<NamespaceGrant>,
    /// The namespaces that the cluster may import into. `None` means the default, or the current grant if it is already a
    /// member.
    pub imports: Option<NamespaceGrant>,
    /// The namespaces whose identities other clusters accept from the cluster. `None` means all, or the current grant if it
    /// is already a member.
    pub identities: Option<NamespaceGrant>,
    /// Whether the cluster is drained. A declared admission drains or undrains a member only when this value changes, so that
    /// it does not undo a later command.
    pub drained: bool,
    /// The issuer that must sign the tokens.
    pub issuer: TokenIssuer,
    /// The subject that the tokens must have.
    pub subject: Subject,
    /// Whether an Admission object in the servers' cluster declares this admission, which then ends with the object.
    pub declared: bool,
}

/// One change to a cluster's own catalog.
#[derive(Debug, Clone, PartialEq)]
pub enum CatalogChange {
    /// Sets the cluster's default network, default locality and probe endpoints.
    PutProfile {
        /// The default network of the cluster's endpoints.
        network: NetworkName,
        /// The default locality of the cluster's endpoints.
        locality: Locality,
        /// The addresses at which other clusters probe this cluster.
        probes: Vec<GatewayAddress>,
    },
    /// Creates or replaces an export, and keeps its endpoints.
    PutExport {
        /// The exported service.
        service: ServiceKey,
        /// The new export.
        export: Export,
    },
    /// Removes an export with its endpoints.
    RemoveExport {
        /// The service whose export is removed.
        service: ServiceKey,
    },
    /// Creates or replaces endpoints, at most 100 per change.
    PutEndpoints {
        /// The service that the endpoints belong to.
        service: ServiceKey,
        /// The endpoints to create or replace.
        endpoints: Vec<Endpoint>,
    },
    /// Removes endpoints of a service.
    RemoveEndpoints {
        /// The service that the endpoints belong to.
        service: ServiceKey,
        /// The endpoint ids.
        ids: BTreeSet<EndpointId>,
    },
    /// Removes all endpoints of a service except the listed ones. Used when a service is resent in full.
    RetainEndpoints {
        /// The service that the endpoints belong to.
        service: ServiceKey,
        /// The IDs of the endpoints to keep.
        ids: BTreeSet<EndpointId>,
    },
    /// Replaces the cluster's gateways.
    PutGateways {
        /// The complete new list of gateways.
        gateways: Vec<Gateway>,
    },
    /// Replaces the cluster's trust bundle.
    PutBundle {
        /// The new trust bundle.
        bundle: Bundle,
    },
    /// Replaces the cluster's interest: the namespaces that it imports into.
    PutInterest {
        /// The namespaces that the cluster imports into.
        namespaces: BTreeSet<Namespace>,
    },
    /// Reports changes in the health (up or down) of the cluster's lanes, its paths to other clusters. At the start of a
    /// session it reports all lanes.
    PutLanes {
        /// The health check results, each as (probed cluster, up or down, round-trip time in microseconds).
        lanes: Vec<(ClusterName, LaneVerdict, Option<u32>)>,
    },
    /// Removes the lanes (health check results) for clusters that this cluster no longer probes.
    RemoveLanes {
        /// The clusters that are no longer probed.
        targets: BTreeSet<ClusterName>,
    },
    /// Marks the session's catalog as complete. Exports that are not listed are removed.
    Synced {
        /// Every service that the cluster exports.
        services: BTreeSet<ServiceKey>,
    },
}
