//! What API responses revealed about one service that its objects do not show.

use super::super::effect::{Target, shown};
use super::foreign;
use crate::kubernetes::cache::object::{Kind, ObjectKey, Part};
use crate::kubernetes::messages::mutation::Altered;
use sealane_agent_model::gateway_ports::Doors;
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The results of earlier writes for one service.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Learnt {
    /// Addresses that the API server did not reassign, because another Service has them.
    pub taken: Option<Vec<IpAddr>>,
    /// Conflicting unmanaged objects, with their field managers.
    pub foreign: BTreeMap<ObjectKey, Vec<String>>,
    /// Rejected writes, with the reason.
    pub refused: BTreeMap<Target, String>,
    /// Targets that did not stay as written, even after a rewrite.
    pub altered: BTreeMap<Target, Altered>,
    /// Contested objects whose repair is deferred.
    pub contested: BTreeSet<ObjectKey>,
    /// The gateway ports allocated to the service. Its slices may not record them yet.
    pub doors: Doors,
}

/// The message for a rejected write.
pub(crate) fn refused(target: &Target, why: &str) -> String {
    format!("the API server refuses {}: {why}", shown(target))
}

/// Whether the import's clients depend on the target. They do not depend on a status or an export.
fn is_served((key, part): &Target) -> bool {
    key.kind != Kind::Export && *part == Part::Main
}

impl Learnt {
    /// Why the ServiceImport does not exist, if the API server rejects it.
    pub(crate) fn unmade(&self, service: &ServiceKey) -> Option<String> {
        let target = (ObjectKey::of_service(Kind::Import, service), Part::Main);
        self.refused.get(&target).map(|why| refused(&target, why))
    }

    /// A rejection or severe drift that affects the import's clients.
    pub(super) fn hindrance(&self) -> Option<String> {
        let found = self.refused.iter().find(|(target, _)| is_served(target));
        let mut altered = self.altered.iter().filter(|(target, altered)| is_served(target) && altered.grave);
        found
            .map(|(target, why)| refused(target, why))
            .or_else(|| altered.next().map(|(_, altered)| altered.said.clone()))
    }

    /// Drift that does not affect clients.
    pub(super) fn slight(&self) -> Option<String> {
        let mut altered = self.altered.iter().filter(|(target, altered)| is_served(target) && !altered.grave);
        altered.next().map(|(_, altered)| altered.said.clone())
    }

    /// The import's error, whether or not its status can show it.
    pub(crate) fn trouble_of_import(&self) -> Option<String> {
        let in_the_way = || self.foreign.iter().next().map(|(key, writers)| foreign(key, writers));
        self.hindrance().or_else(in_the_way)
    }

    /// Why a status could not be written as desired.
    pub(crate) fn unsaid(&self) -> Option<String> {
        let is_status = |(_, part): &Target| *part == Part::Status;
        let found = self.refused.iter().find(|(target, _)| is_status(target));
        let mut altered = self.altered.iter().filter(|(target, _)| is_status(target));
        found
            .map(|(target, why)| refused(target, why))
            .or_else(|| altered.next().map(|(_, altered)| altered.said.clone()))
    }

    /// Whether an object's main part cannot be written now, in which case its status does not wait for it.
    pub(super) fn keeps_back(&self, key: &ObjectKey) -> bool {
        self.contested.contains(key) || self.refused.contains_key(&(key.clone(), Part::Main))
    }

    /// Records a successful write. Returns whether the target had an error, which may now be resolved.
    pub(crate) fn took(&mut self, target: &Target) -> bool {
        let altered = self.altered.get_mut(target).map(|altered| altered.former = true).is_some();
        self.refused.remove(target).is_some() || altered
    }
}
