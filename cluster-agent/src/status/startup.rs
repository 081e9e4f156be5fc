//! What an agent says of itself before it runs: what it waits for.

use crate::args::ProjectedArgs;
use sealane_agent_model::timestamp::rfc3339;
use sealane_trust::clock;
use serde::Serialize;
use std::sync::{Arc, Mutex, PoisonError};

/// The status of an agent that has not joined, or does not know its identity yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Beginning {
    /// The cluster's name, where it was given. A join token does not tell it.
    pub cluster: Option<String>,
    /// The federation, where it was given.
    pub federation: Option<String>,
    /// What the agent waits for, and what to do about it.
    pub not_ready: String,
    /// Since when it waits for that.
    pub since: String,
}

/// Where those who wait say for what.
#[derive(Debug, Clone)]
pub struct Waiting(Arc<Mutex<Beginning>>);

impl Waiting {
    /// An agent that has just started.
    #[must_use]
    pub fn new(args: &ProjectedArgs) -> Self {
        Waiting(Arc::new(Mutex::new(Beginning {
            cluster: args.join_cluster.as_ref().map(ToString::to_string),
            federation: args.join_federation.as_ref().map(ToString::to_string),
            not_ready: "the agent is starting".to_owned(),
            since: rfc3339(clock::now()),
        })))
    }

    /// Says what is waited for; the log has it once.
    pub fn tell(&self, why: String) {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if told.not_ready != why {
            tracing::warn!(reason = %why, "the agent is not ready yet");
            (told.not_ready, told.since) = (why, rfc3339(clock::now()));
        }
    }

    /// What was said last.
    #[must_use]
    pub fn told(&self) -> Beginning {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
