//! Decides the action for one Admission, from its spec and the servers' state.

use crate::install::cluster_add::DEFAULT_SUBJECT;
use crate::version_check::NewerSetting;
use sealane_agent_model::desired::Condition;
use sealane_api::Added;
use sealane_client::exit::CommandFailure;
use sealane_core::command::DECLARED_ADMISSION_VERSION;
use serde::Deserialize;
use serde_json::Value;

/// The spec of an Admission.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct AdmissionSpec {
    pub(super) issuer: Option<String>,
    pub(super) jwks: Option<String>,
    pub(super) subject: Option<String>,
    pub(super) exports: Vec<String>,
    pub(super) imports: Vec<String>,
    pub(super) identities: Vec<String>,
    pub(super) drained: bool,
    pub(super) removed: bool,
    /// Why the Admission's spec is invalid. Its last valid spec then stays in effect.
    #[serde(skip)]
    pub(super) mistake: Option<String>,
}

/// An Admission, which is named after its cluster.
#[derive(Debug, Clone)]
pub(super) struct AdmissionObject {
    pub(super) name: String,
    pub(super) generation: Option<i64>,
    pub(super) spec: AdmissionSpec,
    pub(super) conditions: Vec<Condition>,
    pub(super) status: Value,
}

/// The condition reason for a cluster that was removed.
pub(super) const REASON_REMOVED: &str = "Removed";
/// The status condition reason for a removed cluster that reappeared because the servers were restored from a backup.
pub(super) const REASON_RETURNED: &str = "Returned";

/// The action for an Admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdmissionAction {
    /// Change nothing on the servers for this Admission.
    Keep,
    /// Admit the cluster, or update its admission.
    Add,
    /// Remove the cluster.
    Remove,
}

impl AdmissionSpec {
    /// Parses an Admission's spec. A `null` or an unknown field is an error, because a missing grant defaults to all or
    /// almost all namespaces.
    pub(super) fn parse(written: &Value) -> Self {
        let mut fields = written.as_object().into_iter().flatten();
        let parsed = match fields.find(|(_, value)| value.is_null()) {
            Some((name, _)) => Err(format!("spec.{name} has no value: give it one, or remove the field")),
            None => AdmissionSpec::deserialize(written).map_err(|error| format!("spec is invalid: {error}")),
        };
        // Honor `removed: true` even if the rest of the spec is invalid, so that the cluster's removal is not delayed.
        let removed = written["removed"] == true;
        parsed.unwrap_or_else(|mistake| AdmissionSpec {
            removed,
            mistake: Some(mistake),
            ..AdmissionSpec::default()
        })
    }

    /// Fails if the spec is invalid, or if servers at this command version would not apply all of it.
    pub(super) fn check(&self, version: u32) -> Result<(), CommandFailure> {
        if let Some(why) = self.mistake.clone().or_else(|| version_too_old(version)) {
            return Err(CommandFailure::Refused(why));
        }
        NewerSetting::of(&self.identities, self.drained).map_or(Ok(()), |setting| setting.check(version))
    }

    /// The `sub` claim that the cluster's tokens must have.
    pub(super) fn subject(&self) -> &str {
        self.subject.as_deref().unwrap_or(DEFAULT_SUBJECT)
    }

    /// Whether the spec matches the admission that the servers have. The servers do not report the issuer's keys, so the
    /// keys are not compared. Nor is `drained`, which must not undo a later `sealane cluster undrain`.
    fn matches(&self, added: &Added) -> bool {
        let same = |admission: &[String], has: &[String]| admission.is_empty() || admission == has;
        self.mistake.is_none()
            && added.declared
            && added.fetched == self.jwks.is_none()
            && added.issuer == self.issuer
            && added.subject == self.subject()
            && same(&self.exports, &added.exports)
            && same(&self.imports, &added.imports)
            && same(&self.identities, &added.identities)
    }
}

impl AdmissionObject {
    /// Drops the Admission's status if it was written for another federation.
    pub(super) fn without_foreign_status(mut self, federation: &str) -> Self {
        if self.status["federation"] != federation {
            self.conditions.clear();
            self.status = Value::Null;
        }
        self
    }

    /// Whether the servers applied this generation of the Admission in the current epoch, that is, since their last restore
    /// from a backup.
    fn is_done(&self, epoch: &str) -> bool {
        self.status["epoch"] == epoch
            && self.has_condition(|c| c.status == "True" || c.reason == REASON_REMOVED)
    }

    /// Whether the Admission's status says that its cluster was removed since the current `metadata.generation` was written.
    /// A restore from a backup does not reset this.
    fn was_removed(&self) -> bool {
        self.has_condition(|c| c.reason == REASON_REMOVED || c.reason == REASON_RETURNED)
    }

    /// Whether a removed cluster reappeared because the servers were restored from a backup that predates its removal.
    pub(super) fn returned_from_backup(&self, epoch: &str) -> bool {
        let is_previous_epoch = self.status["epoch"] != epoch;
        self.has_condition(|c| {
            c.reason == REASON_RETURNED || (is_previous_epoch && c.reason == REASON_REMOVED)
        })
    }

