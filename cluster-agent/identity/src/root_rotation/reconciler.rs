//! Tracks the cluster's roots and drives their rotation.
//!
//! Each change is persisted before it takes effect, so a restarted agent resumes where it stopped. Only the leader advances
//! the rotation; all replicas apply it.

use super::impact;
use crate::ca::rotation_plan::{Awaited, Facts, Holders, Rest, Step, Wish, next};
use crate::ca::{Ca, CaError, Gate, Given, Request, Roots};
use crate::key_store::{Vault, VaultError};
use crate::state_dir::StateDir;
use crate::workload::Pods;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::timestamp::rfc3339;
use sealane_agent_model::view::Held;
use sealane_core::model::trust_bundle::Bundle;
use sealane_core::time::Millis;
use sealane_runtime::watch_ext;
use sealane_trust::clock;
use sealane_trust::issue::Authority;
use sealane_trust::tls::Identity;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

/// Poll interval when the key store is a local directory.
const LOOK: Duration = Duration::from_secs(1);
/// Poll interval when each poll calls the API server.
const ASK: Duration = Duration::from_secs(5);

/// The reply to a rotation request when the root comes from an external CA.
const FIXED: &str = "this cluster's root certificate comes from --root-dir: renew it there (with cert-manager: `cmctl \
     renew`), and the agent rotates it automatically. If the previous one was stolen, run this command \
     with --now afterwards";

/// The roots to publish to the federation servers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    /// The cluster's trust bundle.
    pub bundle: Bundle,
    /// Whether the agent needs to know which clusters have these roots.
    pub matters: bool,
}

/// The roots as `/status` shows them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct RootReport {
    /// The sequence number of the published bundle.
    pub sequence: u64,
    /// When the current root expires.
    pub not_after: String,
    /// The expiry time, for metrics.
    #[serde(skip)]
    pub end: Millis,
    /// Whether the previous root is still trusted.
    pub former_trusted: bool,
    /// The condition that blocks the next rotation step, or the clusters that are cut off until they have the current root.
    pub waits: Option<String>,
    /// Why the external CA is unusable.
    pub problem: Option<String>,
}

/// The inputs and outputs of root rotation.
pub struct Keeping {
    /// The CA that the whole agent shares.
    pub ca: Arc<Ca>,
    /// Where the roots are stored.
    pub vault: Vault,
    /// The state directory, from which commands read the current root.
    pub state: StateDir,
    /// Only the leader advances the rotation.
    pub leadership: Leadership,
    /// Authenticates proxies.
    pub gate: Gate,
    /// The serving identity that the agent presents to its proxies.
    pub serving: Identity,
    /// The lifetime of issued certificates.
    pub life: Duration,
    /// The external CA, if configured.
    pub given: Option<Given>,
    /// The pods of the cluster.
    pub pods: Pods,
    /// The connected proxies.
    pub proxies: watch::Receiver<BTreeMap<u64, ProxyStatus>>,
    /// The view, which lists the other clusters.
    pub held: watch::Receiver<Arc<Held>>,
    /// The report of which clusters do not have the published roots yet.
    pub holders: watch::Receiver<Option<Holders>>,
    /// Publishes the roots for the servers.
    pub published: watch::Sender<Published>,
    /// Publishes the rotation status.
    pub told: watch::Sender<RootReport>,
}

/// Runs the rotation loop until stopped.
pub async fn keep(keeping: Keeping, stop: CancellationToken) {
    let mut looks = interval(match &keeping.vault {
        Vault::Directory(_) => LOOK,
        Vault::Secrets(_) => ASK,
    });
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut failed = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = looks.tick() => {}
        }
        // Do not cancel a step: whatever it persists must also take effect here.
        let error = keeping.turn().await.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != failed) {
            tracing::warn!(error, "cannot reconcile the root certificates of this cluster");
        }
        failed = error;
    }
}

impl Keeping {
    async fn turn(&self) -> Result<(), VaultError> {
        let looked = self.vault.look(&self.ca.roots()).await?;
        if let Some(roots) = looked.roots {
            self.take(roots).await?;
        }
        let roots = self.ca.roots();
        let offered = self.offered(&roots);
        let is_offered = matches!(offered, Ok(Some(_)));
        let step = self.next(&roots, looked.request.as_ref(), is_offered);
        self.tell(&roots, looked.request.is_some() || is_offered, &step, offered.as_ref().err());
        if !self.leadership.may_write() {
            return Ok(());
        }
        let next = self.after(&roots, looked.request, &step, offered.ok().flatten())?;
        let Some(next) = next else { return Ok(()) };
        // Another replica may have written first; the next poll picks that up.
        if self.vault.keep_roots(&next).await? {
            self.take(next).await?;
        }
        Ok(())
    }

    /// The external CA, if it differs from the current root.
    fn offered(&self, roots: &Roots) -> Result<Option<Authority>, String> {
        let Some(given) = &self.given else { return Ok(None) };
        given.read(roots.trust_domain(), Some(roots.certificate())).map_err(|error| error.to_string())
    }

    fn next(&self, roots: &Roots, request: Option<&Request>, is_offered: bool) -> Step {
        let holders = self.holders.borrow().clone();
        next(&Facts {
            now: clock::now(),
            sequence: roots.sequence(),
            rest: roots.rest(),
            end: roots.end(),
            life: roots.life(),
            wish: request.map(|request| if request.now { Wish::Now } else { Wish::Another }),
            is_offered,
            holders: holders.as_ref(),
        })
    }

