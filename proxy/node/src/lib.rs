//! The node proxy: a privileged supervisor that runs one unprivileged worker, a sidecar's code, for each enrolled pod.
//!
//! - `supervisor`, `agent_stream`: the main loop and readiness; the streams to the agent.
//! - `imports`: the node's one copy of the imports, for workers without an agent (ADR 33).
//! - `enrolment`: the reconciler of one pod: listeners, workers and capture rules.
//! - `worker`, `pod_dir`: a worker's process and its files; `worker::watchdog` decides when it is killed.
//! - `handover`: shares listeners with the node's other supervisors.
//! - `sandbox`, `netns`, `sock_diag`: find and enter a pod's network namespace; recognise the kubelet's probes.
//! - `preflight`, `kernel_modules`: what a node must have, and what the supervisor works without.
//! - `pod_dns`, `pod_files`: copy a pod's `resolv.conf` and hosts file for its workers, without following the pod's links.
//! - `syn_relay`: lets the worker refuse a `connect` before its handshake completes (ADR 45).
//! - `original_source`: lets the worker connect to the application from the caller's address (ADR 46).
//! - `workload_api`: puts the socket of the Workload API into the pod's volume.
//! - `address_discovery`: reports a new pod's addresses before the kubelet has published them.
//! - `wait`: holds a pod back in an init container, until its worker or its sidecar is ready.
//!
//! Invariants: the supervisor never reads an application's bytes, and never holds a pod's key. Only the agent's list takes a
//! pod out of the mesh: a silent agent, a crashed worker or a restart of the supervisor leaves its connections captured.

mod address_discovery;
mod agent_stream;
mod args;
mod context;
mod enrolment;
mod handover;
mod host_mounts;
mod imports;
mod kernel_modules;
mod netns;
mod original_source;
mod pod_dir;
mod pod_dns;
mod pod_files;
mod preflight;
mod sandbox;
mod sock_diag;
mod supervisor;
mod syn_relay;
#[cfg(test)]
mod test_node;
#[cfg(test)]
mod test_pod;
#[cfg(test)]
mod udp_rules_tests;
mod wait;
mod worker;
mod workload_api;

pub use args::Args;
pub use wait::wait_for_sidecar;

/// Runs a subcommand of `sealane node-proxy`.
///
/// # Errors
/// Fails if the supervisor cannot start.
pub fn run(args: Args) -> anyhow::Result<()> {
    args.log.start();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        match args.command {
            args::Command::Run(args) => supervisor::run(args).await,
            args::Command::Wait(args) => wait::until_captured(&args).await,
        }
    })
}
