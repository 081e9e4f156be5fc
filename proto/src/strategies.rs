//! Proptest strategies for small domain values of every shape, also used by other crates.

mod summary;

pub use summary::{proxy_stats_report, summary};

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use sealane_core::command::{
    Action, AddCluster, AdminAction, COMMAND_VERSION, CatalogChange, Command, IssuerTokenProof, PreviousKey,
};
use sealane_core::identity::{ClusterId, FederationId, InstanceId, Principal, ServerId, SessionId, SpiffeId};
use sealane_core::model::drain::{Drain, DrainSpec};
use sealane_core::model::endpoint::{Endpoint, Gateway, GatewayAddress, GatewayHost, Locality};
use sealane_core::model::routing::{FederatedObject, FederatedRouting, RouteSender};
use sealane_core::model::service::ExportProtection;
use sealane_core::model::service::{
    Export, ExportSpec, InternalTrafficPolicy, InvalidExportReason, IpFamily, Port, Protocol, ServiceType,
    SessionAffinity, Tier,
};
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::name::{NameError, ServiceKey};
use sealane_core::reply::{
    CatalogError, CatalogResult, ClusterUidMismatch, JoinOutcome, Refusal, RefusalCode, Reply, SessionError,
};
use sealane_core::state::{
    AdminKey, AdminResult, Admission, CatalogLimits, CertificateRecord, Cluster, EndpointSet, FederationMeta,
    Hash, IssuerKey, JoinTokenRecord, Lane, LaneVerdict, Lease, NamespaceGrant, Record, RecordKey,
    ServerRecord, Session, Shard, SignatureAlgorithm, StoredEndpoint, TokenConsumption, TokenIssuer,
    TokenScope, UsedToken, UserCertificate, UserId, UserRecord, UserRole,
};
use sealane_core::state::{PolicyRequirement, ServiceOwnership};
use sealane_core::time::{Millis, Revision};
use sealane_core::view::{
    Candidate, CandidateRoute, Conflict, ConflictField, ExportStatus, Import, Peer, Standing,
    TlsTerminationCounts, UnreachableReason, ViewItem, ViewKey,
};
use std::fmt::Debug;
use std::net::IpAddr;
use std::str::FromStr;
use std::sync::Arc;

/// Generates a name of any type from a regex. The regex must match only valid names.
fn named<T: FromStr<Err = NameError> + Debug>(pattern: &'static str) -> BoxedStrategy<T> {
    pattern.prop_map(|text: String| text.parse().expect("the pattern generates only valid names")).boxed()
}

/// Generates an RFC 1123 label as a name of any type.
pub fn label<T: FromStr<Err = NameError> + Debug>() -> BoxedStrategy<T> {
    named("[a-z0-9]([a-z0-9-]{0,6}[a-z0-9])?")
}

/// Generates a service key. There are few namespaces, so some are prefixes of others.
pub fn service() -> impl Strategy<Value = ServiceKey> {
    (label(), label()).prop_map(|(namespace, name)| ServiceKey { namespace, name })
}

/// Generates a SPIFFE ID with an arbitrary path.
pub fn spiffe_id() -> impl Strategy<Value = SpiffeId> {
    named("spiffe://[a-z0-9._-]{1,8}/[A-Za-z0-9_]{1,8}(/[A-Za-z0-9_-]{1,8}){0,2}")
}

/// Generates a short string of arbitrary characters.
fn text() -> impl Strategy<Value = String> {
    "\\PC{0,12}"
}

fn millis() -> impl Strategy<Value = Millis> {
    any::<u64>().prop_map(Millis)
}

fn server_id() -> impl Strategy<Value = ServerId> {
    (1..=u64::MAX).prop_map(ServerId)
}

fn cluster_id() -> impl Strategy<Value = ClusterId> {
    any::<u64>().prop_map(ClusterId)
}

fn session_id() -> impl Strategy<Value = SessionId> {
    any::<[u8; 16]>().prop_map(SessionId)
}

fn instance_id() -> impl Strategy<Value = InstanceId> {
    any::<[u8; 16]>().prop_map(InstanceId)
}

/// Generates an arbitrary revision.
pub fn revision() -> impl Strategy<Value = Revision> {
    any::<(u64, u64)>().prop_map(|(generation, index)| Revision { generation, index })
}

fn hash() -> impl Strategy<Value = Hash> {
    any::<Hash>()
}

fn port_number() -> impl Strategy<Value = u16> {
    1..=u16::MAX
}

