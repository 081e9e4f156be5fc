//! Groups a namespace's workloads into suggested policies, and writes them as YAML with comments.

use crate::names::{NAME_LABELS, application, selector};
use crate::rules::{SuggestedRule, access_rules, caveat_notes, egress_rules};
use crate::time::date;
use sealane_api::observed_calls::{CallCoverage, Peer, SeenCall, WorkloadCalls, WorkloadKind};
use sealane_core::text::{name_list, one_line};
use sealane_route::spec::{MAX_EGRESS_RULES, MAX_LIST_ITEMS};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

const API_VERSION: &str = "sealane.dev/v1alpha1";

/// What one policy applies to.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum DraftTarget<'a> {
    Namespace,
    Pods(BTreeMap<&'a str, &'a str>),
    Exit(&'a str),
}

impl<'a> DraftTarget<'a> {
    fn of(entry: &'a WorkloadCalls) -> Self {
        match entry.workload.kind {
            WorkloadKind::Endpoints => DraftTarget::Namespace,
            WorkloadKind::Pods => DraftTarget::Pods(selector(&entry.workload)),
            WorkloadKind::Exit => DraftTarget::Exit(&entry.workload.name),
        }
    }

    /// Whether its labels also select a present workload that gets other policies.
    fn overlaps(&self, other: &WorkloadCalls) -> bool {
        let DraftTarget::Pods(labels) = self else { return false };
        let theirs = &other.workload.labels;
        other.is_present
            && !labels.is_empty()
            && labels.iter().all(|(key, value)| theirs.get(*key).map(String::as_str) == Some(*value))
            && selector(&other.workload) != *labels
    }

    /// The policy's `spec`, without rules.
    fn spec(&self) -> Value {
        match self {
            DraftTarget::Namespace => json!({"mode": "Audit"}),
            DraftTarget::Pods(labels) if labels.is_empty() => {
                let unnamed = NAME_LABELS.map(|key| json!({"key": key, "operator": "DoesNotExist"}));
                json!({"mode": "Audit", "podSelector": {"matchExpressions": unnamed}})
            }
            DraftTarget::Pods(labels) => json!({"mode": "Audit", "podSelector": {"matchLabels": labels}}),
            DraftTarget::Exit(name) => {
                json!({"mode": "Audit", "targetRef": {"kind": "ForeignService", "name": name}})
            }
        }
    }

    /// A name that depends on no other workload, so that a later suggestion replaces this policy and no other.
    fn policy_name(&self, application: &str) -> String {
        let name = application.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let name = match self {
            DraftTarget::Namespace => "namespace",
            DraftTarget::Pods(labels) if labels.is_empty() => "unlabeled",
            _ => &name,
        };
        let hash = Sha256::digest(self.spec().to_string());
        format!("observed-{name}-{:02x}{:02x}{:02x}", hash[0], hash[1], hash[2])
    }
}

#[derive(Debug)]
struct PolicyDraft {
    kind: &'static str,
    name: String,
    spec: Value,
    rules: Vec<SuggestedRule>,
}

/// The suggested policies of one namespace.
#[derive(Debug)]
pub struct PolicyDrafts<'a> {
    namespace: &'a str,
    policies: Vec<PolicyDraft>,
    /// What a reviewer must know.
    notes: BTreeSet<String>,
}

