//! Checks by their probes that a new cluster's gateway and another cluster's reach each other. For a cluster that only calls
//! others, the outbound direction is enough.
//!
//! Clusters that share no service do not learn or probe each other's gateways. So the new cluster exports an empty Service
//! during the check.

use super::aws;
use super::client_only::Uncalled;
use crate::k8s::hub::Servers;
use crate::k8s::tools::Cluster;
use anyhow::{Context, Result, bail};
use sealane_api::{Cluster as Member, LaneVerdict, Standing};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The timeout for probes to succeed.
const PATIENCE: Duration = Duration::from_secs(90);
/// The interval between checks.
const LOOK: Duration = Duration::from_secs(2);
/// The Service that is exported for the test, in a namespace that every cluster has.
const NAME: &str = "sealane-joining";
const NAMESPACE: &str = "--namespace=default";
/// The field manager of everything that this command applies.
pub(super) const MANAGER: &str = "sealane";

/// The state of the lanes between a cluster and the others that have gateways.
#[derive(Debug, PartialEq, Eq)]
enum Ways {
    /// No other live cluster has gateways.
    Alone,
    /// Probes pass between it and these clusters, in every possible direction.
    Open(Vec<String>),
    /// Probes pass with no other cluster. Has the state of each direction, and whether waiting can help.
    Shut { why: Vec<String>, probes: Probes },
}

/// Whether probes have run, or still can.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Probes {
    /// At least one probe has run.
    Made,
    /// No probe has run yet.
    Awaited,
    /// No probe will run: the clusters share no service, and the new one may export none.
    Needless,
}

/// Returns the clusters with which probes pass, in both directions if this one is callable. Empty if no other cluster has a
/// gateway.
pub(super) async fn open(
    servers: Servers<'_>,
    cluster: &Cluster,
    name: &str,
    uncalled: Option<Uncalled>,
    registration_timeout: Duration,
) -> Result<Vec<String>> {
    let reached = meet(servers, cluster, name, uncalled, registration_timeout).await;
    // This also cleans up after an interrupted earlier run.
    let parted = part(cluster).await;
    let reached = reached?;
    parted.map(|()| reached)
}

async fn meet(
    servers: Servers<'_>,
    cluster: &Cluster,
    name: &str,
    uncalled: Option<Uncalled>,
    registration_timeout: Duration,
) -> Result<Vec<String>> {
    match look(servers, name, uncalled).await? {
        Ways::Alone => return Ok(Vec::new()),
        Ways::Open(reached) => return Ok(reached),
        Ways::Shut { .. } => {}
    }
    if uncalled != Some(Uncalled::NoExports) {
        greet(cluster).await?;
    }
    let timeout = probe_timeout(&servers.clusters().await?.clusters, registration_timeout);
    wait(servers, name, uncalled, timeout).await
}

/// Deletes the test export. Objects of this name that others wrote stay.
async fn part(cluster: &Cluster) -> Result<()> {
    for kind in ["serviceexports.multicluster.x-k8s.io", "services"] {
        let object = format!("{kind}/{NAME}");
        let look =
            ["get", &object, NAMESPACE, "--ignore-not-found", "--show-managed-fields", "--output=json"];
        if is_ours(&cluster.kubectl(&look, b"").await?)? {
            let words = ["delete", &object, NAMESPACE, "--ignore-not-found", "--wait=false"];
            cluster.kubectl(&words, b"").await?;
        }
    }
    Ok(())
}

