//! `sealane status` and `sealane check` while the DNS server of `east` lacks the zone `clusterset.local`.

use super::RECOVERY_TIMEOUT;
use crate::rendered::restart_dns;
use anyhow::{Context, Result, ensure};
use sealane_demo::harness::wait::until_true;
use sealane_tests::clusters::Environment;
use serde_json::{Value, json};

const PROBLEM: &str = "dns-zone-missing";

pub(super) async fn is_named(environment: &Environment) -> Result<()> {
    let get = ["get", "--namespace=kube-system", "configmap/coredns", "--output=jsonpath={.data.Corefile}"];
    let whole = environment.kubectl("east", &get).await?;
    let (without_zone, _) = whole.split_once("clusterset.local:53 {").context("CoreDNS has no such block")?;
    for (corefile, is_missing) in [(without_zone, true), (&whole, false)] {
        let patch = format!("--patch={}", json!({"data": {"Corefile": corefile}}));
        environment
            .kubectl("east", &["patch", "--namespace=kube-system", "configmap/coredns", &patch])
            .await?;
        restart_dns(environment).await?;
        until_true(&format!("status has {PROBLEM}: {is_missing}"), RECOVERY_TIMEOUT, async || {
            let status: Value =
                serde_json::from_str(&environment.sealane("east", &["status", "-o", "json"]).await?)?;
            Ok(status.to_string().contains(PROBLEM) == is_missing)
        })
        .await?;
        let check = environment.sealane("east", &["check", "data/etcd", "--from=east", "--port=2379"]).await;
        let output = check.unwrap_or_else(|error| format!("{error:#}"));
        let step =
            format!("{} name         etcd.data.svc.clusterset.local", if is_missing { '✗' } else { '✓' });
        ensure!(output.contains(&step), "{output}");
    }
    Ok(())
}
