//! The sink's status: how much it has written, and what blocks it.

use sealane_core::name::ServiceKey;
use serde::Serialize;
use std::collections::BTreeMap;

/// The result of the sink's last write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SinkStatus {
    /// How many files or objects the agent has written.
    objects: usize,
    /// Unmanaged files or objects that conflict with desired ones.
    foreign: Vec<String>,
    /// The error that prevents the sink from writing.
    error: Option<String>,
    /// Whether the import addresses or the gateway ports have not been read from the API server yet.
    pub addresses_pending: bool,
}

/// The sink's status as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct OutputReport {
    /// The number of managed files.
    pub files: usize,
    /// Conflicting unmanaged files. They are not touched.
    pub foreign: Vec<String>,
    /// Why writing failed.
    pub error: Option<String>,
    /// Service errors found in the cluster's objects. They are reported to the servers, and `sealane explain` shows them.
    pub troubles: BTreeMap<String, String>,
}

impl SinkStatus {
    /// Records the result of the last write. Returns whether it changed.
    pub fn record_write(&mut self, objects: usize, foreign: Vec<String>, error: Option<String>) -> bool {
        let changed = (&self.objects, &self.foreign, &self.error) != (&objects, &foreign, &error);
        (self.objects, self.foreign, self.error) = (objects, foreign, error);
        changed
    }

    /// The error that prevents the sink from writing; `None` if it can write.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Whether the import addresses and gateway ports are still being read from the API server. If reading fails, the agent
    /// goes on without them.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.addresses_pending && self.error.is_none()
    }

    /// The output section of `/status`, including the service errors.
    #[must_use]
    pub fn report(&self, service_errors: &BTreeMap<ServiceKey, String>) -> OutputReport {
        OutputReport {
            files: self.objects,
            foreign: self.foreign.clone(),
            error: self.error.clone(),
            troubles: service_errors
                .iter()
                .map(|(service, why)| (service.to_string(), why.clone()))
                .collect(),
        }
    }
}
