//! `/explain`: every endpoint and gateway, whether it was chosen, and why, from the same computation as the views.
//! `/endpoints` uses the same decisions.

mod causes;
mod foreign;
mod observations;

use super::ApiJson;
use super::cluster::{find_cluster, lease, standing, witnesses};
use super::service::{ImporterQuery, candidate, conflict, key};
use super::{ApiErrorResponse, ReadContext, locality};
use axum::extract::{Path, Query};
use sealane_api as api;
use sealane_api::{DecisionOutcome, SubjectKind};
use sealane_core::compute::explain as weigh;
use sealane_core::compute::liveness::Liveness;
use sealane_core::compute::reachability::{ClientAccess, ClientGroup, ImportDataplane};
use sealane_core::compute::report::{
    DecisionSubject, ExportReport, NO_NAMESPACE_ADVICE, NotImportedReason, RejectionReason,
    STRAY_ENDPOINT_MESSAGE, SelectionOutcome, ServiceReport, TargetDecision,
};
use sealane_core::identity::ClusterId;
use sealane_core::model::service::{InvalidExportReason, Tier, TrafficPolicy};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{Cluster, Lease};
use sealane_core::time::Millis;
use sealane_core::view::{Candidate, CandidateRoute as Way, Standing, UnreachableReason};
use sealane_diagnostics::problem::{is_unheard, misspelling};
use sealane_proto::service_errors;
use sealane_trust::clock::humanize_seconds;
use std::collections::{BTreeMap, BTreeSet};

