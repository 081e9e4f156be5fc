//! Mistakes in a policy with a deny, while another policy allows every caller.

use super::super::super::validate::validate;
use super::*;
use sealane_route::access::{AccessDecision, CallerIdentity};

const ALLOW_ALL: &str = "{apiVersion: sealane.dev/v1alpha1, kind: AccessPolicy, metadata: {name: all, namespace: shop}, \
    spec: {rules: [{identities: ['*']}]}}\n";
const DENY: &str = "  - deny:\n      ports: [80]\n      except:\n        namespaces: [ops]\n";
const NO_POLICY: &str = "# no policy\n";

fn with_deny() -> String {
    format!("{POLICY}{DENY}")
}

fn fixture(text: &str) -> PolicyManifestFixture {
    let mut agent = PolicyManifestFixture::new(text);
    std::fs::write(agent.files.directory().join("all.yaml"), ALLOW_ALL).unwrap();
    agent.restart();
    agent
}

/// The pods and ports that refuse a caller from the namespace `web`.
fn refused(agent: &PolicyManifestFixture) -> Vec<String> {
    let caller = CallerIdentity::new(&identity("east", "web").parse().unwrap(), &"east".parse().unwrap());
    let mut refused = Vec::new();
    for (key, pod) in agent.index.pods.iter() {
        let table = agent.index.access_to(&key.namespace, Some(pod));
        let ports = [80, 81]
            .into_iter()
            .filter(|port| matches!(table.decide(&caller, *port), AccessDecision::Denied(_)));
        refused.extend(ports.map(|port| format!("{}:{port}", key.name)));
    }
    refused
}

/// Checks what an edit refuses, also after a restart, and that a correction takes effect.
fn assert_refused(original: &str, edited: &str, expected: &[&str]) {
    let mut agent = fixture(original);
    agent.write(edited);
    for _ in 0..2 {
        assert_eq!(refused(&agent), expected, "{original}---\n{edited}");
        assert!(!agent.problems.is_empty(), "{edited}");
        agent.restart();
    }
    agent.write(&with_deny());
    assert_eq!((refused(&agent), agent.problems), (vec!["cart:80".to_owned()], vec![]), "{edited}");
}

#[test]
fn rejected_document_with_a_deny_closes_its_pods() {
    for (old, new) in [
        ("      except:", "    except:"),
        ("      ports: [80]", "      ports: [80]\n      ports: [81]"),
        ("      ports: [80]", "      ports: [80"),
        ("  - deny:", "---\n  - deny:"),
        ("  rules:", "rules:"),
        ("AccessPolicy", "Accesspolicy"),
        ("v1alpha1", "v1"),
        ("  labels:", "  lables:"),
        ("namespace: shop", "namspace: shop"),
        ("namespace: shop", "namespace: Shop"),
        ("  name: cart\n", ""),
    ] {
        for original in [NO_POLICY, POLICY] {
            assert_refused(original, &with_deny().replace(old, new), &["cart:80", "cart:81"]);
        }
    }
    assert_refused(POLICY, &format!("{POLICY}---\n{}", with_deny()), &["cart:80", "cart:81"]);
    let emptied = format!("{}  rules: []\n", POLICY.split_once("  rules:").unwrap().0);
    assert_refused(&with_deny(), &emptied, &["cart:80", "cart:81"]);
    assert_refused(
        POLICY,
        &with_deny().replace("app: cart", "app: [cart"),
        &["cart:80", "cart:81", "db:80", "db:81"],
    );
}

#[test]
fn other_rejected_documents_close_nothing() {
    let (text, broken) = (with_deny(), with_deny().replace("[80]", "[80"));
    assert_refused(POLICY, &POLICY.replace("[east]", "[east # deny: later"), &[]);
    assert_refused(NO_POLICY, &broken.replace("Enforce", "Audit"), &[]);
    assert_refused(NO_POLICY, &text.replace("sealane.dev", "example.com"), &[]);
    assert_refused(&text, &text[..text.len() - 3], &["cart:80"]);
    assert_refused(
        &text,
        &format!("{text}---\napiVersion: v1\nkind: Service\nmetadata: {{name: a}}\n"),
        &["cart:80"],
    );
}

#[test]
fn definition_in_an_earlier_file_does_not_drop_a_deny() {
    let mut agent = fixture(POLICY);
    std::fs::write(agent.files.directory().join("second.yaml"), with_deny()).unwrap();
    agent.restart();
    assert_eq!(refused(&agent), ["cart:80", "cart:81"]);
    agent.write(&with_deny());
    assert_eq!(refused(&agent), ["cart:80"]);
}

#[test]
fn validate_names_the_line_of_a_misplaced_exception() {
    let text = with_deny().replace("      except:", "    except:");
    let objects = validate("-".as_ref(), text.into_bytes(), |_| None).unwrap();
    let errors: Vec<_> =
        objects[0].errors.iter().flatten().map(|(line, error)| (*line, error.field.as_str())).collect();
    assert_eq!(errors, [(23, "spec.rules[2].except")]);
}

proptest! {
    #![proptest_config(Config { cases: 48, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn reported_mistake_never_drops_a_deny(
        edited in mutation(with_deny()),
        original in select(vec![NO_POLICY.to_owned(), POLICY.to_owned(), with_deny()]),
    ) {
        // A new deny is unknown if the mistake removes it, or its namespace.
        let is_readable = [" - deny:\n", " namespace: shop\n"].iter().all(|line| edited.contains(line)) && !edited.contains('#');
        prop_assume!(is_readable || original == with_deny());
        let mut agent = fixture(&original);
        agent.write(&edited);
        for _ in 0..2 {
            let is_denied = refused(&agent).contains(&"cart:80".to_owned());
            prop_assert!(is_denied || agent.problems.is_empty(), "{edited}\n{:?}", agent.problems);
            agent.restart();
        }
    }
}

#[test]
fn rejected_deny_for_a_gateway_closes_that_gateway_and_no_pod() {
    let head = "apiVersion: sealane.dev/v1alpha1\nkind: AccessPolicy\nmetadata: {name: edge, namespace: shop}\nspec:\n";
    let mut agent = fixture(NO_POLICY);
    agent.write(&format!(
        "{head}  targetRef: {{kind: Gateway, name: public}}\n  rules:\n  - deny:\n      ports: [80\n"
    ));
    let is_open = |name| agent.index.access_to_gateway(&"shop".parse().unwrap(), name).is_empty();
    assert_eq!((["public", "other"].map(is_open), refused(&agent)), ([false, true], vec![]));
}
