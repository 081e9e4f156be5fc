//! Runs the queries of the templates for Flagger and Argo Rollouts on sample series.

use super::run_rule_tests;
use anyhow::Result;
use sealane_tests::charts::root;
use sealane_tests::skip;
use sealane_tests::third_party::prometheus::promtool;
use serde_json::{Value, json};

/// Reads the objects of a template file.
pub(super) fn templates(file: &str) -> Result<Vec<Value>> {
    let path = root().join("charts/sealane-cluster/monitoring/rollouts").join(file);
    Ok(serde_saphyr::from_multiple(&std::fs::read_to_string(path)?)?)
}

/// One controller's queries about a backend.
pub(super) struct RolloutQueries {
    pub(super) success: String,
    pub(super) latency: String,
    pub(super) completion: String,
}

impl RolloutQueries {
    /// The queries of Flagger, and those of Argo Rollouts.
    pub(super) fn of_both(backend: &str) -> Result<[Self; 2]> {
        let (flagger, argo) = (templates("flagger.yaml")?, templates("argo-rollouts.yaml")?);
        let render = |query: &Value| {
            let query = query.as_str().unwrap_or_default().replace("{{ interval }}", "1m");
            query
                .replace("{{ namespace }}/{{ service }}-canary", backend)
                .replace("{{args.backend}}", backend)
        };
        let of_flagger = |at: usize| render(&flagger[at]["spec"]["query"]);
        let of_argo = |at: usize| render(&argo[0]["spec"]["metrics"][at]["provider"]["prometheus"]["query"]);
        Ok([[0, 1, 2].map(of_flagger), [0, 1, 2].map(of_argo)]
            .map(|[success, latency, completion]| RolloutQueries { success, latency, completion }))
    }
}

/// Turns a case of `tests/prometheus/canaries.yaml` into a test for promtool.
fn rule_test(case: &Value, controllers: &[RolloutQueries]) -> Value {
    let series = case["series"].as_object().into_iter().flatten().map(|(series, increase)| {
        let series = series.replace('{', r#"{backend="shop/cart-canary","#);
        json!({"series": format!("sealane_proxy_{series}"), "values": format!("0+{increase}x10")})
    });
    let check = |query: &str, key: &str| {
        let samples = Vec::from_iter(case.get(key).map(|value| json!({"labels": "{}", "value": value})));
        json!({"expr": format!("round({query})"), "eval_time": "2m", "exp_samples": samples})
    };
    let checks = controllers.iter().flat_map(|RolloutQueries { success, latency, completion }| {
        [check(success, "success"), check(latency, "latency"), check(completion, "completion")]
    });
    json!({
        "name": case["name"],
        "interval": "15s",
        "input_series": Vec::from_iter(series),
        "promql_expr_test": Vec::from_iter(checks),
    })
}

#[test]
fn templates_judge_canaries_by_outcome() -> Result<()> {
    let promtool = match promtool() {
        Ok(promtool) => promtool,
        Err(error) => {
            skip("templates_judge_canaries_by_outcome", &format!("{error:#}"));
            return Ok(());
        }
    };
    let cases: Vec<Value> =
        serde_saphyr::from_str(&std::fs::read_to_string(root().join("tests/prometheus/canaries.yaml"))?)?;
    let controllers = RolloutQueries::of_both("shop/cart-canary")?;
    let tests: Vec<Value> = cases.iter().map(|case| rule_test(case, &controllers)).collect();
    let folder = tempfile::tempdir()?;
    std::fs::write(folder.path().join("tests.yaml"), json!({"tests": tests}).to_string())?;
    run_rule_tests(&promtool, folder.path(), &["tests.yaml"])
}
