//! Checks that the gateways of a new cluster and of another cluster reach each other, using the results of their health
//! probes. For a cluster that only calls others, the outbound direction is enough.
//!
//! Clusters that share no service do not learn or probe each other's gateways. So the new cluster exports an empty Service
//! during the check.

use super::aws;
use super::client_only::NotCallableReason;
use crate::k8s::hub::ServerAccess;
use crate::k8s::tools::KubectlCluster;
use anyhow::{Context, Result, bail};
use sealane_api::{Cluster as Member, LaneVerdict, Standing};
use sealane_client::output::print_progress;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout for probes to succeed.
const PROBE_WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between queries to the servers for probe results.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The Service that is exported for the test, in a namespace that every cluster has.
const TEST_SERVICE_NAME: &str = "sealane-joining";
const NAMESPACE: &str = "--namespace=default";
/// The field manager of everything that this command applies.
pub(super) const FIELD_MANAGER: &str = "sealane";

/// The state of the lanes (probed connections) between the new cluster and the other clusters that have gateways.
#[derive(Debug, PartialEq, Eq)]
enum LaneCheck {
    /// No other live cluster has gateways.
    NoPeers,
    /// Gateway probes pass between the new cluster and these clusters: outbound, and also inbound if the new cluster is
    /// callable.
    Up(Vec<String>),
    /// No gateway probe passes between the new cluster and any other. `why` describes each direction, and `probes` says
    /// whether waiting can help.
    NotUp { why: Vec<String>, probes: ProbeProgress },
}

/// Whether gateway probes between the new cluster and the others have run, or can still be expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeProgress {
    /// At least one gateway probe between the new cluster and another has run.
    Ran,
    /// No gateway probe between the new cluster and another has run yet.
    Pending,
    /// No gateway probe will run: the clusters share no service, and the new cluster is not allowed to export one.
    NotExpected,
}

/// Waits for gateway probes between the new cluster and the others. Returns the clusters with which they pass, in both
/// directions if the new cluster is callable. Empty if no other cluster has a gateway.
pub(super) async fn verify_lanes(
    servers: ServerAccess<'_>,
    cluster: &KubectlCluster,
    name: &str,
    not_callable: Option<NotCallableReason>,
    registration_timeout: Duration,
) -> Result<Vec<String>> {
    let reached = wait_for_lanes(servers, cluster, name, not_callable, registration_timeout).await;
    // Always delete the temporary ServiceExport that triggers the gateway probes: an interrupted earlier run may have left
    // one.
    let cleanup = delete_test_export(cluster).await;
    let reached = reached?;
    cleanup.map(|()| reached)
}

async fn wait_for_lanes(
    servers: ServerAccess<'_>,
    cluster: &KubectlCluster,
    name: &str,
    not_callable: Option<NotCallableReason>,
    registration_timeout: Duration,
) -> Result<Vec<String>> {
    match check_lanes(servers, name, not_callable).await? {
        LaneCheck::NoPeers => return Ok(Vec::new()),
        LaneCheck::Up(reached) => return Ok(reached),
        LaneCheck::NotUp { .. } => {}
    }
    if not_callable != Some(NotCallableReason::NoExports) {
        create_test_export(cluster).await?;
    }
    let timeout = probe_timeout(&servers.clusters().await?.clusters, registration_timeout);
    wait(servers, name, not_callable, timeout).await
}

/// Deletes the test export. Objects of this name that others wrote stay.
async fn delete_test_export(cluster: &KubectlCluster) -> Result<()> {
    for kind in ["serviceexports.multicluster.x-k8s.io", "services"] {
        let object = format!("{kind}/{TEST_SERVICE_NAME}");
        let get_args =
            ["get", &object, NAMESPACE, "--ignore-not-found", "--show-managed-fields", "--output=json"];
        if is_managed_output(&cluster.kubectl(&get_args, b"").await?)? {
            let args = ["delete", &object, NAMESPACE, "--ignore-not-found", "--wait=false"];
            cluster.kubectl(&args, b"").await?;
        }
    }
    Ok(())
}

