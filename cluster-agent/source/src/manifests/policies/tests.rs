//! Edits a valid policy in a manifest directory, and compares the admitted callers before and after, also across a restart.

mod deny;
mod egress;

use super::super::ManifestDirectory;
use super::super::yaml::untyped;
use crate::{SourceEvent, SourceProblem};
use proptest::prelude::*;
use proptest::sample::{Index as Pick, select};
use proptest::test_runner::{Config, RngSeed};
use sealane_agent_model::index::ClusterIndex;
use sealane_agent_model::index::policy::PodMtlsMode;
use sealane_route::access::{AccessRule, PolicyMode};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

const POLICY: &str = "\
apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata:
  name: cart
  labels:
    team: sales
  namespace: shop
spec:
  podSelector:
    matchLabels:
      app: cart
  mode: Enforce
  mtls: Strict
  rules:
  - clusters: [east]
    namespaces:
    - web
  - identities: [\"*/ns/billing/sa/*\"]
    ports:
    - 8080
";

/// A second policy, for other pods. It lets the test detect a widened pod selector, because a caller is allowed if any one
/// policy admits it.
const OTHER_POLICY: &str = "{apiVersion: sealane.dev/v1alpha1, kind: AccessPolicy, metadata: {name: db, namespace: shop}, \
    spec: {podSelector: {matchLabels: {app: db}}, rules: [{namespaces: [admin]}]}}\n";
const PODS: [&str; 2] = ["cart", "db"];

/// A called pod, and the caller's cluster, namespace and port. `None` is a plaintext caller.
type TestCall = (String, Option<(&'static str, &'static str, u16)>);

fn callers() -> impl Iterator<Item = (&'static str, &'static str, u16)> {
    let origins = ["east", "west"].into_iter().flat_map(|c| ["web", "billing", "other"].map(|n| (c, n)));
    origins.flat_map(|(cluster, namespace)| [80, 808, 8080].map(|port| (cluster, namespace, port)))
}

fn glob(pattern: &str, text: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else { return pattern == text };
    text.strip_prefix(head).is_some_and(|text| (0..=text.len()).any(|at| glob(rest, &text[at..])))
}

fn identity(cluster: &str, namespace: &str) -> String {
    format!("spiffe://{cluster}.test/ns/{namespace}/sa/app")
}

/// An agent's manifest directory and its backups.
struct PolicyManifestFixture {
    directory: tempfile::TempDir,
    files: ManifestDirectory,
    index: ClusterIndex,
    problems: Vec<SourceProblem>,
}

impl PolicyManifestFixture {
    fn new(text: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let manifests = directory.path().join("manifests");
        std::fs::create_dir(&manifests).unwrap();
        let pod = |app| {
            format!(
                "{{apiVersion: v1, kind: Pod, metadata: {{name: {app}, namespace: shop, labels: {{app: {app}}}}}}}\n---\n"
            )
        };
        std::fs::write(manifests.join("other.yaml"), PODS.map(pod).concat() + OTHER_POLICY).unwrap();
        std::fs::write(manifests.join("policy.yaml"), text).unwrap();
        let mut agent = PolicyManifestFixture {
            directory,
            files: ManifestDirectory::new(manifests),
            index: ClusterIndex::default(),
            problems: vec![],
        };
        agent.restart();
        assert_eq!((agent.index.pods.iter().count(), &agent.problems), (PODS.len(), &vec![]));
        agent
    }

    fn restart(&mut self) {
        let files = ManifestDirectory::new(self.files.directory().to_owned());
        self.files = files.with_backups(self.directory.path().join("copies")).unwrap();
        self.index = ClusterIndex::default();
        self.files.scan().unwrap();
        self.apply();
    }

    fn write(&mut self, text: &str) {
        let path = self.files.directory().join("policy.yaml");
        std::fs::write(&path, text).unwrap();
        self.files.read(&path);
        self.apply();
    }

    fn apply(&mut self) {
        for event in self.files.take_events() {
            match event {
                SourceEvent::Changed(changes) => {
                    changes.into_iter().for_each(|change| drop(self.index.apply(change)))
                }
                SourceEvent::Problems(problems) => self.problems = problems,
                other => panic!("{other:?}"),
            }
        }
        self.files.backup_job().into_iter().for_each(|write| write());
    }

    /// The test calls that a proxy would allow under the current AccessPolicies and mTLS modes.
    fn admitted(&self) -> BTreeSet<TestCall> {
        let mut admitted = BTreeSet::new();
        for (key, pod) in self.index.pods.iter() {
            if self.index.mtls_of(&key.namespace, pod).is_none_or(|(_, mtls)| mtls != PodMtlsMode::Strict) {
                admitted.insert((key.name.to_string(), None));
            }
            let mut enforced = self.index.access_to(&key.namespace, Some(pod)).policies().to_vec();
            enforced.retain(|access| access.mode == PolicyMode::Enforce);
            let fits =
                |list: &[String], text: &str| list.is_empty() || list.iter().any(|item| glob(item, text));
            for caller @ (cluster, namespace, port) in callers() {
                let is_named = enforced.iter().flat_map(|access| &access.rules).any(|rule| {
                    fits(&rule.clusters, cluster)
                        && fits(&rule.namespaces, namespace)
                        && fits(&rule.identities, &identity(cluster, namespace))
                        && (rule.ports.is_empty() || rule.ports.contains(&port))
                });
                let denies_all = enforced.iter().any(|access| access.rules == [AccessRule::deny_all()]);
                if enforced.is_empty() || is_named && !denies_all {
                    admitted.insert((key.name.to_string(), Some(caller)));
                }
            }
        }
        admitted
    }
}

/// Whether a value has only these fields, and none is empty. Independent of the agent's parser.
fn has_only(value: &Value, fields: &[&str]) -> bool {
    let is_filled = |value: &Value| !["null", "[]", "{}", "\"\""].contains(&value.to_string().as_str());
    let is_known = |(name, value): (&String, &Value)| fields.contains(&name.as_str()) && is_filled(value);
    value.as_object().is_some_and(|object| !object.is_empty() && object.iter().all(is_known))
}

/// Whether a text is a complete policy by the documented schema.
fn is_valid(text: &str) -> bool {
    let Ok(policy) = untyped::<Value>(text) else { return false };
    let (spec, selector) = (&policy["spec"], &policy["spec"]["podSelector"]);
    let mut rules = spec["rules"].as_array().into_iter().flatten();
    has_only(&policy, &["apiVersion", "kind", "metadata", "spec"])
        && policy["apiVersion"] == "sealane.dev/v1alpha1"
        && policy["kind"] == "AccessPolicy"
        && has_only(&policy["metadata"], &["name", "namespace", "labels"])
        && has_only(spec, &["podSelector", "mode", "mtls", "rules"])
        && (spec["rules"].is_array() || spec["mtls"].is_string())
        && (selector.is_null() || has_only(selector, &["matchLabels"]))
        && rules.all(|rule| has_only(rule, &["identities", "clusters", "namespaces", "ports"]))
}

/// Saves `edited` over `original`. Returns the problems, and whether a new caller is admitted.
fn edit(original: &str, edited: &str) -> (Vec<SourceProblem>, bool) {
    let mut agent = PolicyManifestFixture::new(original);
    let before = agent.admitted();
    agent.write(edited);
    let (after, problems) = (agent.admitted(), agent.problems.clone());
    agent.restart();
    assert_eq!(
        (&agent.admitted(), &agent.problems),
        (&after, &problems),
        "a restart changes this:\n{edited}"
    );
    (problems, !after.is_subset(&before))
}

/// Generates a policy text with one small mutation.
fn mutation(policy: String) -> impl Strategy<Value = String> {
    let lines: Vec<String> = policy.lines().map(str::to_owned).collect();
    let characters = select("aZ1 \t\n-:#*&!?|>[]{},'\"%".chars().collect::<Vec<_>>());
    let character = (any::<Pick>(), 0..4, characters).prop_map(move |(at, how, new)| {
        let (mut text, at) = (policy.clone(), at.index(policy.len()));
        match how {
            0 => drop(text.remove(at)),
            1 => text.insert(at, new),
            2 => text.replace_range(at..=at, &new.to_string()),
            _ => text.truncate(at),
        }
        text
    });
    let line = (any::<Pick>(), any::<Pick>(), 0..6, 0..9usize).prop_map(move |(from, to, how, indent)| {
        let mut lines = lines.clone();
        let (from, to) = (from.index(lines.len()), to.index(lines.len()));
        let (line, indented) = (lines[from].clone(), " ".repeat(indent) + lines[from].trim_start());
        match how {
            0 => drop(lines.remove(from)),
            1 => lines[from] = indented,
            2 => lines.insert(to, line),
            3 => lines.insert(to, "---".to_owned()),
            _ => {
                lines.remove(from);
                lines.insert(to, if how == 4 { line } else { indented });
            }
        }
        lines.join("\n") + "\n"
    });
    prop_oneof![character, line]
}

proptest! {
    #![proptest_config(Config { cases: 128, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn mutated_policy_admits_new_callers_only_if_valid_and_explicit(edited in mutation(POLICY.to_owned())) {
        let (problems, is_wider) = edit(POLICY, &edited);
        prop_assert!(!is_wider || (problems.is_empty() && is_valid(&edited)), "{edited}\n{problems:?}");
    }
}