/// Generates an arbitrary locality.
pub fn locality() -> impl Strategy<Value = Locality> {
    (option::of(named("[A-Za-z0-9._-]{0,6}")), option::of(named("[A-Za-z0-9._-]{0,6}")))
        .prop_map(|(region, zone)| Locality { region, zone })
}

/// Generates an arbitrary endpoint.
pub fn endpoint() -> impl Strategy<Value = Endpoint> {
    let location = (locality(), option::of(label()), option::of(label()));
    (
        named("e-[a-z2-7]{13}"),
        any::<IpAddr>(),
        btree_map(label(), port_number(), 0..3),
        any::<(bool, bool, bool)>(),
        location,
        option::of(spiffe_id()),
        option::of(port_number()),
    )
        .prop_map(
            |(
                id,
                address,
                ports,
                (ready, draining, stray),
                (locality, hostname, network),
                spiffe_id,
                inbound_port,
            )| Endpoint {
                id,
                address,
                ports: Arc::new(ports),
                ready,
                draining,
                locality,
                spiffe_id,
                inbound_port,
                hostname,
                network,
                stray,
            },
        )
}

/// Generates an arbitrary gateway address.
pub fn gateway_address() -> impl Strategy<Value = GatewayAddress> {
    let host = prop_oneof![any::<IpAddr>().prop_map(GatewayHost::Ip), label().prop_map(GatewayHost::Dns)];
    (host, port_number()).prop_map(|(host, port)| GatewayAddress { host, port })
}

/// Generates an arbitrary gateway.
pub fn gateway() -> impl Strategy<Value = Gateway> {
    (gateway_address(), label(), locality(), any::<u32>(), any::<bool>()).prop_map(
        |(address, network, locality, weight, ready)| Gateway { address, network, locality, weight, ready },
    )
}

/// Generates a trust bundle whose roots are random bytes, not certificates.
pub fn bundle() -> impl Strategy<Value = Bundle> {
    (label(), any::<u64>(), any::<u32>(), vec(vec(any::<u8>(), 1..20), 1..=8)).prop_map(
        |(trust_domain, sequence, refresh_hint_s, roots)| Bundle {
            trust_domain,
            sequence,
            refresh_hint_s,
            roots,
        },
    )
}

fn port() -> impl Strategy<Value = Port> {
    let protocol = select(vec![Protocol::Tcp, Protocol::Udp, Protocol::Sctp]);
    (named("([a-z][a-z0-9]{0,5})?"), protocol, port_number(), option::of(text()))
        .prop_map(|(name, protocol, port, app_protocol)| Port { name, protocol, port, app_protocol })
}

fn federated_object() -> impl Strategy<Value = FederatedObject> {
    (text(), text(), any::<u64>(), millis(), text(), text(), btree_set(named("[a-z]{1,5}"), 0..2)).prop_map(
        |(kind, name, generation, created, spec, summary, parent_subsets)| FederatedObject {
            kind,
            name,
            generation,
            created,
            spec: spec.into(),
            summary,
            parent_subsets,
        },
    )
}

fn federated_routing() -> impl Strategy<Value = Arc<FederatedRouting>> {
    let sender =
        (label(), vec(any::<u32>(), 0..3)).prop_map(|(cluster, objects)| RouteSender { cluster, objects });
    (label(), vec(federated_object(), 1..3), vec(sender, 0..3), btree_map(label(), any::<u32>(), 0..3))
        .prop_map(|(cluster, objects, senders, unready)| {
            Arc::new(FederatedRouting { cluster, objects, senders, unready })
        })
}

fn protection() -> BoxedStrategy<ExportProtection> {
    let names =
        (option::of(text()), btree_set(text(), 0..2)).prop_map(|(required_policy, enforced_policies)| {
            ExportProtection { required_policy, enforced_policies }
        });
    prop_oneof![Just(ExportProtection::default()), names].boxed()
}

fn identities() -> BoxedStrategy<NamespaceGrant> {
    prop_oneof![3 => Just(NamespaceGrant::all()), 1 => grant()].boxed()
}

fn drain_spec() -> BoxedStrategy<DrainSpec> {
    (0u8..=100, any::<(Option<u64>, Option<u64>, bool)>(), text())
        .prop_map(|(keep_percent, (duration_ms, close_after_ms, gateways), reason)| DrainSpec {
            keep_percent,
            duration_ms,
            close_after_ms,
            gateways,
            reason,
        })
        .boxed()
}