/// Whether this command is the only field manager of an object, apart from its status.
pub(super) fn is_own(object: &Value) -> bool {
    let entries = object["metadata"]["managedFields"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut writers = entries.iter().filter(|entry| entry["subresource"] != "status").peekable();
    writers.peek().is_some() && writers.all(|entry| entry["manager"] == MANAGER)
}

/// Like `is_managed` for kubectl's output, which is empty if there is no object.
fn is_ours(said: &str) -> Result<bool> {
    if said.trim().is_empty() {
        return Ok(false);
    }
    let object: Value = serde_json::from_str(said).context("kubectl did not print JSON")?;
    Ok(is_own(&object))
}

async fn look(servers: Servers<'_>, name: &str, uncalled: Option<Uncalled>) -> Result<Ways> {
    Ok(ways(&servers.clusters().await?.clusters, name, uncalled))
}

/// The timeout for probes to succeed. It allows for another cluster's load balancer being as new as this cluster's.
fn probe_timeout(members: &[Member], registration_timeout: Duration) -> Duration {
    let mut gateways = members.iter().flat_map(|member| &member.gateways);
    if gateways.any(|gateway| aws::is_load_balancer_address(&gateway.address)) {
        return PATIENCE + registration_timeout.max(aws::REGISTRATION_TIMEOUT);
    }
    PATIENCE + registration_timeout
}

async fn wait(
    servers: Servers<'_>,
    name: &str,
    uncalled: Option<Uncalled>,
    timeout: Duration,
) -> Result<Vec<String>> {
    let deadline = Instant::now() + timeout;
    loop {
        match look(servers, name, uncalled).await? {
            Ways::Alone => return Ok(Vec::new()),
            Ways::Open(reached) => return Ok(reached),
            Ways::Shut { why, probes } if probes == Probes::Needless || Instant::now() >= deadline => {
                let why = why.join("; ");
                if probes == Probes::Made {
                    let needed = if uncalled.is_some() { "to another cluster" } else { "in both directions" };
                    bail!(
                        "no probe passes {needed} after {} s: {why}. Check that the clusters reach each other's gateways at \
                         the addresses that `sealane clusters NAME` shows",
                        timeout.as_secs()
                    );
                }
                let unshared = match uncalled {
                    Some(Uncalled::NoExports) => {
                        "this cluster may not export services and imports none from the others"
                    }
                    Some(Uncalled::NoAddress) | None => {
                        "no cluster is allowed to share one in the namespace default"
                    }
                };
                super::say(&format!(
                    "  not tested: the clusters begin to probe each other when they share a service, and {unshared} ({why})"
                ));
                return Ok(Vec::new());
            }
            Ways::Shut { .. } => sleep(LOOK).await,
        }
    }
}

/// Exports a Service without endpoints, so that the clusters start probing each other.
async fn greet(cluster: &Cluster) -> Result<()> {
    // The API server records no field manager for an object that has only a name.
    let labels = json!({"app.kubernetes.io/managed-by": MANAGER});
    let metadata = json!({"name": NAME, "namespace": "default", "labels": labels});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 443}]}},
        {"apiVersion": "multicluster.x-k8s.io/v1alpha1", "kind": "ServiceExport", "metadata": metadata},
    ]});
    let manager = format!("--field-manager={MANAGER}");
    let words = ["apply", "--server-side", &manager, NAMESPACE, "--filename=-"];
    cluster.kubectl(&words, objects.to_string().as_bytes()).await.map(drop)
}

fn ways(members: &[Member], name: &str, uncalled: Option<Uncalled>) -> Ways {
    let reachable = |m: &&Member| m.name != name && m.standing == Standing::Live && !m.gateways.is_empty();
    let others: Vec<&Member> = members.iter().filter(reachable).collect();
    if others.is_empty() {
        return Ways::Alone;
    }
    let Some(own) = members.iter().find(|m| m.name == name) else {
        return Ways::Shut { why: vec![format!("{name} has not joined yet")], probes: Probes::Awaited };
    };
    let is_open = |other: &&Member| {
        directions(own, other, uncalled).all(|(from, to)| lane(from, to) == Some(LaneVerdict::Up))
    };
    let open: Vec<String> = others.iter().copied().filter(is_open).map(|m| m.name.clone()).collect();
    if !open.is_empty() {
        return Ways::Open(open);
    }
    let all = others.iter().copied().flat_map(|other| directions(own, other, uncalled));
    let all: Vec<(&Member, &Member)> = all.collect();
    let is_synced = own.session.as_ref().is_some_and(|session| session.synced);
    let probes = if all.iter().any(|(from, to)| lane(from, to).is_some()) {
        Probes::Made
    } else if uncalled == Some(Uncalled::NoExports) && is_synced && own.imports == 0 {
        Probes::Needless
    } else {
        Probes::Awaited
    };
    Ways::Shut { why: all.into_iter().map(|(from, to)| told(from, to)).collect(), probes }
}

/// The directions that can be up between a cluster and another.
fn directions<'a>(
    own: &'a Member,
    other: &'a Member,
    uncalled: Option<Uncalled>,
) -> impl Iterator<Item = (&'a Member, &'a Member)> {
    std::iter::once((own, other)).chain(uncalled.is_none().then_some((other, own)))
}

/// Describes the state of one direction.
fn told(from: &Member, to: &Member) -> String {
    let verdict = match lane(from, to) {
        Some(LaneVerdict::Up) => "passes".to_owned(),
        Some(LaneVerdict::Down) => "fails".to_owned(),
        None if to.gateways.is_empty() => format!("the gateways of {} have no address yet", to.name),
        None => "not probed yet".to_owned(),
    };
    format!("{} to {}: {verdict}", from.name, to.name)
}

