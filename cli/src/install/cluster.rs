//! `sealane cluster add --kube-context`: admits a cluster to the federation, and installs Sealane in it.

use super::aws::{self, MetadataMap};
use super::charts::UnpackedCharts;
use super::client_only::{self, NotCallableReason};
use super::dry_run::print_plan;
use super::membership::MembershipState;
use super::options::{Expose, InstallOptions};
use super::platform::Platform;
use super::release::ChartRelease;
use super::steps::{ensure_namespace, step};
use super::{admission, cidr_overlap, crds, dns_setup, expose, ingress, lanes, orphaned_gateways, rollout};
use crate::install::cluster_add::{self, AddArgs, JoinValues};
use crate::k8s::hub::ServerAccess;
use crate::k8s::tools::selector;
use crate::k8s::tools::{KubectlCluster, NAMESPACE};
use anyhow::{Context, Result, bail};
use sealane_client::output::{self, OutputFormat, print_progress};
use sealane_core::name::NetworkName;
use sealane_core::node_mode::NODE_PROXY;
use sealane_proto::federation::v1::add_cluster_request::{Discovery, GivenKeys, Issuer};
use sealane_trust::oidc;
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;

const CHART: &str = "sealane-cluster";

/// The output for a cluster that was added and is running.
#[derive(Debug, Serialize)]
struct ClusterAddOutput {
    cluster: String,
    federation: String,
    trust_domain: String,
    /// The clusters that the new cluster's probes reach. Their probes reach the new cluster too, unless it is not callable.
    reached: Vec<String>,
    /// Why other clusters cannot call the new cluster; `null` if they can, or if it has no gateways.
    uncalled: Option<NotCallableReason>,
    /// What the user must do so that the cluster resolves `clusterset.local`; `null` if it does.
    dns_step: Option<String>,
}

/// Adds a cluster, and waits until its agent and gateways are ready and probes pass to another cluster's gateways. Probes
/// must also pass back, unless the cluster is not callable.
///
/// # Errors
/// The error names the failed step. Also fails if pod addresses overlap within the network; if that is known in advance,
/// nothing is changed.
pub(super) async fn run(
    servers: ServerAccess<'_>,
    context: &str,
    args: &AddArgs,
    format: OutputFormat,
) -> Result<()> {
    args.common.ensure_readable()?;
    let (cluster, charts) = (KubectlCluster::new(context), UnpackedCharts::unpack()?);
    let release =
        ChartRelease { cluster: &cluster, charts: &charts, chart: CHART, files: &args.common.values };
    let current_values = step("inspect the cluster", release.values()).await?;
    let platform = step("detect the platform", Platform::of(&cluster, &args.common)).await?;
    platform.ensure_supported(&args.common, current_values.is_some())?;
    let current_values = match current_values {
        Some(values) => values,
        None => first_install_values(&read_values_files(&charts, &args.common)?),
    };
    let membership = MembershipState::of(servers, &cluster);
    let membership = step("check whether the cluster is already a member", membership).await?;
    // Run this check outside the `step` helper, which would prefix the error with a misleading installation step name.
    membership.ensure_can_join(&cluster, &args.name)?;
    let issuer = step("read the cluster's token signing keys", issuer(&cluster, args, &platform)).await?;
    admission::ensure_no_conflict(servers, args, &issuer).await?;
    let mut values = step(
        "determine how other clusters reach the gateways",
        values_with_gateways(&cluster, current_values, args, &platform),
    )
    .await?;
    if let Some(network) = network(servers, release, &values, args, &issuer).await? {
        cidr_overlap::ensure_no_overlap(servers, &cluster, args.name.as_str(), &network).await?;
    }
    let what = if args.common.dry_run {
        "get the cluster's join settings from the servers"
    } else {
        "add the cluster to the federation"
    };
    let added = step(what, cluster_add::admit(servers, args, issuer.clone())).await?;
    merge_values(join_values(&added, args), &mut values);
    let labels = configure_load_balancer(&release, &args.common, &platform, &mut values).await?;
    if args.common.dry_run {
        let admission = admission::planned(servers, args, &issuer).await?;
        return print_plan(format, &args.common, release, values, admission, labels).await;
    }
    step("install the CRDs", async {
        ensure_namespace(&cluster).await?;
        aws::label_namespace(&cluster, NAMESPACE, &labels).await?;
        crds::release_for(&release).install(&json!({})).await
    })
    .await?;
    ingress::prepare(&cluster, args.ingress_namespaces.as_ref(), &labels).await?;
    let orphans = step("install the agent and the gateways", async {
        let orphans = orphaned_gateways::find(&cluster).await?;
        release.install(&values).await.map(|()| orphans)
    })
    .await?;
    admission::write(servers, args, &issuer).await?;
    step("start the agent", rollout::wait_ready(&cluster, "agent", Duration::ZERO)).await?;
    if args.node_proxy {
        step("start the node proxy", wait_for_node_proxy(&cluster)).await?;
    }
    if !orphans.is_empty() {
        step(
            "replace the gateways that have the cluster's previous root",
            orphaned_gateways::replace(&cluster, &orphans),
        )
        .await?;
    }
    // Configure DNS before waiting for the gateways: a DNS server may take two minutes to reload.
    let dns_step =
        step("configure the cluster's DNS for clusterset.local", dns_setup::configure_dns(context)).await?;
    let (reached, not_callable) =
        start_gateways(servers, &cluster, args, platform.registration_timeout()).await?;
    let overlap = cidr_overlap::find(servers, &added.cluster, args.network.as_ref());
    if let Some(problem) = step("check for overlapping pod addresses in the same network", overlap).await? {
        bail!("cluster {} is a member now, but {problem}", added.cluster);
    }
    let JoinValues { cluster, federation, trust_domain, .. } = added;
    output::print(
        format,
        &ClusterAddOutput { cluster, federation, trust_domain, reached, uncalled: not_callable, dns_step },
        text,
    )
}