fn drain() -> BoxedStrategy<Option<Arc<Drain>>> {
    let drain = (drain_spec(), millis(), option::of(label()))
        .prop_map(|(spec, since, by)| Arc::new(Drain { spec, since, by }));
    option::weighted(0.3, drain).boxed()
}

fn ownership() -> BoxedStrategy<ServiceOwnership> {
    let requirement =
        (text(), cluster_id()).prop_map(|(policy, set_by)| PolicyRequirement { policy, set_by });
    (vec(cluster_id(), 0..3), vec(federated_object(), 0..2), option::of(requirement))
        .prop_map(|(precedence, retained, requirement)| ServiceOwnership {
            precedence,
            retained,
            requirement,
        })
        .boxed()
}

/// The spec of a valid export.
pub fn export_spec() -> impl Strategy<Value = ExportSpec> {
    let sentences = || btree_map(text(), text(), 0..3);
    let affinity = (select(vec![SessionAffinity::None, SessionAffinity::ClientIp]), option::of(any::<u32>()));
    (
        select(vec![ServiceType::ClusterSetIp, ServiceType::Headless]),
        vec(port(), 0..3),
        affinity,
        select(vec![InternalTrafficPolicy::Cluster, InternalTrafficPolicy::Local]),
        option::of(text()),
        vec(select(vec![IpFamily::V4, IpFamily::V6]), 0..3),
        (sentences(), sentences(), vec(federated_object(), 0..2).boxed(), protection()),
    )
        .prop_map(
            |(
                service_type,
                ports,
                affinity,
                policy,
                distribution,
                ip_families,
                (labels, annotations, routing, protection),
            )| {
                ExportSpec {
                    service_type,
                    ports,
                    session_affinity: affinity.0,
                    session_affinity_timeout_s: affinity.1,
                    internal_traffic_policy: policy,
                    traffic_distribution: distribution,
                    ip_families,
                    labels,
                    annotations,
                    routing,
                    protection: Box::new(protection),
                }
            },
        )
}

/// Generates an arbitrary export.
pub fn export() -> impl Strategy<Value = Export> {
    let spec = prop_oneof![
        4 => export_spec().prop_map(Ok),
        1 => select(vec![InvalidExportReason::NoService, InvalidExportReason::InvalidServiceType]).prop_map(Err),
    ];
    (spec, option::of(btree_set(label(), 0..3)), millis()).prop_map(|(spec, importers, created)| Export {
        spec,
        importers,
        created,
    })
}

/// Generates an arbitrary shard: one cluster's export of a service, with its endpoints.
pub fn shard() -> impl Strategy<Value = Shard> {
    let endpoints = vec((endpoint(), any::<bool>()), 0..6).prop_map(|drawn| {
        // Let some endpoints have the attributes of the one before.
        let mut endpoints: Vec<StoredEndpoint> = Vec::new();
        for (endpoint, is_alike) in drawn {
            let mut endpoint = StoredEndpoint::from(endpoint);
            if let Some(last) = endpoints.last().filter(|_| is_alike) {
                endpoint.attributes = last.attributes.clone();
            }
            endpoints.push(endpoint);
        }
        endpoints.into_iter().collect::<EndpointSet>()
    });
    (export(), any::<u64>(), endpoints, revision(), any::<[bool; 2]>()).prop_map(
        |(export, observed, endpoints, changed, [strict, grouped])| Shard {
            export: Arc::new(export),
            observed,
            endpoints,
            changed,
            strict,
            grouped,
        },
    )
}

/// Generates an arbitrary refusal: the error code and message of a rejected write.
pub fn refusal() -> impl Strategy<Value = Refusal> {
    use RefusalCode::{Consumed, Exists, Expired, Forbidden, Forgotten, Invalid, NotFound};
    (select(vec![NotFound, Exists, Forbidden, Expired, Consumed, Invalid, Forgotten]), text())
        .prop_map(|(code, message)| Refusal { code, message })
}

fn catalog_result() -> impl Strategy<Value = CatalogResult> {
    vec((any::<u32>(), refusal()), 0..3).prop_map(|refused| CatalogResult { refused })
}

fn verdict() -> impl Strategy<Value = LaneVerdict> {
    select(vec![LaneVerdict::Up, LaneVerdict::Down])
}

