//! Determines who owns the status of a ServiceExport. Pure.
//!
//! Invariant: another controller's status is never overwritten. But any editor of an export can forge or clear its
//! `managedFields`, so the result applies only to this export and to nothing else in the cluster.

use super::cache::object::{ObjectKey, ObservedObject, UNNAMED_MANAGER};
use sealane_agent_model::desired::ConditionDraft;

/// Who writes a ServiceExport's status: the agent, another controller, or nobody yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StatusOwner {
    /// The agent owns the status: it has the agent's messages, and changes to it are reverted.
    Agent,
    /// No controller has written the ServiceExport's status yet.
    Unowned,
    /// Another controller owns the ServiceExport's status. Holds the message to report.
    OtherController(String),
}

impl StatusOwner {
    /// Determines the owner of a status by its field managers, or by its content if no manager is named. `drafts` are the
    /// conditions that the agent would write.
    pub(super) fn of(key: &ObjectKey, seen: &ObservedObject, drafts: &[ConditionDraft]) -> Self {
        let same = |draft: &ConditionDraft| {
            let condition = seen.conditions.iter().find(|condition| condition.kind == draft.kind);
            condition.is_some_and(|condition| condition.message == draft.message)
        };
        let matches_agent = drafts.iter().any(same);
        match seen.controllers().find(|manager| *manager != UNNAMED_MANAGER || !matches_agent) {
            Some(manager) => StatusOwner::OtherController(foreign_status_message(key, manager)),
            None if matches_agent => StatusOwner::Agent,
            None => StatusOwner::Unowned,
        }
    }
}

fn foreign_status_message(key: &ObjectKey, manager: &str) -> String {
    let (namespace, name) = (&key.namespace, &key.name);
    format!(
        "{manager} writes the status of {key}, so Sealane does not; once no other controller writes it, clear \
         it: kubectl patch serviceexport {name} --namespace {namespace} --subresource=status --type=merge \
         --patch '{{\"status\": null}}'"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::cache::object::SinkKind;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
    use sealane_agent_model::desired::validities;
    use serde_json::{Value, json};

    /// The owner of a status with this `Valid` message and these field managers.
    fn owner_of(message: &str, writers: &[&str]) -> StatusOwner {
        let fields = json!({ "f:status": { "f:conditions": {} } });
        let entry = |writer: &&str| json!({ "manager": writer, "operation": "Update", "subresource": "status", "fieldsV1": fields });
        let entries: Vec<Value> = writers.iter().map(entry).collect();
        let meta: ObjectMeta =
            serde_json::from_value(json!({ "name": "web", "managedFields": entries })).unwrap();
        let condition = json!({ "type": "Valid", "status": "True", "reason": "Valid", "message": message,
            "lastTransitionTime": "2026-01-02T03:04:05Z" });
        let conditions: Vec<Value> = (!message.is_empty()).then_some(condition).into_iter().collect();
        let seen =
            ObservedObject::of(SinkKind::Export, &meta, &json!({ "status": { "conditions": conditions } }));
        let key =
            ObjectKey { kind: SinkKind::Export, namespace: "shop".parse().unwrap(), name: "web".to_owned() };
        StatusOwner::of(&key, &seen, &validities(&"shop/web".parse().unwrap()))
    }

    #[test]
    fn status_owner_is_the_field_manager_or_else_recognized_by_content() {
        let matches_agent = "Service shop/web can be exported";
        let theirs = |manager: &str| {
            let key = ObjectKey {
                kind: SinkKind::Export,
                namespace: "shop".parse().unwrap(),
                name: "web".to_owned(),
            };
            StatusOwner::OtherController(foreign_status_message(&key, manager))
        };
        assert_eq!(owner_of("", &[]), StatusOwner::Unowned);
        assert_eq!(owner_of(matches_agent, &["sealane-agent"]), StatusOwner::Agent);
        assert_eq!(
            owner_of(matches_agent, &["kubectl-edit"]),
            StatusOwner::Agent,
            "a person is no controller"
        );
        assert_eq!(owner_of("by hand", &["kubectl-edit"]), StatusOwner::Unowned);
        assert_eq!(owner_of(matches_agent, &[]), StatusOwner::Agent, "the manager names were removed");
        assert_eq!(owner_of(matches_agent, &["before-first-apply"]), StatusOwner::Agent);
        assert_eq!(owner_of("exported", &[]), theirs("somebody unnamed"));
        assert_eq!(owner_of("exported", &["lighthouse"]), theirs("lighthouse"));
        assert_eq!(owner_of(matches_agent, &["before-first-apply", "lighthouse"]), theirs("lighthouse"));
    }
}
