//! The state machine that turns watch events into source events. No I/O.

use super::collection::{Collection, ObjectName, is_extension, is_only_for_gateways, mesh_kinds};
use super::event::{ListWatchEvent, ParsedObject};
use super::first_list::{FirstList, blocks_sync, describe_effect};
use super::ingress;
use super::record::KindRecord;
use crate::{ProblemOutcome, SourceEvent, SourceProblem, UnlistedKinds, UnreadableKinds};
use sealane_agent_model::index::{IndexChange, IngressSync, KindKnowledge};
use sealane_core::kind::{Kind, KindRequirement, WhileUnknown};
use std::collections::BTreeMap;

/// The maximum number of problems with objects that are reported. Without a limit there could be one per object.
const MAX_REPORTED_PROBLEMS: usize = 1_000;
/// After this many failures, the record of kinds decides whether the initial sync still waits for an extension kind.
const MAX_FIRST_LIST_FAILURES: u32 = 5;
const EGRESS_FORBIDDEN_MESSAGE: &str = "this agent may not list EgressPolicies, so new pods can connect to any outside host: its role needs list and watch";

/// The state of all watched kinds.
#[derive(Debug)]
pub(super) struct KubernetesSourceState {
    kinds: BTreeMap<Collection, WatchedKindState>,
    /// As last sent.
    ingress_sync: IngressSync,
    ready: bool,
    endpoint_watch_down: bool,
    unlisted: UnlistedKinds,
    failures: UnreadableKinds,
    /// The record of kinds with what this replica has observed; `None` until the stored one has been read.
    record: Option<KindRecord>,
    observed: KindRecord,
    is_observed_changed: bool,
    pending: PendingSourceEvents,
}

/// The state of one watched kind.
#[derive(Debug, Default)]
struct WatchedKindState {
    objects: BTreeMap<ObjectName, TrackedObject>,
    /// The sequence number of the current or last list of this kind.
    list: u32,
    first_list: FirstList,
    /// How often the first list has failed since the required kinds were listed.
    first_list_failures: u32,
    failure: Option<String>,
    problems: BTreeMap<ObjectName, Vec<SourceProblem>>,
}

/// What the source tracks about one watched object, such as its resource version.
#[derive(Debug)]
struct TrackedObject {
    version: Box<str>,
    /// The sequence number of the last list that contained the object.
    list: u32,
    /// Whether the object was sent to the cluster index.
    sent: bool,
}

#[derive(Debug, Default)]
struct PendingSourceEvents {
    changes: Vec<IndexChange>,
    problems: bool,
}

impl KubernetesSourceState {
    /// The state before any list. `for_gateways` is empty if the agent runs no Gateways.
    pub(super) fn new(for_gateways: Vec<Collection>) -> Self {
        let ingress_sync = if for_gateways.is_empty() { IngressSync::Disabled } else { IngressSync::Listing };
        let all = mesh_kinds().map(Collection::from).chain(for_gateways);
        KubernetesSourceState {
            kinds: all.map(|collection| (collection, WatchedKindState::default())).collect(),
            ingress_sync,
            ready: false,
            endpoint_watch_down: false,
            unlisted: UnlistedKinds::default(),
            failures: UnreadableKinds::new(),
            record: None,
            observed: KindRecord::default(),
            is_observed_changed: false,
            pending: PendingSourceEvents::default(),
        }
    }

    /// Applies a watch event.
    pub(super) fn on(&mut self, collection: impl Into<Collection>, event: ListWatchEvent) {
        let collection = collection.into();
        // While the whole API server is down, a failure says nothing about one kind.
        let is_own_failure = matches!(event, ListWatchEvent::Failed(_))
            && is_extension(collection.kind)
            && self.has_required_kinds();
        let Some(state) = self.kinds.get_mut(&collection) else { return };
        let kind = collection.kind;
        state.on(kind, event, &mut self.pending);
        if is_own_failure && state.first_list == FirstList::Pending {
            state.first_list_failures += 1;
            if state.first_list_failures >= MAX_FIRST_LIST_FAILURES {
                state.first_list = FirstList::Failing;
            }
        }
        if kind.requirement() != Some(KindRequirement::Required) && kind.is_custom() {
            let is_listed =
                matches!(state.first_list, FirstList::Complete | FirstList::Absent | FirstList::NotServed);
            let is_used = !state.objects.is_empty();
            self.observe(kind, is_listed, is_used);
        }
    }

    fn has_required_kinds(&self) -> bool {
        let mut required =
            self.kinds.iter().filter(|(of, _)| of.kind.requirement() == Some(KindRequirement::Required));
        required.all(|(_, state)| state.first_list == FirstList::Complete)
    }