/// Whether this command is the only field manager of an object, apart from its status.
pub(super) fn is_managed(object: &Value) -> bool {
    let entries = object["metadata"]["managedFields"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut writers = entries.iter().filter(|entry| entry["subresource"] != "status").peekable();
    writers.peek().is_some() && writers.all(|entry| entry["manager"] == FIELD_MANAGER)
}

/// Whether this command is the only field manager of the object that kubectl printed (see `is_managed`). False for empty
/// output, which means that there is no object.
fn is_managed_output(stdout: &str) -> Result<bool> {
    if stdout.trim().is_empty() {
        return Ok(false);
    }
    let object: Value = serde_json::from_str(stdout).context("kubectl did not print JSON")?;
    Ok(is_managed(&object))
}

async fn check_lanes(
    servers: ServerAccess<'_>,
    name: &str,
    not_callable: Option<NotCallableReason>,
) -> Result<LaneCheck> {
    Ok(evaluate_lanes(&servers.clusters().await?.clusters, name, not_callable))
}

/// The timeout for probes to succeed. It is longer if any member is behind an AWS load balancer, which may still be
/// registering its targets.
fn probe_timeout(members: &[Member], registration_timeout: Duration) -> Duration {
    let mut gateways = members.iter().flat_map(|member| &member.gateways);
    if gateways.any(|gateway| aws::is_load_balancer_address(&gateway.address)) {
        return PROBE_WAIT_TIMEOUT + registration_timeout.max(aws::REGISTRATION_TIMEOUT);
    }
    PROBE_WAIT_TIMEOUT + registration_timeout
}

async fn wait(
    servers: ServerAccess<'_>,
    name: &str,
    not_callable: Option<NotCallableReason>,
    timeout: Duration,
) -> Result<Vec<String>> {
    let deadline = Instant::now() + timeout;
    loop {
        match check_lanes(servers, name, not_callable).await? {
            LaneCheck::NoPeers => return Ok(Vec::new()),
            LaneCheck::Up(reached) => return Ok(reached),
            LaneCheck::NotUp { why, probes }
                if probes == ProbeProgress::NotExpected || Instant::now() >= deadline =>
            {
                let why = why.join("; ");
                if probes == ProbeProgress::Ran {
                    let needed =
                        if not_callable.is_some() { "to another cluster" } else { "in both directions" };
                    bail!(
                        "no probe passes {needed} after {} s: {why}. Check that the clusters reach each other's gateways at \
                         the addresses that `sealane clusters NAME` shows",
                        timeout.as_secs()
                    );
                }
                let unshared = match not_callable {
                    Some(NotCallableReason::NoExports) => {
                        "this cluster may not export services and imports none from the others"
                    }
                    Some(NotCallableReason::NoAddress) | None => {
                        "no cluster is allowed to share one in the namespace default"
                    }
                };
                print_progress(&format!(
                    "  not tested: the clusters begin to probe each other when they share a service, and {unshared} ({why})"
                ));
                return Ok(Vec::new());
            }
            LaneCheck::NotUp { .. } => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Exports a Service without endpoints, so that the clusters start probing each other.
async fn create_test_export(cluster: &KubectlCluster) -> Result<()> {
    // Add a label: the API server records no field manager for an object that has only a name.
    let labels = json!({"app.kubernetes.io/managed-by": FIELD_MANAGER});
    let metadata = json!({"name": TEST_SERVICE_NAME, "namespace": "default", "labels": labels});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 443}]}},
        {"apiVersion": "multicluster.x-k8s.io/v1alpha1", "kind": "ServiceExport", "metadata": metadata},
    ]});
    let manager = format!("--field-manager={FIELD_MANAGER}");
    let args = ["apply", "--server-side", &manager, NAMESPACE, "--filename=-"];
    cluster.kubectl(&args, objects.to_string().as_bytes()).await.map(drop)
}

