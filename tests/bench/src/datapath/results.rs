//! Formats the repetitions as ratios, tables and notes: each value is the median with minimum and maximum. Quantiles cover
//! the responses of all repetitions together.

use super::figure::RepeatedMeasurement;
use super::hop::{BenchRoute, HOPS, KernelUsage};
use super::load::LoadResult;
use super::{
    Contender, DatapathArgs, HopMemory, LoadKind, PEERS, Repetition, access, rules, services, slow_pod,
    telemetry,
};
use crate::quantile::LatencySamples;
use crate::report::{BenchReport, ReportTable};
use sealane_tests::third_party::envoy;

const CONTENDERS: [Contender; 10] = [
    Contender::Direct,
    Contender::Envoy,
    Contender::EnvoyHttp1,
    Contender::EnvoyHttp2,
    Contender::Haproxy,
    Contender::HaproxySafe,
    Contender::Baseline,
    Contender::Sealane,
    Contender::SealaneHttp,
    Contender::SealaneHttpRule,
];
/// The bytes in one "MB" in the reports.
const MEGABYTE: f64 = 1e6;
const MEBIBYTE: f64 = 1024.0 * 1024.0;

/// The route from the client to the backend on loopback addresses.
const LOOPBACK: BenchRoute = BenchRoute { name: "", hops: &HOPS, passthrough_hop: Some(1) };

/// Builds the report of a loopback run.
pub(crate) fn report(
    args: &DatapathArgs,
    found: &[Repetition],
    haproxy: &str,
    network: String,
) -> BenchReport {
    let mut report = BenchReport::new("Data path: sidecar, gateway, sidecar");
    add(&mut report, &LOOPBACK, args, found);
    report.ratios = goals(found);
    report.ratios.extend([slow_pod::goal(found), services::goal(found)].into_iter().flatten());
    report.ratios.extend(sizes(found));
    report.tables.extend(slow_pod::table(found, args.rate));
    report.tables.extend(Some(memory(found, args.idle)).filter(|table| !table.rows.is_empty()));
    report.tables.extend(services::table(found));
    report.ratios.extend(rules::ratios(found).chain(telemetry::ratios(found)).chain(access::ratios(found)));
    report.tables.extend(access::table(found));
    report.notes = notes(args, haproxy, network);
    report
        .notes
        .extend(args.baseline.iter().map(|program| format!("The baseline is {}.", program.display())));
    report
}

/// Adds the result tables of one measured client-to-backend route to the report.
pub(crate) fn add(report: &mut BenchReport, route: &BenchRoute, args: &DatapathArgs, found: &[Repetition]) {
    let named = |text: String| format!("{}{text}", route.name);
    let requests = format!("Closed loop, {} clients, 1 KiB answers; CPU in us per request", args.clients);
    let paced = format!("The same open loop of {}/s; CPU in us per request", args.rate);
    let connects = "New connections, each with one request, 16 at a time; CPU in us per connection";
    let posts = "New connections, each with one POST, 16 at a time; CPU in us per connection";
    let grpc = format!(
        "Closed loop, {} unary gRPC calls at a time, 1 KiB each way; CPU in us per call",
        args.clients
    );
    let tables = [
        ratios(route, found, Contender::SealaneHttp),
        ratios(route, found, Contender::Sealane),
        ratios(route, found, Contender::SealaneHttpRule),
        costs(route, found, LoadKind::Requests, &requests),
        latencies(found, args.rate),
        costs(route, found, LoadKind::Paced, &paced),
        costs(route, found, LoadKind::Upload, "One stream, client to backend; CPU in us per MB"),
        costs(route, found, LoadKind::Download, "One stream, backend to client; CPU in us per MB"),
        costs(route, found, LoadKind::Connects, connects),
        costs(route, found, LoadKind::Posts, posts),
        costs(route, found, LoadKind::Grpc, &grpc),
        cpu_breakdown(found),
    ];
    let tables = tables.into_iter().filter(|table| !table.rows.is_empty());
    report.tables.extend(tables.map(|table| ReportTable { caption: named(table.caption), ..table }));
}

