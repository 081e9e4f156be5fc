//! Publishes the servers' responses on the catalog stream to the rest of the agent.

use super::catalog_session::Answer;
use sealane_agent_identity::ca::rotation_plan::Holders;
use sealane_agent_model::catalog::Shard;
use sealane_agent_model::desired::Acknowledged;
use sealane_agent_model::shared_map::Shared;
use sealane_agent_model::timestamp::rfc3339;
use sealane_core::identity::SessionId;
use sealane_core::name::ServiceKey;
use sealane_core::reply::Refusal;
use sealane_core::time::{Millis, Revision};
use sealane_trust::clock;
use serde::Serialize;
use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;
use tokio::sync::watch;

/// Limits on the number and length of a server's certificate expiry warnings.
const EXPIRING: usize = 8;
const LONGEST: usize = 500;

/// The state of the catalog session.
#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    Never,
    Open { session: SessionId },
    Lost { error: String },
}

/// The state of the catalog stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogStream {
    state: State,
    since: Millis,
    heard: Option<Millis>,
    synced: bool,
    acknowledged: Revision,
    /// Rejected changes that belong to no service, by catalog part.
    refused: BTreeMap<&'static str, String>,
}

/// The catalog stream as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SessionReport {
    /// The session's state: `never`, `open` or `lost`.
    pub state: &'static str,
    /// The id of the open session, if any.
    pub id: Option<String>,
    /// When the state last changed.
    pub since: String,
    /// When the server last responded.
    pub last_heard: Option<String>,
    /// Whether the servers have the whole catalog of this session.
    pub synced: bool,
    /// The revision at which the last write was applied.
    pub acknowledged: String,
    /// The error that ended the last session.
    pub error: Option<String>,
}

/// The channels on which the catalog stream publishes its state.
#[derive(Debug, Clone, Default)]
pub struct Answers {
    stream: watch::Sender<CatalogStream>,
    refused: watch::Sender<Arc<BTreeMap<ServiceKey, Refusal>>>,
    acknowledged: watch::Sender<Acknowledged>,
    holders: watch::Sender<Option<Holders>>,
    expiring: watch::Sender<Vec<String>>,
}

impl Default for CatalogStream {
    fn default() -> Self {
        CatalogStream {
            state: State::Never,
            since: clock::now(),
            heard: None,
            synced: false,
            acknowledged: Revision::default(),
            refused: BTreeMap::new(),
        }
    }
}

impl CatalogStream {
    fn turn(&mut self, state: State) {
        if discriminant(&self.state) != discriminant(&state) {
            self.since = clock::now();
        }
        (self.state, self.synced) = (state, false);
    }

    /// The rejected changes that belong to no service.
    #[must_use]
    pub fn refused(&self) -> Vec<String> {
        self.refused.values().cloned().collect()
    }

    /// The catalog stream's section of `/status`.
    #[must_use]
    pub fn report(&self) -> SessionReport {
        let (state, id, error) = match &self.state {
            State::Never => ("never", None, None),
            State::Open { session } => ("open", Some(session.to_string()), None),
            State::Lost { error } => ("lost", None, Some(error.clone())),
        };
        SessionReport {
            state,
            id,
            since: rfc3339(self.since),
            last_heard: self.heard.map(rfc3339),
            synced: self.synced,
            acknowledged: self.acknowledged.to_string(),
            error,
        }
    }
}

impl Answers {
    /// Subscribes to the stream's state.
    #[must_use]
    pub fn stream(&self) -> watch::Receiver<CatalogStream> {
        self.stream.subscribe()
    }

    /// Subscribes to the rejected exports and their reasons.
    #[must_use]
    pub fn refused(&self) -> watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>> {
        self.refused.subscribe()
    }

    /// Subscribes to the acknowledged exports.
    #[must_use]
    pub fn acknowledged(&self) -> watch::Receiver<Acknowledged> {
        self.acknowledged.subscribe()
    }

    /// Subscribes to the clusters that lack the published roots.
    #[must_use]
    pub fn holders(&self) -> watch::Receiver<Option<Holders>> {
        self.holders.subscribe()
    }

    /// Subscribes to the server's warnings about expiring federation certificates.
    #[must_use]
    pub fn expiring(&self) -> watch::Receiver<Vec<String>> {
        self.expiring.subscribe()
    }

    pub(super) fn expire(&self, said: Vec<String>) {
        let shorten = |said: String| -> String { said.chars().take(LONGEST).collect() };
        sealane_runtime::watch_ext::tell(
            &self.expiring,
            said.into_iter().take(EXPIRING).map(shorten).collect(),
        );
    }

    /// Publishes which clusters lack the bundle with this sequence number.
    pub(super) fn held(&self, sequence: u64, missing: Vec<String>) {
        sealane_runtime::watch_ext::tell(&self.holders, Some(Holders { sequence, missing }));
    }

    pub(super) fn opened(&self, session: SessionId) {
        self.stream.send_modify(|stream| {
            stream.turn(State::Open { session });
            stream.heard = Some(clock::now());
            stream.refused.clear();
        });
    }

    pub(super) fn lost(&self, error: String) {
        sealane_runtime::watch_ext::tell(&self.holders, None);
        self.stream.send_modify(|stream| stream.turn(State::Lost { error }));
    }

    /// Records a heartbeat response.
    pub(super) fn heard(&self) {
        self.stream.send_if_modified(|stream| {
            stream.heard = Some(clock::now());
            // A heartbeat does not wake subscribers.
            false
        });
    }

    /// Records the response to a write.
    pub(super) fn written(&self, answer: Answer) {
        let Answer { revision, services, parts, synced, whole } = answer;
        self.stream.send_modify(|stream| {
            stream.heard = Some(clock::now());
            (stream.acknowledged, stream.synced) = (revision, synced);
            for (part, refusal) in parts {
                match refusal {
                    Some(refusal) => stream.refused.insert(part, refusal.message),
                    None => stream.refused.remove(part),
                };
            }
        });
        let mut refused = BTreeMap::clone(&self.refused.borrow());
        refused.retain(|service, _| whole.as_ref().is_none_or(|whole| whole.contains(service)));
        for (service, refusal) in services {
            match refusal {
                Some(refusal) => refused.insert(service, refusal),
                None => refused.remove(&service),
            };
        }
        sealane_runtime::watch_ext::tell(&self.refused, Arc::new(refused));
    }

    /// Records that the servers have accepted or rejected these exports at this revision.
    pub(super) fn settled(&self, shards: &Shared<ServiceKey, Shard>, revision: Revision) {
        self.acknowledged.send_if_modified(|acknowledged| acknowledged.follow(shards, revision));
    }
}
