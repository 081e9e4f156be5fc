//! Starts a sidecar for each case. The dialled port decides which of them gets a connection.
//!
//! Invariant: the policies are measured only after they have refused one name and allowed another.

use crate::datapath::backend::BenchBackend;
use crate::datapath::hop::HopProcesses;
use crate::datapath::load::{self, LoadTarget};
use crate::datapath::namespace;
use anyhow::{Context, Result};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, LocalPodSpec, wait};
use sealane_lab::faults::flood::client_hello;
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// A name and its address in the zone of [`sealane_tests::outside`].
pub(super) const ALLOWED_HOST: &str = "api.outside.test";
const HOST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
const NAMESERVER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 53);
const OUTSIDE_RANGE: &str = "198.51.100.0/24";
pub(super) const POLICY_HOSTS: usize = 10_000;
const POLICY_TIMEOUT: Duration = Duration::from_secs(60);

/// What is between the client and the outside host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EgressCase {
    Direct,
    Baseline,
    NoPolicy,
    Enforced,
}

impl EgressCase {
    fn destination(self) -> SocketAddr {
        (HOST_ADDRESS, 8440 + self as u16).into()
    }

    fn target(self, hops: HopProcesses) -> Result<LoadTarget> {
        let entry = self.destination();
        Ok(LoadTarget { entry, hops, backend: Arc::new(BenchBackend::start(entry)?), client: None })
    }
}

pub(super) struct EgressSidecars {
    pub(super) targets: Vec<(EgressCase, LoadTarget)>,
    _clusters: Vec<LabCluster>,
    _federation: LocalFederation,
}

impl EgressSidecars {
    pub(super) async fn start(lab: &LocalLab, proxy: &Path, baseline: Option<&Path>) -> Result<Self> {
        namespace::check_can_redirect()?;
        namespace::route_to_loopback(OUTSIDE_RANGE)?;
        sealane_tests::outside::start(NAMESERVER.into())?;
        let federation = LocalFederation::of(lab, 1).await?;
        let mut targets = vec![(EgressCase::Direct, EgressCase::Direct.target(HopProcesses::default())?)];
        let mut clusters = Vec::new();
        let baseline = baseline.map(|program| (EgressCase::Baseline, program));
        for (case, program) in
            baseline.into_iter().chain([(EgressCase::NoPolicy, proxy), (EgressCase::Enforced, proxy)])
        {
            let cluster = start_cluster(lab, &federation, case, program).await?;
            let sidecar = cluster.pod("client")?.sidecar.as_ref().context("the sidecar ended")?.id();
            targets.push((case, case.target(HopProcesses::of(vec![vec![sidecar]]))?));
            clusters.push(cluster);
        }
        // Otherwise the closed connections of the loads fill the conntrack table.
        std::fs::write("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_time_wait", "1")
            .context("cannot shorten the namespace's conntrack timeout")?;
        let entry = EgressCase::Enforced.destination();
        wait::until_true("the policies are enforced", POLICY_TIMEOUT, async || {
            let is_refused = load::send_once(entry, &client_hello("other.outside.test")?).await.is_err();
            load::send_once(entry, &client_hello(ALLOWED_HOST)?).await.map(|()| is_refused)
        })
        .await?;
        Ok(EgressSidecars { targets, _clusters: clusters, _federation: federation })
    }
}

async fn start_cluster(
    lab: &LocalLab,
    federation: &LocalFederation,
    case: EgressCase,
    proxy: &Path,
) -> Result<LabCluster> {
    let (number, port, capture_port) = (case as u8, case.destination().port(), 9000 + case as u16);
    let mut spec = LabClusterSpec::new(&format!("case-{number}"), 2 * number - 1).without_gateway();
    spec.proxy_binary = Some(proxy.canonicalize().with_context(|| proxy.display().to_string())?);
    let mut cluster = LabCluster::enrol(federation, lab, spec).await?;
    let mut pod = LocalPodSpec::client("client", "client", lab.address(8, 10 + number), 15_008).meshed();
    pod.options = vec!["--workers=1".to_owned(), format!("--capture=127.0.0.1:{capture_port}")];
    if case != EgressCase::Baseline {
        let resolv_conf = cluster.root().join("resolv.conf");
        std::fs::write(&resolv_conf, format!("nameserver {NAMESERVER}\n"))?;
        pod.options.push(format!("--resolv-conf={}", resolv_conf.display()));
    }
    if case == EgressCase::Enforced {
        cluster.apply("egress", &policies(port))?;
    }
    cluster.start_pod(pod).await?;
    namespace::redirect(OUTSIDE_RANGE, port, capture_port)?;
    Ok(cluster)
}

/// Ten policies with 100 rules each. Every tenth host is a wildcard, and the last one is the allowed host.
fn policies(port: u16) -> String {
    let host = |number: usize| {
        format!("{}host-{number}.outside.test", if number.is_multiple_of(10) { "*." } else { "" })
    };
    let hosts: Vec<_> = (1..POLICY_HOSTS).map(host).chain([ALLOWED_HOST.to_owned()]).collect();
    let rules: Vec<_> = hosts.chunks(10).map(|hosts| json!({"hosts": hosts, "ports": [port]})).collect();
    let policies = rules.chunks(100).enumerate().map(|(number, rules)| {
        let metadata = json!({"name": format!("hosts-{number}"), "namespace": "shop"});
        json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "EgressPolicy", "metadata": metadata, "spec": {"rules": rules}})
    });
    policies.map(|policy| policy.to_string()).collect::<Vec<_>>().join("\n---\n")
}
