//! History entries for actions of administrators, servers and joining clusters.

use super::{CommandChanges, Kind};
use crate::problem::AffectedObject;
use sealane_core::command::{Action, AdminAction};
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::name::ClusterName;
use sealane_core::state::{Session, State, TokenScope};

pub(super) fn describe_action(
    described: &mut CommandChanges,
    before: &State,
    action: &Action,
    after: &State,
) {
    match action {
        Action::Found { .. } => {
            described.push(
                Kind::FederationCreated,
                AffectedObject::Federation,
                "the federation was created".to_owned(),
            );
        }
        Action::PutServer { id, .. } => server(described, before, *id, after),
        Action::RaiseVersion { .. } if before.meta.cluster_version != after.meta.cluster_version => {
            let version = after.meta.cluster_version;
            let what = format!("the servers now use all commands of version {version}");
            described.push(Kind::VersionRaised, AffectedObject::Federation, what);
        }
        Action::RemoveServer { id } if before.servers.contains_key(id) && !after.servers.contains_key(id) => {
            described.push(
                Kind::ServerRemoved,
                AffectedObject::Server(*id),
                format!("server {id} was removed"),
            );
        }
        Action::Admin { action, .. } => administrator(described, before, action, after),
        Action::Readmit { former: previous, .. } => {
            let generation = |state: &State| state.clusters.get(&previous.cluster).map(|c| c.generation);
            if let Some(cluster) = after.clusters.get(&previous.cluster)
                && generation(before) != generation(after)
            {
                let what =
                    format!("cluster {} was readmitted, and its previous keys were revoked", cluster.name);
                described.push_cluster(Kind::ClusterReadmitted, &cluster.name, what);
            }
        }
        Action::OpenSession { cluster, .. } | Action::Close { cluster, .. } => {
            session(described, before, *cluster, after);
        }
        // The other actions are described from their state events. Certificate renewals and capacity reports get no history
        // entry.
        _ => {}
    }
}

fn server(described: &mut CommandChanges, before: &State, id: ServerId, after: &State) {
    let Some(now) = after.servers.get(&id) else { return };
    let subject = AffectedObject::Server(id);
    match before.servers.get(&id) {
        None => {
            described.push(Kind::ServerAdded, subject, format!("server {id} was added, at {}", now.address));
        }
        Some(then) if (&then.address, &then.status_address) != (&now.address, &now.status_address) => {
            let what = format!(
                "the address of server {id} changed to {}, and its status address to {}",
                now.address, now.status_address
            );
            described.push(Kind::ServerMoved, subject, what);
        }
        Some(_) => {}
    }
}

fn administrator(described: &mut CommandChanges, before: &State, action: &AdminAction, after: &State) {
    match action {
        // The token's hash only shows whether the token is new. The hash is never written to the history.
        AdminAction::CreateToken { hash, .. } if !before.tokens.contains_key(hash) => {
            if let Some(token) = after.tokens.get(hash) {
                token_created(described, &token.scope, after);
            }
        }
        AdminAction::AddCluster(add)
            if before.admissions.get(&add.name) != after.admissions.get(&add.name) =>
        {
            let what = format!("cluster {} may join by tokens of its issuer", add.name);
            described.push_cluster(Kind::ClusterAllowed, &add.name, what);
        }
        AdminAction::RemoveCluster { name } | AdminAction::EndAdmission { name } => {
            describe_admission_removal(described, before, name, after);
        }
        AdminAction::AddUser { user, .. } if before.users.get(user) != after.users.get(user) => {
            let what = format!("a certificate was issued to {user}");
            described.push(Kind::CredentialIssued, AffectedObject::Federation, what);
        }
        AdminAction::RevokeUser { user, .. } if before.users.get(user) != after.users.get(user) => {
            let what = format!("the certificates of {user} were revoked");
            described.push(Kind::CredentialRevoked, AffectedObject::Federation, what);
        }
        AdminAction::CreateToken { .. }
        | AdminAction::AddCluster(_)
        | AdminAction::Drain { .. }
        | AdminAction::Undrain { .. }
        | AdminAction::TransferOwnership { .. }
        | AdminAction::AddUser { .. }
        | AdminAction::RevokeUser { .. } => {}
    }
}

fn token_created(described: &mut CommandChanges, scope: &TokenScope, after: &State) {
    let (subject, whom) = match scope {
        TokenScope::Cluster { name, .. } => {
            (AffectedObject::Cluster(name.clone()), format!("cluster {name}"))
        }
        TokenScope::Server { id } => (AffectedObject::Server(*id), format!("server {id}")),
        TokenScope::Member { id } => {
            let Some(member) = after.clusters.get(id) else { return };
            (
                AffectedObject::Cluster(member.name.clone()),
                format!("cluster {}, which is already a member", member.name),
            )
        }
    };
    described.push(Kind::TokenCreated, subject, format!("a join token was created for {whom}"));
}

/// Records that a cluster's admission (its permission to join) was removed, unless the cluster was removed too: that has its
/// own history entry.
fn describe_admission_removal(
    described: &mut CommandChanges,
    before: &State,
    name: &ClusterName,
    after: &State,
) {
    let removed = before.by_name.contains_key(name) && !after.by_name.contains_key(name);
    if before.admissions.contains_key(name) && !after.admissions.contains_key(name) && !removed {
        let what = format!("cluster {name} may no longer join with tokens of its issuer");
        described.push_cluster(Kind::ClusterNotAllowed, name, what);
    }
}

fn session(described: &mut CommandChanges, before: &State, id: ClusterId, after: &State) {
    let Some(cluster) = after.clusters.get(&id) else { return };
    let then = before.clusters.get(&id).and_then(|cluster| cluster.session.as_ref());
    let Some(now) = &cluster.session else { return };
    let name = &cluster.name;
    let is_closed = |session: &Session| session.closed;
    if then.is_none_or(|then| then.id != now.id) {
        let again = match then {
            None => " for the first time",
            Some(then) if then.instance != now.instance => ", as a new process",
            Some(_) => " again",
        };
        described.push_cluster(Kind::AgentConnected, name, format!("the agent of {name} connected{again}"));
    } else if is_closed(now) && !then.is_some_and(is_closed) {
        described.push_cluster(
            Kind::AgentDisconnected,
            name,
            format!("the connection of the agent of {name} ended"),
        );
    }
}