fn notes(args: &DatapathArgs, haproxy: &str, network: String) -> Vec<String> {
    vec![
        network,
        format!(
            "{} with tcp_proxy or http_connection_manager in its sidecars, and {haproxy} with mode http and http-reuse \
             always or safe. Worker threads: {} in each proxy. No gateway decrypts. All: TLS 1.3, P-256 \
             certificates, AES-128-GCM, no resumption.",
            envoy::name(),
            args.workers
        ),
        format!(
            "Median of {} repetitions [smallest - largest], {} s a load, four times that of the open loop, whose \
             quantiles are of all its answers; targets in turns, new processes in each. \
             Client and backend are one thread each of the benchmark and share the cores with the proxies: rates are \
             those of the whole machine, CPU is that of each process.",
            args.repetitions, args.seconds
        ),
    ]
}

/// Extracts one value from each repetition's result for a load and a proxy under test.
fn values(
    found: &[Repetition],
    load: LoadKind,
    contender: Contender,
    of: impl Fn(&LoadResult) -> Option<f64>,
) -> Vec<f64> {
    found.iter().filter_map(|r| r.loads.get(&(load, contender)).and_then(&of)).collect()
}

/// Sealane's value divided by another product's value from the same repetition.
fn ratio_to_peer(
    found: &[Repetition],
    load: LoadKind,
    [ours, peer]: [Contender; 2],
    of: impl Fn(&LoadResult) -> Option<f64>,
) -> Option<String> {
    let (ours, peer) = (values(found, load, ours, &of), values(found, load, peer, &of));
    let pairs: Vec<f64> =
        ours.iter().zip(&peer).filter(|(_, peer)| **peer > 0.0).map(|(o, p)| o / p).collect();
    spread(&pairs)
}

/// A metric on which the products are compared.
#[derive(Debug, Clone, Copy, PartialEq)]
enum ComparedMetric {
    /// The CPU time of all hops.
    Cost(LoadKind),
    /// The CPU time of the gateway, which passes TLS through without decrypting.
    PassthroughCost(LoadKind),
    Rate(LoadKind),
    /// The latency that a proxy chain adds to a direct connection, at this quantile, under the open-loop load.
    Added(f64),
}

const MEASURES: [(ComparedMetric, &str); 14] = [
    (ComparedMetric::Rate(LoadKind::Connects), "new connections a second"),
    (ComparedMetric::Cost(LoadKind::Connects), "CPU per new connection"),
    (ComparedMetric::Rate(LoadKind::Posts), "new connections a second, with POSTs"),
    (ComparedMetric::Cost(LoadKind::Posts), "CPU per new connection, with POSTs"),
    (ComparedMetric::Rate(LoadKind::Requests), "requests a second"),
    (ComparedMetric::Cost(LoadKind::Requests), "CPU per request, closed loop"),
    (ComparedMetric::Cost(LoadKind::Paced), "CPU per request, open loop"),
    (ComparedMetric::Cost(LoadKind::Grpc), "CPU per unary gRPC call"),
    (ComparedMetric::Added(0.5), "added p50, open loop"),
    (ComparedMetric::Added(0.99), "added p99, open loop"),
    (ComparedMetric::Cost(LoadKind::Upload), "CPU per MB, all hops, client to backend"),
    (ComparedMetric::Cost(LoadKind::Download), "CPU per MB, all hops, backend to client"),
    (ComparedMetric::PassthroughCost(LoadKind::Upload), "CPU per MB, gateway, client to backend"),
    (ComparedMetric::PassthroughCost(LoadKind::Download), "CPU per MB, gateway, backend to client"),
];

/// The performance goals for HTTP on loopback.
const HTTP_GOALS: [(ComparedMetric, Contender, &str); 8] = [
    (ComparedMetric::Cost(LoadKind::Requests), Contender::Haproxy, "at most 0.30"),
    (ComparedMetric::Cost(LoadKind::Requests), Contender::EnvoyHttp1, "at most 0.25"),
    (ComparedMetric::Cost(LoadKind::Paced), Contender::Haproxy, "at most 0.9"),
    (ComparedMetric::Added(0.5), Contender::Haproxy, "at most 0.9"),
    (ComparedMetric::Added(0.99), Contender::Haproxy, "at most 0.9"),
    (ComparedMetric::Rate(LoadKind::Connects), Contender::Haproxy, "at least 1.2"),
    (ComparedMetric::Rate(LoadKind::Posts), Contender::HaproxySafe, "at least 1.1"),
    (ComparedMetric::Cost(LoadKind::Grpc), Contender::EnvoyHttp2, "at most 0.30"),
];

