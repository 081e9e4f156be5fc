//! Reports this cluster's service errors and policy denials to the servers, since they are not visible outside the cluster.

use super::access_report::AccessLines;
use sealane_agent_model::desired::refusal;
use sealane_agent_source::Mistakes;
use sealane_core::name::ServiceKey;
use sealane_core::reply::Refusal;
use sealane_proto::service_errors;
use sealane_runtime::watch_ext;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The channels with this cluster's service errors.
#[derive(Debug, Clone)]
pub struct Troubles {
    /// Errors in the services' objects.
    pub mistakes: watch::Receiver<Arc<Mistakes>>,
    /// Errors of exported services, including those in their objects.
    pub exports: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// Errors that block imports, from the cluster's objects.
    pub shown: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// Exports that the servers reject.
    pub refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    /// The effect of policies on the callers of exports.
    pub access: watch::Receiver<Arc<AccessLines>>,
}

impl Troubles {
    /// A copy for a new stream. Its server knows no errors yet, so all existing ones count as changed.
    pub(super) fn anew(&self) -> Self {
        let mut troubles = self.clone();
        begin(&mut troubles.mistakes);
        begin(&mut troubles.exports);
        begin(&mut troubles.shown);
        begin(&mut troubles.refused);
        begin(&mut troubles.access);
        troubles
    }

    /// Waits until any of the errors changes. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            () = watch_ext::next(&mut self.mistakes) => {}
            () = watch_ext::next(&mut self.exports) => {}
            () = watch_ext::next(&mut self.shown) => {}
            () = watch_ext::next(&mut self.refused) => {}
            () = watch_ext::next(&mut self.access) => {}
        }
    }

    /// Renders all errors as the text that the servers expect.
    pub(super) fn say(&mut self) -> String {
        let mistakes = self.mistakes.borrow_and_update().clone();
        let mut all = mistakes.services.clone();
        all.extend(BTreeMap::clone(&self.exports.borrow_and_update()));
        let refused = self.refused.borrow_and_update().clone();
        let refused = refused.iter().map(|(service, why)| (service.clone(), refusal(&why.message)));
        let shown = BTreeMap::clone(&self.shown.borrow_and_update());
        for (service, why) in refused.chain(shown) {
            // Errors that block the service come first.
            let said = all.entry(service).or_default();
            *said = if said.is_empty() { why } else { format!("{why}; {said}") };
        }
        let said = service_errors::say(&mistakes.unread, &all, &mistakes.others);
        service_errors::with_access(said, &self.access.borrow_and_update())
    }
}

fn begin<T: Default + PartialEq>(told: &mut watch::Receiver<Arc<T>>) {
    told.mark_unchanged();
    if **told.borrow() != T::default() {
        told.mark_changed();
    }
}
