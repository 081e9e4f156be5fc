//! Digests of the access rules of a cluster's exports. The servers compare them between exporters, and never see a rule.

use crate::name::ServiceKey;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most exports in one [`AccessSummary`].
pub const MAX_COMPARED_EXPORTS: usize = 1_000;
/// The most rule digests in the distinct [`AccessDigest`]s of one [`AccessSummary`].
pub const MAX_RULE_DIGESTS: usize = 4_000;
/// The most variants of one export.
pub const MAX_ACCESS_VARIANTS: usize = 4;

/// The access rules of one pod. Each number is the hash of one rule. The default admits every caller.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct RuleDigests {
    /// The allow rules; `None` if a caller needs none.
    pub allows: Option<BTreeSet<u64>>,
    /// The deny rules.
    pub denies: BTreeSet<u64>,
}

impl RuleDigests {
    /// Whether the rules admit every caller.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.allows.is_none() && self.denies.is_empty()
    }

    fn count(&self) -> usize {
        self.allows.as_ref().map_or(0, BTreeSet::len) + self.denies.len()
    }
}

/// What the AccessPolicies of one pod do on the ports of an export.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct AccessDigest {
    /// The rules that are enforced.
    pub enforced: RuleDigests,
    /// The rules if the policies in Audit mode were enforced too; `None` if there is no such policy.
    pub with_audited: Option<RuleDigests>,
}

impl AccessDigest {
    /// The number that counts against [`MAX_RULE_DIGESTS`].
    #[must_use]
    pub fn rule_count(&self) -> usize {
        self.enforced.count() + self.with_audited.as_ref().map_or(0, RuleDigests::count)
    }
}

/// The access rules of one export.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExportAccess {
    /// One entry for each set of rules that some of its pods have. Empty if the rules are unknown, as without pods.
    pub variants: BTreeSet<Arc<AccessDigest>>,
    /// Whether the ServiceExport has `sealane.dev/access-differs: intended`.
    pub is_difference_intended: bool,
}

/// The access rules of a cluster's exports.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AccessSummary {
    /// The listed exports.
    pub exports: BTreeMap<ServiceKey, ExportAccess>,
    /// Whether the cluster has no AccessPolicy, so that all its exports admit every caller. Otherwise the rules of an unlisted export
    /// are unknown.
    pub is_all_open: bool,
    /// The number of exports that other clusters export too, and whose rules did not fit.
    pub omitted: u32,
}

impl AccessSummary {
    /// The part of this summary that fits the limits. Exports for which `is_shared` holds come first.
    #[must_use]
    pub fn bounded(&self, is_shared: impl Fn(&ServiceKey) -> bool) -> Self {
        let (shared, others): (Vec<_>, Vec<_>) =
            self.exports.iter().partition(|(service, _)| is_shared(service));
        let mut bounded = AccessSummary { is_all_open: self.is_all_open, ..AccessSummary::default() };
        let (mut listed, mut rules) = (BTreeSet::new(), 0);
        for (position, (service, access)) in shared.iter().chain(&others).copied().enumerate() {
            let new = access.variants.iter().filter(|variant| !listed.contains(variant));
            let added: usize = new.map(|variant| variant.rule_count()).sum();
            if bounded.exports.len() < MAX_COMPARED_EXPORTS
                && access.variants.len() <= MAX_ACCESS_VARIANTS
                && rules + added <= MAX_RULE_DIGESTS
            {
                rules += added;
                listed.extend(&access.variants);
                bounded.exports.insert(service.clone(), access.clone());
            } else if position < shared.len() {
                bounded.omitted += 1;
            }
        }
        bounded
    }

    /// The digests of all exports, each once.
    #[must_use]
    pub fn distinct_digests(&self) -> BTreeSet<&AccessDigest> {
        self.exports.values().flat_map(|access| &access.variants).map(AsRef::as_ref).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::key;

    fn denying(rules: std::ops::Range<u64>) -> ExportAccess {
        let enforced = RuleDigests { allows: None, denies: rules.collect() };
        let variants = [Arc::new(AccessDigest { enforced, with_audited: None })].into();
        ExportAccess { variants, is_difference_intended: false }
    }

    #[test]
    fn shared_exports_come_first_and_those_that_do_not_fit_are_counted() {
        let mut all = AccessSummary::default();
        all.exports.extend((0..1_200).map(|n| (key(&format!("alone/s{n}")), denying(0..10))));
        all.exports.extend([(key("shop/cart"), denying(10..20)), (key("shop/huge"), denying(0..5_000))]);
        let bounded = all.bounded(|service| service.namespace.as_str() == "shop");
        assert_eq!((bounded.exports.len(), bounded.omitted), (MAX_COMPARED_EXPORTS, 1));
        assert!(bounded.exports.contains_key(&key("shop/cart")));
        assert_eq!(bounded.distinct_digests().len(), 2, "equal rules count once");
    }
}
