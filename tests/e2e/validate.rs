//! Tests `sealane validate` as a pipeline runs it. The unit tests of `manifests::validate` cover lines and fields.

use anyhow::{Result, ensure};
use sealane_lab::binary;
use sealane_lab::repository::root;
use serde_json::{Value, json};
use std::io::{Seek, Write};
use std::path::Path;
use std::process::Command;

const POLICY: &str = "\
apiVersion: sealane.dev/v1alpha1
kind: TrafficPolicy
metadata: {name: cart, namespace: shop}
spec:
  targetRef: {kind: Service, name: cart}
  retries: {budgetPercent: 20}
";

/// Runs the command in a folder, and returns its exit code and all its output.
fn validate(folder: &Path, args: &[&str], input: &str) -> Result<(Option<i32>, String)> {
    let mut stdin = tempfile::tempfile()?;
    stdin.write_all(input.as_bytes()).and_then(|()| stdin.rewind())?;
    let output =
        Command::new(binary::path()?).arg("validate").args(args).current_dir(folder).stdin(stdin).output()?;
    Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

#[test]
fn errors_name_file_line_and_field() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let run = |args: &[&str], input: &str| validate(folder.path(), args, input);
    std::fs::create_dir_all(folder.path().join("app/policies"))?;
    std::fs::write(folder.path().join("app/policies/cart.yaml"), POLICY.replace("20", "200"))?;
    std::fs::write(folder.path().join("app/job.json"), r#"{"apiVersion": "batch/v1", "kind": "Job"}"#)?;
    std::fs::write(folder.path().join("app/README.md"), "not: [yaml")?;

    assert_eq!(run(&["-f", "-"], POLICY)?, (Some(0), "1 object checked, 0 skipped, 0 errors\n".to_owned()));
    let expected = "app/policies/cart.yaml:6: TrafficPolicy shop/cart: spec.retries.budgetPercent: must be from 0 to 100\n\
                    1 object checked, 1 skipped, 1 error\n";
    assert_eq!(run(&["-f", "app"], "")?, (Some(1), expected.to_owned()));

    let admission = "apiVersion: sealane.dev/v1alpha1\nkind: Admission\nmetadata: {name: east}\nspec: {}\n";
    let (code, output) = run(&["-f", "-", "-o", "json"], admission)?;
    let error = json!({"file": "<stdin>", "line": 4, "object": "Admission east", "field": "spec",
        "reason": "needs an issuer, or its keys as jwks"});
    let expected = json!({"checked": 1, "skipped": 0, "errors": [error]});
    assert_eq!((code, serde_json::from_str::<Value>(&output)?), (Some(1), expected));

    for (file, message) in
        [("-", "the input has no objects"), ("missing.yaml", "missing.yaml: cannot be read")]
    {
        let (code, output) = run(&["-f", file], "")?;
        ensure!(code == Some(1) && output.contains(message), "{code:?}: {output}");
    }
    Ok(())
}

#[test]
fn objects_in_the_guides_are_valid() -> Result<()> {
    let mut objects = Vec::new();
    for page in sealane_lab::repository::files(&root().join("docs/guides"), &["md"])? {
        let text = std::fs::read_to_string(page)?;
        let blocks = text.split("\n```yaml\n").skip(1).filter_map(|rest| rest.split("\n```").next());
        objects.extend(
            blocks
                .filter(|block| block.lines().any(|line| line.starts_with("apiVersion:")))
                .map(str::to_owned),
        );
    }
    // Each example gets its own run, because those of different guides may conflict.
    let mut checked = 0;
    for text in &objects {
        let (code, output) = validate(&root(), &["-f", "-"], text)?;
        ensure!(code == Some(0), "{text}\n{output}");
        checked += usize::from(!output.contains("0 objects checked"));
    }
    ensure!(checked > 0, "the guides have no object of Sealane");
    Ok(())
}

#[test]
fn a_route_is_checked_with_the_gateway_of_another_file() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let write = |kind: &str, spec: &str| {
        let text = format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: {kind}\nmetadata: {{name: public}}\nspec: {spec}\n"
        );
        std::fs::write(folder.path().join(format!("{kind}.yaml")), text)
    };
    write("HTTPRoute", "{parentRefs: [{name: public}], rules: [{backendRef: [{name: cart, port: 80}]}]}")?;
    let named = "not checked: HTTPRoute public (belongs to no Gateway of Sealane in these files)\n\
                 0 objects checked, 1 skipped, 0 errors\n";
    assert_eq!(validate(folder.path(), &["-f", "."], "")?, (Some(0), named.to_owned()));
    write("Gateway", "{gatewayClassName: sealane, listeners: [{name: web, port: 80, protocol: HTTP}]}")?;
    let (code, output) = validate(folder.path(), &["-f", "."], "")?;
    ensure!(
        code == Some(1) && output.contains("HTTPRoute.yaml:4: HTTPRoute public: spec.rules[0]"),
        "{output}"
    );
    Ok(())
}
