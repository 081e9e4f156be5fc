//! The status of an agent that is still starting: what it is waiting for.

use crate::args::ProjectedArgs;
use sealane_agent_model::timestamp::rfc3339;
use sealane_trust::clock;
use serde::Serialize;
use std::sync::{Arc, Mutex, PoisonError};

/// The status of an agent that has not joined, or does not know its identity yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct StartupReport {
    /// The cluster's name, if configured. A join token does not contain it.
    pub cluster: Option<String>,
    /// The federation, if configured.
    pub federation: Option<String>,
    /// The reason why the agent is not ready, and how to resolve it.
    pub not_ready: String,
    /// Since when the agent has been waiting for the reason in `not_ready`.
    pub since: String,
}

/// The shared startup status.
#[derive(Debug, Clone)]
pub struct StartupStatus(Arc<Mutex<StartupReport>>);

impl StartupStatus {
    /// The status of an agent that has just started.
    #[must_use]
    pub fn new(args: &ProjectedArgs) -> Self {
        StartupStatus(Arc::new(Mutex::new(StartupReport {
            cluster: args.join_cluster.as_ref().map(ToString::to_string),
            federation: args.join_federation.as_ref().map(ToString::to_string),
            not_ready: "the agent is starting".to_owned(),
            since: rfc3339(clock::now()),
        })))
    }

    /// Sets what the agent is waiting for, and logs it once.
    pub fn set_reason(&self, why: String) {
        let mut report = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if report.not_ready != why {
            tracing::warn!(reason = %why, "the agent is not ready yet");
            (report.not_ready, report.since) = (why, rfc3339(clock::now()));
        }
    }

    /// The current startup status.
    #[must_use]
    pub fn report(&self) -> StartupReport {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
