//! Conversions for foreign meshes.

use super::field::{name, optional_name, required};
use super::summary::text;
use super::{InvalidMessage, Wire, WireEnum, wire_enum};
use crate::agent::v1 as agent;
use crate::summary::v1 as summary;
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind, ForeignReport};
use sealane_core::model::foreign::{Dialect, ForeignRoots, ForeignUpstream};
use sealane_core::time::Millis;

wire_enum!(Dialect, agent::Dialect, [Spiffe, Istio]);
wire_enum!(ForeignKind, summary::ForeignKind, [Mesh, Service, Export]);
wire_enum!(ForeignHealth, summary::ForeignHealth, [Ready, Degraded, Untrusted, NotAccepted]);

impl Wire for ForeignRoots {
    type Message = agent::ForeignRoots;

    fn to_wire(&self) -> agent::ForeignRoots {
        agent::ForeignRoots {
            roots: self.roots.clone(),
            trusted_until_ms: self.trusted_until.map(|end| end.0),
        }
    }

    fn from_wire(m: agent::ForeignRoots) -> Result<Self, InvalidMessage> {
        Ok(ForeignRoots { roots: m.roots, trusted_until: m.trusted_until_ms.map(Millis) })
    }
}

impl Wire for ForeignUpstream {
    type Message = agent::ForeignUpstream;

    fn to_wire(&self) -> agent::ForeignUpstream {
        agent::ForeignUpstream {
            host: self.host.to_string(),
            dialect: self.dialect.to_number(),
            direct: self.is_direct,
        }
    }

    fn from_wire(m: agent::ForeignUpstream) -> Result<Self, InvalidMessage> {
        let dialect = Dialect::from_number(m.dialect, "dialect")?;
        Ok(ForeignUpstream { host: name(&m.host, "host")?, dialect, is_direct: m.direct })
    }
}

impl Wire for ForeignReport {
    type Message = summary::ForeignReport;

    fn to_wire(&self) -> summary::ForeignReport {
        summary::ForeignReport {
            kind: self.kind.to_number(),
            object: Some(self.object.to_wire()),
            mesh: self.mesh.as_ref().map(ToString::to_string).unwrap_or_default(),
            health: self.health.to_number(),
            message: self.message.clone(),
        }
    }

    fn from_wire(m: summary::ForeignReport) -> Result<Self, InvalidMessage> {
        Ok(ForeignReport {
            kind: ForeignKind::from_number(m.kind, "kind")?,
            object: required(m.object, "object")?,
            mesh: optional_name(Some(m.mesh.as_str()).filter(|mesh| !mesh.is_empty()), "mesh")?,
            health: ForeignHealth::from_number(m.health, "health")?,
            message: text(m.message, "message")?,
        })
    }
}
