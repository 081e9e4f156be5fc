//! Calls that failed, as the proxies of all clusters tell of them.
//!
//! Law: one problem explains a failed call. Whoever takes it first keeps it, so that no later problem is about it too.

use super::context::Scene;
use super::formatting::{list, some};
use crate::diagnostics::summary::{Failure, Reason, Side, Summary};
use crate::name::{ClusterName, ServiceKey};
use crate::state::Cluster;
use crate::time::Millis;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Failures that are older are over.
const RECENT_MS: u64 = 60_000;
/// What goes on has failed within so long: proxies tell every five seconds, and agents every ten.
pub const LASTING_MS: u64 = 20_000;
/// Fewer calls that break in a minute are ordinary: pods are replaced, and clients go away.
pub(super) const ORDINARY: u64 = 3;

/// Of so many connections one may fail: in a busy federation pods are replaced and packets are lost all the time.
const RARE: u64 = 100;

/// Failed calls that one cluster tells of.
#[derive(Debug, Clone, Copy)]
pub(super) struct Told<'a> {
    /// The cluster.
    pub(super) by: &'a ClusterName,
    /// What it tells.
    pub(super) failure: &'a Failure,
    /// When it began.
    pub(super) began: Millis,
    /// When the last one failed.
    pub(super) ended: Millis,
    /// Whether it goes on. What has just ended is told for a minute, because an application may be called seldom.
    pub(super) lasts: bool,
}

impl<'a> Told<'a> {
    /// The cluster that was called, where that is known.
    pub(super) fn called(&self) -> Option<&'a ClusterName> {
        match self.failure.side {
            Side::Calling => self.failure.cluster.as_ref(),
            Side::Called => Some(self.by),
        }
    }

    /// The address that was tried.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        self.failure.place.split(' ').next()?.parse().ok()
    }

    /// The pod at that address, where the agent of the called side named it.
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

    /// Whether it is told by a proxy before the pods of a cluster: a caller, or a gateway that a sidecar there turned away.
    pub(super) fn is_before(&self, cluster: &ClusterName) -> bool {
        match self.failure.side {
            Side::Calling => self.failure.cluster.as_ref().is_none_or(|other| other == cluster),
            Side::Called => self.by == cluster && self.failure.reason == Reason::FarEnd,
        }
    }

    /// Whether a caller tells that it did not get through to this cluster.
    pub(super) fn is_towards(&self, cluster: &ClusterName) -> bool {
        self.failure.side == Side::Calling && self.failure.cluster.as_ref() == Some(cluster)
    }
}

/// A pod of a service, by its cluster and its address.
type Pod<'a> = (&'a ServiceKey, &'a ClusterName, IpAddr);

struct Call<'a> {
    told: Told<'a>,
    explained: bool,
    /// Whether it was taken without naming its cause. Then it may have several.
    is_shared: bool,
}

/// All that failed in the last minute.
pub(super) struct Calls<'a> {
    all: Vec<Call<'a>>,
    /// Their places in `all`.
    of_service: BTreeMap<&'a ServiceKey, Vec<usize>>,
    /// The same by the cluster at the other end.
    towards: BTreeMap<&'a ClusterName, Vec<usize>>,
    /// The same by the cluster that tells of them.
    told_by: BTreeMap<&'a ClusterName, Vec<usize>>,
    /// The same by the pod that failed.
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
        // A sidecar that tells of its application runs, and knows how the application fares now.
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

    /// Those that no problem explains yet.
    pub(super) fn left(&self) -> impl Iterator<Item = Told<'a>> {
        self.all.iter().filter(|call| !call.explained).map(|call| call.told)
    }

    /// Whether calls to or from a cluster still fail, whichever problem explains them.
    pub(super) fn are_failing(&self, cluster: &ClusterName) -> bool {
        let places = self.towards.get(cluster).into_iter().flatten();
        places.filter_map(|place| self.all.get(*place)).any(|call| call.told.lasts)
    }

    /// What programs of each cluster asked for and did not get: by its name, or by a call that no problem explains yet.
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

    /// Takes the calls that failed at a pod for another reason before these did: that cause is over.
    pub(super) fn replace_by(&mut self, newer: &Told<'a>) {
        let places = newer.at_pod().and_then(|pod| self.at_pod.get(&pod));
        take(&mut self.all, places.map(Vec::as_slice), |older| {
            older.failure.reason != newer.failure.reason
                && (older.ended < newer.began || (newer.lasts && !older.lasts))
        });
    }

    /// Takes failed calls of a service.
    pub(super) fn take_of(&mut self, service: &ServiceKey, explains: impl Fn(&Told<'a>) -> bool) -> Hit<'a> {
        take(&mut self.all, self.of_service.get(service).map(Vec::as_slice), explains)
    }

    /// Takes the failed calls that name a cause in a cluster, and those whose callers saw only that they did not get through.
    ///
    /// Callers cannot tell one cause there from another, or from the one before it. So they say only who is hit, and the calls that
    /// name the cause say how many failed, and since when. A cause that has ended does not explain calls that still fail.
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

    /// Takes failed calls of which a cluster tells.
    pub(super) fn take_by(&mut self, cluster: &ClusterName, explains: impl Fn(&Told<'a>) -> bool) -> Hit<'a> {
        take(&mut self.all, self.told_by.get(cluster).map(Vec::as_slice), explains)
    }

    /// Takes failed calls whose other end is, or would have been, in a cluster.
    pub(super) fn take_towards(
        &mut self,
        cluster: &ClusterName,
        explains: impl Fn(&Told<'a>) -> bool,
    ) -> Hit<'a> {
        take(&mut self.all, self.towards.get(cluster).map(Vec::as_slice), explains)
    }
}

/// Whether far more connections between the same two ends were made in the same minute.
fn is_rare(summary: &Summary, failure: &Failure) -> bool {
    // A gateway does not know who calls.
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

/// Whom a problem hit in the last minute.
#[derive(Debug, Default)]
pub(super) struct Hit<'a> {
    /// By the cluster that called: how many it tells of itself, and how many the called side does. These are the same calls.
    callers: BTreeMap<Option<&'a ClusterName>, (u64, u64)>,
    /// When the first one failed.
    pub(super) since: Option<Millis>,
    /// Whether it goes on.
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

    /// Both together.
    pub(super) fn and(mut self, other: Hit<'a>) -> Self {
        for (caller, (own, called)) in other.callers {
            let known = self.callers.entry(caller).or_default();
            *known = (known.0.saturating_add(own), known.1.saturating_add(called));
        }
        self.since = self.since.into_iter().chain(other.since).min();
        self.lasts |= other.lasts;
        self
    }

    /// The clusters that called, where that is known.
    pub(super) fn callers(&self) -> impl Iterator<Item = &'a ClusterName> {
        self.callers.keys().copied().flatten()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.callers.is_empty()
    }

    /// Whether callers themselves tell that they did not get through. The called side also tells of places that callers gave up
    /// for a better one.
    pub(super) fn is_felt(&self) -> bool {
        self.callers.values().any(|(own, _)| *own > 0)
    }

    /// How many calls failed.
    pub(super) fn count(&self) -> u64 {
        // A gateway does not know who calls. What it tells of are the calls of those who tell of them too.
        let known = self.callers.iter().filter(|(caller, _)| caller.is_some());
        let known = known.map(|(_, (own, called))| *own.max(called)).fold(0, u64::saturating_add);
        known.max(self.callers.values().map(|(_, called)| *called).fold(0, u64::saturating_add))
    }

    /// A sentence for people; empty where nobody was hit.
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
