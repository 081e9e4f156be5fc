//! Plans inbound capture for pods whose policy restricts plaintext callers. Pure.
//!
//! The kubelet is a plaintext caller too, and other callers share its address. So its probes are rewritten to a sidecar
//! port, and the sidecar runs them against the application. Other kubelet requests cannot be rewritten; such a pod gets no
//! inbound capture.

use super::{ADMIN, CAPTURE_INBOUND, INBOUND, PROBES};
use http::{HeaderName, HeaderValue, Uri};
use sealane_agent_model::index::OPEN_PORTS;
use serde_json::{Value, json};
use std::num::NonZeroU16;

/// A container's probes, by their names in its manifest and in the sidecar's arguments.
const KINDS: [(&str, &str); 3] =
    [("livenessProbe", "liveness"), ("readinessProbe", "readiness"), ("startupProbe", "startup")];
/// The probe handlers that use the network. `exec` runs inside the container.
const WAYS: [&str; 3] = ["httpGet", "tcpSocket", "grpc"];
/// The container lifecycle hooks.
const HOOKS: [&str; 2] = ["postStart", "preStop"];
/// The flags of the injected containers for inbound capture.
const TO_PORT: &str = "--inbound-to-port=";
const LEFT_OUT: &str = "--exclude-inbound-port=";
const CAPTURE: &str = "--capture-inbound=";
const PROBE: &str = "--app-probe=";
/// Size limit of a serialized probe. The kernel allows 128 KiB per argument; real probes have a few hundred bytes.
const LONGEST: usize = 16 * 1024;

/// A probe that is rewritten to go through the sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Moved {
    /// Its JSON pointer in the pod.
    path: String,
    /// The rewritten probe.
    probe: Value,
    /// The sidecar argument that describes the original probe.
    argument: String,
}

/// The changes needed to capture a pod's inbound connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Inbound {
    open: Vec<NonZeroU16>,
    moved: Vec<Moved>,
}

impl Inbound {
    /// Plans capture for a pod. The ports in `open` are excluded.
    ///
    /// # Errors
    /// Fails with the reason if capture would break the pod.
    pub(super) fn of(pod: &Value, open: &[NonZeroU16]) -> Result<Self, String> {
        let mut moved = Vec::new();
        for list in ["initContainers", "containers"] {
            for (at, container) in pod["spec"][list].as_array().into_iter().flatten().enumerate() {
                has_room(container)?;
                let name = container["name"].as_str().unwrap_or_default();
                for hook in HOOKS {
                    let sent = asked(&container["lifecycle"][hook], container, open);
                    if !matches!(sent, Ok(None)) {
                        return Err(format!(
                            "the kubelet calls the hook {hook} of the container {name} over the network: \
                             list its port in {OPEN_PORTS}, or make it an exec hook"
                        ));
                    }
                }
                for (field, kind) in KINDS {
                    let (probe, name) = (&container[field], format!("{name}/{kind}"));
                    let found =
                        asked(probe, container, open).map_err(|why| format!("the probe {name} {why}"))?;
                    let Some((way, asked)) = found else { continue };
                    let argument = argument(&name, probe, way, asked)
                        .map_err(|why| format!("the probe {name} {why}"))?;
                    let path = format!("/spec/{list}/{at}/{field}");
                    moved.push(Moved { path, probe: led(probe, &name), argument });
                }
            }
        }
        Ok(Inbound { open: open.to_vec(), moved })
    }

    /// The JSON patch operations for the pod's own containers.
    pub(super) fn changes(&self) -> impl Iterator<Item = Value> {
        self.moved.iter().map(|moved| json!({"op": "add", "path": moved.path, "value": moved.probe}))
    }

    /// The arguments for the rules container. The sidecar's own ports are excluded from capture.
    pub(super) fn of_rules(&self) -> impl Iterator<Item = String> {
        let ports = [INBOUND, ADMIN, PROBES].into_iter().chain(self.open.iter().map(|port| port.get()));
        let excluded = ports.map(|port| format!("{LEFT_OUT}{port}"));
        [format!("{TO_PORT}{CAPTURE_INBOUND}")].into_iter().chain(excluded)
    }

    /// The arguments for the sidecar.
    pub(super) fn of_proxy(&self) -> impl Iterator<Item = String> {
        let listeners = [format!("{CAPTURE}[::]:{CAPTURE_INBOUND}"), format!("--probe-port={PROBES}")];
        listeners.into_iter().chain(self.moved.iter().map(|moved| moved.argument.clone()))
    }

    /// Whether a rewritten probe belongs to an init container before `index`.
    pub(super) fn has_before(&self, place: usize) -> bool {
        let mut starts = (0..place).map(|at| format!("/spec/initContainers/{at}/"));
        starts.any(|start| self.moved.iter().any(|moved| moved.path.starts_with(&start)))
    }

