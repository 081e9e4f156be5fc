//! Indexes the failed calls that the proxies of all clusters report.
//!
//! Invariant: one problem explains each failed call. The first problem to take a failure keeps it, so later problems do not
//! report it again.

use super::context::Scene;
use super::formatting::{list, some};
use crate::diagnostics::summary::{Failure, Reason, Side, Summary};
use crate::name::{ClusterName, ServiceKey};
use crate::state::Cluster;
use crate::time::Millis;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Failures older than this are ignored.
const RECENT_MS: u64 = 60_000;
/// A failure is ongoing if it recurred within this window. Proxies report every five seconds, and agents every ten.
pub const LASTING_MS: u64 = 20_000;
/// Fewer broken calls per minute are normal: pods are replaced and clients disconnect.
pub(super) const ORDINARY: u64 = 3;

/// One failure per this many connections is normal: a busy federation constantly replaces pods and loses packets.
const RARE: u64 = 100;

/// A group of failed calls that one cluster reports.
#[derive(Debug, Clone, Copy)]
pub(super) struct Told<'a> {
    /// The reporting cluster.
    pub(super) by: &'a ClusterName,
    /// The reported failure.
    pub(super) failure: &'a Failure,
    /// When the first call failed.
    pub(super) began: Millis,
    /// The time of the last failed call.
    pub(super) ended: Millis,
    /// Whether the failure is ongoing. A past failure is still shown for a minute, because an application may be called
    /// rarely.
    pub(super) lasts: bool,
}

impl<'a> Told<'a> {
    /// The target cluster of the failed calls, if known.
    pub(super) fn called(&self) -> Option<&'a ClusterName> {
        match self.failure.side {
            Side::Calling => self.failure.cluster.as_ref(),
            Side::Called => Some(self.by),
        }
    }

    /// The address that the failed calls tried to connect to.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.failure.place.split(' ').next()?.parse().ok()
    }

    /// The pod at the failed address, if the called side's agent reported it.
    pub(super) fn pod(&self) -> Option<&'a str> {
        let named = self.failure.place.split_once(" (pod ")?.1.strip_suffix(')');
        named.filter(|_| self.failure.side == Side::Called)
    }

    /// The pod whose sidecar or application failed, if these calls name one.
    fn at_pod(&self) -> Option<Pod<'a>> {
        let reasons = [Reason::ApplicationRefused, Reason::ApplicationHangs, Reason::PlaceUnreachable];
        let address = self.address().filter(|_| reasons.contains(&self.failure.reason))?;
        Some((&self.failure.service, self.called()?, address.ip()))
    }

    /// Whether the reporter is in front of the cluster's pods: a caller, or the cluster's gateway after a sidecar rejected
    /// it.
    pub(super) fn is_before(&self, cluster: &ClusterName) -> bool {
        match self.failure.side {
            Side::Calling => self.failure.cluster.as_ref().is_none_or(|other| other == cluster),
            Side::Called => self.by == cluster && self.failure.reason == Reason::FarEnd,
        }
    }

    /// Whether a caller reports that it could not reach this cluster.
    pub(super) fn is_towards(&self, cluster: &ClusterName) -> bool {
        self.failure.side == Side::Calling && self.failure.cluster.as_ref() == Some(cluster)
    }
}

/// Identifies a pod by its service, cluster and IP address.
type Pod<'a> = (&'a ServiceKey, &'a ClusterName, IpAddr);

struct Call<'a> {
    told: Told<'a>,
    explained: bool,
    /// Whether a problem took this failure although it names no cause. Several problems may then share it.
    is_shared: bool,
}

/// All failures of the last minute.
pub(super) struct Calls<'a> {
    all: Vec<Call<'a>>,
    /// Indices into `all`, by service.
    of_service: BTreeMap<&'a ServiceKey, Vec<usize>>,
    /// Indices into `all`, by the cluster at the other end.
    towards: BTreeMap<&'a ClusterName, Vec<usize>>,
    /// Indices into `all`, by the reporting cluster.
    told_by: BTreeMap<&'a ClusterName, Vec<usize>>,
    /// Indices into `all`, by the failing pod.
    at_pod: BTreeMap<Pod<'a>, Vec<usize>>,
}

