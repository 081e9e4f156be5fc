//! Admitting a member again by a join token: the way back of a cluster whose certificate can not be renewed any more.
//!
//! Law: neither the token nor a former key opens anything alone. The server that was asked verified the signature of the
//! former key; here it is known whether the token is for that member, and whether the key still counts. The member stays what
//! it is, with its id, its trust domain and its exports; all its former keys end.

use super::draft::Draft;
use super::join;
use crate::command::FormerKey;
use crate::identity::ClusterId;
use crate::reply::{Joined, Refusal, RefusalCode, Reply};
use crate::state::{CertificateRecord, Cluster, Consumed, Hash, Session, State, TokenScope};
use std::sync::Arc;

/// The member of an id.
pub(super) fn member(state: &State, id: ClusterId) -> Result<Arc<Cluster>, Refusal> {
    state.clusters.get(&id).cloned().ok_or_else(|| {
        let rule =
            "the cluster is not a member any more: let it join with an empty --dir and a new join token";
        Refusal::new(RefusalCode::NotFound, rule)
    })
}

/// Why a token for a member is not taken from a stranger.
pub(super) fn needs_former_key(state: &State, id: ClusterId) -> Refusal {
    let name = match member(state, id) {
        Ok(member) => member.name.clone(),
        Err(gone) => return gone,
    };
    let rule = format!(
        "this join token admits cluster {name} again, and works only where the agent of {name} has kept its identity: in its \
         --dir, or on Kubernetes in the Secret sealane-agent-identity. If that is lost, or this is a new cluster, run `sealane \
         cluster remove {name}` and create another token, or give the new cluster another name"
    );
    Refusal::new(RefusalCode::Forbidden, rule)
}

pub(super) fn readmit(
    draft: &mut Draft,
    token: &Hash,
    former: &FormerKey,
    certificate: CertificateRecord,
) -> Result<Reply, Refusal> {
    let token = join::known(&draft.state, token)?;
    let TokenScope::Member { id } = token.scope else {
        // No advice to leave the identity: who comes back needs it, and the first token may just have stayed in its place.
        let rule = "this join token is not for a cluster that is a member already, but this agent has the identity of one";
        return Err(Refusal::new(RefusalCode::Forbidden, rule));
    };
    let member = member(&draft.state, id)?;
    if former.cluster != id {
        let rule = format!(
            "this join token admits cluster {} again, but this agent has the identity of another cluster: create a token for \
             that one",
            member.name
        );
        return Err(Refusal::new(RefusalCode::Forbidden, rule));
    }
    match &token.consumed {
        // Its answer was lost: the same one again.
        Some(consumed) if consumed.key == certificate.key && member.certificate.key == certificate.key => {
            draft.edit(id, None, |cluster| cluster.certificate = certificate);
            return Ok(joined(&member, member.generation));
        }
        Some(_) => {
            let rule = format!(
                "the join token was already used: create another with `sealane token create --cluster {}`",
                member.name
            );
            return Err(Refusal::new(RefusalCode::Consumed, rule));
        }
        None => join::not_expired(draft, &token)?,
    }
    holds(&member, former.generation)?;
    // A state that was recovered from an old disk may know of fewer.
    let generation = member.generation.max(former.generation).saturating_add(1);
    draft.edit(id, None, |cluster| {
        cluster.certificate = certificate;
        cluster.generation = generation;
        // Whoever has it shows a key that ended.
        cluster.session = cluster.session.take().map(|session| Session { closed: true, ..session });
    });
    join::consume(draft, &token, Consumed { key: certificate.key, cluster: Some(id) });
    Ok(joined(&member, generation))
}

fn holds(member: &Cluster, generation: u32) -> Result<(), Refusal> {
    if !member.has_ended(generation) {
        return Ok(());
    }
    let name = &member.name;
    let rule = format!(
        "this agent has an old copy of the identity of cluster {name}, which ended when {name} was admitted again. Start the \
         agent where its newer identity is; if that is lost, run `sealane cluster remove {name}` and let it join with an empty \
         --dir and a new join token"
    );
    Err(Refusal::new(RefusalCode::Forbidden, rule))
}

fn joined(member: &Cluster, generation: u32) -> Reply {
    let (name, trust_domain) = (member.name.clone(), member.trust_domain.clone());
    Reply::Joined(Joined::Cluster { id: member.id, name, trust_domain, generation })
}
