//! Aggregates the timed runs (slices) of a store benchmark: medians with ranges, and ratios between stores within each
//! repetition.

use super::EntryServer;
use super::load::SliceResult;
use crate::report::ReportTable;
use std::collections::HashMap;

/// The minimum number of clients at which the throughput and p99 goals apply.
const MIN_GOAL_CLIENTS: usize = 64;
/// Sealane's goals as multiples of the figures of etcd with TLS: minimum throughput and maximum p99.
const GOAL_RATE: f64 = 2.0;
const GOAL_P99: f64 = 1.0;

/// One case of the store benchmark: the server that clients connect to, the number of clients, and the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct StoreCase {
    pub(crate) via: EntryServer,
    pub(crate) clients: usize,
    /// The store's index in the list of compared stores. Sealane's is 0.
    pub(crate) store: usize,
}

/// The results of all timed runs (slices) of the store benchmark, by case.
#[derive(Debug)]
pub(crate) struct StoreResults {
    stores: Vec<&'static str>,
    slices: HashMap<StoreCase, Vec<SliceResult>>,
}

impl StoreResults {
    /// Creates empty benchmark results for the named stores. The first must be Sealane.
    pub(crate) fn new(stores: Vec<&'static str>) -> Self {
        StoreResults { stores, slices: HashMap::new() }
    }

    /// Adds the result of one timed run (a slice) to its benchmark case.
    pub(crate) fn put(&mut self, cell: StoreCase, slice: SliceResult) {
        self.slices.entry(cell).or_default().push(slice);
    }

    fn of(&self, cell: StoreCase) -> &[SliceResult] {
        self.slices.get(&cell).map_or(&[], Vec::as_slice)
    }

    /// Sealane's value divided by that of the compared `store`, for each repetition.
    fn ratios(
        &self,
        via: EntryServer,
        clients: usize,
        store: usize,
        of: fn(&SliceResult) -> f64,
    ) -> Vec<f64> {
        let [ours, theirs] = [0, store].map(|store| self.of(StoreCase { via, clients, store }));
        ours.iter().zip(theirs).map(|(o, t)| of(o) / of(t)).collect()
    }

    /// One summary line per compared store, for the client counts where the goals apply.
    pub(crate) fn verdicts(&self, clients: &[usize]) -> Vec<String> {
        let many = clients.iter().filter(|clients| **clients >= MIN_GOAL_CLIENTS);
        let cells: Vec<(EntryServer, usize)> =
            many.flat_map(|c| [(EntryServer::Leader, *c), (EntryServer::Follower, *c)]).collect();
        let peers = self.stores.iter().enumerate().skip(1);
        peers.filter_map(|(store, name)| self.verdict(&cells, store, name)).collect()
    }

    /// A summary line with the smallest and largest ratio of Sealane to `store` over these cases. The goal applies only to
    /// the first compared store.
    fn verdict(&self, cells: &[(EntryServer, usize)], store: usize, name: &str) -> Option<String> {
        let range = |of: fn(&SliceResult) -> f64| -> Option<[f64; 2]> {
            let all = cells.iter().map(|(via, clients)| median(&mut self.ratios(*via, *clients, store, of)));
            let mut all = all.collect::<Option<Vec<f64>>>()?;
            all.sort_by(f64::total_cmp);
            Some([*all.first()?, *all.last()?])
        };
        let ([least, max], [best, worst]) = (range(SliceResult::rate)?, range(|s| millis(s, 0.99))?);
        let [low, high] = range(|s| s.per_thousand(s.server_cpu))?;
        let goal = match (store, least >= GOAL_RATE && worst <= GOAL_P99) {
            (1, true) => format!(" (goal: at least x {GOAL_RATE}, p99 at most x {GOAL_P99}: met)"),
            (1, false) => format!(" (goal: at least x {GOAL_RATE}, p99 at most x {GOAL_P99}: missed)"),
            _ => String::new(),
        };
        Some(format!(
            "From {MIN_GOAL_CLIENTS} clients on x {least:.2} to x {max:.2} the commands/s of {name}, x {best:.2} to x {worst:.2} its \
             p99, x {low:.2} to x {high:.2} its server CPU{goal}"
        ))
    }

