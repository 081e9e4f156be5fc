//! Decides the action for one Admission, from its spec and the servers' state.

use crate::install::cluster_add::AGENT;
use sealane_agent_model::desired::Condition;
use sealane_api::Added;
use sealane_core::command::DECLARED;
use serde::Deserialize;
use serde_json::Value;

/// The spec of an Admission.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Spec {
    pub(super) issuer: Option<String>,
    pub(super) jwks: Option<String>,
    pub(super) subject: Option<String>,
    pub(super) exports: Vec<String>,
    pub(super) imports: Vec<String>,
    pub(super) removed: bool,
    /// Why the spec is invalid. The last valid version then stays in effect.
    #[serde(skip)]
    pub(super) mistake: Option<String>,
}

/// An Admission, which is named after its cluster.
#[derive(Debug, Clone)]
pub(super) struct Wanted {
    pub(super) name: String,
    pub(super) generation: Option<i64>,
    pub(super) spec: Spec,
    pub(super) conditions: Vec<Condition>,
    pub(super) status: Value,
}

/// The condition reason for a cluster that was removed.
pub(super) const REMOVED: &str = "Removed";
/// The condition reason for a removed cluster that returned because the servers were restored.
pub(super) const RETURNED: &str = "Returned";

/// The action for an Admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Nothing to do.
    Keep,
    /// Admit the cluster, or update its admission.
    Add,
    /// Remove the cluster.
    Remove,
}

impl Spec {
    /// Parses a spec. A `null` or an unknown field is an error, because `exports` and `imports` default to almost
    /// everything.
    pub(super) fn parse(written: &Value) -> Self {
        let mut fields = written.as_object().into_iter().flatten();
        let parsed = match fields.find(|(_, value)| value.is_null()) {
            Some((name, _)) => Err(format!("spec.{name} has no value: give it one, or remove the field")),
            None => Spec::deserialize(written).map_err(|error| format!("spec is invalid: {error}")),
        };
        // An invalid spec must not delay a removal.
        let removed = written["removed"] == true;
        parsed.unwrap_or_else(|mistake| Spec { removed, mistake: Some(mistake), ..Spec::default() })
    }

    /// The subject that the tokens must have.
    pub(super) fn subject(&self) -> &str {
        self.subject.as_deref().unwrap_or(AGENT)
    }

    /// Whether the spec matches the servers' state. They do not report the keys, so those are not compared.
    fn is(&self, known: &Added) -> bool {
        let same = |wanted: &[String], has: &[String]| wanted.is_empty() || wanted == has;
        self.mistake.is_none()
            && known.declared
            && known.fetched == self.jwks.is_none()
            && known.issuer == self.issuer
            && known.subject == self.subject()
            && same(&self.exports, &known.exports)
            && same(&self.imports, &known.imports)
    }
}

impl Wanted {
    /// Drops a status that another federation's servers wrote.
    pub(super) fn told_by(mut self, federation: &str) -> Self {
        if self.status["federation"] != federation {
            self.conditions.clear();
            self.status = Value::Null;
        }
        self
    }

    /// Whether the servers applied this generation of the object, in this epoch.
    fn is_done(&self, epoch: &str) -> bool {
        self.status["epoch"] == epoch && self.says(|c| c.status == "True" || c.reason == REMOVED)
    }

    /// Whether the cluster was removed since this generation was written, in any epoch.
    fn was_removed(&self) -> bool {
        self.says(|c| c.reason == REMOVED || c.reason == RETURNED)
    }

    /// Whether the cluster was removed in an earlier epoch, so that the servers know it only from their backup.
    pub(super) fn came_back(&self, epoch: &str) -> bool {
        let is_former = self.status["epoch"] != epoch;
        self.says(|c| c.reason == RETURNED || (is_former && c.reason == REMOVED))
    }

    /// Whether the Accepted condition of this generation satisfies the predicate.
    fn says(&self, what: impl Fn(&Condition) -> bool) -> bool {
        let about = |c: &Condition| c.kind == "Accepted" && c.observed_generation == self.generation;
        self.conditions.iter().any(|c| about(c) && what(c))
    }
}

/// Decides the action. An epoch ends when the servers are restored from a backup, which may lack that epoch's changes.
pub(super) fn decide(wanted: &Wanted, known: Option<&Added>, is_member: bool, epoch: &str) -> Step {
    match (wanted.spec.removed, known) {
        (true, None) if !is_member => Step::Keep,
        (true, _) => Step::Remove,
        // The cluster was removed with the CLI, and must not return automatically.
        (false, None) if wanted.is_done(epoch) || wanted.was_removed() => Step::Keep,
        // The backup predates the removal. It may also predate a rejoin by token, so a person must decide whether to remove
        // the cluster.
        (false, Some(_)) if wanted.came_back(epoch) => Step::Keep,
        (false, Some(known)) if wanted.is_done(epoch) && wanted.spec.is(known) => Step::Keep,
        (false, _) => Step::Add,
    }
}