fn evaluate_lanes(members: &[Member], name: &str, not_callable: Option<NotCallableReason>) -> LaneCheck {
    let reachable = |m: &&Member| m.name != name && m.standing == Standing::Live && !m.gateways.is_empty();
    let others: Vec<&Member> = members.iter().filter(reachable).collect();
    if others.is_empty() {
        return LaneCheck::NoPeers;
    }
    let Some(own) = members.iter().find(|m| m.name == name) else {
        return LaneCheck::NotUp {
            why: vec![format!("{name} has not joined yet")],
            probes: ProbeProgress::Pending,
        };
    };
    let is_open = |other: &&Member| {
        directions(own, other, not_callable).all(|(from, to)| lane(from, to) == Some(LaneVerdict::Up))
    };
    let open: Vec<String> = others.iter().copied().filter(is_open).map(|m| m.name.clone()).collect();
    if !open.is_empty() {
        return LaneCheck::Up(open);
    }
    let all = others.iter().copied().flat_map(|other| directions(own, other, not_callable));
    let all: Vec<(&Member, &Member)> = all.collect();
    let is_synced = own.session.as_ref().is_some_and(|session| session.synced);
    let probes = if all.iter().any(|(from, to)| lane(from, to).is_some()) {
        ProbeProgress::Ran
    } else if not_callable == Some(NotCallableReason::NoExports) && is_synced && own.imports == 0 {
        ProbeProgress::NotExpected
    } else {
        ProbeProgress::Pending
    };
    LaneCheck::NotUp { why: all.into_iter().map(|(from, to)| describe_direction(from, to)).collect(), probes }
}

/// The directions in which probes can pass between the new cluster and another: outbound, and also inbound if the new
/// cluster is callable.
fn directions<'a>(
    own: &'a Member,
    other: &'a Member,
    not_callable: Option<NotCallableReason>,
) -> impl Iterator<Item = (&'a Member, &'a Member)> {
    std::iter::once((own, other)).chain(not_callable.is_none().then_some((other, own)))
}

/// Describes the probe result from one cluster to another.
fn describe_direction(from: &Member, to: &Member) -> String {
    let verdict = match lane(from, to) {
        Some(LaneVerdict::Up) => "passes".to_owned(),
        Some(LaneVerdict::Down) => "fails".to_owned(),
        None if to.gateways.is_empty() => format!("the gateways of {} have no address yet", to.name),
        None => "not probed yet".to_owned(),
    };
    format!("{} to {}: {verdict}", from.name, to.name)
}

