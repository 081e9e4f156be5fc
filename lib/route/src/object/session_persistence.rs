//! Parses a rule's `sessionPersistence` (GEP-1619) into the affinity of a TrafficPolicy.

use super::ObjectKey;
use crate::duration::RouteDuration;
use crate::policy::{Affinity, SessionCookie};
use crate::validation::{SpecError, ensure, ensure_token};
use serde::Deserialize;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawSessionPersistence {
    r#type: SessionType,
    session_name: Option<String>,
    absolute_timeout: Option<RouteDuration>,
    #[serde(rename = "idleTimeout")]
    _idle_timeout: Option<RouteDuration>,
    /// Newer versions of the standard call it `cookie`.
    #[serde(alias = "cookie")]
    cookie_config: RawCookie,
    header: RawHeader,
}

#[derive(Default, PartialEq, Deserialize)]
enum SessionType {
    #[default]
    Cookie,
    Header,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RawCookie {
    name: Option<String>,
    path: Option<String>,
    lifetime_type: CookieLifetime,
}

#[derive(Default, PartialEq, Deserialize)]
enum CookieLifetime {
    #[default]
    Session,
    Permanent,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RawHeader {
    name: Option<String>,
}

impl RawSessionPersistence {
    /// The proxy keeps no sessions, so only a `Permanent` cookie expires.
    pub(super) fn parse(self, rule: &str, route: &ObjectKey) -> Result<Affinity, SpecError> {
        let field = |name: &str| format!("{rule}.sessionPersistence.{name}");
        let RawCookie { name, path, lifetime_type } = self.cookie_config;
        let name = self.session_name.or(name).or(self.header.name);
        let name = name.unwrap_or_else(|| format!("sealane-{}", route.name));
        ensure_token(&name, &field("sessionName"))?;
        if self.r#type == SessionType::Header {
            return Ok(Affinity { header: Some(name.to_ascii_lowercase()), ..Affinity::default() });
        }
        ensure(path.as_deref().is_none_or(SessionCookie::is_path), &field("cookie.path"), "must be a path")?;
        let is_permanent = lifetime_type == CookieLifetime::Permanent;
        let max_age = self.absolute_timeout.and_then(|timeout| timeout.non_zero()).filter(|_| is_permanent);
        ensure(
            max_age.is_some() == is_permanent,
            &field("absoluteTimeout"),
            "is required for a Permanent cookie",
        )?;
        let cookie = SessionCookie {
            max_age_seconds: max_age.map(|age| u32::try_from(age.as_secs().max(1)).unwrap_or(u32::MAX)),
            secure: SessionCookie::needs_secure(&name),
            name,
            path,
            ..SessionCookie::default()
        };
        Ok(Affinity { session_cookie: Some(cookie), ..Affinity::default() })
    }
}
