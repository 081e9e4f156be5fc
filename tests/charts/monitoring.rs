//! Tests of the charts' Prometheus operator and Grafana objects, and that each problem code has an alert.

use super::{GATEWAY, helm_available};
use anyhow::{Context, Result, ensure};
use sealane_diagnostics::problem::Code;
use sealane_tests::charts::{objects, render};
use sealane_tests::third_party::prometheus::{CHARTS, alerts, dashboards};
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[test]
fn every_problem_has_an_alert_that_says_what_to_do() -> Result<()> {
    let known_codes: BTreeSet<&str> = Code::ALL.iter().map(|code| code.as_str()).collect();
    let (mut codes, mut names) = (BTreeSet::new(), BTreeSet::new());
    for alert in [alerts(CHARTS[0])?, alerts(CHARTS[1])?].concat() {
        let text = |value: &Value| value.as_str().map(str::to_owned).filter(|text| !text.is_empty());
        let (labels, notes) = (&alert["labels"], &alert["annotations"]);
        let name = text(&alert["alert"]).context("an alert has no name")?;
        let code = text(&labels["code"]).with_context(|| format!("{name} has no code"))?;
        ensure!(known_codes.contains(&*code), "{name}: there is no problem {code}");
        ensure!(["critical", "warning", "info"].iter().any(|s| labels["severity"] == *s), "{name}: {labels}");
        ensure!(notes["runbook_url"] == format!("docs/troubleshoot/problems.md#{code}"), "{name}: {notes}");
        ensure!(
            text(&notes["summary"]).is_some() && text(&notes["description"]).is_some(),
            "{name}: {notes}"
        );
        // Every alert needs a `for` duration, so that a transient problem does not fire it.
        ensure!(text(&alert["for"]).is_some(), "{name} has no `for`");
        ensure!(names.insert(name.clone()), "{name} is there twice");
        codes.insert(code);
    }
    assert_eq!(codes.iter().map(String::as_str).collect::<BTreeSet<_>>(), known_codes);
    Ok(())
}

#[test]
fn operator_objects_match_the_plain_files() -> Result<()> {
    if !helm_available("operator_objects_match_the_plain_files") {
        return Ok(());
    }
    let prometheus = "networkPolicy.metricsFrom[0].podSelector.matchLabels.app=prometheus";
    let of_chart = [("sealane-federation", "metrics.enabled=true", 1), ("sealane-cluster", prometheus, 3)];
    for (chart, needed, monitors) in of_chart {
        let mut set = vec![
            needed,
            "monitoring.labels.release=prometheus",
            "monitoring.podMonitor.enabled=true",
            "monitoring.rules.enabled=true",
            "monitoring.rules.docs=https://docs.example.org/sealane/",
            "monitoring.dashboards.enabled=true",
        ];
        if chart == "sealane-cluster" {
            set.extend([GATEWAY, "monitoring.podMonitor.sidecars=true"]);
        }
        let all = objects(&render(chart, None, &set)?)?;
        let of = |kind: &str| all.iter().filter(|object| object["kind"] == kind).collect::<Vec<_>>();
        assert_eq!(of("PodMonitor").len(), monitors, "{chart}");
        let [rule] = &of("PrometheusRule")[..] else { anyhow::bail!("{chart} has no PrometheusRule") };
        assert_eq!(rule["metadata"]["labels"]["release"], "prometheus");
        let mut expected = alerts(chart)?;
        for alert in &mut expected {
            let link = alert["annotations"]["runbook_url"].as_str().unwrap_or_default();
            let link = link.replacen("docs/", "https://docs.example.org/sealane/", 1);
            alert["annotations"]["runbook_url"] = json!(link);
        }
        assert_eq!(rule["spec"]["groups"][0]["rules"], json!(expected));
        for (file, dashboard) in dashboards(chart)? {
            let found = of("ConfigMap").into_iter().find_map(|map| Some((map, map["data"][&file].as_str()?)));
            let (map, text) = found.with_context(|| format!("{chart} has no ConfigMap with {file}"))?;
            assert_eq!(map["metadata"]["labels"]["grafana_dashboard"], "1");
            assert_eq!(serde_json::from_str::<Value>(text)?, dashboard, "{file}");
        }
    }
    Ok(())
}

#[test]
fn monitor_that_cannot_scrape_is_rejected() {
    if !helm_available("monitor_that_cannot_scrape_is_rejected") {
        return;
    }
    for (chart, needed) in
        [("sealane-federation", "metrics.enabled"), ("sealane-cluster", "networkPolicy.metricsFrom")]
    {
        let error = render(chart, None, &["monitoring.podMonitor.enabled=true"]).unwrap_err();
        let needs = format!("monitoring.podMonitor.enabled needs {needed}");
        assert!(format!("{error:#}").contains(&needs), "{chart}: {error:#}");
    }
}
