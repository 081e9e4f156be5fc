//! `sealane cluster transfer`.

use anyhow::Result;
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::output::{self, OutputFormat};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::text::{name_list, one_line};
use sealane_proto::federation::v1::TransferOwnershipRequest;
use serde::Serialize;

/// The examples of `sealane cluster transfer`.
pub const HELP: &str = "\
Examples:
  sealane cluster transfer west east --service shop/cart   let east's routes for this service take effect
  sealane cluster transfer west east   all services that west owns and east exports

Afterwards only the new owner's federation-wide routes, TrafficPolicy and required policy are in force. Apply those that you \
want to keep in its cluster first.";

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
}

#[derive(Debug, Default, Serialize)]
struct TransferOutput {
    from: String,
    to: String,
    revision: Option<String>,
    services: Vec<String>,
    /// The number of services that `from` still owns.
    not_exported: u32,
    /// What is no longer in force.
    dropped: Vec<String>,
}

/// Gives the ownership of services to another exporter.
///
/// # Errors
/// Fails if a cluster or an export does not exist, or the write is refused.
pub async fn run(context: &AdminContext, args: &TransferArgs, format: OutputFormat) -> Result<()> {
    let mut client = admin::connect(context)?;
    let (from, to) = (args.from.to_string(), args.to.to_string());
    let mut result = TransferOutput { from, to, ..TransferOutput::default() };
    loop {
        let request = TransferOwnershipRequest {
            key: admin::idempotency_key()?,
            services: args.service.iter().map(ToString::to_string).collect(),
            from: result.from.clone(),
            to: result.to.clone(),
        };
        let reply = admin::write(context, async || {
            Ok(client.transfer_ownership(request.clone()).await?.into_inner())
        })
        .await?;
        result.revision = reply.revision.map(|r| format!("{}.{}", r.generation, r.index)).or(result.revision);
        result.services.extend(reply.services);
        result.dropped.extend(reply.dropped);
        result.not_exported = reply.not_exported;
        if reply.remaining == 0 {
            return output::print(format, &result, text);
        }
    }
}

fn text(result: &TransferOutput) -> String {
    let TransferOutput { from, to, not_exported, .. } = result;
    let mut lines = vec![match &result.revision {
        Some(revision) => {
            format!(
                "{to} owns {} as of revision {revision}",
                name_list(result.services.iter().map(String::as_str))
            )
        }
        None => format!("nothing changed: {from} owns no service that {to} exports"),
    }];
    lines.extend((*not_exported > 0).then(|| {
        format!("services that {from} still owns, because {to} does not export them: {not_exported}")
    }));
    lines.extend(
        result
            .dropped
            .iter()
            .map(|what| one_line(format!("warning: {what} is dropped, because {to} has no equal copy"))),
    );
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_names_what_is_no_longer_in_force() {
        let mut result =
            TransferOutput { from: "west".to_owned(), to: "east".to_owned(), ..TransferOutput::default() };
        assert_eq!(text(&result), "nothing changed: west owns no service that east exports");
        (result.revision, result.services) = (Some("1.9".to_owned()), vec!["shop/cart".to_owned()]);
        result.dropped.push("HTTPRoute shop/canary for shop/cart".to_owned());
        let expected = "east owns shop/cart as of revision 1.9\n\
                        warning: HTTPRoute shop/canary for shop/cart is dropped, because east has no equal copy";
        assert_eq!(text(&result), expected);
    }
}
