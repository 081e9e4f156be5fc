//! Reports this cluster's service errors and policy denials to the servers, since they are not visible outside the cluster.

use super::access_report::AccessLines;
use crate::token_keys::report::KeyErrorReport;
use sealane_agent_model::desired::refusal;
use sealane_agent_source::SourceErrors;
use sealane_core::name::ServiceKey;
use sealane_core::reply::Refusal;
use sealane_proto::service_errors;
use sealane_runtime::watch_ext;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The channels with this cluster's service errors.
#[derive(Debug, Clone)]
pub struct ServiceErrorReceivers {
    /// Errors that the source found in the services' Kubernetes objects.
    pub source_errors: watch::Receiver<Arc<SourceErrors>>,
    /// Errors of exported services, including those in their objects.
    pub exports: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// Errors that block imports, which the sink found in the cluster's objects.
    pub sink_errors: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// Exports that the servers reject.
    pub refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    /// The effect of policies on the callers of exports.
    pub access: watch::Receiver<Arc<AccessLines>>,
    /// The keys of token issuers that cannot be fetched.
    pub key_errors: watch::Receiver<Arc<KeyErrorReport>>,
}

impl ServiceErrorReceivers {
    /// Clones the error channels for a new stream to a server. That server knows no errors yet, so all existing errors are
    /// marked as changed.
    pub(super) fn for_new_stream(&self) -> Self {
        let mut receivers = self.clone();
        mark_changed_if_nonempty(&mut receivers.source_errors);
        mark_changed_if_nonempty(&mut receivers.exports);
        mark_changed_if_nonempty(&mut receivers.sink_errors);
        mark_changed_if_nonempty(&mut receivers.refused);
        mark_changed_if_nonempty(&mut receivers.access);
        mark_changed_if_nonempty(&mut receivers.key_errors);
        receivers
    }

    /// Waits until any of the errors changes. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            () = watch_ext::next_change(&mut self.source_errors) => {}
            () = watch_ext::next_change(&mut self.exports) => {}
            () = watch_ext::next_change(&mut self.sink_errors) => {}
            () = watch_ext::next_change(&mut self.refused) => {}
            () = watch_ext::next_change(&mut self.access) => {}
            () = watch_ext::next_change(&mut self.key_errors) => {}
        }
    }

    /// Renders all errors as the text that the servers expect.
    pub(super) fn render(&mut self) -> String {
        let errors = self.source_errors.borrow_and_update().clone();
        let mut all = errors.services.clone();
        all.extend(BTreeMap::clone(&self.exports.borrow_and_update()));
        let refused = self.refused.borrow_and_update().clone();
        let refused = refused.iter().map(|(service, why)| (service.clone(), refusal(&why.message)));
        let sink_errors = BTreeMap::clone(&self.sink_errors.borrow_and_update());
        for (service, why) in refused.chain(sink_errors) {
            // In a service's message, put the errors that block the service before its other errors.
            let message = all.entry(service).or_default();
            *message = if message.is_empty() { why } else { format!("{why}; {message}") };
        }
        let keys = self.key_errors.borrow_and_update().clone();
        let others = [errors.others.as_slice(), &keys.policies].concat();
        let access = [self.access.borrow_and_update().as_slice(), &keys.exports].concat();
        let message = service_errors::format_report(&errors.unread, &all, &others);
        service_errors::append_access_lines(message, &access)
    }
}

fn mark_changed_if_nonempty<T: Default + PartialEq>(channel: &mut watch::Receiver<Arc<T>>) {
    channel.mark_unchanged();
    if **channel.borrow() != T::default() {
        channel.mark_changed();
    }
}