/// The test policy's YAML, with the value that starts in line `at` (including its nested lines) replaced by `value`.
fn with_value(at: usize, value: &str) -> String {
    let lines: Vec<&str> = POLICY.lines().collect();
    let depth = |line: &str| line.len() - line.trim_start_matches([' ', '-']).len();
    let nested = lines[at + 1..].iter().take_while(|line| depth(line) > depth(lines[at])).count();
    let key = &lines[at][..lines[at].find(':').map_or(depth(lines[at]), |colon| colon + 1)];
    [&lines[..at], &[&format!("{key} {value}")], &lines[at + 1 + nested..]].concat().join("\n") + "\n"
}

#[test]
fn empty_value_or_misspelled_key_never_widens_access_and_is_reported() {
    for (at, line) in POLICY.lines().enumerate() {
        let emptied = ["", "[]", "\"\"", "{}"].map(|value| with_value(at, value));
        // Do not misspell label keys: any text is a valid label key.
        let is_field = line.contains(':') && !line.contains("app:") && !line.contains("team:");
        let misspelled = is_field.then(|| POLICY.replacen(line, &line.replacen(':', "x:", 1), 1));
        for edited in emptied.into_iter().chain(misspelled) {
            let (problems, is_wider) = edit(POLICY, &edited);
            let is_harmless = ["labels:", "team:", "mode:"].iter().any(|key| line.contains(key));
            assert!(!is_wider && (is_harmless || !problems.is_empty()), "{edited}\n{problems:?}");
        }
    }
}

