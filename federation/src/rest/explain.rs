//! `/explain`: every endpoint and gateway, whether it was chosen, and why, from the same computation as the views.
//! `/endpoints` uses the same decisions.

mod observations;

use super::Json;
use super::cluster::{lease, named, standing, witnesses};
use super::service::{From, candidate, conflict, key};
use super::{Reading, Refused, locality};
use axum::extract::{Path, Query};
use sealane_api as api;
use sealane_api::{DecisionOutcome, SubjectKind};
use sealane_core::compute::explain as weigh;
use sealane_core::compute::liveness::Liveness;
use sealane_core::compute::reachability::{Access, Clients, Front};
use sealane_core::compute::report::{
    Decision, ExportReport, NO_NAMESPACE, NotImported, Outcome, Rejection, STRAY, ServiceReport, Subject,
};
use sealane_core::diagnostics::problem::misspelling;
use sealane_core::identity::ClusterId;
use sealane_core::model::service::{Invalid, Tier, Traffic};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::state::{Cluster, Lease};
use sealane_core::time::Millis;
use sealane_core::view::{Candidate, Path as Way, Standing, Unreached};
use sealane_proto::service_errors;
use sealane_trust::clock::spoken;
use std::collections::{BTreeMap, BTreeSet};

/// Explains which endpoints and gateways a cluster uses for a service, and why.
#[utoipa::path(get, path = "/api/v1/explain/{namespace}/{name}",
    params(("namespace" = String, Path, description = "The service's namespace"),
           ("name" = String, Path, description = "The service's name"), From, super::openapi::Consistent),
    responses((status = 200, body = api::Explanation), (status = "4XX", body = api::ApiError),
              (status = 503, body = api::ApiError)))]
pub(super) async fn explain(
    reading: Reading,
    Path(path): Path<(String, String)>,
    Query(from): Query<From>,
) -> Result<Json<api::Explanation>, Refused> {
    let key = key(&path)?;
    let importer = named(&reading, from.cluster()?)?;
    let report = weigh(&reading.facts, importer.id, &key);
    let report =
        report.ok_or_else(|| Refused::not_found(format!("there is no cluster {}", importer.name)))?;
    let now = reading.now();
    let (problems, collected) = super::problems::found(&reading.serving, None).await;
    let failures = observations::failures(&reading.facts, &key, &importer, &collected.clusters);
    let mut causes =
        observations::causes(&reading.facts, &importer, dialled(&report).into_iter(), &collected.clusters);
    causes.extend(observations::broken(&key, &problems, &failures));
    let troubles = troubles(&reading, &key, !report.exports.is_empty());
    let (ready, reach) = reached(&report, &troubles);
    if ready == Some(false) {
        causes.extend(observations::missing(
            &key,
            &problems,
            report.exports.iter().map(|export| &export.cluster),
        ));
    }
    Ok(Json(api::Explanation {
        namespace: key.namespace.to_string(),
        name: key.name.to_string(),
        from: importer.name.to_string(),
        imported: report.not_imported.is_none(),
        not_imported: report.not_imported.as_ref().map(|why| {
            let why = not_imported(why, &key, importer.name.as_str());
            misspelling(&reading.facts, &key).map_or_else(|| why.clone(), |hint| format!("{why}; {hint}"))
        }),
        exports: report.exports.iter().map(|e| export(e, now)).collect(),
        conflicts: report.conflicts.iter().map(conflict).collect(),
        ready,
        reach,
        traffic: report.traffic.map(|traffic| traffic.to_string()),
        headless: report.headless,
        decisions: decisions(&report),
        causes,
        troubles,
        access: policed(&reading, &key, importer.id),
        held: Some(held(&reading, &key, &importer, now)),
        failures,
        freshness: reading.freshness,
    }))
}

/// The view that the importer actually holds, which may lag behind the servers'.
fn held(reading: &Reading, key: &ServiceKey, importer: &Cluster, now: Millis) -> api::HeldView {
    let contacts = reading.serving.leasing.contacts();
    let applied = contacts.get(&importer.id).and_then(|contact| contact.applied.as_ref());
    let settled = reading.serving.publisher.settled(importer.id);
    let changed = reading.facts.shards_of(key).map(|(_, shard)| shard.changed).max().unwrap_or_default();
    observations::held(importer, applied.map(|(revision, _)| *revision), (changed, settled), now)
}

