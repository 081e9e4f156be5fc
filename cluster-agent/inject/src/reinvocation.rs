//! A pod that has its sidecar, when the API server asks once more because another webhook changed it after that. Pure.
//!
//! Law: what is done stays. Where the sidecar stands before the application's ports, it also answers the new probes of the kubelet. If
//! something new keeps it from that, the ports are as open as those of a pod that had it from its start on.
//!
//! A container that was put before the sidecar would wait for its own startup probe for ever: then the sidecar comes first again.

use super::inbound::{self, Inbound};
use super::patch::annotate;
use sealane_agent_model::index::INBOUND_CAPTURE;
use sealane_core::labels::{PROXY, RULES, STATUS};
use sealane_core::text::one_line;
use serde_json::{Value, json};

/// One of our containers.
struct Ours {
    /// Which one of the init containers it is.
    at: usize,
    args: Vec<String>,
}

impl Ours {
    fn of(pod: &Value, name: &str) -> Option<Self> {
        let mut containers = pod["spec"]["initContainers"].as_array()?.iter().enumerate();
        let (at, container) = containers.find(|(_, container)| container["name"] == name)?;
        let args = container["args"].as_array()?.iter().map(|arg| arg.as_str().map(str::to_owned));
        Some(Ours { at, args: args.collect::<Option<_>>()? })
    }

    /// The change that gives it these arguments instead.
    fn told(&self, args: &[String]) -> Value {
        json!({"op": "add", "path": format!("/spec/initContainers/{}/args", self.at), "value": args})
    }
}

/// Puts the container at this place before all others.
fn first(at: usize) -> Value {
    json!({"op": "move", "from": format!("/spec/initContainers/{at}"), "path": "/spec/initContainers/0"})
}

/// The changes that are still to be made, and what the pod's owner should know of them.
pub(super) fn complete(pod: &Value) -> (Vec<Value>, Option<String>) {
    let ours = Ours::of(pod, RULES).zip(Ours::of(pod, PROXY));
    let captured = ours.and_then(|(rules, proxy)| Some((inbound::left_out(&rules.args)?, rules, proxy)));
    let Some((open, rules, proxy)) = captured else { return (Vec::new(), None) };
    // Probes that go to the sidecar already come to a port that is left out.
    match Inbound::of(pod, &open) {
        Ok(inbound) => {
            let mut changes: Vec<Value> = inbound.changes().collect();
            if !changes.is_empty() {
                changes.push(proxy.told(&inbound.added_to(&proxy.args)));
            }
            if inbound.has_before(proxy.at) {
                // The rules are written before the sidecar starts: its own move has shifted them.
                changes.extend([first(proxy.at), first(rules.at + usize::from(rules.at < proxy.at))]);
            }
            (changes, None)
        }
        Err(reason) => {
            let note =
                format!("callers that do not encrypt reach it whatever its AccessPolicy says: {reason}");
            let marks =
                [(INBOUND_CAPTURE, "false".to_owned()), (STATUS, one_line(format!("injected: {note}")))];
            let mut changes = annotate(pod, &marks);
            changes.extend([&rules, &proxy].map(|ours| ours.told(&inbound::opened(&ours.args))));
            (changes, Some(note))
        }
    }
}