/// Generates an arbitrary catalog change.
pub fn catalog_change() -> impl Strategy<Value = CatalogChange> {
    let ids = || btree_set(named("e-[a-z2-7]{13}"), 0..4);
    prop_oneof![
        (label(), locality(), vec(gateway_address(), 0..3))
            .prop_map(|(network, locality, probes)| CatalogChange::PutProfile { network, locality, probes }),
        (service(), export()).prop_map(|(service, export)| CatalogChange::PutExport { service, export }),
        service().prop_map(|service| CatalogChange::RemoveExport { service }),
        (service(), vec(endpoint(), 0..4))
            .prop_map(|(service, endpoints)| CatalogChange::PutEndpoints { service, endpoints }),
        (service(), ids()).prop_map(|(service, ids)| CatalogChange::RemoveEndpoints { service, ids }),
        (service(), ids()).prop_map(|(service, ids)| CatalogChange::RetainEndpoints { service, ids }),
        vec(gateway(), 0..3).prop_map(|gateways| CatalogChange::PutGateways { gateways }),
        bundle().prop_map(|bundle| CatalogChange::PutBundle { bundle }),
        btree_set(label(), 0..4).prop_map(|namespaces| CatalogChange::PutInterest { namespaces }),
        vec((label(), verdict(), option::of(any::<u32>())), 0..3)
            .prop_map(|lanes| CatalogChange::PutLanes { lanes }),
        btree_set(label(), 0..4).prop_map(|targets| CatalogChange::RemoveLanes { targets }),
        btree_set(service(), 0..4).prop_map(|services| CatalogChange::Synced { services }),
    ]
}

fn grant() -> impl Strategy<Value = NamespaceGrant> {
    vec(text(), 0..3).prop_map(|namespaces| NamespaceGrant { namespaces })
}

fn limits() -> impl Strategy<Value = CatalogLimits> {
    any::<(u32, u32, u32, u32, u32, u32)>().prop_map(
        |(services, endpoints, ports, label_bytes, gateways, namespaces)| CatalogLimits {
            services,
            endpoints,
            ports,
            label_bytes,
            gateways,
            namespaces,
        },
    )
}

fn token_scope() -> impl Strategy<Value = TokenScope> {
    prop_oneof![
        (label(), label(), grant(), grant(), identities()).prop_map(
            |(name, trust_domain, exports, imports, identities)| {
                TokenScope::Cluster { name, trust_domain, exports, imports, identities }
            }
        ),
        any::<u64>().prop_map(|id| TokenScope::Server { id: ServerId(id) }),
        cluster_id().prop_map(|id| TokenScope::Member { id }),
    ]
}

fn principal() -> impl Strategy<Value = Principal> {
    prop_oneof![
        server_id().prop_map(Principal::Server),
        label().prop_map(Principal::Agent),
        label().prop_map(Principal::Admin),
        label().prop_map(Principal::Reader),
        label().prop_map(Principal::Operator),
    ]
}

fn issuer() -> impl Strategy<Value = TokenIssuer> {
    let algorithm =
        select(vec![SignatureAlgorithm::Rs256, SignatureAlgorithm::Es256, SignatureAlgorithm::Es384]);
    let key = (option::of(text()), algorithm, vec(any::<u8>(), 0..9))
        .prop_map(|(kid, algorithm, key)| IssuerKey { kid, algorithm, key });
    prop_oneof![
        (option::of(label()), vec(key, 0..3)).prop_map(|(name, keys)| TokenIssuer::Keys { name, keys }),
        (label(), vec(vec(any::<u8>(), 0..9), 0..3))
            .prop_map(|(url, authorities)| TokenIssuer::Discovery { url, authorities }),
    ]
}

fn add_cluster() -> impl Strategy<Value = AddCluster> {
    let grants = (option::of(grant()), option::of(grant()), option::of(identities()));
    (label(), option::of(label()), grants, issuer(), label(), any::<(bool, bool)>()).prop_map(
        |(name, trust_domain, (exports, imports, identities), issuer, subject, (declared, drained))| {
            AddCluster {
                identities,
                drained,
                name,
                trust_domain,
                exports,
                imports,
                issuer,
                subject,
                declared,
            }
        },
    )
}

fn proof() -> impl Strategy<Value = IssuerTokenProof> {
    (label(), any::<u64>(), hash(), millis(), option::of(label())).prop_map(
        |(cluster, admission, token, expires, uid)| IssuerTokenProof {
            cluster,
            admission,
            token,
            expires,
            uid,
        },
    )
}

