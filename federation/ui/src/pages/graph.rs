//! The service graph: who calls what, by cluster.

mod layout;

use super::requests::{edge_table, health};
use crate::api_client::{PageApiClient, PageError};
use crate::components::{HealthLevel, count, format_latency, query, service_url, trimmed_param};
use crate::layout::{HtmlPage, NavSection};
use axum::extract::Query;
use layout::{GraphEdge, GraphNode, NodeKey, ServiceGraph};
use maud::{Markup, html};
use sealane_api::Problems;
use sealane_api::requests::Requests;
use sealane_diagnostics::problem::Code;
use serde::Deserialize;

/// The most edges on the page. Those with failures come first, then the busiest.
const MAX_EDGES: usize = 500;
/// With more edges, only tooltips and the table have their figures.
const MAX_LABELLED_EDGES: usize = 60;
const MAX_NAME_CHARS: usize = 26;

/// The query parameters of the graph page.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct GraphPageParams {
    namespace: Option<String>,
    cluster: Option<String>,
}

/// Serves `/ui/graph`.
pub(crate) async fn page(
    client: PageApiClient,
    Query(params): Query<GraphPageParams>,
) -> Result<HtmlPage, PageError> {
    let limit = MAX_EDGES.to_string();
    let filters = [
        ("namespace", trimmed_param(params.namespace.as_ref())),
        ("cluster", trimmed_param(params.cluster.as_ref())),
    ];
    let all = filters.into_iter().chain([("by", "edge"), ("limit", &limit)]);
    let path = format!("requests{}", query(all.map(|(name, value)| (name, Some(value)))));
    let (requests, problems) =
        tokio::join!(client.fetch::<Requests>(&path), client.fetch::<Problems>("problems"));
    let (requests, problems) = (requests?, problems?);
    let content = render(&requests, &problems, &params);
    Ok(HtmlPage {
        title: "Service graph".to_owned(),
        section: NavSection::Graph,
        freshness: Some(requests.freshness),
        content,
    })
}

pub(crate) fn render(requests: &Requests, problems: &Problems, params: &GraphPageParams) -> Markup {
    html! {
        form.filter method="get" action="/ui/graph" role="search" {
            label { "Namespaces " input type="search" name="namespace" placeholder="shop,billing" value=(trimmed_param(params.namespace.as_ref())); }
            label { "Cluster " input type="search" name="cluster" value=(trimmed_param(params.cluster.as_ref())); }
            button { "Filter" }
        }
        (super::problems::unanswered(&requests.unanswered))
        @if requests.more > 0 {
            p.note { (count(requests.more as usize, "quieter edge")) " not shown. Filter by namespace or cluster." }
        }
        @if requests.rows.is_empty() {
            p { "No requests in the last minute. The graph shows the HTTP and gRPC requests that cross a sidecar or a gateway." }
        } @else {
            (figure(&ServiceGraph::of(&requests.rows), problems))
            (edge_table(&requests.rows))
        }
    }
}

fn figure(graph: &ServiceGraph<'_>, problems: &Problems) -> Markup {
    let (width, height) = graph.size;
    html! {
        figure.graph {
            .wide tabindex="0" role="group" aria-label="Service graph" {
                svg width=(width) height=(height) {
                    @for (cluster, top, band_height) in &graph.bands {
                        rect.band x="6" y=(top) width=(width - 12) height=(band_height) rx="6" {}
                        text.name.soft x="18" y=(top + 19) { (cluster.unwrap_or("no cluster reached")) }
                    }
                    g aria-hidden="true" { @for one in &graph.edges { (edge(graph, one)) } }
                    @for (key, one) in &graph.nodes { (node(key, one, problems)) }
                }
            }
            figcaption {
                "Services have square corners, and callers that serve nothing have round ones. A dashed edge is plaintext. \
                 An edge shows its share of a split, requests a second, success rate and p99. The table has the same data."
            }
        }
    }
}

fn edge(graph: &ServiceGraph<'_>, edge: &GraphEdge<'_>) -> Markup {
    let (row, [(x1, y1), (x2, y2)]) = (edge.row, graph.ends(edge));
    let share = edge.share_percent.map(|percent| format!("{percent}% of split · ")).unwrap_or_default();
    let figures = format!(
        "{share}{}/s · {} · {}",
        row.stats.rate_text(),
        row.stats.success_text(),
        format_latency(Some(row.stats.p99_us))
    );
    // The last stretch is straight, and carries the label.
    let (bend, straight) = (x1 + 50, x2 - layout::LABEL_WIDTH);
    let width = 1.0 + (row.stats.per_second + 1.0).log10().min(4.0) / 2.0;
    html! {
        g class={ "edge " (health(row.failures, row.requests).class()) } {
            title { (edge.from.name) " → " (edge.to.name) ": " (figures) (if row.encrypted { ", mTLS" } else { ", plaintext" }) }
            path.plaintext[!row.encrypted] stroke-width=(format!("{width:.1}"))
                d=(format!("M{x1} {y1}C{bend} {y1} {} {y2} {straight} {y2}H{}", straight - 50, x2 - 6)) {}
            polygon points=(format!("{x2},{y2} {0},{1} {0},{2}", x2 - 9, y2 - 4, y2 + 4)) {}
            @if graph.edges.len() <= MAX_LABELLED_EDGES { text x=(x2 - 12) y=(y2 - 4) { (figures) } }
        }
    }
}

fn node(key: &NodeKey<'_>, node: &GraphNode, problems: &Problems) -> Markup {
    let problem = problems.problems.iter().find(|problem| {
        let subject = &problem.subject;
        key.is_service
            && subject.name == key.name
            // The node of a ForeignService is in the band of its mesh.
            && (subject.cluster.as_deref().is_none_or(|name| Some(name) == key.cluster)
                || problem.code == Code::ForeignServiceFailing.as_str())
    });
    let level = problem.map_or(HealthLevel::Good, |problem| super::problems::health(problem.severity));
    let level = level.min(health(node.failures, node.requests));
    let note = match (problem, key.is_service) {
        (Some(problem), _) => format!("{} {}", level.sign(), problem.code),
        (None, true) => format!("{} of {} failed", node.failures, node.requests),
        (None, false) => "caller".to_owned(),
    };
    let short: String = match key.name.chars().count().saturating_sub(MAX_NAME_CHARS) {
        0 => key.name.to_owned(),
        _ if key.is_service => key.name.chars().take(MAX_NAME_CHARS - 1).chain(['…']).collect(),
        // The names of callers differ at their end.
        excess => ['…'].into_iter().chain(key.name.chars().skip(excess + 1)).collect(),
    };
    let shape = html! {
        title { (key.name) ": " (note) }
        rect class={ "node " (level.class()) } x=(node.x) y=(node.y) width=(layout::NODE_WIDTH) height=(node.height)
            rx=(if key.is_service { 4 } else { 20 }) {}
        text.name x=(node.x + 14) y=(node.y + node.height / 2 - 3) { (short) }
        text.soft x=(node.x + 14) y=(node.y + node.height / 2 + 13) { (note) }
    };
    html! { @if key.is_service { a href=(service_url(key.name)) { (shape) } } @else { g { (shape) } } }
}
