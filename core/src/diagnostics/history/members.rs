//! History entries for actions of administrators, servers and joining clusters.

use super::{Kind, Told};
use crate::command::{Action, AdminAction};
use crate::diagnostics::problem::Subject;
use crate::identity::{ClusterId, ServerId};
use crate::name::ClusterName;
use crate::state::{Session, State, TokenScope};

pub(super) fn tell(told: &mut Told, before: &State, action: &Action, after: &State) {
    match action {
        Action::Found { .. } => {
            told.say(Kind::FederationCreated, Subject::Federation, "the federation was created".to_owned());
        }
        Action::PutServer { id, .. } => server(told, before, *id, after),
        Action::RaiseVersion { .. } if before.meta.cluster_version != after.meta.cluster_version => {
            let version = after.meta.cluster_version;
            let what = format!("the servers now use all commands of version {version}");
            told.say(Kind::VersionRaised, Subject::Federation, what);
        }
        Action::RemoveServer { id } if before.servers.contains_key(id) && !after.servers.contains_key(id) => {
            told.say(Kind::ServerRemoved, Subject::Server(*id), format!("server {id} was removed"));
        }
        Action::Admin { action, .. } => administrator(told, before, action, after),
        Action::Readmit { former, .. } => {
            let generation = |state: &State| state.clusters.get(&former.cluster).map(|c| c.generation);
            if let Some(cluster) = after.clusters.get(&former.cluster)
                && generation(before) != generation(after)
            {
                let what =
                    format!("cluster {} was readmitted, and its previous keys were revoked", cluster.name);
                told.of_cluster(Kind::ClusterReadmitted, &cluster.name, what);
            }
        }
        Action::OpenSession { cluster, .. } | Action::Close { cluster, .. } => {
            session(told, before, *cluster, after);
        }
        // The events cover the other actions. Certificate renewals and capacity reports get no entry.
        _ => {}
    }
}

fn server(told: &mut Told, before: &State, id: ServerId, after: &State) {
    let Some(now) = after.servers.get(&id) else { return };
    let subject = Subject::Server(id);
    match before.servers.get(&id) {
        None => {
            told.say(Kind::ServerAdded, subject, format!("server {id} was added, at {}", now.address));
        }
        Some(then) if (&then.address, &then.status_address) != (&now.address, &now.status_address) => {
            let what = format!(
                "the address of server {id} changed to {}, and its status address to {}",
                now.address, now.status_address
            );
            told.say(Kind::ServerMoved, subject, what);
        }
        Some(_) => {}
    }
}

fn administrator(told: &mut Told, before: &State, action: &AdminAction, after: &State) {
    match action {
        // The hash shows whether the token is new. It is never recorded.
        AdminAction::CreateToken { hash, .. } if !before.tokens.contains_key(hash) => {
            if let Some(token) = after.tokens.get(hash) {
                token_created(told, &token.scope, after);
            }
        }
        AdminAction::AddCluster(add)
            if before.admissions.get(&add.name) != after.admissions.get(&add.name) =>
        {
            let what = format!("cluster {} may join by tokens of its issuer", add.name);
            told.of_cluster(Kind::ClusterAllowed, &add.name, what);
        }
        AdminAction::RemoveCluster { name } | AdminAction::EndAdmission { name } => {
            barred(told, before, name, after);
        }
        AdminAction::CreateToken { .. } | AdminAction::AddCluster(_) => {}
    }
}

fn token_created(told: &mut Told, scope: &TokenScope, after: &State) {
    let (subject, whom) = match scope {
        TokenScope::Cluster { name, .. } => (Subject::Cluster(name.clone()), format!("cluster {name}")),
        TokenScope::Server { id } => (Subject::Server(*id), format!("server {id}")),
        TokenScope::Member { id } => {
            let Some(member) = after.clusters.get(id) else { return };
            (
                Subject::Cluster(member.name.clone()),
                format!("cluster {}, which is already a member", member.name),
            )
        }
    };
    told.say(Kind::TokenCreated, subject, format!("a join token was created for {whom}"));
}

/// Records a removed admission, unless the member was removed too: that has its own entry.
fn barred(told: &mut Told, before: &State, name: &ClusterName, after: &State) {
    let removed = before.by_name.contains_key(name) && !after.by_name.contains_key(name);
    if before.admissions.contains_key(name) && !after.admissions.contains_key(name) && !removed {
        let what = format!("cluster {name} may no longer join with tokens of its issuer");
        told.of_cluster(Kind::ClusterNotAllowed, name, what);
    }
}

fn session(told: &mut Told, before: &State, id: ClusterId, after: &State) {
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
        told.of_cluster(Kind::AgentConnected, name, format!("the agent of {name} connected{again}"));
    } else if is_closed(now) && !then.is_some_and(is_closed) {
        told.of_cluster(
            Kind::AgentDisconnected,
            name,
            format!("the connection of the agent of {name} ended"),
        );
    }
}
