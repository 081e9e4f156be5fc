//! Checks the AnalysisTemplate with the validation and the condition evaluation of Argo Rollouts.

use super::rollouts::templates;
use anyhow::{Result, ensure};
use sealane_tests::skip;
use sealane_tests::tools::{self, ARGO_ANALYSIS};
use serde_json::{Value, json};
use std::process::Command;

/// Evaluates each metric for a good value, a bad one, no sample and NaN. Fails if Argo refuses the template in this strategy.
fn evaluate(template: &Value, canary: &Value) -> Result<Value> {
    let results = json!({
        "success-rate": ["99", "98.9", "", "NaN"],
        "latency-p99": ["500", "501", "", "NaN"],
        "completion-rate": ["60", "0", "", "NaN"],
    });
    let query = json!({"template": template, "canary": canary, "results": results});
    let output = Command::new(ARGO_ANALYSIS.path()?).arg(query.to_string()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn expected(count: u32) -> Value {
    let metric =
        |bad: &str| json!({"count": count, "phases": ["Successful", bad, "Inconclusive", "Inconclusive"]});
    json!({"success-rate": metric("Failed"), "latency-p99": metric("Failed"), "completion-rate": metric("Inconclusive")})
}

#[test]
fn the_template_works_as_a_step_and_in_the_background() -> Result<()> {
    if let Some(why) = tools::missing(&[&ARGO_ANALYSIS]) {
        skip("the_template_works_as_a_step_and_in_the_background", &why);
        return Ok(());
    }
    let mut template = templates("argo-rollouts.yaml")?.remove(0);
    let analysis =
        |args: Value| json!({"analysis": {"templates": [{"templateName": "sealane"}], "args": args}});
    let backend = json!({"name": "backend", "value": "shop/cart-canary"});
    let step = json!({"steps": [{"setWeight": 10}, analysis(json!([backend]))]});
    let background = analysis(json!([backend, {"name": "count", "value": "0"}]));
    assert_eq!(evaluate(&template, &step)?, expected(5));
    assert_eq!(evaluate(&template, &background)?, expected(0));
    template["spec"]["metrics"][0]["count"].take();
    let refusal = evaluate(&template, &step).unwrap_err().to_string();
    ensure!(refusal.contains("runs indefinitely"), "{refusal}");
    Ok(())
}
