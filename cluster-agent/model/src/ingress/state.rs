//! Keeps the translation of the cluster's Gateways up to date.

use super::facts::{Imports, IndexFacts, import_ports};
use crate::index::{ClusterIndex, IngressSync, IngressVersions};
use crate::ingress_state::IngressState;
use crate::proxy_config::SharedProxyConfig;
use crate::shared_map;
use sealane_agent_ingress::Translator;
use sealane_agent_ingress::inputs::{IngressOptions, ObjectName, RouteChanges};
use sealane_agent_ingress::output::Translation;
use sealane_route::access::AccessTable;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Builds each next [`IngressState`].
#[derive(Debug)]
pub struct IngressStateBuilder {
    options: IngressOptions,
    translator: Translator,
    versions: IngressVersions,
    imports: Imports,
    last: Option<Arc<IngressState>>,
}

impl IngressStateBuilder {
    /// A builder that has translated nothing yet.
    #[must_use]
    pub fn new(options: IngressOptions) -> Self {
        let (translator, versions, imports) = Default::default();
        IngressStateBuilder { options, translator, versions, imports, last: None }
    }

    /// The next state; `None` if no input has changed, or a first list is still missing.
    pub fn update(&mut self, index: &ClusterIndex, config: &SharedProxyConfig) -> Option<Arc<IngressState>> {
        let (ingress, imports) = (&index.ingress, &config.outbound);
        let forbidden = match ingress.sync() {
            IngressSync::Disabled | IngressSync::Listing => return None,
            IngressSync::Forbidden(namespaces) => namespaces.clone(),
            IngressSync::Complete => BTreeSet::new(),
        };
        let old_imports = std::mem::replace(&mut self.imports, imports.clone());
        let old = std::mem::replace(&mut self.versions, ingress.versions());
        let has_same_ports = |service| import_ports(&old_imports, service) == import_ports(imports, service);
        let has_same_inputs = old.inputs == self.versions.inputs
            && shared_map::changed(&old_imports, imports).all(has_same_ports);
        let facts = IndexFacts { index, imports, assumed: &[] };
        let translation = match self.last.as_ref().filter(|_| has_same_inputs) {
            Some(last) if old.routes != self.versions.routes => {
                let changes: RouteChanges = shared_map::changed(&last.routes, &ingress.routes)
                    .map(|key| (key.clone(), ingress.routes.get(key).map(|route| Arc::clone(&route.object))))
                    .collect();
                self.translator.translate_routes(&ingress.objects, &facts, &self.options, &changes)
            }
            Some(last)
                if old.stored == self.versions.stored && last.access == access(index, &last.translation) =>
            {
                return None;
            }
            Some(last) => last.translation.clone(),
            None => self.translator.translate(&ingress.objects, &facts, &self.options),
        };
        let (objects, routes, options) =
            (ingress.objects.clone(), ingress.routes.clone(), self.options.clone());
        self.last = Some(Arc::new(IngressState {
            access: access(index, &translation),
            translation,
            objects,
            routes,
            options,
            forbidden,
            versions: self.versions,
        }));
        self.last.clone()
    }
}

fn access(index: &ClusterIndex, translation: &Translation) -> BTreeMap<ObjectName, AccessTable> {
    let of_gateway =
        |gateway: &ObjectName| (gateway.clone(), index.access_to_gateway_and_routes(gateway, translation));
    translation.gateways.keys().chain(translation.unprovisioned.keys()).map(of_gateway).collect()
}
