//! Builds the JSON patch for a pod. Pure and idempotent.
//!
//! The sidecar is a restartable init container: it is ready before the application starts, and stops after it. With traffic
//! capture, an init container with CAP_NET_ADMIN writes the nftables redirect rules (the counterpart of
//! Linkerd's iptables init container) and exits. `start_order` decides which of the two starts first.

use super::egress::{CAPTURE_DNS_FLAG, EgressCapturePlan};
use super::inbound::InboundCapturePlan;
use super::options::{InjectOptions, StateStorage, proxy_flags};
use super::start_order::StartOrder;
use super::{
    CAPTURE_TEST_PORT, OUTBOUND_CAPTURE_PORT, SIDECAR_ADMIN_PORT, SIDECAR_INBOUND_PORT, SidecarSettings,
};
use sealane_agent_identity::roots_config_map;
use sealane_agent_model::index::{INBOUND_CAPTURE, INBOUND_CAPTURE_PORTS, INBOUND_PORT, OPEN_PORTS};
use sealane_core::labels::{
    CAPTURE_CONTAINER, DEFAULT_PROXY_UID, EXCLUDE_CIDRS_ANNOTATION, EXCLUDE_PORTS_ANNOTATION, INJECTED_MESH,
    INJECTED_UID, PROXY_CONTAINER, STATUS_ANNOTATION,
};
use sealane_core::net::cidr::Cidr;
use sealane_core::text::one_line;
use sealane_trust::post_quantum::PostQuantumMode;
use serde_json::{Map, Value, json};

/// The volume with the sidecar's token and roots, and its mount path.
pub(super) const IDENTITY_VOLUME: &str = "sealane-identity";
const IDENTITY_MOUNT: &str = "/var/run/sealane";
/// The volume for the sidecar's identity and last configuration, so that it can restart while no agent is reachable.
pub(super) const STATE_VOLUME: &str = "sealane-state";
pub(super) const STATE_MOUNT: &str = "/var/lib/sealane";
/// The size limit of the sidecar's in-memory state volume, which counts against the sidecar's memory limit. While a
/// configuration is written, the volume also holds the previous one.
const STATE_VOLUME_SIZE_LIMIT: &str = "64Mi";

/// Where the sidecar mounts the pod's volume for the Workload API.
const WORKLOAD_API_MOUNT: &str = "/var/run/sealane-workload-api";

/// The flag of a meshed pod's sidecar.
pub(super) const MESH_FLAG: &str = "--mesh";
/// The value of [`INJECTED_MESH`].
pub(super) const MESH_SIDECAR: &str = "sidecar";

/// How long the startup probe lets the sidecar wait for its agent before the kubelet restarts it.
const SIDECAR_STARTUP_TIMEOUT_S: u32 = 600;
/// The lifetime of the ServiceAccount token. The kubelet renews it in time.
const TOKEN_TTL_S: u32 = 3600;

/// Which traffic is redirected to the sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CapturePlan<'a> {
    /// Redirect outbound traffic to the sidecar: all of a meshed pod's, otherwise that for these address ranges. Redirect
    /// inbound traffic too if a policy or the identity header requires it.
    Redirect(&'a [Cidr], Option<&'a InboundCapturePlan>),
    /// No traffic is redirected.
    Explicit,
}

/// Whether the sidecar is already injected into the pod.
pub(super) fn has_sidecar(pod: &Value) -> bool {
    init_container(pod, PROXY_CONTAINER).is_some()
}

/// Whether the pod has a sidecar that a webhook injected, and not one that its owner added.
pub(super) fn has_injected_sidecar(pod: &Value) -> bool {
    let status = pod["metadata"]["annotations"][STATUS_ANNOTATION].as_str();
    has_sidecar(pod) && status.is_some_and(|status| status.starts_with("injected"))
}

/// Finds the pod's init container with this name.
pub(super) fn init_container<'a>(pod: &'a Value, name: &str) -> Option<&'a Value> {
    pod["spec"]["initContainers"].as_array()?.iter().find(|container| container["name"] == name)
}

/// Applies a JSON patch, as the API server does.
pub(super) fn apply(pod: &Value, changes: &[Value]) -> Result<Value, String> {
    let changes: json_patch::Patch =
        serde_json::from_value(json!(changes)).map_err(|error| error.to_string())?;
    let mut pod = pod.clone();
    json_patch::patch(&mut pod, &changes).map_err(|error| error.to_string())?;
    Ok(pod)
}

