//! The page of one service: its problems, exporters and callers, and the routing explanation for one calling cluster.

use super::problems;
use super::{overview, requests, services};
use crate::api_client::{PageApiClient, PageError};
use crate::components::{
    HealthLevel, cluster, comma_separated, command, percent_encode, prose, query, status_badge,
    trimmed_param, unavailable_note,
};
use crate::layout::{HtmlPage, NavSection};
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use maud::{Markup, html};
use sealane_api::requests::{Requests, ServiceRequests};
use sealane_api::{
    Decision, DecisionOutcome, Explanation, OneService, Problems, Service, SubjectKind, Traffic,
};
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_trust::clock;
use serde::Deserialize;

/// The query parameters of the service page.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct ServicePageParams {
    /// The calling cluster whose routing is explained.
    from: Option<String>,
}

/// The API responses that the service page is rendered from.
pub(crate) struct ServicePageData {
    pub(crate) service: Service,
    pub(crate) problems: Result<Problems, PageError>,
    pub(crate) traffic: Result<Traffic, PageError>,
    pub(crate) requests: Result<(ServiceRequests, Requests), PageError>,
    pub(crate) explanation: Option<Result<Explanation, PageError>>,
}

/// Serves `/ui/services/{namespace}/{name}`.
pub(crate) async fn page(
    client: PageApiClient,
    Path((namespace, name)): Path<(String, String)>,
    Query(params): Query<ServicePageParams>,
) -> Result<HtmlPage, PageError> {
    let (path, title) =
        (format!("{}/{}", percent_encode(&namespace), percent_encode(&name)), format!("{namespace}/{name}"));
    let from = trimmed_param(params.from.as_ref());
    let (one, traffic) =
        (format!("services/{path}"), format!("traffic{}", query([("service", Some(title.as_str()))])));
    let why = format!("explain/{path}{}", query([("from", Some(from))]));
    let explained = async {
        match from {
            "" => None,
            _ => Some(client.fetch::<Explanation>(&why).await),
        }
    };
    let (details, edges) = (
        format!("requests/{path}"),
        format!("requests{}", query([("by", Some("edge")), ("service", Some(&title))])),
    );
    let (requests, service, problems, traffic, explanation) = tokio::join!(
        async {
            tokio::try_join!(client.fetch::<ServiceRequests>(&details), client.fetch::<Requests>(&edges))
        },
        client.fetch::<OneService>(&one),
        client.fetch::<Problems>("problems"),
        client.fetch::<Traffic>(&traffic),
        explained
    );
    let OneService { freshness, service } = match (service, &requests) {
        (Err(error), Ok((details, edges)))
            if error.status == StatusCode::NOT_FOUND
                && !(details.points.is_empty() && edges.rows.is_empty()) =>
        {
            let content = html! {
                p { "No cluster exports this service. It is called within clusters, or is a ForeignService." }
                (problems::for_subject(&problems, |it| it.subject.kind == "service" && it.subject.name == title, clock::now()))
                (requests::of_service(details, &edges.rows))
            };
            return Ok(HtmlPage {
                title,
                section: NavSection::Services,
                freshness: Some(details.freshness.clone()),
                content,
            });
        }
        (Err(error), _) => {
            return super::foreign::page_instead_of(error, &client, title.clone(), |object| {
                object.name == title
            })
            .await;
        }
        (Ok(service), _) => service,
    };
    let answers = ServicePageData { service, problems, traffic, requests, explanation };
    let content = render(&answers, from, clock::now());
    Ok(HtmlPage { title, section: NavSection::Services, freshness: Some(freshness), content })
}

