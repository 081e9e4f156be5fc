//! Webhook reinvocation: updates an injected pod after another webhook changed it. Pure.
//!
//! Invariant: earlier changes stay. If the sidecar captures inbound traffic, it also takes over the new kubelet probes. If a
//! new change prevents capture, the ports are left open, as if the pod had had that change from the start.
//!
//! A container inserted before the sidecar would wait forever for its startup probe, so the sidecar is moved to the front
//! again.

use super::inbound::{self, Inbound};
use super::patch::annotate;
use sealane_agent_model::index::INBOUND_CAPTURE;
use sealane_core::labels::{PROXY, RULES, STATUS};
use sealane_core::text::one_line;
use serde_json::{Value, json};

/// An injected init container.
struct Ours {
    /// Its index among the init containers.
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

    /// The patch operation that replaces its arguments.
    fn told(&self, args: &[String]) -> Value {
        json!({"op": "add", "path": format!("/spec/initContainers/{}/args", self.at), "value": args})
    }
}

/// The patch operation that moves this init container to the front.
fn first(at: usize) -> Value {
    json!({"op": "move", "from": format!("/spec/initContainers/{at}"), "path": "/spec/initContainers/0"})
}

/// The remaining patch operations, and a warning for the pod's owner.
pub(super) fn complete(pod: &Value) -> (Vec<Value>, Option<String>) {
    let ours = Ours::of(pod, RULES).zip(Ours::of(pod, PROXY));
    let captured = ours.and_then(|(rules, proxy)| Some((inbound::left_out(&rules.args)?, rules, proxy)));
    let Some((open, rules, proxy)) = captured else { return (Vec::new(), None) };
    // Probes that were already rewritten target an excluded port.
    match Inbound::of(pod, &open) {
        Ok(inbound) => {
            let mut changes: Vec<Value> = inbound.changes().collect();
            if !changes.is_empty() {
                changes.push(proxy.told(&inbound.added_to(&proxy.args)));
            }
            if inbound.has_before(proxy.at) {
                // The rules container must run before the sidecar. Moving the sidecar may have shifted its index.
                changes.extend([first(proxy.at), first(rules.at + usize::from(rules.at < proxy.at))]);
            }
            (changes, None)
        }
        Err(reason) => {
            let note = format!("plaintext callers reach it whatever its AccessPolicy says: {reason}");
            let marks =
                [(INBOUND_CAPTURE, "false".to_owned()), (STATUS, one_line(format!("injected: {note}")))];
            let mut changes = annotate(pod, &marks);
            changes.extend([&rules, &proxy].map(|ours| ours.told(&inbound::opened(&ours.args))));
            (changes, Some(note))
        }
    }
}
