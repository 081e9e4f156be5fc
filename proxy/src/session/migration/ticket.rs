//! The migration ticket, which identifies a stream to its called proxy when it moves to a dedicated connection.

use http::{HeaderMap, HeaderValue};
use sealane_core::name::EndpointId;
use std::fmt;

/// The header with the migration ticket, in the response that accepts a stream.
const CONTINUE_HEADER: &str = "sealane-continue";
/// The length of a migration token in hex digits.
const TOKEN_HEX_DIGITS: usize = 32;

/// A stream's endpoint, and a secret token that only its caller knows.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct MigrationTicket {
    /// The stream's endpoint, which the caller names in the SNI of the dedicated connection that the stream migrates to.
    pub(crate) endpoint: EndpointId,
    /// The random, single-use token.
    pub(crate) token: u128,
}

impl fmt::Debug for MigrationTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MigrationTicket").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl MigrationTicket {
    /// Adds the migration ticket to response headers.
    pub(super) fn write(&self, headers: &mut HeaderMap) {
        let text = format!("{}.{:032x}", self.endpoint, self.token);
        // The conversion to a header value cannot fail, because an endpoint's id has only letters and digits.
        if let Ok(mut value) = HeaderValue::try_from(text) {
            // Each migration ticket is used once, so mark the header as sensitive to keep it out of the HPACK table.
            value.set_sensitive(true);
            headers.insert(CONTINUE_HEADER, value);
        }
    }

    /// Parses the ticket from response headers; `None` if the stream cannot migrate.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let (endpoint, token) = headers.get(CONTINUE_HEADER)?.to_str().ok()?.split_once('.')?;
        let is_token =
            token.len() == TOKEN_HEX_DIGITS && token.bytes().all(|digit| digit.is_ascii_hexdigit());
        let token = u128::from_str_radix(token, 16).ok().filter(|_| is_token)?;
        Some(MigrationTicket { endpoint: EndpointId::parse(endpoint).ok()?, token })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> Option<MigrationTicket> {
        MigrationTicket::read(&HeaderMap::from_iter([(
            CONTINUE_HEADER.parse().unwrap(),
            HeaderValue::from_str(text).unwrap(),
        )]))
    }

    proptest! {
        #[test]
        fn ticket_round_trips(token: u128) {
            let ticket = MigrationTicket { endpoint: EndpointId::parse("e-aaaaaaaaaaaaa").unwrap(), token };
            let mut headers = HeaderMap::new();
            ticket.write(&mut headers);
            prop_assert_eq!(MigrationTicket::read(&headers), Some(ticket));
        }
    }

    #[test]
    fn malformed_ticket_is_ignored() {
        let token = "0123456789abcdef0123456789abcdef";
        assert!(read(&format!("e-aaaaaaaaaaaaa.{token}")).is_some());
        assert_eq!(MigrationTicket::read(&HeaderMap::new()), None);
        for text in [
            String::new(),
            token.to_owned(),
            format!("web.{token}"),
            format!("e-aaaaaaaaaaaaa.{token}0"),
            format!("e-aaaaaaaaaaaaa.+{}", &token[1..]),
            "e-aaaaaaaaaaaaa.".to_owned(),
        ] {
            assert_eq!(read(&text), None, "{text}");
        }
    }

    #[test]
    fn no_log_shows_the_token() {
        let ticket = MigrationTicket { endpoint: EndpointId::parse("e-aaaaaaaaaaaaa").unwrap(), token: 7 };
        assert_eq!(format!("{ticket:?}"), "MigrationTicket { endpoint: \"e-aaaaaaaaaaaaa\", .. }");
    }
}
