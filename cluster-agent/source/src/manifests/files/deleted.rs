//! The policies of deleted files. They stay in effect while another manifest is unreadable and may be their new
//! location: an error combined with a rename must not open access.

use super::{ManifestDirectory, ManifestFileState, file_problem};
use crate::{ProblemOutcome, SourceProblem};
use std::time::Instant;

const RETAINED_POLICIES_REASON: &str = "was deleted, but its policies stay in effect while another manifest cannot be read; \
                      correct or delete that manifest";

impl ManifestDirectory {
    /// Forgets a deleted file, except for its policies. [`ManifestDirectory::release_deleted_policies`] decides when
    /// to drop them.
    pub(super) fn delete(
        &mut self,
        name: String,
        ManifestFileState { mut parts, policy_text, missing_since, .. }: ManifestFileState,
    ) {
        parts.retain(|key, _| key.is_policy());
        if parts.is_empty() {
            return self.queue_backup(name, None);
        }
        let problems = vec![file_problem(&name, RETAINED_POLICIES_REASON.to_owned())];
        let missing_since = missing_since.or_else(|| Some(Instant::now()));
        self.insert_file(
            name.clone(),
            ManifestFileState { parts, policy_text, missing_since, problems, ..ManifestFileState::default() },
        );
        self.deleted_with_policies.insert(name);
    }

    /// Drops the policies of deleted files. Keeps those that no other file describes while some manifest is
    /// unreadable, since they may have moved there.
    pub(super) fn release_deleted_policies(&mut self) {
        if self.deleted_with_policies.is_empty() {
            return;
        }
        let mut present = self.files.iter().filter(|(name, _)| !self.deleted_with_policies.contains(*name));
        let is_in_doubt =
            !self.unlisted.is_empty() || present.any(|(_, file)| file.problems.iter().any(may_hide_policy));
        for name in self.deleted_with_policies.clone() {
            let is_only_owner = |key| self.owners.get(key).is_some_and(|owners| owners.len() == 1);
            if !(is_in_doubt
                && self.files.get(&name).is_some_and(|file| file.parts.keys().any(is_only_owner)))
            {
                self.remove_file(&name);
                self.queue_backup(name, None);
            }
        }
    }
}

fn may_hide_policy(problem: &SourceProblem) -> bool {
    matches!(problem.outcome, ProblemOutcome::Refused | ProblemOutcome::Unused)
        && problem
            .object
            .as_ref()
            .is_none_or(|object| object.starts_with("AccessPolicy ") || object.starts_with("EgressPolicy "))
}
