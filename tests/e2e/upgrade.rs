//! Tests `sealane upgrade --check` against real servers and agents.

use anyhow::{Result, ensure};
use sealane_demo::harness::wait;
use sealane_lab::{ClusterPair, WAIT_TIMEOUT, in_lab};
use serde_json::{Value, json};

async fn upgrade_check(pair: &ClusterPair) -> Result<Value> {
    let output = pair.federation.sealane(&["upgrade", "--check", "--output", "json"]).await?;
    Ok(serde_json::from_str(&output)?)
}

fn runs(name: &str) -> Value {
    json!({"name": name, "version": env!("CARGO_PKG_VERSION"), "answers": true})
}

#[test]
fn upgrade_check_lists_versions_and_warns_of_an_unresponsive_server() {
    in_lab(async |lab| {
        let mut pair = ClusterPair::new(lab, 3).await?;
        let mut ids = Vec::new();
        for at in 0..3 {
            ids.push(pair.federation.id_of(at).await?);
        }
        let lost = ids[2].to_string();
        ids.sort_unstable();
        let servers: Vec<Value> = ids.iter().map(|id| runs(&id.to_string())).collect();
        let expected = json!({
            "to": env!("CARGO_PKG_VERSION"),
            "servers": servers,
            "clusters": [runs("east"), runs("west")],
            "steps": [],
            "warnings": [],
        });
        wait::until_true("everybody has said which version runs", WAIT_TIMEOUT, async || {
            let plan = upgrade_check(&pair).await?;
            ensure!(plan == expected, "{plan}");
            Ok(true)
        })
        .await?;
        pair.federation.kill(2);
        wait::until_true("the lost server is named, and nothing else", WAIT_TIMEOUT, async || {
            let plan = upgrade_check(&pair).await?;
            let warnings = plan["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let named: Vec<&str> = warnings.collect();
            ensure!(
                matches!(&named[..], [only] if only.starts_with(&format!("no answer from {lost}:"))),
                "{plan}"
            );
            Ok(true)
        })
        .await?;
        Ok(())
    });
}
