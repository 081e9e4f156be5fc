//! Commands: the only way that the state changes.

use crate::identity::{ClusterId, FederationId, InstanceId, Principal, ServerId, SessionId};
use crate::model::endpoint::{Endpoint, Gateway, GatewayAddress, Locality};
use crate::model::service::Export;
use crate::model::trust_bundle::Bundle;
use crate::name::{
    ClusterName, ClusterUid, EndpointId, Namespace, NetworkName, ServiceKey, Subject, TrustDomain,
};
use crate::state::{Grant, Hash, Issuer, LaneVerdict, Limits, TokenScope};
use crate::time::Millis;
use std::collections::BTreeSet;

/// The version of the command set that this build understands.
///
/// 2: clusters join by tokens of their issuers ([`AdminAction::AddCluster`], [`Action::JoinByIssuer`]) and state which
/// Kubernetes cluster they are.
///
/// 3: the exports of one cluster have a weight that they can not pass; a removed cluster's other tokens go with it; an agent's
/// lanes outlast its connection.
///
/// 4: the names of clusters have up to 63 characters; a join token admits a member again ([`Action::Readmit`]); endpoints say
/// whether they drain, and whether they are stray; servers say how much state they can hold ([`Action::PutCapacity`]); roots
/// whose number is far ahead of the time keep no later ones out.
///
/// 5: admissions follow objects, and end with them ([`AdminAction::EndAdmission`]); after a restore, the keys of new clusters are
/// of its generation.
pub const VERSION: u32 = 5;
/// The version from which on names of clusters may be [long](ClusterName::is_long).
pub const LONG_NAMES: u32 = 4;
/// The version from which on a join token admits a member again.
const READMISSION: u32 = 4;
/// The version from which on an endpoint may say that it [drains](Endpoint::draining) or is [stray](Endpoint::stray).
const DRAINING: u32 = 4;
/// The version from which on gateways keep away from stray endpoints of new exports.
pub(crate) const STRICT: u32 = 4;

/// The version from which on an admission may [follow an object](AddCluster::declared).
pub const DECLARED: u32 = 5;

/// The version from which on the keys of new clusters are of the generation of the latest restore.
pub(crate) const ANEW: u32 = 5;

/// The version from which on servers say how much state they can hold.
pub const CAPACITY: u32 = 4;

/// The most changes in one catalog write.
pub const CATALOG_CHANGES: usize = 1_000;

/// One entry of the log.
#[derive(Debug, Clone, PartialEq)]
pub struct Command {
    /// The lowest command version that understands this. A replica below it stops with a message.
    pub min_version: u32,
    /// The proposer's clock; made monotone by `apply`.
    pub at: Millis,
    /// Who asked for it, as the receiving server authenticated them; `None` for the server's own decisions.
    pub principal: Option<Principal>,
    /// What to do.
    pub action: Action,
}

