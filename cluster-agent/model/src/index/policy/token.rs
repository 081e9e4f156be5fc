//! Checks the values of the `token` of a rule or an exception. The CRD has the same limits.

use super::KeySource;
use super::authorizer::header_name;
use sealane_core::name::Namespace;
use sealane_jwt::KeySet;
use sealane_route::access::{TokenLocation, TokenRule, TokenSource};
use sealane_route::spec::{FieldPath, List, TokenLocationSpec, TokenSpec, ValueError};
use sealane_route::validation::SpecError;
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
    path: &FieldPath,
    token: &TokenSpec,
    namespace: &Namespace,
) -> Result<(TokenRule, KeySource), SpecError> {
    let TokenSpec {
        issuer,
        audiences,
        any_audience,
        optional,
        claims,
        from,
        from_authorizer,
        claim_headers,
        payload_header,
        jwks_uri: _,
        jwks: _,
        ca_bundle: _,
        cluster_keys: _,
        allow_plaintext_jwks: _,
    } = token;
    let issuer = path.parse("issuer", issuer.as_deref(), text_up_to(MAX_URL_BYTES))?;
    let issuer = issuer.ok_or_else(|| path.missing("issuer", "write the exact value of the claim iss"))?;
    let audiences = path.parse_each("audiences", audiences, text_up_to(MAX_CLAIM_BYTES))?;
    let accepts_any_audience = *any_audience == Some(true);
    if accepts_any_audience {
        path.forbid(&[("audiences", !audiences.is_empty())], "is beside anyAudience; remove one of them")?;
    } else if audiences.is_empty() {
        return Err(path.missing(
            "audiences",
            "list the accepted values of the claim aud; for tokens without one, set anyAudience, and require a claim such as client_id",
        ));
    }
    let claims = claims.as_ref().map(|claims| parse_claims(&path.field("claims"), claims));
    let claims = claims.transpose()?.unwrap_or_default();
    let source = key_source(path, token, &issuer)?;
    let locations =
        from.iter().enumerate().map(|(at, place)| parse_location(&path.field("from").item(at), place));
    let claim_headers =
        claim_headers.as_ref().map(|headers| parse_claim_headers(&path.field("claimHeaders"), headers));
    let rule = TokenRule {
        issuer,
        audiences,
        accepts_any_audience,
        is_optional: *optional == Some(true),
        claims,
        key_set: source.key_set_id(namespace),
        source: TokenSource {
            locations: locations.collect::<Result<_, _>>()?,
            is_from_authorizer: *from_authorizer == Some(true),
        },
        claim_headers: claim_headers.transpose()?.unwrap_or_default(),
        payload_header: path.parse("payloadHeader", payload_header.as_deref(), header_name)?,
    };
    Ok((rule, source))
}

fn parse_location(path: &FieldPath, place: &TokenLocationSpec) -> Result<TokenLocation, SpecError> {
    let TokenLocationSpec { header, prefix, cookie, query_parameter } = place;
    let text =
        |field, value: &Option<String>| path.parse(field, value.as_deref(), text_up_to(MAX_CLAIM_BYTES));
    let header = path.parse("header", header.as_deref(), header_name)?;
    match (header, text("prefix", prefix)?, text("cookie", cookie)?, text("queryParameter", query_parameter)?)
    {
        (Some(name), prefix, None, None) => {
            let usual = || if name == "authorization" { "Bearer ".to_owned() } else { String::new() };
            Ok(TokenLocation::Header { prefix: prefix.unwrap_or_else(usual), name })
        }
        (None, None, Some(name), None) => Ok(TokenLocation::Cookie(name)),
        (None, None, None, Some(name)) => Ok(TokenLocation::QueryParameter(name)),
        _ => Err(path
            .error("must have exactly one of header, cookie and queryParameter; only a header has a prefix")),
    }
}

