//! The replicated state. It holds only source facts; views are derived from it and never stored.
//!
//! The maps share structure (`imbl`), so a clone is cheap: readers take a snapshot without a lock, and a slow watcher blocks
//! no writer. The state is a set of records ([`RecordKey`] to [`Record`]). The store persists only these records, so disk,
//! snapshots and backups share one format.

use crate::identity::{ClusterId, FederationId, InstanceId, ServerId, SessionId};
use crate::model::drain::Drain;
use crate::model::endpoint::{Gateway, Locality};
use crate::model::service::Export;
use crate::model::trust_bundle::Bundle;
use crate::name::{ClusterName, ClusterUid, Namespace, NetworkName, ServiceAccount, ServiceKey, TrustDomain};
use crate::time::{Millis, Revision};
use imbl::{OrdMap, OrdSet};
use std::collections::BTreeSet;
use std::sync::Arc;

mod admission;
mod endpoint_set;
mod export_usage;
mod grant;
mod ownership;
mod query;
mod records;
mod shards;
mod user;

pub use admission::{
    Admission, IssuerKey, MAX_AUTHORITIES, MAX_AUTHORITY_BYTES, MAX_KEY_BYTES, MAX_KEYS, MAX_KID,
    SignatureAlgorithm, TOKEN_CLOCK_SKEW_WINDOW_MS, TokenIssuer, UsedToken,
};
pub use endpoint_set::{EndpointAttributes, EndpointSet, StoredEndpoint};
pub use export_usage::ExportTally;
pub use ownership::{Exporter, PolicyRequirement, ServiceConfig, ServiceOwnership};
pub(crate) use query::{MEMBER_OVERHEAD_BYTES, NAMESPACE_OVERHEAD_BYTES};
pub use records::RecordError;
pub use shards::ServiceIndex;
pub use user::{
    FIRST_ADMIN, KUBERNETES_ADMIN, RESTORE_ADMIN, ROOT_KEY_ADMIN, UserCertificate, UserId, UserRecord,
    UserRole,
};

/// The SHA-256 of a secret or of a key; never the secret itself.
pub type Hash = [u8; 32];

/// The federation's replicated state.
#[derive(Debug, Clone, PartialEq)]
pub struct State {
    /// The federation's metadata.
    pub meta: FederationMeta,
    /// The federation servers, by ID.
    pub servers: OrdMap<ServerId, Arc<ServerRecord>>,
    /// Join tokens, by hash: unused ones, and used ones that their consumer may still retry.
    pub tokens: OrdMap<Hash, Arc<JoinTokenRecord>>,
    /// The clusters, members or not, that may join with tokens from their own issuers.
    pub admissions: OrdMap<ClusterName, Arc<Admission>>,
    /// The administrators and readers that were added or revoked.
    pub users: OrdMap<UserId, Arc<UserRecord>>,
    /// The member clusters, by ID.
    pub clusters: OrdMap<ClusterId, Arc<Cluster>>,
    /// The catalogs, as one shard per (service, exporting cluster). The key order makes a service's shards a contiguous
    /// range.
    pub shards: OrdMap<(ServiceKey, ClusterId), Arc<Shard>>,
    /// The services whose configuration is not simply that of their oldest export.
    pub ownership: OrdMap<ServiceKey, Arc<ServiceOwnership>>,
    /// The results of recent admin commands, which make retries idempotent.
    pub admin_results: OrdMap<AdminKey, Arc<AdminResult>>,
    /// Index: the current cluster ID for each name. Derived from `clusters`.
    pub by_name: OrdMap<ClusterName, ClusterId>,
    /// Index: the cluster bound to a trust domain. Derived from `clusters`.
    pub by_trust_domain: OrdMap<TrustDomain, ClusterId>,
    /// Index: the clusters that each namespace exists in. Derived from `clusters`.
    pub interested: OrdSet<(Namespace, ClusterId)>,
    /// Index: the services that each cluster exports. Derived from `shards`.
    pub exported: OrdSet<(ClusterId, ServiceKey)>,
    /// Index: the number and size of each cluster's exports. Derived from `shards`.
    pub tallies: OrdMap<ClusterId, ExportTally>,
    /// The estimated size of all exports: a cached sum of the per-cluster sizes in `tallies`.
    pub exports_bytes: u64,
    /// Further indexes. Derived from `shards`.
    pub service_index: ServiceIndex,
}

