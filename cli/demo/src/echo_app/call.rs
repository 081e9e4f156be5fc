//! `sealane call`: calls the demo's application from a pod whose image has no other program than this one.

use super::Greeting;
use crate::harness::http::{self, marker};
use crate::harness::{Tally, Traffic};
use anyhow::{Context, Result, ensure};
use sealane_client::output;
use std::net::SocketAddr;
use std::time::Duration;

/// How long one call may take.
const PATIENCE: Duration = Duration::from_secs(5);

/// Arguments of `sealane call`.
#[derive(Debug, clap::Args)]
pub struct CallArgs {
    /// Whom to call.
    #[arg(value_name = "HOST:PORT")]
    pub target: String,
    /// A text that goes with the request, and has to come back [default: a random one].
    #[arg(long)]
    pub marker: Option<String>,
    /// Call again and again for so many seconds, and count the answers.
    #[arg(long, conflicts_with = "marker")]
    pub seconds: Option<u64>,
    /// Print the answer to a GET of this path, whoever gives it.
    #[arg(long, conflicts_with_all = ["marker", "seconds"])]
    pub path: Option<String>,
}

/// Calls, and prints who answered.
///
/// # Errors
/// When nobody answers, or not as asked.
pub async fn run(args: CallArgs) -> Result<()> {
    let address = resolve(&args.target).await?;
    if let Some(path) = &args.path {
        let answer = http::get(address, path).await?;
        let text = String::from_utf8_lossy(&answer.body);
        ensure!(answer.status == 200, "the answer was {}: {}", answer.status, text.trim_end());
        return output::line(&text);
    }
    if let Some(seconds) = args.seconds {
        let traffic = Traffic::start(address);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        return output::line(&count(&traffic.stop().await));
    }
    let marker = args.marker.map_or_else(marker, Ok)?;
    let greeting: Greeting = http::ask(address, &marker, PATIENCE).await?.json()?;
    ensure!(greeting.marker.as_ref() == Some(&marker), "{} gave another marker back", greeting.name);
    output::line(&greeting.name)
}

/// The first address of a `HOST:PORT`.
pub(super) async fn resolve(target: &str) -> Result<SocketAddr> {
    let found = tokio::net::lookup_host(target).await;
    let mut found = found.with_context(|| format!("cannot find the address of {target}"))?;
    found.next().with_context(|| format!("{target} has no address"))
}

/// A line for each application that answered, and one for the failures, with the reason of the first.
fn count(tally: &Tally) -> String {
    let answers = tally.answers.iter().map(|(name, count)| format!("{name} {count}\n"));
    let why = tally.failures.first().map(|why| format!(": {why}")).unwrap_or_default();
    answers.chain([format!("failed {}{why}", tally.failed)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_counted_by_who_gave_them() {
        let mut tally = Tally {
            answers: [("east/cart".to_owned(), 3), ("west/cart".to_owned(), 1)].into(),
            ..Tally::default()
        };
        assert_eq!(count(&tally), "east/cart 3\nwest/cart 1\nfailed 0");
        (tally.failed, tally.failures) = (2, vec!["no answer".to_owned(), "another reason".to_owned()]);
        assert_eq!(count(&tally), "east/cart 3\nwest/cart 1\nfailed 2: no answer");
    }
}
