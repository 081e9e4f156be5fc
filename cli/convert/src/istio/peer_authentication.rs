//! A PeerAuthentication becomes the `mtls` of an AccessPolicy.

use super::targets::scope;
use crate::field::InputObject;
use crate::output::Output;

pub(super) fn convert<'a>(output: &mut Output<'a>, object: &'a InputObject) {
    let spec = object.access_spec();
    let (scope, mode) = (scope(output.inventory, &spec), spec.get("mtls").get("mode"));
    if scope.namespace.is_none() && !scope.labels.is_empty() {
        spec.accept();
        return spec.warn(
            "is not converted: Istio ignores a PeerAuthentication with a selector in its root namespace",
        );
    }
    let is_strict = mode.accept_if(&["STRICT"]);
    let is_permissive = mode.accept_if(&["PERMISSIVE", "DISABLE"]);
    if mode.is_set() && !is_strict && !is_permissive && !mode.accept_if(&["UNSET"]) {
        mode.reject("must be STRICT, PERMISSIVE, DISABLE or UNSET");
    }
    if mode.peek() == "DISABLE" {
        mode.warn("has no counterpart: plaintext callers are allowed, and meshed ones still use mTLS");
    }
    for (port, setting) in spec.get("portLevelMtls").entries() {
        match setting.get("mode").text() {
            Some("STRICT") if !is_strict => setting.fail("one port cannot require mTLS alone: the whole pod now does"),
            Some("PERMISSIVE" | "DISABLE") if !is_permissive => setting.warn(format!(
                "has no counterpart in a policy: to allow plaintext, annotate the pods with sealane.dev/exclude-inbound-ports: \"{port}\""
            )),
            _ => {}
        }
    }
    if is_strict || is_permissive || object.has_errors() || !spec.unread().is_empty() {
        output.access.set_mtls(&spec, scope, is_strict);
    }
}
