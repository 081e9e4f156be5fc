//! The status of an agent that is still starting: what it is waiting for.

use crate::args::ProjectedArgs;
use sealane_agent_model::timestamp::rfc3339;
use sealane_trust::clock;
use serde::Serialize;
use std::sync::{Arc, Mutex, PoisonError};

/// The status of an agent that has not joined, or does not know its identity yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Beginning {
    /// The cluster's name, if configured. A join token does not contain it.
    pub cluster: Option<String>,
    /// The federation, if configured.
    pub federation: Option<String>,
    /// The reason why the agent is not ready, and how to resolve it.
    pub not_ready: String,
    /// Since when the agent has been waiting for this.
    pub since: String,
}

/// The shared startup status.
#[derive(Debug, Clone)]
pub struct Waiting(Arc<Mutex<Beginning>>);

impl Waiting {
    /// The status of an agent that has just started.
    #[must_use]
    pub fn new(args: &ProjectedArgs) -> Self {
        Waiting(Arc::new(Mutex::new(Beginning {
            cluster: args.join_cluster.as_ref().map(ToString::to_string),
            federation: args.join_federation.as_ref().map(ToString::to_string),
            not_ready: "the agent is starting".to_owned(),
            since: rfc3339(clock::now()),
        })))
    }

    /// Sets what the agent is waiting for, and logs it once.
    pub fn tell(&self, why: String) {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if told.not_ready != why {
            tracing::warn!(reason = %why, "the agent is not ready yet");
            (told.not_ready, told.since) = (why, rfc3339(clock::now()));
        }
    }

    /// The current startup status.
    #[must_use]
    pub fn told(&self) -> Beginning {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
