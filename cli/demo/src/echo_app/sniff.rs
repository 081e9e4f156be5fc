//! `sealane overhear`: stands before a gateway, and says whether a text can be read in what other clusters send there.

use super::call::resolve;
use crate::harness::Relay;
use crate::harness::relay::Seen;
use anyhow::Result;
use clap::builder::NonEmptyStringValueParser;
use sealane_client::output;
use std::net::SocketAddr;
use std::time::Duration;

/// How often it looks.
const LOOK: Duration = Duration::from_secs(1);

/// Arguments of `sealane overhear`.
#[derive(Debug, clap::Args)]
pub struct OverhearArgs {
    /// Where to listen.
    #[arg(long)]
    pub listen: SocketAddr,
    /// Where every connection is carried to.
    #[arg(long, value_name = "HOST:PORT")]
    pub to: String,
    /// The text that is looked for.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub text: String,
}

/// Carries connections until the process ends, and prints a line when more has passed.
///
/// # Errors
/// When it can not listen, or so much passed that the record is not whole.
pub async fn run(args: OverhearArgs) -> Result<()> {
    let relay = Relay::start(args.listen, resolve(&args.to).await?).await?;
    let mut said = None;
    loop {
        let seen = relay.look_for(args.text.as_bytes())?;
        if said.replace(seen) != Some(seen) {
            output::line(&told(seen))?;
        }
        tokio::time::sleep(LOOK).await;
    }
}

fn told(Seen { connections, bytes, found }: Seen) -> String {
    format!("connections={connections} bytes={bytes} found={found}")
}