    fn observe(&mut self, kind: Kind, is_listed: bool, is_used: bool) {
        let resource = || kind.resource().to_owned();
        let is_new = (is_listed && self.observed.listed.insert(resource()))
            | (is_used && self.observed.used.insert(resource()));
        self.is_observed_changed |= is_new;
        if is_new && let Some(record) = &mut self.record {
            record.merge(&self.observed);
        }
    }

    /// Applies the stored record of kinds.
    pub(super) fn on_record(&mut self, stored: &KindRecord) {
        self.record.get_or_insert_with(|| self.observed.clone()).merge(stored);
    }

    /// What this replica can add to the record of kinds; `None` if that has not changed since the last call.
    pub(super) fn take_observed(&mut self) -> Option<KindRecord> {
        std::mem::take(&mut self.is_observed_changed).then(|| self.observed.clone())
    }

    fn knowledge(&self, collection: &Collection, state: &WatchedKindState) -> Option<KindKnowledge> {
        state.first_list.knowledge(collection.kind, self.record.as_ref())
    }

    /// How much of what Gateways need has been listed.
    pub(super) fn ingress_sync(&self) -> IngressSync {
        if self.ingress_sync == IngressSync::Disabled {
            return IngressSync::Disabled;
        }
        ingress::sync(self.kinds.iter().map(|(collection, state)| match state.first_list {
            FirstList::NotServed if self.knowledge(collection, state).is_some() => {
                (collection, FirstList::Absent)
            }
            other => (collection, other),
        }))
    }

    /// Takes the source events that have accumulated.
    pub(super) fn drain_events(&mut self) -> Vec<SourceEvent> {
        let out = std::mem::take(&mut self.pending);
        let mut events = Vec::new();
        // Send `EndpointWatchDown` before the changes. Only the EndpointSlice watch counts: endpoints are still tracked if
        // pods cannot be read.
        let endpoint_watch_down =
            self.kinds.get(&Collection::from(Kind::EndpointSlice)).is_some_and(|k| k.failure.is_some());
        if std::mem::replace(&mut self.endpoint_watch_down, endpoint_watch_down) != endpoint_watch_down {
            events.push(SourceEvent::EndpointWatchDown(endpoint_watch_down));
        }
        if !out.changes.is_empty() {
            events.push(SourceEvent::Changed(out.changes));
        }
        if out.problems {
            let all = self.kinds.values().flat_map(|k| k.problems.values().flatten().cloned());
            events.push(SourceEvent::Problems(all.take(MAX_REPORTED_PROBLEMS).collect()));
        }
        let failures = self.failures();
        if failures != self.failures {
            self.failures.clone_from(&failures);
            events.push(SourceEvent::Unavailable(failures));
        }
        let sync = self.ingress_sync();
        if std::mem::replace(&mut self.ingress_sync, sync.clone()) != sync {
            events.push(SourceEvent::IngressSync(sync));
        }
        let unlisted = self.unlisted();
        if unlisted != self.unlisted {
            self.unlisted.clone_from(&unlisted);
            events.push(SourceEvent::Unlisted(unlisted));
        }
        if !self.ready
            && !self.kinds.iter().any(|(of, state)| blocks_sync(of.kind, self.knowledge(of, state)))
        {
            self.ready = true;
            events.push(SourceEvent::Ready);
        }
        events
    }

    fn unlisted(&self) -> UnlistedKinds {
        let of_mesh = self.kinds.iter().filter(|(of, _)| !is_only_for_gateways(of.kind));
        let decided = of_mesh.filter_map(|(of, state)| {
            // A kind that is undecided again stays as it was.
            let knowledge = self.knowledge(of, state).or_else(|| self.unlisted.get(&of.kind).copied())?;
            (knowledge != KindKnowledge::Complete).then_some((of.kind, knowledge))
        });
        decided.collect()
    }

    fn failures(&self) -> UnreadableKinds {
        self.kinds
            .iter()
            .filter_map(|(of, state)| Some((of.kind.resource(), self.describe_failure(of, state)?)))
            .collect()
    }

