//! `sealane cluster drain` and `sealane cluster undrain`.

pub(super) mod preview;
mod progress;

use super::confirmation;
use super::token::parse_positive_duration;
use crate::k8s::hub::ServerAccess;
use anyhow::{Result, ensure};
use sealane_api::drain_effects::{DrainProgress, SupposedDrain};
use sealane_api::{Clusters, WhatIf};
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, OutputFormat, print_progress};
use sealane_client::rest::StatusClient;
use sealane_core::model::drain::DrainSpec;
use sealane_core::name::ClusterName;
use sealane_core::time::{humanize_seconds, parse_duration};
use sealane_proto::Wire;
use sealane_proto::federation::v1::{DrainClusterRequest, UndrainClusterRequest};
use sealane_trust::clock;
use serde::Serialize;
use std::time::Duration;

/// The examples of `sealane cluster drain`.
pub const HELP: &str = "\
Examples:
  sealane cluster drain west --dry-run   show what would move and what would stay
  sealane cluster drain west --wait --reason upgrade   move all calls, and wait until they have moved
  sealane cluster drain west --keep 10% --for 2h   leave a tenth of its calls, for two hours
  sealane cluster drain west --gateways --close-after 5m --wait --timeout 10m   also move outside clients and connection pools

A new drain replaces all settings of the previous one. `sealane cluster undrain` ends it.

Exit codes: 3 there is no such cluster; 4 the servers refuse the drain; 7 --wait timed out, or --dry-run found callers that \
would be refused. After a timeout, the drain stays in force.";

/// The examples of `sealane cluster undrain`.
pub const UNDRAIN_HELP: &str = "\
Example:
  sealane cluster undrain west

To return the calls in steps, first run `sealane cluster drain west --keep 50%`.";

/// Arguments of `sealane cluster drain`.
#[derive(Debug, Clone, clap::Args)]
pub struct DrainArgs {
    /// The cluster to drain.
    pub name: ClusterName,
    /// The share of the cluster's usual traffic that stays.
    #[arg(long, value_name = "PERCENT", default_value = "0%", value_parser = parse_percent)]
    pub keep: u8,
    /// End the drain after this time [default: never].
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_positive_duration)]
    pub duration: Option<Duration>,
    /// Why the cluster is drained. `sealane status` and `sealane history` show it.
    #[arg(long, value_name = "TEXT", value_parser = parse_reason)]
    pub reason: Option<String>,
    /// Make the cluster's Gateways fail their health check, so that DNS moves outside clients. They keep serving.
    #[arg(long)]
    pub gateways: bool,
    /// After this time, close the open connections of the services that move [default: never].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub close_after: Option<Duration>,
    /// Wait until only the requests and connections that stay are left.
    #[arg(long)]
    pub wait: bool,
    /// How long to wait.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = parse_positive_duration, requires = "wait")]
    pub timeout: Duration,
    /// Do not wait for the callers in this cluster. For several clusters, separate them by commas or repeat the option.
    #[arg(long, value_name = "CLUSTER", value_delimiter = ',', requires = "wait")]
    pub ignore_cluster: Vec<ClusterName>,
    /// Show the preview, and change nothing.
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Skip the confirmation prompt, which appears if the command runs in a terminal.
    #[arg(long)]
    pub yes: bool,
}

/// Parses a share such as `10%`.
pub(super) fn parse_percent(text: &str) -> Result<u8, String> {
    let percent = text.strip_suffix('%').unwrap_or(text).parse::<u8>().ok().filter(|percent| *percent <= 100);
    percent.ok_or_else(|| "must be a whole number from 0% to 100%".to_owned())
}

fn parse_reason(text: &str) -> Result<String, String> {
    let spec = DrainSpec { reason: text.to_owned(), ..DrainSpec::default() };
    spec.validation_error().map_or(Ok(spec.reason), Err)
}

impl DrainArgs {
    fn spec(&self) -> DrainSpec {
        DrainSpec {
            keep_percent: self.keep,
            duration_ms: self.duration.map(clock::millis),
            close_after_ms: self.close_after.map(clock::millis),
            gateways: self.gateways,
            reason: self.reason.clone().unwrap_or_default(),
        }
    }