async fn wait_for_node_proxy(cluster: &KubectlCluster) -> Result<()> {
    let (namespace, daemon_set) = (format!("--namespace={NODE_PROXY}"), format!("daemonset/{NODE_PROXY}"));
    let waited =
        cluster.kubectl(&["rollout", "status", &namespace, &daemon_set, "--timeout=280s"], b"").await;
    waited
        .map(drop)
        .with_context(|| format!("`kubectl describe {namespace} {daemon_set}` and its pods' logs show why"))
}

/// The values that a new release starts from. Values files override them, and an existing release keeps its own.
///
/// Injection stays off with `rbac.create=false`, because the agent may lack the permissions for it.
fn first_install_values(files: &[String]) -> Value {
    // Helm reports invalid files. The last file that sets the value wins.
    let rbac_create = files.iter().rev().find_map(|text| {
        let values: Value = serde_saphyr::from_str(text).ok()?;
        values["rbac"]["create"].as_bool()
    });
    if rbac_create == Some(false) { json!({}) } else { json!({"injection": {"enabled": true}}) }
}

/// Reads the regular files of `--values`. A pipe can be read only once, so it is left for Helm.
fn read_values_files(charts: &UnpackedCharts, common: &InstallOptions) -> Result<Vec<String>> {
    let files: Vec<_> = common.values.iter().filter(|file| file.is_file()).cloned().collect();
    let read = |path: String| std::fs::read_to_string(&path).with_context(|| format!("cannot read {path}"));
    charts.values_in_utf8(&files)?.into_iter().map(read).collect()
}

/// Waits until the new cluster's gateways are ready, if it has any. Returns the clusters that their probes reach, and the
/// reason, if any, why other clusters cannot call the new one.
async fn start_gateways(
    servers: ServerAccess<'_>,
    cluster: &KubectlCluster,
    args: &AddArgs,
    registration_timeout: Duration,
) -> Result<(Vec<String>, Option<NotCallableReason>)> {
    if rollout::workloads(cluster, &selector("gateway")).await?.is_empty() {
        return Ok((Vec::new(), None));
    }
    step("start the gateways", rollout::wait_ready(cluster, "gateway", registration_timeout)).await?;
    if args.common.expose != Some(Expose::None) {
        step(
            "find the gateways' load balancer, if they have one",
            expose::wait_for_gateway_load_balancer(cluster),
        )
        .await?;
    }
    let not_callable = client_only::find(servers, cluster, args.name.as_str());
    let not_callable = step("check whether other clusters can call this one", not_callable).await?;
    let test = lanes::verify_lanes(servers, cluster, args.name.as_str(), not_callable, registration_timeout);
    Ok((step("test the connection to other clusters", test).await?, not_callable))
}

/// Adds the AWS annotations for the gateways' load balancer to the chart values. Returns the labels that Sealane's namespace
/// needs.
async fn configure_load_balancer(
    release: &ChartRelease<'_>,
    common: &InstallOptions,
    platform: &Platform,
    values: &mut Value,
) -> Result<MetadataMap> {
    let Some(aws) = platform.aws.filter(|_| common.expose != Some(Expose::None)) else {
        return Ok(MetadataMap::new());
    };
    let annotations = aws.annotations(release, values);
    let Some(annotations) = step("configure the gateways' load balancer", annotations).await? else {
        return Ok(MetadataMap::new());
    };
    ingress::set_load_balancer_defaults(aws.ingress_annotations(&annotations), values);
    merge_values(json!({"gateway": {"service": {"annotations": annotations}}}), values);
    if values["gateway"]["lingerSeconds"].is_null() {
        values["gateway"]["lingerSeconds"] = json!(aws::GATEWAY_LINGER_SECONDS);
    }
    Ok(aws.readiness_gate_labels())
}

