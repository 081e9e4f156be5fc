//! Formats the growth benchmark's tables.

use super::{GrowthArgs, GrowthMeasurement, REPETITIONS};
use crate::report::{BenchReport, ReportTable};
use std::time::Duration;

const MIB: f64 = 1024.0 * 1024.0;

pub(super) fn report(args: &GrowthArgs, all: &[GrowthMeasurement]) -> BenchReport {
    let mut report = BenchReport::new("What a cluster costs, by the number of services that it exports");
    if let (Some(few), Some(many)) = (all.first(), all.last()) {
        let agents = |m: &GrowthMeasurement| millis(m.cpu[0] + m.cpu[1]);
        report.ratios.push(format!(
            "One change costs both agents together {} ms of processor time with {} services, and {} ms with {}",
            agents(few),
            few.services,
            agents(many),
            many.services
        ));
    }
    report.tables = vec![starts(all), changes(all), commands(all)];
    report.notes.push(format!(
        "{} servers; west exports the services, each described by one file of three objects, and east imports them all. \
         {} changes, one after another, each when everything is at rest.",
        args.servers, args.changes
    ));
    report.notes.push(
        "Processor time of a change: less what was used in an equally long rest just before; the kernel counts it in steps \
         of 10 ms. Memory is all that is resident, after the changes."
            .to_owned(),
    );
    report.notes.push(format!("Each command ran {REPETITIONS} times, with its own start and TLS handshake."));
    report
}

fn starts(all: &[GrowthMeasurement]) -> ReportTable {
    let columns = [
        "services",
        "exporting agent ready (s)",
        "all imports written (s)",
        "importing agent ready again (s)",
        "exporting agent (MiB)",
        "importing agent (MiB)",
        "largest server (MiB)",
    ];
    let mut table = ReportTable::new("Start, from the start of each agent, and memory:", &columns);
    for m in all {
        let times = [m.started, m.imported, m.resumed].map(|time| format!("{:.2}", time.as_secs_f64()));
        let memory = m.resident.map(|bytes| format!("{:.1}", bytes as f64 / MIB));
        table.rows.push([m.services.to_string()].into_iter().chain(times).chain(memory).collect());
    }
    table
}

fn changes(all: &[GrowthMeasurement]) -> ReportTable {
    let columns = [
        "services",
        "CPU exporting agent (ms)",
        "CPU importing agent (ms)",
        "CPU all servers (ms)",
        "until it is written p50 (ms)",
        "max (ms)",
    ];
    let mut table = ReportTable::new("One change of one service:", &columns);
    for m in all {
        let row = [m.services.to_string()].into_iter().chain(m.cpu.map(millis));
        table.rows.push(row.chain([0.5, 1.0].map(|share| m.change.millis(share))).collect());
    }
    table
}

fn commands(all: &[GrowthMeasurement]) -> ReportTable {
    let sizes = all.iter().map(|m| format!("{} services (ms)", m.services));
    let columns: Vec<String> = std::iter::once("command".to_owned()).chain(sizes).collect();
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    let mut table = ReportTable::new("Each command, p50:", &columns);
    for (at, (line, _)) in all.first().into_iter().flat_map(|m| &m.commands).enumerate() {
        let times = all.iter().map(|m| m.commands[at].1.millis(0.5));
        table.rows.push(std::iter::once(format!("sealane {line}")).chain(times).collect());
    }
    table
}

fn millis(time: Duration) -> String {
    format!("{:.1}", time.as_secs_f64() * 1000.0)
}