    fn check_ignored(&self, members: &[&str]) -> Result<(), CommandFailure> {
        match self.ignore_cluster.iter().find(|name| !members.contains(&name.as_str())) {
            Some(name) => Err(CommandFailure::NotFound(format!(
                "nothing was drained, because --ignore-cluster names {name}, which is not a member: `sealane clusters` lists the members"
            ))),
            None => Ok(()),
        }
    }

    /// Also checks the options that only the wait uses, so that it does not fail after the write.
    async fn preview(&self, servers: ServerAccess<'_>) -> Result<WhatIf> {
        if !self.ignore_cluster.is_empty() {
            let members = servers.clusters().await?.clusters;
            self.check_ignored(&Vec::from_iter(members.iter().map(|cluster| cluster.name.as_str())))?;
        }
        preview::fetch(
            servers,
            &self.name,
            SupposedDrain { keep_percent: self.keep, gateways: self.gateways },
        )
        .await
    }

    fn needs_confirmation(&self) -> bool {
        !self.yes && !self.dry_run && confirmation::is_interactive()
    }

    fn ask(&self, preview: &WhatIf) -> Result<()> {
        let question = format!("{}\n\nDrain {}? [y/N]", super::what_if::text(preview), self.name);
        ensure!(confirmation::ask(&question)?, "nothing was drained, because you did not confirm");
        Ok(())
    }

    /// Shows the preview and asks for confirmation here, before the command runs in a server's pod.
    ///
    /// # Errors
    /// Fails if the answer is not yes, or the servers refuse the drain.
    pub async fn confirm(&self, servers: ServerAccess<'_>) -> Result<()> {
        if self.needs_confirmation() { self.ask(&self.preview(servers).await?) } else { Ok(()) }
    }
}

#[derive(Debug, Serialize)]
struct DrainOutput {
    cluster: String,
    /// `None` for a dry run.
    revision: Option<String>,
    preview: WhatIf,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<DrainProgress>,
}

/// Previews and starts a drain.
///
/// # Errors
/// Fails if there is no such cluster, the drain is refused or not confirmed, or the wait times out.
pub async fn drain(context: &AdminContext, args: &DrainArgs, format: OutputFormat) -> Result<()> {
    let preview = args.preview(ServerAccess::Direct(context)).await?;
    let mut result = DrainOutput { cluster: args.name.to_string(), revision: None, preview, progress: None };
    if args.dry_run {
        output::print(format, &result, |result| super::what_if::text(&result.preview))?;
        return Ok(preview::check_refusals(&result.preview)?);
    }
    if args.needs_confirmation() {
        args.ask(&result.preview)?;
    } else if format == OutputFormat::Table {
        output::line(&super::what_if::text(&result.preview))?;
    }
    let mut client = admin::connect(context)?;
    let (key, spec) = (admin::idempotency_key()?, Some(args.spec().to_wire()));
    let request = DrainClusterRequest { key, name: args.name.to_string(), spec };
    let reply =
        admin::write(context, async || Ok(client.drain_cluster(request.clone()).await?.into_inner())).await?;
    result.revision = reply.revision.map(|r| format!("{}.{}", r.generation, r.index));
    let started = started_text(args, &output::or_dash(result.revision.as_ref()));
    if !args.wait {
        return output::print(format, &result, |_| format!("\n{started}"));
    }
    print_progress(&format!("\n{started}"));
    let client = StatusClient::new(context.clone()).consistent(true);
    let (progress, outcome) = progress::wait(&client, args, result.revision.clone(), &result.preview).await;
    result.progress = progress;
    output::print(format, &result, |result| {
        result.progress.as_ref().map(progress::text).unwrap_or_default()
    })?;
    outcome
}

fn started_text(args: &DrainArgs, revision: &str) -> String {
    let name = &args.name;
    let share = if args.keep == 0 { String::new() } else { format!(" to {}%", args.keep) };
    let end = match args.duration {
        Some(duration) => format!("The drain ends in {}", humanize_seconds(duration.as_secs())),
        None => format!("`sealane cluster undrain {name}` ends the drain"),
    };
    format!("drained cluster {name}{share} at revision {revision}. {end}.")
}

