//! Conversions of the report on proxies that are too old for drains or identity grants.

use super::field::{check_max_len, list, list_with, names, texts, to_list};
use super::summary::text;
use super::{InvalidMessage, Wire, WireEnum, wire_enum};
use crate::summary::v1 as wire;
use sealane_core::diagnostics::capabilities::{
    CapabilityReport, MAX_OUTDATED_EXAMPLES, MAX_PARTIAL_DRAINS, OutdatedProxies, ProxyCapability,
};
use sealane_core::diagnostics::summary::ProxyRole;

/// Enough for every capability and role in the merged report of all replicas.
const MAX_OUTDATED_GROUPS: usize = 256;

wire_enum!(ProxyCapability, wire::ProxyCapability, [Drains, IdentityGrants]);

impl Wire for CapabilityReport {
    type Message = wire::CapabilityReport;

    fn to_wire(&self) -> wire::CapabilityReport {
        wire::CapabilityReport {
            outdated: to_list(&self.outdated),
            partial_drains: texts(&self.partial_drains),
        }
    }

    fn from_wire(mut m: wire::CapabilityReport) -> Result<Self, InvalidMessage> {
        m.outdated.retain(|group| {
            wire::ProxyCapability::try_from(group.missing).is_ok()
                && wire::ProxyRole::try_from(group.role).is_ok()
        });
        check_max_len(&m.outdated, MAX_OUTDATED_GROUPS, "outdated")?;
        check_max_len(&m.partial_drains, MAX_PARTIAL_DRAINS, "partial_drains")?;
        Ok(CapabilityReport {
            outdated: list(m.outdated, "outdated")?,
            partial_drains: names(&m.partial_drains, "partial_drains")?,
        })
    }
}

impl Wire for OutdatedProxies {
    type Message = wire::OutdatedProxies;

    fn to_wire(&self) -> wire::OutdatedProxies {
        wire::OutdatedProxies {
            missing: self.missing.to_number(),
            role: self.role.to_number(),
            count: self.count,
            examples: self.examples.clone(),
        }
    }

    fn from_wire(m: wire::OutdatedProxies) -> Result<Self, InvalidMessage> {
        check_max_len(&m.examples, MAX_OUTDATED_EXAMPLES, "examples")?;
        Ok(OutdatedProxies {
            missing: ProxyCapability::from_number(m.missing, "missing")?,
            role: ProxyRole::from_number(m.role, "role")?,
            count: m.count,
            examples: list_with(m.examples, "examples", |name| text(name, ""))?,
        })
    }
}
