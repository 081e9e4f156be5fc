//! `sealane stat`: the golden metrics of the last minute.

use super::watch::WatchArgs;
use anyhow::Result;
use sealane_api::requests::{RequestLabels, RequestRow, Requests};
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, OutputFormat, or_dash};
use sealane_client::rest::StatusClient;
use sealane_core::name::{ClusterName, Namespace, ServiceKey};
use sealane_core::text::one_line;

/// The examples of `sealane stat`.
pub const HELP: &str = "\
Examples:
  sealane stat                          every service
  sealane stat -n shop --watch
  sealane stat shop/cart --by route     a canary beside its primary
  sealane stat shop/cart --by caller
  sealane stat --by cluster -o json | jq .rows

The figures cover the last minute, and lag by up to 15 seconds. A request fails if it gets a status of 500 or more, a gRPC \
status that means a server error, or no response.";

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
}

/// Arguments of `sealane stat`.
#[derive(Debug, Clone, clap::Args)]
pub struct StatArgs {
    /// Only this service [default: all].
    #[arg(value_name = "NAMESPACE/NAME")]
    pub service: Option<ServiceKey>,
    /// What a row is.
    #[arg(long, value_enum, default_value_t = StatGrouping::Service)]
    pub by: StatGrouping,
    /// Only requests from or to this namespace.
    #[arg(short, long)]
    pub namespace: Option<Namespace>,
    /// Only requests from or to this cluster.
    #[arg(long)]
    pub cluster: Option<ClusterName>,
    /// The watch options.
    #[command(flatten)]
    pub watch: WatchArgs,
}

/// Prints the rows.
///
/// # Errors
/// Fails if no server responds, or there is no such cluster.
pub async fn run(client: &StatusClient, args: &StatArgs, format: OutputFormat) -> Result<()> {
    let filters = [
        args.service.as_ref().map(|service| format!("&service={service}")),
        args.namespace.as_ref().map(|namespace| format!("&namespace={namespace}")),
        args.cluster.as_ref().map(|cluster| format!("&cluster={cluster}")),
    ];
    let (by, filters) =
        (format!("{:?}", args.by).to_lowercase(), String::from_iter(filters.into_iter().flatten()));
    let answer: Requests =
        client.get(&format!("requests?by={by}{filters}")).await.map_err(explain_old_server)?;
    output::print(format, &answer, |answer| text(answer, args.by))
}

/// A server that lacks a route of the API is too old for the command.
pub(super) fn explain_old_server(error: anyhow::Error) -> anyhow::Error {
    match error.downcast_ref() {
        Some(CommandFailure::NotFound(message)) if message.starts_with("path not found") => {
            CommandFailure::Refused("the servers are too old for this command: upgrade them".to_owned())
                .into()
        }
        _ => error,
    }
}

/// Formats microseconds.
pub(super) fn latency(us: u64) -> String {
    match us as f64 / 1_000.0 {
        ms @ ..10.0 => format!("{ms:.1}ms"),
        ms @ ..1_000.0 => format!("{ms:.0}ms"),
        ms => format!("{:.1}s", ms / 1_000.0),
    }
}

fn text(answer: &Requests, by: StatGrouping) -> String {
    let rows = || answer.rows.iter();
    let mut text = match by {
        _ if answer.rows.is_empty() => {
            "no requests in the last minute. Only HTTP and gRPC requests that cross a sidecar or a gateway are counted".to_owned()
        }
        StatGrouping::Service => output::table::<7>(header(&["service"]), rows().map(|row| cells(row, |l| vec![&l.service]))),
        StatGrouping::Route => output::table::<9>(
            header(&["service", "route", "backend"]),
            rows().map(|row| cells(row, |l| vec![&l.service, &l.route, &l.backend])),
        ),
        StatGrouping::Caller => output::table::<9>(
            header(&["service", "from cluster", "caller"]),
            rows().map(|row| cells(row, |l| vec![&l.service, &l.from_cluster, &l.from_workload])),
        ),
        StatGrouping::Cluster => output::table::<8>(
            header(&["from cluster", "to cluster"]),
            rows().map(|row| cells(row, |l| vec![&l.from_cluster, &l.to_cluster])),
        ),
    };
    if answer.more > 0 {
        text.push_str(&format!(
            "\n\n{} more rows are not shown: filter by namespace or cluster",
            answer.more
        ));
    }
    if answer.omitted > 0 {
        text.push_str(&format!(
            "\n\n{} requests are in no row, because there are too many edges",
            answer.omitted
        ));
    }
    if !answer.unanswered.is_empty() {
        text.push_str(
            "\n\nsome clusters may be missing, because a server did not respond: see `sealane status`",
        );
    }
    text
}

fn header<const N: usize>(labels: &[&'static str]) -> [&'static str; N] {
    let mut all = labels.iter().copied().chain(["success", "rps", "p50", "p99", "failed", "mtls"]);
    std::array::from_fn(|_| all.next().unwrap_or_default())
}

fn cells<const N: usize>(
    row: &RequestRow,
    labels: impl Fn(&RequestLabels) -> Vec<&Option<String>>,
) -> [String; N] {
    let (stats, mtls) = (&row.stats, if row.encrypted { "yes" } else { "no" });
    let figures = [stats.success_text(), stats.rate_text(), latency(stats.p50_us), latency(stats.p99_us)];
    let labels = labels(&row.labels).into_iter().map(|label| one_line(or_dash(label.as_ref())));
    let mut all = labels.chain(figures).chain([row.failures.to_string(), mtls.to_owned()]);
    std::array::from_fn(|_| all.next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_row_has_the_labels_of_its_grouping() {
        let row = json!({"service": "shop/cart", "backend": "shop/v2", "requests": 1200, "failures": 6, "encrypted": true,
            "per_second": 20.0, "success_rate": 0.995, "p50_us": 1800, "p99_us": 2_400_000});
        let answer = json!({"revision": "1.1", "unanswered": [], "rows": [row], "more": 0, "omitted": 0});
        let expected = "SERVICE    ROUTE  BACKEND  SUCCESS  RPS   P50    P99   FAILED  MTLS\n\
                        shop/cart  -      shop/v2  99.5%    20.0  1.8ms  2.4s  6       yes";
        assert_eq!(text(&serde_json::from_value(answer).unwrap(), StatGrouping::Route), expected);
    }
}
