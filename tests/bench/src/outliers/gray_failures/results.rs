//! Turns the values of each gray failure into rows of the table.

use super::measures::goals;
use crate::outliers::{NOT_MEASURED, note_errors};
use crate::report::{BenchReport, ReportTable};
use anyhow::Result;
use sealane_lab::fixtures::gray_failures::GrayFailure;
use sealane_tests::third_party::envoy;

/// Adds the results. Each product has the values of each scenario, in the order of `scenarios`.
pub(super) fn add_to(
    report: &mut BenchReport,
    scenarios: &[GrayFailure],
    of_sealane: &[Result<Vec<f64>>],
    of_envoy: &[Result<Vec<f64>>],
) {
    let caption = "Gray failures. Times count from the start of the fault.";
    let mut table = ReportTable::new(caption, &["scenario", "measure", "goal", "Sealane", &envoy::name()]);
    let mut met = [0; 2];
    for (&scenario, (own, other)) in scenarios.iter().zip(of_sealane.iter().zip(of_envoy)) {
        note_errors(report, scenario.name(), [own, other]);
        for (index, (measure, goal)) in goals(scenario).into_iter().enumerate() {
            let mut row = vec![scenario.name().into(), measure.into(), goal.to_string()];
            for (values, met) in [own, other].into_iter().zip(&mut met) {
                let value = values.as_ref().ok().and_then(|values| values.get(index).copied());
                *met += usize::from(value.is_some_and(|value| goal.is_met(value)));
                row.push(value.map_or(NOT_MEASURED.into(), |value| {
                    format!("{value:.1} {}{}", goal.unit(), if goal.is_met(value) { "" } else { " (missed)" })
                }));
            }
            table.rows.push(row);
        }
    }
    let ([own, other], all) = (met, table.rows.len());
    report.ratios.push(format!("In gray failures, Sealane meets {own} of {all} goals, and Envoy {other}"));
    report.tables.push(table);
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[test]
    fn a_row_that_fails_leaves_the_others() {
        let mut report = BenchReport::new("test");
        let scenarios = [GrayFailure::RetryChain, GrayFailure::SlowCluster];
        add_to(
            &mut report,
            &scenarios,
            &[Ok(vec![1.5]), Err(anyhow!("no response"))],
            &[Ok(vec![27.0]), Ok(vec![90.0])],
        );
        let cells: Vec<_> = report.tables[0].rows.iter().map(|row| row[2..].join(", ")).collect();
        assert_eq!(
            cells,
            ["at most 3 times, 1.5 times, 27.0 times (missed)", "at least 90 %, error, 90.0 %"]
        );
        assert_eq!(report.notes, ["The row \"slow-cluster\" was not measured for Sealane: no response"]);
        assert_eq!(report.ratios, ["In gray failures, Sealane meets 1 of 2 goals, and Envoy 1"]);
    }
}