/// The state of the lane from one cluster to another: up or down, according to the first cluster's probes; `None` if it has
/// no result.
fn lane(from: &Member, to: &Member) -> Option<LaneVerdict> {
    from.lanes.iter().find(|lane| lane.to == to.name).map(|lane| lane.verdict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::fixtures::member;

    fn not_up(why: &[&str], probes: ProbeProgress) -> LaneCheck {
        LaneCheck::NotUp { why: why.iter().map(|text| (*text).to_owned()).collect(), probes }
    }

    #[test]
    fn probes_wait_for_a_new_aws_load_balancer_on_either_side() {
        let mut members = [member("east", &[]), member("west", &[])];
        let on_aws = PROBE_WAIT_TIMEOUT + aws::REGISTRATION_TIMEOUT;
        assert_eq!(probe_timeout(&members, Duration::ZERO), PROBE_WAIT_TIMEOUT);
        assert_eq!(probe_timeout(&members, aws::REGISTRATION_TIMEOUT), on_aws);
        members[0].gateways[0].address = "k8s-sealane-0a.elb.eu-west-1.amazonaws.com:15443".to_owned();
        assert_eq!(probe_timeout(&members, Duration::ZERO), on_aws);
    }

    #[test]
    fn only_objects_managed_by_this_command_are_deleted() {
        let ours =
            |entries: Value| is_managed_output(&json!({"metadata": {"managedFields": entries}}).to_string());
        let entry = |manager: &str| json!({"manager": manager, "operation": "Apply"});
        let status = json!({"manager": "sealane-agent", "operation": "Apply", "subresource": "status"});
        assert!(ours(json!([entry("sealane"), status])).unwrap());
        // An object that another writer created does not count as ours, even after this command applied it and so added a
        // second field manager entry.
        for others in
            [json!([entry("kubectl")]), json!([entry("kubectl"), entry("sealane")]), json!([status])]
        {
            assert!(!ours(others.clone()).unwrap(), "{others}");
        }
        assert!(!ours(Value::Null).unwrap() && !is_managed_output("").unwrap());
    }

    #[test]
    fn lane_check_needs_probes_in_both_directions() {
        let evaluate = |members: &[Member]| evaluate_lanes(members, "west", None);
        assert_eq!(evaluate(&[member("west", &[])]), LaneCheck::NoPeers);
        let without_gateway = Member { gateways: Vec::new(), ..member("east", &[]) };
        assert_eq!(evaluate(&[member("west", &[]), without_gateway]), LaneCheck::NoPeers);

        let east = member("east", &[("west", "up")]);
        let both = [east.clone(), member("west", &[("east", "up")]), member("north", &[])];
        assert_eq!(evaluate(&both), LaneCheck::Up(vec!["east".to_owned()]));
        let expected = not_up(&["west to east: fails", "east to west: passes"], ProbeProgress::Ran);
        assert_eq!(evaluate(&[east, member("west", &[("east", "down")])]), expected);
        let expected =
            not_up(&["west to east: not probed yet", "east to west: not probed yet"], ProbeProgress::Pending);
        assert_eq!(evaluate(&[member("east", &[]), member("west", &[])]), expected);

        // Test case: other clusters should be able to call the new cluster, but its gateways have no address.
        let unreached = Member { gateways: Vec::new(), ..member("west", &[("east", "up")]) };
        let why = ["west to east: passes", "east to west: the gateways of west have no address yet"];
        assert_eq!(evaluate(&[member("east", &[]), unreached]), not_up(&why, ProbeProgress::Ran));
    }

    #[test]
    fn uncallable_cluster_needs_only_one_direction() {
        let (east, west) = (member("east", &[]), member("west", &[("east", "up")]));
        let without_address = Member { gateways: Vec::new(), ..west.clone() };
        let open = LaneCheck::Up(vec!["east".to_owned()]);
        assert_eq!(
            evaluate_lanes(&[east.clone(), without_address], "west", Some(NotCallableReason::NoAddress)),
            open
        );
        assert_eq!(evaluate_lanes(&[east.clone(), west], "west", Some(NotCallableReason::NoExports)), open);

        let down = [east.clone(), member("west", &[("east", "down")])];
        let expected = not_up(&["west to east: fails"], ProbeProgress::Ran);
        assert_eq!(evaluate_lanes(&down, "west", Some(NotCallableReason::NoAddress)), expected);

        // Clusters that share no service do not probe each other, and a cluster that may export nothing cannot start the
        // probes with a test export.
        let session = json!({
            "id": "1", "instance": "1", "opened": "", "synced": true, "sequence": 1, "fenced": null, "closed": false,
            "refused": null,
        });
        let synced = Member { session: serde_json::from_value(session).unwrap(), ..member("west", &[]) };
        let members = [east, synced];
        let why = ["west to east: not probed yet"];
        assert_eq!(
            evaluate_lanes(&members, "west", Some(NotCallableReason::NoExports)),
            not_up(&why, ProbeProgress::NotExpected)
        );
        assert_eq!(
            evaluate_lanes(&members, "west", Some(NotCallableReason::NoAddress)),
            not_up(&why, ProbeProgress::Pending)
        );
    }
}
