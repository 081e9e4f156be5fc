//! `sealane check`: health checks of the federation, test calls, and preflight checks before an installation or before
//! a namespace is meshed.

mod api;
mod cluster;
mod connectivity;
mod egress;
mod federation;
mod host;
mod mesh;
mod nodes;
mod report;
mod url;

use super::destination::Destination;
use super::destination::DestinationKind::{Outside, Service, Url};
use crate::k8s::KubeconfigArgs;
use crate::options::GlobalArgs;
use anyhow::{Result, ensure};
use clap::Args;
use report::CheckReport;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::rest::StatusClient;
use sealane_core::name::{ClusterName, Namespace};
use sealane_runtime::egress::EgressTarget;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::process::ExitCode;

/// The examples of `sealane check --help`.
pub const HELP: &str = "\
Examples:
  sealane check                                     the servers, clusters, services and certificates
  sealane check shop/pay --from east                make a call as a pod of east does, and name the first broken step
  sealane check shop/pay --from east --to west --http /healthz
  sealane check https://shop.example.com/cart       its Gateways and backends, and a GET from this machine
  sealane check https://shop.example.com --from east --address 192.0.2.10 --ca-file ca.crt
  sealane check api.pay.example:443 --from east     connect to an outside host as a pod of east does
  sealane check --pre --kube-context east           before an installation: the cluster, and your rights there
  sealane check --pre --reach s1.example.org:7443   before an installation: this machine
  sealane check --mesh shop --kube-context east     what the label sealane.dev/mesh=sidecar on shop would change
  sealane check --mesh shop --mesh-mode node        the same for node mode, and which pods it cannot serve
  sealane check -o json | jq '.groups[].checks[] | select(.result != \"passed\")'

The exit code is 1 if a check fails. Warnings and notes do not change it.

To test a call, the agent of a Kubernetes cluster resolves the service's name, and a proxy of the calling cluster opens a connection to the service's application, through the routes and \
policies that apply. The proxy sends no request, unless you give --http. Even if this test call succeeds, the check fails if \
real calls from that cluster to the service are failing. If they have moved to another cluster and succeed there, the check \
passes with a warning. Testing a call needs the certificate of an operator or an administrator.";

/// Arguments of `sealane check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Test a call to this service, a request for this URL, or a connection to this outside host. Without it, the command
    /// checks the federation.
    #[arg(value_name = "NAMESPACE/NAME|URL|HOST:PORT", conflicts_with = "pre")]
    pub service: Option<Destination>,
    /// The calling cluster. Required if the target is a service or an outside host. For a URL, the Gateway's
    /// cluster [default: all].
    #[arg(long, value_name = "CLUSTER", requires = "service")]
    pub from: Option<ClusterName>,
    /// The options of the test call.
    #[command(flatten)]
    pub call: TestCallArgs,
    /// The options of the request for a URL.
    #[command(flatten)]
    pub url: url::UrlCheckArgs,
    /// Check whether Sealane can be installed: on this machine, or in the Kubernetes cluster of --kube-context. This needs
    /// no federation.
    #[arg(long)]
    pub pre: bool,
    /// Show what the label sealane.dev/mesh would change for this namespace, in the Kubernetes cluster of
    /// --kube-context. This only reads the cluster.
    #[arg(long, value_name = "NAMESPACE", conflicts_with_all = ["service", "from", "to", "port", "http", "proxy", "address", "ca_file", "pre", "listen", "reach"])]
    pub mesh: Option<Namespace>,
    /// The label's value for --mesh [default: node if the namespace has that value, otherwise sidecar].
    #[arg(long, value_enum, value_name = "MODE", requires = "mesh")]
    pub mesh_mode: Option<mesh::CheckedMode>,
    /// The options of the preflight checks.
    #[command(flatten)]
    pub before: PreflightArgs,
}

impl CheckArgs {
    pub(crate) fn check_options(&self) -> Result<(), clap::Error> {
        let CheckArgs { service: Some(destination), from, call, url, .. } = self else { return Ok(()) };
        destination.check_options(
            from.as_ref(),
            &[
                ("--to", call.to.is_some(), &[Service]),
                ("--port", call.port.is_some(), &[Service]),
                ("--http", call.http.is_some(), &[Service]),
                ("--proxy", call.proxy.is_some(), &[Service, Outside]),
                ("--address", url.address.is_some(), &[Url]),
                ("--ca-file", url.ca_file.is_some(), &[Url]),
            ],
        )
    }
}

/// The options of a test call.
#[derive(Debug, Clone, Args)]
pub struct TestCallArgs {
    /// The cluster to call, whatever routes and TrafficPolicies say [default: whichever the callers would reach].
    #[arg(long, value_name = "CLUSTER", requires = "service")]
    pub to: Option<ClusterName>,
    /// The service port. Required if the service has several ports.
    #[arg(long, value_name = "PORT", requires = "service")]
    pub port: Option<NonZeroU16>,
    /// Also send an HTTP GET for this path, and check that the response is a success. A gRPC port gets the standard health
    /// check instead.
    #[arg(long, value_name = "PATH", requires = "service")]
    pub http: Option<String>,
    /// The pod whose sidecar makes the call [default: a recent caller, or else a pod in the service's namespace, or any
    /// other proxy].
    #[arg(long, value_name = "NAMESPACE/POD", requires = "service")]
    pub proxy: Option<String>,
}