/// The federation's metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FederationMeta {
    /// The federation's ID.
    pub federation: FederationId,
    /// The federation's trust domain, for servers, agents and administrators.
    pub trust_domain: TrustDomain,
    /// The state's revision: the federation's generation, which a restore raises, and the raft index of the last applied
    /// command.
    pub revision: Revision,
    /// The command version that the servers agreed on. Newer commands are not allowed; see
    /// [`crate::command::Command::min_version`].
    pub cluster_version: u32,
    /// The next cluster id to assign.
    pub next_cluster: u64,
    /// The next server id to assign. Ids are never reused.
    pub next_server: u64,
    /// The next sequence number for ordering exports by when they were first observed.
    pub next_observed: u64,
    /// The log time: the latest timestamp of any command.
    pub now: Millis,
    /// Admin commands issued before this time get [`crate::reply::RefusalCode::Forgotten`], because their cached results may
    /// have been evicted.
    pub admin_floor: Millis,
    /// Per-cluster catalog limits.
    pub limits: CatalogLimits,
}

/// Limits on what one cluster may publish. A change above a limit is refused with a reason, and the other changes apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatalogLimits {
    /// The maximum number of exports per cluster.
    pub services: u32,
    /// The maximum number of endpoints per export.
    pub endpoints: u32,
    /// The maximum number of ports per export.
    pub ports: u32,
    /// The maximum total size of an export's labels and annotations, in bytes.
    pub label_bytes: u32,
    /// The maximum number of gateways per cluster.
    pub gateways: u32,
    /// The maximum number of namespaces that a cluster imports into.
    pub namespaces: u32,
}

impl Default for CatalogLimits {
    fn default() -> Self {
        CatalogLimits {
            services: 10_000,
            endpoints: 1_000,
            ports: 100,
            label_bytes: 64 * 1024,
            gateways: 64,
            namespaces: 10_000,
        }
    }
}

/// The state record of one federation server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerRecord {
    /// The server's raft ID.
    pub id: ServerId,
    /// The `host:port` that peers, agents and administrators dial.
    pub address: String,
    /// The `host:port` of the status API.
    pub status_address: String,
    /// Approximately how many bytes of state the server can hold. 0 if unreported.
    pub capacity: u64,
}

/// A single-use join token. Only the hash of its secret is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinTokenRecord {
    /// The SHA-256 hash of the token's secret.
    pub hash: Hash,
    /// The cluster or server that the token lets join.
    pub scope: TokenScope,
    /// The token's expiry.
    pub expires: Millis,
    /// Set once the join token is used. Holds the hash of the public key that used it; only that key may retry the join.
    pub consumed: Option<TokenConsumption>,
}

/// The cluster or server that a join token admits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TokenScope {
    /// The token admits a new cluster, and fixes its name, trust domain and grants.
    Cluster {
        /// The new cluster's name.
        name: ClusterName,
        /// The new cluster's trust domain.
        trust_domain: TrustDomain,
        /// The namespaces that the cluster may export from.
        exports: NamespaceGrant,
        /// The namespaces that the cluster may import into.
        imports: NamespaceGrant,
        /// The namespaces whose identities other clusters accept from the cluster.
        identities: NamespaceGrant,
    },
    /// The token admits a federation server.
    Server {
        /// The new server's ID, assigned when the token was created.
        id: ServerId,
    },
    /// An existing member to readmit. Its agent must prove its identity with its previous key.
    Member {
        /// The ID of the member cluster to readmit.
        id: ClusterId,
    },
}