/// The performance goals for opaque TCP on loopback.
const GOALS: [(ComparedMetric, Contender, &str); 10] = [
    (ComparedMetric::Rate(LoadKind::Connects), Contender::EnvoyHttp1, "at least 2"),
    (ComparedMetric::Rate(LoadKind::Connects), Contender::Haproxy, "at least 1"),
    (ComparedMetric::Cost(LoadKind::Requests), Contender::EnvoyHttp1, "at most 0.20"),
    (ComparedMetric::Cost(LoadKind::Requests), Contender::Haproxy, "at most 0.56"),
    (ComparedMetric::Added(0.5), Contender::Haproxy, "at most 1"),
    (ComparedMetric::Added(0.99), Contender::Haproxy, "at most 1"),
    (ComparedMetric::Cost(LoadKind::Upload), Contender::Envoy, "at most 0.5"),
    (ComparedMetric::Cost(LoadKind::Download), Contender::Envoy, "at most 0.5"),
    (ComparedMetric::PassthroughCost(LoadKind::Upload), Contender::Envoy, "at most 0.25"),
    (ComparedMetric::PassthroughCost(LoadKind::Download), Contender::Envoy, "at most 0.25"),
];

/// Sealane's result as a multiple of another product's result.
fn ratio(
    route: &BenchRoute,
    found: &[Repetition],
    measure: ComparedMetric,
    pair: [Contender; 2],
) -> Option<String> {
    match measure {
        ComparedMetric::Cost(load) => ratio_to_peer(found, load, pair, total_cpu),
        ComparedMetric::PassthroughCost(load) => {
            ratio_to_peer(found, load, pair, |done| done.cost(1.0).get(route.passthrough_hop?).copied())
        }
        ComparedMetric::Rate(load) => ratio_to_peer(found, load, pair, |done| Some(done.rate())),
        ComparedMetric::Added(share) => {
            let (ours, theirs) = (added(found, pair[0], share)?, added(found, pair[1], share)?);
            Some(ours.combine(&theirs, |ours, theirs| ours / theirs).to_string())
        }
    }
}

/// Formats the ratios that have a performance goal.
fn goals(found: &[Repetition]) -> Vec<String> {
    let line = |ours: Contender, (measure, peer, goal): (ComparedMetric, Contender, &str)| {
        let (_, what) = MEASURES.iter().find(|(name, _)| *name == measure)?;
        Some(format!(
            "{}, {what}: x {} of {} (goal: {goal})",
            ours.name(),
            ratio(&LOOPBACK, found, measure, [ours, peer])?,
            peer.name()
        ))
    };
    let http = HTTP_GOALS.into_iter().filter_map(|goal| line(Contender::SealaneHttp, goal));
    let baseline = MEASURES.map(|(measure, _)| {
        let goal = if matches!(measure, ComparedMetric::Rate(_)) { "at least 1" } else { "at most 1" };
        (measure, Contender::Baseline, goal)
    });
    http.chain(baseline.into_iter().chain(GOALS).filter_map(|goal| line(Contender::Sealane, goal))).collect()
}

/// A table of all ratios, with a column for each measured product.
fn ratios(route: &BenchRoute, found: &[Repetition], ours: Contender) -> ReportTable {
    let is_measured =
        |peer: &Contender| found.iter().any(|r| r.loads.keys().any(|(_, contender)| contender == peer));
    let peers: Vec<Contender> = PEERS.into_iter().chain([Contender::Baseline]).filter(is_measured).collect();
    let columns: Vec<&str> = std::iter::once("").chain(peers.iter().map(|peer| peer.name())).collect();
    let mut table = ReportTable::new(&format!("{}, as a multiple of", ours.name()), &columns);
    for (measure, what) in MEASURES {
        let cells: Vec<_> = peers.iter().map(|peer| ratio(route, found, measure, [ours, *peer])).collect();
        if cells.iter().any(Option::is_some) {
            let cells = cells.into_iter().map(|cell| cell.map_or_else(dash, |x| format!("x {x}")));
            table.rows.push(std::iter::once(what.to_owned()).chain(cells).collect());
        }
    }
    table
}

