//! Protobuf conversions for commands, the entries of the replicated log.

use super::admission;
use super::field::{hash, id, inner, list, name, optional, optional_name, required, to_list};
use super::{InvalidMessage, Wire};
use crate::store::v1 as wire;
use sealane_core::command::{Action, AdminAction, COMMAND_VERSION, Command, PreviousKey};
use sealane_core::identity::{ClusterId, FederationId, InstanceId, Principal, ServerId, SessionId};
use sealane_core::state::{CatalogLimits, NamespaceGrant, ServerRecord, TokenScope};
use sealane_core::time::Millis;

/// Validates a server ID, which must not be 0.
pub(super) fn server_id(number: u64, field: &str) -> Result<ServerId, InvalidMessage> {
    if number == 0 { Err(InvalidMessage::new(field, "must not be 0")) } else { Ok(ServerId(number)) }
}

/// Rejects data that needs a newer version than this build supports.
pub(super) fn check_min_version(min_version: u32, understood: u32) -> Result<(), InvalidMessage> {
    if min_version == 0 {
        return Err(InvalidMessage::new("min_version", "must not be 0"));
    }
    if min_version > understood {
        let rule = format!(
            "needs version {min_version}, and this process understands up to {understood}: it is too old and must be \
             upgraded"
        );
        return Err(InvalidMessage::new("min_version", rule));
    }
    Ok(())
}

impl Wire for Principal {
    type Message = wire::Principal;

    fn to_wire(&self) -> wire::Principal {
        use wire::principal::Kind;
        let kind = match self {
            Principal::Server(id) => Kind::Server(id.0),
            Principal::Agent(name) => Kind::Agent(name.to_string()),
            Principal::Admin(name) => Kind::Admin(name.to_string()),
            Principal::Reader(name) => Kind::Reader(name.to_string()),
            Principal::Operator(name) => Kind::Operator(name.to_string()),
        };
        wire::Principal { kind: Some(kind) }
    }

    fn from_wire(m: wire::Principal) -> Result<Self, InvalidMessage> {
        use wire::principal::Kind;
        Ok(match m.kind.ok_or_else(|| InvalidMessage::unknown("kind"))? {
            Kind::Server(number) => Principal::Server(server_id(number, "server")?),
            Kind::Agent(text) => Principal::Agent(name(&text, "agent")?),
            Kind::Admin(text) => Principal::Admin(name(&text, "admin")?),
            Kind::Reader(text) => Principal::Reader(name(&text, "reader")?),
            Kind::Operator(text) => Principal::Operator(name(&text, "operator")?),
        })
    }
}

impl Wire for CatalogLimits {
    type Message = wire::Limits;

    fn to_wire(&self) -> wire::Limits {
        wire::Limits {
            services: self.services,
            endpoints: self.endpoints,
            ports: self.ports,
            label_bytes: self.label_bytes,
            gateways: self.gateways,
            namespaces: self.namespaces,
        }
    }

    fn from_wire(m: wire::Limits) -> Result<Self, InvalidMessage> {
        Ok(CatalogLimits {
            services: m.services,
            endpoints: m.endpoints,
            ports: m.ports,
            label_bytes: m.label_bytes,
            gateways: m.gateways,
            namespaces: m.namespaces,
        })
    }
}

impl Wire for NamespaceGrant {
    type Message = wire::Grant;

    fn to_wire(&self) -> wire::Grant {
        wire::Grant { namespaces: self.namespaces.clone() }
    }

    fn from_wire(m: wire::Grant) -> Result<Self, InvalidMessage> {
        Ok(NamespaceGrant { namespaces: m.namespaces })
    }
}

/// Encodes an identity grant. The default is left out, so that older builds can read the message.
pub(super) fn to_identities(grant: &NamespaceGrant) -> Option<wire::Grant> {
    (!grant.is_all()).then(|| grant.to_wire())
}

pub(super) fn identities(grant: Option<wire::Grant>) -> NamespaceGrant {
    grant.map_or_else(NamespaceGrant::all, |grant| NamespaceGrant { namespaces: grant.namespaces })
}

