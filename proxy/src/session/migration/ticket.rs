//! What a running stream is known by to its called proxy, so that it can go on by a connection of its own.

use http::{HeaderMap, HeaderValue};
use sealane_core::name::EndpointId;
use std::fmt;

/// The header of an answer that took a stream.
const CONTINUE: &str = "sealane-continue";
/// The digits of a token.
const DIGITS: usize = 32;

/// The endpoint that a stream leads to, and a number that only its caller knows.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Ticket {
    /// Who is to be asked for.
    pub(crate) endpoint: EndpointId,
    /// The number.
    pub(crate) token: u128,
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ticket").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl Ticket {
    /// Writes it into an answer.
    pub(super) fn write(&self, headers: &mut HeaderMap) {
        let text = format!("{}.{:032x}", self.endpoint, self.token);
        // An endpoint's id has only letters and digits.
        if let Ok(mut value) = HeaderValue::try_from(text) {
            // Each is used once: it must not take the room of others in the table of headers.
            value.set_sensitive(true);
            headers.insert(CONTINUE, value);
        }
    }

    /// What an answer says; `None` where the stream can only stay.
    pub(crate) fn read(headers: &HeaderMap) -> Option<Self> {
        let (endpoint, token) = headers.get(CONTINUE)?.to_str().ok()?.split_once('.')?;
        let is_token = token.len() == DIGITS && token.bytes().all(|digit| digit.is_ascii_hexdigit());
        let token = u128::from_str_radix(token, 16).ok().filter(|_| is_token)?;
        Some(Ticket { endpoint: EndpointId::parse(endpoint).ok()?, token })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(text: &str) -> Option<Ticket> {
        Ticket::read(&HeaderMap::from_iter([(
            CONTINUE.parse().unwrap(),
            HeaderValue::from_str(text).unwrap(),
        )]))
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(token: u128) {
            let ticket = Ticket { endpoint: EndpointId::parse("e-aaaaaaaaaaaaa").unwrap(), token };
            let mut headers = HeaderMap::new();
            ticket.write(&mut headers);
            prop_assert_eq!(Ticket::read(&headers), Some(ticket));
        }
    }

    #[test]
    fn nothing_else_is_read() {
        let token = "0123456789abcdef0123456789abcdef";
        assert!(read(&format!("e-aaaaaaaaaaaaa.{token}")).is_some());
        assert_eq!(Ticket::read(&HeaderMap::new()), None);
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
        let ticket = Ticket { endpoint: EndpointId::parse("e-aaaaaaaaaaaaa").unwrap(), token: 7 };
        assert_eq!(format!("{ticket:?}"), "Ticket { endpoint: \"e-aaaaaaaaaaaaa\", .. }");
    }
}