/// Explains which endpoints and gateways a cluster uses for a service, and why.
#[utoipa::path(get, path = "/api/v1/explain/{namespace}/{name}",
    params(("namespace" = String, Path, description = "The service's namespace"),
           ("name" = String, Path, description = "The service's name"), ImporterQuery, super::openapi::ConsistentParam),
    responses((status = 200, body = api::Explanation), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn explain(
    reading: ReadContext,
    Path(path): Path<(String, String)>,
    Query(from): Query<ImporterQuery>,
) -> Result<ApiJson<api::Explanation>, ApiErrorResponse> {
    let key = key(&path)?;
    let importer = find_cluster(&reading, from.cluster()?)?;
    let report = weigh(&reading.state, importer.id, &key);
    let report = report
        .ok_or_else(|| ApiErrorResponse::not_found(format!("there is no cluster {}", importer.name)))?;
    let now = reading.now();
    let (problems, collected) = super::problems::problems_with_input(&reading.serving, None).await;
    let failures = observations::failures(&reading.state, &key, &importer, &collected.clusters);
    let mut causes = observations::pod_cidr_causes(
        &reading.state,
        &importer,
        directly_dialled_clusters(&report).into_iter(),
        &collected.clusters,
    );
    let agent_messages = agent_errors(&reading, &key, !report.exports.is_empty());
    let (ready, reach) = reachability(&report, &agent_messages);
    let exporters: Vec<_> = report.exports.iter().map(|export| &export.cluster).collect();
    let is_silent = |name: &&ClusterName| {
        let cluster =
            reading.state.cluster_named(name).filter(|_| reading.serving.leasing.suspected().is_some());
        cluster.is_some_and(|cluster| is_unheard(cluster, collected.clusters.get(&cluster.id)))
    };
    let silent: Vec<_> = exporters.iter().copied().filter(is_silent).collect();
    let summary = collected.clusters.get(&importer.id).and_then(|seen| seen.summary.as_ref());
    let edges = summary.map_or(&[][..], |(summary, _)| &summary.requests.edges);
    let evidence = causes::ImportEvidence {
        key: &key,
        exporters: &exporters,
        silent: &silent,
        ready,
        failures: &failures,
        edges,
    };
    causes.extend(problems.iter().flat_map(|problem| evidence.causes(problem)));
    let mut explanation = api::Explanation {
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        from: importer.name.to_string(),
        imported: report.not_imported.is_none(),
        not_imported: report.not_imported.as_ref().map(|why| {
            let why = not_imported(why, &key, importer.name.as_str());
            misspelling(&reading.state, &key).map_or_else(|| why.clone(), |hint| format!("{why}; {hint}"))
        }),
        exports: report.exports.iter().map(|e| export(e, silent.contains(&&e.cluster), now)).collect(),
        conflicts: report.conflicts.iter().map(conflict).collect(),
        ready,
        reach,
        traffic: report.traffic.map(|traffic| traffic.to_string()),
        headless: report.headless,
        decisions: decisions(&report),
        causes,
        troubles: agent_messages,
        access: access_policy_messages(&reading, &key, importer.id),
        held: Some(held_view(&reading, &key, &importer, now)),
        failures,
        foreign: Vec::new(),
        freshness: reading.freshness.clone(),
    };
    foreign::add(&mut explanation, (&key, &importer.name), super::foreign::reports(&reading, &collected));
    Ok(ApiJson(explanation))
}

/// The view that the importing cluster's agent has actually applied, which may lag behind the view that the servers
/// computed.
fn held_view(reading: &ReadContext, key: &ServiceKey, importer: &Cluster, now: Millis) -> api::HeldView {
    let contacts = reading.serving.leasing.contacts();
    let applied = contacts.get(&importer.id).and_then(|contact| contact.applied.as_ref());
    let settled = reading.serving.publisher.unchanged_since(importer.id);
    let changed = reading.state.shards_of(key).map(|(_, shard)| shard.changed).max().unwrap_or_default();
    observations::held_view(importer, applied.map(|(revision, _)| *revision), (changed, settled), now)
}

/// Whether the importer's clients can connect to the service, with the reasons for those that cannot. Even with usable
/// candidates, the result is not ready if the importer's agent reports the import as not ready. This matches the import's
/// condition.
fn reachability(report: &ServiceReport, agent_messages: &[api::AgentMessage]) -> (Option<bool>, Vec<String>) {
    let own = agent_messages.iter().find(|reported| reported.cluster == report.importer.as_str());
    let failed =
        own.and_then(|reported| reported.message.strip_prefix(service_errors::IMPORT_NOT_READY_PREFIX));
    match (&report.reach, failed) {
        (None, _) => (None, Vec::new()),
        (Some(Err(nowhere)), _) => (Some(false), vec![nowhere.message.clone()]),
        (Some(Ok(_)), Some(why)) => (Some(false), vec![why.to_owned()]),
        (Some(Ok(gaps)), None) => (Some(true), gaps.sentences()),
    }
}

/// The agents' latest errors about the service, including unreadable manifests that may define it.
fn agent_errors(reading: &ReadContext, key: &ServiceKey, exported: bool) -> Vec<api::AgentMessage> {
    let contacts = reading.serving.leasing.contacts();
    let mut agent_messages = Vec::new();
    for cluster in reading.state.clusters.values() {
        let Some((_, agent_text)) = contacts.get(&cluster.id).and_then(|contact| contact.applied.as_ref())
        else {
            continue;
        };
        let export = reading.state.shard(key, cluster.id).map(|shard| &shard.export.spec);
        let lacks_service = matches!(export, Some(Err(InvalidExportReason::NoService)));
        let reported = messages_about_service(agent_text, key, exported, lacks_service).into_iter();
        agent_messages.extend(reported.map(|message| api::AgentMessage {
            cluster: cluster.name.to_string(),
            message: message.to_owned(),
        }));
    }
    agent_messages.sort_by(|a, b| a.cluster.cmp(&b.cluster));
    agent_messages
}

/// The exporting agents' latest reports on the service's access policies and callers, and the callers that the importer's
/// gateways refused.
fn access_policy_messages(
    reading: &ReadContext,
    key: &ServiceKey,
    importer: ClusterId,
) -> Vec<api::AgentMessage> {
    let contacts = reading.serving.leasing.contacts();
    let mut all = Vec::new();
    for cluster in reading.state.clusters.values() {
        let agent_text = contacts.get(&cluster.id).and_then(|contact| contact.applied.as_ref());
        let Some((_, agent_text)) = agent_text else { continue };
        let reported: Vec<&str> = if reading.state.shard(key, cluster.id).is_some() {
            service_errors::access_messages(agent_text, key).collect()
        } else if cluster.id == importer {
            service_errors::refusal_messages(agent_text, key).collect()
        } else {
            continue;
        };
        all.extend(reported.into_iter().map(|message| api::AgentMessage {
            cluster: cluster.name.to_string(),
            message: message.to_owned(),
        }));
    }
    // The sort is stable, so each agent's messages keep their order.
    all.sort_by(|a, b| a.cluster.cmp(&b.cluster));
    all
}

/// Selects an agent's messages about a service. Unreadable manifests are included if the exported Service is missing, or if
/// no cluster exports the service and the agent gives no reason.
fn messages_about_service<'a>(
    agent_text: &'a str,
    key: &ServiceKey,
    exported: bool,
    lacks_service: bool,
) -> Vec<&'a str> {
    let about = service_errors::service_error(agent_text, key);
    let is_missing = lacks_service || (!exported && about.is_none());
    about.into_iter().chain(service_errors::manifest_errors(agent_text).filter(|_| is_missing)).collect()
}