pub(crate) fn render(answers: &ServicePageData, from: &str, now: Millis) -> Markup {
    let it = &answers.service;
    let name = format!("{}/{}", it.namespace, it.name);
    let known = answers.problems.as_ref().map_or(&[][..], |found| &found.problems);
    let (health, word) = services::service_health(it, known);
    // `from` comes from the URL, so only a valid cluster name is put into a suggested command.
    let caller = if ClusterName::parse(from).is_ok() { from } else { "CLUSTER" };
    html! {
        p { (status_badge(health, word)) " " (it.service_type.as_deref().unwrap_or("no valid export")) ", ports: " (ports(it)) }
        section aria-labelledby="wrong" {
            h2 #wrong { "Problems" }
            (problems::for_subject(&answers.problems, |problem| it.is_affected_by(problem), now))
            @if !it.conflicts.is_empty() {
                ul { @for conflict in &it.conflicts { li { strong { (conflict.reason) } ": " (conflict.message) } } }
            }
        }
        @match &answers.requests {
            Ok((details, edges)) => { (requests::of_service(details, &edges.rows)) }
            Err(refusal) => { (unavailable_note("Requests", refusal)) }
        }
        (exports(it))
        @match &answers.traffic {
            Ok(found) if found.pairs.is_empty() => { p { "No calls in the last minute." } }
            Ok(found) => { (overview::traffic("Callers", &found.pairs.iter().collect::<Vec<_>>())) }
            Err(refusal) => { (unavailable_note("Traffic", refusal)) }
        }
        section aria-labelledby="why" {
            h2 #why { "Routing" }
            (caller_form(it, from))
            @match &answers.explanation {
                None => {}
                Some(Ok(explanation)) => { (explained(explanation)) }
                Some(Err(refusal)) => { (unavailable_note("The explanation", refusal)) }
            }
        }
        section aria-labelledby="commands" {
            h2 #commands { "Commands" }
            ul {
                li { (command(&["sealane", "explain", &name, "--from", caller])) }
                li { (command(&["sealane", "check", &name, "--from", caller])) " makes a test call" }
            }
            p { a href={ "/ui/history" (query([("service", Some(name.as_str()))])) } { "History" } }
        }
    }
}

fn ports(it: &Service) -> String {
    let port = |port: &sealane_api::Port| match port.name.is_empty() {
        true => format!("{}/{}", port.port, port.protocol),
        false => format!("{} {}/{}", port.name, port.port, port.protocol),
    };
    let ports: Vec<String> = it.ports.iter().map(port).collect();
    if ports.is_empty() { "none".to_owned() } else { ports.join(", ") }
}

fn exports(it: &Service) -> Markup {
    html! {
        section aria-labelledby="exports" {
            h2 #exports { "Exports" }
            .wide {
                table {
                    caption { "Exporting clusters, oldest export first" }
                    thead {
                        tr {
                            th scope="col" { "Cluster" }
                            th scope="col" { "State" }
                            th.number scope="col" { "Ready" }
                            th.number scope="col" { "Endpoints" }
                            th scope="col" { "Changed at revision" }
                        }
                    }
                    tbody {
                        @for export in &it.exports {
                            tr {
                                th scope="row" { (cluster(&export.cluster)) }
                                td {
                                    @match (export.valid, export.ready) {
                                        (false, _) => { (status_badge(HealthLevel::Bad, export.reason.as_deref().unwrap_or("invalid"))) }
                                        (true, 0) => { (status_badge(HealthLevel::Bad, "no endpoint is ready")) }
                                        (true, _) => { "ready endpoints" }
                                    }
                                }
                                td.number { (export.ready) }
                                td.number { (export.endpoints) }
                                td { (export.changed) }
                            }
                        }
                    }
                }
            }
            p {
                "Imported by: "
                @if it.importers.is_empty() { "no cluster" }
                (comma_separated(it.importers.iter().map(|importer| cluster(importer))))
            }
        }
    }
}

fn caller_form(it: &Service, from: &str) -> Markup {
    let name = format!("/ui/services/{}/{}", percent_encode(&it.namespace), percent_encode(&it.name));
    html! {
        form.filter method="get" action=(name) {
            label {
                "Calling cluster "
                input type="text" name="from" value=(from) list="importers" autocomplete="off" spellcheck="false";
            }
            datalist #importers { @for importer in &it.importers { option value=(importer) {} } }
            button { "Explain" }
        }
    }
}