/// The cluster's configured network, if any. The `--values` files take precedence, so the chart is rendered with them to
/// find it, unless one is a pipe that can be read only once.
async fn network(
    servers: ServerAccess<'_>,
    release: ChartRelease<'_>,
    values: &Value,
    args: &AddArgs,
    issuer: &Issuer,
) -> Result<Option<String>> {
    if args.common.dry_run || !args.common.can_be_checked() {
        return Ok(stated_network(args.network.as_ref(), values));
    }
    step("use the files of --values", async {
        let mut planned = values.clone();
        merge_values(join_values(&cluster_add::preview(servers, args, issuer).await?, args), &mut planned);
        Ok(rendered_network(&release.render(&planned).await?).map(str::to_owned))
    })
    .await
}

/// The cluster's network name: the value of `--network`, or else the one that the Helm release keeps from an earlier
/// installation.
fn stated_network(requested: Option<&NetworkName>, values: &Value) -> Option<String> {
    let current = values["cluster"]["network"].as_str().filter(|network| !network.is_empty());
    requested.map(NetworkName::as_str).or(current).map(str::to_owned)
}

/// Extracts the value of the agent's `--network` flag from rendered Helm manifests.
fn rendered_network(manifests: &str) -> Option<&str> {
    manifests.lines().find_map(|line| line.trim().strip_prefix("- --network="))
}

/// The issuer of the cluster's tokens: from the flags, or else read from the cluster.
async fn issuer(cluster: &KubectlCluster, args: &AddArgs, platform: &Platform) -> Result<Issuer> {
    if args.jwks.is_some() || args.oidc_issuer.is_some() {
        return cluster_add::issuer(args);
    }
    if let Some(url) = &platform.rotating_issuer {
        print_progress(&format!(
            "  EKS rotates its signing keys, so the servers fetch them from {url}. If they cannot reach it, give --jwks"
        ));
        return Ok(Issuer::Discovery(Discovery { url: url.clone(), authorities: Vec::new() }));
    }
    let jwks = cluster.kubectl(&["get", "--raw", "/openid/v1/jwks"], b"").await?.into_bytes();
    oidc::keys(&jwks).context("the API server's JWKS response")?;
    Ok(Issuer::Keys(GivenKeys { name: String::new(), jwks }))
}

/// The release's values with gateways enabled. Existing gateway settings stay unless `--expose` is given.
async fn values_with_gateways(
    cluster: &KubectlCluster,
    mut current_values: Value,
    args: &AddArgs,
    platform: &Platform,
) -> Result<Value> {
    let expose = match args.common.expose {
        Some(Expose::None) => return Ok(current_values),
        None if has_gateways(&current_values) => return Ok(current_values),
        Some(expose) => expose,
        None => expose::default_expose(cluster, platform).await?,
    };
    if expose == Expose::NodePort
        && let Some(service) = current_values.pointer_mut("/gateway/service")
    {
        aws::clear_load_balancer_type(service);
    }
    merge_values(expose::gateway(expose), &mut current_values);
    Ok(current_values)
}

/// Whether the values enable gateways, or give their addresses.
fn has_gateways(values: &Value) -> bool {
    let addresses = values["cluster"]["gatewayAddresses"].as_array();
    values["gateway"]["enabled"] == true || addresses.is_some_and(|addresses| !addresses.is_empty())
}

/// The chart values that the agent needs to join.
fn join_values(added: &JoinValues, args: &AddArgs) -> Value {
    let mut values = json!({"join": {
        "method": "serviceAccount",
        "cluster": added.cluster,
        "federation": added.federation,
        "root": added.root,
        "servers": added.servers,
    }});
    if args.node_proxy {
        (values["nodeProxy"], values["injection"]) = (json!({"enabled": true}), json!({"enabled": true}));
    }
    if let Some(namespaces) = &args.ingress_namespaces {
        values["ingress"]["namespaces"] = ingress::chart_value(namespaces);
    }
    if let Some(network) = &args.network {
        values["cluster"]["network"] = json!(network.to_string());
    }
    values
}

/// Merges values as Helm does: objects are merged, and everything else is replaced.
fn merge_values(overlay: Value, values: &mut Value) {
    match (values, overlay) {
        (Value::Object(values), Value::Object(overlay)) => {
            for (key, value) in overlay {
                merge_values(value, values.entry(key).or_insert(Value::Null));
            }
        }
        (values, overlay) => *values = overlay,
    }
}