fn not_imported(why: &NotImportedReason, key: &ServiceKey, importer: &str) -> String {
    match why {
        NotImportedReason::NoExport => {
            format!("no cluster has a valid export of {key} that cluster {importer} may import")
        }
        NotImportedReason::NoNamespace => {
            format!(
                "cluster {importer} does not import into the namespace {}: {NO_NAMESPACE_ADVICE}",
                key.namespace
            )
        }
        NotImportedReason::NotGranted => {
            format!("the import grant of cluster {importer} does not cover the namespace {}", key.namespace)
        }
    }
}

fn export(export: &ExportReport, is_silent: bool, now: Millis) -> api::ExplainedExport {
    api::ExplainedExport {
        cluster: export.cluster.to_string(),
        observed: export.observed,
        counted: export.counted.is_ok(),
        reason: export.counted.as_ref().err().cloned(),
        standing: standing(&export.liveness),
        lease: lease(export.liveness.lease, now),
        witnesses: witnesses(&export.liveness),
        liveness: describe_liveness(&export.liveness, is_silent, now),
    }
}

fn describe_liveness(liveness: &Liveness, is_silent: bool, now: Millis) -> String {
    let lease = match liveness.lease {
        Lease::Never => return "joining: its agent has not opened a session yet".to_owned(),
        Lease::Live { .. } if is_silent => {
            return "live: its agent is silent, but its lease is kept, because most clusters fell silent at once".to_owned();
        }
        Lease::Live { .. } => return "live: its agent is sending heartbeats".to_owned(),
        Lease::Lapsed { since } => {
            format!("its lease expired {} ago", humanize_seconds(now.since(since) / 1000))
        }
    };
    let Liveness { up, down, .. } = liveness;
    match liveness.standing {
        Standing::Withdrawn => {
            format!("withdrawn: {lease}, and {down} witnesses report it down and {up} report it up")
        }
        Standing::Suspect if up + down == 0 => {
            format!("suspect: {lease}, but there is no witness whose report counts, so nothing is withdrawn")
        }
        Standing::Suspect => {
            format!(
                "suspect: {lease}, but {down} witnesses report it down and {up} report it up, so nothing \
                 is withdrawn"
            )
        }
        Standing::Live => format!("live: {lease}"),
    }
}

/// The candidate endpoints and gateways currently in use, best first, each with whether it is unreachable for all clients.
pub(super) fn in_use(report: &ServiceReport) -> Vec<(&Candidate, bool)> {
    let used = used(report, ReadyAccess::of(report));
    let mut used: Vec<(&Candidate, bool)> =
        used.map(|(candidate, access)| (candidate, is_unreached(access, report.front))).collect();
    used.sort();
    used
}

