//! What is wrong with the services of this cluster, and what policies do to their callers. The agent tells the store, because
//! nobody outside the cluster sees it.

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

/// What is wrong with services in this cluster.
#[derive(Debug, Clone)]
pub struct Troubles {
    /// Mistakes in their objects.
    pub mistakes: watch::Receiver<Arc<Mistakes>>,
    /// What is wrong with what it exports, that included.
    pub exports: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// What stands in the way of imports, as the objects in the cluster show it.
    pub shown: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// Exports that the store refuses.
    pub refused: watch::Receiver<Arc<BTreeMap<ServiceKey, Refusal>>>,
    /// What policies do to the callers of its exports.
    pub access: watch::Receiver<Arc<AccessLines>>,
}

impl Troubles {
    /// Begins anew for a new stream: its server has heard of no trouble yet, so all of them are news.
    pub(super) fn anew(&self) -> Self {
        let mut troubles = self.clone();
        begin(&mut troubles.mistakes);
        begin(&mut troubles.exports);
        begin(&mut troubles.shown);
        begin(&mut troubles.refused);
        begin(&mut troubles.access);
        troubles
    }

    /// Waits until something else is wrong, or nothing is. Cancel-safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            () = watch_ext::next(&mut self.mistakes) => {}
            () = watch_ext::next(&mut self.exports) => {}
            () = watch_ext::next(&mut self.shown) => {}
            () = watch_ext::next(&mut self.refused) => {}
            () = watch_ext::next(&mut self.access) => {}
        }
    }

    /// Puts all of them into the text that the store takes.
    pub(super) fn say(&mut self) -> String {
        let mistakes = self.mistakes.borrow_and_update().clone();
        let mut all = mistakes.services.clone();
        all.extend(BTreeMap::clone(&self.exports.borrow_and_update()));
        let refused = self.refused.borrow_and_update().clone();
        let refused = refused.iter().map(|(service, why)| (service.clone(), refusal(&why.message)));
        let shown = BTreeMap::clone(&self.shown.borrow_and_update());
        for (service, why) in refused.chain(shown) {
            // What keeps the service from working comes first.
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