/// Whether the importer's clients can connect, with the reasons for those that cannot. Even with usable candidates, the
/// importer's agent may report that the import is not ready, as the import's condition does.
fn reached(report: &ServiceReport, troubles: &[api::Trouble]) -> (Option<bool>, Vec<String>) {
    let own = troubles.iter().find(|told| told.cluster == report.importer.as_str());
    let failed = own.and_then(|told| told.message.strip_prefix(service_errors::NOT_READY));
    match (&report.reach, failed) {
        (None, _) => (None, Vec::new()),
        (Some(Err(nowhere)), _) => (Some(false), vec![nowhere.message.clone()]),
        (Some(Ok(_)), Some(why)) => (Some(false), vec![why.to_owned()]),
        (Some(Ok(gaps)), None) => (Some(true), gaps.sentences()),
    }
}

/// The agents' latest errors about the service, including unreadable manifests that may define it.
fn troubles(reading: &Reading, key: &ServiceKey, exported: bool) -> Vec<api::Trouble> {
    let contacts = reading.serving.leasing.contacts();
    let mut troubles = Vec::new();
    for cluster in reading.facts.clusters.values() {
        let Some((_, said)) = contacts.get(&cluster.id).and_then(|contact| contact.applied.as_ref()) else {
            continue;
        };
        let export = reading.facts.shard(key, cluster.id).map(|shard| &shard.export.spec);
        let lacks_service = matches!(export, Some(Err(Invalid::NoService)));
        let told = told(said, key, exported, lacks_service).into_iter();
        troubles.extend(
            told.map(|message| api::Trouble {
                cluster: cluster.name.to_string(),
                message: message.to_owned(),
            }),
        );
    }
    troubles.sort_by(|a, b| a.cluster.cmp(&b.cluster));
    troubles
}

/// The exporting agents' latest reports on the service's access policies and callers, and the callers that the importer's
/// gateways refused.
fn policed(reading: &Reading, key: &ServiceKey, importer: ClusterId) -> Vec<api::Trouble> {
    let contacts = reading.serving.leasing.contacts();
    let mut all = Vec::new();
    for cluster in reading.facts.clusters.values() {
        let said = contacts.get(&cluster.id).and_then(|contact| contact.applied.as_ref());
        let Some((_, said)) = said else { continue };
        let told: Vec<&str> = if reading.facts.shard(key, cluster.id).is_some() {
            service_errors::access(said, key).collect()
        } else if cluster.id == importer {
            service_errors::turned_away(said, key).collect()
        } else {
            continue;
        };
        all.extend(
            told.into_iter().map(|message| api::Trouble {
                cluster: cluster.name.to_string(),
                message: message.to_owned(),
            }),
        );
    }
    // The sort is stable, so each agent's messages keep their order.
    all.sort_by(|a, b| a.cluster.cmp(&b.cluster));
    all
}

/// Selects an agent's messages about a service. Unreadable manifests are included if the exported Service is missing, or if
/// no cluster exports the service and the agent gives no reason.
fn told<'a>(said: &'a str, key: &ServiceKey, exported: bool, lacks_service: bool) -> Vec<&'a str> {
    let about = service_errors::about(said, key);
    let is_missing = lacks_service || (!exported && about.is_none());
    about.into_iter().chain(service_errors::unread(said).filter(|_| is_missing)).collect()
}

fn not_imported(why: &NotImported, key: &ServiceKey, importer: &str) -> String {
    match why {
        NotImported::NoExport => {
            format!("no cluster has a valid export of {key} that cluster {importer} may import")
        }
        NotImported::NoNamespace => {
            format!("cluster {importer} does not import into the namespace {}: {NO_NAMESPACE}", key.namespace)
        }
        NotImported::NotGranted => {
            format!("the import grant of cluster {importer} does not cover the namespace {}", key.namespace)
        }
    }
}