/// Why the servers cannot apply Admissions yet. An older server would treat one as a manual command, and keep it after the
/// object is deleted.
pub(super) fn too_early(version: u32) -> Option<String> {
    (version < DECLARED).then(|| {
        format!(
            "this needs command version {DECLARED}, but the federation is at version {version}: upgrade every server, then run \
             `sealane server raise-version`"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::draft;
    use super::*;
    use serde_json::json;

    const URL: &str = "https://oidc.example.org/id/east";

    fn object(generation: i64, accepted: i64) -> Wanted {
        let condition = Condition {
            kind: "Accepted".to_owned(),
            status: "True".to_owned(),
            observed_generation: Some(accepted),
            last_transition_time: String::new(),
            reason: "Accepted".to_owned(),
            message: String::new(),
        };
        Wanted {
            name: "east".to_owned(),
            generation: Some(generation),
            spec: Spec { issuer: Some(URL.to_owned()), ..Spec::default() },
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
            issuer: Some(URL.to_owned()),
            fetched: true,
            keys: Vec::new(),
            subject: AGENT.to_owned(),
            last_joined: None,
            declared: true,
        }
    }

    #[test]
    fn only_what_differs_is_done() {
        let object = |generation| object(generation, 1);
        let of = |generation, known: &Added| decide(&object(generation), Some(known), true, "1");
        assert_eq!(of(1, &known()), Step::Keep);
        assert_eq!(of(2, &known()), Step::Add, "its keys may be others");
        let other = |change: fn(&mut Added)| {
            let mut known = known();
            change(&mut known);
            of(1, &known)
        };
        assert_eq!(other(|known| known.issuer = None), Step::Add);
        assert_eq!(other(|known| known.subject.clear()), Step::Add);
        assert_eq!(other(|known| known.declared = false), Step::Add, "it is to end with the object");
        assert_eq!(
            other(|known| known.exports.clear()),
            Step::Keep,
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
            let mistake = Spec::parse(&written).mistake.unwrap();
            assert!(mistake.contains(field), "{mistake}");
        }
        assert_eq!(Spec::parse(&json!({"issuer": URL, "exports": []})), object(1, 1).spec);
        assert!(Spec::parse(&json!({"removed": true, "exports": null})).removed);
    }

    #[test]
    fn a_cluster_is_removed_only_where_the_object_says_so() {
        let mut object = object(1, 1);
        object.spec.removed = true;
        let of = |known: Option<&Added>, is_member| decide(&object, known, is_member, "1");
        assert_eq!(of(Some(&known()), true), Step::Remove);
        assert_eq!(of(None, true), Step::Remove);
        assert_eq!(of(Some(&known()), false), Step::Remove, "it could join");
        assert_eq!(of(None, false), Step::Keep);
    }

    #[test]
    fn servers_of_an_older_command_version_follow_no_object() {
        let why = too_early(4).unwrap();
        assert!(
            why.starts_with("this needs command version 5, but the federation is at version 4: "),
            "{why}"
        );
        assert_eq!(too_early(5), None);
    }

    #[test]
    fn what_another_federation_said_of_an_object_counts_for_nothing() {
        let step = |federation: &str| {
            let mut object = object(1, 1);
            object.status["federation"] = json!("07");
            decide(&object.told_by(federation), None, false, "1")
        };
        assert_eq!((step("07"), step("08")), (Step::Keep, Step::Add));
    }

    #[test]
    fn who_was_removed_by_the_command_does_not_come_back_by_itself() {
        assert_eq!(decide(&object(1, 1), None, false, "1"), Step::Keep);
        assert_eq!(decide(&object(2, 1), None, false, "1"), Step::Add, "somebody changed the object since");
        assert_eq!(
            decide(&object(1, 1), None, true, "7"),
            Step::Add,
            "the servers were restored from a backup"
        );
        let mut removed = object(1, 1);
        removed.conditions[0].reason = REMOVED.to_owned();
        assert_eq!(
            decide(&removed, None, false, "7"),
            Step::Keep,
            "they know nothing of it, and the object does"
        );
    }

    #[test]
    fn who_was_removed_and_is_in_the_backup_waits_for_a_person() {
        let mut removed = object(1, 1);
        removed.conditions[0].reason = REMOVED.to_owned();
        assert_eq!(decide(&removed, Some(&known()), true, "1"), Step::Keep);
        assert_eq!(decide(&removed, Some(&known()), true, "7"), Step::Keep);
        let told = draft(&removed, None, true, "7");
        assert!(
            told.reason == RETURNED && told.message.contains("`sealane cluster remove east`"),
            "{told:?}"
        );

        // The status from then on.
        removed.status = json!({"epoch": "7"});
        removed.conditions[0].reason = told.reason.clone();
        assert_eq!(decide(&removed, Some(&known()), true, "7"), Step::Keep);
        assert_eq!(draft(&removed, None, true, "7"), told);
        assert_eq!(decide(&removed, None, false, "7"), Step::Keep, "somebody removed it again");
        assert_eq!(draft(&removed, None, false, "7").reason, REMOVED);
        removed.generation = Some(2);
        assert_eq!(
            decide(&removed, Some(&known()), true, "7"),
            Step::Add,
            "somebody changed the object since"
        );
    }
}
