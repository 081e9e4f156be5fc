//! Measures head-of-line blocking between streams of one session on a slow, lossy link: small exchanges next to a large
//! transfer or a client that does not read. Compares with one connection per stream.
//!
//! Invariant: each measurement (a turn) opens its own session with its first connection, and ends before the proxies would
//! open the next session. So with sessions on, every stream of a turn starts in one session. An endless transfer migrates to
//! a dedicated connection before counting begins, without loss. The 1 MiB downloads stay in the session.

mod exchange;
mod results;

use super::emulator::{EmulatedLink, LinkParams};
use super::{GATEWAY_PORT, LinkArgs};
use crate::datapath::backend::BenchBackend;
use crate::datapath::sealane::{self, ChainOptions, ChainTopology, SealaneChain, SessionMode};
use crate::datapath::{binary, namespace};
use crate::report::BenchReport;
use anyhow::Result;
use exchange::TurnStats;
use sealane_demo::harness::LocalLab;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The age at which a session through a gateway stops accepting new streams. Once a session is 12 s old, a new stream
/// already opens its successor.
const SESSION_MAX_AGE: Duration = Duration::from_millis(15_500);
/// The limit of a turn's measured time, so that the turn ends before the next session opens.
const MAX_TURN_SECONDS: u64 = 9;
const DEFAULT_REPETITIONS: u16 = 2;

#[derive(Debug, Clone, clap::Args)]
pub(super) struct HeadOfLineArgs {
    /// The round-trip time of the link.
    #[arg(long, value_name = "MILLISECONDS", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=200))]
    round_trip: u64,
    /// The number of packets lost per 10,000, in the cases with loss.
    #[arg(long, value_name = "PACKETS", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=1000))]
    loss: u64,
    /// How the calling proxy reaches the called one. The link is in front of the gateway, or between the two proxies.
    #[arg(long, value_enum, default_value = "gateway")]
    reach: ChainTopology,
    /// The TCP congestion control of every socket. With round trips this long and this much loss, cubic behaves like reno.
    #[arg(long, value_name = "NAME", default_value = "reno")]
    congestion_control: String,
    /// Run only these background loads; all by default. The case without background load always runs.
    #[arg(long, value_enum, value_delimiter = ',')]
    beside: Vec<BackgroundLoad>,
}

fn repetitions(args: &LinkArgs) -> u16 {
    args.repetitions.unwrap_or(DEFAULT_REPETITIONS)
}

fn turn_seconds(args: &LinkArgs) -> u64 {
    args.seconds.min(MAX_TURN_SECONDS)
}

impl HeadOfLineArgs {
    fn round_trip(&self) -> Duration {
        Duration::from_millis(self.round_trip)
    }

    fn wants(&self, beside: BackgroundLoad) -> bool {
        beside == BackgroundLoad::Nothing || self.beside.is_empty() || self.beside.contains(&beside)
    }
}

/// The background load that shares the session with the small exchanges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum BackgroundLoad {
    /// An idle connection.
    Nothing,
    /// An endless download.
    Download,
    /// Downloads of 1 MiB, each on a new connection, with pauses.
    Pieces,
    /// An endless upload.
    Upload,
    /// A client that requests a download but does not read it.
    Unread,
}

const BACKGROUND_LOADS: [BackgroundLoad; 5] = [
    BackgroundLoad::Nothing,
    BackgroundLoad::Download,
    BackgroundLoad::Pieces,
    BackgroundLoad::Upload,
    BackgroundLoad::Unread,
];

/// One case of the link benchmark: packet loss, background load and session mode. Its ordering sorts the result tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkCase {
    /// Lost packets per 10,000.
    loss: u64,
    beside: BackgroundLoad,
    sessions: SessionMode,
}

/// The measurements of each case.
type LinkResults = BTreeMap<LinkCase, TurnStats>;

/// Measures the table. Call this only in the run's own network namespace.
pub(super) async fn run(args: &LinkArgs, report: &mut BenchReport) -> Result<()> {
    namespace::set_congestion_control(&args.head_of_line.congestion_control)?;
    let port = match args.head_of_line.reach {
        ChainTopology::Gateway => GATEWAY_PORT,
        ChainTopology::Direct => 15_008,
    };
    let link_params = LinkParams {
        port,
        round_trip: args.head_of_line.round_trip(),
        bytes_per_second: args.bytes_per_second(),
        seed: 0,
    };
    let link = EmulatedLink::build(link_params)?;
    let mut found = LinkResults::new();
    for number in 0..repetitions(args) {
        for sessions in [SessionMode::Kept, SessionMode::Off] {
            eprintln!("repetition {} of {}, sessions {sessions:?}", number + 1, repetitions(args));
            repeat(args, &link, sessions, &mut found).await?;
        }
    }
    results::add_to(report, args, &found, &link.packet_counts());
    Ok(())
}

async fn repeat(
    args: &LinkArgs,
    link: &EmulatedLink,
    sessions: SessionMode,
    found: &mut LinkResults,
) -> Result<()> {
    link.set_loss(0);
    let lab = LocalLab::new(binary()?, &std::env::temp_dir(), "info")?;
    let proxy = args.proxy()?;
    let options = ChainOptions::through_gateway(Some(&proxy), false, 1);
    let chain =
        SealaneChain::start(&lab, &ChainOptions { topology: args.head_of_line.reach, sessions, ..options })
            .await?;
    let backend = Arc::new(BenchBackend::start(sealane::backend(&lab))?);
    let entry = chain.wait_until_reachable().await?;
    let mut began = Instant::now();
    let span = Duration::from_secs(turn_seconds(args));
    for loss in [0, args.head_of_line.loss] {
        for beside in BACKGROUND_LOADS.into_iter().filter(|beside| args.head_of_line.wants(*beside)) {
            sleep_until(began + SESSION_MAX_AGE).await;
            link.set_loss(loss);
            began = Instant::now();
            let (before, backend) = (chain.sessions().await?, Arc::clone(&backend));
            // The measurement blocks, so it gets its own thread.
            let turn = tokio::task::spawn_blocking(move || exchange::turn(entry, &backend, beside, span));
            let mut stats = turn.await??;
            stats.sessions = chain.sessions().await? - before;
            eprintln!("  {beside:?}, {loss} of 10,000 packets lost: {}", stats.summary());
            found.entry(LinkCase { loss, beside, sessions }).or_default().add(stats);
        }
    }
    Ok(())
}
