//! `sealane call`: calls the demo's application from a pod whose image has no other program than this one.

use super::Greeting;
use crate::harness::http::{self, marker};
use crate::harness::{RequestTally, TrafficGenerator};
use anyhow::{Context, Result, ensure};
use sealane_client::output;
use std::net::SocketAddr;
use std::time::Duration;

/// The timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `sealane call`.
#[derive(Debug, clap::Args)]
pub struct CallArgs {
    /// The address to call.
    #[arg(value_name = "HOST:PORT")]
    pub target: String,
    /// A text to send with the request, which the response must echo [default: a random one].
    #[arg(long)]
    pub marker: Option<String>,
    /// Call repeatedly for this many seconds, and count the responses.
    #[arg(long, conflicts_with = "marker")]
    pub seconds: Option<u64>,
    /// Print the response to a GET of this path, from any HTTP server.
    #[arg(long, conflicts_with_all = ["marker", "seconds"])]
    pub path: Option<String>,
}

/// Calls the application, and prints the name in its response.
///
/// # Errors
/// Fails if there is no response, or a wrong one.
pub async fn run(args: CallArgs) -> Result<()> {
    let address = resolve(&args.target).await?;
    if let Some(path) = &args.path {
        let answer = http::get(address, path).await?;
        let text = String::from_utf8_lossy(&answer.body);
        ensure!(answer.status == 200, "the response status was {}: {}", answer.status, text.trim_end());
        return output::line(&text);
    }
    if let Some(seconds) = args.seconds {
        let traffic = TrafficGenerator::start(address);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        return output::line(&format_tally(&traffic.stop().await));
    }
    let marker = args.marker.map_or_else(marker, Ok)?;
    let greeting: Greeting = http::get_with_marker(address, &marker, CALL_TIMEOUT).await?.json()?;
    ensure!(greeting.marker.as_ref() == Some(&marker), "{} returned a different marker", greeting.name);
    output::line(&greeting.name)
}

/// Resolves a `HOST:PORT` to its first address.
pub(super) async fn resolve(target: &str) -> Result<SocketAddr> {
    let found = sealane_runtime::dns::resolve_authority(target).await;
    let found = found.with_context(|| format!("cannot resolve {target}"))?;
    found.first().copied().with_context(|| format!("{target} has no address"))
}

/// Formats the tally: one line per application that responded, and one with the failure count and the first error.
fn format_tally(tally: &RequestTally) -> String {
    let answers = tally.answers.iter().map(|(name, count)| format!("{name} {count}\n"));
    let why = tally.failures.first().map(|why| format!(": {why}")).unwrap_or_default();
    answers.chain([format!("failed {}{why}", tally.failed)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_counted_by_application() {
        let mut tally = RequestTally {
            answers: [("east/cart".to_owned(), 3), ("west/cart".to_owned(), 1)].into(),
            ..RequestTally::default()
        };
        assert_eq!(format_tally(&tally), "east/cart 3\nwest/cart 1\nfailed 0");
        (tally.failed, tally.failures) = (2, vec!["no answer".to_owned(), "another reason".to_owned()]);
        assert_eq!(format_tally(&tally), "east/cart 3\nwest/cart 1\nfailed 2: no answer");
    }
}
