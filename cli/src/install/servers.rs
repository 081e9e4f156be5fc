//! `sealane federation install`.

use super::aws::{self, MetadataMap};
use super::charts::UnpackedCharts;
use super::dry_run::print_plan;
use super::expose::{self, NodeAddresses};
use super::options::{Expose, InstallOptions};
use super::platform::Platform;
use super::release::ChartRelease;
use super::steps::{ensure_namespace, step};
use super::{crds, membership, rollout};
use crate::k8s::hub::HubCluster;
use crate::k8s::tools::{KubectlCluster, NAMESPACE};
use anyhow::{Context, Result, ensure};
use clap::Args;
use sealane_client::output::print_progress;
use sealane_client::output::{self, OutputFormat};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CHART: &str = "sealane-federation";
/// The delay before servers behind a new load balancer are queried again.
const STATUS_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The default number of servers.
const DEFAULT_SERVER_COUNT: u8 = 3;
/// The chart's error if the number of addresses differs from the number of servers.
const ADDRESS_COUNT_ERROR: &str = "servers: give one for each";

/// The examples of `sealane federation install --help`.
pub const HELP: &str = "\
Examples:
  sealane federation install --kube-context hub
  sealane federation install --kube-context hub --servers 1 --expose node-port --values federation.yaml
  sealane federation install --kube-context hub --dry-run > federation.yaml

The command runs helm and kubectl, with your kubeconfig. It first installs Sealane's CRDs, but does not change CRDs that \
another product installed. Afterwards, query the servers with --federation-context:
  sealane status --federation-context hub

If the servers are installed already, the command upgrades them to the version of this `sealane` binary, and keeps their chart \
values.";

/// Arguments of `sealane federation install`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    /// The kubeconfig context of the cluster in which to run the servers.
    #[arg(long, value_name = "CONTEXT")]
    pub kube_context: String,
    /// The number of servers: 1, 3 or 5 [default: 3].
    #[arg(long, value_name = "NUMBER", value_parser = count)]
    pub servers: Option<u8>,
    /// The installation options.
    #[command(flatten)]
    pub common: InstallOptions,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub output: OutputFormat,
}

fn count(text: &str) -> Result<u8, String> {
    match text {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("a federation has 1, 3 or 5 servers".to_owned()),
    }
}

/// The output of `sealane federation install`.
#[derive(Debug, Serialize)]
struct FederationInstallOutput {
    federation: String,
    servers: Vec<Value>,
    context: String,
    /// The id of another federation that the servers' cluster is a member of; `null` if there is none.
    member_of: Option<String>,
}

/// Installs the servers of a federation, and waits until they respond.
///
/// # Errors
/// The error names the failed step.
pub async fn run(args: InstallArgs) -> Result<()> {
    install(args).await.map_err(explain_address_count)
}

async fn install(args: InstallArgs) -> Result<()> {
    args.common.ensure_readable()?;
    let (cluster, charts) = (KubectlCluster::new(&args.kube_context), UnpackedCharts::unpack()?);
    let release =
        ChartRelease { cluster: &cluster, charts: &charts, chart: CHART, files: &args.common.values };
    let current_values = step("check for installed servers", release.values()).await?;
    let platform = step("detect the platform", Platform::of(&cluster, &args.common)).await?;
    platform.ensure_supported(&args.common, current_values.is_some())?;
    let values = match current_values {
        Some(current_values) => {
            ensure_unchanged(&current_values, &args)?;
            current_values
        }
        None => step("determine the servers' external addresses", values(&release, &args, &platform)).await?,
    };
    let labels = match platform.aws {
        Some(aws) if exposure(&values) == Expose::LoadBalancer => aws.readiness_gate_labels(),
        _ => MetadataMap::new(),
    };
    if args.common.dry_run {
        return print_plan(args.output, &args.common, release, values, None, labels).await;
    }
    step("install the CRDs", async {
        ensure_namespace(&cluster).await?;
        aws::label_namespace(&cluster, NAMESPACE, &labels).await?;
        crds::for_servers(&release).await
    })
    .await?;
    step("install the servers", release.install(&values)).await?;
    let timeout = platform.registration_timeout();
    step("start the servers", rollout::wait_ready(&cluster, "federation", timeout)).await?;
    let mut installed = step("query the servers", query_with_retries(&args.kube_context, timeout)).await?;
    // Ignore errors: the user may not be allowed to read the cluster's ClusterProperty, and the membership is only
    // informational.
    let member_of = membership::federation(&cluster).await.ok().flatten();
    installed.member_of = member_of.filter(|other| *other != installed.federation);
    output::print(args.output, &installed, text)
}

/// Adds advice to the chart's error that the number of addresses differs from the number of servers. This happens because
/// the command plans addresses for `--servers`, and does not read a replica count from the values files.
fn explain_address_count(error: anyhow::Error) -> anyhow::Error {
    if !format!("{error:#}").contains(ADDRESS_COUNT_ERROR) {
        return error;
    }
    error.context(
        "the number of servers differs from the number of addresses. For a first installation, give the \
         number with --servers, even if a --values file sets servers.replicas. For installed servers, see \
         docs/operate/servers.md",
    )
}

/// The chart values for a first installation.
async fn values(release: &ChartRelease<'_>, args: &InstallArgs, platform: &Platform) -> Result<Value> {
    let count = args.servers.unwrap_or(DEFAULT_SERVER_COUNT);
    let expose = match args.common.expose {
        Some(expose) => expose,
        None => expose::default_expose(release.cluster, platform).await?,
    };
    match expose {
        Expose::None => return Ok(expose::servers(expose, &[], count)),
        Expose::NodePort => {
            return Ok(expose::servers(expose, NodeAddresses::of(release.cluster).await?.hosts(), count));
        }
        Expose::LoadBalancer => {}
    }
    args.common.ensure_not_dry_run("servers.addresses")?;
    ensure_namespace(release.cluster).await?;
    let mut values = expose::servers(expose, &expose::placeholder_hosts(count), count);
    if let Some(aws) = platform.aws
        && let Some(annotations) = aws.annotations(release, &values).await?
    {
        values["external"]["annotations"] = annotations.into();
    }
    let hosts = expose::create_load_balancers(release, &values).await?;
    values["servers"] = expose::servers(expose, &hosts, count)["servers"].take();
    Ok(values)
}

