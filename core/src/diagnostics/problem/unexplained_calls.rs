//! Failed calls that no other problem explains. The view computation explains calls without a candidate; the proxies explain
//! the rest.

use super::calls::{Calls, Hit, ORDINARY, Told};
use super::context::Scene;
use super::formatting::{joined, list, told};
use super::{Code, Problem, Severity, Subject};
use crate::diagnostics::summary::{Reason, Side};
use crate::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};

/// How long to wait for the called side to report why it refused. Agents report about every ten seconds.
const FAR_END_MS: u64 = 15_000;
/// Maximum number of explanations to compute.
const EXPLAINED: usize = 50;

/// Groups failed calls by service, failure reason and target cluster.
type Kind<'a> = (&'a ServiceKey, Reason, Option<&'a ClusterName>);

pub(super) fn find(scene: &Scene<'_>, calls: &Calls<'_>) -> Vec<Problem> {
    let mut known: BTreeMap<(&ServiceKey, &ClusterName), Reason> = BTreeMap::new();
    for call in calls.left().filter(|call| call.failure.side == Side::Called) {
        let reason = known.entry((&call.failure.service, call.by)).or_insert(call.failure.reason);
        *reason = call.failure.reason.min(*reason);
    }
    let mut kinds: BTreeMap<Kind<'_>, Vec<Told<'_>>> = BTreeMap::new();
    for call in calls.left() {
        let (failure, to) = (call.failure, call.called());
        // Prefer the called side's reason to the callers' generic one.
        let told = to.and_then(|to| known.get(&(&failure.service, to)).copied());
        let reason = told.filter(|_| failure.side == Side::Calling && failure.reason == Reason::FarEnd);
        kinds.entry((&failure.service, reason.unwrap_or(failure.reason), to)).or_default().push(call);
    }
    let mut explanations = EXPLAINED;
    let mut problems = Vec::new();
    for (kind, calls) in kinds {
        let mut hit = Hit::default();
        calls.iter().for_each(|call| hit.add(call));
        // The called side reports its reason a little later.
        let is_new = kind.1 == Reason::FarEnd && hit.since.is_some_and(|since| since > scene.ago(FAR_END_MS));
        if hit.lasts && !is_new && (hit.count() >= ORDINARY || kind.1 == Reason::NowhereToGo) {
            problems.push(problem(scene, kind, &calls, &hit, &mut explanations));
        }
    }
    problems
}

fn problem(
    scene: &Scene<'_>,
    (service, reason, to): Kind<'_>,
    calls: &[Told<'_>],
    hit: &Hit<'_>,
    explanations: &mut usize,
) -> Problem {
    let from = hit.callers().next();
    let computed = from.filter(|_| reason == Reason::NowhereToGo && *explanations > 0).and_then(|from| {
        *explanations -= 1;
        let from = scene.facts.state.cluster_named(from)?;
        scene.computation.explain(from.id, service)?.reach?.err().map(|nowhere| nowhere.message)
    });
    let why = computed.unwrap_or_else(|| {
        // A rejected caller knows only the name of the TLS alert.
        let knowing = calls.iter().filter(|call| call.failure.reason == reason);
        let said: BTreeSet<&str> = knowing.map(|call| call.failure.said.as_str()).collect();
        let said = list(said.into_iter().filter(|said| !said.is_empty()).map(told));
        if said.is_empty() { in_words(reason).to_owned() } else { said }
    });
    let there = to.map_or_else(String::new, |to| format!(" in {to}"));
    // The called side uses the same reason for bad caller certificates.
    let is_refused =
        |call: &Told<'_>| (call.failure.side, call.failure.reason) == (Side::Calling, Reason::Certificate);
    let expected = match to {
        Some(to) if calls.iter().any(is_refused) => expected(scene, service, to),
        _ => String::new(),
    };
    let next_step = match from {
        Some(from) => format!(
            "run `sealane explain {service} --from {from}`: it shows every endpoint and gateway, and why \
             it is used or not"
        ),
        None => format!("check the logs of the proxies of {service}{there}"),
    };
    Problem {
        code: Code::CallsFail,
        severity: Severity::Error,
        subject: Subject::Service(service.clone(), to.cloned()),
        since: hit.since,
        affects: hit.sentence(),
        message: joined([format!("calls to {service}{there} failed: {why}"), expected]),
        next_step,
    }
}

/// The identities that callers expect from a cluster's sidecars. A sidecar with another ServiceAccount's token presents a
/// different one.
fn expected(scene: &Scene<'_>, service: &ServiceKey, cluster: &ClusterName) -> String {
    let sidecars = scene.endpoints(service, cluster).filter(|endpoint| endpoint.inbound_port.is_some());
    let stated: BTreeSet<_> = sidecars.filter_map(|endpoint| endpoint.spiffe_id.as_ref()).collect();
    match stated.is_empty() {
        true => String::new(),
        false => format!("callers expect {}, based on the serviceAccountName of the pods", list(stated)),
    }
}

/// The text for a reason if the proxy sent none.
fn in_words(reason: Reason) -> &'static str {
    match reason {
        Reason::ApplicationRefused => "the application refuses connections",
        Reason::ApplicationHangs => "the application does not answer",
        Reason::NowhereToGo => "the callers' clusters have no endpoint or gateway for them",
        Reason::PlaceUnreachable => "the target pods are not responding",
        Reason::FarEnd => "the target side refuses them without giving a reason",
        Reason::NotAllowed => "the callers are not authorized",
        Reason::Certificate => "a certificate has expired, or is not trusted",
        Reason::Broken => "established connections break",
        Reason::OwnLimit => "a proxy lacks memory, ports or file descriptors",
    }
}
