//! The AccessPolicy that a service requires of every exporter. Only names travel, never the policies.

use std::collections::BTreeSet;

/// The ServiceExport annotation that names the required AccessPolicy.
pub const REQUIRE_POLICY_ANNOTATION: &str = "sealane.dev/require-policy";

/// The most names in [`ExportProtection::enforced_policies`].
pub const MAX_ENFORCED_POLICIES: usize = 64;

/// What one export says about AccessPolicies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ExportProtection {
    /// The value of [`REQUIRE_POLICY_ANNOTATION`]. That of the service's owner binds all exporters.
    pub required_policy: Option<String>,
    /// The valid AccessPolicies of the namespace that are in Enforce mode, and select all pods of the export.
    pub enforced_policies: BTreeSet<String>,
}

impl ExportProtection {
    /// The policy without which this export must not serve: the one that its service requires, or the one that it names itself. It needs both.
    #[must_use]
    pub fn missing_policy<'a>(&'a self, of_service: Option<&'a str>) -> Option<&'a str> {
        let mut required = of_service.into_iter().chain(self.required_policy.as_deref());
        required.find(|name| !self.enforced_policies.contains(*name))
    }

    /// All names.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.required_policy.iter().chain(&self.enforced_policies)
    }
}