/// The `--expose` mode that these chart values correspond to.
fn exposure(values: &Value) -> Expose {
    match (&values["external"]["enabled"], values["external"]["type"].as_str()) {
        (Value::Bool(true), Some("NodePort")) => Expose::NodePort,
        (Value::Bool(true), _) => Expose::LoadBalancer,
        _ => Expose::None,
    }
}

/// Rejects `--servers` or `--expose` if they would change servers that are already installed, since those recorded their
/// addresses when they joined.
fn ensure_unchanged(current_values: &Value, args: &InstallArgs) -> Result<()> {
    let count = current_values["servers"]["replicas"].as_u64().unwrap_or(DEFAULT_SERVER_COUNT.into());
    let expose = exposure(current_values);
    ensure!(
        args.servers.is_none_or(|servers| u64::from(servers) == count)
            && args.common.expose.is_none_or(|given| given == expose),
        "the servers are installed already (replicas: {count}), and --servers and --expose do not change them: \
         docs/operate/servers.md says how to add servers and how to change their addresses"
    );
    Ok(())
}

/// Queries the servers, with retries: the request goes to their advertised addresses, and a new load balancer may not
/// forward yet.
async fn query_with_retries(context: &str, timeout: Duration) -> Result<FederationInstallOutput> {
    let deadline = Instant::now() + timeout;
    loop {
        match query_status(context).await {
            Err(error) if Instant::now() < deadline => print_progress(&format!("  retrying: {error:#}")),
            result => return result,
        }
        sleep(STATUS_RETRY_DELAY).await;
    }
}

/// Queries the servers' status.
async fn query_status(context: &str) -> Result<FederationInstallOutput> {
    let status =
        HubCluster::new(context).sealane(&["--output=json".to_owned(), "status".to_owned()], b"").await?;
    let status: Value = serde_json::from_str(&status).context("cannot parse the servers' response")?;
    let federation = status["status"]["federation"]
        .as_str()
        .context("the servers' response has no federation id")?
        .to_owned();
    let servers = status["servers"].as_array().into_iter().flatten();
    let servers = servers.map(|s| json!({"id": s["id"], "address": s["address"]})).collect();
    Ok(FederationInstallOutput { federation, servers, context: context.to_owned(), member_of: None })
}

fn text(installed: &FederationInstallOutput) -> String {
    let FederationInstallOutput { federation, servers, context, member_of } = installed;
    let addresses: Vec<&str> = servers.iter().filter_map(|s| s["address"].as_str()).collect();
    let member = member_of.as_ref().map(|other| {
        format!(
            "\n\nThe cluster of the context {context} itself is a member of another federation, {other}, and stays one."
        )
    });
    format!(
        "The federation {federation} is running. Its servers: {}{}\n\nKeep a copy of the Secret \
         sealane-federation, which holds the federation's root key, in a safe place.\nAdd a cluster:\n  \
         sealane cluster add NAME --kube-context CONTEXT --federation-context {context}",
        addresses.join(", "),
        member.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: InstallArgs,
    }

    fn parse(more: &[&str]) -> Result<InstallArgs, clap::Error> {
        let line = ["install", "--kube-context", "hub"].iter().chain(more);
        Line::try_parse_from(line).map(|line| line.args)
    }

    #[test]
    fn output_mentions_hub_membership_in_another_federation() {
        let status = |member_of: Option<&str>| {
            let [federation, context] = ["07", "hub"].map(str::to_owned);
            let member_of = member_of.map(str::to_owned);
            text(&FederationInstallOutput { federation, servers: Vec::new(), context, member_of })
        };
        assert!(status(Some("08")).contains("context hub itself is a member of another federation, 08,"));
        assert!(!status(None).contains("another federation"));
    }

    #[test]
    fn installed_servers_keep_their_number_and_addresses() {
        let current_values = expose::servers(Expose::NodePort, &["10.0.0.1".to_owned()], 1);
        let nothing: &[&str] = &[];
        for same in [nothing, &["--servers", "1"], &["--expose", "node-port"]] {
            assert!(ensure_unchanged(&current_values, &parse(same).unwrap()).is_ok(), "{same:?}");
        }
        for other in [&["--servers", "3"][..], &["--expose", "load-balancer"]] {
            let refused = ensure_unchanged(&current_values, &parse(other).unwrap()).unwrap_err().to_string();
            assert!(refused.starts_with("the servers are installed already (replicas: 1)"), "{refused}");
        }
        // Servers that were installed by Helm, with default values.
        assert!(
            ensure_unchanged(&json!({}), &parse(&["--servers", "3", "--expose", "none"]).unwrap()).is_ok()
        );
        assert!(parse(&["--servers", "2"]).unwrap_err().to_string().contains("1, 3 or 5 servers"));
    }

    #[test]
    fn replicas_only_in_values_file_advises_servers_flag() {
        let explain = |status: &'static str| {
            explain_address_count(anyhow::Error::msg(status).context("cannot install")).to_string()
        };
        let chart = "servers.addresses has 3 entries for 1 servers: give one for each, or none";
        assert!(explain(chart).contains("give the number with --servers"));
        assert_eq!(explain("Unauthorized"), "cannot install");
    }
}
