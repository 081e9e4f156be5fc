//! `sealane explain HOST:PORT`: what the EgressPolicies of a cluster's pods do with an outside host.

use crate::commands::enum_label;
use crate::commands::stat::{egress_table, explain_old_server};
use anyhow::Result;
use sealane_api::egress::{EgressExplanation, EgressRequest};
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::text::one_line;

pub(super) async fn run(client: &StatusClient, request: &EgressRequest, format: OutputFormat) -> Result<()> {
    let answer = client.explain_egress(request).await.map_err(explain_old_server)?;
    output::print(format, &answer, |answer| text(request, answer))
}

fn text(request: &EgressRequest, answer: &EgressExplanation) -> String {
    let mut title = format!("connections from {} to {}", request.cluster, request.destination);
    title.extend(answer.report.notes.iter().map(|note| format!("\n  {}", one_line(note.clone()))));
    let rows = answer.report.checks.iter().map(|check| {
        [enum_label(&check.verdict), check.caller.clone(), check.pods.to_string(), check.message.clone()]
    });
    let recent = match answer.recent.as_slice() {
        [] => "None of these workloads connected to it in the last minute.".to_owned(),
        rows => format!("In the last minute:\n{}", egress_table(rows)),
    };
    [title, output::table(["verdict", "caller", "pods", "why"], rows), recent].join("\n\n")
}