/// The candidates (endpoints or gateways) currently in use, each with whether clients with and without a sidecar can reach
/// it.
fn used(
    report: &ServiceReport,
    served: ReadyAccess,
) -> impl Iterator<Item = (&Candidate, Option<ClientAccess>)> {
    report.decisions.iter().filter_map(move |decision| match &decision.outcome {
        SelectionOutcome::Chosen(candidate) => {
            why_used(candidate, decision.access, report, served).ok().map(|_| (candidate, decision.access))
        }
        SelectionOutcome::BehindGateway | SelectionOutcome::Rejected(_) => None,
    })
}

/// The clusters whose pods callers dial directly by pod IP, not through a gateway.
fn directly_dialled_clusters(report: &ServiceReport) -> BTreeSet<&ClusterName> {
    in_use(report)
        .into_iter()
        .filter(|(candidate, unreached)| !unreached && matches!(candidate.path, Way::Direct { .. }))
        .map(|(candidate, _)| &candidate.cluster)
        .collect()
}

fn decisions(report: &ServiceReport) -> Vec<api::Decision> {
    let served = ReadyAccess::of(report);
    let gateways: BTreeMap<&ClusterName, Option<ClientAccess>> = used(report, served)
        .filter(|(candidate, _)| matches!(candidate.path, Way::Gateway { .. }))
        .map(|(candidate, access)| (&candidate.cluster, access))
        .collect();
    report.decisions.iter().map(|d| decision(d, report, served, &gateways)).collect()
}

/// Converts the routing decision about one endpoint or gateway to its API form. `gateways` says, by cluster, which clients
/// can reach the gateways in use.
fn decision(
    decision: &TargetDecision,
    report: &ServiceReport,
    served: ReadyAccess,
    gateways: &BTreeMap<&ClusterName, Option<ClientAccess>>,
) -> api::Decision {
    let (kind, address, endpoint, locality_of_target, spiffe_id) = match &decision.subject {
        DecisionSubject::Endpoint { id, address, locality, spiffe_id, .. } => {
            (SubjectKind::Endpoint, address.to_string(), Some(id.to_string()), locality, spiffe_id.as_ref())
        }
        DecisionSubject::Gateway { address, locality } => {
            (SubjectKind::Gateway, address.clone(), None, locality, None)
        }
    };
    let mut access = decision.access;
    let (outcome, reason, chosen) = match &decision.outcome {
        SelectionOutcome::Chosen(c) => match why_used(c, decision.access, report, served) {
            Ok(reason) => {
                let unreached = is_unreached(decision.access, report.front);
                (DecisionOutcome::Chosen, reason, Some(candidate(c, unreached)))
            }
            Err(reason) => (DecisionOutcome::Rejected, reason, None),
        },
        SelectionOutcome::BehindGateway => match gateways.get(&decision.cluster) {
            Some(through) => {
                access = *through;
                (DecisionOutcome::BehindGateway, why_behind(&decision.subject, access, report.front), None)
            }
            None => {
                let reason = format!("its gateways are draining or {}", RejectionReason::Draining.message());
                (DecisionOutcome::Rejected, reason, None)
            }
        },
        SelectionOutcome::Rejected(rejection) => {
            (DecisionOutcome::Rejected, rejection.message().to_owned(), None)
        }
    };
    api::Decision {
        cluster: decision.cluster.to_string(),
        kind,
        address,
        endpoint,
        locality: locality(locality_of_target),
        spiffe_id: spiffe_id.map(ToString::to_string),
        outcome,
        unreached: outcome != DecisionOutcome::Rejected && is_unreached(access, report.front),
        reason,
        candidate: chosen,
    }
}

