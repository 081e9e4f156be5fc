//! The sidecar's argument for the identity header, and the warnings for a pod in which callers can forge that header. Pure.
//!
//! Such a pod still gets its sidecar and the argument: without them, every caller could forge the header. A pod that
//! would get no sidecar is denied.

use super::options::{InjectOptions, NamespaceMetadata, inherited_annotation};
use sealane_agent_model::index::OPEN_PORTS;
use sealane_core::labels::{IDENTITY_HEADER, IDENTITY_HEADER_PORTS};
use serde_json::Value;
use std::num::NonZeroU16;

const IDENTITY_HEADER_FLAG: &str = "--identity-header-ports=";

/// Whether the pod or its namespace asks for the header, even with an invalid list of ports.
pub(super) fn is_requested(pod: &Value, namespace: &NamespaceMetadata) -> bool {
    !inherited_annotation(pod, namespace, IDENTITY_HEADER_PORTS).trim().is_empty()
}

/// The message that denies a pod which asks for the header, but would get no sidecar for this reason.
pub(super) fn denial(reason: &str) -> String {
    format!(
        "the pod would get no proxy: {reason}. Without a proxy, any caller can forge the header {IDENTITY_HEADER}. Fix the \
         cause. If the application does not use the header, set the pod's annotation {IDENTITY_HEADER_PORTS} to \"\""
    )
}

/// The sidecar's argument; `None` without ports.
pub(super) fn proxy_arg(ports: &[NonZeroU16]) -> Option<String> {
    Some(format!("{IDENTITY_HEADER_FLAG}{}", join(ports.iter())?))
}

/// A warning if callers can reach a port with the identity header past the sidecar. `uncaptured` is the reason why inbound
/// connections are not captured, if they are not.
pub(super) fn warning(options: &InjectOptions, uncaptured: Option<&str>) -> Option<String> {
    let ports = options.identity_header_ports.iter();
    if let Some(reason) = uncaptured {
        return Some(format!("{}: {reason}", forgeable(&join(ports)?)));
    }
    let excluded = join(ports.filter(|port| options.open_ports.contains(port)))?;
    Some(format!("{}: remove it from {OPEN_PORTS}", forgeable(&excluded)))
}

/// The warning for a sidecar with these arguments that loses its inbound capture.
pub(super) fn uncaptured_warning(proxy_args: &[String]) -> Option<String> {
    proxy_args.iter().find_map(|arg| arg.strip_prefix(IDENTITY_HEADER_FLAG)).map(forgeable)
}

fn forgeable(ports: &str) -> String {
    format!("callers can bypass the sidecar and forge the header {IDENTITY_HEADER} on port {ports}")
}

/// A comma-separated list; `None` without ports.
fn join<'a>(ports: impl Iterator<Item = &'a NonZeroU16>) -> Option<String> {
    ports.map(ToString::to_string).reduce(|list, port| format!("{list},{port}"))
}