/// What a command does.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Makes the federation; the first command of every log.
    Found {
        /// Its id.
        federation: FederationId,
        /// Its trust domain.
        trust_domain: TrustDomain,
        /// Bounds for members.
        limits: Limits,
    },
    /// Records or updates a server's addresses.
    PutServer {
        /// Its raft id.
        id: ServerId,
        /// Where peers, agents and administrators dial it.
        address: String,
        /// Where its status API answers.
        status_address: String,
    },
    /// Records how much state a server can hold.
    PutCapacity {
        /// Its raft id.
        id: ServerId,
        /// In bytes of memory, about.
        bytes: u64,
    },
    /// Raises the version that gates commands; a lower one than holds changes nothing.
    RaiseVersion {
        /// The version that every server was found to understand.
        version: u32,
    },
    /// Forgets a server that left the raft group.
    RemoveServer {
        /// Its raft id.
        id: ServerId,
    },
    /// An administrator's command, retried under the same key without a second effect.
    Admin {
        /// Chosen by the caller, unique per intent, by [`admin_key`]. Another administrator's is another key.
        key: [u8; 16],
        /// The command.
        action: AdminAction,
    },
    /// Consumes a join token. The same key may retry; another is refused.
    Join {
        /// The SHA-256 of the token's secret.
        token: Hash,
        /// SHA-256 of the public key in the certificate request.
        key: Hash,
        /// The expiry of the certificate that will be issued.
        not_after: Millis,
    },
    /// Admits a member again by a join token that was made for it. Ends its former keys.
    Readmit {
        /// The SHA-256 of the token's secret.
        token: Hash,
        /// By which key the joiner proved who it is.
        former: FormerKey,
        /// SHA-256 of the public key in the certificate request.
        key: Hash,
        /// The expiry of the certificate that will be issued.
        not_after: Millis,
    },
    /// Takes a cluster in by a token of its issuer, which the proposing server verified by the cluster's admission.
    JoinByIssuer {
        /// What was proved.
        proof: Proof,
        /// SHA-256 of the public key in the certificate request.
        key: Hash,
        /// The expiry of the certificate that will be issued.
        not_after: Millis,
    },
    /// Records that a cluster's agent renewed its certificate.
    Renew {
        /// The cluster.
        cluster: ClusterId,
        /// SHA-256 of the public key of the new certificate.
        key: Hash,
        /// Its expiry.
        not_after: Millis,
    },
    /// Opens a session: revives the lease, fences the older session, clears lanes. Refused while another instance
    /// holds an open session under a live lease.
    OpenSession {
        /// The cluster.
        cluster: ClusterId,
        /// The new session.
        session: SessionId,
        /// The agent's process.
        instance: InstanceId,
        /// Which Kubernetes cluster this is; `None` where the agent's source has no such thing.
        uid: Option<ClusterUid>,
    },
    /// A write to a cluster's own catalog.
    Catalog {
        /// The cluster.
        cluster: ClusterId,
        /// The session; another than the current one is answered [`CatalogError::Fenced`].
        session: SessionId,
        /// 1 more than the last; the same number again is answered again without effect.
        sequence: u64,
        /// The changes, applied in order; one that is refused leaves the others in effect.
        changes: Vec<CatalogChange>,
    },
    /// The lease of this session lapsed. Ignored for another session.
    Lapse {
        /// The cluster.
        cluster: ClusterId,
        /// The session that was silent.
        session: SessionId,
    },
    /// The stream of this session ended, or nothing is heard of it: another instance may take over. Nothing else
    /// changes. Ignored for another session.
    Close {
        /// The cluster.
        cluster: ClusterId,
        /// The session whose stream ended.
        session: SessionId,
    },
    /// A heartbeat came from a lapsed session. Ignored for another session.
    Revive {
        /// The cluster.
        cluster: ClusterId,
        /// The session that was heard.
        session: SessionId,
    },
}

/// What a token of an issuer proves, as the server that verified it says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    /// The cluster that it lets join.
    pub cluster: ClusterName,
    /// The admission by which it was verified: [`crate::state::Admission::put`].
    pub admission: u64,
    /// The SHA-256 of what the issuer signed.
    pub token: Hash,
    /// When the token runs out.
    pub expires: Millis,
    /// Which Kubernetes cluster the joiner says that it is.
    pub uid: Option<ClusterUid>,
}

/// A key that a cluster's agent had, as the server that verified its signature and certificate says. The certificate may have
/// expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormerKey {
    /// Whose it was.
    pub cluster: ClusterId,
    /// Its generation: [`crate::state::Cluster::generation`].
    pub generation: u32,
}

impl Action {
    /// The lowest command version that has all of it.
    #[must_use]
    pub fn version(&self) -> u32 {
        match self {
            // A new federation begins with all that its first server understands.
            Action::Found { .. } => VERSION,
            Action::Admin {
                action:
                    AdminAction::EndAdmission { .. } | AdminAction::AddCluster(AddCluster { declared: true, .. }),
                ..
            } => DECLARED,
            _ if self.has_long_name() => LONG_NAMES,
            Action::Readmit { .. }
            | Action::Admin {
                action: AdminAction::CreateToken { scope: TokenScope::Member { .. }, .. },
                ..
            } => READMISSION,
            Action::Catalog { changes, .. } if changes.iter().any(CatalogChange::tells_more) => DRAINING,
            Action::PutCapacity { .. } => CAPACITY,
            Action::JoinByIssuer { .. }
            | Action::Admin { action: AdminAction::AddCluster(_), .. }
            | Action::OpenSession { uid: Some(_), .. } => 2,
            _ => 1,
        }
    }

    /// Whether a cluster is named in it in a way that older servers refuse.
    fn has_long_name(&self) -> bool {
        match self {
            Action::Admin { action, .. } => match action {
                AdminAction::CreateToken { scope: TokenScope::Cluster { name, .. }, .. }
                | AdminAction::RemoveCluster { name }
                | AdminAction::EndAdmission { name }
                | AdminAction::AddCluster(AddCluster { name, .. }) => name.is_long(),
                AdminAction::CreateToken { .. } => false,
            },
            Action::JoinByIssuer { proof, .. } => proof.cluster.is_long(),
            Action::Catalog { changes, .. } => changes.iter().any(CatalogChange::has_long_name),
            _ => false,
        }
    }
}

impl CatalogChange {
    /// The change as a federation of this version knows it: agents may be newer. An endpoint that drains is not ready there, and
    /// none is stray.
    #[must_use]
    pub fn within(mut self, version: u32) -> Self {
        if let CatalogChange::PutEndpoints { endpoints, .. } = &mut self
            && version < DRAINING
        {
            for endpoint in endpoints {
                (endpoint.draining, endpoint.stray) = (false, false);
            }
        }
        self
    }

