//! What the graph and a service's page show of requests: tables, and the charts of the last hour.

use crate::components::{HealthLevel, cluster, format_latency, service, status_badge};
use maud::{Markup, html};
use sealane_api::requests::{RequestPoint, RequestRow, RequestStats, ServiceRequests};
use sealane_diagnostics::problem::{ProblemSeverity, error_rate_severity};

const HOUR_MS: f64 = 3_600_000.0;
/// A line has a gap where two points are further apart.
const MAX_POINT_DISTANCE_MS: u64 = 45_000;
/// The edges of a chart's plot area: left, right, top, bottom.
const PLOT: [f64; 4] = [62.0, 388.0, 14.0, 128.0];

/// The colour of some requests. It has the thresholds of the problem `high-error-rate`.
pub(crate) fn health(failures: u64, requests: u64) -> HealthLevel {
    match error_rate_severity(failures, requests) {
        Some(ProblemSeverity::Error) => HealthLevel::Bad,
        Some(_) => HealthLevel::Warning,
        // Too few requests for a problem, but none that worked.
        None if failures > 0 && failures == requests => HealthLevel::Warning,
        None => HealthLevel::Good,
    }
}

/// The edges as a table, which is also the text alternative of the graph.
pub(crate) fn edge_table(rows: &[RequestRow]) -> Markup {
    html! {
        .wide {
            table {
                caption { "HTTP and gRPC requests of the last minute" }
                thead {
                    tr {
                        @for head in ["Caller", "Service", "Route", "Backend", "Encrypted"] { th scope="col" { (head) } }
                        @for head in ["Success", "Requests/s", "p50", "p99"] { th.number scope="col" { (head) } }
                    }
                }
                tbody { @for row in rows { (edge_row(row)) } }
            }
        }
    }
}

fn edge_row(RequestRow { labels, requests, failures, encrypted, stats, .. }: &RequestRow) -> Markup {
    let place = |name: &Option<String>| html! { @if let Some(name) = name { " in " (cluster(name)) } };
    html! {
        tr {
            td { (labels.from_workload.as_deref().unwrap_or("unknown")) (place(&labels.from_cluster)) }
            td { @if let Some(name) = &labels.service { (service(name)) } }
            td { (labels.route.as_deref().unwrap_or("–")) }
            td { @if let Some(name) = &labels.backend { (service(name)) } (place(&labels.to_cluster)) }
            td { @if *encrypted { "mTLS" } @else { (status_badge(HealthLevel::Notice, "plaintext")) } }
            td.number {
                @match health(*failures, *requests) {
                    HealthLevel::Good => { (stats.success_text()) }
                    level => { (status_badge(level, &stats.success_text())) }
                }
            }
            td.number { (stats.rate_text()) }
            td.number { (format_latency(Some(stats.p50_us))) }
            td.number { (format_latency(Some(stats.p99_us))) }
        }
    }
}

