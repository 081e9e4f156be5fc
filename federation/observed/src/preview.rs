//! The expected calls that a cluster's policies would refuse.

use crate::names::{application, caller_name};
use sealane_api::observed_calls::{CallVerdict, CallVerdicts, Peer, RefusedCall, SeenCall, WorkloadCalls};
use sealane_core::time::Millis;
use std::collections::BTreeSet;

/// A cluster's expected calls, and its agent's verdicts on them.
#[derive(Debug)]
pub struct CheckedCalls {
    /// The calls that the agent was asked about.
    pub workloads: Vec<WorkloadCalls>,
    /// Its answer.
    pub verdicts: CallVerdicts,
}

impl CheckedCalls {
    pub(crate) fn refused(&self) -> impl Iterator<Item = (&WorkloadCalls, &SeenCall, &CallVerdict)> {
        self.verdicts.refused.iter().filter_map(|verdict| {
            let workload = self.workloads.get(verdict.workload)?;
            Some((workload, workload.calls.get(verdict.call)?, verdict))
        })
    }

    /// One row for each caller and destination, with the strictest verdict.
    #[must_use]
    pub fn refusals(&self, cluster: &str, now: Millis) -> Vec<RefusedCall> {
        self.refusals_where(cluster, now, |_, _| true)
    }

    pub(crate) fn refusals_where(
        &self,
        cluster: &str,
        now: Millis,
        selects: impl Fn(&WorkloadCalls, &SeenCall) -> bool,
    ) -> Vec<RefusedCall> {
        let rows =
            self.refused().filter(|(entry, call, _)| selects(entry, call)).map(|(entry, call, verdict)| {
                let (namespace, account) = (&entry.workload.namespace, &entry.workload.name);
                let own = format!("{namespace}/{}", application(&entry.workload));
                let (caller, destination) = match &call.peer {
                    Peer::Mtls { caller, service } => (caller_name(caller), service.clone().unwrap_or(own)),
                    Peer::Plaintext(Some(pod)) => (format!("{cluster}/{pod} (plaintext)"), own),
                    Peer::Plaintext(None) => ("no pod (plaintext)".to_owned(), own),
                    Peer::Outside(to) => {
                        let host =
                            if to.host.contains(':') { format!("[{}]", to.host) } else { to.host.clone() };
                        (format!("{cluster}/{namespace}/{account}"), host)
                    }
                };
                RefusedCall {
                    verdict: verdict.verdict,
                    cluster: cluster.to_owned(),
                    caller,
                    destination: format!("{destination}:{}", call.port),
                    failover: call.failover.clone(),
                    reason: verdict.reason.clone(),
                    last_seen_age_ms: now.since(Millis(call.last_ms)),
                }
            });
        let mut listed = BTreeSet::new();
        let sorted = BTreeSet::from_iter(rows).into_iter();
        sorted.filter(|row| listed.insert((row.caller.clone(), row.destination.clone()))).collect()
    }
}
