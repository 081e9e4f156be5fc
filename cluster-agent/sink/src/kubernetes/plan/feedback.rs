//! What requests taught about one service that its objects do not show.

use super::super::effect::{Target, shown};
use super::foreign;
use crate::kubernetes::cache::object::{Kind, ObjectKey, Part};
use crate::kubernetes::messages::mutation::Altered;
use sealane_agent_model::gateway_ports::Doors;
use sealane_core::name::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// What requests taught.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Learnt {
    /// Addresses that the API server did not give again: somebody else has them.
    pub taken: Option<Vec<IpAddr>>,
    /// Objects of others where ours should be, by who wrote them.
    pub foreign: BTreeMap<ObjectKey, Vec<String>>,
    /// What the API server refuses to have as it should be, by why.
    pub refused: BTreeMap<Target, String>,
    /// What did not stay as it was written, though it was written again.
    pub altered: BTreeMap<Target, Altered>,
    /// Objects that do not stay as they are written, and that are not put right yet.
    pub contested: BTreeSet<ObjectKey>,
    /// The doors that it was given to lead to other networks: its slices may not record them yet.
    pub doors: Doors,
}

/// What is said of something that the API server refuses.
pub(crate) fn refused(target: &Target, why: &str) -> String {
    format!("the API server refuses {}: {why}", shown(target))
}

/// What the import's clients depend on: its status says what hinders them, and is not the hindrance.
fn is_served((key, part): &Target) -> bool {
    key.kind != Kind::Export && *part == Part::Main
}

impl Learnt {
    /// Why there is no ServiceImport, where the API server refuses to have one.
    pub(crate) fn unmade(&self, service: &ServiceKey) -> Option<String> {
        let target = (ObjectKey::of_service(Kind::Import, service), Part::Main);
        self.refused.get(&target).map(|why| refused(&target, why))
    }

    /// Why the objects of an import are not what its clients need.
    pub(super) fn hindrance(&self) -> Option<String> {
        let found = self.refused.iter().find(|(target, _)| is_served(target));
        let mut altered = self.altered.iter().filter(|(target, altered)| is_served(target) && altered.grave);
        found
            .map(|(target, why)| refused(target, why))
            .or_else(|| altered.next().map(|(_, altered)| altered.said.clone()))
    }

    /// How its objects are otherwise than they should be, where that hinders nobody.
    pub(super) fn slight(&self) -> Option<String> {
        let mut altered = self.altered.iter().filter(|(target, altered)| is_served(target) && !altered.grave);
        altered.next().map(|(_, altered)| altered.said.clone())
    }

    /// What is wrong with an import here, whether or not its status can say it.
    pub(crate) fn trouble_of_import(&self) -> Option<String> {
        let in_the_way = || self.foreign.iter().next().map(|(key, writers)| foreign(key, writers));
        self.hindrance().or_else(in_the_way)
    }

    /// Why a status does not say what it should.
    pub(crate) fn unsaid(&self) -> Option<String> {
        let is_status = |(_, part): &Target| *part == Part::Status;
        let found = self.refused.iter().find(|(target, _)| is_status(target));
        let mut altered = self.altered.iter().filter(|(target, _)| is_status(target));
        found
            .map(|(target, why)| refused(target, why))
            .or_else(|| altered.next().map(|(_, altered)| altered.said.clone()))
    }

    /// Whether the main part of an object can not be written now, so that its status does not wait for it.
    pub(super) fn keeps_back(&self, key: &ObjectKey) -> bool {
        self.contested.contains(key) || self.refused.contains_key(&(key.clone(), Part::Main))
    }

    /// Something was written. Says whether something else was known of it, which may be over.
    pub(crate) fn took(&mut self, target: &Target) -> bool {
        let altered = self.altered.get_mut(target).map(|altered| altered.former = true).is_some();
        self.refused.remove(target).is_some() || altered
    }
}