/// The state of the lane from one cluster to another.
fn lane(from: &Member, to: &Member) -> Option<LaneVerdict> {
    from.lanes.iter().find(|lane| lane.to == to.name).map(|lane| lane.verdict)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A live member with a gateway, and these lanes.
    pub(in crate::install) fn member(name: &str, lanes: &[(&str, &str)]) -> Member {
        let lane =
            |(to, verdict): &(&str, &str)| json!({"to": to, "verdict": verdict, "since": "", "rtt_us": null});
        let lanes: Vec<Value> = lanes.iter().map(lane).collect();
        let gateway = json!({"address": "a:1", "network": name, "locality": {}, "weight": 1, "ready": true});
        let member = json!({
            "name": name, "id": 1, "trust_domain": "a.test", "uid": null, "standing": "live",
            "lease": {"state": "live", "since_ms": null, "since": null}, "last_heard_ms": null, "joined": "",
            "certificate_not_after": "", "session": null, "network": name, "locality": {}, "gateways": [gateway],
            "probes": [], "interest": [], "bundle_sequence": null, "exports": 0, "imports": 0, "lanes": lanes,
            "witnesses": [], "view": null,
        });
        serde_json::from_value(member).unwrap()
    }

    fn shut(why: &[&str], probes: Probes) -> Ways {
        Ways::Shut { why: why.iter().map(|text| (*text).to_owned()).collect(), probes }
    }

    #[test]
    fn probes_wait_for_a_new_aws_load_balancer_on_either_side() {
        let mut members = [member("east", &[]), member("west", &[])];
        let on_aws = PATIENCE + aws::REGISTRATION_TIMEOUT;
        assert_eq!(probe_timeout(&members, Duration::ZERO), PATIENCE);
        assert_eq!(probe_timeout(&members, aws::REGISTRATION_TIMEOUT), on_aws);
        members[0].gateways[0].address = "k8s-sealane-0a.elb.eu-west-1.amazonaws.com:15443".to_owned();
        assert_eq!(probe_timeout(&members, Duration::ZERO), on_aws);
    }

    #[test]
    fn only_what_nobody_else_wrote_is_taken_back() {
        let ours = |entries: Value| is_ours(&json!({"metadata": {"managedFields": entries}}).to_string());
        let entry = |manager: &str| json!({"manager": manager, "operation": "Apply"});
        let status = json!({"manager": "sealane-agent", "operation": "Apply", "subresource": "status"});
        assert!(ours(json!([entry("sealane"), status])).unwrap());
        // Applying an existing object adds a field manager entry.
        for others in
            [json!([entry("kubectl")]), json!([entry("kubectl"), entry("sealane")]), json!([status])]
        {
            assert!(!ours(others.clone()).unwrap(), "{others}");
        }
        assert!(!ours(Value::Null).unwrap() && !is_ours("").unwrap());
    }

    #[test]
    fn a_way_is_open_when_probes_pass_in_both_directions() {
        let ways = |members: &[Member]| ways(members, "west", None);
        assert_eq!(ways(&[member("west", &[])]), Ways::Alone);
        let without_gateway = Member { gateways: Vec::new(), ..member("east", &[]) };
        assert_eq!(ways(&[member("west", &[]), without_gateway]), Ways::Alone);

        let east = member("east", &[("west", "up")]);
        let both = [east.clone(), member("west", &[("east", "up")]), member("north", &[])];
        assert_eq!(ways(&both), Ways::Open(vec!["east".to_owned()]));
        let expected = shut(&["west to east: fails", "east to west: passes"], Probes::Made);
        assert_eq!(ways(&[east, member("west", &[("east", "down")])]), expected);
        let expected =
            shut(&["west to east: not probed yet", "east to west: not probed yet"], Probes::Awaited);
        assert_eq!(ways(&[member("east", &[]), member("west", &[])]), expected);

        // The cluster should be reachable, but is not.
        let unreached = Member { gateways: Vec::new(), ..member("west", &[("east", "up")]) };
        let why = ["west to east: passes", "east to west: the gateways of west have no address yet"];
        assert_eq!(ways(&[member("east", &[]), unreached]), shut(&why, Probes::Made));
    }

    #[test]
    fn of_a_cluster_that_nobody_can_call_one_direction_counts() {
        let (east, west) = (member("east", &[]), member("west", &[("east", "up")]));
        let without_address = Member { gateways: Vec::new(), ..west.clone() };
        let open = Ways::Open(vec!["east".to_owned()]);
        assert_eq!(ways(&[east.clone(), without_address], "west", Some(Uncalled::NoAddress)), open);
        assert_eq!(ways(&[east.clone(), west], "west", Some(Uncalled::NoExports)), open);

        let down = [east.clone(), member("west", &[("east", "down")])];
        let expected = shut(&["west to east: fails"], Probes::Made);
        assert_eq!(ways(&down, "west", Some(Uncalled::NoAddress)), expected);

        // Clusters that share nothing are not probed, and a cluster without exports cannot change that.
        let session = json!({
            "id": "1", "instance": "1", "opened": "", "synced": true, "sequence": 1, "fenced": null, "closed": false,
            "refused": null,
        });
        let synced = Member { session: serde_json::from_value(session).unwrap(), ..member("west", &[]) };
        let members = [east, synced];
        let why = ["west to east: not probed yet"];
        assert_eq!(ways(&members, "west", Some(Uncalled::NoExports)), shut(&why, Probes::Needless));
        assert_eq!(ways(&members, "west", Some(Uncalled::NoAddress)), shut(&why, Probes::Awaited));
    }
}