fn admission() -> impl Strategy<Value = Admission> {
    let used = (hash(), millis()).prop_map(|(key, expires)| UsedToken { key, expires });
    let whom = (label(), label(), grant(), grant(), identities(), any::<bool>());
    let life = (any::<u64>(), btree_map(hash(), used, 0..3), option::of(millis()), any::<bool>());
    (whom, issuer(), label(), life).prop_map(|(whom, issuer, subject, (put, used, last_joined, declared))| {
        Admission {
            cluster: whom.0,
            trust_domain: whom.1,
            exports: whom.2,
            imports: whom.3,
            identities: whom.4,
            drained: whom.5,
            issuer,
            subject,
            put,
            used,
            last_joined,
            declared,
        }
    })
}

fn user_id() -> impl Strategy<Value = UserId> {
    (select(vec![UserRole::Admin, UserRole::Reader, UserRole::Operator]), label())
        .prop_map(|(role, name)| UserId { role, name })
}

fn user_certificate() -> impl Strategy<Value = UserCertificate> {
    (any::<u32>(), millis()).prop_map(|(generation, not_after)| UserCertificate { generation, not_after })
}

fn user() -> impl Strategy<Value = UserRecord> {
    (user_id(), any::<u32>(), option::of(user_certificate()), label(), millis()).prop_map(
        |(id, min_generation, certificate, changed_by, changed)| UserRecord {
            id,
            min_generation,
            certificate,
            changed_by,
            changed,
        },
    )
}

fn action() -> impl Strategy<Value = Action> {
    let admin = prop_oneof![
        (hash(), token_scope(), millis()).prop_map(|(hash, scope, expires)| AdminAction::CreateToken {
            hash,
            scope,
            expires
        }),
        label().prop_map(|name| AdminAction::RemoveCluster { name }),
        add_cluster().prop_map(AdminAction::AddCluster),
        label().prop_map(|name| AdminAction::EndAdmission { name }),
        (user_id(), user_certificate())
            .prop_map(|(user, certificate)| AdminAction::AddUser { user, certificate }),
        (user_id(), any::<Option<u32>>()).prop_map(|(user, below)| AdminAction::RevokeUser { user, below }),
        (label(), drain_spec()).prop_map(|(name, spec)| AdminAction::Drain { name, spec }),
        label().prop_map(|name| AdminAction::Undrain { name }),
        (btree_set(service(), 0..3), label())
            .prop_map(|(services, to)| AdminAction::TransferOwnership { services, to }),
    ];
    prop_oneof![
        cluster_id().prop_map(|cluster| Action::ExpireDrain { cluster }),
        (any::<[u8; 16]>(), label(), limits()).prop_map(|(id, trust_domain, limits)| Action::Found {
            federation: FederationId(id),
            trust_domain,
            limits
        }),
        server().prop_map(|s| Action::PutServer {
            id: s.id,
            address: s.address,
            status_address: s.status_address
        }),
        server_id().prop_map(|id| Action::RemoveServer { id }),
        (server_id(), any::<u64>()).prop_map(|(id, bytes)| Action::PutCapacity { id, bytes }),
        any::<u32>().prop_map(|version| Action::RaiseVersion { version }),
        (any::<[u8; 16]>(), admin).prop_map(|(key, action)| Action::Admin { key, action }),
        (hash(), hash(), millis()).prop_map(|(token, key, not_after)| Action::Join { token, key, not_after }),
        (hash(), (cluster_id(), any::<u32>()), hash(), millis()).prop_map(
            |(token, former, key, not_after)| {
                let former = PreviousKey { cluster: former.0, generation: former.1 };
                Action::Readmit { token, former, key, not_after }
            }
        ),
        (cluster_id(), hash(), millis()).prop_map(|(cluster, key, not_after)| Action::Renew {
            cluster,
            key,
            not_after
        }),
        (proof(), hash(), millis()).prop_map(|(proof, key, not_after)| Action::JoinByIssuer {
            proof,
            key,
            not_after
        }),
        (cluster_id(), session_id(), instance_id(), option::of(label()), any::<Option<u64>>()).prop_map(
            |(cluster, session, instance, uid, resume)| Action::OpenSession {
                cluster,
                session,
                instance,
                uid,
                resume
            }
        ),
        (cluster_id(), session_id(), any::<u64>(), vec(catalog_change(), 0..4)).prop_map(
            |(cluster, session, sequence, changes)| Action::Catalog { cluster, session, sequence, changes }
        ),
        (cluster_id(), session_id()).prop_map(|(cluster, session)| Action::Lapse { cluster, session }),
        (cluster_id(), session_id()).prop_map(|(cluster, session)| Action::Close { cluster, session }),
        (cluster_id(), session_id()).prop_map(|(cluster, session)| Action::Revive { cluster, session }),
    ]
}

