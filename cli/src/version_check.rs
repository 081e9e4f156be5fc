//! Refuses the settings of a joining cluster that the servers would ignore.
//!
//! Servers before 0.5 drop unknown fields of a request and report success, so the cluster would get every identity, or calls
//! at once. The federation's command version shows that all servers know the fields, and it never goes down.

use sealane_client::exit::CommandFailure;
use sealane_core::command::{DRAINS_VERSION, IDENTITY_GRANT_VERSION};
use sealane_core::state::NamespaceGrant;

/// A setting that needs a newer command version than a plain admission or token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewerSetting {
    IdentityGrant,
    Drained,
}

impl NewerSetting {
    /// The setting in use that needs the newest version. `None` if all servers do what the request says.
    pub(crate) fn of(identities: &[String], drained: bool) -> Option<Self> {
        let is_limited = !identities.is_empty() && identities != NamespaceGrant::all().namespaces;
        let settings = [drained.then_some(Self::Drained), is_limited.then_some(Self::IdentityGrant)];
        settings.into_iter().flatten().max_by_key(|setting| setting.version())
    }

    const fn version(self) -> u32 {
        match self {
            Self::IdentityGrant => IDENTITY_GRANT_VERSION,
            Self::Drained => DRAINS_VERSION,
        }
    }

    /// Fails if the federation's command version is too old for this setting.
    pub(crate) fn check(self, version: u32) -> Result<(), CommandFailure> {
        let needed = self.version();
        if version >= needed {
            return Ok(());
        }
        let setting = match self {
            Self::IdentityGrant => "the grant `identities`",
            Self::Drained => "the setting `drained`",
        };
        Err(CommandFailure::Refused(format!(
            "nothing was changed, because {setting} needs command version {needed}, but the federation is at version \
             {version}: upgrade every server, then run `sealane server raise-version`"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_setting_that_old_servers_would_ignore_needs_the_new_version() {
        let of = |pattern: &str, drained| NewerSetting::of(&[pattern.to_owned()], drained);
        assert_eq!([NewerSetting::of(&[], false), of("*", false)], [None, None]);
        assert_eq!(of("shop", false), Some(NewerSetting::IdentityGrant));
        assert_eq!(of("*", true), Some(NewerSetting::Drained));
        for setting in [NewerSetting::IdentityGrant, NewerSetting::Drained] {
            let refusal = setting.check(10).unwrap_err().to_string();
            assert!(refusal.ends_with("then run `sealane server raise-version`"), "{refusal}");
            assert!(setting.check(0).is_err() && setting.check(11).is_ok());
        }
    }
}