    /// Whether it says something of endpoints that older servers do not know.
    fn tells_more(&self) -> bool {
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

/// How far an administrator's clock may be ahead of the servers'.
pub const ADMIN_SKEW_MS: u64 = 600_000;

/// The key of an administrator's command: when it was issued, by the caller's clock, and bytes that are no other
/// command's. What was issued so long ago that its answer is not kept is known by its key, and never run again.
#[must_use]
pub fn admin_key(issued: Millis, unique: [u8; 10]) -> [u8; 16] {
    let mut key = [0; 16];
    key[..6].copy_from_slice(&issued.0.to_be_bytes()[2..]);
    key[6..].copy_from_slice(&unique);
    key
}

/// When the command of a key was issued.
#[must_use]
pub fn issued(key: &[u8; 16]) -> Millis {
    Millis(key[..6].iter().fold(0, |ms, byte| ms << 8 | u64::from(*byte)))
}

/// What administrators do.
#[derive(Debug, Clone, PartialEq)]
pub enum AdminAction {
    /// Makes a join token.
    CreateToken {
        /// The SHA-256 of its secret.
        hash: Hash,
        /// What it admits; a server's id is given by `apply` when 0.
        scope: TokenScope,
        /// When it stops working.
        expires: Millis,
    },
    /// Removes a cluster: revokes, drops exports and bundle from every view, and takes back that it may join.
    RemoveCluster {
        /// Its name.
        name: ClusterName,
    },
    /// Lets a cluster join by tokens of its issuer, or changes by which.
    AddCluster(AddCluster),
    /// Takes back that a cluster may join, where that followed an object which is gone. A member stays one.
    EndAdmission {
        /// Its name.
        name: ClusterName,
    },
}

/// What an administrator says of a cluster that joins by tokens of its issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddCluster {
    /// Its name.
    pub name: ClusterName,
    /// Its trust domain; `None` for the usual one, or the one that it has.
    pub trust_domain: Option<TrustDomain>,
    /// What it may export; `None` for the default, or what it may already.
    pub exports: Option<Grant>,
    /// What it may import; the same.
    pub imports: Option<Grant>,
    /// Whose tokens.
    pub issuer: Issuer,
    /// Whom they must speak for.
    pub subject: Subject,
    /// Whether this follows an object of the servers' cluster, and ends with it.
    pub declared: bool,
}

/// One change to a cluster's own catalog.
#[derive(Debug, Clone, PartialEq)]
pub enum CatalogChange {
    /// The cluster's default network and locality, and where its liveness is probed.
    PutProfile {
        /// The default network of its endpoints.
        network: NetworkName,
        /// Its default locality.
        locality: Locality,
        /// Probe endpoints.
        probes: Vec<GatewayAddress>,
    },
    /// Creates or replaces an export; its endpoints stay.
    PutExport {
        /// The service.
        service: ServiceKey,
        /// The export.
        export: Export,
    },
    /// Removes an export with its endpoints.
    RemoveExport {
        /// The service.
        service: ServiceKey,
    },
    /// Creates or replaces endpoints, at most 100 a change.
    PutEndpoints {
        /// The service.
        service: ServiceKey,
        /// The endpoints.
        endpoints: Vec<Endpoint>,
    },
    /// Removes endpoints.
    RemoveEndpoints {
        /// The service.
        service: ServiceKey,
        /// Their ids.
        ids: BTreeSet<EndpointId>,
    },
    /// Removes every endpoint but these (the end of a shard's resync).
    RetainEndpoints {
        /// The service.
        service: ServiceKey,
        /// The ids that stay.
        ids: BTreeSet<EndpointId>,
    },
    /// Replaces the gateways.
    PutGateways {
        /// The gateways.
        gateways: Vec<Gateway>,
    },
    /// Replaces the trust bundle.
    PutBundle {
        /// The bundle.
        bundle: Bundle,
    },
    /// Replaces the interest.
    PutInterest {
        /// The namespaces.
        namespaces: BTreeSet<Namespace>,
    },
    /// Lane transitions, or the whole lane state at session start.
    PutLanes {
        /// The lanes: probed cluster, verdict, round-trip time in microseconds.
        lanes: Vec<(ClusterName, LaneVerdict, Option<u32>)>,
    },
    /// Takes back what was said of these clusters: nobody here probes them now.
    RemoveLanes {
        /// The clusters that were probed.
        targets: BTreeSet<ClusterName>,
    },
    /// The session's catalog is complete: exports not named here are dropped.
    Synced {
        /// Every service that the cluster exports.
        services: BTreeSet<ServiceKey>,
    },
}