    /// The roots after `step`; `None` if unchanged.
    fn after(
        &self,
        roots: &Roots,
        request: Option<Request>,
        step: &Step,
        offered: Option<Authority>,
    ) -> Result<Option<Roots>, CaError> {
        let (now, lag) = (clock::now(), self.vault.lag());
        // The owner of an external CA also renews it.
        let is_fixed = self.given.is_some() && offered.is_none();
        let (next, said) = match step {
            Step::Rest | Step::Wait(_) => return Ok(roots.lasting(self.life)),
            Step::Drop if is_fixed && roots.rest().is_some() => {
                (roots.alone(now), impact::by_former(self.missing(roots)))
            }
            Step::Replace | Step::Drop if is_fixed => (roots.renumbered(), vec![FIXED.to_owned()]),
            Step::Replace => {
                let next = roots.replaced(offered, now, self.life, lag)?;
                let said = vec![format!("this cluster has a new root certificate. {}", stays(&next))];
                (next, said)
            }
            Step::GoOn => {
                let said = format!("the root certificate is being rotated already. {}", stays(roots));
                (roots.renumbered(), vec![said])
            }
            Step::Drop => (roots.dropped(offered, now, self.life)?, self.cut_off()),
            Step::Withdraw => {
                tracing::info!("the previous root certificate of this cluster is no longer trusted");
                (roots.withdrawn(now), Vec::new())
            }
            Step::Forget => (roots.forgotten(), Vec::new()),
        };
        for sentence in &said {
            tracing::warn!("{sentence}");
        }
        Ok(Some(match request {
            Some(request) => next.answering(request, said),
            None => next,
        }))
    }

    /// Describes what is cut off when all earlier roots are dropped.
    fn cut_off(&self) -> Vec<String> {
        let pods = self.pods.proxied().map_err(|denial| denial.why().to_owned());
        let held = self.held.borrow().clone();
        impact::by_all(&self.proxies.borrow(), pods, &held)
    }

    /// The clusters that lack the published roots; `None` until a server reports them.
    fn missing(&self, roots: &Roots) -> Option<Vec<String>> {
        let holders = self.holders.borrow();
        let holders = holders.as_ref().filter(|holders| holders.sequence == roots.sequence());
        holders.map(|holders| holders.missing.clone())
    }

    /// The clusters that lack the published roots after an emergency rotation; otherwise empty.
    fn behind(&self, roots: &Roots) -> Option<Vec<String>> {
        let is_dropped = roots.rest().is_none() && roots.done().is_some_and(|done| done.now);
        if is_dropped { self.missing(roots) } else { Some(Vec::new()) }
    }

    /// Activates these roots in all components of the agent.
    async fn take(&self, roots: Roots) -> Result<(), VaultError> {
        let before = self.ca.root_pem();
        // Forgetting an already withdrawn root changes nothing for other clusters.
        let is_dropped = roots.rest().is_none() && roots.sequence() != self.ca.roots().sequence();
        self.ca.replace(roots)?;
        self.gate.follow(&self.ca);
        watch_ext::tell(&self.published, Published { bundle: self.ca.record(), matters: true });
        if self.ca.root_pem() == before && !is_dropped {
            return Ok(());
        }
        let (issued, key) = self.ca.own(self.life)?;
        self.serving.replace(issued.chain, &key).map_err(CaError::from)?;
        if let Some(mut serving) = self.state.serving()? {
            serving.root = self.ca.root_pem();
            self.state.set_serving(&serving)?;
        }
        if is_dropped {
            self.gate.clear().await;
        }
        Ok(())
    }

    fn tell(&self, roots: &Roots, is_wished: bool, step: &Step, problem: Option<&String>) {
        let former_trusted = matches!(roots.rest(), Some(Rest::Trusted(_)));
        let behind = self.behind(roots);
        let matters = former_trusted || is_wished || behind.as_ref().is_none_or(|names| !names.is_empty());
        watch_ext::tell(&self.published, Published { bundle: self.ca.record(), matters });
        let waits = match step {
            Step::Wait(awaited) => Some(waits(awaited)),
            _ => behind.and_then(|names| impact::until_told(&names)),
        };
        let (sequence, end) = (roots.sequence(), roots.end());
        let not_after = rfc3339(end);
        let problem = problem.cloned();
        if let Some(problem) = problem.as_ref().filter(|_| self.told.borrow().problem != problem) {
            tracing::error!(
                problem,
                "cannot use the root certificate in --root-dir: the agent keeps the current one"
            );
        }
        watch_ext::tell(&self.told, RootReport { sequence, not_after, end, former_trusted, waits, problem });
    }
}

fn waits(awaited: &Awaited) -> String {
    format!("the rotation of this cluster's root certificate is waiting {awaited}")
}

/// Describes how long the previous root stays trusted.
pub(crate) fn stays(roots: &Roots) -> String {
    match roots.rest() {
        Some(Rest::Trusted(until)) => format!(
            "The previous one stays trusted until at least {}, and until every connected cluster has the new one",
            rfc3339(until)
        ),
        _ => "The previous one is no longer trusted".to_owned(),
    }
}

#[cfg(test)]
mod tests;
