//! Sessions and leases: which agent instance may write a catalog, and whether it is alive.

use super::draft::StateDraft;
use super::{authorization, issuer};
use crate::apply::events::ClusterFact;
use crate::identity::{ClusterId, InstanceId, Principal, SessionId};
use crate::name::ClusterUid;
use crate::reply::{Refusal, Reply, SessionError};
use crate::state::{Cluster, Lease, Session};
use crate::time::Millis;
use std::sync::Arc;

/// How long a fenced agent instance must wait before it can open a session again: one lease TTL.
pub const FENCE_PERIOD_MS: u64 = 5_000;

/// What an agent states in [`Action::OpenSession`](crate::command::Action::OpenSession).
pub(super) struct OpenRequest<'a> {
    pub(super) session: SessionId,
    pub(super) instance: InstanceId,
    pub(super) uid: Option<&'a ClusterUid>,
    pub(super) resume: Option<u64>,
}

pub(super) fn open(
    draft: &mut StateDraft,
    by: Option<&Principal>,
    id: ClusterId,
    request: &OpenRequest<'_>,
) -> Result<Reply, Refusal> {
    let OpenRequest { session, instance, uid, resume } = *request;
    let Some(cluster) = draft.cluster(id) else {
        return Ok(Reply::Session(Err(SessionError::NotMember)));
    };
    authorization::agent_of(by, &cluster)?;
    if let Err(other) = issuer::check_same_cluster(&cluster, uid) {
        return Ok(Reply::Session(Err(SessionError::ClusterUidMismatch(other))));
    }
    if cluster.session.as_ref().is_some_and(|current| current.id == session) {
        return Ok(Reply::Session(Ok(())));
    }
    let now = draft.now();
    if let Some(current) = cluster.session.as_ref().filter(|c| c.instance == instance && session < c.id) {
        // This request to open a session is a delayed duplicate of an older one from the same agent instance. Refuse it; no
        // client waits for the reply.
        let since_ms = now.since(current.opened);
        return Ok(Reply::Session(Err(SessionError::Fenced { by: instance, since_ms })));
    }
    let fenced = match fence(&cluster, instance, now) {
        Ok(fenced) => fenced,
        Err(error) => {
            record_refused_instance(draft, id, instance);
            return Ok(Reply::Session(Err(error)));
        }
    };
    let refused = cluster.session.as_ref().and_then(|current| current.refused);
    let resumed = cluster.session.as_ref().filter(|current| {
        resume.is_some_and(|acknowledged| current.is_resumable_by(session, instance, acknowledged))
    });
    issuer::record_uid(draft, id, uid);
    start(
        draft,
        &cluster,
        Session {
            id: session,
            instance,
            opened: now,
            synced: resumed.is_some_and(|previous| previous.synced),
            sequence: resumed.map_or(0, |previous| previous.sequence),
            last_result: resumed.map(|previous| Arc::clone(&previous.last_result)).unwrap_or_default(),
            fenced,
            closed: false,
            refused: refused.filter(|(refused, _)| *refused != instance),
        },
    );
    Ok(Reply::Session(Ok(())))
}

impl Session {
    /// Whether a new session may resume this one: the catalog has exactly the agent's writes up to `acknowledged`, and at
    /// most the next one, whose result is cached.
    #[must_use]
    pub fn is_resumable_by(&self, session: SessionId, instance: InstanceId, acknowledged: u64) -> bool {
        acknowledged > 0
            && self.instance == instance
            && self.id.has_same_origin(session)
            && matches!(self.sequence.checked_sub(acknowledged), Some(0 | 1))
    }
}

/// Returns the instance that the new session fences, or an error if the new session is fenced itself.
///
/// If the newer agent always won, two agents with a cloned disk would fence each other forever. So the session holder is
/// replaced only after its stream ends (an agent restart) or its lease expires.
fn fence(
    cluster: &Cluster,
    instance: InstanceId,
    now: Millis,
) -> Result<Option<(InstanceId, Millis)>, SessionError> {
    let Some(current) = &cluster.session else { return Ok(None) };
    if current.instance == instance {
        return Ok(current.fenced);
    }
    let is_held = !current.closed && matches!(cluster.lease, Lease::Live { .. });
    let fenced =
        current.fenced.is_some_and(|(fenced, at)| fenced == instance && now.since(at) < FENCE_PERIOD_MS);
    if is_held || fenced {
        return Err(SessionError::Fenced { by: current.instance, since_ms: now.since(current.opened) });
    }
    Ok(Some((current.instance, now)))
}

/// Records, for the status API, which agent instance was refused a session and since when. Repeated attempts change nothing.
fn record_refused_instance(draft: &mut StateDraft, id: ClusterId, instance: InstanceId) {
    let now = draft.now();
    draft.edit(id, None, |cluster| {
        if let Some(session) = cluster.session.as_mut().filter(|s| s.refused.is_none_or(|r| r.0 != instance))
        {
            session.refused = Some((instance, now));
        }
    });
}

fn start(draft: &mut StateDraft, cluster: &Cluster, session: Session) {
    let id = cluster.id;
    // Keep the lane reports (health check verdicts on other clusters) of an agent that reconnects immediately, until it
    // sends new ones. Otherwise a brief disconnect would put withdrawn clusters back into use.
    let same = cluster.session.as_ref().is_some_and(|previous| previous.instance == session.instance);
    let keep_lanes =
        same && matches!(cluster.lease, Lease::Live { .. }) && draft.state.meta.cluster_version >= 3;
    if !keep_lanes {
        draft.events.lanes.extend(cluster.lanes.keys().map(|target| (id, *target)));
    }
    draft.edit(id, None, |cluster| {
        cluster.session = Some(session);
        if !keep_lanes {
            cluster.lanes.clear();
        }
    });
    mark_lease_live(draft, cluster);
}

pub(super) fn lapse(draft: &mut StateDraft, id: ClusterId, session: SessionId) -> Reply {
    let live = current(draft, id, session).filter(|cluster| matches!(cluster.lease, Lease::Live { .. }));
    if live.is_some() {
        let since = draft.now();
        draft.edit(id, Some(ClusterFact::Lease), |cluster| cluster.lease = Lease::Lapsed { since });
    }
    Reply::Done
}

pub(super) fn close(draft: &mut StateDraft, id: ClusterId, session: SessionId) -> Reply {
    let open = current(draft, id, session).and_then(|cluster| cluster.session.clone()).filter(|s| !s.closed);
    if let Some(session) = open {
        draft.edit(id, None, |cluster| cluster.session = Some(Session { closed: true, ..session }));
    }
    Reply::Done
}

pub(super) fn revive(draft: &mut StateDraft, id: ClusterId, session: SessionId) -> Reply {
    if let Some(cluster) = current(draft, id, session) {
        mark_lease_live(draft, &cluster);
    }
    Reply::Done
}

fn mark_lease_live(draft: &mut StateDraft, cluster: &Cluster) {
    if !matches!(cluster.lease, Lease::Live { .. }) {
        let since = draft.now();
        draft.edit(cluster.id, Some(ClusterFact::Lease), |cluster| cluster.lease = Lease::Live { since });
    }
}

fn current(draft: &StateDraft, id: ClusterId, session: SessionId) -> Option<Arc<Cluster>> {
    draft.cluster(id).filter(|cluster| cluster.session.as_ref().is_some_and(|current| current.id == session))
}