    /// Whether the Admission has an `Accepted` condition for its current `metadata.generation` that satisfies the predicate.
    fn has_condition(&self, what: impl Fn(&Condition) -> bool) -> bool {
        let about = |c: &Condition| c.kind == "Accepted" && c.observed_generation == self.generation;
        self.conditions.iter().any(|c| about(c) && what(c))
    }
}

/// Decides the action for an Admission. `epoch` changes when the servers are restored from a backup, which may lack changes
/// from the previous epoch.
pub(super) fn decide(
    admission: &AdmissionObject,
    added: Option<&Added>,
    is_member: bool,
    epoch: &str,
) -> AdmissionAction {
    match (admission.spec.removed, added) {
        (true, None) if !is_member => AdmissionAction::Keep,
        (true, _) => AdmissionAction::Remove,
        // Do not admit the cluster again: it was removed with the CLI, and must not return automatically.
        (false, None) if admission.is_done(epoch) || admission.was_removed() => AdmissionAction::Keep,
        // Change nothing: the removed cluster reappeared because the restored backup predates its removal. The backup may
        // also predate a rejoin by token, so a person must decide whether to remove the cluster again.
        (false, Some(_)) if admission.returned_from_backup(epoch) => AdmissionAction::Keep,
        (false, Some(added)) if admission.is_done(epoch) && admission.spec.matches(added) => {
            AdmissionAction::Keep
        }
        (false, _) => AdmissionAction::Add,
    }
}

/// The error message if the API server dropped a restriction that the applied manifest has. The CRDs of 0.1 and 0.2 prune
/// unknown fields; later ones reject them.
pub(super) fn pruned_field(applied: &Value, stored: &Value) -> Option<String> {
    let is_set =
        |value: &Value| *value == true || value.as_array().is_some_and(|patterns| !patterns.is_empty());
    let is_pruned = |field: &&str| is_set(&applied[*field]) && stored.get(*field).is_none();
    let field = ["identities", "drained"].into_iter().find(is_pruned)?;
    Some(format!(
        "spec.{field} is in the manifest that was last applied, but not in the stored object. The Admission CRD may be too \
         old for it: upgrade the chart sealane-crds, and apply the manifest again"
    ))
}

