//! `sealane explain URL`: the listener, the certificate, the access, the rule and the backends of each Gateway that serves a URL.

use super::request::port_text;
use crate::commands::enum_label;
use crate::commands::shares::{access_table, ejection_line};
use crate::commands::stat::explain_old_server;
use anyhow::Result;
use sealane_api::ingress::{GatewayExplanation, UrlExplanation, UrlRequest};
use sealane_client::exit::CommandFailure;
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::text::one_line;

pub(super) async fn run(client: &StatusClient, request: &UrlRequest, format: OutputFormat) -> Result<()> {
    let answer = client.explain_url(request).await.map_err(explain_old_server)?;
    output::print(format, &answer, |answer| text(request, answer))?;
    if answer.gateways.is_empty() {
        let message = format!(
            "no Gateway has a listener for {request}. For an outside host, write {}:{}",
            request.host, request.port
        );
        return Err(CommandFailure::NotFound(message).into());
    }
    Ok(())
}

fn join_lines(lines: Vec<String>) -> String {
    Vec::from_iter(lines.into_iter().map(one_line)).join("\n")
}

fn text(request: &UrlRequest, answer: &UrlExplanation) -> String {
    let mut lines = vec![format!("{} {request}", request.method)];
    lines.extend(answer.notes.iter().cloned());
    for unlisted in &answer.unlisted {
        lines.push(format!("warning: the Gateways of {} are missing: {}", unlisted.cluster, unlisted.reason));
    }
    let mut sections = vec![join_lines(lines)];
    sections.extend(answer.gateways.iter().map(gateway_text));
    sections.join("\n\n")
}

fn gateway_text(found: &GatewayExplanation) -> String {
    let mut lines =
        vec![format!("Gateway {} in {}, listener {}", found.gateway, found.cluster, found.listener)];
    lines.extend(found.faults.iter().map(|fault| format!("  error: {fault}")));
    for certificate in &found.certificates {
        let advice = if certificate.expiring { "; renew it" } else { "" };
        lines.push(format!(
            "  certificate: Secret {}, valid until {}{advice}",
            certificate.secret, certificate.not_after
        ));
    }
    lines.extend(
        found.client_access.iter().map(|one| format!("  {}: {}", enum_label(&one.verdict), one.message)),
    );
    let notes = found.notes.iter().cloned().chain(found.ejections.iter().map(ejection_line));
    lines.extend(notes.map(|note| format!("  {note}")));
    let mut text = join_lines(lines) + &port_text(&found.route);
    if !found.access.is_empty() {
        text += &format!("\n\n{}", access_table(&found.access));
    }
    text
}
