//! `sealane cluster transfer`.

use super::confirmation;
use crate::k8s::hub::{HubCluster, OTHER_VERSION_MESSAGE};
use anyhow::{Context, Result, ensure};
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::output::{self, OutputFormat};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::text::{name_list, one_line};
use sealane_proto::federation::v1 as pb;
use serde::{Deserialize, Serialize};

/// The examples of `sealane cluster transfer`.
pub const HELP: &str = "\
Examples:
  sealane cluster transfer west east --dry-run   show what would be dropped or replaced
  sealane cluster transfer west east --service shop/cart   let east's routes for this service take effect
  sealane cluster transfer west east   all services that west owns and east exports

Afterwards only the new owner's federation-wide routes, TrafficPolicy and required policy are in force. The command first shows \
those that would be dropped or replaced. To keep one, apply it in the new owner's cluster before the transfer.";

const MISSING_PLAN_MESSAGE: &str = "the server's reply has no transfer plan: upgrade every server";

/// Arguments of `sealane cluster transfer`.
#[derive(Debug, Clone, clap::Args)]
pub struct TransferArgs {
    /// The present owner. Its agent need not run.
    pub from: ClusterName,
    /// The new owner.
    pub to: ClusterName,
    /// Transfer only this service. Repeatable.
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub service: Vec<ServiceKey>,
    /// Show the preview, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt, which appears if something would be dropped or replaced and the command runs in a terminal.
    #[arg(long)]
    pub yes: bool,
}

impl TransferArgs {
    fn selection(&self) -> pb::TransferSelection {
        let services = self.service.iter().map(ToString::to_string).collect();
        pb::TransferSelection { from: self.from.to_string(), to: self.to.to_string(), services }
    }

    /// The command line that gets the preview in a server's pod. A version without `--dry-run` rejects it.
    fn preview_arguments(&self) -> Vec<String> {
        let (from, to) = (self.from.as_str(), self.to.as_str());
        let command = ["--output=json", "cluster", "transfer", from, to, "--dry-run"].map(str::to_owned);
        command.into_iter().chain(self.service.iter().map(|service| format!("--service={service}"))).collect()
    }

    fn may_prompt(&self) -> bool {
        !self.yes && !self.dry_run && confirmation::is_interactive()
    }

    /// Shows the preview and asks for confirmation here, before the command runs in a server's pod.
    ///
    /// # Errors
    /// Fails if the answer is not yes, or the servers refuse the preview.
    pub async fn confirm(&self, hub: &HubCluster) -> Result<()> {
        if !self.may_prompt() {
            return Ok(());
        }
        let output = hub.sealane(&self.preview_arguments(), b"").await?;
        let result: TransferOutput = serde_json::from_str(&output).context(OTHER_VERSION_MESSAGE)?;
        if result.preview.drops_or_replaces() { ask(&result) } else { Ok(()) }
    }
}

/// What a transfer would change, or has changed.
#[derive(Debug, Default, Serialize, Deserialize)]
struct TransferEffects {
    services: Vec<String>,
    /// The number of selected services that `services` does not list.
    omitted_services: u32,
    /// The number of services that the present owner keeps.
    not_exported: u32,
    dropped: Vec<String>,
    replaced: Vec<String>,
    /// The number of objects and required policies that `dropped` and `replaced` do not list.
    omitted_objects: u32,
}

impl TransferEffects {
    /// Adds the reply to one request.
    fn add(&mut self, plan: pb::TransferPlan) {
        self.services.extend(plan.services);
        self.omitted_services = plan.remaining;
        self.not_exported = plan.not_exported;
        self.dropped.extend(plan.dropped);
        self.replaced.extend(plan.replaced);
        self.omitted_objects = self.omitted_objects.saturating_add(plan.omitted);
    }

    fn drops_or_replaces(&self) -> bool {
        !self.dropped.is_empty() || !self.replaced.is_empty()
    }

