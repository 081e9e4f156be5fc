//! Conversions of drains.

use super::field::{optional_name, required};
use super::{InvalidMessage, Wire};
use crate::types::v1 as wire;
use sealane_core::model::drain::{Drain, DrainSpec};
use sealane_core::time::Millis;

impl Wire for DrainSpec {
    type Message = wire::DrainSpec;

    fn to_wire(&self) -> wire::DrainSpec {
        let DrainSpec { keep_percent, duration_ms, close_after_ms, gateways, reason } = self.clone();
        wire::DrainSpec { keep_percent: keep_percent.into(), duration_ms, close_after_ms, gateways, reason }
    }

    fn from_wire(m: wire::DrainSpec) -> Result<Self, InvalidMessage> {
        let wire::DrainSpec { keep_percent, duration_ms, close_after_ms, gateways, reason } = m;
        let keep_percent = u8::try_from(keep_percent)
            .map_err(|_| InvalidMessage::new("keep_percent", "must be from 0 to 100"))?;
        Ok(DrainSpec { keep_percent, duration_ms, close_after_ms, gateways, reason })
    }
}

impl Wire for Drain {
    type Message = wire::Drain;

    fn to_wire(&self) -> wire::Drain {
        wire::Drain {
            spec: Some(self.spec.to_wire()),
            since_ms: self.since.0,
            by: self.by.as_ref().map(ToString::to_string),
        }
    }

    fn from_wire(m: wire::Drain) -> Result<Self, InvalidMessage> {
        Ok(Drain {
            spec: required(m.spec, "spec")?,
            since: Millis(m.since_ms),
            by: optional_name(m.by.as_deref(), "by")?,
        })
    }
}
