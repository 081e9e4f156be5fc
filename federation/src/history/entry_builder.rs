//! Turns notes into history entries. Pure: no I/O.
//!
//! Invariant: every change up to the revision of a [`HistoryWatermark`] is written, or covered by a gap entry.

use crate::replication::change_queue::{Missed, Note, Taken};
use sealane_core::diagnostics::history::{Change, EndpointChange, SERVERS, Withdrawn};
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::State;
use sealane_core::time::{Millis, Revision};
use sealane_trust::clock::rfc3339;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The code of an entry that marks missing changes.
pub(super) const GAP: &str = "gap";
/// The `kind` of a history entry about a cluster.
pub(super) const CLUSTER: &str = "cluster";
/// The `kind` of a history entry about a service.
pub(super) const SERVICE: &str = "service";
/// Maximum message length. Only very long port or name lists reach it.
const LONGEST: usize = 2_000;
/// How many outage starts and ends per minute, service and cluster are recorded immediately instead of aggregated.
const TURNS: u8 = 6;

/// One history entry, in its stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The resulting revision. For an observation, the server's revision at that time.
    pub revision: String,
    /// The time of the change in milliseconds, by the servers' shared clock.
    pub at: u64,
    /// The author.
    pub by: String,
    /// The code for the type of change.
    pub code: String,
    /// A one-sentence description of the change.
    pub what: String,
    /// The kind of the changed object.
    pub kind: String,
    /// The name of the changed object.
    pub name: String,
    /// The subject's cluster, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// The position up to which the history has been written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    /// Everything up to this revision is recorded.
    pub(super) revision: Revision,
    /// The log time of the watermark.
    pub(super) at: Millis,
    /// The time since which the history has no gaps.
    pub(super) complete_since: Millis,
}

/// Tracks how far the history is recorded, and the pending endpoint aggregates.
#[derive(Debug)]
pub(super) struct Ledger {
    server: ServerId,
    /// How far changes are recorded or pending here. `None` before the first state is known.
    reached: Option<Mark>,
    /// Whether this process has already followed a state machine.
    follows: bool,
    withdrawn: Withdrawn,
    doubts: Doubts,
    sums: BTreeMap<(ServiceKey, ClusterName), Sum>,
    /// The number of outage entries written immediately since the last flush.
    turns: BTreeMap<(ServiceKey, ClusterName), u8>,
    ready: Vec<Entry>,
    marked: Option<Mark>,
}

/// The clusters whose standing may have changed. They are checked once per round, because in a mass failure every witness
/// sends its own commands.
#[derive(Debug, Default)]
struct Doubts {
    /// From replayed commands that are already recorded.
    told: BTreeSet<ClusterId>,
    news: BTreeSet<ClusterId>,
    /// The revision of the latest command that needs a standing check.
    latest: Revision,
    /// Whether commands are missing, so that all standings must be recomputed.
    lost: bool,
}

/// One minute's endpoint changes of a service in a cluster.
#[derive(Debug)]
struct Sum {
    first: Revision,
    last: Revision,
    at: Millis,
    by: String,
    change: EndpointChange,
}

impl Sum {
    fn entry(self) -> Entry {
        entry(self.last, self.at, &self.by, self.change.told())
    }
}

impl Ledger {
    /// Continues from the stored watermark.
    pub(super) fn new(server: ServerId, written: Option<Mark>) -> Self {
        Ledger {
            server,
            reached: written,
            follows: false,
            withdrawn: Withdrawn::default(),
            doubts: Doubts::default(),
            sums: BTreeMap::new(),
            turns: BTreeMap::new(),
            ready: Vec::new(),
            marked: written,
        }
    }

    /// Processes drained notes.
    pub(super) fn take(&mut self, taken: Taken) {
        if let Some(state) = &taken.begun {
            self.begin(state);
        }
        for note in taken.notes {
            self.note(note);
        }
        if let Some(Missed { commands, to, at }) = taken.missed {
            let why = format!("{commands} commands arrived faster than they could be recorded");
            self.gap(to, at, &why);
            self.doubts = Doubts { latest: to, lost: true, ..Doubts::default() };
        }
    }

    /// Adds entries that come from no command.
    pub(super) fn add(&mut self, entries: Vec<Entry>) {
        self.ready.extend(entries);
    }

    /// Handles a new state machine, after a start or a snapshot install.
    fn begin(&mut self, state: &State) {
        let (revision, at) = (state.meta.revision, state.meta.now);
        let generation = self.reached.map(|reached| reached.revision.generation);
        let why = match self.follows {
            _ if generation.is_some_and(|known| known != revision.generation) => {
                "the federation was recovered or restored, and continued from another revision"
            }
            false => "this server stopped before it had recorded them",
            true => "this server was so far behind that it was sent the whole state",
        };
        match self.reached {
            // An empty previous state leaves no gap.
            Some(reached) if reached.revision.generation > 0 => self.gap(revision, at, why),
            _ => self.reached = Some(Mark { revision, at, complete_since: at }),
        }
        self.follows = true;
        self.withdrawn = Withdrawn::of(state);
        self.doubts = Doubts::default();
    }

