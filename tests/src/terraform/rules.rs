//! Security rules for the Terraform state of any module: no ports open to everyone, and no secrets.

use serde_json::Value;

/// The ports that may be open: those of the gateways, the servers, and the webhook that API servers call.
const ALLOWED_PORTS: [u64; 3] = [15_443, 7443, 7452];
/// The port on which Cloud DNS queries the agents.
const DNS: u64 = 53;

/// The name suffixes of secret attributes.
const SECRET_SUFFIXES: [&str; 9] = [
    "password",
    "secret_string",
    "secret_binary",
    "secret_data",
    "private_key",
    "access_key",
    "client_key",
    "connection_string",
    "token",
];

/// The annotations that make a load balancer internal.
const INTERNAL_LB_ANNOTATIONS: [(&str, &str); 3] = [
    ("service.beta.kubernetes.io/aws-load-balancer-scheme", "internal"),
    ("networking.gke.io/load-balancer-type", "Internal"),
    ("service.beta.kubernetes.io/azure-load-balancer-internal", "true"),
];

/// How much exposure to the internet the security rules allow for the resources in a Terraform state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkExposure {
    /// Nothing may have a public address.
    Private,
    /// Load balancers may have public addresses, but accept only their allowed source ranges.
    Public,
}

/// The rule violations in the output of `terraform show -json`, one sentence each.
#[must_use]
pub fn violations(state: &Value, reach: NetworkExposure) -> Vec<String> {
    let mut broken = Vec::new();
    for resource in resources(state) {
        let mut found = exposure_violations(resource, reach);
        found.extend(secrets(resource));
        let address = resource["address"].as_str().unwrap_or("a resource");
        broken.extend(found.into_iter().map(|violation| format!("{address} {violation}")));
    }
    if releases(state).iter().any(|release| release.name == "sealane-federation" && !has_backups(release)) {
        broken.push("the servers have no schedule of backups".to_owned());
    }
    broken
}

/// All resources in a Terraform state.
#[must_use]
pub fn resources(state: &Value) -> Vec<&Value> {
    let mut resources = Vec::new();
    collect(&state["values"]["root_module"], &mut resources);
    resources
}

/// Collects the resources of a module and its child modules.
fn collect<'a>(module: &'a Value, resources: &mut Vec<&'a Value>) {
    resources.extend(module["resources"].as_array().into_iter().flatten());
    for child in module["child_modules"].as_array().into_iter().flatten() {
        collect(child, resources);
    }
}

/// A resource's violations of the rules on ports, source ranges and public addresses.
fn exposure_violations(resource: &Value, reach: NetworkExposure) -> Vec<String> {
    let values = &resource["values"];
    let (ports, sources, internal) = match resource["type"].as_str() {
        _ if resource["mode"] != "managed" => return Vec::new(),
        Some("aws_vpc_security_group_ingress_rule") => {
            if !values["referenced_security_group_id"].is_null() {
                return ports_of([&values["from_port"], &values["to_port"]].into_iter());
            }
            let sources = [&values["cidr_ipv4"], &values["cidr_ipv6"]].into_iter().filter(|v| !v.is_null());
            (vec![&values["from_port"], &values["to_port"]], sources.collect(), true)
        }
        Some("google_compute_firewall") => {
            let allowed = list(&values["allow"]).flat_map(|allow| list(&allow["ports"]));
            (allowed.collect(), list(&values["source_ranges"]).collect(), true)
        }
        Some("azurerm_network_security_rule") => (
            vec![&values["destination_port_range"]],
            list(&values["source_address_prefixes"]).collect(),
            true,
        ),
        Some("kubernetes_service_v1") if values["spec"][0]["type"] == "LoadBalancer" => {
            let spec = &values["spec"][0];
            let annotations = &values["metadata"][0]["annotations"];
            let internal = INTERNAL_LB_ANNOTATIONS.iter().any(|(name, value)| annotations[*name] == *value);
            let ports = list(&spec["port"]).map(|port| &port["port"]).collect();
            (ports, list(&spec["load_balancer_source_ranges"]).collect::<Vec<_>>(), internal)
        }
        _ => return Vec::new(),
    };
    let mut wrong = ports_of(ports.into_iter().filter(|port| !(internal && port.as_u64() == Some(DNS))));
    if sources.is_empty() || !sources.iter().all(|source| source.as_str().is_some_and(is_narrow)) {
        wrong.push("lets in everybody".to_owned());
    }
    if !internal && reach == NetworkExposure::Private {
        wrong.push("has a public address".to_owned());
    }
    wrong
}

/// Returns a violation message for each of these ports that is not in `ALLOWED_PORTS`.
fn ports_of<'a>(ports: impl Iterator<Item = &'a Value>) -> Vec<String> {
    let closed = ports.filter(|port| number(port).is_none_or(|port| !ALLOWED_PORTS.contains(&port)));
    closed.map(|port| format!("opens port {port}")).collect()
}

fn number(port: &Value) -> Option<u64> {
    port.as_u64().or_else(|| port.as_str()?.parse().ok())
}