fn export(export: &ExportReport, now: Millis) -> api::ExplainedExport {
    api::ExplainedExport {
        cluster: export.cluster.to_string(),
        observed: export.observed,
        counted: export.counted.is_ok(),
        reason: export.counted.as_ref().err().cloned(),
        standing: standing(&export.liveness),
        lease: lease(export.liveness.lease, now),
        witnesses: witnesses(&export.liveness),
        liveness: sentence(&export.liveness, now),
    }
}

fn sentence(liveness: &Liveness, now: Millis) -> String {
    let lease = match liveness.lease {
        Lease::Never => return "joining: its agent has not opened a session yet".to_owned(),
        Lease::Live { .. } => return "live: its lease is live".to_owned(),
        Lease::Lapsed { since } => format!("its lease expired {} ago", spoken(now.since(since) / 1000)),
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

/// The candidates currently in use, best first, each with whether it is unreachable for all clients.
pub(super) fn in_use(report: &ServiceReport) -> Vec<(&Candidate, bool)> {
    let used = used(report, Served::of(report));
    let mut used: Vec<(&Candidate, bool)> =
        used.map(|(candidate, access)| (candidate, is_unreached(access, report.front))).collect();
    used.sort();
    used
}

/// The candidates currently in use, each with the clients that can reach it.
fn used(report: &ServiceReport, served: Served) -> impl Iterator<Item = (&Candidate, Option<Access>)> {
    report.decisions.iter().filter_map(move |decision| match &decision.outcome {
        Outcome::Chosen(candidate) => {
            why_used(candidate, decision.access, report, served).ok().map(|_| (candidate, decision.access))
        }
        Outcome::BehindGateway | Outcome::Rejected(_) => None,
    })
}

/// The clusters whose pods callers dial by the pods' own addresses.
fn dialled(report: &ServiceReport) -> BTreeSet<&ClusterName> {
    in_use(report)
        .into_iter()
        .filter(|(candidate, unreached)| !unreached && matches!(candidate.path, Way::Direct { .. }))
        .map(|(candidate, _)| &candidate.cluster)
        .collect()
}

fn decisions(report: &ServiceReport) -> Vec<api::Decision> {
    let served = Served::of(report);
    let gateways: BTreeMap<&ClusterName, Option<Access>> = used(report, served)
        .filter(|(candidate, _)| matches!(candidate.path, Way::Gateway { .. }))
        .map(|(candidate, access)| (&candidate.cluster, access))
        .collect();
    report.decisions.iter().map(|d| decision(d, report, served, &gateways)).collect()
}

/// Converts a decision for the API. `gateways` has the client access of the gateways in use, by cluster.
fn decision(
    decision: &Decision,
    report: &ServiceReport,
    served: Served,
    gateways: &BTreeMap<&ClusterName, Option<Access>>,
) -> api::Decision {
    let (kind, address, endpoint, place, spiffe_id) = match &decision.subject {
        Subject::Endpoint { id, address, locality, spiffe_id, .. } => {
            (SubjectKind::Endpoint, address.to_string(), Some(id.to_string()), locality, spiffe_id.as_ref())
        }
        Subject::Gateway { address, locality } => {
            (SubjectKind::Gateway, address.clone(), None, locality, None)
        }
    };
    let mut access = decision.access;
    let (outcome, reason, chosen) = match &decision.outcome {
        Outcome::Chosen(c) => match why_used(c, decision.access, report, served) {
            Ok(reason) => {
                let unreached = is_unreached(decision.access, report.front);
                (DecisionOutcome::Chosen, reason, Some(candidate(c, unreached)))
            }
            Err(reason) => (DecisionOutcome::Rejected, reason, None),
        },
        Outcome::BehindGateway => match gateways.get(&decision.cluster) {
            Some(through) => {
                access = *through;
                (DecisionOutcome::BehindGateway, why_behind(&decision.subject, access, report.front), None)
            }
            None => {
                let reason = format!("its gateways are draining or {}", Rejection::Draining.message());
                (DecisionOutcome::Rejected, reason, None)
            }
        },
        Outcome::Rejected(rejection) => (DecisionOutcome::Rejected, rejection.message().to_owned(), None),
    };
    api::Decision {
        cluster: decision.cluster.to_string(),
        kind,
        address,
        endpoint,
        locality: locality(place),
        spiffe_id: spiffe_id.map(ToString::to_string),
        outcome,
        unreached: outcome != DecisionOutcome::Rejected && is_unreached(access, report.front),
        reason,
        candidate: chosen,
    }
}

/// Explains why a candidate in the view is used (`Ok`) or currently unused (`Err`).
fn why_used(
    candidate: &Candidate,
    access: Option<Access>,
    report: &ServiceReport,
    served: Served,
) -> Result<String, String> {
    if candidate.draining {
        return why_drained(candidate, access, (report.front, report.headless), served);
    }
    Ok(why_chosen(candidate, report) + &barred(access, report.front))
}

/// Why an endpoint is reached through gateways.
fn why_behind(endpoint: &Subject, access: Option<Access>, front: Front) -> String {
    let alone = matches!(endpoint, Subject::Endpoint { inbound_port: None, .. });
    let ends = if alone {
        "; the gateways decrypt the traffic, because the endpoint has no inbound proxy"
    } else {
        ""
    };
    let barred = if is_unreached(access, front) { barred(access, front) } else { String::new() };
    format!("it is in another network and is reached through its cluster's gateways{ends}{barred}")
}

/// Whether no client can reach a candidate.
fn is_unreached(access: Option<Access>, front: Front) -> bool {
    matches!(access.and_then(|access| access.gap(front)), Some((Clients::All, _)))
}

/// Which clients can reach a ready candidate, and so do not use draining ones.
#[derive(Debug, Clone, Copy)]
struct Served {
    with_sidecar: bool,
    without: bool,
}

impl Served {
    fn of(report: &ServiceReport) -> Self {
        let ready = report.decisions.iter().filter_map(|decision| match &decision.outcome {
            Outcome::Chosen(c) if !c.draining && c.tier != Tier::Avoided => decision.access,
            _ => None,
        });
        let ready: Vec<Access> = ready.collect();
        Served {
            with_sidecar: ready.iter().any(|access| access.with_sidecar.is_ok()),
            without: ready.iter().any(|access| access.without.is_ok()),
        }
    }
}

/// Explains why a draining candidate is used or not.
fn why_drained(
    candidate: &Candidate,
    access: Option<Access>,
    (front, headless): (Front, bool),
    served: Served,
) -> Result<String, String> {
    let what = match &candidate.path {
        Way::Direct { .. } => "its pod is terminating",
        Way::Gateway { .. } => "it is draining or the pods behind it are terminating",
    };
    let with_sidecar = access.is_some_and(|access| access.with_sidecar.is_ok());
    let without = front == Front::KubeProxy && access.is_some_and(|access| access.without.is_ok());
    let whose = match (with_sidecar && !served.with_sidecar, without && !served.without) {
        (false, false) if with_sidecar || without || served.with_sidecar || served.without => {
            return Err(format!("{what}, and ready endpoints are left"));
        }
        (true, false) if without => " for clients with a sidecar",
        (false, true) if with_sidecar => " for clients without a sidecar",
        _ => "",
    };
    let way = way(&candidate.path, headless);
    Ok(format!("{what}, but no ready endpoint is left{whose}; {way}{}", barred(access, front)))
}

/// A suffix naming the clients that cannot reach a chosen candidate.
fn barred(access: Option<Access>, front: Front) -> String {
    let gap = access.and_then(|access| access.gap(front));
    gap.map_or_else(String::new, |(clients, why)| {
        // Among chosen candidates, `NotAllowed` can only mean a stray endpoint.
        let why = if why == Unreached::NotAllowed { STRAY } else { why.why() };
        format!("; {} there: {why}", clients.are_kept_from())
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
        (Tier::Local, Some(Traffic::Local)) => "in the importer's own cluster, so it is tried first",
        (Tier::Remote, Some(Traffic::Local)) => "in another cluster, for when no local endpoint works",
        (Tier::Local, Some(Traffic::Spread)) => {
            "in the importer's own cluster, load-balanced with all other candidates"
        }
        (Tier::Remote, Some(Traffic::Spread)) => {
            "in another cluster, load-balanced with all other candidates"
        }
        (Tier::Local, Some(Traffic::Zone)) => {
            "in the importer's own cluster, tried first by callers in its zone"
        }
        (Tier::Remote, Some(Traffic::Zone)) => "in another cluster, tried first by callers in its zone",
    };
    format!("{tier}; {}", way(&candidate.path, report.headless))
}

fn way(path: &Way, headless: bool) -> &'static str {
    match path {
        Way::Direct { .. } if headless => "the service's name answers with its address",
        Way::Direct { .. } => "reached directly",
        Way::Gateway { .. } => "reached through this gateway, because it is in another network",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::compute::reachability::Gaps;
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

    /// An endpoint behind a gateway of its cluster, and that gateway.
    fn behind(cluster: &str, draining: bool, with_sidecar: Result<(), Unreached>) -> Vec<Decision> {
        let cluster: ClusterName = cluster.parse().unwrap();
        let endpoint = Subject::Endpoint {
            id: "e-aaaaaaaaaaaaa".parse().unwrap(),
            address: [10, 0, 0, 1].into(),
            locality: Locality::default(),
            spiffe_id: None,
            inbound_port: Some(15_008),
        };
        let door = Subject::Gateway { address: "192.0.2.1:443".to_owned(), locality: Locality::default() };
        let chosen = Candidate { draining, tier: Tier::Remote, cluster: cluster.clone(), path: gateway() };
        let access = Some(Access { with_sidecar, without: Err(Unreached::NoSidecar) });
        vec![
            Decision {
                cluster: cluster.clone(),
                subject: endpoint,
                outcome: Outcome::BehindGateway,
                access: None,
            },
            Decision { cluster, subject: door, outcome: Outcome::Chosen(chosen), access },
        ]
    }

    fn report(decisions: Vec<Decision>) -> ServiceReport {
        ServiceReport {
            service: ServiceKey::parse("shop/cart").unwrap(),
            importer: "east".parse().unwrap(),
            revision: Revision::default(),
            not_imported: None,
            exports: vec![],
            conflicts: vec![],
            traffic: None,
            headless: false,
            front: Front::Sidecars,
            reach: None,
            decisions,
        }
    }

    #[test]
    fn what_the_importers_agent_says_of_its_import_counts() {
        let reachable = ServiceReport { reach: Some(Ok(Gaps::default())), ..report(vec![]) };
        let told = |cluster: &str, message: &str| {
            let trouble = api::Trouble { cluster: cluster.to_owned(), message: message.to_owned() };
            reached(&reachable, &[trouble])
        };
        let refused = "the import is not ready: exceeded quota";
        assert_eq!(told("east", refused), (Some(false), vec!["exceeded quota".to_owned()]));
        assert_eq!(told("west", refused), (Some(true), vec![]), "another cluster's import");
        assert_eq!(told("east", "an address is none"), (Some(true), vec![]));
        assert_eq!(reached(&report(vec![]), &[]), (None, vec![]), "it is not imported");
    }

    #[test]
    fn all_manifests_that_may_hold_a_missing_service_are_named() {
        let said =
            "manifests: a.yaml: is cut off\nmanifests: b.yaml: is no YAML\nshop/web: its port is wrong";
        let told = |service, exported, lacks_service| {
            super::told(said, &ServiceKey::parse(service).unwrap(), exported, lacks_service)
        };
        let (files, port) = (["a.yaml: is cut off", "b.yaml: is no YAML"], "its port is wrong");
        assert_eq!(told("shop/cart", false, false), files, "nobody exports it");
        assert_eq!(told("shop/cart", true, true), files, "there is an export and no Service");
        assert!(told("shop/cart", true, false).is_empty());
        assert_eq!(told("shop/web", false, false), [port], "the reason is known");
        assert_eq!(told("shop/web", true, true), [port, files[0], files[1]]);
    }

    #[test]
    fn an_endpoint_is_used_as_its_gateway_is() {
        let said = |decisions| {
            let report = report(decisions);
            let said = super::decisions(&report).into_iter().map(|d| (d.outcome, d.unreached));
            (said.collect::<Vec<_>>(), in_use(&report).len())
        };
        let (behind_it, chosen, rejected) =
            (DecisionOutcome::BehindGateway, DecisionOutcome::Chosen, DecisionOutcome::Rejected);
        assert_eq!(said(behind("west", false, Ok(()))), (vec![(behind_it, false), (chosen, false)], 1));
        assert_eq!(said(behind("west", true, Ok(()))), (vec![(behind_it, false), (chosen, false)], 1));
        let nobody = Err(Unreached::NoAddress);
        assert_eq!(said(behind("west", false, nobody)), (vec![(behind_it, true), (chosen, true)], 1));
        // A ready candidate elsewhere replaces it.
        let elsewhere = behind("north", false, Ok(())).remove(1);
        let both = [behind("west", true, Ok(())), vec![elsewhere]].concat();
        assert_eq!(said(both), (vec![(rejected, false), (rejected, false), (chosen, false)], 1));
    }

    #[test]
    fn an_endpoint_that_is_no_pods_is_marked_with_the_reason_and_the_way_out_at_home_too() {
        let id: EndpointId = "e-aaaaaaaaaaaaa".parse().unwrap();
        let address = std::net::IpAddr::from([192, 0, 2, 7]);
        let subject = Subject::Endpoint {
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
        let nobody = Err(Unreached::NotAllowed);
        let access = Some(Access { with_sidecar: nobody, without: nobody });
        let report = report(vec![Decision { cluster, subject, outcome: Outcome::Chosen(chosen), access }]);
        let said = super::decisions(&report).remove(0);
        assert!(said.unreached && said.candidate.unwrap().unreached);
        assert!(said.reason.ends_with(&format!("no client gets there: {STRAY}")), "{}", said.reason);
        assert!(in_use(&report)[0].1, "`/endpoints` marks it too");
    }

    #[test]
    fn only_clusters_count_as_dialled_whose_pods_callers_connect_to_directly() {
        let direct = |cluster: &str, draining: bool, who: Result<(), Unreached>| {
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
            let access = Some(Access { with_sidecar: who, without: who });
            Decision { outcome: Outcome::Chosen(chosen), access, ..endpoint }
        };
        let mut all = behind("far", false, Ok(()));
        all.extend([
            direct("west", false, Ok(())),
            direct("draining", true, Ok(())),
            direct("barred", false, Err(Unreached::NotAllowed)),
            Decision { outcome: Outcome::Rejected(Rejection::Draining), ..direct("left", false, Ok(())) },
        ]);
        let report = report(all);
        assert_eq!(dialled(&report).into_iter().map(ClusterName::as_str).collect::<Vec<_>>(), ["west"]);
    }

    #[test]
    fn what_drains_is_for_clients_that_get_to_nothing_ready() {
        let (cluster, path) = ("west".parse().unwrap(), gateway());
        let candidate = Candidate { draining: true, tier: Tier::Remote, cluster, path };
        let (all, some) = (Ok(()), Err(Unreached::NoSidecar));
        let told = |without, front, [with_sidecar, bare]: [bool; 2]| {
            let access = Some(Access { with_sidecar: Ok(()), without });
            let served = Served { with_sidecar, without: bare };
            let told = why_drained(&candidate, access, (front, false), served);
            told.map(|reason| reason.split(';').next().unwrap_or_default().to_owned())
        };
        let left = "it is draining or the pods behind it are terminating, but no ready endpoint is left";
        let used = |whose: &str| Ok(format!("{left}{whose}"));
        let idle = || {
            Err("it is draining or the pods behind it are terminating, and ready endpoints are left"
                .to_owned())
        };
        assert_eq!(told(all, Front::KubeProxy, [false, false]), used(""));
        assert_eq!(told(all, Front::KubeProxy, [true, false]), used(" for clients without a sidecar"));
        assert_eq!(told(all, Front::KubeProxy, [false, true]), used(" for clients with a sidecar"));
        assert_eq!(told(all, Front::KubeProxy, [true, true]), idle());
        assert_eq!(told(some, Front::KubeProxy, [true, false]), idle());
        assert_eq!(told(some, Front::Sidecars, [false, false]), used(""));
        assert_eq!(told(some, Front::Sidecars, [true, false]), idle());
    }
}