/// The options of the preflight checks.
#[derive(Debug, Clone, Args)]
pub struct PreflightArgs {
    /// The Kubernetes cluster to check.
    #[command(flatten)]
    pub access: KubeconfigArgs,
    /// An address on this machine that a Sealane component will listen on. Repeat the option for several addresses [default:
    /// the standard ports].
    #[arg(long, value_name = "IP:PORT", requires = "pre")]
    pub listen: Vec<SocketAddr>,
    /// An address that this machine must reach, such as that of a federation server. Repeat the option for several addresses.
    #[arg(long, value_name = "HOST:PORT", requires = "pre", value_parser = target)]
    pub reach: Vec<EgressTarget>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected HOST:PORT, such as s1.example.org:7443")]
struct InvalidReachAddress;

fn target(text: &str) -> Result<EgressTarget, InvalidReachAddress> {
    let uri: http::Uri = format!("https://{text}").parse().map_err(|_| InvalidReachAddress)?;
    let is_whole = uri.port_u16().is_some() && uri.path() == "/" && uri.query().is_none();
    EgressTarget::from_uri(&uri).filter(|_| is_whole).ok_or(InvalidReachAddress)
}

/// Runs the checks. The exit code says whether any failed.
///
/// # Errors
/// Fails if there is no administrator's context, no proxy could make the test call, or `--mesh` cannot read the cluster.
pub async fn run(global: GlobalArgs, args: CheckArgs) -> Result<ExitCode> {
    let format = global.output;
    let CheckArgs { service, from, call, url, pre, mesh, mesh_mode, before } = args;
    if let Some(namespace) = mesh {
        return CheckReport::new(mesh::groups(&before.access, namespace, mesh_mode).await?).print(format);
    }
    ensure!(pre || !before.access.names_cluster(), "--kubeconfig and --kube-context require --pre or --mesh");
    if pre {
        let names_cluster = before.access.names_cluster();
        let mut groups = if names_cluster { cluster::groups(&before.access).await } else { Vec::new() };
        groups.extend(host::groups(&before.listen, &before.reach, !names_cluster).await);
        return CheckReport::new(groups).print(format);
    }
    let context = AdminContext::load(&global.credentials_dir())?;
    let (Some(Destination::Service(service)), Some(from)) = (&service, &from) else {
        let mut client = StatusClient::new(context).consistent(global.consistent);
        client.refresh_members().await;
        let groups = match (&service, &from) {
            (Some(Destination::Outside(target)), Some(from)) => {
                egress::groups(&client, target, from, call.proxy).await?
            }
            (Some(Destination::Url(request)), _) => {
                url::groups(&client, request, from.as_ref(), &url).await?
            }
            _ => federation::groups(&client).await,
        };
        return CheckReport::new(groups).print(format);
    };
    context.check_expiry()?;
    let mut client = StatusClient::new(context);
    client.refresh_members().await;
    connectivity::run(&client, connectivity::TestCallEnds { service, from }, &call, format).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Args;
    use clap::Parser;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        let parsed = |text: &str| target(text).map(|target| (target.host, target.port));
        assert_eq!(parsed("s1.example.org:7443"), Ok(("s1.example.org".to_owned(), 7443)));
        assert_eq!(parsed("[::1]:7443"), Ok(("::1".to_owned(), 7443)));
        for bad in ["s1.example.org", "https://s1:7443", "s1:7443/a", "s1:99999", ""] {
            assert!(parsed(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn options_that_would_have_no_effect_are_refused() {
        let parses = |line: &str| {
            Args::try_parse_from(line.split(' ')).and_then(|args| args.command.check_options()).is_ok()
        };
        assert!(parses("sealane check https://a.test --address ::1"));
        assert!(!parses("sealane check https://a.test --to west"));
        assert!(!parses("sealane check shop/pay --from east --address ::1"));
        assert!(parses("sealane check shop/pay --from east --port 80"));
        assert!(parses("sealane check a.test:443 --from east --proxy shop/web-1"));
        assert!(!parses("sealane check a.test:443 --from east --http /"));
        assert!(!parses("sealane check a.test:443"));
        assert!(parses("sealane check --mesh shop --kube-context east"));
        for other in ["--pre", "shop/pay --from east", "--port 80", "--reach s1:1"] {
            assert!(!parses(&format!("sealane check --mesh shop {other}")), "{other}");
        }
        for bad in
            ["shop/pay", "--from east", "--http /", "--listen 127.0.0.1:1", "shop/pay --from east --pre"]
        {
            assert!(!parses(&format!("sealane check {bad}")), "{bad}");
        }
    }
}