/// Explains why a candidate (an endpoint or gateway in the importer's view) gets traffic (`Ok`), or currently gets none
/// (`Err`).
fn why_used(
    candidate: &Candidate,
    access: Option<ClientAccess>,
    report: &ServiceReport,
    served: ReadyAccess,
) -> Result<String, String> {
    if candidate.draining {
        return why_drained(candidate, access, (report.front, report.headless), served);
    }
    Ok(why_chosen(candidate, report) + &access_gap_suffix(access, report.front))
}

/// The text that explains why an endpoint is reached through its cluster's gateways instead of directly.
fn why_behind(endpoint: &DecisionSubject, access: Option<ClientAccess>, front: ImportDataplane) -> String {
    let alone = matches!(endpoint, DecisionSubject::Endpoint { inbound_port: None, .. });
    let ends = if alone {
        "; the gateways decrypt the traffic, because the endpoint has no inbound proxy"
    } else {
        ""
    };
    let gap_text = if is_unreached(access, front) { access_gap_suffix(access, front) } else { String::new() };
    format!("it is in another network and is reached through its cluster's gateways{ends}{gap_text}")
}

/// Whether no client can reach a candidate.
fn is_unreached(access: Option<ClientAccess>, front: ImportDataplane) -> bool {
    matches!(access.and_then(|access| access.gap(front)), Some((ClientGroup::All, _)))
}

/// Whether clients with a sidecar, and clients without one, can reach a ready endpoint or gateway. Clients that can reach
/// one do not use draining ones.
#[derive(Debug, Clone, Copy)]
struct ReadyAccess {
    with_sidecar: bool,
    without: bool,
}

impl ReadyAccess {
    fn of(report: &ServiceReport) -> Self {
        let ready = report.decisions.iter().filter_map(|decision| match &decision.outcome {
            SelectionOutcome::Chosen(c) if !c.draining && c.tier != Tier::Avoided => decision.access,
            _ => None,
        });
        let ready: Vec<ClientAccess> = ready.collect();
        ReadyAccess {
            with_sidecar: ready.iter().any(|access| access.with_sidecar.is_ok()),
            without: ready.iter().any(|access| access.without_sidecar.is_ok()),
        }
    }
}

/// Explains why a draining candidate is used or not.
fn why_drained(
    candidate: &Candidate,
    access: Option<ClientAccess>,
    (front, headless): (ImportDataplane, bool),
    served: ReadyAccess,
) -> Result<String, String> {
    let what = match &candidate.path {
        Way::Direct { .. } => "its pod is terminating",
        Way::Gateway { .. } => "it is draining or the pods behind it are terminating",
    };
    let with_sidecar = access.is_some_and(|access| access.with_sidecar.is_ok());
    let without =
        front == ImportDataplane::KubeProxy && access.is_some_and(|access| access.without_sidecar.is_ok());
    let clients = match (with_sidecar && !served.with_sidecar, without && !served.without) {
        (false, false) if with_sidecar || without || served.with_sidecar || served.without => {
            return Err(format!("{what}, and ready endpoints are left"));
        }
        (true, false) if without => " for clients with a sidecar",
        (false, true) if with_sidecar => " for clients without a sidecar",
        _ => "",
    };
    let route = describe_route(&candidate.path, headless);
    Ok(format!("{what}, but no ready endpoint is left{clients}; {route}{}", access_gap_suffix(access, front)))
}

/// The end of an explanation that names the clients that cannot reach a chosen endpoint or gateway, and why. Empty if all
/// clients can.
fn access_gap_suffix(access: Option<ClientAccess>, front: ImportDataplane) -> String {
    let gap = access.and_then(|access| access.gap(front));
    gap.map_or_else(String::new, |(clients, why)| {
        // For an endpoint that routing chose, `NotAllowed` has only one cause: its address belongs to no pod, and
        // `--allow-endpoints` does not permit it.
        let why = if why == UnreachableReason::NotAllowed { STRAY_ENDPOINT_MESSAGE } else { why.cause() };
        format!("; {} there: {why}", clients.unreachable_phrase())
    })
}

