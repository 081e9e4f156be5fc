//! Pods, Nodes and Namespaces as people and API servers write them.
//!
//! Law: only what is read of them is here. The parser skips the rest, such as a Pod's containers and volumes: nobody checks it,
//! and no code is built for its hundreds of types.

use k8s_openapi::api::core::v1 as core_v1;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::any::type_name;
use std::fmt;
use std::marker::PhantomData;

/// A Namespace.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
pub struct NamespaceObject {
    /// Its metadata.
    #[serde(default)]
    pub metadata: ObjectMeta,
}

/// A Node.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
pub struct NodeObject {
    /// Its metadata.
    #[serde(default)]
    pub metadata: ObjectMeta,
    /// What was decided for it.
    #[serde(default, deserialize_with = "fields")]
    pub spec: Option<NodeSpec>,
    /// What is known of it.
    #[serde(default, deserialize_with = "fields")]
    pub status: Option<NodeStatus>,
}

/// The spec of a Node.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct NodeSpec {
    /// The ranges that its pods get their addresses from, one for each family.
    #[serde(rename = "podCIDRs")]
    pub pod_cidrs: Option<Vec<String>>,
}

/// The status of a Node.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    /// Whether it is heard of, among others.
    pub conditions: Option<Vec<core_v1::NodeCondition>>,
    /// Its addresses.
    pub addresses: Option<Vec<core_v1::NodeAddress>>,
}

/// A Pod.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodObject {
    /// The version that it is written in; empty where it says none, as in a list.
    #[serde(default)]
    pub api_version: String,
    /// Its kind, which is another one where this is no Pod; empty where it says none.
    #[serde(default)]
    pub kind: String,
    /// Its metadata.
    #[serde(default)]
    pub metadata: ObjectMeta,
    /// What its owner wants.
    #[serde(default, deserialize_with = "fields")]
    pub spec: Option<PodSpec>,
    /// What is known of it.
    #[serde(default, deserialize_with = "fields")]
    pub status: Option<PodStatus>,
}

/// The spec of a Pod.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodSpec {
    /// Its node.
    pub node_name: Option<String>,
    /// Its ServiceAccount,
    pub service_account_name: Option<String>,
    /// and the former name of that field.
    pub service_account: Option<String>,
    /// Whether it has the addresses of its node.
    pub host_network: Option<bool>,
    /// Its security context, unchecked. Only `runAsUser` is read.
    pub security_context: serde_json::Value,
}

/// The status of a Pod.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodStatus {
    /// How far it is: it has ended where this is `Succeeded` or `Failed`.
    pub phase: Option<String>,
    /// When its node took it.
    pub start_time: Option<Time>,
    /// Whether it is ready, among others.
    pub conditions: Option<Vec<core_v1::PodCondition>>,
    /// Its first address.
    #[serde(rename = "podIP")]
    pub pod_ip: Option<String>,
    /// All its addresses.
    #[serde(rename = "podIPs")]
    pub pod_ips: Option<Vec<core_v1::PodIP>>,
    /// Its init containers.
    pub init_container_statuses: Option<Vec<ContainerStatus>>,
    /// Its other containers.
    pub container_statuses: Option<Vec<ContainerStatus>>,
}

/// The status of a container.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct ContainerStatus {
    /// Its name.
    pub name: String,
    /// The user that it runs as, unchecked; null if the container runtime does not report it.
    pub user: serde_json::Value,
}

/// Reads an object with fields, as the types of Kubernetes do. A derived type alone would take a list of their values as well.
fn fields<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    deserializer.deserialize_option(Fields(PhantomData))
}

struct Fields<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for Fields<T> {
    type Value = Option<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(type_name::<T>().rsplit("::").next().unwrap_or_default())
    }

    fn visit_none<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_struct("", &[], self)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        T::deserialize(MapAccessDeserializer::new(map)).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn what_is_not_read_is_not_checked_and_a_list_is_no_object() {
        let read = |spec: Value| {
            let pod = json!({ "metadata": { "name": "web-0" }, "spec": spec, "status": null });
            serde_json::from_value::<PodObject>(pod).map_err(|error| error.to_string())
        };
        let pod = read(json!({ "nodeName": "n1", "containers": 5 })).unwrap();
        let spec = PodSpec { node_name: Some("n1".to_owned()), ..PodSpec::default() };
        assert_eq!((pod.spec, pod.status), (Some(spec), None));
        for (spec, said) in [
            (json!(["n1"]), "invalid type: sequence, expected PodSpec"),
            (json!("n1"), "invalid type: string \"n1\", expected PodSpec"),
            (json!({ "nodeName": ["n1"] }), "invalid type: sequence, expected a string"),
        ] {
            assert_eq!(read(spec).unwrap_err(), said);
        }
    }
}
