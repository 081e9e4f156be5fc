//! Joining with a join token, and certificate renewal.

use super::draft::StateDraft;
use super::{authorization, capacity, issuer, readmit};
use crate::apply::events::ClusterFact;
use crate::command::RESTORE_KEY_GENERATION_VERSION;
use crate::identity::{ClusterId, Principal};
use crate::name::{ClusterName, NetworkName, TrustDomain};
use crate::reply::{JoinOutcome, Refusal, RefusalCode, Reply};
use crate::state::{
    CertificateRecord, Cluster, Hash, JoinTokenRecord, Lease, MEMBER_OVERHEAD_BYTES, NamespaceGrant,
    RecordKey, State, TokenConsumption, TokenScope,
};
use crate::time::Millis;
use imbl::OrdMap;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) fn join(
    draft: &mut StateDraft,
    token: &Hash,
    key: Hash,
    not_after: Millis,
) -> Result<Reply, Refusal> {
    let token = find_token(&draft.state, token)?;
    if let Some(consumed) = &token.consumed {
        return retry(draft, &token, consumed, key, not_after);
    }
    check_not_expired(draft, &token)?;
    let (joined, cluster) = match &token.scope {
        TokenScope::Cluster { name, trust_domain, exports, imports, identities } => {
            issuer::check_no_admission(&draft.state, name)?;
            check_name_available(&draft.state, name, trust_domain)?;
            capacity::check_capacity(&draft.state, MEMBER_OVERHEAD_BYTES)?;
            let certificate = CertificateRecord { key, not_after };
            let (id, generation) =
                add_cluster(draft, name, trust_domain, [exports, imports, identities], certificate);
            let (name, trust_domain) = (name.clone(), trust_domain.clone());
            (JoinOutcome::Cluster { id, name, trust_domain, generation }, Some(id))
        }
        TokenScope::Server { id } if draft.state.servers.contains_key(id) => {
            return Err(Refusal::new(RefusalCode::Exists, format!("server {id} is already a member")));
        }
        TokenScope::Server { id } => (JoinOutcome::Server { id: *id }, None),
        TokenScope::Member { id } => return Err(readmit::previous_key_required(&draft.state, *id)),
    };
    consume(draft, &token, TokenConsumption { key, cluster });
    Ok(Reply::Joined(joined))
}

pub(super) fn find_token(state: &State, token: &Hash) -> Result<Arc<JoinTokenRecord>, Refusal> {
    state.tokens.get(token).cloned().ok_or_else(|| {
        let rule = "there is no such join token: create one with `sealane token create`";
        Refusal::new(RefusalCode::NotFound, rule)
    })
}

pub(super) fn check_not_expired(draft: &StateDraft, token: &JoinTokenRecord) -> Result<(), Refusal> {
    if token.expires > draft.now() {
        return Ok(());
    }
    let rule = "the join token expired: create another with `sealane token create`";
    Err(Refusal::new(RefusalCode::Expired, rule))
}

pub(super) fn consume(draft: &mut StateDraft, token: &JoinTokenRecord, consumed: TokenConsumption) {
    let consumed = JoinTokenRecord { consumed: Some(consumed), ..token.clone() };
    draft.state.tokens.insert(token.hash, Arc::new(consumed));
    draft.dirty.insert(RecordKey::Token(token.hash));
}