#[derive(Debug, Serialize)]
struct UndrainOutput {
    cluster: String,
    revision: Option<String>,
    /// `None` if the status API did not answer.
    was_drained: Option<bool>,
}

/// Whether a member is drained, or a cluster that has not joined yet would join drained.
fn is_drained(all: &Clusters, name: &str) -> bool {
    match all.clusters.iter().find(|cluster| cluster.name == name) {
        Some(member) => member.drain.is_some(),
        None => all.added.iter().any(|added| added.name == name && added.drained),
    }
}

fn undrain_text(result: &UndrainOutput) -> String {
    let (name, revision) = (&result.cluster, output::or_dash(result.revision.as_ref()));
    match result.was_drained {
        Some(true) => format!("undrained cluster {name} at revision {revision}"),
        Some(false) => format!("nothing changed: cluster {name} was not drained"),
        None => format!("ended any drain of cluster {name} at revision {revision}"),
    }
}

/// Ends a cluster's drain, if it has one.
///
/// # Errors
/// Fails if there is no such cluster, or the write is refused.
pub async fn undrain(context: &AdminContext, name: &ClusterName, format: OutputFormat) -> Result<()> {
    // The read only selects the message, so its failure must not prevent the write.
    let before = StatusClient::new(context.clone()).consistent(true).clusters().await;
    let was_drained = before.ok().map(|all| is_drained(&all, name.as_str()));
    let mut client = admin::connect(context)?;
    let request = UndrainClusterRequest { key: admin::idempotency_key()?, name: name.to_string() };
    let reply =
        admin::write(context, async || Ok(client.undrain_cluster(request.clone()).await?.into_inner()))
            .await?;
    let revision = reply.revision.map(|r| format!("{}.{}", r.generation, r.index));
    output::print(format, &UndrainOutput { cluster: name.to_string(), revision, was_drained }, undrain_text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, ClusterCommand, Command};
    use clap::Parser;

    pub(super) fn parse(options: &str) -> Result<DrainArgs, String> {
        match Args::try_parse_from(format!("sealane cluster drain west {options}").split_whitespace()) {
            Ok(Args { command: Command::Cluster(ClusterCommand::Drain(args)), .. }) => Ok(args),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn every_flag_reaches_the_request() {
        assert_eq!(parse("").unwrap().spec(), DrainSpec::default());
        let args = parse("--keep 10% --for 2h --reason nodes --gateways --close-after 0s").unwrap();
        let (duration_ms, close_after_ms, reason) = (Some(7_200_000), Some(0), "nodes".to_owned());
        assert_eq!(
            args.spec(),
            DrainSpec { keep_percent: 10, duration_ms, close_after_ms, gateways: true, reason }
        );
        assert!(
            started_text(&args, "1.9")
                .starts_with("drained cluster west to 10% at revision 1.9. The drain ends in")
        );
    }

    #[test]
    fn an_unknown_ignored_cluster_is_refused() {
        let args = parse("--wait --ignore-cluster north,gren").unwrap();
        assert!(args.check_ignored(&["gren", "north"]).is_ok());
        let refused = args.check_ignored(&["green", "north"]);
        assert!(matches!(refused, Err(CommandFailure::NotFound(why)) if why.contains("names gren")));
    }

    #[test]
    fn undrain_says_whether_it_changed_anything() {
        let text = |was_drained| {
            undrain_text(&UndrainOutput {
                cluster: "west".to_owned(),
                revision: Some("1.29".to_owned()),
                was_drained,
            })
        };
        assert_eq!(text(Some(true)), "undrained cluster west at revision 1.29");
        assert_eq!(text(Some(false)), "nothing changed: cluster west was not drained");
    }

    #[test]
    fn invalid_options_are_usage_errors() {
        let long_reason = format!("--reason {}", "x".repeat(257));
        for (options, why) in [
            ("--keep 101%", "from 0% to 100%"),
            ("--keep 0.5", "from 0% to 100%"),
            ("--for 0s", "at least 1s"),
            ("--timeout 9s", "--wait"),
            ("--dry-run --wait", "cannot be used with"),
            (long_reason.as_str(), "at most 256 bytes"),
        ] {
            let error = parse(options).unwrap_err();
            assert!(error.contains(why), "{options}: {error}");
        }
    }
}