/// Records the use of a join token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenConsumption {
    /// SHA-256 of the public key of the certificate request.
    pub key: Hash,
    /// The cluster that joined with the token; `None` for a server's token.
    pub cluster: Option<ClusterId>,
}

/// A list of namespace patterns; `*` matches any run of characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamespaceGrant {
    /// The namespace patterns. An empty list grants nothing.
    pub namespaces: Vec<String>,
}

/// One member cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct Cluster {
    /// The cluster's ID, never reused.
    pub id: ClusterId,
    /// The cluster's name.
    pub name: ClusterName,
    /// The cluster's trust domain, unique and immutable.
    pub trust_domain: TrustDomain,
    /// The Kubernetes cluster UID, once the agent has reported it.
    pub uid: Option<ClusterUid>,
    /// The namespaces that the cluster may export from.
    pub exports: NamespaceGrant,
    /// The namespaces that the cluster may import into.
    pub imports: NamespaceGrant,
    /// The namespaces whose identities other clusters accept from this cluster.
    pub identities: NamespaceGrant,
    /// Set while the cluster is drained.
    pub drain: Option<Arc<Drain>>,
    /// The time when the cluster joined.
    pub joined: Millis,
    /// SHA-256 of the public key that last enrolled or renewed, and the expiry of that certificate.
    pub certificate: CertificateRecord,
    /// The key generation, stated in the cluster's certificates. It starts at 0, or at the restore's generation, and rises
    /// with each readmission. Keys of older generations are revoked.
    pub generation: u32,
    /// The agent's current session, or `None` before the first one.
    pub session: Option<Session>,
    /// The agent's liveness lease.
    pub lease: Lease,
    /// The default network of the cluster's endpoints.
    pub network: NetworkName,
    /// The cluster's default locality.
    pub locality: Locality,
    /// The cluster's trust bundle, once published.
    pub bundle: Option<Arc<Bundle>>,
    /// The cluster's gateways.
    pub gateways: Arc<Vec<Gateway>>,
    /// The addresses at which other clusters probe this cluster, also in a flat network. The proxies at these addresses
    /// present the cluster's gateway identity.
    pub probes: Arc<Vec<crate::model::endpoint::GatewayAddress>>,
    /// The namespaces that exist in the cluster and that it imports into.
    pub interest: Arc<BTreeSet<Namespace>>,
    /// The cluster's lane reports since its agent started: its health check results for the clusters that it probes.
    pub lanes: OrdMap<ClusterId, Lane>,
}

/// The certificate that a cluster's agent holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateRecord {
    /// The SHA-256 hash of the certificate's public key (SPKI).
    pub key: Hash,
    /// The certificate's expiry time.
    pub not_after: Millis,
}

/// The session in which an agent publishes its cluster's catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The session ID. It also identifies the client of every write in the session.
    pub id: SessionId,
    /// The agent instance that opened the session.
    pub instance: InstanceId,
    /// The time when the session was opened.
    pub opened: Millis,
    /// Whether the agent has sent its full catalog in this session. Until then, nothing from the previous catalog is
    /// removed.
    pub synced: bool,
    /// The sequence of the last applied write, 0 before the first.
    pub sequence: u64,
    /// The cached result of the last applied write, returned to a retry.
    pub last_result: Arc<crate::reply::CatalogResult>,
    /// The agent instance that this session fenced, and when. Shown in the status API.
    pub fenced: Option<(InstanceId, Millis)>,
    /// Whether the catalog session's stream has ended. If so, another agent instance may open a session even though the
    /// lease is live.
    pub closed: bool,
    /// The last agent instance that was refused because another holds the session, and since when. Shown in the status API.
    pub refused: Option<(InstanceId, Millis)>,
}