/// Whether a CIDR is specific enough: no wider than /8, or /32 for IPv6.
fn is_narrow(network: &str) -> bool {
    let bits = network.split_once('/').and_then(|(_, bits)| bits.parse::<u8>().ok());
    bits.is_some_and(|bits| bits >= if network.contains(':') { 32 } else { 8 })
}

/// The secrets that a resource stores in the Terraform state.
fn secrets(resource: &Value) -> Vec<String> {
    let values = &resource["values"];
    // An Azure storage account's keys are not secrets if shared key access is disabled, because they are then unusable.
    let locked =
        resource["type"] == "azurerm_storage_account" && values["shared_access_key_enabled"] == false;
    let stores_secret =
        matches!(resource["type"].as_str(), Some("kubernetes_secret_v1" | "azurerm_key_vault_secret"));
    let is_secret = |name: &str| {
        SECRET_SUFFIXES.iter().any(|end| name.ends_with(end))
            || (stores_secret && matches!(name, "data" | "binary_data" | "value"))
    };
    let found = values
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(name, value)| is_secret(name.as_str()) && is_set(value));
    found.filter(|_| !locked).map(|(name, _)| format!("has the secret `{name}` in the state")).collect()
}

/// Whether a value is set and not empty.
fn is_set(value: &Value) -> bool {
    match value {
        Value::String(text) => !text.is_empty(),
        Value::Object(members) => !members.is_empty(),
        Value::Array(elements) => !elements.is_empty(),
        _ => false,
    }
}

/// A Helm release in the Terraform state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HelmRelease {
    /// The resource's address in Terraform.
    pub address: String,
    /// The Helm release's name.
    pub name: String,
    /// The chart's directory, relative to the Terraform example's directory.
    pub chart: String,
    /// The release's values, as YAML.
    pub values: String,
}

/// The Helm releases in a Terraform state.
#[must_use]
pub fn releases(state: &Value) -> Vec<HelmRelease> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let release = |resource: &&Value| {
        let values = &resource["values"];
        HelmRelease {
            address: text(&resource["address"]),
            name: text(&values["name"]),
            chart: text(&values["chart"]),
            values: text(&values["values"][0]),
        }
    };
    let all = resources(state);
    all.iter().filter(|resource| resource["type"] == "helm_release").map(release).collect()
}

/// Whether a Helm release of the federation servers writes backups.
fn has_backups(release: &HelmRelease) -> bool {
    let values = serde_saphyr::from_str::<Value>(&release.values).unwrap_or_default();
    let backup = &values["backup"];
    backup["enabled"] == true
        && backup["schedule"].as_str().is_some_and(|schedule| schedule.split_whitespace().count() == 5)
        && backup["destination"].as_str().is_some_and(|destination| destination.contains("://"))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn state(kind: &str, values: &Value) -> Value {
        let resource = json!({"address": "it", "mode": "managed", "type": kind, "values": values});
        json!({"values": {"root_module": {"child_modules": [{"resources": [resource]}]}}})
    }

    #[test]
    fn load_balancer_is_internal_with_restricted_sources_and_ports() {
        let service = |scheme: &str, range: &str, port: u32| {
            state(
                "kubernetes_service_v1",
                &json!({
                    "metadata": [{"annotations": {(INTERNAL_LB_ANNOTATIONS[0].0): scheme}}],
                    "spec": [{"type": "LoadBalancer", "port": [{"port": port}], "load_balancer_source_ranges": [range]}],
                }),
            )
        };
        let nothing: [&str; 0] = [];
        assert_eq!(violations(&service("internal", "10.0.0.0/8", 15_443), NetworkExposure::Private), nothing);
        assert_eq!(
            violations(&service("internet-facing", "203.0.113.7/32", 7443), NetworkExposure::Public),
            nothing
        );
        let refused = violations(&service("internet-facing", "0.0.0.0/0", 80), NetworkExposure::Private);
        assert_eq!(refused, ["it opens port 80", "it lets in everybody", "it has a public address"]);
    }

    #[test]
    fn a_secret_in_the_state_is_found() {
        let version =
            |text: Value| state("aws_secretsmanager_secret_version", &json!({"secret_string": text}));
        assert_eq!(violations(&version(Value::Null), NetworkExposure::Private).len(), 0);
        assert_eq!(
            violations(&version(json!("key")), NetworkExposure::Private),
            ["it has the secret `secret_string` in the state"]
        );
        let account = |open: bool| {
            let values = json!({"shared_access_key_enabled": open, "primary_access_key": "key"});
            violations(&state("azurerm_storage_account", &values), NetworkExposure::Private).len()
        };
        assert_eq!((account(false), account(true)), (0, 1));
    }

    #[test]
    fn servers_without_backups_are_found() {
        let release = |values: &str| {
            violations(
                &state("helm_release", &json!({"name": "sealane-federation", "values": [values]})),
                NetworkExposure::Private,
            )
        };
        let backup = "backup: {enabled: true, schedule: 17 * * * *, destination: 's3://acme/federation'}";
        assert_eq!(release(backup).len(), 0);
        assert_eq!(release("backup: {enabled: false}"), ["the servers have no schedule of backups"]);
    }
}