impl Wire for TokenScope {
    type Message = wire::TokenScope;

    fn to_wire(&self) -> wire::TokenScope {
        use wire::token_scope::Kind;
        let kind = match self {
            TokenScope::Cluster { name, trust_domain, exports, imports, identities } => {
                Kind::Cluster(wire::ClusterScope {
                    name: name.to_string(),
                    trust_domain: trust_domain.to_string(),
                    exports: Some(exports.to_wire()),
                    imports: Some(imports.to_wire()),
                    identities: to_identities(identities),
                })
            }
            TokenScope::Server { id } => Kind::Server(id.0),
            TokenScope::Member { id } => Kind::Member(id.0),
        };
        wire::TokenScope { kind: Some(kind) }
    }

    fn from_wire(m: wire::TokenScope) -> Result<Self, InvalidMessage> {
        use wire::token_scope::Kind;
        match m.kind.ok_or_else(|| InvalidMessage::unknown("kind"))? {
            Kind::Cluster(m) => Ok(TokenScope::Cluster {
                name: name(&m.name, "cluster.name")?,
                trust_domain: name(&m.trust_domain, "cluster.trust_domain")?,
                exports: required(m.exports, "cluster.exports")?,
                imports: required(m.imports, "cluster.imports")?,
                identities: identities(m.identities),
            }),
            // Accept server id 0 in a join token's scope: the command that creates the token carries 0, and the id is
            // assigned when the command is applied.
            Kind::Server(number) => Ok(TokenScope::Server { id: ServerId(number) }),
            Kind::Member(number) => Ok(TokenScope::Member { id: ClusterId(number) }),
        }
    }
}

impl Wire for Command {
    type Message = wire::Command;

    fn to_wire(&self) -> wire::Command {
        wire::Command {
            min_version: self.min_version,
            at_ms: self.at.0,
            principal: self.principal.as_ref().map(Wire::to_wire),
            action: Some(to_action(&self.action)),
        }
    }

    fn from_wire(m: wire::Command) -> Result<Self, InvalidMessage> {
        check_min_version(m.min_version, COMMAND_VERSION)?;
        Ok(Command {
            min_version: m.min_version,
            at: Millis(m.at_ms),
            principal: optional(m.principal, "principal")?,
            action: action(m.action.ok_or_else(|| InvalidMessage::unknown("action"))?)?,
        })
    }
}

fn to_action(action: &Action) -> wire::command::Action {
    use wire::command::Action as Kind;
    match action {
        Action::Found { federation, trust_domain, limits } => Kind::Found(wire::Found {
            federation: federation.0.to_vec(),
            trust_domain: trust_domain.to_string(),
            limits: Some(limits.to_wire()),
        }),
        Action::PutServer { id, address, status_address } => Kind::PutServer(wire::Server {
            id: id.0,
            address: address.clone(),
            status_address: status_address.clone(),
            capacity: 0,
        }),
        Action::PutCapacity { id, bytes } => {
            Kind::PutCapacity(wire::Capacity { server: id.0, bytes: *bytes })
        }
        Action::RemoveServer { id } => Kind::RemoveServer(id.0),
        Action::RaiseVersion { version } => Kind::RaiseVersion(*version),
        Action::Admin { key, action } => {
            Kind::Admin(wire::Admin { key: key.to_vec(), action: Some(to_admin(action)) })
        }
        Action::Join { token, key, not_after } => {
            Kind::Join(wire::Join { token: token.to_vec(), key: key.to_vec(), not_after_ms: not_after.0 })
        }
        Action::Readmit { token, former, key, not_after } => Kind::Readmit(wire::Readmit {
            token: token.to_vec(),
            cluster: former.cluster.0,
            generation: former.generation,
            key: key.to_vec(),
            not_after_ms: not_after.0,
        }),
        Action::JoinByIssuer { proof, key, not_after } => {
            Kind::JoinByIssuer(admission::to_join(proof, key, *not_after))
        }
        Action::Renew { cluster, key, not_after } => {
            Kind::Renew(wire::Renew { cluster: cluster.0, key: key.to_vec(), not_after_ms: not_after.0 })
        }
        Action::OpenSession { cluster, session, instance, uid, resume } => {
            Kind::OpenSession(wire::OpenSession {
                cluster: cluster.0,
                session: session.0.to_vec(),
                instance: instance.0.to_vec(),
                uid: uid.as_ref().map(ToString::to_string),
                resume: *resume,
            })
        }
        Action::Catalog { cluster, session, sequence, changes } => Kind::Catalog(wire::Catalog {
            cluster: cluster.0,
            session: session.0.to_vec(),
            sequence: *sequence,
            changes: to_list(changes),
        }),
        Action::Lapse { cluster, session } => Kind::Lapse(to_session_ref(*cluster, *session)),
        Action::Close { cluster, session } => Kind::Close(to_session_ref(*cluster, *session)),
        Action::Revive { cluster, session } => Kind::Revive(to_session_ref(*cluster, *session)),
        Action::ExpireDrain { cluster } => Kind::ExpireDrain(cluster.0),
    }
}

