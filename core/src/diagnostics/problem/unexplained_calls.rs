//! Failed calls that no other problem explains. The production computation says why a call finds no place; of all else the proxies
//! themselves say it.

use super::calls::{Calls, Hit, ORDINARY, Told};
use super::context::Scene;
use super::formatting::{joined, list, told};
use super::{Code, Problem, Severity, Subject};
use crate::diagnostics::summary::{Reason, Side};
use crate::name::{ClusterName, ServiceKey};
use std::collections::{BTreeMap, BTreeSet};

/// How long the called side may take to tell why it refused: agents tell that about every ten seconds.
const FAR_END_MS: u64 = 15_000;
/// How many explanations are computed at most.
const EXPLAINED: usize = 50;

/// Calls of one service that fail for one reason, to one cluster.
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
        // What callers see of it is what the called side tells.
        let told = to.and_then(|to| known.get(&(&failure.service, to)).copied());
        let reason = told.filter(|_| failure.side == Side::Calling && failure.reason == Reason::FarEnd);
        kinds.entry((&failure.service, reason.unwrap_or(failure.reason), to)).or_default().push(call);
    }
    let mut explanations = EXPLAINED;
    let mut problems = Vec::new();
    for (kind, calls) in kinds {
        let mut hit = Hit::default();
        calls.iter().for_each(|call| hit.add(call));
        // The other side tells its reason a little later.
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
        // Callers that are refused know only the name of a TLS alert.
        let knowing = calls.iter().filter(|call| call.failure.reason == reason);
        let said: BTreeSet<&str> = knowing.map(|call| call.failure.said.as_str()).collect();
        let said = list(said.into_iter().filter(|said| !said.is_empty()).map(told));
        if said.is_empty() { in_words(reason).to_owned() } else { said }
    });
    let there = to.map_or_else(String::new, |to| format!(" in {to}"));
    // The called side tells so of the certificates of callers.
    let is_refused =
        |call: &Told<'_>| (call.failure.side, call.failure.reason) == (Side::Calling, Reason::Certificate);
    let expected = match to {
        Some(to) if calls.iter().any(is_refused) => expected(scene, service, to),
        _ => String::new(),
    };
    let next_step = match from {
        Some(from) => format!(
            "run `sealane explain {service} --from {from}`: it shows every place and why it is used or not"
        ),
        None => format!("look at the log of the proxies before {service}{there}"),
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

/// Whom callers expect at the sidecars of a cluster. A sidecar with the token of another ServiceAccount shows another identity.
fn expected(scene: &Scene<'_>, service: &ServiceKey, cluster: &ClusterName) -> String {
    let sidecars = scene.endpoints(service, cluster).filter(|endpoint| endpoint.inbound_port.is_some());
    let stated: BTreeSet<_> = sidecars.filter_map(|endpoint| endpoint.spiffe_id.as_ref()).collect();
    match stated.is_empty() {
        true => String::new(),
        false => format!("callers expect {}, by the serviceAccountName of the pods", list(stated)),
    }
}

/// A reason for which a proxy gave no sentence.
fn in_words(reason: Reason) -> &'static str {
    match reason {
        Reason::ApplicationRefused => "the application refuses connections",
        Reason::ApplicationHangs => "the application does not answer",
        Reason::NowhereToGo => "the callers' clusters know no place for them",
        Reason::PlaceUnreachable => "the called pods do not answer",
        Reason::FarEnd => "the called side refuses them, and does not say why",
        Reason::NotAllowed => "the callers may not call it",
        Reason::Certificate => "a certificate has expired, or is not believed",
        Reason::Broken => "connections break after they were made",
        Reason::OwnLimit => "a proxy lacks memory, ports or file descriptors",
    }
}
