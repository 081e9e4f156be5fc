//! Test fixtures, shared with the crates that build on the model.
#![allow(missing_docs, clippy::unwrap_used)]

use crate::index::{IndexChange, IndexedObject, IndexedPolicy, PodInfo, PodSettings};
use sealane_core::name::{PodKey, ServiceAccount};
use sealane_core::time::Millis;
use serde_json::{Value, json};

pub fn pod(name: &str, inbound_port: Option<u16>) -> IndexChange {
    let pod = PodInfo {
        uid: None,
        ips: vec![],
        ready: true,
        node: None,
        labels: Default::default(),
        started: Millis(0),
        settings: PodSettings {
            account: Some(ServiceAccount::parse("default").unwrap()),
            inbound_port,
            ..Default::default()
        }
        .into(),
    };
    IndexChange::Put(IndexedObject::Pod(
        PodKey { namespace: "shop".parse().unwrap(), name: name.into() },
        pod,
    ))
}

pub fn policy(spec: Value) -> IndexChange {
    let metadata = json!({ "namespace": "shop", "name": "all", "generation": 2 });
    let object = serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
    let (key, policy) = IndexedPolicy::reduce(object, &mut Vec::new()).unwrap();
    IndexChange::Put(IndexedObject::Policy(key, policy))
}