fn to_session_ref(cluster: ClusterId, session: SessionId) -> wire::SessionRef {
    wire::SessionRef { cluster: cluster.0, session: session.0.to_vec() }
}

fn to_admin(action: &AdminAction) -> wire::admin::Action {
    match action {
        AdminAction::CreateToken { hash, scope, expires } => {
            wire::admin::Action::CreateToken(wire::CreateToken {
                hash: hash.to_vec(),
                scope: Some(scope.to_wire()),
                expires_ms: expires.0,
            })
        }
        AdminAction::RemoveCluster { name } => wire::admin::Action::RemoveCluster(name.to_string()),
        AdminAction::AddCluster(add) => wire::admin::Action::AddCluster(add.to_wire()),
        AdminAction::EndAdmission { name } => wire::admin::Action::EndAdmission(name.to_string()),
        AdminAction::AddUser { user, certificate } => wire::admin::Action::AddUser(wire::AddUser {
            user: Some(user.to_wire()),
            certificate: Some(certificate.to_wire()),
        }),
        AdminAction::RevokeUser { user, below } => {
            wire::admin::Action::RevokeUser(wire::RevokeUser { user: Some(user.to_wire()), below: *below })
        }
        AdminAction::Drain { name, spec } => wire::admin::Action::Drain(wire::DrainCluster {
            name: name.to_string(),
            spec: Some(spec.to_wire()),
        }),
        AdminAction::Undrain { name } => wire::admin::Action::Undrain(name.to_string()),
        AdminAction::TransferOwnership { services, to } => {
            wire::admin::Action::TransferOwnership(wire::TransferOwnership {
                services: to_list(services),
                to: to.to_string(),
            })
        }
    }
}