/// Handles a retry by the token's consumer after a lost reply, and returns the same reply.
fn retry(
    draft: &mut StateDraft,
    token: &JoinTokenRecord,
    consumed: &TokenConsumption,
    key: Hash,
    not_after: Millis,
) -> Result<Reply, Refusal> {
    if consumed.key != key {
        let rule = "the join token was already used with another key: find out who used it, and create another with \
                    `sealane token create` (if the cluster is already a member, run `sealane cluster remove` first)";
        return Err(Refusal::new(RefusalCode::Consumed, rule));
    }
    match (&token.scope, consumed.cluster) {
        (TokenScope::Cluster { name, trust_domain, .. }, Some(id)) => {
            // A retried join gets a new certificate with its own expiry. Record it, unless the agent has renewed its
            // certificate since.
            let certificate = CertificateRecord { key, not_after };
            let current = draft.cluster(id).filter(|cluster| cluster.certificate.key == key);
            if current.as_ref().is_some_and(|cluster| cluster.certificate != certificate) {
                draft.edit(id, None, |cluster| cluster.certificate = certificate);
            }
            // If the key in this retried join has since been replaced, do not reply with the replacement's key generation
            // (the counter that revokes older keys).
            let generation = current.map_or(0, |cluster| cluster.generation);
            let (name, trust_domain) = (name.clone(), trust_domain.clone());
            Ok(Reply::Joined(JoinOutcome::Cluster { id, name, trust_domain, generation }))
        }
        (TokenScope::Server { id }, _) => Ok(Reply::Joined(JoinOutcome::Server { id: *id })),
        (TokenScope::Cluster { name, .. }, None) => {
            Err(Refusal::new(RefusalCode::NotFound, format!("cluster {name} is not a member any more")))
        }
        (TokenScope::Member { id }, _) => Err(readmit::previous_key_required(&draft.state, *id)),
    }
}

/// Checks that a name and a trust domain are available for a new member.
pub(super) fn check_name_available(
    state: &State,
    name: &ClusterName,
    trust_domain: &TrustDomain,
) -> Result<(), Refusal> {
    if state.by_name.contains_key(name) {
        let rule = format!(
            "cluster {name} is already a member: first remove it with `sealane cluster remove {name}`, or choose \
             another name"
        );
        return Err(Refusal::new(RefusalCode::Exists, rule));
    }
    let conflict = match state.by_trust_domain.get(trust_domain).and_then(|id| state.clusters.get(id)) {
        Some(other) => format!("cluster {}", other.name),
        None if *trust_domain == state.meta.trust_domain => "the federation itself".to_owned(),
        None => return Ok(()),
    };
    let rule = format!("the trust domain {trust_domain} belongs to {conflict}: choose another");
    Err(Refusal::new(RefusalCode::Exists, rule))
}

/// The initial key generation of a new member. After a restore from an incomplete state, a cluster id may be reused. Keys of
/// the id's previous owner then have an older generation and are rejected.
fn first_generation(state: &State) -> u32 {
    let generation = state.meta.revision.generation;
    if generation <= 1 || state.meta.cluster_version < RESTORE_KEY_GENERATION_VERSION {
        return 0;
    }
    u32::try_from(generation).unwrap_or(u32::MAX)
}

/// Adds a new member cluster. Returns its id and key generation (the counter that revokes older keys).
pub(super) fn add_cluster(
    draft: &mut StateDraft,
    name: &ClusterName,
    trust_domain: &TrustDomain,
    [exports, imports, identities]: [&NamespaceGrant; 3],
    certificate: CertificateRecord,
) -> (ClusterId, u32) {
    let (id, generation) = (ClusterId(draft.state.meta.next_cluster), first_generation(&draft.state));
    draft.state.meta.next_cluster += 1;
    draft.put_cluster(Cluster {
        id,
        name: name.clone(),
        trust_domain: trust_domain.clone(),
        uid: None,
        exports: exports.clone(),
        imports: imports.clone(),
        identities: identities.clone(),
        drain: None,
        joined: draft.now(),
        certificate,
        generation,
        session: None,
        lease: Lease::Never,
        network: NetworkName::of_cluster(name),
        locality: crate::model::endpoint::Locality::default(),
        bundle: None,
        gateways: Arc::default(),
        probes: Arc::default(),
        interest: Arc::new(BTreeSet::new()),
        lanes: OrdMap::new(),
    });
    draft.events.fact(id, ClusterFact::Membership);
    (id, generation)
}

pub(super) fn renew(
    draft: &mut StateDraft,
    by: Option<&Principal>,
    id: ClusterId,
    key: Hash,
    not_after: Millis,
) -> Result<Reply, Refusal> {
    let Some(cluster) = draft.cluster(id) else {
        let rule = "the cluster is not a member any more: let it join again with a new token";
        return Err(Refusal::new(RefusalCode::NotFound, rule));
    };
    authorization::agent_of(by, &cluster)?;
    let certificate = CertificateRecord { key, not_after };
    if cluster.certificate != certificate {
        draft.edit(id, None, |cluster| cluster.certificate = certificate);
    }
    Ok(Reply::Done)
}