    /// Merges these probes into a sidecar's existing arguments. A changed probe replaces its old argument.
    pub(super) fn added_to(&self, args: &[String]) -> Vec<String> {
        let is_new = |arg: &String| {
            probe_of(arg).is_some_and(|name| self.moved.iter().any(|m| probe_of(&m.argument) == Some(name)))
        };
        let former = args.iter().filter(|arg| !is_new(arg)).cloned();
        former.chain(self.moved.iter().map(|moved| moved.argument.clone())).collect()
    }
}

/// The container name and probe kind that a sidecar argument refers to.
fn probe_of(argument: &str) -> Option<&str> {
    argument.strip_prefix(PROBE)?.split_once('=').map(|(name, _)| name)
}

/// The JSON patch that restores the probes that were redirected to this sidecar container.
pub(super) fn restore_probes(pod: &Value, proxy: &Value) -> Vec<Value> {
    let original = |name: &str| {
        let prefix = format!("{PROBE}{name}=");
        let written = proxy["args"].as_array()?.iter().find_map(|arg| arg.as_str()?.strip_prefix(&prefix))?;
        let probe: Value = serde_json::from_str(&written.replace("$$", "$")).ok()?;
        WAYS.into_iter().find_map(|way| Some((way, probe.get(way)?.clone())))
    };
    let mut changes = Vec::new();
    for list in ["initContainers", "containers"] {
        for (at, container) in pod["spec"][list].as_array().into_iter().flatten().enumerate() {
            for (field, kind) in
                KINDS.into_iter().filter(|(field, _)| container[*field]["httpGet"]["port"] == PROBES)
            {
                let name = format!("{}/{kind}", container["name"].as_str().unwrap_or_default());
                let Some((way, handler)) = original(&name) else { continue };
                let path = format!("/spec/{list}/{at}/{field}");
                changes.push(json!({"op": "remove", "path": format!("{path}/httpGet")}));
                changes.push(json!({"op": "add", "path": format!("{path}/{way}"), "value": handler}));
            }
        }
    }
    changes
}

/// The excluded ports in the rules container's arguments; `None` if inbound capture is off.
pub(super) fn left_out(args: &[String]) -> Option<Vec<NonZeroU16>> {
    let ports = args.iter().filter_map(|arg| arg.strip_prefix(LEFT_OUT)?.parse::<NonZeroU16>().ok());
    args.iter().any(|arg| arg.starts_with(TO_PORT)).then(|| ports.collect())
}

/// Removes the inbound capture flags from an injected container's arguments. The sidecar keeps serving its probes.
pub(super) fn opened(args: &[String]) -> Vec<String> {
    let is_of_capture =
        |arg: &String| [TO_PORT, LEFT_OUT, CAPTURE].into_iter().any(|start| arg.starts_with(start));
    args.iter().filter(|arg| !is_of_capture(arg)).cloned().collect()
}

/// Rejects a container that uses a port which the sidecar needs for inbound capture.
fn has_room(container: &Value) -> Result<(), String> {
    let mut ports = container["ports"].as_array().into_iter().flatten();
    match ports.find(|port| [CAPTURE_INBOUND, PROBES].iter().any(|own| port["containerPort"] == *own)) {
        Some(port) => Err(format!(
            "port {}, which the sidecar needs for that, is already in use",
            port["containerPort"]
        )),
        None => Ok(()),
    }
}

/// The probe's network handler with a numeric port; `None` if it does not target a captured port.
fn asked(
    probe: &Value,
    container: &Value,
    open: &[NonZeroU16],
) -> Result<Option<(&'static str, Value)>, String> {
    let Some(way) = WAYS.into_iter().find(|way| probe[*way].is_object()) else { return Ok(None) };
    let mut asked = probe[way].clone();
    let port = number(&asked["port"], container)
        .ok_or_else(|| format!("uses the port {}, which its container does not declare", asked["port"]))?;
    if open.contains(&port) {
        return Ok(None);
    }
    if asked["host"].as_str().is_some_and(|host| !host.is_empty()) {
        return Err(format!("names a host: leave it out, or name its port in {OPEN_PORTS}"));
    }
    if let Some(asked) = asked.as_object_mut() {
        asked.remove("host");
        asked.insert("port".to_owned(), json!(port));
    }
    Ok(Some((way, asked)))
}

/// Resolves a port number, or a port name that the container declares.
fn number(port: &Value, container: &Value) -> Option<NonZeroU16> {
    let by_name = || {
        let name = port.as_str()?;
        let named = container["ports"].as_array()?.iter().find(|one| one["name"] == name);
        named.map_or_else(|| name.parse().ok(), |one| one["containerPort"].as_u64())
    };
    NonZeroU16::new(u16::try_from(port.as_u64().or_else(by_name)?).ok()?)
}

