//! Entries, made of notes. Pure: what is read and written is elsewhere.
//!
//! Law: everything up to the revision of a [`Mark`] is written, or an entry says that it is missing.

use crate::replication::change_queue::{Missed, Note, Taken};
use sealane_core::diagnostics::history::{Change, EndpointChange, SERVERS, Withdrawn};
use sealane_core::identity::{ClusterId, ServerId};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::State;
use sealane_core::time::{Millis, Revision};
use sealane_trust::clock::rfc3339;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The code of an entry that tells of missing ones.
pub(super) const GAP: &str = "gap";
/// The kind of a subject that is a cluster.
pub(super) const CLUSTER: &str = "cluster";
/// The kind of a subject that is a service.
pub(super) const SERVICE: &str = "service";
/// The longest sentence. Only ports and names without end would make a longer one.
const LONGEST: usize = 2_000;
/// How often in a minute it is told at once that a service lost its last ready endpoint in a cluster, or got its first.
const TURNS: u8 = 6;

/// One change, as it is written and read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The revision that it led to; of what a server saw for itself, the one that it had then.
    pub revision: String,
    /// When, by the servers' common time, in milliseconds.
    pub at: u64,
    /// Who did it.
    pub by: String,
    /// What kind of change it is.
    pub code: String,
    /// What changed, as a sentence.
    pub what: String,
    /// What kind of thing was changed.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The cluster that it is in, if that is said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
}

/// How far the history is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    /// Everything up to this revision is told.
    pub(super) revision: Revision,
    /// When that was, by the log's time.
    pub(super) at: Millis,
    /// Since when nothing is missing.
    pub(super) complete_since: Millis,
}

/// What was told so far, and what waits to be summed.
#[derive(Debug)]
pub(super) struct Ledger {
    server: ServerId,
    /// Up to where everything is told or waits here; `None` before the first machine is known.
    reached: Option<Mark>,
    /// Whether a machine was followed already since this process began.
    follows: bool,
    withdrawn: Withdrawn,
    doubts: Doubts,
    sums: BTreeMap<(ServiceKey, ClusterName), Sum>,
    /// How many turns were told at once since the sums were written.
    turns: BTreeMap<(ServiceKey, ClusterName), u8>,
    ready: Vec<Entry>,
    marked: Option<Mark>,
}

/// The clusters on which the verdict may have turned. It is looked at once for all commands of a round: when many clusters fail
/// at once, each of the others says so by commands of its own.
#[derive(Debug, Default)]
struct Doubts {
    /// Those of commands that are told already.
    told: BTreeSet<ClusterId>,
    news: BTreeSet<ClusterId>,
    /// The revision of the latest of these commands.
    latest: Revision,
    /// Whether commands are missing, so that all verdicts are unknown.
    lost: bool,
}

/// The changes of some endpoints within a minute.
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
    /// Goes on after what was written before.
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

    /// Takes up what was noted.
    pub(super) fn take(&mut self, taken: Taken) {
        if let Some(state) = &taken.begun {
            self.begin(state);
        }
        for note in taken.notes {
            self.note(note);
        }
        if let Some(Missed { commands, to, at }) = taken.missed {
            let why = format!("{commands} commands came faster than they could be written down");
            self.gap(to, at, &why);
            self.doubts = Doubts { latest: to, lost: true, ..Doubts::default() };
        }
    }

    /// Takes up entries that come from no command.
    pub(super) fn add(&mut self, entries: Vec<Entry>) {
        self.ready.extend(entries);
    }

    /// A machine began with this state: after a start, or with a snapshot.
    fn begin(&mut self, state: &State) {
        let (revision, at) = (state.meta.revision, state.meta.now);
        let generation = self.reached.map(|reached| reached.revision.generation);
        let why = match self.follows {
            _ if generation.is_some_and(|known| known != revision.generation) => {
                "the federation was recovered or restored, and went on from another revision"
            }
            false => "this server ended before it had written that down",
            true => "this server was so far behind that it was sent the whole state",
        };
        match self.reached {
            // Nothing was missed where nothing was.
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

    /// Adds a change of endpoints to those before it. The beginning and the end of an outage are not summed: people look for them.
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

    /// What lies between is not known.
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

    /// The machine got to this state, and everything that was noted up to there was taken.
    pub(super) fn reach(&mut self, state: &State) {
        let (revision, at) = (state.meta.revision, state.meta.now);
        // Notes may be newer than the state; then the next one decides.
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

    /// How many services have endpoints that changed.
    pub(super) fn sums(&self) -> usize {
        self.sums.len().max(self.turns.len())
    }

    /// What is to be written now: entries, with the sums where it is time for them, and how far they tell everything.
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

    /// Whatever waits to be summed is not told yet.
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