/// A cluster's liveness lease, which its agent renews with heartbeats to the federation servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lease {
    /// The cluster's agent never opened a catalog session, so it never had a lease.
    Never,
    /// The lease is live, according to the log.
    Live {
        /// When the lease became live.
        since: Millis,
    },
    /// The raft leader received no heartbeat from the agent for a whole lease TTL.
    Lapsed {
        /// When the lease expired.
        since: Millis,
    },
}

/// A cluster's report on whether it reaches another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lane {
    /// Whether the health probes on this lane (the path from one cluster to another) succeed.
    pub verdict: LaneVerdict,
    /// When the lane (the path from one cluster to another) last went up or down, by the raft log's clock.
    pub since: Millis,
    /// The round-trip time of a probe at the last report, in microseconds.
    pub rtt_us: Option<u32>,
}

/// Whether a lane (the health-checked path from one cluster to another) is up or down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaneVerdict {
    /// The health probes to the other cluster succeed.
    Up,
    /// The health probes to the other cluster fail (debounced: after 3 failures).
    Down,
}

/// One service of one exporting cluster: its export and its endpoints.
#[derive(Debug, Clone, PartialEq)]
pub struct Shard {
    /// The cluster's export of the service.
    pub export: Arc<Export>,
    /// The export's position in the order in which the servers first saw exports; smaller is older. Preserved across resync
    /// and restore.
    pub observed: u64,
    /// The exporter's endpoints.
    pub endpoints: EndpointSet,
    /// The revision at which the export or its endpoints last actually changed.
    pub changed: Revision,
    /// Whether gateways skip the export's stray endpoints (addresses that belong to no pod). False for exports created
    /// before command version 4.
    pub strict: bool,
    /// Whether the record and the size estimate have the attributes that endpoints share only once. True from the shard's
    /// first change at [`crate::command::GROUPED_ENDPOINTS_VERSION`].
    pub grouped: bool,
}

/// The key of an admin command's result: its log index, so that the oldest is evicted first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AdminKey(pub u64);

/// The cached result of an admin command, which makes retries idempotent. Only the most recent results are kept.
#[derive(Debug, Clone, PartialEq)]
pub struct AdminResult {
    /// The administrator. Idempotency keys are scoped per administrator.
    pub by: ServiceAccount,
    /// The idempotency key that the caller chose.
    pub key: [u8; 16],
    /// The reply that a retry of the admin command gets.
    pub reply: crate::reply::Reply,
}

/// The maximum number of cached admin command results.
pub const MAX_ADMIN_RESULTS: usize = 1024;

/// The key of one record of the state.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKey {
    /// The key of [`State::meta`].
    Meta,
    /// The key of an entry in [`State::servers`].
    Server(ServerId),
    /// The key of an entry in [`State::tokens`].
    Token(Hash),
    /// The key of an entry in [`State::clusters`].
    Cluster(ClusterId),
    /// The key of an entry in [`State::shards`].
    Shard(ServiceKey, ClusterId),
    /// The key of an entry in [`State::admin_results`].
    AdminResult(AdminKey),
    /// The key of an entry in [`State::admissions`].
    Admission(ClusterName),
    /// The key of an entry in [`State::users`].
    User(UserId),
    /// The key of an entry in [`State::ownership`].
    Ownership(ServiceKey),
}

/// One record of the state.
#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    /// The federation's metadata.
    Meta(FederationMeta),
    /// A federation server's record.
    Server(Arc<ServerRecord>),
    /// A join token's record.
    Token(Arc<JoinTokenRecord>),
    /// A member cluster's record.
    Cluster(Arc<Cluster>),
    /// A shard (one cluster's export of one service, with its endpoints), with its key.
    Shard(ServiceKey, ClusterId, Arc<Shard>),
    /// An admin command's result, with its key.
    AdminResult(AdminKey, Arc<AdminResult>),
    /// A cluster's admission record.
    Admission(Arc<Admission>),
    /// An administrator's or a reader's record.
    User(Arc<UserRecord>),
    /// The ownership of a service, with its key.
    Ownership(ServiceKey, Arc<ServiceOwnership>),
}
