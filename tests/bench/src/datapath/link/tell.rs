//! Reports the link benchmark's latencies, in round trips.

use super::road::Fate;
use super::{Args, BESIDE, Beside, Case, Found, Heard, namespace};
use crate::datapath::sealane::{Reach, Sessions};
use crate::quantile::Samples;
use crate::report::{Report, Table};

/// Selects the samples of persistent or of new connections.
type Kind = fn(&Heard) -> &Samples;
const KEPT: Kind = |heard| &heard.kept;
const NEW: Kind = |heard| &heard.new;

/// Builds the report.
pub(super) fn report(args: &Args, found: &Found, fate: &Fate) -> Report {
    let mut report = Report::new("Streams of one session over a slow link");
    let cases = [0, args.loss].into_iter().flat_map(|loss| BESIDE.map(|beside| (loss, beside)));
    report.ratios = cases.filter_map(|(loss, beside)| ratio(args, found, loss, beside)).collect();
    report.tables = vec![table(args, found)];
    report.notes = notes(args, fate);
    report
}

/// A case's p99 minus the median without background load and loss, in round trips.
fn added(args: &Args, found: &Found, case: Case, kind: Kind) -> Option<f64> {
    let quiet = found.get(&Case { loss: 0, beside: Beside::Nothing, ..case })?;
    let (slow, usual) = (kind(found.get(&case)?).quantile(0.99)?, kind(quiet).quantile(0.5)?);
    Some((slow.as_secs_f64() - usual.as_secs_f64()) / args.round_trip().as_secs_f64())
}

fn ratio(args: &Args, found: &Found, loss: u64, beside: Beside) -> Option<String> {
    let worse = |sessions| {
        let case = Case { loss, beside, sessions };
        Some(added(args, found, case, KEPT)?.max(added(args, found, case, NEW)?))
    };
    let (shared, own) = (worse(Sessions::Kept)?, worse(Sessions::Off)?);
    let goal = if loss == 0 { 1 } else { 2 };
    let (beside, loss) = (name(beside), percent(loss));
    Some(format!(
        "{shared:.2} round trips are added (p99) beside {beside}, with {loss} % loss (goal: at most {goal}). On connections of \
         their own: {own:.2}"
    ))
}

fn table(args: &Args, found: &Found) -> Table {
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
    let mut table = Table::new(caption, &columns);
    for (case, heard) in found {
        let sessions = match case.sessions {
            Sessions::Kept => "kept",
            Sessions::Off => "off",
        };
        let mut row = vec![format!("{} %", percent(case.loss)), name(case.beside).into(), sessions.into()];
        for kind in [KEPT, NEW] {
            let added =
                added(args, found, *case, kind).map_or_else(|| "-".into(), |trips| format!("{trips:.2}"));
            row.extend([kind(heard).millis(0.5), kind(heard).millis(0.99), added]);
        }
        row.extend([format!("{:.1}", heard.megabytes()), heard.sessions.to_string()]);
        table.rows.push(row);
    }
    table
}

fn notes(args: &Args, fate: &Fate) -> Vec<String> {
    let place = match args.reach {
        Reach::Gateway => "before the called cluster's gateway",
        Reach::Direct => "between the two sidecars",
    };
    let shared = match args.reach {
        Reach::Gateway => "With sessions kept, one session begins in each turn",
        Reach::Direct => "With sessions kept, all turns of a repetition share one session",
    };
    vec![
        format!(
            "The link is {place}: {} ms round trip, {} Mbit/s in each direction, a queue for one round trip. It carried {} \
             packets, lost {}, and turned away {} that found the queue full.",
            args.round_trip, args.bandwidth, fate.carried, fate.lost, fate.turned_away
        ),
        format!("Congestion control of every socket: {}.", namespace::congestion_control()),
        format!(
            "Added is the p99 minus the median of the same exchanges beside nothing and without loss. {} repetitions, {} s a \
             turn.",
            args.repetitions, args.seconds
        ),
        format!("{shared}. More mean that not everything went by the same one."),
    ]
}

fn name(beside: Beside) -> &'static str {
    match beside {
        Beside::Nothing => "nothing",
        Beside::Download => "a download",
        Beside::Pieces => "downloads of 1 MiB",
        Beside::Upload => "an upload",
        Beside::Unread => "a client that does not read",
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
        args: Args,
    }

    #[test]
    fn what_is_added_is_told_in_round_trips_above_a_quiet_session() {
        let args = Line::parse_from(["link"]).args;
        let heard = |ms: u64| {
            let samples: Samples = [Duration::from_millis(ms)].into_iter().collect();
            Heard { kept: samples.clone(), new: samples, ..Heard::default() }
        };
        let mut found = Found::new();
        for (sessions, quiet, loaded) in [(Sessions::Kept, 50, 125), (Sessions::Off, 150, 175)] {
            found.insert(Case { loss: 0, beside: Beside::Nothing, sessions }, heard(quiet));
            found.insert(Case { loss: 10, beside: Beside::Upload, sessions }, heard(loaded));
        }
        let expected = "1.50 round trips are added (p99) beside an upload, with 0.1 % loss (goal: at most 2). On connections \
                        of their own: 0.50";
        assert_eq!(ratio(&args, &found, 10, Beside::Upload).as_deref(), Some(expected));
        assert_eq!(ratio(&args, &found, 0, Beside::Upload), None);
    }
}
