//! `sealane overhear`: a relay in front of a gateway that reports whether a text is readable in the traffic from other
//! clusters.

use super::call::resolve;
use crate::harness::RecordingRelay;
use crate::harness::relay::RelayObservation;
use anyhow::Result;
use clap::builder::NonEmptyStringValueParser;
use sealane_client::output;
use std::net::SocketAddr;
use std::time::Duration;

/// How often the relay searches its recorded traffic for the given text.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `sealane overhear`.
#[derive(Debug, clap::Args)]
pub struct OverhearArgs {
    /// The address to listen on.
    #[arg(long)]
    pub listen: SocketAddr,
    /// The address to forward every connection to.
    #[arg(long, value_name = "HOST:PORT")]
    pub to: String,
    /// The text to search for.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub text: String,
}

/// Relays connections until the process ends, and prints a line whenever more traffic has passed.
///
/// # Errors
/// Fails if it cannot listen, or the traffic exceeds the recording buffer.
pub async fn run(args: OverhearArgs) -> Result<()> {
    let relay = RecordingRelay::start(args.listen, resolve(&args.to).await?).await?;
    let mut last_printed = None;
    loop {
        let seen = relay.search(args.text.as_bytes())?;
        if last_printed.replace(seen) != Some(seen) {
            output::line(&format_observation(seen))?;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn format_observation(RelayObservation { connections, bytes, found }: RelayObservation) -> String {
    format!("connections={connections} bytes={bytes} found={found}")
}
