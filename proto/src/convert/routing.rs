//! Converts the routes and policies that travel.

use super::field;
use crate::types::v1 as wire;
use crate::{InvalidMessage, Wire};
use sealane_core::model::routing::{FederatedObject, FederatedRouting, RouteSender};
use sealane_core::time::Millis;

impl Wire for FederatedObject {
    type Message = wire::FederatedObject;

    fn to_wire(&self) -> wire::FederatedObject {
        wire::FederatedObject {
            kind: self.kind.clone(),
            name: self.name.clone(),
            generation: self.generation,
            created_ms: self.created.0,
            spec: self.spec.to_string(),
            summary: self.summary.clone(),
            parent_subsets: field::texts(&self.parent_subsets),
        }
    }

    fn from_wire(m: wire::FederatedObject) -> Result<Self, InvalidMessage> {
        let wire::FederatedObject { kind, name, generation, created_ms, spec, summary, parent_subsets } = m;
        Ok(FederatedObject {
            kind,
            name,
            generation,
            created: Millis(created_ms),
            spec: spec.into(),
            summary,
            parent_subsets: field::names(&parent_subsets, "parent_subsets")?,
        })
    }
}

impl Wire for FederatedRouting {
    type Message = wire::FederatedRouting;

    fn to_wire(&self) -> wire::FederatedRouting {
        wire::FederatedRouting {
            cluster: self.cluster.to_string(),
            objects: field::to_list(&self.objects),
            senders: field::to_list(&self.senders),
            unready: self.unready.iter().map(|(cluster, count)| (cluster.to_string(), *count)).collect(),
        }
    }

    fn from_wire(m: wire::FederatedRouting) -> Result<Self, InvalidMessage> {
        let unready = m.unready.iter().map(|(cluster, count)| Ok((field::name(cluster, "unready")?, *count)));
        Ok(FederatedRouting {
            cluster: field::name(&m.cluster, "cluster")?,
            objects: field::list(m.objects, "objects")?,
            senders: field::list(m.senders, "senders")?,
            unready: unready.collect::<Result<_, InvalidMessage>>()?,
        })
    }
}

impl Wire for RouteSender {
    type Message = wire::RouteSender;

    fn to_wire(&self) -> wire::RouteSender {
        wire::RouteSender { cluster: self.cluster.to_string(), objects: self.objects.clone() }
    }

    fn from_wire(m: wire::RouteSender) -> Result<Self, InvalidMessage> {
        Ok(RouteSender { cluster: field::name(&m.cluster, "cluster")?, objects: m.objects })
    }
}