    /// The results table for all stores.
    pub(crate) fn table(&self, via: EntryServer, clients: &[usize]) -> ReportTable {
        let columns = [
            "clients",
            "store",
            "commands/s",
            "p50 ms",
            "p99 ms",
            "server CPU s per 1,000",
            "client CPU s per 1,000",
        ];
        let mut table = ReportTable::new(&format!("All clients at {}", via.name()), &columns);
        for &clients in clients {
            for (store, name) in self.stores.iter().enumerate() {
                let slices = self.of(StoreCase { via, clients, store });
                let all = |of: fn(&SliceResult) -> f64, digits| {
                    spread(slices.iter().map(of).collect(), digits).unwrap_or_else(|| "-".to_owned())
                };
                table.rows.push(vec![
                    clients.to_string(),
                    (*name).to_owned(),
                    all(SliceResult::rate, 0),
                    all(|s| millis(s, 0.5), 2),
                    all(|s| millis(s, 0.99), 2),
                    all(|s| s.per_thousand(s.server_cpu), 3),
                    all(|s| s.per_thousand(s.client_cpu), 3),
                ]);
            }
        }
        table
    }
}

fn millis(slice: &SliceResult, share: f64) -> f64 {
    slice.latencies.quantile(share).map_or(f64::NAN, |d| d.as_secs_f64() * 1000.0)
}

/// Sorts the values and returns their median, or `None` if empty.
fn median(values: &mut [f64]) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let below = values.len().checked_sub(1)? / 2;
    Some((values[below] + values[values.len() / 2]) / 2.0)
}

/// Formats the median of the values, and their range if there is more than one.
fn spread(mut values: Vec<f64>, digits: usize) -> Option<String> {
    let median = median(&mut values)?;
    let (least, max) = (values.first()?, values.last()?);
    match values.len() {
        1 => Some(format!("{median:.digits$}")),
        _ => Some(format!("{median:.digits$} [{least:.digits$}-{max:.digits$}]")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn slice(commands: u64, each: u64) -> SliceResult {
        let server_cpu = Duration::from_millis(commands);
        let latencies = (0..commands).map(|_| Duration::from_millis(each)).collect();
        SliceResult { latencies, elapsed: Duration::from_secs(1), server_cpu, client_cpu: server_cpu / 2 }
    }

    /// Sample results: three repetitions of both stores, at the leader and at a follower.
    fn cells(clients: usize, turns: [(u64, u64); 3]) -> StoreResults {
        let mut cells = StoreResults::new(vec!["ours", "theirs"]);
        for (via, (ours, theirs)) in
            [EntryServer::Leader, EntryServer::Follower].iter().flat_map(|v| turns.map(|t| (*v, t)))
        {
            cells.put(StoreCase { via, clients, store: 0 }, slice(ours, 2));
            cells.put(StoreCase { via, clients, store: 1 }, slice(theirs, 4));
        }
        cells
    }

    #[test]
    fn ratios_are_of_the_same_turn() {
        let found = cells(64, [(200, 100), (900, 300), (300, 300)]);
        let line = "From 64 clients on x 2.00 to x 2.00 the commands/s of theirs, x 0.50 to x 0.50 its p99, x 1.00 to x 1.00 \
                    its server CPU (goal: at least x 2, p99 at most x 1: met)";
        assert_eq!(found.verdicts(&[1, 64]), [line]);
        let row =
            ["64", "ours", "300 [200-900]", "2.00 [2.00-2.00]", "2.00 [2.00-2.00]", "1.000 [1.000-1.000]"];
        assert_eq!(found.table(EntryServer::Leader, &[64]).rows[0][..6], row);
    }

    #[test]
    fn goal_applies_only_with_many_clients() {
        assert!(cells(64, [(199, 100); 3]).verdicts(&[64])[0].ends_with(": missed)"));
        assert!(cells(1, [(200, 100); 3]).verdicts(&[1]).is_empty());
    }

    #[test]
    fn a_median_of_an_even_number_lies_between() {
        assert_eq!(spread(vec![4.0, 1.0, 2.0, 3.0], 1).unwrap(), "2.5 [1.0-4.0]");
        assert_eq!(spread(vec![], 1), None);
    }
}
