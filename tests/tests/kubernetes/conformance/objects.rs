//! The Kubernetes objects that the conformance specs create.

use serde_json::{Value, json};

/// The name of the Service, its workload and its export.
pub(crate) const HELLO: &str = "hello";
/// The name of the client pod.
pub(crate) const REQUEST: &str = "request";
/// The port of the Service.
pub(crate) const PORT: u16 = 42;
/// The session affinity timeout, in seconds.
pub(crate) const AFFINITY_S: u32 = 10;

/// A Service with TCP and UDP ports and client IP affinity, dual-stack where possible.
pub(crate) fn service() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": HELLO},
        "spec": {
            "selector": {"app": HELLO},
            "ipFamilyPolicy": "PreferDualStack",
            "ports": [
                {"name": "tcp", "protocol": "TCP", "port": PORT, "appProtocol": "http"},
                {"name": "udp", "protocol": "UDP", "port": PORT},
            ],
            "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": AFFINITY_S}},
        },
    })
}

/// The test Service, with these fields overridden in its spec.
pub(crate) fn service_with(fields: Value) -> Value {
    let mut service = service();
    if let (Some(spec), Value::Object(fields)) = (service["spec"].as_object_mut(), fields) {
        spec.extend(fields);
    }
    service
}

/// The headless variant of the test Service.
pub(crate) fn headless() -> Value {
    let mut service = service_with(json!({"clusterIP": "None", "sessionAffinity": "None"}));
    if let Some(spec) = service["spec"].as_object_mut() {
        spec.remove("sessionAffinityConfig");
    }
    service
}

/// The Service's Deployment. Each pod responds with its address.
pub(crate) fn deployment(replicas: u32) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": HELLO},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": HELLO}}, "template": template()},
    })
}

/// The Service's pods as a StatefulSet, with hostnames.
pub(crate) fn stateful_set(replicas: u32) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": HELLO},
        "spec": {
            "replicas": replicas, "serviceName": HELLO, "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": {"app": HELLO}}, "template": template(),
        },
    })
}

fn template() -> Value {
    let container = |protocol: &str| {
        json!({
            "name": format!("hello-{protocol}"),
            "image": "alpine/socat:1.7.4.4",
            "imagePullPolicy": "IfNotPresent",
            "args": [
                "-v", "-v",
                format!("{}-LISTEN:{PORT},crlf,reuseaddr,fork", protocol.to_uppercase()),
                "SYSTEM:echo pod ip $(MY_POD_IP)",
            ],
            "env": [{"name": "MY_POD_IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}],
        })
    };
    json!({
        "metadata": {"labels": {"app": HELLO}},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [container("tcp"), container("udp")]},
    })
}

/// A client pod that sends requests.
pub(crate) fn request() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": REQUEST, "labels": {"app": REQUEST}},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": REQUEST,
                "image": "nicolaka/netshoot:v0.15",
                "imagePullPolicy": "IfNotPresent",
                "args": ["/bin/sh", "-ec", "while :; do echo '.'; sleep 5; done"],
            }],
        },
    })
}

/// The name of a test object that is pinned to a node: `NAME-on-NODE`.
pub(crate) fn on(name: &str, node: &str) -> String {
    format!("{name}-on-{node}")
}

/// A pod of the test Service, pinned to this node.
pub(crate) fn hello_on(node: &str) -> Value {
    let mut pod = template();
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    bound(pod, HELLO, node)
}

/// A client pod, pinned to this node.
pub(crate) fn request_on(node: &str) -> Value {
    bound(request(), REQUEST, node)
}

fn bound(mut pod: Value, name: &str, node: &str) -> Value {
    pod["metadata"]["name"] = json!(on(name, node));
    pod["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    pod
}

/// The ServiceExport of the test Service.
pub(crate) fn export() -> Value {
    export_of(HELLO)
}

/// A ServiceExport for the Service with this name.
pub(crate) fn export_of(name: &str) -> Value {
    json!({"apiVersion": "multicluster.x-k8s.io/v1beta1", "kind": "ServiceExport", "metadata": {"name": name}})
}