fn parse_claim_headers(
    path: &FieldPath,
    headers: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, SpecError> {
    if !(1..=MAX_CLAIMS).contains(&headers.len()) {
        return Err(path.error(ValueError::ItemCount { count: headers.len(), limit: MAX_CLAIMS }));
    }
    let entry = |(header, claim): (&String, &String)| {
        let name = header_name(header).map_err(|error| path.error(format!("each key {error}")))?;
        Ok((name, text_up_to(MAX_CLAIM_BYTES)(claim).map_err(|error| path.field(header).error(error))?))
    };
    headers.iter().map(entry).collect()
}

fn parse_claims(
    path: &FieldPath,
    claims: &BTreeMap<String, List<String>>,
) -> Result<BTreeMap<String, Vec<String>>, SpecError> {
    let count = claims.len();
    if !(1..=MAX_CLAIMS).contains(&count) {
        return Err(path.error(format!("has {count} claims; it must have 1 to {MAX_CLAIMS}, or be omitted")));
    }
    let text = text_up_to(MAX_CLAIM_BYTES);
    let claim = |(name, values): (&String, &List<String>)| {
        let checked = text(name).map_err(|error| path.error(format!("a claim's name {error}")))?;
        Ok((checked, path.parse_each(name, values, &text)?))
    };
    claims.iter().map(claim).collect()
}

fn key_source(path: &FieldPath, token: &TokenSpec, issuer: &str) -> Result<KeySource, SpecError> {
    if token.cluster_keys == Some(true) {
        let others = [("jwks", &token.jwks), ("jwksUri", &token.jwks_uri), ("caBundle", &token.ca_bundle)];
        path.forbid(
            &others.map(|(name, value)| (name, value.is_some())),
            "is beside clusterKeys; remove one of them",
        )?;
        return Ok(KeySource::Cluster);
    }
    if let Some(keys) = path.parse("jwks", token.jwks.as_deref(), |json| KeySet::parse(json.as_bytes()))? {
        let of_server = [("jwksUri", token.jwks_uri.is_some()), ("caBundle", token.ca_bundle.is_some())];
        path.forbid(&of_server, "is beside jwks, which needs no server; remove one of them")?;
        return Ok(KeySource::Inline { jwks: keys.to_json() });
    }
    let ca_bundle = ca_bundle(path, token)?;
    let may_discover =
        is_https_url(issuer) || token.allow_plaintext_jwks == Some(true) && is_service_url(issuer);
    match path.parse("jwksUri", token.jwks_uri.as_deref(), text_up_to(MAX_URL_BYTES))? {
        Some(uri) if is_https_url(&uri) => Ok(KeySource::Uri { uri, ca_bundle }),
        Some(uri) if is_service_url(&uri) => match token.allow_plaintext_jwks {
            Some(true) => Ok(KeySource::Uri { uri, ca_bundle }),
            _ => Err(path.field("jwksUri").error(
                "must be an https URL; to fetch keys from a Service of this cluster in plaintext, set allowPlaintextJwks",
            )),
        },
        Some(_) if token.allow_plaintext_jwks == Some(true) => Err(path.field("jwksUri").error(
            ValueError::Expected("an https URL, or http://NAME.NAMESPACE.svc/PATH, without a user or a fragment"),
        )),
        Some(_) => Err(path.field("jwksUri").error(ValueError::Expected("an https URL without a user or a fragment"))),
        None if may_discover && !issuer.contains('?') => {
            Ok(KeySource::Discovery { issuer: issuer.to_owned(), ca_bundle })
        }
        None => Err(path.field("issuer").error(
            "must be an https URL without a query for OIDC discovery; for another issuer, set jwksUri or jwks",
        )),
    }
}

fn ca_bundle(path: &FieldPath, token: &TokenSpec) -> Result<Option<String>, SpecError> {
    let pem = path.parse("caBundle", token.ca_bundle.as_deref(), text_up_to(MAX_CA_BUNDLE_BYTES))?;
    let (Some(pem), path) = (pem, path.field("caBundle")) else { return Ok(None) };
    if let Err(error) = sealane_trust::pem::certificates(pem.as_bytes()) {
        return Err(
            path.error(format!("{error}; write the certificates as PEM, not as base64 or a file name"))
        );
    }
    // PEM parsers skip other text, such as `claims` that were indented into the block.
    if !pem.trim_end().ends_with("-----END CERTIFICATE-----") {
        return Err(path.error("has text after its last certificate; check the indentation"));
    }
    Ok(Some(pem))
}

/// A parser for a text of 1 to `limit` bytes.
fn text_up_to(limit: usize) -> impl Fn(&str) -> Result<String, ValueError> {
    move |text| (1..=limit).contains(&text.len()).then(|| text.to_owned()).ok_or(ValueError::Length(limit))
}

/// Whether a text is an `http` URL of a host `NAME.NAMESPACE.svc`, with or without the cluster's domain.
fn is_service_url(text: &str) -> bool {
    text.strip_prefix("http://").is_some_and(|rest| {
        let host = rest.split([':', '/', '?']).next().unwrap_or_default();
        host.split('.').nth(2) == Some("svc") && is_https_url(&format!("https://{rest}"))
    })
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
