//! Counts the bulk transfers that migrate out of a session between two gateways. A transfer that stays costs more CPU.

use crate::datapath::load::block_on_local;
use crate::datapath::{Contender, LoadKind, Repetition};
use crate::report::ReportTable;
use anyhow::Result;
use sealane_demo::harness::inspect;
use sealane_tests::clusters::Pod;
use std::net::{Ipv4Addr, SocketAddr};

const GATEWAY_ADMIN_PORT: u16 = 15_100;

/// The migration attempts that the called cluster's gateways have terminated.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MigrationCounts {
    accepted: u64,
    /// The attempts that reached a gateway which does not have the stream.
    rejected: u64,
}

impl MigrationCounts {
    /// Reads and sums the counters of these gateways.
    pub(super) fn read(gateways: &[Pod]) -> Result<Self> {
        let admin = SocketAddr::from((Ipv4Addr::LOCALHOST, GATEWAY_ADMIN_PORT));
        let mut total = Self::default();
        for gateway in gateways {
            let network = gateway.network()?;
            let metric = |name: &str, label: (&str, &str)| {
                network.within(|| block_on_local(inspect::metric(admin, name, &[label])))
            };
            total.accepted += metric("sealane_proxy_session_streams_moved_total", ("direction", "inbound"))?;
            total.rejected += metric("sealane_proxy_turned_away_total", ("reason", "not_continued"))?;
        }
        Ok(total)
    }
}

/// A table with a row for each repetition. `counts` has the counters before the first repetition, and after each.
pub(super) fn table(found: &[Repetition], counts: &[MigrationCounts]) -> ReportTable {
    let caption = "Sealane between gateways: stream migrations of all loads, and CPU in us per MB";
    let mut table = ReportTable::new(caption, &["repetition", "accepted", "rejected", "upload", "download"]);
    for (number, (repetition, counts)) in (1..).zip(found.iter().zip(counts.windows(2))) {
        let cost = |load| match repetition.loads.get(&(load, Contender::Sealane)) {
            Some(result) => format!("{:.0}", result.cost(1e6).iter().sum::<f64>()),
            None => "-".to_owned(),
        };
        table.rows.push(vec![
            format!("{number}"),
            counts[1].accepted.saturating_sub(counts[0].accepted).to_string(),
            counts[1].rejected.saturating_sub(counts[0].rejected).to_string(),
            cost(LoadKind::Upload),
            cost(LoadKind::Download),
        ]);
    }
    table
}
