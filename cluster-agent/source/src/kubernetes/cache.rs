//! The state machine that turns watch events into source events. No I/O.

use super::kind::{Kind, ObjectName};
use super::list_watch::{Seen, Told};
use crate::{Failures, Outcome, Problem, SourceEvent};
use sealane_agent_model::index::{Change, FieldError, Flaws, Part};
use sealane_core::name::ServiceKey;
use std::collections::BTreeMap;

/// There may be as many problems as objects.
const PROBLEMS: usize = 1_000;

/// The state of all watched kinds.
#[derive(Debug)]
pub(super) struct Core {
    kinds: BTreeMap<Kind, Followed>,
    ready: bool,
    blind: bool,
    out: Out,
}

/// The state of one watched kind.
#[derive(Debug, Default)]
struct Followed {
    objects: BTreeMap<ObjectName, Known>,
    /// The number of the current or last list.
    list: u32,
    listed: bool,
    failure: Option<String>,
    problems: BTreeMap<ObjectName, Vec<Problem>>,
}

/// The state of one object.
#[derive(Debug)]
struct Known {
    version: Box<str>,
    /// The number of the last list that contained it.
    list: u32,
    /// Whether it was sent to the index.
    sent: bool,
}

#[derive(Debug, Default)]
struct Out {
    changes: Vec<Change>,
    problems: bool,
    failures: bool,
}

impl Default for Core {
    fn default() -> Self {
        let kinds = Kind::ALL.into_iter().map(|kind| (kind, Followed::default())).collect();
        Core { kinds, ready: false, blind: false, out: Out::default() }
    }
}

impl Core {
    /// Applies a watch event.
    pub(super) fn on(&mut self, kind: Kind, told: Told) {
        // The entry always exists.
        let followed = self.kinds.entry(kind).or_default();
        followed.on(kind, told, &mut self.out);
    }

    /// Takes the source events that have accumulated.
    pub(super) fn take(&mut self) -> Vec<SourceEvent> {
        let out = std::mem::take(&mut self.out);
        let mut events = Vec::new();
        // Send this before the changes. Only the slice watch counts: endpoints are still tracked if pods cannot be read.
        let blind = self.kinds.get(&Kind::Slice).is_some_and(|k| k.failure.is_some());
        if std::mem::replace(&mut self.blind, blind) != blind {
            events.push(SourceEvent::Blind(blind));
        }
        if !out.changes.is_empty() {
            events.push(SourceEvent::Changed(out.changes));
        }
        if out.problems {
            let all = self.kinds.values().flat_map(|k| k.problems.values().flatten().cloned());
            events.push(SourceEvent::Problems(all.take(PROBLEMS).collect()));
        }
        if out.failures {
            events.push(SourceEvent::Unavailable(self.failures()));
        }
        if !self.ready && self.kinds.values().all(|k| k.listed) {
            self.ready = true;
            events.push(SourceEvent::Ready);
        }
        events
    }

    fn failures(&self) -> Failures {
        let failed = self.kinds.iter().filter_map(|(kind, k)| Some((kind.resource(), k.failure.clone()?)));
        failed.collect()
    }
}

impl Followed {
    fn on(&mut self, kind: Kind, told: Told, out: &mut Out) {
        match told {
            Told::Begun => {
                // Do not clear the failure yet: a list may restart repeatedly without finishing.
                self.list = self.list.wrapping_add(1);
            }
            Told::Object(seen) => {
                self.heal(out);
                self.put(kind, *seen, out);
            }
            Told::Gone(name) => {
                self.heal(out);
                self.remove(kind, &name, out);
            }
            Told::Listed => {
                self.sweep(kind, out);
                self.listed = true;
                self.heal(out);
            }
            // The kind is not served. Keep the known objects: a starting server may not know its kinds yet, and deleting a
            // CRD sends a delete for each object.
            Told::Absent => {
                self.listed = true;
                self.heal(out);
            }
            Told::Alive => self.heal(out),
            Told::Failed(reason) => {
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

    fn heal(&mut self, out: &mut Out) {
        out.failures |= self.failure.take().is_some();
    }

    fn put(&mut self, kind: Kind, seen: Seen, out: &mut Out) {
        let Seen { name, version, part, mut problems } = seen;
        let known = self.objects.get_mut(&name);
        if let Some(known) = known {
            known.list = self.list;
            if known.version == version {
                return;
            }
        }
        // A rejected object keeps its last valid version.
        let sent_before = self.objects.get(&name).is_some_and(|known| known.sent);
        if part.is_none() && !sent_before {
            problems.iter_mut().for_each(|problem| problem.outcome = Outcome::Unused);
        }
        let known = match problems.is_empty() {
            true => self.problems.remove(&name),
            false => self.problems.insert(name.clone(), problems),
        };
        out.problems |= known.as_ref() != self.problems.get(&name);
        let sent = match part {
            Some(part) => {
                let sent = part.is_some();
                match part {
                    Some(part) => out.changes.push(Change::Put(part)),
                    None if sent_before => out.changes.extend(kind.key(&name).map(Change::Remove)),
                    None => {}
                }
                sent
            }
            None => sent_before,
        };
        self.objects.insert(name, Known { version, list: self.list, sent });
    }

    fn remove(&mut self, kind: Kind, name: &ObjectName, out: &mut Out) {
        let Some(known) = self.objects.remove(name) else { return };
        out.problems |= self.problems.remove(name).is_some();
        if known.sent {
            out.changes.extend(kind.key(name).map(Change::Remove));
        }
    }

    /// Removes the objects that a completed list did not contain.
    fn sweep(&mut self, kind: Kind, out: &mut Out) {
        let list = self.list;
        let gone: Vec<ObjectName> = self
            .objects
            .iter()
            .filter(|(_, known)| known.list != list)
            .map(|(name, _)| name.clone())
            .collect();
        for name in gone {
            self.remove(kind, &name, out);
        }
    }
}

impl Seen {
    /// Creates the record of an object from its conversion result and its dropped fields.
    pub(super) fn new(
        kind: Kind,
        (name, service): (ObjectName, Option<ServiceKey>),
        version: &str,
        part: Result<Option<Part>, FieldError>,
        flaws: Flaws,
    ) -> Self {
        let problem = |FieldError { field, reason }, outcome| Problem {
            file: kind.resource().to_owned(),
            document: 0,
            object: Some(name.to_string()),
            service: service.clone(),
            field,
            reason,
            outcome,
        };
        let (part, problems) = match part {
            Ok(part) => {
                let left_out = flaws.into_iter().map(|flaw| problem(flaw, Outcome::LeftOut));
                (Some(part), left_out.collect())
            }
            Err(flaw) => (None, vec![problem(flaw, Outcome::Refused)]),
        };
        Seen { version: version.into(), part, problems, name }
    }
}

#[cfg(test)]
mod tests;
