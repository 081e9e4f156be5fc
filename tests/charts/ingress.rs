//! Tests of the rights and the defaults for Gateways that the chart gives the agent.

use super::{helm_available, rules};
use anyhow::Result;
use sealane_tests::charts::{objects, render};

/// The namespaces in which the agent may list Secrets; `*` for all.
fn secret_namespaces(value: &str) -> Result<Vec<String>> {
    let all = objects(&render("sealane-cluster", None, &[value])?)?;
    let roles = all.iter().filter(|role| rules(role).iter().any(|rule| rule.contains("| secrets |  | list")));
    Ok(roles.map(|role| role["metadata"]["namespace"].as_str().unwrap_or("*").to_owned()).collect())
}

#[test]
fn agent_lists_secrets_only_in_the_chosen_namespaces() -> Result<()> {
    if !helm_available("agent_lists_secrets_only_in_the_chosen_namespaces") {
        return Ok(());
    }
    // `helm upgrade --reuse-values` from an earlier chart lacks the key.
    assert!(secret_namespaces("ingress=null")?.is_empty());
    assert_eq!(secret_namespaces("ingress.namespaces={blog,shop}")?, ["blog", "shop"]);
    assert_eq!(secret_namespaces("ingress.namespaces={*}")?, ["*"]);
    for refused in ["{shop,*}", "{sealane-system}", "{Shop}", "{shop,shop}"] {
        assert!(secret_namespaces(&format!("ingress.namespaces={refused}")).is_err(), "{refused}");
    }
    Ok(())
}

#[test]
fn gateways_get_the_placement_of_the_east_west_gateways() -> Result<()> {
    if !helm_available("gateways_get_the_placement_of_the_east_west_gateways") {
        return Ok(());
    }
    let values =
        ["ingress.namespaces={shop}", "gateway.nodeSelector.pool=edge", "gateway.tolerations[0].key=edge"];
    let all = objects(&render("sealane-cluster", None, &values)?)?;
    let lists = all
        .iter()
        .filter_map(|object| object["spec"]["template"]["spec"]["containers"][0]["args"].as_array());
    let placement = lists.flatten().find_map(|arg| arg.as_str()?.strip_prefix("--ingress-placement="));
    let expected =
        r#"{"nodeSelector":{"kubernetes.io/os":"linux","pool":"edge"},"tolerations":[{"key":"edge"}]}"#;
    assert_eq!(placement, Some(expected));
    Ok(())
}
