//! How a pod treats callers that do not use mTLS.

use sealane_proto::agent::v1 as wire;

/// How a pod treats plaintext callers, which reach the application's ports without a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum MtlsMode {
    /// Allow plaintext callers.
    #[default]
    Permissive,
    /// Allow and report plaintext callers.
    Audit,
    /// Reject plaintext callers.
    Strict,
}

impl MtlsMode {
    /// Converts from the wire value. An unknown value means `Strict`.
    pub(crate) fn from_wire(number: i32) -> Self {
        match wire::Mtls::try_from(number) {
            Ok(wire::Mtls::Unspecified | wire::Mtls::Permissive) => MtlsMode::Permissive,
            Ok(wire::Mtls::Audit) => MtlsMode::Audit,
            Ok(wire::Mtls::Strict) | Err(_) => MtlsMode::Strict,
        }
    }

    /// Converts the mTLS mode to its protobuf enum number.
    pub(crate) fn wire_value(self) -> i32 {
        let mode_on_wire = match self {
            MtlsMode::Permissive => wire::Mtls::Permissive,
            MtlsMode::Audit => wire::Mtls::Audit,
            MtlsMode::Strict => wire::Mtls::Strict,
        };
        mode_on_wire.into()
    }
}