/// The last hour, the callers, the routes and the pods of one service.
pub(crate) fn of_service(details: &ServiceRequests, edges: &[RequestRow]) -> Markup {
    html! {
        section aria-labelledby="requests" {
            h2 #requests { "Requests" }
            @if details.points.is_empty() { p { "No HTTP or gRPC requests in the last hour." } } @else { (charts(&details.points)) }
            @if !edges.is_empty() { (edge_table(edges)) }
            @if !details.pods.is_empty() {
                table {
                    caption { "Pods that got requests in the last minute" }
                    thead { tr { th scope="col" { "Pod" } th scope="col" { "Cluster" } th.number scope="col" { "Requests" } th.number scope="col" { "Errors" } } }
                    tbody {
                        @for pod in &details.pods {
                            tr {
                                th scope="row" { (pod.pod) }
                                td { (cluster(&pod.cluster)) }
                                td.number { (pod.requests) }
                                td.number {
                                    @match health(pod.errors, pod.requests) {
                                        HealthLevel::Good => { (pod.errors) }
                                        level => { (status_badge(level, &pod.errors.to_string())) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
        @if !details.routing_objects.is_empty() {
            section aria-labelledby="objects" {
                h2 #objects { "Routes and policies" }
                ul {
                    @for object in &details.routing_objects {
                        li {
                            strong { (object.object) } " in " (cluster(&object.cluster))
                            @if object.federated { ", for the federation" } ": " (object.summary)
                        }
                    }
                }
            }
        }
    }
}

type Series = fn(&RequestStats) -> f64;

fn charts(points: &[RequestPoint]) -> Markup {
    let latency = |us: f64| format_latency(Some(us as u64));
    html! {
        .charts {
            (chart("Requests a second", points, &[|stats| stats.per_second], |value| format!("{}", (value * 100.0).round() / 100.0)))
            (chart("Success rate", points, &[|stats| stats.success_rate * 100.0], |value| format!("{}%", (value * 10.0).floor() / 10.0)))
            (chart("Latency, p50 and p99 (dashed)", points, &[|stats| stats.p50_us as f64, |stats| stats.p99_us as f64], latency))
        }
    }
}

/// The smallest 1, 2 or 5 times a power of ten that is at least `value`.
fn axis_top(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(0.1).log10().floor());
    [1.0, 2.0, 5.0].into_iter().map(|step| step * power).find(|top| *top >= value).unwrap_or(10.0 * power)
}

fn chart(title: &str, points: &[RequestPoint], series: &[Series], label: impl Fn(f64) -> String) -> Markup {
    let [left, right, top, bottom] = PLOT;
    let highest = axis_top(
        series.iter().flat_map(|of| points.iter().map(|point| of(&point.stats))).fold(0.0, f64::max),
    );
    let line = |of: &Series| {
        let mut previous_ms = u64::MAX;
        String::from_iter(points.iter().map(|point| {
            let is_joined = std::mem::replace(&mut previous_ms, point.age_ms).abs_diff(point.age_ms)
                <= MAX_POINT_DISTANCE_MS;
            let (x, y) = (
                right - (right - left) * point.age_ms as f64 / HOUR_MS,
                bottom - (bottom - top) * of(&point.stats) / highest,
            );
            // `h0` draws a dot for a point without neighbours.
            if is_joined { format!("L{x:.1} {y:.1}") } else { format!("M{x:.1} {y:.1}h0") }
        }))
    };
    let latest =
        Vec::from_iter(series.iter().filter_map(|of| Some(label(of(&points.last()?.stats))))).join(" and ");
    html! {
        figure.chart {
            svg viewBox="0 0 400 150" role="img" aria-label={ (title) " in the last hour" } {
                @for share in [0.0, 0.5, 1.0] {
                    @let y = bottom - (bottom - top) * share;
                    line x1=(left) x2=(right) y1=(y) y2=(y) {}
                    text x=(left - 6.0) y=(y + 4.0) text-anchor="end" { (label(highest * share)) }
                }
                text x=(left) y="144" { "1 h ago" }
                text x=(f64::midpoint(left, right)) y="144" text-anchor="middle" { "30 min" }
                text x=(right) y="144" text-anchor="end" { "now" }
                @for (index, of) in series.iter().enumerate() { path.second[index > 0] d=(line(of)) {} }
            }
            figcaption { (title) ". Latest: " (latest) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_a_gap_where_there_were_no_requests() {
        let stats =
            RequestStats { per_second: 4.0, success_rate: 1.0, p50_us: 1, p99_us: 1, ..Default::default() };
        let points = [3_600_000, 15_000, 0].map(|age_ms| RequestPoint { age_ms, stats });
        let drawn = chart("", &points, &[|stats| stats.per_second], |value| value.to_string()).into_string();
        assert!(drawn.contains(r#"d="M62.0 36.8h0M386.6 36.8h0L388.0 36.8""#), "{drawn}");
        assert_eq!([0.0, 3.0, 100.0, 7_000.0].map(axis_top), [0.1, 5.0, 100.0, 10_000.0]);
    }
}
