//! The ratios and the table of the load `access`.

use super::ChainKey;
use super::policy::AccessCase::{
    GrpcAuthorizer, HttpAuthorizer, ManyRules, NoPolicy, OneRule, Token, UncheckedToken,
};
use crate::datapath::Contender::{Baseline, EnvoyHttp2, SealaneHttp};
use crate::datapath::Repetition;
use crate::datapath::figure::RepeatedMeasurement;
use crate::datapath::load::LoadResult;
use crate::report::ReportTable;

/// A chain, the one that it is compared with, and the goal for their ratio.
const GOALS: [(ChainKey, ChainKey, f64); 6] = [
    ((SealaneHttp, NoPolicy), (Baseline, NoPolicy), 1.0),
    ((SealaneHttp, ManyRules), (SealaneHttp, OneRule), 1.1),
    ((SealaneHttp, Token), (SealaneHttp, UncheckedToken), 1.1),
    ((SealaneHttp, Token), (EnvoyHttp2, Token), 0.3),
    ((SealaneHttp, GrpcAuthorizer), (EnvoyHttp2, GrpcAuthorizer), 0.5),
    ((SealaneHttp, HttpAuthorizer), (EnvoyHttp2, HttpAuthorizer), 0.5),
];

pub(super) fn label(key: ChainKey) -> String {
    format!("{} with {}", key.0.name(), key.1.name())
}

fn called_cpu(result: &LoadResult) -> f64 {
    result.cost(1.0)[2]
}

fn total_cpu(result: &LoadResult) -> f64 {
    result.cost(1.0).iter().sum()
}

fn median(found: &[Repetition], of: impl Fn(&Repetition) -> Option<f64>) -> Option<RepeatedMeasurement> {
    RepeatedMeasurement::median(&found.iter().filter_map(of).collect::<Vec<_>>())
}

/// One report line for each goal whose two chains ran.
pub(crate) fn ratios(found: &[Repetition]) -> impl Iterator<Item = String> {
    GOALS.into_iter().filter_map(|(ours, other, goal)| {
        let ratio = |cpu: fn(&LoadResult) -> f64| {
            median(found, |one| Some(cpu(one.access.get(&ours)?) / cpu(one.access.get(&other)?)))
        };
        let (total, called, ours, other) = (ratio(total_cpu)?, ratio(called_cpu)?, label(ours), label(other));
        Some(format!(
            "{ours}, CPU per request: x {total} of {other}, and x {called} in the called sidecar (goal: at most {goal})"
        ))
    })
}

/// The figures of each chain, if the load ran.
pub(crate) fn table(found: &[Repetition]) -> Option<ReportTable> {
    let caption = "Closed loop with access policies; CPU in us per request";
    let mut table = ReportTable::new(caption, &["", "requests/s", "in", "all proxies"]);
    for key in found.first()?.access.keys() {
        let mut row = vec![label(*key)];
        for figure in [LoadResult::rate, called_cpu, total_cpu] {
            row.push(median(found, |one| one.access.get(key).map(figure))?.to_string());
        }
        table.rows.push(row);
    }
    (!table.rows.is_empty()).then_some(table)
}