/// Formats the report lines on the resident memory of freshly started sidecars.
fn sizes(found: &[Repetition]) -> Vec<String> {
    let line = |contender: Contender| {
        let mib = |of: fn(&HopMemory) -> Option<&u64>| {
            let bytes = found.iter().filter_map(|r| of(r.memory.get(&contender)?));
            spread(&bytes.map(|bytes| *bytes as f64 / MEBIBYTE).collect::<Vec<_>>())
        };
        let (resident, own) = (mib(|memory| memory.fresh.first())?, mib(|memory| memory.own.first())?);
        Some(format!(
            "{}, a fresh sidecar: {resident} MiB resident (goal: at most 12), of which {own} MiB are not shared",
            contender.name()
        ))
    };
    [Contender::SealaneHttp, Contender::Sealane].into_iter().filter_map(line).collect()
}

/// The CPU time of all hops per request, connection or byte.
fn total_cpu(done: &LoadResult) -> Option<f64> {
    (!done.cpu_time.is_empty()).then(|| done.cost(1.0).iter().sum())
}

fn costs(route: &BenchRoute, found: &[Repetition], load: LoadKind, caption: &str) -> ReportTable {
    let (what, unit) = match load {
        LoadKind::Requests
        | LoadKind::Paced
        | LoadKind::SlowPod
        | LoadKind::Rules
        | LoadKind::Telemetry
        | LoadKind::Access
        | LoadKind::Services => ("requests/s", 1.0),
        LoadKind::Grpc => ("calls/s", 1.0),
        LoadKind::Upload | LoadKind::Download => ("Gbit/s", MEGABYTE),
        LoadKind::Connects | LoadKind::Posts => ("connections/s", 1.0),
    };
    let columns = [&["", what, "of direct"][..], route.hops, &["all proxies"]].concat();
    let mut table = ReportTable::new(caption, &columns);
    // For bulk transfers, convert bytes per second to Gbit/s.
    let scale = if unit > 1.0 { 8.0 / 1e9 } else { 1.0 };
    let direct = values(found, load, Contender::Direct, |done| Some(done.rate()));
    for contender in CONTENDERS {
        let rates = values(found, load, contender, |done| Some(done.rate()));
        let Some(rate) = spread(&rates.iter().map(|r| r * scale).collect::<Vec<_>>()) else { continue };
        let share: Vec<f64> = rates.iter().zip(&direct).map(|(rate, direct)| rate / direct).collect();
        let mut row =
            vec![contender.name().to_owned(), rate, spread(&share).map_or_else(dash, |x| format!("x {x}"))];
        for at in 0..route.hops.len() {
            row.push(
                spread(&values(found, load, contender, |d| d.cost(unit).get(at).copied()))
                    .unwrap_or_else(dash),
            );
        }
        row.push(
            spread(&values(found, load, contender, |d| total_cpu(d).map(|x| x * unit))).unwrap_or_else(dash),
        );
        table.rows.push(row);
    }
    table
}

/// A table of the user time, system time and context switches of all hops.
fn cpu_breakdown(found: &[Repetition]) -> ReportTable {
    const ROWS: [(LoadKind, &str, f64); 7] = [
        (LoadKind::Requests, "request, closed loop", 1.0),
        (LoadKind::Paced, "request, open loop", 1.0),
        (LoadKind::Upload, "MB, client to backend", MEGABYTE),
        (LoadKind::Download, "MB, backend to client", MEGABYTE),
        (LoadKind::Connects, "new connection", 1.0),
        (LoadKind::Posts, "new connection, with POST", 1.0),
        (LoadKind::Grpc, "gRPC call", 1.0),
    ];
    let counters: [fn(KernelUsage) -> f64; 4] = [
        |usage| usage.user_time.as_secs_f64() * 1e6,
        |usage| usage.system_time.as_secs_f64() * 1e6,
        |usage| usage.voluntary_switches as f64,
        |usage| usage.involuntary_switches as f64,
    ];
    let columns = ["per", "", "user us", "system us", "voluntary switches", "involuntary switches"];
    let mut table = ReportTable::new("CPU time and context switches of all proxies", &columns);
    for (load, per, unit) in ROWS {
        for contender in CONTENDERS.into_iter().filter(|contender| *contender != Contender::Direct) {
            let cells = counters.iter().map(|counter| {
                let per_unit =
                    |done: &LoadResult| Some(counter(done.kernel_usage) * unit / done.count as f64);
                spread(&values(found, load, contender, per_unit))
            });
            let labels = [per, contender.name()].map(|label| Some(label.to_owned()));
            table.rows.extend(labels.into_iter().chain(cells).collect::<Option<Vec<_>>>());
        }
    }
    table
}

