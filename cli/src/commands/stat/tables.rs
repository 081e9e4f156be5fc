//! The tables that `sealane stat` prints.

use crate::commands::enum_label;
use sealane_api::egress::{EgressRow, EgressTraffic};
use sealane_api::requests::{Outcome, RequestRow, Requests};
use sealane_client::output::{self, or_dash};
use sealane_core::time::humanize_latency;

/// The most proxy errors that are printed. `-o json` has more.
const MAX_PRINTED_ERRORS: usize = 10;
/// The most outside hosts that are printed below the requests.
const MAX_PRINTED_HOSTS: usize = 10;

/// What a row is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum StatGrouping {
    /// A service.
    Service,
    /// A service, a route and a backend.
    Route,
    /// A service and a calling workload.
    Caller,
    /// A calling and a called cluster.
    Cluster,
    /// A called pod. Each attempt of a retried request counts.
    Pod,
    /// A service and an HTTP or gRPC status.
    Status,
    /// A calling workload and a host outside its cluster. With a service, the hosts that its pods connect to.
    Host,
}

/// A heading, and the cell of each row.
#[derive(Clone, Copy)]
struct Column(&'static str, fn(&RequestRow) -> String);

const SERVICE: Column = Column("service", |row| or_dash(row.labels.service.as_ref()));
const ROUTE: Column = Column("route", |row| or_dash(row.labels.route.as_ref()));
const BACKEND: Column = Column("backend", |row| or_dash(row.labels.backend.as_ref()));
const FROM_CLUSTER: Column = Column("from cluster", |row| or_dash(row.labels.from_cluster.as_ref()));
const CALLER: Column = Column("caller", |row| or_dash(row.labels.from_workload.as_ref()));
const TO_CLUSTER: Column = Column("to cluster", |row| or_dash(row.labels.to_cluster.as_ref()));
const POD: Column = Column("pod", |row| or_dash(row.labels.pod.as_ref()));
const STATUS: Column = Column("status", |row| row.labels.status_text());
const OUTCOME: Column = Column("outcome", |row| or_dash(row.labels.outcome.map(Outcome::as_str)));
const REQUESTS: Column = Column("requests", |row| row.requests.to_string());
const RATE: Column = Column("rps", |row| row.stats.rate_text());
/// Scripts may select columns by position, so new ones go to the end.
const FIGURES: [Column; 9] = [
    Column("success", |row| row.stats.success_text()),
    RATE,
    Column("p50", |row| quantile(row.stats.p50_us)),
    Column("p99", |row| quantile(row.stats.p99_us)),
    Column("failed", |row| row.failures.to_string()),
    Column("mtls", |row| if row.encrypted { "yes" } else { "no" }.to_owned()),
    Column("refused", |row| row.refused.to_string()),
    Column("cancelled", |row| row.cancelled.to_string()),
    Column("retries", |row| row.retries.to_string()),
];

fn columns(by: StatGrouping) -> Vec<Column> {
    let with_figures = |labels: &[Column]| [labels, &FIGURES].concat();
    // Callers retry, and a pod sees only the attempts.
    let [without_retries @ .., _] = FIGURES;
    match by {
        StatGrouping::Service | StatGrouping::Host => with_figures(&[SERVICE]),
        StatGrouping::Route => with_figures(&[SERVICE, ROUTE, BACKEND]),
        StatGrouping::Caller => with_figures(&[SERVICE, FROM_CLUSTER, CALLER]),
        StatGrouping::Cluster => with_figures(&[FROM_CLUSTER, TO_CLUSTER]),
        StatGrouping::Pod => {
            [&[SERVICE, Column("cluster", TO_CLUSTER.1), POD][..], &without_retries].concat()
        }
        StatGrouping::Status => vec![SERVICE, STATUS, OUTCOME, RATE, REQUESTS],
    }
}

/// Formats microseconds as one word, so that scripts can split a row at spaces.
pub(crate) fn latency(us: u64) -> String {
    humanize_latency(us).replace(' ', "")
}

fn quantile(us: u64) -> String {
    or_dash((us > 0).then(|| latency(us)))
}

pub(super) fn text(answer: &Requests, by: StatGrouping) -> String {
    let mut sections = match (by, &answer.egress) {
        (StatGrouping::Host, Some(egress)) => host_sections(egress),
        _ => request_sections(answer, by),
    };
    sections.extend((!answer.unanswered.is_empty()).then(|| {
        "some clusters may be missing, because a server did not respond: see `sealane status`".to_owned()
    }));
    sections.join("\n\n")
}

fn request_sections(answer: &Requests, by: StatGrouping) -> Vec<String> {
    let Requests { more, omitted, .. } = *answer;
    let sections = [
        Some(rows(&answer.rows, by)),
        (more > 0).then(|| format!("{more} more rows are not shown: filter by namespace or cluster")),
        (!answer.proxy_errors.is_empty()).then(|| proxy_errors(answer)),
        (!answer.ejections.is_empty()).then(|| ejections(answer)),
        (omitted > 0).then(|| format!("{omitted} requests are in no row, because there are too many edges")),
        answer.egress.as_ref().and_then(first_hosts),
    ];
    sections.into_iter().flatten().collect()
}

fn first_hosts(egress: &EgressTraffic) -> Option<String> {
    let first = egress.rows.chunks(MAX_PRINTED_HOSTS).next()?;
    let more = if first.len() < egress.rows.len() { " (`--by host` shows more)" } else { "" };
    Some(format!("Connections to outside hosts{more}:\n{}", egress_table(first)))
}

fn host_sections(egress: &EgressTraffic) -> Vec<String> {
    let table = match egress.rows.as_slice() {
        [] => "no connections to outside hosts in the last minute. Only those of meshed pods are counted"
            .to_owned(),
        rows => egress_table(rows),
    };
    [table].into_iter().chain(egress.gaps()).collect()
}

pub(crate) fn egress_table(rows: &[EgressRow]) -> String {
    let rows = rows.iter().map(|row| {
        [
            row.from_cluster.clone(),
            row.from_workload.clone(),
            row.destination(),
            row.protocol.clone(),
            enum_label(&row.verdict),
            row.connections.to_string(),
            row.failures.to_string(),
            or_dash(row.via.as_ref()),
            or_dash(row.policy.as_ref()),
        ]
    });
    output::table(
        ["cluster", "caller", "host", "protocol", "verdict", "connections", "failed", "via", "policy"],
        rows,
    )
}

fn rows(rows: &[RequestRow], by: StatGrouping) -> String {
    if rows.is_empty() {
        let reached = if by == StatGrouping::Pod { " reached a pod" } else { "" };
        return format!(
            "no requests{reached} in the last minute. Only HTTP and gRPC requests that cross a sidecar or a gateway are counted"
        );
    }
    let columns = columns(by);
    let header: Vec<_> = columns.iter().map(|column| column.0).collect();
    output::table_of_columns(
        &header,
        rows.iter().map(|row| columns.iter().map(|column| column.1(row)).collect()),
    )
}

fn proxy_errors(answer: &Requests) -> String {
    let rows = answer.proxy_errors.iter().take(MAX_PRINTED_ERRORS).map(|error| {
        let labels = &error.labels;
        let request = error.request.as_ref().map(|request| format!("{request}: ")).unwrap_or_default();
        let [service, cluster, caller] = [&labels.service, &labels.from_cluster, &labels.from_workload]
            .map(|label| or_dash(label.as_ref()));
        let service = match &labels.backend {
            Some(backend) if *backend != service => format!("{service} -> {backend}"),
            _ => service,
        };
        let unit = if error.counts_connections { "connection" } else { "request" };
        let count = format!("{} {unit}{}", error.requests, if error.requests == 1 { "" } else { "s" });
        [service, cluster, caller, count, error.cause.clone(), request + &error.message]
    });
    let table = output::table(["service", "from cluster", "caller", "count", "cause", "latest"], rows);
    let more = if answer.proxy_errors.len() > MAX_PRINTED_ERRORS {
        " (the most frequent; `-o json` has more)"
    } else {
        ""
    };
    format!("Errors that the proxies answered themselves{more}:\n{table}")
}

fn ejections(answer: &Requests) -> String {
    let rows = answer.ejections.iter().cloned().map(|ejection| {
        let pod = ejection.pod.unwrap_or_else(|| "all".to_owned());
        [ejection.service, ejection.cluster, pod, ejection.from_cluster, ejection.proxies.to_string()]
    });
    format!(
        "Ejected pods:\n{}",
        output::table(["service", "cluster", "pod", "from cluster", "proxies"], rows)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn hosts_come_with_what_they_lack() {
        let row = json!({"from_cluster": "east", "from_workload": "shop/web", "host": "2001:db8::1", "port": 22, "protocol": "TCP",
            "verdict": "refused", "policy": "EgressPolicy shop/web", "connections": 3, "failures": 0, "sent": 0, "received": 0});
        let answer = json!({"revision": "1.1", "unanswered": [], "rows": [], "more": 0, "omitted": 0,
            "egress": {"rows": [row], "more": 0, "omitted": 7, "unreported": ["west"]}});
        let expected = "\
CLUSTER  CALLER    HOST              PROTOCOL  VERDICT  CONNECTIONS  FAILED  VIA  POLICY
east     shop/web  [2001:db8::1]:22  TCP       refused  3            0       -    EgressPolicy shop/web

7 connections are in no row, because there are too many outside hosts

to see the outside hosts of west, upgrade the agent there";
        assert_eq!(text(&serde_json::from_value(answer).unwrap(), StatGrouping::Host), expected);
    }

    #[test]
    fn a_row_of_an_older_server_has_the_labels_of_its_grouping() {
        let row = json!({"service": "shop/cart", "backend": "shop/v2", "requests": 1200, "failures": 6, "encrypted": true,
            "per_second": 20.0, "success_rate": 0.995, "p50_us": 1800, "p99_us": 2_400_000});
        let answer = json!({"revision": "1.1", "unanswered": [], "rows": [row], "more": 0, "omitted": 0});
        let expected = "SERVICE    ROUTE  BACKEND  SUCCESS  RPS   P50    P99   FAILED  MTLS  REFUSED  CANCELLED  RETRIES\n\
                        shop/cart  -      shop/v2  99.5%    20.0  1.8ms  2.4s  6       yes   0        0          0";
        assert_eq!(text(&serde_json::from_value(answer).unwrap(), StatGrouping::Route), expected);
    }

    #[test]
    fn a_proxy_error_names_a_backend_that_is_another_service() {
        let error = |backend: &str| json!({"service": "shop/cart", "backend": backend, "cause": "timeout", "message": "late", "requests": 1});
        let answer = json!({"revision": "1.1", "unanswered": [], "rows": [], "more": 0, "omitted": 0,
            "proxy_errors": [error("shop/cart"), error("shop/v2")]});
        let table = proxy_errors(&serde_json::from_value(answer).unwrap());
        assert!(table.contains("shop/cart -> shop/v2") && !table.contains("-> shop/cart"), "{table}");
    }

    #[test]
    fn refusals_are_no_success_and_come_with_their_cause() {
        let row = json!({"service": "shop/cart", "requests": 60, "failures": 0, "refused": 60, "encrypted": true,
            "per_second": 1.0, "success_rate": 0, "refused_rate": 1, "p50_us": 0, "p99_us": 0});
        let error = json!({"service": "shop/cart", "cause": "no_route", "message": "no rule", "request": "GET /a", "requests": 60});
        let denied = json!({"service": "shop/cart", "cause": "denied", "message": "no", "requests": 1, "counts_connections": true});
        let ejection =
            json!({"service": "shop/cart", "cluster": "west", "from_cluster": "east", "proxies": 2});
        let answer = json!({"revision": "1.1", "unanswered": [], "rows": [row], "more": 0, "omitted": 0,
            "proxy_errors": [error, denied], "ejections": [ejection]});
        let expected = "\
SERVICE    SUCCESS  RPS  P50  P99  FAILED  MTLS  REFUSED  CANCELLED  RETRIES
shop/cart  -        1.0  -    -    0       yes   60       0          0

Errors that the proxies answered themselves:
SERVICE    FROM CLUSTER  CALLER  COUNT         CAUSE     LATEST
shop/cart  -             -       60 requests   no_route  GET /a: no rule
shop/cart  -             -       1 connection  denied    no

Ejected pods:
SERVICE    CLUSTER  POD  FROM CLUSTER  PROXIES
shop/cart  west     all  east          2";
        assert_eq!(text(&serde_json::from_value(answer).unwrap(), StatGrouping::Service), expected);
    }
}