/// Generates an arbitrary command.
pub fn command() -> impl Strategy<Value = Command> {
    (1..=COMMAND_VERSION, millis(), option::of(principal()), action())
        .prop_map(|(min_version, at, principal, action)| Command { min_version, at, principal, action })
}

/// Generates an arbitrary command reply.
pub fn reply() -> impl Strategy<Value = Reply> {
    let session = prop_oneof![
        Just(Ok(())),
        Just(Err(SessionError::NotMember)),
        (instance_id(), any::<u64>()).prop_map(|(by, since_ms)| Err(SessionError::Fenced { by, since_ms })),
        (label(), label(), label()).prop_map(|(name, known, stated)| {
            Err(SessionError::ClusterUidMismatch(ClusterUidMismatch { name, known, stated }))
        }),
    ];
    let catalog = prop_oneof![
        catalog_result().prop_map(Ok),
        Just(Err(CatalogError::NotMember)),
        Just(Err(CatalogError::Fenced)),
        Just(Err(CatalogError::Expired)),
        any::<(u64, u64)>().prop_map(|(expected, got)| Err(CatalogError::Gap { expected, got })),
    ];
    let joined = prop_oneof![
        (cluster_id(), label(), label(), any::<u32>()).prop_map(|(id, name, trust_domain, generation)| {
            JoinOutcome::Cluster { id, name, trust_domain, generation }
        }),
        server_id().prop_map(|id| JoinOutcome::Server { id }),
    ];
    prop_oneof![
        Just(Reply::Done),
        option::of(server_id()).prop_map(|server| Reply::TokenCreated { server }),
        joined.prop_map(Reply::Joined),
        session.prop_map(Reply::Session),
        catalog.prop_map(Reply::Catalog),
        refusal().prop_map(Reply::Refused),
    ]
}

/// Generates an arbitrary record key.
pub fn record_key() -> impl Strategy<Value = RecordKey> {
    prop_oneof![
        Just(RecordKey::Meta),
        server_id().prop_map(RecordKey::Server),
        hash().prop_map(RecordKey::Token),
        cluster_id().prop_map(RecordKey::Cluster),
        (service(), cluster_id()).prop_map(|(service, cluster)| RecordKey::Shard(service, cluster)),
        any::<u64>().prop_map(|at| RecordKey::AdminResult(AdminKey(at))),
        label().prop_map(RecordKey::Admission),
        user_id().prop_map(RecordKey::User),
        service().prop_map(RecordKey::Ownership),
    ]
}

fn meta() -> impl Strategy<Value = FederationMeta> {
    (any::<[u8; 16]>(), label(), revision(), any::<(u32, u64, u64, u64)>(), (millis(), millis()), limits())
        .prop_map(
            |(
                federation,
                trust_domain,
                revision,
                (cluster_version, next_cluster, next_server, next_observed),
                (now, admin_floor),
                limits,
            )| {
                FederationMeta {
                    federation: FederationId(federation),
                    trust_domain,
                    revision,
                    cluster_version,
                    next_cluster,
                    next_server,
                    next_observed,
                    now,
                    admin_floor,
                    limits,
                }
            },
        )
}

fn server() -> impl Strategy<Value = ServerRecord> {
    (server_id(), text(), text(), any::<u64>()).prop_map(|(id, address, status_address, capacity)| {
        ServerRecord { id, address, status_address, capacity }
    })
}

fn token() -> impl Strategy<Value = JoinTokenRecord> {
    let consumed =
        (hash(), option::of(cluster_id())).prop_map(|(key, cluster)| TokenConsumption { key, cluster });
    (hash(), token_scope(), millis(), option::of(consumed))
        .prop_map(|(hash, scope, expires, consumed)| JoinTokenRecord { hash, scope, expires, consumed })
}

fn session() -> impl Strategy<Value = Session> {
    let other = || option::of((instance_id(), millis()));
    let facts = any::<(bool, bool, u64)>();
    (session_id(), instance_id(), millis(), facts, catalog_result(), other(), other()).prop_map(
        |(id, instance, opened, (synced, closed, sequence), last_result, fenced, refused)| Session {
            id,
            instance,
            opened,
            synced,
            sequence,
            last_result: Arc::new(last_result),
            fenced,
            closed,
            refused,
        },
    )
}

