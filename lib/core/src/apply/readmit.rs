//! Readmits a member with a join token, when its certificate can no longer be renewed.
//!
//! Invariant: readmission needs both the token and a previous key. The receiving server verifies the previous key's
//! signature. This code checks that the token is for that member and that the key is not revoked. The member keeps its id,
//! trust domain and exports; all its previous keys are revoked.

use super::draft::StateDraft;
use super::join;
use crate::command::PreviousKey;
use crate::identity::ClusterId;
use crate::reply::{JoinOutcome, Refusal, RefusalCode, Reply};
use crate::state::{CertificateRecord, Cluster, Hash, Session, State, TokenConsumption, TokenScope};
use std::sync::Arc;

/// Looks up a member by id.
pub(super) fn member(state: &State, id: ClusterId) -> Result<Arc<Cluster>, Refusal> {
    state.clusters.get(&id).cloned().ok_or_else(|| {
        let rule =
            "the cluster is not a member any more: let it join with an empty --dir and a new join token";
        Refusal::new(RefusalCode::NotFound, rule)
    })
}

/// The refusal for a readmission token presented without the member's previous key.
pub(super) fn previous_key_required(state: &State, id: ClusterId) -> Refusal {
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
    draft: &mut StateDraft,
    token: &Hash,
    previous: &PreviousKey,
    certificate: CertificateRecord,
) -> Result<Reply, Refusal> {
    let token = join::find_token(&draft.state, token)?;
    let TokenScope::Member { id } = token.scope else {
        // The error must not advise deleting the agent's identity: readmission needs that identity, and the agent may simply
        // still be configured with its original join token.
        let rule = "this join token is not for a cluster that is a member already, but this agent has the identity of one";
        return Err(Refusal::new(RefusalCode::Forbidden, rule));
    };
    let member = member(&draft.state, id)?;
    if previous.cluster != id {
        let rule = format!(
            "this join token admits cluster {} again, but this agent has the identity of another cluster: create a token for \
             that one",
            member.name
        );
        return Err(Refusal::new(RefusalCode::Forbidden, rule));
    }
    match &token.consumed {
        // The same key already used this token, so this is a retry after a lost reply: return the same reply.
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
        None => join::check_not_expired(draft, &token)?,
    }
    check_generation(&member, previous.generation)?;
    // Go above both key generations (counters that revoke older keys): a state recovered from an old disk may record a lower
    // one than the agent's previous key has.
    let generation = member.generation.max(previous.generation).saturating_add(1);
    draft.edit(id, None, |cluster| {
        cluster.certificate = certificate;
        cluster.generation = generation;
        // Close the cluster's catalog session, because the agent that holds it uses a key that is now revoked.
        cluster.session = cluster.session.take().map(|session| Session { closed: true, ..session });
    });
    join::consume(draft, &token, TokenConsumption { key: certificate.key, cluster: Some(id) });
    Ok(joined(&member, generation))
}

fn check_generation(member: &Cluster, generation: u32) -> Result<(), Refusal> {
    if !member.is_generation_revoked(generation) {
        return Ok(());
    }
    let name = &member.name;
    let rule = format!(
        "this agent has an old copy of the identity of cluster {name}, which became invalid when {name} \
         was readmitted. Start the agent with its newer identity; if that is lost, run `sealane cluster \
         remove {name}` and let it join with an empty --dir and a new join token"
    );
    Err(Refusal::new(RefusalCode::Forbidden, rule))
}

fn joined(member: &Cluster, generation: u32) -> Reply {
    let (name, trust_domain) = (member.name.clone(), member.trust_domain.clone());
    Reply::Joined(JoinOutcome::Cluster { id: member.id, name, trust_domain, generation })
}