fn explained(it: &Explanation) -> Markup {
    html! {
        @if let Some(why) = &it.not_imported { p { (status_badge(HealthLevel::Bad, "not imported")) " " (why) } }
        @match it.ready {
            Some(true) if it.causes.is_empty() => { p { (status_badge(HealthLevel::Good, "reached")) " Clients of " (cluster(&it.from)) " can connect." } }
            Some(true) if it.has_unaffected_endpoint() => { p { (status_badge(HealthLevel::Warning, "partly reachable")) " Some calls from " (cluster(&it.from)) " may fail." } }
            Some(true) => { p { (status_badge(HealthLevel::Bad, "unreachable")) " Calls from " (cluster(&it.from)) " fail." } }
            Some(false) => { p { (status_badge(HealthLevel::Bad, "unreachable")) " No client of " (cluster(&it.from)) " can connect." } }
            None => {}
        }
        @for cause in &it.causes {
            p { "Calls to " (cluster(&cause.cluster)) " " (cause.effect()) ": " (cause.message) }
            p { "Next step: " (prose(&cause.next_step)) }
        }
        @let messages = it.troubles.iter().chain(&it.access).map(|m| format!("{}: {}", m.cluster, m.message));
        @let sentences: Vec<String> = it.reach.iter().cloned().chain(messages).collect();
        @if !sentences.is_empty() { ul { @for sentence in &sentences { li { (sentence) } } } }
        .wide {
            table {
                caption { "Every endpoint and gateway, used or not" }
                thead {
                    tr { @for head in ["Cluster", "Target", "Outcome", "Reason"] { th scope="col" { (head) } } }
                }
                tbody { @for decision in &it.decisions { (decision_row(decision)) } }
            }
        }
    }
}

fn decision_row(it: &Decision) -> Markup {
    let (health, word) = match (it.outcome, it.unreached) {
        (DecisionOutcome::Rejected, _) => (HealthLevel::Notice, "not used"),
        (_, true) => (HealthLevel::Bad, "unreachable"),
        (DecisionOutcome::Chosen, _) => (HealthLevel::Good, "used"),
        (DecisionOutcome::BehindGateway, _) => (HealthLevel::Good, "behind its gateway"),
    };
    let kind = match it.kind {
        SubjectKind::Endpoint => "endpoint",
        SubjectKind::Gateway => "gateway",
    };
    html! {
        tr {
            td { (cluster(&it.cluster)) }
            td { (kind) " " (it.address) }
            td { (status_badge(health, word)) }
            td { (it.reason) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn cause_and_next_step_replace_the_can_connect_note() {
        let render_with = |causes: &[&Value], serving: &str| {
            let explanation = json!({
                "revision": "1.60", "age_ms": 0, "leader": 1, "namespace": "shop", "name": "cart", "from": "east",
                "imported": true, "not_imported": null, "exports": [], "conflicts": [], "ready": true, "causes": causes,
                "decisions": [{
                    "cluster": serving, "kind": "endpoint", "address": "10.0.0.1",
                    "locality": {"region": null, "zone": null}, "outcome": "chosen", "reason": "",
                }],
            });
            let page = explained(&serde_json::from_value(explanation).unwrap()).into_string();
            [" can connect.", " may fail.", "</a> fail.", "wrong pod: a &lt;b&gt;", "Next step: do it"]
                .map(|part| page.contains(part))
        };
        let cause = json!({"cluster": "west", "code": "pod-addresses-overlap", "message": "a <b>", "next_step": "do it"});
        assert_eq!(render_with(&[], "west"), [true, false, false, false, false]);
        assert_eq!(render_with(&[&cause], "north"), [false, true, false, true, true]);
        assert_eq!(render_with(&[&cause], "west"), [false, false, true, true, true]);
    }
}
