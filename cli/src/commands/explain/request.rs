//! `sealane explain` for one request: the rule that takes it, why the others do not, and whether the called pods allow it.

use crate::commands::destination::Destination;
use crate::commands::destination::DestinationKind::{Outside, Service, Url};
use crate::commands::shares::{access_table, ejection_line, share_rows};
use crate::options::ServiceFromArgs;
use anyhow::Result;
use sealane_api::egress::{EgressRequest, OutsideTarget};
use sealane_api::ingress::UrlRequest;
use sealane_api::routes::{ExplainedRequest, MatchedPort, RequestExplanation, RuleVerdict};
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::name::{ClusterName, Namespace};
use sealane_core::text::one_line;
use std::net::IpAddr;

/// The options that describe a request. With any of them, `explain` follows that request instead of listing the endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
#[command(next_help_heading = "Match a request against the routes and AccessPolicies")]
pub struct RequestArgs {
    /// The request's method [default: GET].
    #[arg(short = 'X', long, value_name = "METHOD")]
    method: Option<String>,
    /// The request's path, with its query [default: /].
    #[arg(long, value_name = "PATH")]
    path: Option<String>,
    /// A header of the request, as `NAME: VALUE`. Repeat the option for several.
    #[arg(short = 'H', long, value_name = "HEADER", value_parser = parse_header)]
    header: Vec<(String, String)>,
    /// The Service port [default: every TCP port].
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// The caller whose access is checked, as NAMESPACE/SERVICEACCOUNT or as a SPIFFE ID [default: the callers of the last
    /// minute; for an outside host, all meshed pods].
    #[arg(long, value_name = "CALLER", conflicts_with = "caller_namespace")]
    caller: Option<String>,
    /// The caller's namespace, which may have consumer routes.
    #[arg(long, value_name = "NAMESPACE")]
    caller_namespace: Option<Namespace>,
    /// The caller calls its cluster's own Service, not the ServiceImport.
    #[arg(long)]
    local: bool,
    /// For a URL: the client's address, for the Gateway's AccessPolicies.
    #[arg(long, value_name = "IP")]
    client: Option<IpAddr>,
}

impl RequestArgs {
    pub(crate) fn check_options(
        &self,
        destination: &Destination,
        from: Option<&ClusterName>,
    ) -> Result<(), clap::Error> {
        destination.check_options(
            from,
            &[
                ("--method", self.method.is_some(), &[Service, Url]),
                ("--header", !self.header.is_empty(), &[Service, Url]),
                ("--path", self.path.is_some(), &[Service]),
                ("--port", self.port.is_some(), &[Service]),
                ("--caller", self.caller.is_some(), &[Service, Outside]),
                ("--caller-namespace", self.caller_namespace.is_some(), &[Service, Outside]),
                ("--local", self.local, &[Service]),
                ("--client", self.client.is_some(), &[Url]),
            ],
        )
    }

    pub(super) fn for_outside(&self, target: &OutsideTarget, from: &ClusterName) -> EgressRequest {
        EgressRequest {
            destination: target.clone(),
            cluster: from.to_string(),
            namespace: self.caller_namespace.as_ref().map(ToString::to_string),
            caller: self.caller.clone(),
            pod: None,
        }
    }

    pub(super) fn for_url(&self, url: &UrlRequest, cluster: Option<&ClusterName>) -> UrlRequest {
        UrlRequest {
            method: self.method.as_ref().unwrap_or(&url.method).to_uppercase(),
            headers: self.header.clone(),
            client: self.client,
            cluster: cluster.map(ToString::to_string),
            ..url.clone()
        }
    }
}

fn parse_header(text: &str) -> Result<(String, String), String> {
    let header = text.split_once(':').filter(|(name, _)| !name.trim().is_empty());
    let (name, value) = header.ok_or("write a header as NAME: VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

pub(super) async fn run(
    client: &StatusClient,
    query: &ServiceFromArgs,
    args: &RequestArgs,
    format: OutputFormat,
) -> Result<()> {
    let request = ExplainedRequest {
        method: args.method.as_deref().unwrap_or("GET").to_uppercase(),
        path: args.path.clone().unwrap_or_else(|| "/".to_owned()),
        headers: args.header.clone(),
        port: args.port,
        caller_namespace: args.caller_namespace.as_ref().map(ToString::to_string),
        local: args.local,
        caller: args.caller.clone(),
    };
    let answer = client.explain_request(&query.service.to_string(), query.from.as_str(), &request).await?;
    output::print(format, &answer, |answer| text(&request, answer))
}

fn text(request: &ExplainedRequest, answer: &RequestExplanation) -> String {
    let RequestExplanation { from, routes, access, ejections, .. } = answer;
    let mut lines = vec![format!("{} {} from {from} to {}", request.method, request.path, routes.parent)];
    lines.extend(routes.notes.iter().cloned());
    lines.extend(routes.policy.iter().map(|policy| format!("TrafficPolicy {policy} applies")));
    lines.extend(ejections.iter().map(ejection_line));
    if routes.ports.is_empty() && routes.unrouted_ports.is_empty() {
        lines.push("no route applies".to_owned());
    }
    let mut text = lines.into_iter().map(one_line).collect::<Vec<_>>().join("\n");
    if !access.is_empty() {
        text += &format!("\n\n{}", access_table(access));
    }
    text.extend(routes.ports.iter().chain(&routes.unrouted_ports).map(port_text));
    text
}

/// The outcome, the rules and the backends, after an empty line.
pub(super) fn port_text(port: &MatchedPort) -> String {
    let row = |verdict: &RuleVerdict| {
        [if verdict.selected { "+" } else { "-" }.to_owned(), verdict.rule.clone(), verdict.reason.clone()]
    };
    let mut text = format!("\n\nport {}: {}", port.port, one_line(port.outcome.clone()));
    if !port.rules.is_empty() {
        text += &format!("\n{}", output::table(["", "rule", "why"], port.rules.iter().map(row)));
    }
    if !port.backends.is_empty() {
        text +=
            &format!("\n\n{}", output::table(["backend", "share", "clusters"], share_rows(&port.backends)));
    }
    text
}