fn why_chosen(candidate: &Candidate, report: &ServiceReport) -> String {
    let tier = match (candidate.tier, report.traffic) {
        (Tier::Local, _) if report.headless => "in the importer's own cluster",
        (Tier::Remote, _) if report.headless => "in another cluster",
        (Tier::Avoided, _) => {
            "in a cluster that the importer's own probes do not reach: used only as a last resort"
        }
        (Tier::Local, None) => "in the importer's own cluster, so by default it is tried first",
        (Tier::Remote, None) => "in another cluster, so by default it is for when no local endpoint works",
        (Tier::Local, Some(TrafficPolicy::Local)) => "in the importer's own cluster, so it is tried first",
        (Tier::Remote, Some(TrafficPolicy::Local)) => "in another cluster, for when no local endpoint works",
        (Tier::Local, Some(TrafficPolicy::Spread)) => {
            "in the importer's own cluster, load-balanced with all other candidates"
        }
        (Tier::Remote, Some(TrafficPolicy::Spread)) => {
            "in another cluster, load-balanced with all other candidates"
        }
        (Tier::Local, Some(TrafficPolicy::Zone)) => {
            "in the importer's own cluster, tried first by callers in its zone"
        }
        (Tier::Remote, Some(TrafficPolicy::Zone)) => "in another cluster, tried first by callers in its zone",
    };
    format!("{tier}; {}", describe_route(&candidate.path, report.headless))
}