fn cluster() -> impl Strategy<Value = Cluster> {
    let lease = prop_oneof![
        Just(Lease::Never),
        millis().prop_map(|since| Lease::Live { since }),
        millis().prop_map(|since| Lease::Lapsed { since }),
    ];
    let lane = (verdict(), millis(), option::of(any::<u32>())).prop_map(|(verdict, since, rtt_us)| Lane {
        verdict,
        since,
        rtt_us,
    });
    let identity =
        (cluster_id(), label(), label(), grant(), grant(), option::of(label()), identities(), drain());
    let life = (millis(), hash(), millis(), option::of(session()), lease, any::<u32>());
    let location = (label(), locality(), vec(gateway(), 0..3), vec(gateway_address(), 0..3));
    let rest = (option::of(bundle()), btree_set(label(), 0..3), btree_map(cluster_id(), lane, 0..3));
    (identity, life, location, rest).prop_map(|(identity, life, location, rest)| Cluster {
        id: identity.0,
        name: identity.1,
        trust_domain: identity.2,
        exports: identity.3,
        imports: identity.4,
        uid: identity.5,
        identities: identity.6,
        drain: identity.7,
        joined: life.0,
        certificate: CertificateRecord { key: life.1, not_after: life.2 },
        session: life.3,
        lease: life.4,
        generation: life.5,
        network: location.0,
        locality: location.1,
        gateways: Arc::new(location.2),
        probes: Arc::new(location.3),
        bundle: rest.0.map(Arc::new),
        interest: Arc::new(rest.1),
        lanes: rest.2.into_iter().collect(),
    })
}

/// Generates an arbitrary state record.
pub fn record() -> impl Strategy<Value = Record> {
    prop_oneof![
        meta().prop_map(Record::Meta),
        server().prop_map(|s| Record::Server(Arc::new(s))),
        token().prop_map(|t| Record::Token(Arc::new(t))),
        cluster().prop_map(|c| Record::Cluster(Arc::new(c))),
        (service(), cluster_id(), shard()).prop_map(|(service, cluster, shard)| Record::Shard(
            service,
            cluster,
            Arc::new(shard)
        )),
        (any::<u64>(), label(), any::<[u8; 16]>(), reply()).prop_map(|(at, by, key, reply)| {
            Record::AdminResult(AdminKey(at), Arc::new(AdminResult { by, key, reply }))
        }),
        admission().prop_map(|a| Record::Admission(Arc::new(a))),
        user().prop_map(|u| Record::User(Arc::new(u))),
        (service(), ownership()).prop_map(|(service, record)| Record::Ownership(service, Arc::new(record))),
    ]
}

fn candidate() -> impl Strategy<Value = Candidate> {
    let direct = endpoint().prop_map(|e| CandidateRoute::Direct {
        id: e.id,
        address: e.address,
        ports: Arc::unwrap_or_clone(e.ports),
        locality: e.locality,
        spiffe_id: e.spiffe_id,
        inbound_port: e.inbound_port,
        hostname: e.hostname,
        stray: e.stray,
    });
    let through = (
        gateway_address(),
        locality(),
        btree_map(label(), any::<u32>(), 0..3),
        btree_map(label(), any::<u32>(), 0..3),
        btree_set(spiffe_id(), 0..3),
        btree_map(label(), (any::<u32>(), any::<u32>()), 0..3),
        vec((named("e-[a-z2-7]{13}"), option::of(label())), 0..3),
    )
        .prop_map(|(address, locality, weights, milli_weights, identities, answered, endpoints)| {
            CandidateRoute::Gateway {
                address,
                locality,
                weights,
                milli_weights,
                identities,
                answered: (answered.into_iter())
                    .map(|(port, (by_proxies, by_gateway))| {
                        (port, TlsTerminationCounts { by_proxies, by_gateway })
                    })
                    .collect(),
                endpoints,
            }
        });
    let tier = select(vec![Tier::Local, Tier::Remote, Tier::Avoided]);
    (any::<bool>(), label(), tier, prop_oneof![direct, through])
        .prop_map(|(draining, cluster, tier, path)| Candidate { draining, cluster, tier, path })
}

