//! Conversions of the digests of access rules. On the wire, exports with equal rules share one digest.

use super::field::{check_max_len, list_with, required};
use super::{InvalidMessage, Wire};
use crate::summary::v1 as wire;
use sealane_core::diagnostics::access_digest::{
    AccessDigest, AccessSummary, ExportAccess, MAX_ACCESS_VARIANTS, MAX_COMPARED_EXPORTS, MAX_RULE_DIGESTS,
    RuleDigests,
};
use std::collections::BTreeMap;
use std::sync::Arc;

impl Wire for AccessSummary {
    type Message = wire::AccessSummary;

    fn to_wire(&self) -> wire::AccessSummary {
        let positions: BTreeMap<&AccessDigest, u32> = self.distinct_digests().into_iter().zip(0..).collect();
        let digests = positions.keys().map(|digest| wire::AccessDigest {
            enforced: Some(to_rules(&digest.enforced)),
            with_audited: digest.with_audited.as_ref().map(to_rules),
        });
        let exports = self.exports.iter().map(|(service, access)| wire::ExportAccess {
            service: Some(service.to_wire()),
            variants: access
                .variants
                .iter()
                .filter_map(|variant| positions.get(&**variant).copied())
                .collect(),
            is_difference_intended: access.is_difference_intended,
        });
        wire::AccessSummary {
            digests: digests.collect(),
            exports: exports.collect(),
            is_all_open: self.is_all_open,
            omitted: self.omitted,
        }
    }

    fn from_wire(m: wire::AccessSummary) -> Result<Self, InvalidMessage> {
        check_max_len(&m.exports, MAX_COMPARED_EXPORTS, "exports")?;
        check_max_len(&m.digests, MAX_COMPARED_EXPORTS * MAX_ACCESS_VARIANTS, "digests")?;
        let digests = list_with(m.digests, "digests", |digest| {
            let enforced = digest.enforced.ok_or_else(|| InvalidMessage::new("enforced", "is missing"))?;
            Ok(Arc::new(AccessDigest {
                enforced: rules(enforced),
                with_audited: digest.with_audited.map(rules),
            }))
        })?;
        let count: usize = digests.iter().map(|digest| digest.rule_count()).sum();
        if count > MAX_RULE_DIGESTS {
            return Err(InvalidMessage::new(
                "digests",
                format!("has {count} rules, more than {MAX_RULE_DIGESTS}"),
            ));
        }
        let exports = list_with(m.exports, "exports", |export| {
            check_max_len(&export.variants, MAX_ACCESS_VARIANTS, "variants")?;
            let variants = list_with(export.variants, "variants", |position| {
                digests
                    .get(position as usize)
                    .cloned()
                    .ok_or_else(|| InvalidMessage::new("", "is no position in digests"))
            })?;
            let access = ExportAccess {
                variants: variants.into_iter().collect(),
                is_difference_intended: export.is_difference_intended,
            };
            Ok((required(export.service, "service")?, access))
        })?;
        Ok(AccessSummary {
            exports: exports.into_iter().collect(),
            is_all_open: m.is_all_open,
            omitted: m.omitted,
        })
    }
}

fn to_rules(rules: &RuleDigests) -> wire::RuleDigests {
    wire::RuleDigests {
        is_allowlist: rules.allows.is_some(),
        allows: rules.allows.iter().flatten().copied().collect(),
        denies: rules.denies.iter().copied().collect(),
    }
}

fn rules(m: wire::RuleDigests) -> RuleDigests {
    RuleDigests {
        allows: m.is_allowlist.then(|| m.allows.into_iter().collect()),
        denies: m.denies.into_iter().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_rules_are_sent_once_and_bad_messages_are_refused() {
        let enforced = RuleDigests { allows: Some([].into()), denies: [7].into() };
        let variants = [Arc::new(AccessDigest { enforced, with_audited: None })].into();
        let access = ExportAccess { variants, is_difference_intended: true };
        let exports =
            ["shop/cart", "shop/till"].map(|service| (service.parse().unwrap(), access.clone())).into();
        let summary = AccessSummary { exports, is_all_open: false, omitted: 2 };
        let mut message = summary.to_wire();
        assert_eq!(message.digests.len(), 1);
        assert_eq!(AccessSummary::from_wire(message.clone()), Ok(summary));

        message.exports[1].variants = vec![1];
        let error = AccessSummary::from_wire(message.clone()).unwrap_err().to_string();
        assert!(error.ends_with("is no position in digests"), "{error}");
        message.digests[0].enforced =
            Some(wire::RuleDigests { denies: (0..4_001).collect(), ..Default::default() });
        let error = AccessSummary::from_wire(message).unwrap_err().to_string();
        assert_eq!(error, "digests: has 4001 rules, more than 4000");
    }
}