    fn note(&mut self, note: Note) {
        let Note { revision, at, told } = note;
        let Some(reached) = &mut self.reached else { return };
        if !told.doubtful.is_empty() {
            self.doubts.latest = revision;
        }
        if revision <= reached.revision {
            self.doubts.told.extend(told.doubtful);
            return;
        }
        self.doubts.news.extend(told.doubtful);
        (reached.revision, reached.at) = (revision, at);
        if reached.complete_since == Millis(0) {
            reached.complete_since = at;
        }
        for change in told.changes {
            self.ready.push(entry(revision, at, &told.by, change));
        }
        for change in told.endpoints {
            self.sum(Sum { first: revision, last: revision, at, by: told.by.clone(), change });
        }
    }

    /// Aggregates an endpoint change. The start and end of an outage get their own entries, because operators look for them.
    fn sum(&mut self, new: Sum) {
        let key = (new.change.service.clone(), new.change.cluster.clone());
        if new.change.is_turn {
            let turns = self.turns.entry(key.clone()).or_default();
            if *turns < TURNS {
                *turns += 1;
                self.ready.extend(self.sums.remove(&key).into_iter().chain([new]).map(Sum::entry));
                return;
            }
        }
        match self.sums.get_mut(&key) {
            Some(sum) => {
                sum.change.add(&new.change);
                (sum.last, sum.at) = (new.last, new.at);
            }
            None => {
                self.sums.insert(key, new);
            }
        }
    }

    /// Records a gap up to revision `to`.
    fn gap(&mut self, to: Revision, at: Millis, why: &str) {
        let Some(reached) = self.reached.filter(|reached| reached.revision < to) else { return };
        self.reached = Some(Mark { revision: to, at, complete_since: at });
        let what = format!(
            "what changed after revision {} ({}) is missing here: {why}",
            reached.revision,
            rfc3339(reached.at)
        );
        self.ready.push(Entry {
            revision: to.to_string(),
            at: at.0,
            by: format!("server {}", self.server),
            code: GAP.to_owned(),
            what,
            kind: "server".to_owned(),
            name: self.server.to_string(),
            cluster: None,
        });
    }

    /// Advances to `state`. All notes up to it must have been processed.
    pub(super) fn reach(&mut self, state: &State) {
        let (revision, at) = (state.meta.revision, state.meta.now);
        // If the notes are newer than the state, wait for the next state.
        if self.doubts.latest <= revision {
            let Doubts { mut told, news, lost, .. } = std::mem::take(&mut self.doubts);
            if lost {
                self.withdrawn = Withdrawn::of(state);
            }
            told.retain(|id| !news.contains(id));
            self.withdrawn.turn(state, &told);
            for change in self.withdrawn.turn(state, &news) {
                self.ready.push(entry(revision, at, SERVERS, change));
            }
        }
        if let Some(reached) = self.reached.as_mut().filter(|reached| reached.revision < revision) {
            (reached.revision, reached.at) = (revision, at);
        }
    }

    /// The number of services with changed endpoints.
    pub(super) fn sums(&self) -> usize {
        self.sums.len().max(self.turns.len())
    }

    /// The entries to write now and their watermark. Includes the aggregates if `flush_aggregates` is set.
    pub(super) fn lines(&mut self, is_time: bool) -> Option<(Vec<Entry>, Mark)> {
        if is_time {
            self.ready.extend(std::mem::take(&mut self.sums).into_values().map(Sum::entry));
            self.turns.clear();
        }
        let mark = self.mark()?;
        let is_news = is_time && self.marked != Some(mark);
        if self.ready.is_empty() && !is_news && self.marked.is_some() {
            return None;
        }
        self.marked = Some(mark);
        Some((std::mem::take(&mut self.ready), mark))
    }

    /// The watermark, which stops before the oldest pending aggregate.
    fn mark(&self) -> Option<Mark> {
        let mark = self.reached?;
        let waits = self.sums.values().map(|sum| sum.first).min();
        let before = |first: Revision| Revision { index: first.index.saturating_sub(1), ..first };
        let revision = waits.map_or(mark.revision, |first| before(first).min(mark.revision));
        Some(Mark { revision, ..mark })
    }
}

pub(crate) fn entry(revision: Revision, at: Millis, by: &str, change: Change) -> Entry {
    let (kind, name, cluster) = change.subject.parts();
    let (kind, cluster) = (kind.to_owned(), cluster.map(ToString::to_string));
    let mut what = change.what;
    what.truncate(what.floor_char_boundary(LONGEST));
    Entry {
        revision: revision.to_string(),
        at: at.0,
        by: by.to_owned(),
        code: change.kind.to_string(),
        what,
        kind,
        name,
        cluster,
    }
}
