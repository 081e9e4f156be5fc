//! The requests of one service: totals, status codes, the proxies' own errors, pods, callers and dependencies.

use crate::api_client::{PageApiClient, PageError};
use crate::components::{
    HealthLevel, NO_VALUE, TableHead, cluster, count, panel, percent, query, service, share_bar,
    status_badge, tile,
};
use crate::health::RequestTotals;
use crate::pages::egress;
use crate::pages::requests::{self, latency};
use maud::{Markup, html};
use sealane_api::requests::{EjectionRow, Outcome, RequestRow, Requests};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of rows in each table.
const MAX_ROWS: usize = 50;

/// The requests of the last minute, in each grouping that the page shows.
pub(super) struct ServiceTraffic {
    pub(super) total: Option<RequestRow>,
    pub(super) inbound: Requests,
    pub(super) outbound: Vec<RequestRow>,
    statuses: Vec<RequestRow>,
    pods: Vec<RequestRow>,
}

impl ServiceTraffic {
    pub(super) async fn fetch(client: &PageApiClient, name: &str) -> Result<Self, PageError> {
        let rows = |by, filter| {
            let path = format!("requests{}", query([("by", Some(by)), (filter, Some(name))]));
            async move { client.fetch::<Requests>(&path).await }
        };
        let (totals, inbound, outbound, statuses, pods) = tokio::try_join!(
            rows("service", "service"),
            rows("edge", "service"),
            rows("edge", "from_service"),
            rows("status", "service"),
            rows("pod", "service"),
        )?;
        // A routed request has rows for the dialled service and for the backend.
        let is_own = |row: &RequestRow| row.labels.service.as_deref() == Some(name);
        let mut statuses = Vec::from_iter(statuses.rows.into_iter().filter(is_own));
        statuses.sort_by_key(|row| Reverse(row.requests));
        Ok(ServiceTraffic {
            total: totals.rows.into_iter().find(is_own),
            inbound,
            outbound: outbound.rows,
            statuses,
            pods: pods.rows,
        })
    }

    /// The calling cluster whose requests fare worst; among equals, the first by name.
    pub(super) fn worst_caller(&self) -> Option<&str> {
        let callers =
            self.inbound.rows.iter().filter_map(|row| {
                Some((RequestTotals::of([row]).level(), row.labels.from_cluster.as_deref()?))
            });
        callers.min().map(|(_, cluster)| cluster)
    }

    pub(super) fn tiles(&self) -> Markup {
        let Some(total) = &self.total else { return html! {} };
        let stats = &total.stats;
        html! {
            dl.tiles {
                (requests::tiles(&RequestTotals::of([total])))
                (tile(HealthLevel::Good, "Cancelled by clients", percent(stats.cancelled_rate), count(total.cancelled as usize, "request")))
                (tile(HealthLevel::Good, "Retries", total.retries, format!("{} of requests", percent(stats.retry_rate))))
                (tile(HealthLevel::Good, "Latency p50", latency(stats.p50_us), format!("p99 {}", latency(stats.p99_us))))
            }
        }
    }

    pub(super) fn panels(&self, name: &str) -> Markup {
        html! {
            (requests::gaps(&self.inbound))
            @if !self.inbound.proxy_errors.is_empty() { (panel("refusals", "Refusals and proxy errors", self.proxy_errors())) }
            .columns {
                @if !self.statuses.is_empty() { (panel("statuses", "Status codes", self.status_codes())) }
                @if !(self.pods.is_empty() && self.inbound.ejections.is_empty()) { (panel("pods", "Pods", self.pods(name))) }
            }
            .columns {
                @if !self.inbound.rows.is_empty() { (panel("callers", "Callers", requests::edge_table(&self.inbound.rows, MAX_ROWS))) }
                @if !self.outbound.is_empty() { (panel("dependencies", "Dependencies", requests::edge_table(&self.outbound, MAX_ROWS))) }
            }
            @if let Some(outside) = self.inbound.egress.as_ref().filter(|it| !it.rows.is_empty()) {
                (panel("outside", "Outside hosts", egress::table(&outside.rows, MAX_ROWS)))
            }
        }
    }

