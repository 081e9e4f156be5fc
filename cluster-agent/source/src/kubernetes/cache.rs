//! The state machine that turns watch events into source events. No I/O.

use super::collection::{Collection, ObjectName, is_only_for_gateways, mesh_kinds};
use super::event::{ListWatchEvent, ParsedObject};
use super::ingress::{self, FirstList};
use crate::{ProblemOutcome, SourceEvent, SourceProblem, UnlistedKinds, UnreadableKinds};
use sealane_agent_model::index::{IndexChange, IngressSync};
use sealane_core::kind::Kind;
use std::collections::BTreeMap;

/// The maximum number of problems with objects that are reported. Without a limit there could be one per object.
const MAX_REPORTED_PROBLEMS: usize = 1_000;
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
    pending: PendingSourceEvents,
}

/// The state of one watched kind.
#[derive(Debug, Default)]
struct WatchedKindState {
    objects: BTreeMap<ObjectName, TrackedObject>,
    /// The sequence number of the current or last list of this kind.
    list: u32,
    first_list: FirstList,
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
    failures: bool,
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
            pending: PendingSourceEvents::default(),
        }
    }

    /// Applies a watch event.
    pub(super) fn on(&mut self, collection: impl Into<Collection>, event: ListWatchEvent) {
        let collection = collection.into();
        let failure = if matches!(event, ListWatchEvent::Forbidden) {
            self.forbidden_message(&collection)
        } else {
            None
        };
        let Some(state) = self.kinds.get_mut(&collection) else { return };
        if failure.is_some() {
            state.first_list = FirstList::Forbidden;
        }
        state.on(collection.kind, failure.map_or(event, ListWatchEvent::Failed), &mut self.pending);
    }

    /// What to report if the agent may not list a collection; `None` if running without it does no harm.
    fn forbidden_message(&self, collection: &Collection) -> Option<String> {
        if collection.kind == Kind::EgressPolicy {
            return Some(EGRESS_FORBIDDEN_MESSAGE.to_owned());
        }
        // The mesh runs without these objects, but Gateways wait for them.
        (self.ingress_sync != IngressSync::Disabled && ingress::needs(collection.kind))
            .then(|| ingress::forbidden_message(collection))
    }

    /// How much of what Gateways need has been listed.
    pub(super) fn ingress_sync(&self) -> IngressSync {
        match self.ingress_sync {
            IngressSync::Disabled => IngressSync::Disabled,
            _ => ingress::sync(self.kinds.iter().map(|(collection, state)| (collection, state.first_list))),
        }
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
        if out.failures {
            events.push(SourceEvent::Unavailable(self.failures()));
        }
        let sync = self.ingress_sync();
        if std::mem::replace(&mut self.ingress_sync, sync.clone()) != sync {
            events.push(SourceEvent::IngressSync(sync));
        }
        let unlisted = UnlistedKinds {
            egress_policies: self.is_unlisted(Kind::EgressPolicy),
            foreign_meshes: self.is_unlisted(Kind::ForeignMesh),
        };
        if std::mem::replace(&mut self.unlisted, unlisted) != unlisted {
            events.push(SourceEvent::Unlisted(unlisted));
        }
        let mut of_mesh = self.kinds.iter().filter(|(collection, _)| !is_only_for_gateways(collection.kind));
        if !self.ready && of_mesh.all(|(_, state)| state.first_list != FirstList::Pending) {
            self.ready = true;
            events.push(SourceEvent::Ready);
        }
        events
    }

    fn is_unlisted(&self, kind: Kind) -> bool {
        let state = self.kinds.get(&Collection::from(kind));
        state.is_some_and(|state| !matches!(state.first_list, FirstList::Pending | FirstList::Complete))
    }

    fn failures(&self) -> UnreadableKinds {
        let failed = self.kinds.iter().filter_map(|(of, k)| Some((of.kind.resource(), k.failure.clone()?)));
        failed.collect()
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
                self.clear_failure(out);
                self.put(kind, *seen, out);
            }
            ListWatchEvent::Deleted(name) => {
                self.clear_failure(out);
                self.remove(kind, &name, out);
            }
            ListWatchEvent::Listed => {
                self.sweep(kind, out);
                self.first_list = FirstList::Complete;
                self.clear_failure(out);
            }
            // The kind is not served. Keep the known objects: a starting server may not know its kinds yet, and deleting a
            // CRD sends a delete for each object.
            ListWatchEvent::NotServed => self.run_without(FirstList::NotServed, out),
            ListWatchEvent::Forbidden => self.run_without(FirstList::Forbidden, out),
            ListWatchEvent::Skipped => self.run_without(FirstList::Failing, out),
            ListWatchEvent::Resumed => self.clear_failure(out),
            ListWatchEvent::Failed(reason) => {
                if self.failure.as_ref() != Some(&reason) {
                    tracing::warn!(
                        resource = kind.resource(),
                        reason,
                        "cannot read these objects from the API server: the agent keeps using their last known state"
                    );
                    self.failure = Some(reason);
                    out.failures = true;
                }
            }
        }
    }

    fn run_without(&mut self, reason: FirstList, out: &mut PendingSourceEvents) {
        if self.first_list != FirstList::Complete {
            self.first_list = reason;
        }
        self.clear_failure(out);
    }

    fn clear_failure(&mut self, out: &mut PendingSourceEvents) {
        out.failures |= self.failure.take().is_some();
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