/// The JSON pointer to an annotation.
pub(super) fn annotation_path(name: &str) -> String {
    format!("/metadata/annotations/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// The patch that adds the sidecar. `note` is a warning for the pod's owner.
pub(super) fn inject(
    pod: &Value,
    options: &InjectOptions,
    (capture, note): (CapturePlan<'_>, Option<&str>),
    settings: &SidecarSettings,
) -> Vec<Value> {
    let status = note.map_or_else(|| "injected".to_owned(), |note| format!("injected: {note}"));
    let is_inbound = matches!(capture, CapturePlan::Redirect(_, Some(_)));
    let mut annotations = vec![
        (INBOUND_PORT, SIDECAR_INBOUND_PORT.to_string()),
        (INBOUND_CAPTURE, is_inbound.to_string()),
        (STATUS_ANNOTATION, one_line(status)),
    ];
    if let CapturePlan::Redirect(_, Some(inbound)) = capture {
        annotations.extend(inbound.port_list().map(|list| (INBOUND_CAPTURE_PORTS, list)));
    }
    if options.meshed {
        annotations.push((INJECTED_MESH, MESH_SIDECAR.to_owned()));
    }
    if let (CapturePlan::Redirect(..), Some(uid)) = (capture, options.uid.0) {
        annotations.push((INJECTED_UID, uid.to_string()));
    }
    if let (CapturePlan::Redirect(..), Some(egress)) = (capture, &options.egress) {
        annotations.extend(egress.annotations());
    }
    if (is_inbound || options.meshed) && !options.open_ports.is_empty() {
        // Copy the ports that bypass the sidecar into the pod's annotation: they may come from the namespace. Meshed
        // callers dial them directly, and an AccessPolicy's status lists pods that have such ports.
        let ports: Vec<String> = options.open_ports.iter().map(ToString::to_string).collect();
        annotations.push((OPEN_PORTS, ports.join(",")));
    }
    // Copy the outbound exclusions too: an EgressPolicy's status must list the pod also after its namespace has dropped them.
    let exclusions = [
        (EXCLUDE_PORTS_ANNOTATION, Vec::from_iter(options.excluded_ports.iter().map(ToString::to_string))),
        (EXCLUDE_CIDRS_ANNOTATION, Vec::from_iter(options.excluded_ranges.iter().map(ToString::to_string))),
    ];
    for (name, values) in exclusions.into_iter().filter(|(_, values)| options.meshed && !values.is_empty()) {
        annotations.push((name, values.join(",")));
    }
    let mut changes = annotate(pod, &annotations);
    // The projected token volume needs a ServiceAccount. The ServiceAccount admission plugin sets `default`, unless the
    // plugin is disabled.
    if pod["spec"]["serviceAccountName"].is_null() {
        changes.push(json!({"op": "add", "path": "/spec/serviceAccountName", "value": "default"}));
    }
    // Rewrite the probes before adding init containers: the patch paths use the containers' original indices.
    if let CapturePlan::Redirect(_, Some(inbound)) = capture {
        changes.extend(inbound.changes());
    }
    changes.extend(prepend(pod, "initContainers", containers(pod, options, capture, settings)));
    changes.extend(prepend(pod, "volumes", volumes(options.state, &settings.audience)));
    changes
}

/// The patch that records why a pod gets no sidecar.
pub(super) fn refuse(pod: &Value, reason: &str) -> Vec<Value> {
    annotate(pod, &[(STATUS_ANNOTATION, one_line(format!("not injected: {reason}")))])
}

/// The patch that sets annotations.
pub(super) fn annotate(pod: &Value, annotations: &[(&str, String)]) -> Vec<Value> {
    let add = |path: String, value: Value| json!({"op": "add", "path": path, "value": value});
    if pod["metadata"]["annotations"].is_object() {
        return annotations.iter().map(|(name, value)| add(annotation_path(name), json!(value))).collect();
    }
    let all: Map<String, Value> =
        annotations.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
    vec![add("/metadata/annotations".to_owned(), Value::Object(all))]
}

/// The patch that prepends values to a list in the pod's spec.
pub(super) fn prepend(pod: &Value, list: &str, values: Vec<Value>) -> Vec<Value> {
    let path = format!("/spec/{list}");
    if !pod["spec"][list].is_array() {
        return vec![json!({"op": "add", "path": path, "value": values})];
    }
    let first = format!("{path}/0");
    values.into_iter().rev().map(|value| json!({"op": "add", "path": first, "value": value})).collect()
}

/// Builds the injected containers, in startup order.
pub(super) fn containers(
    pod: &Value,
    options: &InjectOptions,
    capture: CapturePlan<'_>,
    settings: &SidecarSettings,
) -> Vec<Value> {
    let sidecar = proxy(options, capture, settings);
    let CapturePlan::Redirect(ranges, inbound) = capture else { return vec![sidecar] };
    let order = StartOrder::of(pod, &options.resources, settings);
    order.arrange(rules(options, (ranges, inbound), settings), sidecar).into()
}

fn container(name: &str, args: &[String], options: &InjectOptions, settings: &SidecarSettings) -> Value {
    let mut container = json!({
        "name": name,
        "image": settings.image,
        "args": args,
        "resources": options.resources.json(),
    });
    if let Some(policy) = &settings.pull_policy {
        container["imagePullPolicy"] = json!(policy);
    }
    container
}

fn rules(
    options: &InjectOptions,
    (ranges, inbound): (&[Cidr], Option<&InboundCapturePlan>),
    settings: &SidecarSettings,
) -> Value {
    let mut args = vec!["capture".to_owned()];
    args.push(format!("--to-port={OUTBOUND_CAPTURE_PORT}"));
    args.push(format!("--except-user={}", options.uid.0.unwrap_or(DEFAULT_PROXY_UID)));
    args.push(format!("--test-port={CAPTURE_TEST_PORT}"));
    args.push(format!("--peer-port={SIDECAR_INBOUND_PORT}"));
    if options.meshed {
        args.extend(["--all-outbound", "--api-server=$(KUBERNETES_SERVICE_HOST)"].map(str::to_owned));
    } else {
        args.extend(ranges.iter().map(|range| format!("--range={range}")));
    }
    args.extend(options.excluded_ranges.iter().map(|range| format!("--exclude-range={range}")));
    args.extend(options.excluded_ports.iter().map(|port| format!("--exclude-port={port}")));
    args.extend(inbound.into_iter().flat_map(InboundCapturePlan::rules_args));
    args.extend(options.egress.iter().flat_map(EgressCapturePlan::rules_args));
    let mut container = container(CAPTURE_CONTAINER, &args, options, settings);
    if let Some(env) = options.egress.as_ref().and_then(EgressCapturePlan::rules_env) {
        container["env"] = env;
    }
    // Run as root, because container runtimes grant added capabilities only to root. NET_ADMIN applies only to the pod's
    // network namespace.
    container["securityContext"] = json!({
        "runAsUser": 0,
        "runAsGroup": 0,
        "runAsNonRoot": false,
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": {"drop": ["ALL"], "add": ["NET_ADMIN"]},
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    container
}

fn proxy(options: &InjectOptions, capture: CapturePlan<'_>, settings: &SidecarSettings) -> Value {
    let mut args = proxy_args("sidecar", &settings.agent, options.state);
    let mut mounts = volume_mounts(options.state);
    args.push(format!("--inbound=[::]:{SIDECAR_INBOUND_PORT}"));
    args.push(format!("--admin=[::]:{SIDECAR_ADMIN_PORT}"));
    if options.meshed {
        args.push(MESH_FLAG.to_owned());
    }
    if let CapturePlan::Redirect(_, inbound) = capture {
        args.push(format!("--capture=[::]:{OUTBOUND_CAPTURE_PORT}"));
        // The sidecar tests traffic capture by connecting to the `kubernetes` Service. Every container has that Service's
        // address in environment variables, and the kubelet expands them in arguments.
        args.push(format!(
            "--test-capture={CAPTURE_TEST_PORT}=[$(KUBERNETES_SERVICE_HOST)]:$(KUBERNETES_SERVICE_PORT)"
        ));
        args.extend(inbound.into_iter().flat_map(InboundCapturePlan::proxy_args));
        args.extend(options.egress.is_some().then(|| CAPTURE_DNS_FLAG.to_owned()));
    }
    args.extend(options.outbound.iter().map(|outbound| format!("--outbound={outbound}")));
    args.extend(proxy_flags(&options.identity_header_ports, &options.proxy_limits));
    args.extend(options.log_filter.map(|filter| format!("--log={filter}")));
    if let Some(volume) = &options.workload_api_volume {
        args.push(format!("--workload-api={WORKLOAD_API_MOUNT}/socket"));
        mounts.push(json!({"name": volume, "mountPath": WORKLOAD_API_MOUNT}));
    }
    let mut container = with_proxy_fields(container(PROXY_CONTAINER, &args, options, settings));
    container["restartPolicy"] = json!("Always");
    container["ports"] = json!([
        {"name": "sealane", "containerPort": SIDECAR_INBOUND_PORT, "protocol": "TCP"},
        {"name": "sealane-admin", "containerPort": SIDECAR_ADMIN_PORT, "protocol": "TCP"},
    ]);
    container["volumeMounts"] = json!(mounts);
    if let Some(uid) = options.uid.0 {
        container["securityContext"]["runAsUser"] = json!(uid);
        container["securityContext"]["runAsGroup"] = json!(uid);
    }
    container
}

/// The arguments with which a proxy in a pod finds its agent, its identity and its state.
pub(super) fn proxy_args(role: &str, agent: &str, state: StateStorage) -> Vec<String> {
    let mut args = vec![
        "proxy".to_owned(),
        format!("--role={role}"),
        "--pod=$(POD_NAMESPACE)/$(POD_NAME)".to_owned(),
        format!("--agent={agent}"),
        format!("--service-account-token-file={IDENTITY_MOUNT}/token"),
        format!("--agent-root-file={IDENTITY_MOUNT}/{}", roots_config_map::ROOTS_KEY),
    ];
    // Use a subdirectory of the state volume, so that the proxy can make it unreadable for other users.
    args.extend((state == StateStorage::Volume).then(|| format!("--dir={STATE_MOUNT}/proxy")));
    args
}

/// The mounts of [`volumes`].
pub(super) fn volume_mounts(state: StateStorage) -> Vec<Value> {
    let identity = json!({"name": IDENTITY_VOLUME, "mountPath": IDENTITY_MOUNT, "readOnly": true});
    let state =
        (state == StateStorage::Volume).then(|| json!({"name": STATE_VOLUME, "mountPath": STATE_MOUNT}));
    [identity].into_iter().chain(state).collect()
}

/// The `httpGet` of a probe on the proxy's admin port.
pub(super) fn admin_get(path: &str) -> Value {
    json!({"path": path, "port": SIDECAR_ADMIN_PORT})
}

/// Adds the environment, the probes and the security context that every proxy container has.
pub(super) fn with_proxy_fields(mut container: Value) -> Value {
    let own =
        |name: &str, field: &str| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": field}}});
    let mut env = vec![own("POD_NAME", "metadata.name"), own("POD_NAMESPACE", "metadata.namespace")];
    // A proxy gets its agent's mode. Older images ignore an unknown variable, but would reject an unknown flag.
    env.extend(
        PostQuantumMode::current().env_var().map(|(name, value)| json!({"name": name, "value": value})),
    );
    let more = json!({
        "env": env,
        // The startup probe delays the application until the sidecar can serve its connections.
        "startupProbe": {"httpGet": admin_get("/readyz"), "periodSeconds": 1, "failureThreshold": SIDECAR_STARTUP_TIMEOUT_S},
        "livenessProbe": {"httpGet": admin_get("/livez"), "periodSeconds": 10, "timeoutSeconds": 5, "failureThreshold": 6},
        "securityContext": {
            "runAsNonRoot": true,
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    });
    if let (Some(container), Value::Object(more)) = (container.as_object_mut(), more) {
        container.extend(more);
    }
    container
}

/// The volume with the token and the agent's roots, and the state volume. The state is in memory, so no key reaches the
/// node's disk, and it ends with the pod.
pub(super) fn volumes(state: StateStorage, audience: &str) -> Vec<Value> {
    let token = json!({"path": "token", "audience": audience, "expirationSeconds": TOKEN_TTL_S});
    let file = json!({"key": roots_config_map::ROOTS_KEY, "path": roots_config_map::ROOTS_KEY});
    let roots = json!({"name": roots_config_map::ROOTS_CONFIG_MAP, "items": [file]});
    let projected = json!({"sources": [{"serviceAccountToken": token}, {"configMap": roots}]});
    let empty_dir = json!({"medium": "Memory", "sizeLimit": STATE_VOLUME_SIZE_LIMIT});
    let state = (state == StateStorage::Volume).then(|| json!({"name": STATE_VOLUME, "emptyDir": empty_dir}));
    [json!({"name": IDENTITY_VOLUME, "projected": projected})].into_iter().chain(state).collect()
}

#[cfg(test)]
mod tests;