    fn status_codes(&self) -> Markup {
        let all = RequestTotals::of(&self.statuses);
        let level = |outcome| match outcome {
            Outcome::Success => HealthLevel::Good,
            Outcome::Failure => HealthLevel::Bad,
            Outcome::Refused => HealthLevel::Warning,
            Outcome::Cancelled => HealthLevel::Notice,
        };
        let head = TableHead {
            caption: "What callers got in the last minute",
            text: &["Status", "Outcome", "Share"],
            numbers: &["Requests"],
        };
        head.with_rows(self.statuses.iter().map(|row| html! {
            th scope="row" { (row.labels.status_text()) }
            td { @if let Some(outcome) = row.labels.outcome { (status_badge(level(outcome), outcome.as_str())) } }
            td { (share_bar(all.share(row.requests))) }
            td.number { (row.requests) }
        }))
    }

    fn proxy_errors(&self) -> Markup {
        let head = TableHead {
            caption: "What proxies refused or answered themselves in the last minute. Both ends can report one refusal, \
                      and the called end counts every attempt",
            text: &["Cause", "Route or policy", "Caller", "Latest"],
            numbers: &["Count"],
        };
        head.with_rows(self.inbound.proxy_errors.iter().map(|error| {
            html! {
                th scope="row" { (status_badge(HealthLevel::Warning, &error.cause)) }
                td { (error.object.as_deref().unwrap_or(NO_VALUE)) }
                td { (requests::caller(&error.labels)) }
                td { @if let Some(request) = &error.request { div { code { (request) } } } (error.message) }
                td.number { (error.requests) @if error.counts_connections { " connections" } @else { " requests" } }
            }
        }))
    }

    /// An ejected pod may have no requests, and still has a row.
    fn pods(&self, name: &str) -> Markup {
        let mut pods: BTreeMap<_, (Option<&RequestRow>, Vec<&EjectionRow>)> = BTreeMap::new();
        for row in &self.pods {
            let labels = &row.labels;
            pods.entry([&labels.service, &labels.to_cluster, &labels.pod].map(Option::as_deref))
                .or_default()
                .0 = Some(row);
        }
        for it in &self.inbound.ejections {
            pods.entry([Some(&it.service), Some(&it.cluster), it.pod.as_deref()]).or_default().1.push(it);
        }
        let mut pods = Vec::from_iter(pods);
        pods.sort_by_key(|(_, (row, ejections))| (ejections.is_empty(), RequestTotals::of(*row).level()));
        let head = TableHead {
            caption: "Requests of the last minute, with each retry; ejected and failing pods first",
            text: &["Pod", "Cluster"],
            numbers: &requests::COLUMNS,
        };
        let rows = pods.iter().take(MAX_ROWS).map(|([backend, location, pod], (row, ejections))| html! {
            th scope="row" {
                (pod.unwrap_or(if ejections.is_empty() { "unknown pod" } else { "all pods" }))
                @if !ejections.is_empty() { " " (status_badge(HealthLevel::Bad, "ejected")) }
                @for it in ejections {
                    small { "by " (it.proxies) @if it.proxies == 1 { " proxy in " } @else { " proxies in " } (it.from_cluster) }
                }
                @if let Some(backend) = backend.filter(|backend| *backend != name) { small { "of " (service(backend)) } }
            }
            td { @if let Some(location) = location { (cluster(location)) } }
            (requests::cells(*row))
        });
        html! {
            (head.with_rows(rows))
            @if pods.len() > MAX_ROWS { p.soft { (count(pods.len() - MAX_ROWS, "more pod")) " not shown." } }
        }
    }
}
