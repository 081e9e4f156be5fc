use super::*;
use serde_json::json;

fn resources(requests: &str, limits: &str) -> SidecarResources {
    SidecarResources { requests: requests.parse().unwrap(), limits: limits.parse().unwrap() }
}

/// Fits the chart's default sidecar resources to a pod.
fn fitted(spec: &Value, limit_range: Value, quota: Value) -> Result<SidecarResources, String> {
    let constraints = NamespaceConstraints {
        limit_ranges: vec![json!({"spec": {"limits": [limit_range]}})],
        quotas: vec![quota],
    };
    fit(&resources("cpu=10m,memory=24Mi", "memory=256Mi"), &json!({"spec": spec}), &constraints)
}

fn burstable() -> Value {
    json!({"containers": [{"resources": {"requests": {"cpu": "100m", "memory": "64Mi"}, "limits": {"cpu": "200m", "memory": "128Mi"}}}]})
}

#[test]
fn the_sidecar_fits_the_qos_class_and_pod_level_resources() {
    let amounts = json!({"cpu": "100m", "memory": "128Mi"});
    let guaranteed = json!({"resources": {"requests": amounts, "limits": amounts}});
    let pod_level =
        |resources: Value| json!({"resources": resources, "containers": burstable()["containers"]});
    let table = [
        (json!({"containers": [{}]}), "cpu=10m,memory=24Mi", "memory=256Mi"),
        (burstable(), "cpu=10m,memory=24Mi", "memory=256Mi"),
        (json!({"containers": [guaranteed]}), "cpu=250m,memory=256Mi", "cpu=250m,memory=256Mi"),
        (json!({"containers": [guaranteed], "initContainers": [{}]}), "cpu=10m,memory=24Mi", "memory=256Mi"),
        (
            pod_level(json!({"requests": {"cpu": "100m", "memory": "72Mi"}})),
            "cpu=0,memory=8Mi",
            "memory=256Mi",
        ),
        (
            pod_level(json!({"limits": {"cpu": "1", "memory": "128Mi"}})),
            "cpu=10m,memory=24Mi",
            "memory=128Mi",
        ),
        (json!({"resources": {"limits": amounts}, "containers": [{}]}), "", ""),
        (
            json!({"resources": {"requests": {"cpu": "205m"}}, "containers": [{}], "initContainers": [
                {"restartPolicy": "Always", "resources": {"requests": amounts}}, {"resources": {"requests": amounts}}]}),
            "cpu=5m,memory=24Mi",
            "memory=256Mi",
        ),
    ];
    for (spec, requests, limits) in table {
        assert_eq!(fitted(&spec, Value::Null, Value::Null), Ok(resources(requests, limits)), "{spec}");
    }
}

#[test]
fn the_sidecar_fits_limit_ranges() {
    let table = [
        ("Container", "min", json!({"cpu": "50m", "memory": "1Gi"}), "cpu=50m,memory=1Gi", "memory=1Gi"),
        (
            "Container",
            "max",
            json!({"cpu": "200m", "memory": "128Mi"}),
            "cpu=10m,memory=24Mi",
            "cpu=200m,memory=128Mi",
        ),
        ("Container", "default", json!({"cpu": "500m"}), "cpu=10m,memory=24Mi", "cpu=500m,memory=256Mi"),
        (
            "Container",
            "maxLimitRequestRatio",
            json!({"cpu": "4", "memory": "2"}),
            "cpu=63m,memory=128Mi",
            "cpu=250m,memory=256Mi",
        ),
        ("Pod", "max", json!({"cpu": "205m", "memory": "192Mi"}), "cpu=10m,memory=24Mi", "memory=64Mi"),
        ("Pod", "maxLimitRequestRatio", json!({"memory": "4"}), "cpu=10m,memory=32Mi", "memory=256Mi"),
        ("PersistentVolumeClaim", "max", json!({"memory": "1"}), "cpu=10m,memory=24Mi", "memory=256Mi"),
    ];
    for (scope, field, amounts, requests, limits) in table {
        let item = json!({"type": scope, field: amounts});
        assert_eq!(
            fitted(&burstable(), item.clone(), Value::Null),
            Ok(resources(requests, limits)),
            "{item}"
        );
    }
    let full = fitted(&burstable(), json!({"type": "Pod", "max": {"memory": "130Mi"}}), Value::Null);
    assert!(full.unwrap_err().contains("too little memory"));
}

#[test]
fn the_sidecar_fits_the_quotas_that_count_its_pod() {
    let class = |operator: &str| {
        json!({"hard": {"limits.cpu": "9"}, "scopeSelector": {"matchExpressions": [
            {"scopeName": "PriorityClass", "operator": operator, "values": ["high"]}]}})
    };
    let table = [
        (json!({"hard": {"limits.cpu": "9"}}), "cpu=10m,memory=24Mi", "cpu=250m,memory=256Mi"),
        (json!({"hard": {"cpu": "1104m", "limits.memory": "1216Mi"}}), "cpu=4m,memory=24Mi", "memory=64Mi"),
        (json!({"hard": {"cpu": "1"}}), "cpu=10m,memory=24Mi", "memory=256Mi"),
        (
            json!({"hard": {"limits.cpu": "9"}, "scopes": ["Terminating"]}),
            "cpu=10m,memory=24Mi",
            "memory=256Mi",
        ),
        (class("In"), "cpu=10m,memory=24Mi", "memory=256Mi"),
        (class("NotIn"), "cpu=10m,memory=24Mi", "cpu=250m,memory=256Mi"),
    ];
    for (spec, requests, limits) in table {
        let quota = json!({"spec": spec, "status": {"used": {"cpu": "1", "limits.memory": "1Gi"}}});
        assert_eq!(fitted(&burstable(), Value::Null, quota), Ok(resources(requests, limits)), "{spec}");
    }
    let scoped = json!({"spec": {"hard": {"cpu": "9"}, "scopes": ["NotBestEffort"]}});
    assert_eq!(fitted(&json!({"containers": [{}]}), Value::Null, scoped), Ok(SidecarResources::default()));
}

proptest::proptest! {
    #[test]
    fn a_solution_satisfies_all_bounds(
        (min, max_request, max_limit) in (0u128..400, 0u128..900, 0u128..900),
        ratios in proptest::collection::vec((1_000u128..9_000, 0u128..50), 0..3),
        (request, limit, is_guaranteed) in (1u128..300, 300u128..600, proptest::bool::ANY),
    ) {
        let bounds = ResourceBounds { min, max_request: Some(max_request), max_limit: Some(max_limit), ratios, ..ResourceBounds::default() };
        let solved = bounds.solve(&RESOURCE_KINDS[0], RequestLimitPair { request: Some(request), limit: Some(limit) }, is_guaranteed);
        if max_request.min(max_limit) >= RESOURCE_KINDS[0].min_limit {
            assert_eq!(solved.is_some(), min <= max_request.min(max_limit));
        }
        if let Some(RequestLimitPair { request: Some(request), limit: Some(limit) }) = solved {
            assert!(min <= request && request <= max_request.min(limit) && limit <= max_limit);
            assert!(bounds.ratios.iter().all(|(ratio, slack)| limit <= scale(request, *ratio) + slack));
            assert!(!is_guaranteed || request == limit);
        }
    }
}
