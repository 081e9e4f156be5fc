//! Parses the `token` of a rule or an exception. The CRD has the same limits.

use super::KeySource;
use super::fields::{Fields, ValueError, text_up_to};
use crate::index::FieldError;
use sealane_core::name::Namespace;
use sealane_jwt::KeySet;
use sealane_route::access::TokenRule;
use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::num::NonZeroU16;

/// The longest issuer or `jwksUri`.
const MAX_URL_BYTES: usize = 2048;
/// The longest audience, claim name or claim value.
const MAX_CLAIM_BYTES: usize = 512;
const MAX_CLAIMS: usize = 16;
const MAX_CA_BUNDLE_BYTES: usize = 64 * 1024;

/// Parses a token of a policy in `namespace`.
pub(super) fn parse_token(
    token: &Fields<'_>,
    namespace: &Namespace,
) -> Result<(TokenRule, KeySource), FieldError> {
    token.allow_only(&[&["issuer", "audiences", "claims", "jwksUri", "jwks", "caBundle"]])?;
    let issuer = token.scalar("issuer", text_up_to(MAX_URL_BYTES))?;
    let issuer = issuer.ok_or_else(|| token.missing("issuer", "write the exact value of the claim iss"))?;
    let audiences = token.list("audiences", text_up_to(MAX_CLAIM_BYTES))?;
    if audiences.is_empty() {
        return Err(token.missing("audiences", "list the accepted values of the claim aud"));
    }
    let claims = token.object("claims")?.as_ref().map(claims).transpose()?.unwrap_or_default();
    let source = key_source(token, &issuer)?;
    Ok((TokenRule { issuer, audiences, claims, key_set: source.key_set_id(namespace) }, source))
}

fn claims(claims: &Fields<'_>) -> Result<BTreeMap<String, Vec<String>>, FieldError> {
    let count = claims.names().len();
    if !(1..=MAX_CLAIMS).contains(&count) {
        return Err(
            claims.error(format!("has {count} claims; it must have 1 to {MAX_CLAIMS}, or be omitted"))
        );
    }
    let text = text_up_to(MAX_CLAIM_BYTES);
    let claim = |name: &str| {
        let checked =
            text(name.to_owned()).map_err(|error| claims.error(format!("a claim's name {error}")))?;
        Ok((checked, claims.list(name, &text)?))
    };
    claims.names().map(claim).collect()
}

fn key_source(token: &Fields<'_>, issuer: &str) -> Result<KeySource, FieldError> {
    if let Some(keys) = token.scalar("jwks", |json: &str| KeySet::parse(json.as_bytes()))? {
        token
            .forbid(&["jwksUri", "caBundle"], "is beside jwks, which needs no server; remove one of them")?;
        return Ok(KeySource::Inline { jwks: keys.to_json() });
    }
    let ca_bundle = ca_bundle(token)?;
    match token.scalar("jwksUri", text_up_to(MAX_URL_BYTES))? {
        Some(uri) if is_https_url(&uri) => Ok(KeySource::Uri { uri, ca_bundle }),
        Some(_) => Err(token.error_in("jwksUri", ValueError::Expected("an https URL without a user or a fragment"))),
        None if is_https_url(issuer) && !issuer.contains('?') => {
            Ok(KeySource::Discovery { issuer: issuer.to_owned(), ca_bundle })
        }
        None => Err(token.error_in(
            "issuer",
            "must be an https URL without a query for OIDC discovery; for another issuer, set jwksUri or jwks",
        )),
    }
}

fn ca_bundle(token: &Fields<'_>) -> Result<Option<String>, FieldError> {
    let Some(pem) = token.scalar("caBundle", text_up_to(MAX_CA_BUNDLE_BYTES))? else { return Ok(None) };
    if let Err(error) = sealane_trust::pem::certificates(pem.as_bytes()) {
        return Err(token.error_in(
            "caBundle",
            format!("{error}; write the certificates as PEM, not as base64 or a file name"),
        ));
    }
    // PEM parsers skip other text, such as `claims` that were indented into the block.
    if !pem.trim_end().ends_with("-----END CERTIFICATE-----") {
        return Err(token.error_in("caBundle", "has text after its last certificate; check the indentation"));
    }
    Ok(Some(pem))
}

fn is_https_url(text: &str) -> bool {
    let Some(rest) = text.strip_prefix("https://") else { return false };
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    let with_port = authority.rsplit_once(':').filter(|(_, port)| port.parse::<NonZeroU16>().is_ok());
    let host = with_port.map_or(authority, |(host, _)| host);
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        }
    };
    is_host && rest.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#')
}