    fn service_names(&self) -> String {
        match self.omitted_services {
            0 => name_list(self.services.iter().map(String::as_str)),
            omitted => format!("{} services", self.services.len().saturating_add(omitted as usize)),
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct TransferOutput {
    from: String,
    to: String,
    /// `None` for a dry run, or if no service was selected.
    revision: Option<String>,
    preview: TransferEffects,
    /// Empty without a revision.
    applied: TransferEffects,
}

/// Previews a transfer, and gives the ownership of services to another exporter.
///
/// # Errors
/// Fails if a cluster or an export does not exist, or the transfer is refused or not confirmed.
pub async fn run(context: &AdminContext, args: &TransferArgs, format: OutputFormat) -> Result<()> {
    let mut client = admin::connect(context)?;
    let (from, to) = (args.from.to_string(), args.to.to_string());
    let mut result = TransferOutput { from, to, ..TransferOutput::default() };
    let request = pb::PreviewTransferRequest { selection: Some(args.selection()) };
    let reply =
        admin::read(context, async || Ok(client.preview_transfer(request.clone()).await?.into_inner()))
            .await?;
    result.preview.add(reply.plan.context(MISSING_PLAN_MESSAGE)?);
    if args.dry_run || result.preview.services.is_empty() {
        return output::print(format, &result, preview_text);
    }
    if args.may_prompt() && result.preview.drops_or_replaces() {
        ask(&result)?;
    } else if format == OutputFormat::Table {
        output::line(&preview_text(&result))?;
    }
    loop {
        let request = pb::TransferOwnershipRequest {
            key: admin::idempotency_key()?,
            selection: Some(args.selection()),
        };
        let reply = admin::write(context, async || {
            Ok(client.transfer_ownership(request.clone()).await?.into_inner())
        })
        .await?;
        result.revision = reply.revision.map(|r| format!("{}.{}", r.generation, r.index)).or(result.revision);
        result.applied.add(reply.plan.context(MISSING_PLAN_MESSAGE)?);
        if result.applied.omitted_services == 0 {
            return output::print(format, &result, |result| format!("\n{}", applied_text(result)));
        }
    }
}

fn ask(result: &TransferOutput) -> Result<()> {
    let question = format!("{}\n\nTransfer the ownership to {}? [y/N]", preview_text(result), result.to);
    ensure!(confirmation::ask(&question)?, "nothing was transferred, because you did not confirm");
    Ok(())
}

fn nothing_selected_text(result: &TransferOutput) -> String {
    format!("nothing changed: {} owns no service that {} exports", result.from, result.to)
}

fn preview_text(result: &TransferOutput) -> String {
    let TransferOutput { from, to, preview, .. } = result;
    let TransferEffects { not_exported, omitted_objects, .. } = preview;
    let mut lines = vec![match preview.services.is_empty() {
        true => nothing_selected_text(result),
        false => format!("{to} would own {}", preview.service_names()),
    }];
    lines.extend(
        (*not_exported > 0).then(|| {
            format!("services that {from} keeps, because {to} does not export them: {not_exported}")
        }),
    );
    for (title, names) in [
        (format!("would be dropped, because {to} has no copy:"), &preview.dropped),
        (format!("would be replaced by the version in {to}:"), &preview.replaced),
    ] {
        lines.extend((!names.is_empty()).then_some(title));
        lines.extend(names.iter().map(|name| one_line(format!("  {name}"))));
    }
    if *omitted_objects > 0 {
        lines.push(format!("{omitted_objects} more would be dropped or replaced: use --service to see them"));
    } else if !preview.services.is_empty() && !preview.drops_or_replaces() {
        lines.push("nothing would be dropped or replaced".to_owned());
    }
    lines.join("\n")
}

/// Warns of what the preview did not list, for example because an agent published a route after it.
fn applied_text(result: &TransferOutput) -> String {
    let TransferOutput { to, revision, preview, applied, .. } = result;
    let Some(revision) = revision else { return nothing_selected_text(result) };
    let mut lines = vec![format!("{to} owns {} as of revision {revision}", applied.service_names())];
    for (effect, names, previewed) in
        [("dropped", &applied.dropped, &preview.dropped), ("replaced", &applied.replaced, &preview.replaced)]
    {
        let warning =
            |name| one_line(format!("warning: {name} was {effect}, which the preview did not show"));
        lines.extend(names.iter().filter(|name| !previewed.contains(name)).map(warning));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, ClusterCommand, Command};
    use clap::Parser;

    const CANARY: &str = "HTTPRoute shop/canary for shop/cart";

    fn west_to_east() -> TransferOutput {
        TransferOutput { from: "west".to_owned(), to: "east".to_owned(), ..TransferOutput::default() }
    }

    #[test]
    fn the_preview_names_what_would_be_dropped_or_replaced() {
        let mut result = west_to_east();
        assert_eq!(preview_text(&result), "nothing changed: west owns no service that east exports");
        result.preview.services.push("shop/cart".to_owned());
        assert_eq!(preview_text(&result), "east would own shop/cart\nnothing would be dropped or replaced");
        result.preview.add(pb::TransferPlan {
            services: Vec::new(),
            remaining: 4,
            not_exported: 2,
            dropped: vec![CANARY.to_owned()],
            replaced: vec!["TrafficPolicy shop/cart for shop/cart".to_owned()],
            omitted: 3,
        });
        let expected = "\
east would own 5 services
services that west keeps, because east does not export them: 2
would be dropped, because east has no copy:
  HTTPRoute shop/canary for shop/cart
would be replaced by the version in east:
  TrafficPolicy shop/cart for shop/cart
3 more would be dropped or replaced: use --service to see them";
        assert_eq!(preview_text(&result), expected);
    }

    #[test]
    fn the_result_warns_only_of_what_the_preview_did_not_show() {
        let mut result = TransferOutput { revision: Some("1.9".to_owned()), ..west_to_east() };
        result.applied.services.push("shop/cart".to_owned());
        result.applied.dropped.push(CANARY.to_owned());
        let owns = "east owns shop/cart as of revision 1.9";
        let warning = format!("warning: {CANARY} was dropped, which the preview did not show");
        assert_eq!(applied_text(&result), format!("{owns}\n{warning}"));
        result.preview.dropped.push(CANARY.to_owned());
        assert_eq!(applied_text(&result), owns);
    }

    #[test]
    fn the_preview_in_a_pod_is_a_dry_run_of_the_same_selection() {
        let parse = |arguments: Vec<String>| match Args::parse_from(
            std::iter::once("sealane".to_owned()).chain(arguments),
        )
        .command
        {
            Command::Cluster(ClusterCommand::Transfer(args)) => args,
            other => panic!("{other:?}"),
        };
        let line = "cluster transfer west east --service shop/cart --service shop/pay";
        let local = parse(line.split(' ').map(str::to_owned).collect());
        let in_pod = parse(local.preview_arguments());
        assert_eq!((in_pod.dry_run, in_pod.selection()), (true, local.selection()));
    }
}
