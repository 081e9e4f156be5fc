//! Tells an exporter's agent which callers of other clusters its routes miss.

use crate::context::ServerContext;
use futures::stream::{self, BoxStream, StreamExt};
use sealane_core::diagnostics::route_coverage::{ImporterCoverage, importer_coverage, services_with_routes};
use sealane_core::identity::ClusterId;
use sealane_proto::convert::field::to_list;
use sealane_proto::summary::v1::ImporterCoverageList;
use std::time::Duration;

const COVERAGE_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Yields the coverage of a cluster's routes whenever it differs from the last one, which begins empty. Never ends.
pub(super) fn changes(
    serving: ServerContext,
    exporter: ClusterId,
) -> BoxStream<'static, ImporterCoverageList> {
    let next = move |(serving, sent): (ServerContext, Vec<ImporterCoverage>)| async move {
        loop {
            tokio::time::sleep(COVERAGE_POLL_INTERVAL).await;
            let coverage = current(&serving, exporter).await;
            if coverage != sent {
                return Some((ImporterCoverageList { services: to_list(&coverage) }, (serving, coverage)));
            }
        }
    };
    stream::unfold((serving, Vec::new()), next).boxed()
}

async fn current(serving: &ServerContext, exporter: ClusterId) -> Vec<ImporterCoverage> {
    // Most clusters send no routes, and so cause no collection of summaries.
    if services_with_routes(&serving.replica.state().1.state, exporter).next().is_none() {
        return Vec::new();
    }
    let collected = serving.summaries.collect().await;
    let summary_of = |id| Some(&*collected.clusters.get(&id)?.summary.as_ref()?.0);
    importer_coverage(&serving.replica.state().1.state, exporter, summary_of)
}
