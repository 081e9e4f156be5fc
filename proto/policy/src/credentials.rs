//! Converts the tokens and the authorizers of access rules.

use sealane_core::time::Millis;
use sealane_proto::agent::v1 as wire;
use sealane_proto::agent::v1::token_location::Place;
use sealane_proto::convert::field;
use sealane_proto::{InvalidMessage, Wire};
use sealane_route::access::{
    Authorizer, AuthorizerKind, AuthorizerProtocol, TokenLocation, TokenRule, TokenSource,
    is_authorizer_header,
};
use std::time::Duration;

pub(crate) fn encode_token(token: &TokenRule) -> wire::TokenRule {
    let TokenRule {
        issuer,
        audiences,
        accepts_any_audience,
        claims,
        key_set,
        is_optional,
        source,
        claim_headers,
        payload_header,
    } = token.clone();
    wire::TokenRule {
        issuer,
        audiences,
        claims: claims.into_iter().map(|(name, values)| (name, wire::ClaimValues { values })).collect(),
        key_set,
        is_optional,
        any_audience: accepts_any_audience,
        locations: source.locations.into_iter().map(encode_location).collect(),
        from_authorizer: source.is_from_authorizer,
        claim_headers: claim_headers.into_iter().collect(),
        payload_header,
    }
}

pub(crate) fn decode_token(message: wire::TokenRule) -> Result<TokenRule, InvalidMessage> {
    let wire::TokenRule {
        issuer,
        audiences,
        claims,
        key_set,
        is_optional,
        any_audience,
        locations,
        from_authorizer,
        claim_headers,
        payload_header,
    } = message;
    if !claim_headers.keys().chain(&payload_header).all(|name| is_authorizer_header(name)) {
        return Err(InvalidMessage::new("token", "names a header that may not be set"));
    }
    let locations = locations.into_iter().map(decode_location).collect::<Result<_, _>>()?;
    Ok(TokenRule {
        issuer,
        audiences,
        accepts_any_audience: any_audience,
        claims: claims.into_iter().map(|(name, claim)| (name, claim.values)).collect(),
        key_set,
        is_optional,
        source: TokenSource { locations, is_from_authorizer: from_authorizer },
        claim_headers: claim_headers.into_iter().collect(),
        payload_header,
    })
}

fn encode_location(location: TokenLocation) -> wire::TokenLocation {
    let (place, prefix) = match location {
        TokenLocation::Header { name, prefix } => (Place::Header(name), prefix),
        TokenLocation::Cookie(name) => (Place::Cookie(name), String::new()),
        TokenLocation::QueryParameter(name) => (Place::QueryParameter(name), String::new()),
    };
    wire::TokenLocation { place: Some(place), prefix }
}

fn decode_location(
    wire::TokenLocation { place, prefix }: wire::TokenLocation,
) -> Result<TokenLocation, InvalidMessage> {
    match place {
        Some(Place::Header(name)) => Ok(TokenLocation::Header { name, prefix }),
        Some(Place::Cookie(name)) => Ok(TokenLocation::Cookie(name)),
        Some(Place::QueryParameter(name)) => Ok(TokenLocation::QueryParameter(name)),
        None => Err(InvalidMessage::new("token.locations", "is not known to this proxy: upgrade the proxy")),
    }
}

pub(crate) fn encode_authorizer(authorizer: &Authorizer) -> wire::Authorizer {
    let protocol = match authorizer.protocol {
        AuthorizerProtocol::Grpc => wire::AuthorizerProtocol::Grpc,
        AuthorizerProtocol::Http => wire::AuthorizerProtocol::Http,
    };
    wire::Authorizer {
        service: Some(authorizer.service.to_wire()),
        is_import: authorizer.kind == AuthorizerKind::ServiceImport,
        is_in_pod: authorizer.kind == AuthorizerKind::Pod,
        path: authorizer.path.clone(),
        admit_statuses: authorizer.admit_statuses.iter().copied().map(u32::from).collect(),
        client_headers: authorizer.client_headers.clone(),
        port: authorizer.port.into(),
        protocol: protocol.into(),
        timeout_ms: u32::try_from(authorizer.timeout.as_millis()).unwrap_or(u32::MAX),
        path_prefix: authorizer.path_prefix.clone(),
        request_headers: authorizer.request_headers.clone(),
        response_headers: authorizer.response_headers.clone(),
        policy_created_ms: authorizer.policy_created.0,
    }
}

pub(crate) fn decode_authorizer(message: wire::Authorizer) -> Result<Authorizer, InvalidMessage> {
    let protocol = match message.protocol() {
        wire::AuthorizerProtocol::Grpc => AuthorizerProtocol::Grpc,
        wire::AuthorizerProtocol::Http => AuthorizerProtocol::Http,
        wire::AuthorizerProtocol::Unspecified => {
            return Err(InvalidMessage::new(
                "authorizer.protocol",
                "is not known to this proxy: upgrade the proxy",
            ));
        }
    };
    let copied = message.response_headers.iter().filter(|name| *name != Authorizer::ANY_HEADER);
    if !copied
        .chain(&message.request_headers)
        .chain(&message.client_headers)
        .all(|name| is_authorizer_header(name))
    {
        return Err(InvalidMessage::new("authorizer", "lists a header that may not be copied"));
    }
    Ok(Authorizer {
        service: field::required(message.service, "authorizer.service")?,
        kind: match (message.is_in_pod, message.is_import) {
            (true, _) => AuthorizerKind::Pod,
            (false, true) => AuthorizerKind::ServiceImport,
            (false, false) => AuthorizerKind::Service,
        },
        path: message.path,
        admit_statuses: message
            .admit_statuses
            .into_iter()
            .map(|status| u16::try_from(status).unwrap_or_default())
            .collect(),
        client_headers: message.client_headers,
        port: field::port(message.port, "authorizer.port")?,
        protocol,
        timeout: Duration::from_millis(message.timeout_ms.into()).min(Authorizer::MAX_TIMEOUT),
        path_prefix: message.path_prefix,
        request_headers: message.request_headers,
        response_headers: message.response_headers,
        policy_created: Millis(message.policy_created_ms),
    })
}
