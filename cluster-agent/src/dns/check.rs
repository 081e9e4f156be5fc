//! The invariants for any incoming packet, checked by property tests and the fuzz target `dns_request`.

use super::{DnsTransport, DnsZone, respond};
use hickory_proto::op::{Message, ResponseCode};

/// Panics unless the response is well formed, fits the size limit and matches the question.
pub(crate) fn check(zone: Option<&DnsZone>, packet: &[u8]) {
    for (transport, limit) in [(DnsTransport::Udp, 1_232), (DnsTransport::Tcp, 65_535)] {
        let Some(reply) = respond(packet, zone, transport, 7) else {
            assert!(packet.len() < 12 || packet[2] & 0x80 != 0, "a DNS request got no response");
            continue;
        };
        assert!(reply.bytes.len() <= limit, "{} bytes of {limit}", reply.bytes.len());
        assert_eq!(reply.bytes[..2], packet[..2], "the message ID");
        assert!(reply.bytes[2] & 0x80 != 0, "the response flag is not set");
        let queries = Message::from_vec(&reply.bytes).expect("the response parses").queries;
        if reply.code == ResponseCode::NoError || reply.code == ResponseCode::NXDomain {
            assert!(zone.is_some() && queries.len() == 1, "{} questions", queries.len());
            let length: usize = queries[0].name.iter().map(|label| label.len() + 1).sum();
            assert_eq!(reply.bytes[12..12 + length], packet[12..12 + length], "the question's letters");
        }
    }
}
