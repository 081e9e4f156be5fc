//! The setting for post-quantum key exchange (docs/adr/0061-post-quantum-key-exchange.md).
//!
//! Invariant: a process has one mode, which it installs before it builds a TLS configuration.

use rustls::{CommonState, NamedGroup};
use std::str::FromStr;
use std::sync::OnceLock;

/// The environment variable that sets the mode.
pub const POST_QUANTUM_ENV_VAR: &str = "SEALANE_POST_QUANTUM";

static MODE: OnceLock<PostQuantumMode> = OnceLock::new();

/// Whether TLS between Sealane's components uses the hybrid key exchange X25519MLKEM768.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PostQuantumMode {
    /// Use it if the peer and the network path support it, and otherwise X25519.
    #[default]
    Prefer,
    /// Refuse components that do not use it.
    Require,
    /// Neither offer nor accept it.
    Off,
}

impl PostQuantumMode {
    /// All modes.
    pub const ALL: [Self; 3] = [Self::Prefer, Self::Require, Self::Off];

    /// The mode of this process.
    #[must_use]
    pub fn current() -> Self {
        MODE.get().copied().unwrap_or_default()
    }

    /// Makes this the mode of the process, unless it already has one.
    pub fn install(self) {
        MODE.get_or_init(|| self);
    }

    /// The mode's name on the command line.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Prefer => "prefer",
            Self::Require => "require",
            Self::Off => "off",
        }
    }

    /// The environment variable that passes this mode to another process. The default needs none.
    #[must_use]
    pub fn env_var(self) -> Option<(&'static str, &'static str)> {
        (self != Self::default()).then_some((POST_QUANTUM_ENV_VAR, self.as_str()))
    }

    /// The mode of a listener that also has clients outside Sealane, which are never refused.
    #[must_use]
    pub fn for_public_listener(self) -> Self {
        if self == Self::Require { Self::Prefer } else { self }
    }
}

/// The text is not the name of a [`PostQuantumMode`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("write prefer, require or off")]
pub struct UnknownModeError;

impl FromStr for PostQuantumMode {
    type Err = UnknownModeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL.into_iter().find(|mode| mode.as_str() == text).ok_or(UnknownModeError)
    }
}

/// The key exchange group that a connection has negotiated.
#[must_use]
pub fn key_exchange(connection: &CommonState) -> Option<NamedGroup> {
    connection.negotiated_key_exchange_group().map(|group| group.name())
}
