//! Fills a real agent's list of observed calls through simulated proxies, and measures its memory and its writes.

use crate::simulated_proxy::{NAMESPACE, SimulatedProxy};
use crate::usage;
use anyhow::{Context, Result};
use prost::Message;
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab};
use sealane_proto::agent::v1::{ObservedCallsHeader, WorkloadCalls};
use sealane_proto::summary::v1::{
    CallRecord, CallReport, InboundCall, ObservedCaller, OutsideTraffic, call_record,
};
use sealane_proto::types::v1::ServiceKey;
use std::collections::BTreeSet;
use std::time::Duration;

const WORKLOADS: usize = 100;
const CALLERS_PER_WORKLOAD: usize = 1_000;
/// Each workload reports all its callers in a minute, in this many reports, as a real proxy does.
const REPORTS_PER_MINUTE: usize = 12;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const MINUTES: usize = 3;
const MEBIBYTE: f64 = 1024.0 * 1024.0;

/// Returns the report's lines.
pub(super) async fn measure(lab: &LocalLab) -> Result<[String; 2]> {
    let federation = LocalFederation::of(lab, 1).await?;
    let cluster =
        LabCluster::enrol(&federation, lab, LabClusterSpec::new("east", 1).without_gateway()).await?;
    let agent = cluster.agent.as_ref().context("the agent ended")?.id();
    let mut proxies = Vec::new();
    for name in (0..WORKLOADS).map(|number| format!("service-{number}")) {
        let token =
            cluster.workload_token(&name, &["--namespace", NAMESPACE, "--service-account", &name]).await?;
        proxies.push((name, SimulatedProxy::open(&token).await?));
    }
    eprintln!("{WORKLOADS} proxies report their callers for {MINUTES} minutes");
    let (file, before) = (cluster.state().join("observed-calls.pb"), usage::own_memory(agent)?);
    let modified = || file.metadata().and_then(|metadata| metadata.modified()).ok();
    let (mut versions, mut peak) = (BTreeSet::from([modified()]), before);
    let mut ticks = tokio::time::interval(REPORT_INTERVAL / u32::try_from(WORKLOADS)?);
    for part in (0..MINUTES).flat_map(|_| 0..REPORTS_PER_MINUTE) {
        for (name, proxy) in &proxies {
            ticks.tick().await;
            proxy.report_calls(report(name, part)).await?;
            versions.insert(modified());
            peak = peak.max(usage::own_memory(agent)?);
        }
    }
    let [last, peak] =
        [usage::own_memory(agent)?, peak].map(|bytes| bytes.saturating_sub(before) as f64 / MEBIBYTE);
    let saved = std::fs::read(&file).context("the agent has not saved its observed calls")?;
    let (entries, size, writes) = (count_entries(&saved)?, saved.len() as f64 / MEBIBYTE, versions.len() - 1);
    let reported = WORKLOADS * CALLERS_PER_WORKLOAD;
    Ok([
        format!(
            "The agent keeps {entries} of {reported} observed calls in {last:.1} MiB (goal: at most 20); the peak is {peak:.1} MiB"
        ),
        format!(
            "It writes them {writes} times in {MINUTES} minutes (goal: once a minute); the file has {size:.1} MiB"
        ),
    ])
}

fn report(service: &str, part: usize) -> CallReport {
    let call = |number: usize| {
        let cluster = format!("cluster-{}", number % 10);
        let identity = format!("spiffe://{cluster}.sealane.local/ns/team-{}/sa/caller-{number}", number / 20);
        let call = InboundCall {
            service: Some(ServiceKey { namespace: NAMESPACE.to_owned(), name: service.to_owned() }),
            port: 8080,
            caller: Some(ObservedCaller {
                identity: Some(identity),
                cluster: Some(cluster),
                ..Default::default()
            }),
        };
        CallRecord { kind: Some(call_record::Kind::Inbound(call)), ..Default::default() }
    };
    let calls = (part..CALLERS_PER_WORKLOAD).step_by(REPORTS_PER_MINUTE).map(call).collect();
    CallReport { calls, outside: Some(OutsideTraffic::default()), ..CallReport::default() }
}

fn count_entries(mut saved: &[u8]) -> Result<usize> {
    let header = ObservedCallsHeader::decode_length_delimited(&mut saved)?;
    (0..header.workloads).map(|_| Ok(WorkloadCalls::decode_length_delimited(&mut saved)?.calls.len())).sum()
}