/// A latency quantile of the open loop, in microseconds. One slow moment of the machine decides a single repetition's p99,
/// so the overall value pools all responses.
fn latency_quantile(found: &[Repetition], contender: Contender, share: f64) -> Option<RepeatedMeasurement> {
    let micros = |latency: &LatencySamples| latency.quantile(share).map(|d| d.as_secs_f64() * 1e6);
    let mut together = LatencySamples::default();
    let paced = found.iter().filter_map(|r| r.loads.get(&(LoadKind::Paced, contender)));
    paced.for_each(|done| together.extend(done.latency.clone()));
    let each = values(found, LoadKind::Paced, contender, |done| micros(&done.latency));
    Some(RepeatedMeasurement { overall: micros(&together)?, each })
}

/// The added latency at a quantile, compared with the direct connection.
fn added(found: &[Repetition], contender: Contender, share: f64) -> Option<RepeatedMeasurement> {
    Some(
        latency_quantile(found, contender, share)?
            .combine(&latency_quantile(found, Contender::Direct, share)?, |there, direct| there - direct),
    )
}

fn latencies(found: &[Repetition], rate: u32) -> ReportTable {
    let caption = format!(
        "Open loop, {rate}/s on 32 connections, counted from when each was due; in us, of all repetitions together"
    );
    let mut table = ReportTable::new(&caption, &["", "p50", "p99", "added p50", "added p99"]);
    for contender in CONTENDERS {
        let at = |share| latency_quantile(found, contender, share);
        let added = |share| added(found, contender, share);
        let cells = [at(0.5), at(0.99), added(0.5), added(0.99)];
        if cells[0].is_some() {
            let cells =
                cells.iter().map(|cell| cell.as_ref().map_or_else(dash, RepeatedMeasurement::to_string));
            table.rows.push(std::iter::once(contender.name().to_owned()).chain(cells).collect());
        }
    }
    table
}

fn memory(found: &[Repetition], connections: usize) -> ReportTable {
    let caption = format!(
        "Resident memory: MiB after the first request; KiB more for each of {connections} idle connections"
    );
    let fresh = HOPS.map(|hop| format!("{hop} MiB"));
    let each = HOPS.map(|hop| format!("{hop} KiB each"));
    let columns: Vec<&str> =
        std::iter::once("").chain(fresh.iter().chain(&each).map(String::as_str)).collect();
    let mut table = ReportTable::new(&caption, &columns);
    for contender in CONTENDERS {
        let of = |value: &dyn Fn(u64, u64) -> f64, at: usize| -> Option<String> {
            let seen = found.iter().filter_map(|r| r.memory.get(&contender));
            let values: Vec<f64> =
                seen.filter_map(|m| Some(value(*m.fresh.get(at)?, *m.idle.get(at)?))).collect();
            spread(&values)
        };
        let fresh = |fresh: u64, _| fresh as f64 / MEBIBYTE;
        let each = |fresh: u64, idle: u64| (idle as f64 - fresh as f64) / 1024.0 / connections.max(1) as f64;
        let cells: Option<Vec<String>> =
            (0..3).map(|at| of(&fresh, at)).chain((0..3).map(|at| of(&each, at))).collect();
        if let Some(cells) = cells {
            table.rows.push(std::iter::once(contender.name().to_owned()).chain(cells).collect());
        }
    }
    table
}

fn dash() -> String {
    "-".to_owned()
}