/// Generates an arbitrary import.
pub fn import() -> impl Strategy<Value = Import> {
    let whys = select(UnreachableReason::ALL.to_vec());
    let unreached = btree_map(label(), whys, 0..3);
    // Generate the candidates as a sorted set, which puts draining ones last.
    let candidates = btree_set(candidate(), 0..3).prop_map(|set| set.into_iter().collect::<Vec<_>>());
    (
        service(),
        export_spec(),
        btree_set(label(), 0..3),
        candidates,
        unreached,
        option::of(federated_routing().boxed()),
    )
        .prop_map(|(service, spec, clusters, candidates, unreached, routing)| Import {
            service,
            service_type: spec.service_type,
            ports: spec.ports,
            session_affinity: spec.session_affinity,
            session_affinity_timeout_s: spec.session_affinity_timeout_s,
            internal_traffic_policy: spec.internal_traffic_policy,
            traffic_distribution: spec.traffic_distribution,
            ip_families: spec.ip_families,
            labels: spec.labels,
            annotations: spec.annotations,
            clusters,
            headless: headless_of(&candidates).map(std::sync::Arc::new),
            candidates,
            unreached,
            routing,
        })
}

fn headless_of(candidates: &[Candidate]) -> Option<sealane_core::view::HeadlessEndpoints> {
    let remote = candidates.iter().filter_map(|Candidate { cluster, path, .. }| {
        let CandidateRoute::Direct { id, ports, .. } = path.clone() else { return None };
        Some(sealane_core::view::RemoteEndpoint { cluster: cluster.clone(), id, ports })
    });
    (candidates.len() > 1).then(|| sealane_core::view::HeadlessEndpoints {
        remote: remote.collect(),
        unready: candidates.to_vec(),
    })
}

fn export_status() -> impl Strategy<Value = ExportStatus> {
    use ConflictField::{
        Annotations, InternalTrafficPolicy, IpFamily, Labels, Port, SessionAffinity, SessionAffinityConfig,
        TrafficDistribution, Type,
    };
    let fields = vec![
        Port,
        Type,
        SessionAffinity,
        SessionAffinityConfig,
        InternalTrafficPolicy,
        TrafficDistribution,
        Labels,
        Annotations,
        IpFamily,
    ];
    let conflict = (select(fields), text()).prop_map(|(field, message)| Conflict { field, message });
    let ready = option::of(refusal()).prop_map(|r| r.map_or(Ok(()), Err));
    (
        service(),
        ready,
        vec(conflict, 0..3),
        btree_set(label(), 0..3),
        any::<(bool, bool)>(),
        option::of(label()),
        option::of(text()),
    )
        .prop_map(
            |(
                service,
                ready,
                conflicts,
                importers,
                (strict, is_routing_in_force),
                routing_owner,
                required_policy,
            )| ExportStatus {
                service,
                ready,
                conflicts,
                importers,
                strict,
                routing_owner,
                is_routing_in_force,
                required_policy,
            },
        )
}

fn peer() -> impl Strategy<Value = Peer> {
    let standing = select(vec![Standing::Live, Standing::Suspect, Standing::Withdrawn]);
    let location = (label(), vec(gateway(), 0..3), vec(gateway_address(), 0..3));
    (
        cluster_id(),
        label(),
        label(),
        option::of(bundle()),
        location,
        any::<(bool, bool)>(),
        (standing, identities(), drain()),
    )
        .prop_map(
            |(
                id,
                name,
                trust_domain,
                bundle,
                (network, gateways, probes),
                (exports_to_us, imports_from_us),
                (standing, identities, drain),
            )| {
                Peer {
                    id,
                    name,
                    trust_domain,
                    bundle: bundle.map(Arc::new),
                    network,
                    gateways: Arc::new(gateways),
                    probes: Arc::new(probes),
                    exports_to_us,
                    imports_from_us,
                    standing,
                    identities,
                    drain,
                }
            },
        )
}

/// Generates an arbitrary view item.
pub fn view_item() -> impl Strategy<Value = ViewItem> {
    prop_oneof![
        import().prop_map(|i| ViewItem::Import(Arc::new(i))),
        export_status().prop_map(|e| ViewItem::Export(Arc::new(e))),
        peer().prop_map(|p| ViewItem::Peer(Arc::new(p))),
    ]
}

/// Generates an arbitrary view key.
pub fn view_key() -> impl Strategy<Value = ViewKey> {
    prop_oneof![
        service().prop_map(ViewKey::Import),
        service().prop_map(ViewKey::Export),
        label().prop_map(ViewKey::Peer),
    ]
}
