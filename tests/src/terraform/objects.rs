//! The Kubernetes objects that modules create directly, as the Kubernetes provider would send them: Services, and the Secret
//! with a root key.
//!
//! Helm releases and the configuration of a cluster's DNS server are not covered here.

use super::rules::resources;
use serde_json::{Value, json};

/// A Kubernetes object and its Terraform resource.
#[derive(Debug, Clone, PartialEq)]
pub struct ManagedObject {
    /// The resource's address in Terraform.
    pub address: String,
    /// The object's manifest. For a Secret it has no data, because the Terraform state never holds that.
    pub manifest: Value,
}

/// Extracts the Kubernetes objects from a Terraform state, as printed by `terraform show -json`.
#[must_use]
pub fn objects(state: &Value) -> Vec<ManagedObject> {
    let object = |resource: &&Value| {
        let (kind, spec) = match resource["type"].as_str()? {
            "kubernetes_service_v1" => ("Service", service(&resource["values"]["spec"][0])),
            "kubernetes_secret_v1" => ("Secret", Value::Null),
            _ => return None,
        };
        let metadata = &resource["values"]["metadata"][0];
        let metadata = without_nulls(json!({
            "name": metadata["name"],
            "namespace": metadata["namespace"],
            "labels": metadata["labels"],
            "annotations": metadata["annotations"],
        }));
        let manifest = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec});
        Some(ManagedObject {
            address: resource["address"].as_str()?.to_owned(),
            manifest: without_nulls(manifest),
        })
    };
    resources(state).iter().filter_map(object).collect()
}

fn service(spec: &Value) -> Value {
    let port = |port: &Value| {
        let target = port["target_port"].as_str();
        let target =
            target.map(|text| text.parse::<u16>().map_or_else(|_| json!(text), |number| json!(number)));
        without_nulls(json!({
            "name": port["name"],
            "port": port["port"],
            "protocol": port["protocol"],
            "targetPort": target,
        }))
    };
    let ports: Vec<Value> = spec["port"].as_array().into_iter().flatten().map(port).collect();
    without_nulls(json!({
        "type": spec["type"],
        "loadBalancerClass": spec["load_balancer_class"],
        "loadBalancerSourceRanges": spec["load_balancer_source_ranges"],
        "externalTrafficPolicy": spec["external_traffic_policy"],
        "publishNotReadyAddresses": spec["publish_not_ready_addresses"],
        "selector": spec["selector"],
        "ports": ports,
    }))
}

/// Removes an object's null members.
fn without_nulls(object: Value) -> Value {
    match object {
        Value::Object(members) => members.into_iter().filter(|(_, value)| !value.is_null()).collect(),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_manifest_matches_its_resource() {
        let values = json!({
            "metadata": [{"name": "gateway", "namespace": "here", "labels": null, "uid": "made-uid"}],
            "spec": [{
                "type": "LoadBalancer",
                "load_balancer_source_ranges": ["10.0.0.0/8"],
                "cluster_ip": "made-cluster-ip",
                "port": [{"port": 53, "target_port": "5353"}, {"port": 443, "target_port": "gateway"}],
            }],
        });
        let resource = json!({"address": "module.a.it", "type": "kubernetes_service_v1", "values": values});
        let state = json!({"values": {"root_module": {"resources": [resource, {"type": "helm_release"}]}}});
        let manifest = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": "gateway", "namespace": "here"},
            "spec": {
                "type": "LoadBalancer",
                "loadBalancerSourceRanges": ["10.0.0.0/8"],
                "ports": [{"port": 53, "targetPort": 5353}, {"port": 443, "targetPort": "gateway"}],
            },
        });
        assert_eq!(objects(&state), [ManagedObject { address: "module.a.it".to_owned(), manifest }]);
    }
}
