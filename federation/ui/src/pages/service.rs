//! The page of one service: its problems, exporters and callers, and the routing explanation for one calling cluster.

use super::problems;
use super::{overview, services};
use crate::api_client::{Asking, Refusal};
use crate::components::{Health, cluster, command, encoded, lacking, mark, prose, query, several, typed};
use crate::layout::{Page, Place};
use axum::extract::{Path, Query};
use maud::{Markup, html};
use sealane_api::{
    Decision, DecisionOutcome, Explanation, OneService, Problems, Service, SubjectKind, Traffic,
};
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_trust::clock;
use serde::Deserialize;

/// The query parameters of the service page.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Asked {
    /// The calling cluster whose routing is explained.
    from: Option<String>,
}

/// The API responses that the service page is rendered from.
pub(crate) struct Answers {
    pub(crate) service: Service,
    pub(crate) problems: Result<Problems, Refusal>,
    pub(crate) traffic: Result<Traffic, Refusal>,
    pub(crate) explanation: Option<Result<Explanation, Refusal>>,
}

/// Serves `/ui/services/{namespace}/{name}`.
pub(crate) async fn page(
    asking: Asking,
    Path((namespace, name)): Path<(String, String)>,
    Query(asked): Query<Asked>,
) -> Result<Page, Refusal> {
    let (path, title) =
        (format!("{}/{}", encoded(&namespace), encoded(&name)), format!("{namespace}/{name}"));
    let from = typed(asked.from.as_ref());
    let (one, traffic) =
        (format!("services/{path}"), format!("traffic{}", query([("service", Some(title.as_str()))])));
    let why = format!("explain/{path}{}", query([("from", Some(from))]));
    let explained = async {
        match from {
            "" => None,
            _ => Some(asking.ask::<Explanation>(&why).await),
        }
    };
    let (service, problems, traffic, explanation) = tokio::join!(
        asking.ask::<OneService>(&one),
        asking.ask::<Problems>("problems"),
        asking.ask::<Traffic>(&traffic),
        explained
    );
    let OneService { freshness, service } = service?;
    let answers = Answers { service, problems, traffic, explanation };
    let content = render(&answers, from, clock::now());
    Ok(Page { title, place: Place::Services, freshness: Some(freshness), content })
}

pub(crate) fn render(answers: &Answers, from: &str, now: Millis) -> Markup {
    let it = &answers.service;
    let name = format!("{}/{}", it.namespace, it.name);
    let (health, word) = services::trouble(it);
    // `from` comes from the URL, so only a valid cluster name is put into a suggested command.
    let caller = if ClusterName::parse(from).is_ok() { from } else { "CLUSTER" };
    html! {
        p { (mark(health, word)) " " (it.service_type.as_deref().unwrap_or("no valid export")) ", ports: " (ports(it)) }
        section aria-labelledby="wrong" {
            h2 #wrong { "Problems" }
            (problems::of(&answers.problems, |it| it.kind == "service" && it.name == name, now))
            @if !it.conflicts.is_empty() {
                ul { @for conflict in &it.conflicts { li { strong { (conflict.reason) } ": " (conflict.message) } } }
            }
        }
        (exports(it))
        @match &answers.traffic {
            Ok(found) if found.pairs.is_empty() => { p { "No calls in the last minute." } }
            Ok(found) => { (overview::traffic("Callers", &found.pairs.iter().collect::<Vec<_>>())) }
            Err(refusal) => { (lacking("Traffic", refusal)) }
        }
        section aria-labelledby="why" {
            h2 #why { "Routing" }
            (choice(it, from))
            @match &answers.explanation {
                None => {}
                Some(Ok(explanation)) => { (explained(explanation)) }
                Some(Err(refusal)) => { (lacking("The explanation", refusal)) }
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
                                        (false, _) => { (mark(Health::Bad, export.reason.as_deref().unwrap_or("invalid"))) }
                                        (true, 0) => { (mark(Health::Bad, "no endpoint is ready")) }
                                        (true, _) => { (mark(Health::Well, "serves")) }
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
                @if it.importers.is_empty() { "nobody" }
                (several(it.importers.iter().map(|importer| cluster(importer))))
            }
        }
    }
}

fn choice(it: &Service, from: &str) -> Markup {
    let name = format!("/ui/services/{}/{}", encoded(&it.namespace), encoded(&it.name));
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
        @if let Some(why) = &it.not_imported { p { (mark(Health::Bad, "not imported")) " " (why) } }
        @match it.ready {
            Some(true) if it.causes.is_empty() => { p { (mark(Health::Well, "reached")) " Clients of " (cluster(&it.from)) " can connect." } }
            Some(true) if it.others_serve() => { p { (mark(Health::Warning, "partly reachable")) " Some calls from " (cluster(&it.from)) " may fail." } }
            Some(true) => { p { (mark(Health::Bad, "unreachable")) " Calls from " (cluster(&it.from)) " fail." } }
            Some(false) => { p { (mark(Health::Bad, "unreachable")) " No client of " (cluster(&it.from)) " can connect." } }
            None => {}
        }
        @for cause in &it.causes {
            p { "Calls to " (cluster(&cause.cluster)) " " (cause.effect()) ": " (cause.message) }
            p { "Next step: " (prose(&cause.next_step)) }
        }
        @let told = it.troubles.iter().chain(&it.access).map(|told| format!("{}: {}", told.cluster, told.message));
        @let said: Vec<String> = it.reach.iter().cloned().chain(told).collect();
        @if !said.is_empty() { ul { @for sentence in &said { li { (sentence) } } } }
        .wide {
            table {
                caption { "Every endpoint and gateway, used or not" }
                thead {
                    tr { @for head in ["Cluster", "Target", "Outcome", "Reason"] { th scope="col" { (head) } } }
                }
                tbody { @for decision in &it.decisions { (decided(decision)) } }
            }
        }
    }
}

fn decided(it: &Decision) -> Markup {
    let (health, word) = match (it.outcome, it.unreached) {
        (DecisionOutcome::Rejected, _) => (Health::Notice, "not used"),
        (_, true) => (Health::Bad, "unreachable"),
        (DecisionOutcome::Chosen, _) => (Health::Well, "used"),
        (DecisionOutcome::BehindGateway, _) => (Health::Well, "behind its gateway"),
    };
    let kind = match it.kind {
        SubjectKind::Endpoint => "endpoint",
        SubjectKind::Gateway => "gateway",
    };
    html! {
        tr {
            td { (cluster(&it.cluster)) }
            td { (kind) " " (it.address) }
            td { (mark(health, word)) }
            td { (it.reason) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_cause_and_its_next_step_stand_in_the_place_of_the_word_that_clients_can_connect() {
        let said = |causes: &[&Value], serving: &str| {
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
        assert_eq!(said(&[], "west"), [true, false, false, false, false]);
        assert_eq!(said(&[&cause], "north"), [false, true, false, true, true]);
        assert_eq!(said(&[&cause], "west"), [false, false, true, true, true]);
    }
}
