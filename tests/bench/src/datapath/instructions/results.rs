//! The report of the instruction counts.

use crate::datapath::hop::HOPS;
use crate::report::{BenchReport, ReportTable};

/// The instructions of each of [`HOPS`] in one round.
pub(super) type RoundCounts = [u64; 3];

/// The rounds of one load.
#[derive(Debug)]
pub(super) struct LoadCounts {
    pub(super) name: &'static str,
    pub(super) rounds: Vec<RoundCounts>,
    /// Empty without a baseline.
    pub(super) baseline: Vec<RoundCounts>,
}

pub(super) fn report(loads: &[LoadCounts], requests: u32) -> BenchReport {
    let mut report = BenchReport::new("Instructions");
    let mut table = ReportTable::new("Instructions per request", &[&["load"][..], &HOPS, &["all"]].concat());
    for LoadCounts { name, rounds, baseline } in loads {
        let Some(measured) = per_request(rounds, requests) else { continue };
        let mut headline = format!("{name}: {} instructions", measured[3]);
        table.rows.push(row((*name).to_owned(), &measured));
        if let Some(baseline) = per_request(baseline, requests) {
            let changes = [0, 1, 2, 3]
                .map(|at| format!("{:+.2}%", (measured[at] - baseline[at]) / baseline[at].max(1.0) * 100.0));
            headline += &format!(", {} against the baseline", changes[3]);
            table.rows.push(row(format!("{name}, baseline"), &baseline));
            table.rows.push(row(format!("{name}, change"), &changes));
        }
        report.ratios.push(headline);
    }
    report.tables.push(table);
    report
}

/// The minimum of each hop, because timers and session renewals only add to a round, and their sum. `None` without a round.
fn per_request(rounds: &[RoundCounts], requests: u32) -> Option<[f64; 4]> {
    let minimum = |hop: usize| {
        rounds.iter().map(|round| round[hop]).min().map(|count| (count as f64 / f64::from(requests)).round())
    };
    let (out, gateway, inbound) = (minimum(0)?, minimum(1)?, minimum(2)?);
    Some([out, gateway, inbound, out + gateway + inbound])
}

fn row(label: String, cells: &[impl ToString]) -> Vec<String> {
    [label].into_iter().chain(cells.iter().map(ToString::to_string)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_of_each_hop_is_compared_with_the_baseline() {
        let rounds = vec![[5300, 1500, 4400], [9000, 1000, 4400], [5400, 1500, 3900]];
        let compared = LoadCounts { name: "GET", rounds, baseline: vec![[5000, 1000, 4000]] };
        let alone = LoadCounts { name: "PUT", rounds: vec![[1000, 2000, 3000]], baseline: Vec::new() };
        let report = report(&[compared, alone], 10);
        assert_eq!(
            report.ratios,
            ["GET: 1020 instructions, +2.00% against the baseline", "PUT: 600 instructions"]
        );
        assert_eq!(
            report.tables[0].rows,
            [
                ["GET", "530", "100", "390", "1020"],
                ["GET, baseline", "500", "100", "400", "1000"],
                ["GET, change", "+6.00%", "+0.00%", "-2.50%", "+2.00%"],
                ["PUT", "100", "200", "300", "600"],
            ]
        );
    }
}
