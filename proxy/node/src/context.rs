//! The state that all tasks of a supervisor share.

use crate::args::SupervisorArgs;
use crate::handover::Handover;
use crate::imports::ImportStore;
use crate::kernel_modules::MissingModules;
use crate::sandbox::SandboxFinder;
use crate::sock_diag::NodeSockets;
use sealane_proto::agent::v1::{WorkerReport, WorkerState};
use std::sync::atomic::AtomicBool;
use tokio::sync::watch;

#[derive(Debug)]
pub(crate) struct NodeContext {
    pub(crate) args: SupervisorArgs,
    pub(crate) sandboxes: SandboxFinder,
    pub(crate) node_sockets: NodeSockets,
    pub(crate) missing_modules: MissingModules,
    pub(crate) handover: Handover,
    pub(crate) imports: ImportStore,
    /// The state of each pod, for the agent.
    pub(crate) report: watch::Sender<WorkerReport>,
    /// Whether another supervisor served a pod when this one took its listeners over.
    pub(crate) has_predecessor: AtomicBool,
    /// Whether the supervisor got SIGTERM.
    pub(crate) is_terminating: watch::Sender<bool>,
}

impl NodeContext {
    /// Sets or removes a pod's state in the report.
    pub(crate) fn set_state(&self, uid: &str, state: Option<WorkerState>) {
        self.report.send_if_modified(|report| match state {
            Some(state) => report.workers.insert(uid.to_owned(), state.clone()) != Some(state),
            None => report.workers.remove(uid).is_some(),
        });
    }
}