    /// Why a collection cannot be read; `None` if it can, or if running without it does no harm.
    fn describe_failure(&self, collection: &Collection, state: &WatchedKindState) -> Option<String> {
        let (kind, is_forbidden) = (collection.kind, state.first_list == FirstList::Forbidden);
        if self.knowledge(collection, state) == Some(KindKnowledge::Unknown)
            && let Some(effect) = describe_effect(kind)
        {
            let forbidden =
                || format!("this agent may not list {} (its role needs list and watch)", kind.resource());
            let reason = state.failure.clone().or_else(|| is_forbidden.then(forbidden))?;
            // A synced agent does not wait for a CRD that is installed anew.
            let has_no_effect = self.ready && kind.while_unknown() == Some(WhileUnknown::AgentWaits);
            return Some(if has_no_effect {
                reason
            } else {
                format!("the objects are unknown, so {effect}: {reason}")
            });
        }
        if state.failure.is_some() || !is_forbidden {
            return state.failure.clone();
        }
        if kind == Kind::EgressPolicy {
            return Some(EGRESS_FORBIDDEN_MESSAGE.to_owned());
        }
        // The mesh runs without these objects, but Gateways wait for them.
        (self.ingress_sync != IngressSync::Disabled && ingress::needs(kind))
            .then(|| ingress::forbidden_message(collection))
    }
}

impl WatchedKindState {
    fn on(&mut self, kind: Kind, event: ListWatchEvent, out: &mut PendingSourceEvents) {
        match event {
            ListWatchEvent::ListStarted => {
                // A new list does not clear the kind's recorded failure yet: a list may restart repeatedly without
                // finishing.
                self.list = self.list.wrapping_add(1);
            }
            ListWatchEvent::Object(seen) => {
                self.failure = None;
                self.put(kind, *seen, out);
            }
            ListWatchEvent::Deleted(name) => {
                self.failure = None;
                self.remove(kind, &name, out);
            }
            ListWatchEvent::Listed => {
                self.sweep(kind, out);
                self.first_list = FirstList::Complete;
                self.failure = None;
            }
            // Keep the known objects: a starting server may not know its kinds yet.
            ListWatchEvent::NotServed => self.set_unlisted(FirstList::NotServed),
            // Deleting a CRD deletes each object, but the watch may have missed that.
            ListWatchEvent::Absent => {
                self.list = self.list.wrapping_add(1);
                self.sweep(kind, out);
                self.set_unlisted(FirstList::Absent);
            }
            ListWatchEvent::Forbidden => {
                if self.first_list != FirstList::Forbidden {
                    tracing::warn!(resource = kind.resource(), "the agent may not list these objects");
                }
                self.set_unlisted(FirstList::Forbidden);
            }
            ListWatchEvent::Resumed => self.failure = None,
            ListWatchEvent::Failed(reason) => {
                if self.failure.as_ref() != Some(&reason) {
                    tracing::warn!(
                        resource = kind.resource(),
                        reason,
                        "cannot read these objects from the API server: their last known state stays in effect"
                    );
                    self.failure = Some(reason);
                }
            }
        }
    }

    fn set_unlisted(&mut self, reason: FirstList) {
        if self.first_list != FirstList::Complete {
            self.first_list = reason;
        }
        self.failure = None;
    }

    fn put(&mut self, kind: Kind, seen: ParsedObject, out: &mut PendingSourceEvents) {
        let ParsedObject { name, version, part, mut problems } = seen;
        let cached = self.objects.get_mut(&name);
        if let Some(cached) = cached {
            cached.list = self.list;
            if cached.version == version {
                return;
            }
        }
        // A rejected object keeps its last valid version.
        let sent_before = self.objects.get(&name).is_some_and(|cached| cached.sent);
        if part.is_none() && !sent_before {
            problems.iter_mut().for_each(|problem| problem.outcome = ProblemOutcome::Unused);
        }
        let cached = match problems.is_empty() {
            true => self.problems.remove(&name),
            false => self.problems.insert(name.clone(), problems),
        };
        out.problems |= cached.as_ref() != self.problems.get(&name);
        let sent = match part {
            Some(part) => {
                let sent = part.is_some();
                match part {
                    Some(part) => out.changes.push(IndexChange::Put(part)),
                    None if sent_before => out.changes.extend(name.key(kind).map(IndexChange::Remove)),
                    None => {}
                }
                sent
            }
            None => sent_before,
        };
        self.objects.insert(name, TrackedObject { version, list: self.list, sent });
    }

    fn remove(&mut self, kind: Kind, name: &ObjectName, out: &mut PendingSourceEvents) {
        let Some(cached) = self.objects.remove(name) else { return };
        out.problems |= self.problems.remove(name).is_some();
        if cached.sent {
            out.changes.extend(name.key(kind).map(IndexChange::Remove));
        }
    }

    /// Removes the objects that a completed list did not contain.
    fn sweep(&mut self, kind: Kind, out: &mut PendingSourceEvents) {
        let list = self.list;
        let gone: Vec<ObjectName> = self
            .objects
            .iter()
            .filter(|(_, cached)| cached.list != list)
            .map(|(name, _)| name.clone())
            .collect();
        for name in gone {
            self.remove(kind, &name, out);
        }
    }
}

#[cfg(test)]
mod tests;