#[test]
fn error_outside_spec_keeps_the_last_valid_policy() {
    let table = [
        (POLICY.replace("AccessPolicy", "Accesspolicy"), "kind"),
        (POLICY.replace("AccessPolicy", "AccessPolicyList"), "kind"),
        (POLICY.replace("sealane.dev", "sealane.io"), "apiVersion"),
        (POLICY.replace("sealane.dev", "selane.dev").replace("AccessPolicy", "AccesPolicy"), "kind"),
        (POLICY.replace("namespace: shop", "namespace: Shop"), "metadata.namespace"),
        (POLICY.replace("namespace: shop", "namspace: shop"), "metadata.namspace"),
        (POLICY.replace("  namespace: shop", "    namespace: shop"), "metadata.labels[namespace]"),
        (POLICY.replace("spec:", "sepc:"), "sepc"),
        (POLICY.replace("    namespaces:", "---\n    namespaces:"), ""),
        (format!("{POLICY}spec: {{}}\n"), "spec"),
        (POLICY[..POLICY.find("  mtls").unwrap()].to_owned(), "spec"),
        (POLICY[..POLICY.len() - 2].to_owned(), ""),
        (String::new(), ""),
    ];
    for (edited, field) in table {
        let mut agent = PolicyManifestFixture::new(POLICY);
        let before = agent.admitted();
        agent.write(&edited);
        for _ in 0..2 {
            assert_eq!(agent.admitted(), before, "{edited}");
            assert_eq!(agent.problems.first().map(|problem| problem.field.as_str()), Some(field), "{edited}");
            agent.restart();
        }
    }
}

#[test]
fn a_policy_that_moves_to_an_unreadable_file_stays_until_that_file_is_corrected_or_deleted() {
    let (broken, wider) =
        (POLICY.replace("    namespaces:", "\tnamespaces:"), POLICY.replace("[east]", "[west]"));
    for (name, text) in [(&b"moved.yaml"[..], broken.as_str()), (b"f\xfcr.yaml", POLICY)] {
        for correction in [Some(&wider), None] {
            let mut agent = PolicyManifestFixture::new(POLICY);
            let (before, directory) = (agent.admitted(), agent.files.directory().to_owned());
            let moved = directory.join(OsStr::from_bytes(name));
            std::fs::remove_file(directory.join("policy.yaml")).unwrap();
            std::fs::write(&moved, text).unwrap();
            agent.files.scan().unwrap();
            agent.apply();
            for _ in 0..2 {
                assert_eq!(agent.admitted(), before, "{moved:?}");
                assert!(agent.problems.iter().any(|problem| problem.file == "policy.yaml"), "{moved:?}");
                agent.restart();
            }
            std::fs::remove_file(&moved).unwrap();
            correction.inspect(|text| std::fs::write(directory.join("new.yaml"), text).unwrap());
            agent.files.scan().unwrap();
            agent.apply();
            let expected =
                PolicyManifestFixture::new(correction.map_or("# no policy\n", String::as_str)).admitted();
            assert_eq!((agent.admitted(), &agent.problems), (expected, &vec![]), "{moved:?}");
        }
    }
}

#[test]
fn a_valid_edit_takes_effect() {
    let wider = [
        POLICY.replace("[east]", "[east, west]"),
        POLICY.replace("Enforce", "Audit"),
        POLICY.replace("  podSelector:\n    matchLabels:\n      app: cart\n", ""),
        POLICY[..POLICY.find("  rules").unwrap()].to_owned(),
        "# no policy\n".to_owned(),
    ];
    for edited in wider {
        assert_eq!(edit(POLICY, &edited), (vec![], true), "{edited}");
    }
    let for_all = POLICY.replace("podSelector:\n    matchLabels:\n      app: cart", "podSelector: {}");
    assert_eq!(edit(&for_all, &format!("{for_all}status: {{}}\n")), (vec![], false));
}