impl<'a> Calls<'a> {
    pub(super) fn of(scene: &Scene<'a>) -> Self {
        let mut calls = Calls {
            all: Vec::new(),
            of_service: BTreeMap::new(),
            towards: BTreeMap::new(),
            told_by: BTreeMap::new(),
            at_pod: BTreeMap::new(),
        };
        for (cluster, summary, age) in scene.summaries() {
            for failure in &summary.failures {
                let last = age.saturating_add(failure.last_ms);
                if failure.count > 0 && last <= RECENT_MS && !is_rare(summary, failure) {
                    let (began, ended) = (scene.ago(age.saturating_add(failure.first_ms)), scene.ago(last));
                    calls.add(Told { by: &cluster.name, failure, began, ended, lasts: last <= LASTING_MS });
                }
            }
        }
        // A sidecar that reports on its application is running, so its report supersedes older ones.
        let is_of_application = |told: &Told<'_>| {
            told.failure.side == Side::Called && told.failure.reason != Reason::PlaceUnreachable
        };
        for told in calls.left().filter(is_of_application).collect::<Vec<_>>() {
            calls.replace_by(&told);
        }
        calls
    }

    fn add(&mut self, told: Told<'a>) {
        let place = self.all.len();
        self.of_service.entry(&told.failure.service).or_default().push(place);
        self.told_by.entry(told.by).or_default().push(place);
        if let Some(cluster) = &told.failure.cluster {
            self.towards.entry(cluster).or_default().push(place);
        }
        if let Some(pod) = told.at_pod() {
            self.at_pod.entry(pod).or_default().push(place);
        }
        self.all.push(Call { told, explained: false, is_shared: false });
    }

    /// The failures that no problem explains yet.
    pub(super) fn left(&self) -> impl Iterator<Item = Told<'a>> {
        self.all.iter().filter(|call| !call.explained).map(|call| call.told)
    }

    /// Whether calls to or from a cluster still fail, whichever problem explains them.
    pub(super) fn are_failing(&self, cluster: &ClusterName) -> bool {
        let places = self.towards.get(cluster).into_iter().flatten();
        places.filter_map(|place| self.all.get(*place)).any(|call| call.told.lasts)
    }

    /// The services that each cluster's programs requested and did not get: by name lookup, or by an unexplained failed
    /// call.
    pub(super) fn wanted(&self, scene: &Scene<'a>) -> Vec<(&'a Cluster, &'a ServiceKey)> {
        let unknown = scene.summaries().flat_map(|(cluster, summary, _)| {
            summary.unknown.iter().map(move |unknown| (cluster, &unknown.service))
        });
        let lost = self
            .left()
            .filter(|call| call.failure.side == Side::Calling && call.failure.reason == Reason::NowhereToGo);
        let lost = lost.filter_map(|call| {
            let cluster = scene.facts.state.cluster_named(call.by)?;
            Some((&**cluster, &call.failure.service))
        });
        unknown.chain(lost).collect()
    }

    /// Marks older failures at the same pod with a different reason as explained, because their cause is over.
    pub(super) fn replace_by(&mut self, newer: &Told<'a>) {
        let places = newer.at_pod().and_then(|pod| self.at_pod.get(&pod));
        take(&mut self.all, places.map(Vec::as_slice), |older| {
            older.failure.reason != newer.failure.reason
                && (older.ended < newer.began || (newer.lasts && !older.lasts))
        });
    }

    /// Marks matching failed calls to a service as explained, and returns their impact.
    pub(super) fn take_of(&mut self, service: &ServiceKey, explains: impl Fn(&Told<'a>) -> bool) -> Hit<'a> {
        take(&mut self.all, self.of_service.get(service).map(Vec::as_slice), explains)
    }

    /// Takes the failures that name a cause in a cluster, and those whose callers saw only a generic failure.
    ///
    /// Callers cannot distinguish causes inside that cluster. So their reports only say who is affected, and the reports
    /// that name the cause give the count and the start. A cause that has ended does not explain ongoing failures.
    pub(super) fn take_caused(
        &mut self,
        service: &ServiceKey,
        cluster: &ClusterName,
        names_it: impl Fn(&Told<'a>) -> bool,
    ) -> Hit<'a> {
        let mut hit = self.take_of(service, names_it);
        for place in self.of_service.get(service).into_iter().flatten() {
            let Some(call) = self.all.get_mut(*place) else { continue };
            let failure = call.told.failure;
            let is_vague = matches!(failure.reason, Reason::FarEnd | Reason::Broken | Reason::NowhereToGo)
                && (hit.lasts || !call.told.lasts);
            if !is_vague || !call.told.is_before(cluster) || (call.explained && !call.is_shared) {
                continue;
            }
            (call.explained, call.is_shared) = (true, true);
            if failure.side == Side::Calling {
                let (own, _) = hit.callers.entry(Some(call.told.by)).or_default();
                *own = (*own).max(1);
            }
        }
        hit
    }

    /// Takes failed calls that a cluster reports.
    pub(super) fn take_by(&mut self, cluster: &ClusterName, explains: impl Fn(&Told<'a>) -> bool) -> Hit<'a> {
        take(&mut self.all, self.told_by.get(cluster).map(Vec::as_slice), explains)
    }

    /// Marks matching failed calls as explained if their other end is, or would have been, in this cluster. Returns their
    /// impact.
    pub(super) fn take_towards(
        &mut self,
        cluster: &ClusterName,
        explains: impl Fn(&Told<'a>) -> bool,
    ) -> Hit<'a> {
        take(&mut self.all, self.towards.get(cluster).map(Vec::as_slice), explains)
    }
}

/// Whether far more connections between the same two ends succeeded in the same minute.
fn is_rare(summary: &Summary, failure: &Failure) -> bool {
    // A gateway does not know the caller's identity.
    let is_of_anybody = failure.side == Side::Called && failure.cluster.is_none();
    let between = summary.traffic.iter().filter(|traffic| {
        traffic.service.as_ref() == Some(&failure.service)
            && traffic.side == failure.side
            && (traffic.cluster == failure.cluster || is_of_anybody)
    });
    let made = between.fold(0, |sum: u64, traffic| sum.saturating_add(traffic.connections));
    failure.count.saturating_mul(RARE) < made
}

fn take<'a>(all: &mut [Call<'a>], places: Option<&[usize]>, explains: impl Fn(&Told<'a>) -> bool) -> Hit<'a> {
    let mut hit = Hit::default();
    for place in places.into_iter().flatten() {
        let Some(call) = all.get_mut(*place) else { continue };
        if !call.explained && explains(&call.told) {
            call.explained = true;
            hit.add(&call.told);
        }
    }
    hit
}

/// The callers that a problem affected in the last minute.
#[derive(Debug, Default)]
pub(super) struct Hit<'a> {
    /// Failure counts by calling cluster, as (reported by the caller, reported by the called side). Both count the same
    /// calls.
    callers: BTreeMap<Option<&'a ClusterName>, (u64, u64)>,
    /// The time of the first failed call.
    pub(super) since: Option<Millis>,
    /// Whether the failures are ongoing.
    pub(super) lasts: bool,
}

impl<'a> Hit<'a> {
    pub(super) fn add(&mut self, told: &Told<'a>) {
        let count = told.failure.count;
        match told.failure.side {
            Side::Calling => {
                let known = self.callers.entry(Some(told.by)).or_default();
                known.0 = known.0.saturating_add(count);
            }
            Side::Called => {
                let known = self.callers.entry(told.failure.cluster.as_ref()).or_default();
                known.1 = known.1.saturating_add(count);
            }
        }
        self.since = Some(self.since.map_or(told.began, |since| since.min(told.began)));
        self.lasts |= told.lasts;
    }

    /// Combines two impacts.
    pub(super) fn and(mut self, other: Hit<'a>) -> Self {
        for (caller, (own, called)) in other.callers {
            let known = self.callers.entry(caller).or_default();
            *known = (known.0.saturating_add(own), known.1.saturating_add(called));
        }
        self.since = self.since.into_iter().chain(other.since).min();
        self.lasts |= other.lasts;
        self
    }

    /// The clusters that the failed calls came from, if known.
    pub(super) fn callers(&self) -> impl Iterator<Item = &'a ClusterName> {
        self.callers.keys().copied().flatten()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.callers.is_empty()
    }

    /// Whether callers themselves report failures. The called side also reports attempts that callers abandoned for a better
    /// endpoint.
    pub(super) fn is_felt(&self) -> bool {
        self.callers.values().any(|(own, _)| *own > 0)
    }

    /// The number of failed calls.
    pub(super) fn count(&self) -> u64 {
        // A gateway cannot identify callers. Its failures are the same calls that the callers report.
        let known = self.callers.iter().filter(|(caller, _)| caller.is_some());
        let known = known.map(|(_, (own, called))| *own.max(called)).fold(0, u64::saturating_add);
        known.max(self.callers.values().map(|(_, called)| *called).fold(0, u64::saturating_add))
    }

    /// Describes the impact. Empty if no call failed.
    pub(super) fn sentence(&self) -> String {
        if self.is_empty() {
            return String::new();
        }
        let callers = list(self.callers());
        let from = if callers.is_empty() { String::new() } else { format!(" from {callers}") };
        let failed = format!("{}{from} failed in the last minute", some(self.count(), "call"));
        if self.lasts {
            failed
        } else {
            format!("{failed}, but none in the last {} seconds", LASTING_MS / 1_000)
        }
    }
}