impl<'a> PolicyDrafts<'a> {
    /// Drafts the policies that allow the calls of these workloads.
    #[must_use]
    pub fn new(namespace: &'a str, workloads: &[WorkloadCalls]) -> Self {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for entry in workloads.iter().filter(|entry| entry.workload.namespace == namespace) {
            groups.entry(DraftTarget::of(entry)).or_default().push(entry);
        }
        let mut drafts = PolicyDrafts { namespace, policies: Vec::new(), notes: BTreeSet::new() };
        for (target, group) in &groups {
            drafts.add(target, group);
            if let Some(other) = workloads.iter().find(|other| target.overlaps(other)) {
                drafts.notes.insert(format!(
                    "{} also selects the pods with {}, so they get its rules too: narrow it",
                    flow(&target.spec()["podSelector"]),
                    flow(&json!(selector(&other.workload)))
                ));
            }
        }
        drafts
    }

    fn add(&mut self, target: &DraftTarget<'_>, group: &[&WorkloadCalls]) {
        let applications: BTreeSet<_> = group.iter().map(|entry| application(&entry.workload)).collect();
        let name = target.policy_name(applications.first().copied().unwrap_or_default());
        let calls: Vec<&SeenCall> = group.iter().flat_map(|entry| &entry.calls).collect();
        let (access, egress) = (access_rules(&calls), egress_rules(&calls));
        let mut add = |kind, part: usize, rules: &[SuggestedRule]| {
            let name = if part == 0 { name.clone() } else { format!("{name}-{}", part + 1) };
            self.policies.push(PolicyDraft { kind, name, spec: target.spec(), rules: rules.to_vec() });
        };
        access.chunks(MAX_LIST_ITEMS).enumerate().for_each(|(part, rules)| add("AccessPolicy", part, rules));
        egress
            .chunks(MAX_EGRESS_RULES)
            .enumerate()
            .for_each(|(part, rules)| add("EgressPolicy", part, rules));
        if egress.is_empty() && group.iter().any(|entry| entry.is_meshed) {
            add("EgressPolicy", 0, &[]);
        }

        let subject = name_list(applications);
        let mut note = |text: &str| self.notes.insert(format!("{subject}: {text}"));
        let enforced = group.iter().flat_map(|entry| &entry.enforced_policies).map(String::as_str);
        let (replaced, enforced): (BTreeSet<&str>, BTreeSet<&str>) =
            enforced.partition(|policy| policy.contains(&name));
        if !replaced.is_empty() {
            note("an earlier suggestion is enforced, and applying this one unchanged sets it back to Audit");
        }
        if access.is_empty() {
            note("no AccessPolicy is suggested, because no caller with mTLS is known");
        } else if !enforced.is_empty() {
            note(&format!(
                "allow rules add up, so the suggestion can admit more than AccessPolicy {} does",
                name_list(enforced)
            ));
        }
        if *target == DraftTarget::Namespace && !access.is_empty() {
            note(
                "no selector matches endpoints that are no pods, so their callers are admitted to the whole namespace",
            );
        } else if *target == DraftTarget::Pods(BTreeMap::new()) {
            note(
                "the pods have no labels, so they share their policies with all pods that have no name label",
            );
        }
        if egress.iter().any(|rule| rule.fields.get("addresses").is_some()) {
            note("if an address in its rules can change, replace it by the host's name with protocol: TCP");
        }
        for text in caveat_notes(&calls) {
            note(&text);
        }
        let plaintext = calls.iter().filter_map(|call| match &call.peer {
            Peer::Plaintext(pod) => Some(pod.as_deref().unwrap_or("clients that are no pods")),
            _ => None,
        });
        let plaintext: BTreeSet<_> = plaintext.collect();
        if !plaintext.is_empty() {
            note(&format!(
                "plaintext callers bypass the rules, and mtls: Strict would refuse them: {}",
                name_list(plaintext)
            ));
        }
    }

    fn metadata(&self, policy: &PolicyDraft) -> Value {
        json!({"name": policy.name, "namespace": self.namespace})
    }

    /// The policies as Kubernetes objects.
    #[must_use]
    pub fn objects(&self) -> Vec<Value> {
        let objects = self.policies.iter().map(|policy| {
            let mut spec = policy.spec.clone();
            spec["rules"] = policy.rules.iter().map(|rule| rule.fields.clone()).collect();
            json!({"apiVersion": API_VERSION, "kind": policy.kind, "metadata": self.metadata(policy), "spec": spec})
        });
        objects.collect()
    }

    /// The policies as YAML, with the coverage and each rule's evidence in comments.
    #[must_use]
    pub fn yaml(&self, cluster: &str, coverage: &CallCoverage) -> String {
        let mut lines =
            vec![format!("# Suggested policies for the namespace {} in {cluster}.", self.namespace)];
        if coverage.incomplete {
            lines
                .push("# This suggestion is incomplete: read \"Not seen\" before you enforce it.".to_owned());
        }
        let windows =
            coverage.since.iter().map(|(cluster, since)| format!("in {cluster} since {}", date(since)));
        let udp = "UDP, which an enforced EgressPolicy rejects to the outside, except DNS".to_owned();
        for (heading, items) in [
            ("Observed", Vec::from_iter(windows)),
            ("Not seen", coverage.gaps.iter().cloned().chain([udp]).collect()),
            ("Review", self.notes.iter().cloned().collect()),
        ] {
            lines.extend((!items.is_empty()).then(|| format!("# {heading}:")));
            lines.extend(items.iter().map(|item| format!("#   {item}")));
        }
        for (at, policy) in self.policies.iter().enumerate() {
            lines.extend((at > 0).then(|| "---".to_owned()));
            lines.extend([format!("apiVersion: {API_VERSION}"), format!("kind: {}", policy.kind)]);
            lines.extend([format!("metadata: {}", flow(&self.metadata(policy))), "spec:".to_owned()]);
            lines.extend(entries(&policy.spec).iter().map(|entry| format!("  {entry}")));
            let rules = if policy.rules.is_empty() {
                "  rules: []  # no outside connection is known"
            } else {
                "  rules:"
            };
            lines.push(rules.to_owned());
            for rule in &policy.rules {
                lines.extend(rule.evidence.iter().map(|evidence| format!("    # {evidence}")));
                lines.push(format!("    - {}", flow(&rule.fields)));
            }
        }
        // Text from an agent must not end a comment.
        lines.into_iter().map(|line| one_line(line) + "\n").collect()
    }
}

/// A value in YAML's flow style.
fn flow(value: &Value) -> String {
    match value {
        Value::Object(_) => format!("{{{}}}", entries(value).join(", ")),
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(flow)).join(", ")),
        Value::String(text) => scalar(text),
        other => other.to_string(),
    }
}

fn entries(object: &Value) -> Vec<String> {
    let sorted: BTreeMap<_, _> = object.as_object().into_iter().flatten().collect();
    sorted.into_iter().map(|(key, value)| format!("{}: {}", scalar(key), flow(value))).collect()
}

/// Quotes a string unless every YAML parser reads it as that string.
fn scalar(text: &str) -> String {
    const KEYWORDS: [&str; 12] =
        ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf", "infinity"];
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c))
        && !KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text));
    if is_plain { text.to_owned() } else { json!(text).to_string() }
}