fn describe_route(path: &Way, headless: bool) -> &'static str {
    match path {
        Way::Direct { .. } if headless => "the service's name answers with its address",
        Way::Direct { .. } => "reached directly",
        Way::Gateway { .. } => "reached through this gateway, because it is in another network",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::compute::reachability::ReachabilityGaps;
    use sealane_core::model::endpoint::{GatewayAddress, GatewayHost, Locality};
    use sealane_core::name::EndpointId;
    use sealane_core::time::Revision;

    fn gateway() -> Way {
        Way::Gateway {
            address: GatewayAddress { host: GatewayHost::Ip([192, 0, 2, 1].into()), port: 443 },
            locality: Locality::default(),
            weights: [].into(),
            milli_weights: [].into(),
            identities: [].into(),
            answered: [].into(),
            endpoints: vec![],
        }
    }

    /// Builds two routing decisions for a cluster: one for an endpoint behind a gateway, and one for that gateway.
    fn behind(
        cluster: &str,
        draining: bool,
        with_sidecar: Result<(), UnreachableReason>,
    ) -> Vec<TargetDecision> {
        let cluster: ClusterName = cluster.parse().unwrap();
        let endpoint = DecisionSubject::Endpoint {
            id: "e-aaaaaaaaaaaaa".parse().unwrap(),
            address: [10, 0, 0, 1].into(),
            locality: Locality::default(),
            spiffe_id: None,
            inbound_port: Some(15_008),
        };
        let door =
            DecisionSubject::Gateway { address: "192.0.2.1:443".to_owned(), locality: Locality::default() };
        let chosen = Candidate { draining, tier: Tier::Remote, cluster: cluster.clone(), path: gateway() };
        let access = Some(ClientAccess { with_sidecar, without_sidecar: Err(UnreachableReason::NoSidecar) });
        vec![
            TargetDecision {
                cluster: cluster.clone(),
                subject: endpoint,
                outcome: SelectionOutcome::BehindGateway,
                access: None,
            },
            TargetDecision { cluster, subject: door, outcome: SelectionOutcome::Chosen(chosen), access },
        ]
    }

    fn report(decisions: Vec<TargetDecision>) -> ServiceReport {
        ServiceReport {
            service: ServiceKey::parse("shop/cart").unwrap(),
            importer: "east".parse().unwrap(),
            revision: Revision::default(),
            not_imported: None,
            exports: vec![],
            conflicts: vec![],
            traffic: None,
            headless: false,
            front: ImportDataplane::Sidecars,
            reach: None,
            decisions,
        }
    }

    #[test]
    fn importer_agent_not_ready_report_is_shown() {
        let reachable = ServiceReport { reach: Some(Ok(ReachabilityGaps::default())), ..report(vec![]) };
        let reported = |cluster: &str, message: &str| {
            let error = api::AgentMessage { cluster: cluster.to_owned(), message: message.to_owned() };
            reachability(&reachable, &[error])
        };
        let refused = "the import is not ready: exceeded quota";
        assert_eq!(reported("east", refused), (Some(false), vec!["exceeded quota".to_owned()]));
        assert_eq!(reported("west", refused), (Some(true), vec![]), "another cluster's import");
        assert_eq!(reported("east", "an address is none"), (Some(true), vec![]));
        assert_eq!(reachability(&report(vec![]), &[]), (None, vec![]), "it is not imported");
    }

    #[test]
    fn all_manifests_that_may_hold_a_missing_service_are_named() {
        let agent_text =
            "manifests: a.yaml: is cut off\nmanifests: b.yaml: is no YAML\nshop/web: its port is wrong";
        let reported = |service, exported, lacks_service| {
            super::messages_about_service(
                agent_text,
                &ServiceKey::parse(service).unwrap(),
                exported,
                lacks_service,
            )
        };
        let (files, port) = (["a.yaml: is cut off", "b.yaml: is no YAML"], "its port is wrong");
        assert_eq!(reported("shop/cart", false, false), files, "nobody exports it");
        assert_eq!(reported("shop/cart", true, true), files, "there is an export and no Service");
        assert!(reported("shop/cart", true, false).is_empty());
        assert_eq!(reported("shop/web", false, false), [port], "the reason is known");
        assert_eq!(reported("shop/web", true, true), [port, files[0], files[1]]);
    }

    #[test]
    fn an_endpoint_is_used_as_its_gateway_is() {
        let agent_text = |decisions| {
            let report = report(decisions);
            let agent_text = super::decisions(&report).into_iter().map(|d| (d.outcome, d.unreached));
            (agent_text.collect::<Vec<_>>(), in_use(&report).len())
        };
        let (behind_it, chosen, rejected) =
            (DecisionOutcome::BehindGateway, DecisionOutcome::Chosen, DecisionOutcome::Rejected);
        assert_eq!(agent_text(behind("west", false, Ok(()))), (vec![(behind_it, false), (chosen, false)], 1));
        assert_eq!(agent_text(behind("west", true, Ok(()))), (vec![(behind_it, false), (chosen, false)], 1));
        let nobody = Err(UnreachableReason::NoAddress);
        assert_eq!(agent_text(behind("west", false, nobody)), (vec![(behind_it, true), (chosen, true)], 1));
        // Once another cluster has a ready gateway, the draining gateway and the endpoint behind it are no longer used.
        let elsewhere = behind("north", false, Ok(())).remove(1);
        let both = [behind("west", true, Ok(())), vec![elsewhere]].concat();
        assert_eq!(agent_text(both), (vec![(rejected, false), (rejected, false), (chosen, false)], 1));
    }

    #[test]
    fn stray_endpoint_is_explained_in_its_own_cluster_too() {
        let id: EndpointId = "e-aaaaaaaaaaaaa".parse().unwrap();
        let address = std::net::IpAddr::from([192, 0, 2, 7]);
        let subject = DecisionSubject::Endpoint {
            id: id.clone(),
            address,
            locality: Locality::default(),
            spiffe_id: None,
            inbound_port: None,
        };
        let path = Way::Direct {
            id,
            address,
            ports: [].into(),
            locality: Locality::default(),
            spiffe_id: None,
            inbound_port: None,
            hostname: None,
            stray: true,
        };
        let cluster: ClusterName = "east".parse().unwrap();
        let chosen = Candidate { draining: false, tier: Tier::Local, cluster: cluster.clone(), path };
        let nobody = Err(UnreachableReason::NotAllowed);
        let access = Some(ClientAccess { with_sidecar: nobody, without_sidecar: nobody });
        let report = report(vec![TargetDecision {
            cluster,
            subject,
            outcome: SelectionOutcome::Chosen(chosen),
            access,
        }]);
        let agent_text = super::decisions(&report).remove(0);
        assert!(agent_text.unreached && agent_text.candidate.unwrap().unreached);
        assert!(
            agent_text.reason.ends_with(&format!("no client gets there: {STRAY_ENDPOINT_MESSAGE}")),
            "{}",
            agent_text.reason
        );
        assert!(in_use(&report)[0].1, "`/endpoints` marks it too");
    }

    #[test]
    fn only_clusters_count_as_dialled_whose_pods_callers_connect_to_directly() {
        let direct = |cluster: &str, draining: bool, who: Result<(), UnreachableReason>| {
            let path = Way::Direct {
                id: "e-aaaaaaaaaaaaa".parse().unwrap(),
                address: [10, 0, 0, 1].into(),
                ports: [].into(),
                locality: Locality::default(),
                spiffe_id: None,
                inbound_port: None,
                hostname: None,
                stray: false,
            };
            let endpoint = behind(cluster, draining, who).remove(0);
            let chosen = Candidate { draining, tier: Tier::Remote, cluster: endpoint.cluster.clone(), path };
            let access = Some(ClientAccess { with_sidecar: who, without_sidecar: who });
            TargetDecision { outcome: SelectionOutcome::Chosen(chosen), access, ..endpoint }
        };
        let mut all = behind("far", false, Ok(()));
        all.extend([
            direct("west", false, Ok(())),
            direct("draining", true, Ok(())),
            direct("barred", false, Err(UnreachableReason::NotAllowed)),
            TargetDecision {
                outcome: SelectionOutcome::Rejected(RejectionReason::Draining),
                ..direct("left", false, Ok(()))
            },
        ]);
        let report = report(all);
        assert_eq!(
            directly_dialled_clusters(&report).into_iter().map(ClusterName::as_str).collect::<Vec<_>>(),
            ["west"]
        );
    }

    #[test]
    fn draining_candidate_serves_only_clients_without_ready_one() {
        let (cluster, path) = ("west".parse().unwrap(), gateway());
        let candidate = Candidate { draining: true, tier: Tier::Remote, cluster, path };
        let (all, some) = (Ok(()), Err(UnreachableReason::NoSidecar));
        let reported = |without_sidecar, front, [with_sidecar, bare]: [bool; 2]| {
            let access = Some(ClientAccess { with_sidecar: Ok(()), without_sidecar });
            let served = ReadyAccess { with_sidecar, without: bare };
            let reported = why_drained(&candidate, access, (front, false), served);
            reported.map(|reason| reason.split(';').next().unwrap_or_default().to_owned())
        };
        let left = "it is draining or the pods behind it are terminating, but no ready endpoint is left";
        let used = |clients: &str| Ok(format!("{left}{clients}"));
        let idle = || {
            Err("it is draining or the pods behind it are terminating, and ready endpoints are left"
                .to_owned())
        };
        assert_eq!(reported(all, ImportDataplane::KubeProxy, [false, false]), used(""));
        assert_eq!(
            reported(all, ImportDataplane::KubeProxy, [true, false]),
            used(" for clients without a sidecar")
        );
        assert_eq!(
            reported(all, ImportDataplane::KubeProxy, [false, true]),
            used(" for clients with a sidecar")
        );
        assert_eq!(reported(all, ImportDataplane::KubeProxy, [true, true]), idle());
        assert_eq!(reported(some, ImportDataplane::KubeProxy, [true, false]), idle());
        assert_eq!(reported(some, ImportDataplane::Sidecars, [false, false]), used(""));
        assert_eq!(reported(some, ImportDataplane::Sidecars, [true, false]), idle());
    }
}