/// The error message if the federation's command version (the version of the raft command format) is too old for Admission
/// objects. An older server would treat an Admission as a manual `sealane cluster add`, and keep the permission to join
/// after the object is deleted.
fn version_too_old(version: u32) -> Option<String> {
    (version < DECLARED_ADMISSION_VERSION).then(|| {
        format!(
            "this needs command version {DECLARED_ADMISSION_VERSION}, but the federation is at version {version}: upgrade every server, then run \
             `sealane server raise-version`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::accepted_condition;
    use super::*;
    use serde_json::json;

    const URL: &str = "https://oidc.example.org/id/east";

    fn object(generation: i64, accepted: i64) -> AdmissionObject {
        let condition = Condition {
            kind: "Accepted".to_owned(),
            status: "True".to_owned(),
            observed_generation: Some(accepted),
            last_transition_time: String::new(),
            reason: "Accepted".to_owned(),
            message: String::new(),
        };
        AdmissionObject {
            name: "east".to_owned(),
            generation: Some(generation),
            spec: AdmissionSpec { issuer: Some(URL.to_owned()), ..AdmissionSpec::default() },
            conditions: vec![condition],
            status: json!({"epoch": "1"}),
        }
    }

    fn known() -> Added {
        Added {
            name: "east".to_owned(),
            member: true,
            trust_domain: "east.sealane.local".to_owned(),
            exports: vec!["*".to_owned()],
            imports: vec!["*".to_owned()],
            identities: vec!["*".to_owned()],
            drained: false,
            issuer: Some(URL.to_owned()),
            fetched: true,
            keys: Vec::new(),
            subject: DEFAULT_SUBJECT.to_owned(),
            last_joined: None,
            declared: true,
        }
    }

    #[test]
    fn only_differences_are_applied() {
        let object = |generation| object(generation, 1);
        let of = |generation, known: &Added| decide(&object(generation), Some(known), true, "1");
        assert_eq!(of(1, &known()), AdmissionAction::Keep);
        assert_eq!(of(2, &known()), AdmissionAction::Add, "its keys may be others");
        let other = |change: fn(&mut Added)| {
            let mut known = known();
            change(&mut known);
            of(1, &known)
        };
        assert_eq!(other(|known| known.issuer = None), AdmissionAction::Add);
        assert_eq!(other(|known| known.subject.clear()), AdmissionAction::Add);
        assert_eq!(
            other(|known| known.declared = false),
            AdmissionAction::Add,
            "it is to end with the object"
        );
        assert_eq!(
            other(|known| known.exports.clear()),
            AdmissionAction::Keep,
            "the object does not say what it exports"
        );
    }

    #[test]
    fn a_null_or_an_unknown_field_is_a_named_mistake() {
        for (written, field) in [
            (json!({"issuer": URL, "exports": null}), "spec.exports"),
            (json!({"issuer": URL, "removed": null}), "spec.removed"),
            (json!({"issuer": URL, "export": ["shop"]}), "`export`"),
        ] {
            let mistake = AdmissionSpec::parse(&written).mistake.unwrap();
            assert!(mistake.contains(field), "{mistake}");
        }
        assert_eq!(AdmissionSpec::parse(&json!({"issuer": URL, "exports": []})), object(1, 1).spec);
        assert!(AdmissionSpec::parse(&json!({"removed": true, "exports": null})).removed);
    }

    #[test]
    fn a_cluster_is_removed_only_where_the_object_says_so() {
        let mut object = object(1, 1);
        object.spec.removed = true;
        let of = |known: Option<&Added>, is_member| decide(&object, known, is_member, "1");
        assert_eq!(of(Some(&known()), true), AdmissionAction::Remove);
        assert_eq!(of(None, true), AdmissionAction::Remove);
        assert_eq!(of(Some(&known()), false), AdmissionAction::Remove, "it could join");
        assert_eq!(of(None, false), AdmissionAction::Keep);
    }

    #[test]
    fn older_command_version_applies_no_admission() {
        let why = version_too_old(4).unwrap();
        assert!(
            why.starts_with("this needs command version 5, but the federation is at version 4: "),
            "{why}"
        );
        assert_eq!(version_too_old(5), None);
    }

    #[test]
    fn a_restriction_that_the_servers_or_the_crd_would_drop_is_refused() {
        let plain = json!({"issuer": URL});
        assert!(AdmissionSpec::parse(&plain).check(10).is_ok());
        for written in
            [json!({"issuer": URL, "identities": ["shop"]}), json!({"issuer": URL, "drained": true})]
        {
            let spec = AdmissionSpec::parse(&written);
            assert!(spec.check(10).unwrap_err().to_string().contains("raise-version"));
            assert!(spec.check(11).is_ok());
            assert!(pruned_field(&written, &plain).unwrap().contains("upgrade the chart sealane-crds"));
            assert_eq!(pruned_field(&written, &written), None);
        }
        assert_eq!(pruned_field(&json!({"identities": [], "drained": false}), &plain), None);
        assert_eq!(pruned_field(&Value::Null, &plain), None);
    }

    #[test]
    fn a_wider_identity_grant_is_corrected_but_an_undrain_is_not() {
        let mut object = object(1, 1);
        object.spec.drained = true;
        assert_eq!(decide(&object, Some(&known()), false, "1"), AdmissionAction::Keep);
        object.spec.identities = vec!["shop".to_owned()];
        assert_eq!(decide(&object, Some(&known()), false, "1"), AdmissionAction::Add);
    }

    #[test]
    fn status_from_another_federation_is_ignored() {
        let step = |federation: &str| {
            let mut object = object(1, 1);
            object.status["federation"] = json!("07");
            decide(&object.without_foreign_status(federation), None, false, "1")
        };
        assert_eq!((step("07"), step("08")), (AdmissionAction::Keep, AdmissionAction::Add));
    }

    #[test]
    fn cluster_removed_by_cli_is_not_readmitted() {
        assert_eq!(decide(&object(1, 1), None, false, "1"), AdmissionAction::Keep);
        assert_eq!(
            decide(&object(2, 1), None, false, "1"),
            AdmissionAction::Add,
            "somebody changed the object since"
        );
        assert_eq!(
            decide(&object(1, 1), None, true, "7"),
            AdmissionAction::Add,
            "the servers were restored from a backup"
        );
        let mut removed = object(1, 1);
        removed.conditions[0].reason = REASON_REMOVED.to_owned();
        assert_eq!(
            decide(&removed, None, false, "7"),
            AdmissionAction::Keep,
            "they know nothing of it, and the object does"
        );
    }

    #[test]
    fn removed_cluster_restored_from_backup_needs_manual_decision() {
        let mut removed = object(1, 1);
        removed.conditions[0].reason = REASON_REMOVED.to_owned();
        assert_eq!(decide(&removed, Some(&known()), true, "1"), AdmissionAction::Keep);
        assert_eq!(decide(&removed, Some(&known()), true, "7"), AdmissionAction::Keep);
        let condition = accepted_condition(&removed, None, true, "7");
        assert!(
            condition.reason == REASON_RETURNED
                && condition.message.contains("`sealane cluster remove east`"),
            "{condition:?}"
        );

        // Give the Admission the status that it has after the servers were restored from a backup.
        removed.status = json!({"epoch": "7"});
        removed.conditions[0].reason = condition.reason.clone();
        assert_eq!(decide(&removed, Some(&known()), true, "7"), AdmissionAction::Keep);
        assert_eq!(accepted_condition(&removed, None, true, "7"), condition);
        assert_eq!(decide(&removed, None, false, "7"), AdmissionAction::Keep, "it was removed again");
        assert_eq!(accepted_condition(&removed, None, false, "7").reason, REASON_REMOVED);
        removed.generation = Some(2);
        assert_eq!(
            decide(&removed, Some(&known()), true, "7"),
            AdmissionAction::Add,
            "somebody changed the object since"
        );
    }
}