/// The sidecar's argument for a probe. It is validated here, because an invalid one keeps the sidecar from starting.
fn argument(name: &str, probe: &Value, way: &str, asked: Value) -> Result<String, &'static str> {
    if way == "httpGet" && !is_sendable(&asked) {
        return Err("has a path or a header that HTTP does not allow");
    }
    let mut written = json!({ way: asked });
    if !probe["timeoutSeconds"].is_null() {
        written["timeoutSeconds"] = probe["timeoutSeconds"].clone();
    }
    // Escape `$`: the kubelet expands variables in arguments.
    let written = written.to_string().replace('$', "$$");
    if written.len() > LONGEST {
        return Err("is longer than 16 KiB");
    }
    Ok(format!("{PROBE}{name}={written}"))
}

fn is_sendable(get: &Value) -> bool {
    let path = get["path"].as_str().unwrap_or_default();
    let slash = if path.starts_with('/') { "" } else { "/" };
    let mut headers = get["httpHeaders"].as_array().into_iter().flatten();
    format!("{slash}{path}").parse::<Uri>().is_ok()
        && headers.all(|header| {
            HeaderName::try_from(header["name"].as_str().unwrap_or_default()).is_ok()
                && HeaderValue::try_from(header["value"].as_str().unwrap_or_default()).is_ok()
        })
}

/// The probe, rewritten to call the sidecar with the same timing.
fn led(probe: &Value, name: &str) -> Value {
    let mut probe = probe.clone();
    if let Some(probe) = probe.as_object_mut() {
        probe.retain(|field, _| !WAYS.contains(&field.as_str()));
        probe.insert("httpGet".to_owned(), json!({"path": format!("/app-health/{name}"), "port": PROBES}));
    }
    probe
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(number: u16) -> NonZeroU16 {
        NonZeroU16::new(number).unwrap()
    }

    #[test]
    fn the_sidecar_answers_the_probes_that_come_over_the_network() {
        let pod = json!({"spec": {"initContainers": [{"name": "first"}], "containers": [{"name": "log"}, {
            "name": "cart",
            "ports": [{"name": "http", "containerPort": 8080}, {"name": "grpc", "containerPort": 8081}],
            "livenessProbe": {"httpGet": {"path": "/$(A)", "port": "http"}, "periodSeconds": 3, "timeoutSeconds": 2},
            "readinessProbe": {"grpc": {"port": 8081, "service": ""}},
            "startupProbe": {"exec": {"command": ["true"]}},
        }]}});
        let inbound = Inbound::of(&pod, &[port(9090)]).unwrap();
        let get = |kind: &str| json!({"path": format!("/app-health/cart/{kind}"), "port": 15021});
        let expected = [
            json!({"op": "add", "path": "/spec/containers/1/livenessProbe",
                "value": {"httpGet": get("liveness"), "periodSeconds": 3, "timeoutSeconds": 2}}),
            json!({"op": "add", "path": "/spec/containers/1/readinessProbe", "value": {"httpGet": get("readiness")}}),
        ];
        assert_eq!(inbound.changes().collect::<Vec<_>>(), expected);
        let expected = [
            "--capture-inbound=[::]:15006",
            "--probe-port=15021",
            r#"--app-probe=cart/liveness={"httpGet":{"path":"/$$(A)","port":8080},"timeoutSeconds":2}"#,
            r#"--app-probe=cart/readiness={"grpc":{"port":8081,"service":""}}"#,
        ];
        assert_eq!(inbound.of_proxy().collect::<Vec<_>>(), expected);
        let excluded = [15008, 15020, 15021, 9090].map(|port| format!("--exclude-inbound-port={port}"));
        let expected = [&["--inbound-to-port=15006".to_owned()][..], &excluded].concat();
        assert_eq!(inbound.of_rules().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_pod_that_the_kubelet_has_to_reach_itself_says_what_for_and_the_way_out() {
        let table = [
            (
                json!({"livenessProbe": {"httpGet": {"port": 80, "host": "a.test"}}}),
                "a/liveness names a host: leave it out",
            ),
            (json!({"startupProbe": {"tcpSocket": {"port": "web"}}}), "a/startup uses the port \"web\""),
            (json!({"readinessProbe": {"httpGet": {"port": 80, "path": "/a b"}}}), "a/readiness has a path"),
            (
                json!({"lifecycle": {"preStop": {"httpGet": {"port": 80}}}}),
                "the hook preStop of the container a",
            ),
            (json!({"ports": [{"containerPort": 15006}]}), "port 15006, which the sidecar needs"),
        ];
        for (mut container, why) in table {
            container["name"] = json!("a");
            let reason = Inbound::of(&json!({"spec": {"containers": [container]}}), &[]).unwrap_err();
            assert!(reason.contains(why), "{reason}");
        }
    }

    #[test]
    fn the_kubelet_goes_on_asking_at_ports_that_are_not_captured() {
        let container = json!({"name": "a", "livenessProbe": {"httpGet": {"port": 80, "host": "a.test"}},
            "lifecycle": {"preStop": {"httpGet": {"port": 80}}}});
        let inbound = Inbound::of(&json!({"spec": {"containers": [container]}}), &[port(80)]).unwrap();
        assert_eq!(inbound, Inbound { open: vec![port(80)], moved: vec![] });
    }
}