fn text(joined: &ClusterAddOutput) -> String {
    let ClusterAddOutput { cluster, federation, trust_domain, reached, uncalled: not_callable, dns_step } =
        joined;
    let others = reached.join(", ");
    let directions = match not_callable {
        _ if reached.is_empty() => String::new(),
        None => format!(" Probes pass in both directions between its gateways and those of: {others}."),
        Some(_) => format!(" It can call others: probes pass from its gateways to those of: {others}."),
    };
    let not_callable = not_callable.map(|why| format!(" {why}.")).unwrap_or_default();
    let dns_step = dns_step.as_ref().map(|step| format!("\n\n{step}")).unwrap_or_default();
    format!(
        "Cluster {cluster} is a member of the federation {federation}, with the trust domain {trust_domain}.{directions}{not_callable}{dns_step}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_values_are_merged_with_those_of_the_command() {
        let mut values = json!({
            "cluster": {"network": "flat", "gatewayAddresses": ["a:1", "b:1"]}, "agent": {"replicas": 2},
            "join": {"method": "token"},
        });
        assert!(has_gateways(&values) && !has_gateways(&json!({"gateway": {"enabled": false}})));
        merge_values(expose::gateway(Expose::NodePort), &mut values);
        merge_values(json!({"join": {"method": "serviceAccount", "cluster": "east"}}), &mut values);
        assert_eq!(values["cluster"], json!({"network": "flat", "gatewayAddresses": []}));
        assert!(has_gateways(&values));
        assert_eq!(values["agent"], json!({"replicas": 2}));
        assert_eq!(values["join"], json!({"method": "serviceAccount", "cluster": "east"}));
    }

    #[test]
    fn first_install_enables_injection_unless_rbac_is_off() {
        let injects = |files: &[&str]| {
            let files: Vec<String> = files.iter().map(|text| (*text).to_owned()).collect();
            first_install_values(&files)["injection"]["enabled"] == true
        };
        let (off, on) = ("rbac:\n  create: false\n", "rbac: {create: true}");
        assert!(injects(&[]) && injects(&[off, on]));
        assert!(!injects(&[off]) && !injects(&[on, off, "agent: {replicas: 1}"]));
    }

    #[test]
    fn output_names_the_open_directions() {
        let joined = |reached: &[&str], not_callable| {
            let reached = reached.iter().map(|name| (*name).to_owned()).collect();
            let [cluster, federation, trust_domain] = ["west", "07", "west.fed"].map(str::to_owned);
            text(&ClusterAddOutput {
                cluster,
                federation,
                trust_domain,
                reached,
                uncalled: not_callable,
                dns_step: None,
            })
        };
        let first = "Cluster west is a member of the federation 07, with the trust domain west.fed.";
        assert_eq!(joined(&[], None), first);
        let both =
            format!("{first} Probes pass in both directions between its gateways and those of: east, hub.");
        assert_eq!(joined(&["east", "hub"], None), both);
        let one = format!(
            "{first} It can call others: probes pass from its gateways to those of: east. No cluster of "
        );
        assert!(joined(&["east"], Some(NotCallableReason::NoAddress)).starts_with(&one));
        assert!(
            joined(&[], Some(NotCallableReason::NoExports))
                .starts_with(&format!("{first} No other cluster can call it"))
        );
    }

    #[test]
    fn output_ends_with_the_dns_step() {
        let [cluster, federation, trust_domain] = ["west", "07", "west.fed"].map(str::to_owned);
        let (uncalled, dns_step) = (Some(NotCallableReason::NoExports), Some("Set up DNS.".to_owned()));
        let reached = vec!["east".to_owned()];
        let text = text(&ClusterAddOutput { cluster, federation, trust_domain, reached, uncalled, dns_step });
        assert!(text.ends_with(".\n\nSet up DNS."), "{text}");
    }

    #[test]
    fn the_network_of_values_files_is_read_from_the_agent_s_arguments() {
        let manifests = |more: &str| format!("  args:\n    - agent\n    - {more}\n    - --log=info\n");
        assert_eq!(rendered_network(&manifests("--network=flat")), Some("flat"));
        assert_eq!(rendered_network(&manifests("--zone=a")), None);
    }

    #[test]
    fn the_network_that_the_release_keeps_counts_unless_another_is_given() {
        let values = |network: &str| json!({"cluster": {"network": network}});
        let own = NetworkName::parse("west").unwrap();
        assert_eq!(stated_network(None, &values("flat")).as_deref(), Some("flat"));
        assert_eq!(stated_network(Some(&own), &values("flat")).as_deref(), Some("west"));
        assert_eq!([stated_network(None, &values("")), stated_network(None, &json!({}))], [None, None]);
    }
}
