//! Conversions of findings about routes and policies, and of reports about objects.

use super::field::{optional, optional_name};
use super::summary::text;
use super::{InvalidMessage, Wire};
use crate::summary::v1 as wire;
use sealane_core::diagnostics::findings::{ConfigFinding, FindingKind};
use sealane_core::diagnostics::report::{ObjectReport, ReportText};

impl Wire for ConfigFinding {
    type Message = wire::ConfigFinding;

    fn to_wire(&self) -> wire::ConfigFinding {
        wire::ConfigFinding {
            kind: self.kind.as_str().to_owned(),
            object: self.object.clone(),
            field: self.field.clone(),
            cause: self.cause.clone(),
            effect: self.effect.clone(),
            name: self.name.clone(),
            service: self.service.as_ref().map(Wire::to_wire),
            owner: self.owner.as_ref().map(ToString::to_string),
        }
    }

    fn from_wire(m: wire::ConfigFinding) -> Result<Self, InvalidMessage> {
        Ok(ConfigFinding {
            kind: FindingKind::from_name(&m.kind),
            object: text(m.object, "object")?,
            field: text(m.field, "field")?,
            cause: text(m.cause, "cause")?,
            effect: text(m.effect, "effect")?,
            name: text(m.name, "name")?,
            service: optional(m.service, "service")?,
            owner: optional_name(m.owner.as_deref(), "owner")?,
        })
    }
}

impl Wire for ObjectReport {
    type Message = wire::Unread;

    fn to_wire(&self) -> wire::Unread {
        let ReportText { subject, why, is_superseded } = self.to_text();
        wire::Unread { subject, why, superseded: is_superseded }
    }

    fn from_wire(m: wire::Unread) -> Result<Self, InvalidMessage> {
        let (subject, why) = (text(m.subject, "subject")?, text(m.why, "why")?);
        Ok(ObjectReport::from_text(ReportText { subject, why, is_superseded: m.superseded }))
    }
}
