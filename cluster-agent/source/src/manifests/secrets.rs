//! Keeps the private keys of Secrets out of error messages and backups.

use super::yaml::{parser_line, untyped};
use sealane_agent_ingress::inputs::ObjectName;
use sealane_agent_model::index::FieldError;
use serde_json::{Value, json};

/// Whether a text may have a Secret's key. It need not be valid YAML.
pub(super) fn may_hold_key(text: &str) -> bool {
    (text.contains("tls.key") && text.contains("Secret")) || text.contains("PRIVATE KEY")
}

/// Keeps only the line of a parser's error. Its field and its reason may quote the document.
pub(super) fn without_excerpt(text: &str, error: FieldError) -> FieldError {
    let line = parser_line(&error.reason).map(|line| format!(" (line {line})"));
    if line.is_none() && untyped::<Value>(text).is_ok() {
        return error;
    }
    let line = line.unwrap_or_default();
    FieldError::new(
        "",
        format!("cannot be parsed{line}; the details are left out, because they may quote a private key"),
    )
}

/// A Secret whose certificate and key are empty.
pub(super) fn empty_secret(ObjectName { namespace, name }: &ObjectName) -> String {
    let metadata = json!({"namespace": namespace, "name": name});
    format!(
        "apiVersion: v1\nkind: Secret\nmetadata: {metadata}\ntype: kubernetes.io/tls\ndata: {{tls.crt: '', tls.key: ''}}\n"
    )
}
