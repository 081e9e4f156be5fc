//! Starts and ends the drain of a cluster.

use super::draft::StateDraft;
use super::events::ClusterFact;
use crate::identity::ClusterId;
use crate::model::drain::{Drain, DrainSpec};
use crate::name::{ClusterName, ServiceAccount};
use crate::reply::{Refusal, RefusalCode, Reply};
use crate::state::{RecordKey, State};
use std::sync::Arc;

impl State {
    /// Checks that a cluster can be drained, and returns its id.
    ///
    /// # Errors
    /// Returns the refusal that the command would get.
    pub fn check_drain(&self, name: &ClusterName, spec: &DrainSpec) -> Result<ClusterId, Refusal> {
        if let Some(flaw) = spec.validation_error() {
            return Err(Refusal::new(RefusalCode::Invalid, flaw));
        }
        let cluster = self.cluster_named(name).ok_or_else(|| unknown_cluster(name))?;
        if cluster.drain.is_none()
            && self.clusters.values().all(|other| other.id == cluster.id || other.drain.is_some())
        {
            let rule = format!(
                "{name} is the last cluster that is not drained, so its calls would have nowhere to go: first undrain or add another cluster"
            );
            return Err(Refusal::new(RefusalCode::Invalid, rule));
        }
        Ok(cluster.id)
    }
}

pub(super) fn unknown_cluster(name: &ClusterName) -> Refusal {
    Refusal::new(
        RefusalCode::NotFound,
        format!("there is no cluster {name}: `sealane clusters` lists the members"),
    )
}

pub(super) fn start(
    draft: &mut StateDraft,
    by: &ServiceAccount,
    name: &ClusterName,
    spec: &DrainSpec,
) -> Result<Reply, Refusal> {
    let id = draft.state.check_drain(name, spec)?;
    set(draft, id, Some(Drain { spec: spec.clone(), since: draft.now(), by: Some(by.clone()) }));
    Ok(Reply::Done)
}

pub(super) fn end(draft: &mut StateDraft, name: &ClusterName) -> Result<Reply, Refusal> {
    if let Some(id) = draft.state.by_name.get(name).copied() {
        set(draft, id, None);
    } else {
        let admission = draft.state.admissions.get_mut(name).ok_or_else(|| unknown_cluster(name))?;
        if admission.declared && admission.drained {
            let rule = format!("{name} has not joined yet: set `drained: false` in its Admission");
            return Err(Refusal::new(RefusalCode::Invalid, rule));
        }
        Arc::make_mut(admission).drained = false;
        draft.dirty.insert(RecordKey::Admission(name.clone()));
    }
    Ok(Reply::Done)
}

pub(super) fn expire(draft: &mut StateDraft, id: ClusterId) -> Reply {
    let until = draft.cluster(id).and_then(|cluster| cluster.drain.as_ref()?.until());
    if until.is_some_and(|until| until <= draft.now()) {
        set(draft, id, None);
    }
    Reply::Done
}

/// The drain that an admission asks for.
pub(super) fn of_admission() -> DrainSpec {
    DrainSpec { reason: "added as drained".to_owned(), ..DrainSpec::default() }
}

pub(super) fn set(draft: &mut StateDraft, id: ClusterId, drain: Option<Drain>) {
    if draft.cluster(id).is_some_and(|cluster| cluster.drain.as_deref() != drain.as_ref()) {
        draft.edit(id, Some(ClusterFact::Drain), |cluster| cluster.drain = drain.map(Arc::new));
    }
}
