//! Feedback from API responses about one service, which its objects do not show.

use super::super::effect::{WriteTarget, describe_target};
use super::unmanaged_object_message;
use crate::kubernetes::cache::object::{ObjectKey, ObjectPart, SinkKind};
use crate::kubernetes::messages::mutation::DriftReport;
use sealane_agent_model::gateway_ports::GatewayPortMap;
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The results of earlier writes for one service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct WriteFeedback {
    /// Addresses that the API server did not reassign, because another Service has them.
    pub taken_addresses: Option<Vec<IpAddr>>,
    /// Conflicting unmanaged objects, with their field managers.
    pub foreign: BTreeMap<ObjectKey, Vec<String>>,
    /// Rejected writes, with the reason.
    pub refused_writes: BTreeMap<WriteTarget, String>,
    /// The objects and statuses that admission or another writer changed, even after the agent rewrote them.
    pub altered: BTreeMap<WriteTarget, DriftReport>,
    /// The objects that keep being changed after each write, and whose next write is in backoff.
    pub contested: BTreeSet<ObjectKey>,
    /// The gateway ports allocated to the service. Its slices may not record them yet.
    pub gateway_ports: GatewayPortMap,
}

/// The message for a rejected write.
pub(crate) fn refusal_message(target: &WriteTarget, why: &str) -> String {
    format!("the API server refuses {}: {why}", describe_target(target))
}

/// Whether the import's clients depend on the written object part. They do not depend on a status or a ServiceExport.
fn affects_clients((key, part): &WriteTarget) -> bool {
    key.kind != SinkKind::Export && *part == ObjectPart::Main
}

impl WriteFeedback {
    /// Why the ServiceImport does not exist, if the API server rejects it.
    pub(crate) fn import_refusal(&self, service: &ServiceKey) -> Option<String> {
        let target = (ObjectKey::of_service(SinkKind::Import, service), ObjectPart::Main);
        self.refused_writes.get(&target).map(|why| refusal_message(&target, why))
    }

    /// The message of a rejected write, or of a severe change to a managed object, that affects the import's clients.
    pub(super) fn blocking_error(&self) -> Option<String> {
        let found = self.refused_writes.iter().find(|(target, _)| affects_clients(target));
        let mut altered =
            self.altered.iter().filter(|(target, altered)| affects_clients(target) && altered.severe);
        found
            .map(|(target, why)| refusal_message(target, why))
            .or_else(|| altered.next().map(|(_, altered)| altered.message.clone()))
    }

    /// The message about a change to a managed object that does not affect the import's clients, if any.
    pub(super) fn minor_drift(&self) -> Option<String> {
        let mut altered =
            self.altered.iter().filter(|(target, altered)| affects_clients(target) && !altered.severe);
        altered.next().map(|(_, altered)| altered.message.clone())
    }

    /// The import's error, whether or not its status can show it.
    pub(crate) fn import_error(&self) -> Option<String> {
        let conflict =
            || self.foreign.iter().next().map(|(key, writers)| unmanaged_object_message(key, writers));
        self.blocking_error().or_else(conflict)
    }

    /// Why a status could not be written as desired.
    pub(crate) fn status_error(&self) -> Option<String> {
        let is_status = |(_, part): &WriteTarget| *part == ObjectPart::Status;
        let found = self.refused_writes.iter().find(|(target, _)| is_status(target));
        let mut altered = self.altered.iter().filter(|(target, _)| is_status(target));
        found
            .map(|(target, why)| refusal_message(target, why))
            .or_else(|| altered.next().map(|(_, altered)| altered.message.clone()))
    }

    /// Whether the object, apart from its status, cannot be written now. Its status is then written without waiting for that
    /// write.
    pub(super) fn is_deferred(&self, key: &ObjectKey) -> bool {
        self.contested.contains(key) || self.refused_writes.contains_key(&(key.clone(), ObjectPart::Main))
    }

    /// Records a successful write. Returns whether the target had an error, which may now be resolved.
    pub(crate) fn on_written(&mut self, target: &WriteTarget) -> bool {
        let altered = self.altered.get_mut(target).map(|altered| altered.stale = true).is_some();
        self.refused_writes.remove(target).is_some() || altered
    }
}