/// Formats the median with minimum and maximum. Returns `None` without values.
fn spread(values: &[f64]) -> Option<String> {
    RepeatedMeasurement::median(values).map(|figure| figure.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn ratios_are_of_the_same_repetition() {
        let done = |milliseconds: [u64; 3]| LoadResult {
            count: 1000,
            span: Duration::from_secs(1),
            cpu_time: milliseconds.map(Duration::from_millis).into(),
            ..LoadResult::default()
        };
        let repetition = |ours, peer| Repetition {
            loads: [
                ((LoadKind::Requests, Contender::Sealane), done(ours)),
                ((LoadKind::Requests, Contender::Envoy), done(peer)),
            ]
            .into(),
            ..Repetition::default()
        };
        let found = [repetition([10, 10, 10], [20, 20, 20]), repetition([30, 30, 30], [30, 30, 30])];
        assert_eq!(
            ratio_to_peer(&found, LoadKind::Requests, [Contender::Sealane, Contender::Envoy], total_cpu)
                .as_deref(),
            Some("0.75 [0.50 - 1.00]")
        );
        let table = costs(&LOOPBACK, &found, LoadKind::Requests, "");
        assert_eq!(
            table.rows[1][3..7],
            ["20.0 [10.0 - 30.0]", "20.0 [10.0 - 30.0]", "20.0 [10.0 - 30.0]", "60.0 [30.0 - 90.0]"]
        );
    }

    #[test]
    fn baseline_ratio_and_cpu_breakdown_are_reported() {
        let done = |user_ms: u64| LoadResult {
            count: 1000,
            span: Duration::from_secs(1),
            cpu_time: vec![Duration::from_millis(user_ms + 30)],
            kernel_usage: KernelUsage {
                user_time: Duration::from_millis(user_ms),
                system_time: Duration::from_millis(30),
                voluntary_switches: 2000,
                involuntary_switches: 500,
            },
            ..LoadResult::default()
        };
        let loads = [
            ((LoadKind::Paced, Contender::Sealane), done(10)),
            ((LoadKind::Paced, Contender::Baseline), done(20)),
        ];
        let found = [Repetition { loads: loads.into(), ..Repetition::default() }];
        assert_eq!(
            goals(&found),
            ["Sealane, CPU per request, open loop: x 0.80 of baseline (goal: at most 1)"]
        );
        assert_eq!(
            cpu_breakdown(&found).rows[1],
            ["request, open loop", "Sealane", "10.0", "30.0", "2.00", "0.50"]
        );
    }

    #[test]
    fn each_route_reports_its_name_and_hops() {
        let done = |used: &[u64]| LoadResult {
            count: 1_000_000,
            span: Duration::from_secs(1),
            cpu_time: used.iter().copied().map(Duration::from_millis).collect(),
            ..LoadResult::default()
        };
        let loads = [
            ((LoadKind::Upload, Contender::Sealane), done(&[1, 3])),
            ((LoadKind::Upload, Contender::Envoy), done(&[4, 4])),
        ];
        let found = [Repetition { loads: loads.into(), ..Repetition::default() }];
        let route = BenchRoute { name: "Bare: ", hops: &["here", "there"], passthrough_hop: None };
        assert_eq!(ratios(&route, &found, Contender::Sealane).columns, ["", "Envoy TCP"]);
        assert_eq!(
            ratios(&route, &found, Contender::Sealane).rows,
            [["CPU per MB, all hops, client to backend", "x 0.50"]]
        );
        let gateway =
            "Sealane, CPU per MB, gateway, client to backend: x 0.75 of Envoy TCP (goal: at most 0.25)";
        assert_eq!(goals(&found)[1], gateway);
        let table = costs(&route, &found, LoadKind::Upload, "");
        assert_eq!(table.columns, ["", "Gbit/s", "of direct", "here", "there", "all proxies"]);
        assert_eq!(table.rows[1][3..], ["1000", "3000", "4000"]);
    }

    #[test]
    fn quantile_pools_all_repetitions_and_shows_their_range() {
        let repetition = |contender: Contender, late: u64, of: u64| {
            let latency = (0..of).map(|n| Duration::from_micros(if n < late { 1000 } else { 100 })).collect();
            ((LoadKind::Paced, contender), LoadResult { latency, ..LoadResult::default() })
        };
        // The first repetition has 2 late responses in 100, and the second none in 200. So the first repetition's p99 is
        // high, but the p99 of all responses together is not.
        let found = [(2, 100), (0, 200)].map(|(late, of)| Repetition {
            loads: [repetition(Contender::Direct, 0, of), repetition(Contender::Sealane, late, of)].into(),
            ..Repetition::default()
        });
        let rows = latencies(&found, 1000).rows;
        assert_eq!(
            rows[0][1..],
            ["100 [100 - 100]", "100 [100 - 100]", "0.00 [0.00 - 0.00]", "0.00 [0.00 - 0.00]"]
        );
        assert_eq!(
            rows[1][1..],
            ["100 [100 - 100]", "100 [100 - 1000]", "0.00 [0.00 - 0.00]", "0.00 [0.00 - 900]"]
        );
    }
}
