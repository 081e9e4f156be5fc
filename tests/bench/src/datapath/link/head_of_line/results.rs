//! Reports the link benchmark's latencies, in round trips.

use super::{
    BACKGROUND_LOADS, BackgroundLoad, LinkArgs, LinkCase, LinkResults, TurnStats, namespace, repetitions,
    turn_seconds,
};
use crate::datapath::link::emulator::PacketCounts;
use crate::datapath::sealane::{ChainTopology, SessionMode};
use crate::quantile::LatencySamples;
use crate::report::{BenchReport, ReportTable};

/// A function that selects the latency samples of either the persistent or the new connections.
type LatencySelector = fn(&TurnStats) -> &LatencySamples;
const PERSISTENT: LatencySelector = |stats| &stats.persistent;
const NEW: LatencySelector = |stats| &stats.new;

/// Adds the table, its ratios and its notes to the report.
pub(super) fn add_to(report: &mut BenchReport, args: &LinkArgs, found: &LinkResults, counts: &PacketCounts) {
    let cases = [0, args.head_of_line.loss]
        .into_iter()
        .flat_map(|loss| BACKGROUND_LOADS.map(|beside| (loss, beside)));
    report.ratios.extend(cases.filter_map(|(loss, beside)| ratio(args, found, loss, beside)));
    report.tables.push(table(args, found));
    report.notes.extend(notes(args, counts));
}

/// The latency that a benchmark case adds, in round trips: its p99 minus the median of the same case without background load
/// and packet loss.
fn added(args: &LinkArgs, found: &LinkResults, case: LinkCase, kind: LatencySelector) -> Option<f64> {
    let quiet = found.get(&LinkCase { loss: 0, beside: BackgroundLoad::Nothing, ..case })?;
    let (slow, usual) = (kind(found.get(&case)?).quantile(0.99)?, kind(quiet).quantile(0.5)?);
    Some((slow.as_secs_f64() - usual.as_secs_f64()) / args.head_of_line.round_trip().as_secs_f64())
}

fn ratio(args: &LinkArgs, found: &LinkResults, loss: u64, beside: BackgroundLoad) -> Option<String> {
    let worse = |sessions| {
        let case = LinkCase { loss, beside, sessions };
        Some(added(args, found, case, PERSISTENT)?.max(added(args, found, case, NEW)?))
    };
    let (shared, own) = (worse(SessionMode::Kept)?, worse(SessionMode::Off)?);
    let goal = if loss == 0 { 1 } else { 2 };
    let (beside, loss) = (name(beside), percent(loss));
    Some(format!(
        "{shared:.2} round trips are added (p99) beside {beside}, with {loss} % loss (goal: at most {goal}). On connections of \
         their own: {own:.2}"
    ))
}

fn table(args: &LinkArgs, found: &LinkResults) -> ReportTable {
    let columns = [
        "loss",
        "beside",
        "sessions",
        "kept p50",
        "kept p99",
        "kept added",
        "new p50",
        "new p99",
        "new added",
        "MB/s beside",
        "sessions begun",
    ];
    let caption = "Exchanges on kept and on new connections, in ms; what the p99 adds, in round trips:";
    let mut table = ReportTable::new(caption, &columns);
    for (case, stats) in found {
        let sessions = match case.sessions {
            SessionMode::Kept => "kept",
            SessionMode::Off => "off",
        };
        let mut row = vec![format!("{} %", percent(case.loss)), name(case.beside).into(), sessions.into()];
        for kind in [PERSISTENT, NEW] {
            let added =
                added(args, found, *case, kind).map_or_else(|| "-".into(), |trips| format!("{trips:.2}"));
            row.extend([kind(stats).millis(0.5), kind(stats).millis(0.99), added]);
        }
        row.extend([format!("{:.1}", stats.megabytes()), stats.sessions.to_string()]);
        table.rows.push(row);
    }
    table
}

fn notes(args: &LinkArgs, counts: &PacketCounts) -> Vec<String> {
    let location = match args.head_of_line.reach {
        ChainTopology::Gateway => "before the called cluster's gateway",
        ChainTopology::Direct => "between the two sidecars",
    };
    let shared = match args.head_of_line.reach {
        ChainTopology::Gateway => "With sessions kept, one session begins in each turn",
        ChainTopology::Direct => "With sessions kept, all turns of a repetition share one session",
    };
    vec![
        format!(
            "Head-of-line: the link is {location}: {} ms round trip, {} Mbit/s in each direction, a queue for one round trip. It carried {} \
             packets, lost {}, and turned away {} that found the queue full.",
            args.head_of_line.round_trip, args.bandwidth, counts.carried, counts.lost, counts.queue_drops
        ),
        format!("Congestion control of every socket in that table: {}.", namespace::congestion_control()),
        format!(
            "Added is the p99 minus the median of the same exchanges beside nothing and without loss. {} repetitions, {} s a \
             turn.",
            repetitions(args),
            turn_seconds(args)
        ),
        format!("{shared}. More mean that not everything went by the same one."),
    ]
}

fn name(beside: BackgroundLoad) -> &'static str {
    match beside {
        BackgroundLoad::Nothing => "nothing",
        BackgroundLoad::Download => "a download",
        BackgroundLoad::Pieces => "downloads of 1 MiB",
        BackgroundLoad::Upload => "an upload",
        BackgroundLoad::Unread => "a client that does not read",
    }
}

/// Converts a loss per 10,000 packets to percent.
fn percent(loss: u64) -> f64 {
    loss as f64 / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use std::time::Duration;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: LinkArgs,
    }

    #[test]
    fn added_latency_is_in_round_trips_above_an_idle_session() {
        let args = Line::parse_from(["link"]).args;
        let stats = |ms: u64| {
            let samples: LatencySamples = [Duration::from_millis(ms)].into_iter().collect();
            TurnStats { persistent: samples.clone(), new: samples, ..TurnStats::default() }
        };
        let mut found = LinkResults::new();
        for (sessions, quiet, loaded) in [(SessionMode::Kept, 50, 125), (SessionMode::Off, 150, 175)] {
            found.insert(LinkCase { loss: 0, beside: BackgroundLoad::Nothing, sessions }, stats(quiet));
            found.insert(LinkCase { loss: 10, beside: BackgroundLoad::Upload, sessions }, stats(loaded));
        }
        let expected = "1.50 round trips are added (p99) beside an upload, with 0.1 % loss (goal: at most 2). On connections \
                        of their own: 0.50";
        assert_eq!(ratio(&args, &found, 10, BackgroundLoad::Upload).as_deref(), Some(expected));
        assert_eq!(ratio(&args, &found, 0, BackgroundLoad::Upload), None);
    }
}