fn action(kind: wire::command::Action) -> Result<Action, InvalidMessage> {
    use wire::command::Action as Kind;
    Ok(match kind {
        Kind::Found(m) => Action::Found {
            federation: FederationId(id(&m.federation, "found.federation")?),
            trust_domain: name(&m.trust_domain, "found.trust_domain")?,
            limits: required(m.limits, "found.limits")?,
        },
        Kind::PutServer(m) => {
            let ServerRecord { id, address, status_address, .. } = inner(m, "put_server")?;
            Action::PutServer { id, address, status_address }
        }
        Kind::PutCapacity(m) => {
            Action::PutCapacity { id: server_id(m.server, "put_capacity.server")?, bytes: m.bytes }
        }
        Kind::ExpireDrain(number) => Action::ExpireDrain { cluster: ClusterId(number) },
        Kind::RaiseVersion(version) => Action::RaiseVersion { version },
        Kind::RemoveServer(number) => Action::RemoveServer { id: server_id(number, "remove_server")? },
        Kind::Admin(m) => Action::Admin {
            key: id(&m.key, "admin.key")?,
            action: admin(m.action.ok_or_else(|| InvalidMessage::unknown("admin.action"))?)
                .map_err(|e| e.within("admin"))?,
        },
        Kind::Join(m) => Action::Join {
            token: hash(&m.token, "join.token")?,
            key: hash(&m.key, "join.key")?,
            not_after: Millis(m.not_after_ms),
        },
        Kind::Readmit(m) => Action::Readmit {
            token: hash(&m.token, "readmit.token")?,
            former: PreviousKey { cluster: ClusterId(m.cluster), generation: m.generation },
            key: hash(&m.key, "readmit.key")?,
            not_after: Millis(m.not_after_ms),
        },
        Kind::JoinByIssuer(m) => Action::JoinByIssuer {
            proof: admission::proof(&m).map_err(|e| e.within("join_by_issuer"))?,
            key: hash(&m.key, "join_by_issuer.key")?,
            not_after: Millis(m.not_after_ms),
        },
        Kind::Renew(m) => Action::Renew {
            cluster: ClusterId(m.cluster),
            key: hash(&m.key, "renew.key")?,
            not_after: Millis(m.not_after_ms),
        },
        Kind::OpenSession(m) => Action::OpenSession {
            cluster: ClusterId(m.cluster),
            session: SessionId(id(&m.session, "open_session.session")?),
            instance: InstanceId(id(&m.instance, "open_session.instance")?),
            uid: optional_name(m.uid.as_deref(), "open_session.uid")?,
            resume: m.resume,
        },
        Kind::Catalog(m) => Action::Catalog {
            cluster: ClusterId(m.cluster),
            session: SessionId(id(&m.session, "catalog.session")?),
            sequence: m.sequence,
            changes: list(m.changes, "catalog.changes")?,
        },
        Kind::Lapse(m) => Action::Lapse {
            cluster: ClusterId(m.cluster),
            session: SessionId(id(&m.session, "lapse.session")?),
        },
        Kind::Close(m) => Action::Close {
            cluster: ClusterId(m.cluster),
            session: SessionId(id(&m.session, "close.session")?),
        },
        Kind::Revive(m) => Action::Revive {
            cluster: ClusterId(m.cluster),
            session: SessionId(id(&m.session, "revive.session")?),
        },
    })
}

fn admin(action: wire::admin::Action) -> Result<AdminAction, InvalidMessage> {
    Ok(match action {
        wire::admin::Action::CreateToken(m) => AdminAction::CreateToken {
            hash: hash(&m.hash, "create_token.hash")?,
            scope: required(m.scope, "create_token.scope")?,
            expires: Millis(m.expires_ms),
        },
        wire::admin::Action::RemoveCluster(text) => {
            AdminAction::RemoveCluster { name: name(&text, "remove_cluster")? }
        }
        wire::admin::Action::AddCluster(m) => AdminAction::AddCluster(inner(m, "add_cluster")?),
        wire::admin::Action::EndAdmission(text) => {
            AdminAction::EndAdmission { name: name(&text, "end_admission")? }
        }
        wire::admin::Action::AddUser(m) => AdminAction::AddUser {
            user: required(m.user, "add_user.user")?,
            certificate: required(m.certificate, "add_user.certificate")?,
        },
        wire::admin::Action::RevokeUser(m) => {
            AdminAction::RevokeUser { user: required(m.user, "revoke_user.user")?, below: m.below }
        }
        wire::admin::Action::Drain(m) => {
            AdminAction::Drain { name: name(&m.name, "drain.name")?, spec: required(m.spec, "drain.spec")? }
        }
        wire::admin::Action::Undrain(text) => AdminAction::Undrain { name: name(&text, "undrain")? },
        wire::admin::Action::TransferOwnership(m) => AdminAction::TransferOwnership {
            services: list(m.services, "transfer_ownership.services")?.into_iter().collect(),
            to: name(&m.to, "transfer_ownership.to")?,
        },
    })
}
