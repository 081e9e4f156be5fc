//! Authorization of commands. The principal is the one that the receiving server authenticated.

use crate::identity::{Principal, ServerId};
use crate::name::ServiceAccount;
use crate::reply::{Refusal, RefusalCode};
use crate::state::Cluster;

/// Allows only servers, which may also act for a client that has no certificate yet.
pub(super) fn server(by: Option<&Principal>) -> Result<(), Refusal> {
    match by {
        None | Some(Principal::Server(_)) => Ok(()),
        Some(other) => Err(forbidden(other, "only a federation server may do this")),
    }
}

pub(super) fn this_server(by: Option<&Principal>, id: ServerId) -> Result<(), Refusal> {
    match by {
        Some(other @ Principal::Server(own)) if *own != id => {
            Err(forbidden(other, "a federation server may change only its own addresses"))
        }
        by => server(by),
    }
}

pub(super) fn server_or_admin(by: Option<&Principal>) -> Result<(), Refusal> {
    match by {
        Some(Principal::Admin(_)) => Ok(()),
        by => server(by),
    }
}

pub(super) fn admin(by: Option<&Principal>) -> Result<&ServiceAccount, Refusal> {
    match by {
        Some(Principal::Admin(name)) => Ok(name),
        Some(other) => Err(forbidden(other, "an administrator certificate is required")),
        None => Err(Refusal::new(RefusalCode::Forbidden, "an administrator certificate is required")),
    }
}

pub(super) fn agent(by: Option<&Principal>) -> Result<(), Refusal> {
    match by {
        Some(Principal::Agent(_)) => Ok(()),
        Some(other) => Err(forbidden(other, "only the cluster's agent may do this")),
        None => Err(Refusal::new(RefusalCode::Forbidden, "only the cluster's agent may do this")),
    }
}

/// Allows only the given cluster's agent. Comparing names suffices: a cluster name is bound to one id at a time, and the
/// server read name and id from one certificate.
pub(super) fn agent_of(by: Option<&Principal>, cluster: &Cluster) -> Result<(), Refusal> {
    match by {
        Some(Principal::Agent(name)) if *name == cluster.name => Ok(()),
        Some(other) => {
            Err(forbidden(other, &format!("only the agent of cluster {} may do this", cluster.name)))
        }
        None => agent(None),
    }
}

fn forbidden(who: &Principal, rule: &str) -> Refusal {
    let who = match who {
        Principal::Server(id) => format!("server {id}"),
        Principal::Agent(name) => format!("the agent of cluster {name}"),
        Principal::Admin(name) => format!("administrator {name}"),
        Principal::Reader(name) => format!("reader {name}"),
        Principal::Operator(name) => format!("operator {name}"),
    };
    Refusal::new(RefusalCode::Forbidden, format!("refused to {who}: {rule}"))
}
