//! Determines who owns the status of a ServiceExport. Pure.
//!
//! Invariant: another controller's status is never overwritten. But any editor of an export can forge or clear its
//! `managedFields`, so the result applies only to this export and to nothing else in the cluster.

use super::cache::object::{ObjectKey, Seen, UNNAMED};
use sealane_agent_model::desired::Draft;

/// The owner of a status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Claim {
    /// The agent: the status has the agent's messages, and changes to it are reverted.
    Ours,
    /// No owner yet.
    Free,
    /// Another controller. Holds the message to report.
    Theirs(String),
}

impl Claim {
    /// Decides by the field managers, or by the content if no manager is named. `drafts` are the conditions that the agent
    /// would write.
    pub(super) fn of(key: &ObjectKey, seen: &Seen, said: &[Draft]) -> Self {
        let same = |draft: &Draft| {
            let condition = seen.conditions.iter().find(|condition| condition.kind == draft.kind);
            condition.is_some_and(|condition| condition.message == draft.message)
        };
        let ours = said.iter().any(same);
        match seen.controllers().find(|who| *who != UNNAMED || !ours) {
            Some(who) => Claim::Theirs(theirs(key, who)),
            None if ours => Claim::Ours,
            None => Claim::Free,
        }
    }
}

fn theirs(key: &ObjectKey, who: &str) -> String {
    let (namespace, name) = (&key.namespace, &key.name);
    format!(
        "{who} writes the status of {key}, so Sealane does not; once no other controller writes it, clear \
         it: kubectl patch serviceexport {name} --namespace {namespace} --subresource=status --type=merge \
         --patch '{{\"status\": null}}'"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::cache::object::Kind;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
    use sealane_agent_model::desired::validities;
    use serde_json::{Value, json};

    /// The owner of a status with this `Valid` message and these field managers.
    fn whose(message: &str, writers: &[&str]) -> Claim {
        let fields = json!({ "f:status": { "f:conditions": {} } });
        let entry = |writer: &&str| json!({ "manager": writer, "operation": "Update", "subresource": "status", "fieldsV1": fields });
        let entries: Vec<Value> = writers.iter().map(entry).collect();
        let meta: ObjectMeta =
            serde_json::from_value(json!({ "name": "web", "managedFields": entries })).unwrap();
        let condition = json!({ "type": "Valid", "status": "True", "reason": "Valid", "message": message,
            "lastTransitionTime": "2026-01-02T03:04:05Z" });
        let conditions: Vec<Value> = (!message.is_empty()).then_some(condition).into_iter().collect();
        let seen = Seen::of(Kind::Export, &meta, &json!({ "status": { "conditions": conditions } }));
        let key =
            ObjectKey { kind: Kind::Export, namespace: "shop".parse().unwrap(), name: "web".to_owned() };
        Claim::of(&key, &seen, &validities(&"shop/web".parse().unwrap()))
    }

    #[test]
    fn a_status_is_whose_name_it_bears_and_ours_by_what_it_says_where_it_bears_none() {
        let ours = "Service shop/web can be exported";
        let theirs = |who: &str| {
            let key =
                ObjectKey { kind: Kind::Export, namespace: "shop".parse().unwrap(), name: "web".to_owned() };
            Claim::Theirs(theirs(&key, who))
        };
        assert_eq!(whose("", &[]), Claim::Free);
        assert_eq!(whose(ours, &["sealane-agent"]), Claim::Ours);
        assert_eq!(whose(ours, &["kubectl-edit"]), Claim::Ours, "a person is no controller");
        assert_eq!(whose("by hand", &["kubectl-edit"]), Claim::Free);
        assert_eq!(whose(ours, &[]), Claim::Ours, "somebody took the names out");
        assert_eq!(whose(ours, &["before-first-apply"]), Claim::Ours);
        assert_eq!(whose("exported", &[]), theirs("somebody unnamed"));
        assert_eq!(whose("exported", &["lighthouse"]), theirs("lighthouse"));
        assert_eq!(whose(ours, &["before-first-apply", "lighthouse"]), theirs("lighthouse"));
    }
}
