//! Parses a DNS request and encodes the response. Pure.
//!
//! Only the header, one question and EDNS are parsed. Everything else is skipped by its length, so other untrusted data is
//! never processed.

use super::answer::{self, DnsAnswer};
use super::zone::DnsZone;
use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder, BinEncodable, BinEncoder};
use sealane_core::name::ServiceKey;

/// The maximum size of a DNS request, in bytes.
pub(crate) const MAX_REQUEST_BYTES: usize = 4_096;
/// The largest UDP response, and the advertised EDNS payload size. It avoids fragmentation on all common paths.
const MAX_UDP_BYTES: u16 = 1_232;
/// The largest UDP response to a client without EDNS.
const MAX_PLAIN_UDP_BYTES: u16 = 512;
/// The size of an EDNS record without options.
const OPT_RECORD_BYTES: u16 = 11;
/// The record type of the EDNS OPT record.
const OPT_TYPE: u16 = 41;

/// The transport of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DnsTransport {
    /// DNS over UDP.
    Udp,
    /// DNS over TCP.
    Tcp,
}

/// An encoded response, with data for metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsReply {
    /// The encoded DNS response.
    pub bytes: Vec<u8>,
    /// The queried record type, if the question could be parsed.
    pub kind: Option<RecordType>,
    /// The response code.
    pub code: ResponseCode,
    /// The queried service, if it does not exist.
    pub unknown_service: Option<ServiceKey>,
}

/// The parts of a DNS request that could be parsed.
struct DnsRequest {
    header: Header,
    question: Option<Query>,
    edns: Option<RequestEdns>,
    /// Whether the whole request parsed.
    well_formed: bool,
}

/// The EDNS record of a request.
#[derive(Clone, Copy)]
struct RequestEdns {
    payload: u16,
    version: u8,
    dnssec_ok: bool,
}

/// Answers a packet. Returns `None` if it is too short to have an ID, or is itself a response. `zone` is `None` until
/// loaded; `rotation` is any number and rotates the records.
#[must_use]
pub fn respond(
    packet: &[u8],
    zone: Option<&DnsZone>,
    transport: DnsTransport,
    rotation: u32,
) -> Option<DnsReply> {
    let request = DnsRequest::read(packet)?;
    if request.header.metadata.message_type == MessageType::Response {
        return None;
    }
    let answer = request.answer(zone, rotation);
    let limit = match (transport, request.edns) {
        (DnsTransport::Tcp, _) => u16::MAX,
        (DnsTransport::Udp, Some(edns)) => edns.payload.clamp(MAX_PLAIN_UDP_BYTES, MAX_UDP_BYTES),
        (DnsTransport::Udp, None) => MAX_PLAIN_UDP_BYTES,
    };
    let (code, kind) = (answer.code, request.question.as_ref().map(Query::query_type));
    let unknown_service = request.question.as_ref().filter(|_| code == ResponseCode::NXDomain);
    let unknown_service = unknown_service.and_then(|question| answer::service_at(question.name()));
    let bytes = write(request.reply(answer), limit, transport)?;
    Some(DnsReply { bytes, kind, code, unknown_service })
}

impl DnsRequest {
    fn read(packet: &[u8]) -> Option<Self> {
        let mut decoder = BinDecoder::new(packet);
        let header = Header::read(&mut decoder).ok()?;
        let counts = header.counts;
        let question = (counts.queries == 1).then(|| Query::read(&mut decoder).ok()).flatten();
        let records =
            u32::from(counts.answers) + u32::from(counts.authorities) + u32::from(counts.additionals);
        let rest = packet.get(decoder.index()..).unwrap_or_default();
        let edns = question.as_ref().and_then(|_| edns(rest, records));
        let well_formed = edns.is_some();
        Some(DnsRequest { header, question, edns: edns.flatten(), well_formed })
    }

    fn answer(&self, zone: Option<&DnsZone>, rotation: u32) -> DnsAnswer {
        if self.header.metadata.op_code != OpCode::Query {
            return DnsAnswer::without_records(ResponseCode::NotImp);
        }
        let Some(question) = self.question.as_ref().filter(|_| self.well_formed) else {
            return DnsAnswer::without_records(ResponseCode::FormErr);
        };
        if self.edns.is_some_and(|edns| edns.version > 0) {
            return DnsAnswer::without_records(ResponseCode::BADVERS);
        }
        if question.query_class() != DNSClass::IN || !answer::is_in_zone(question.name()) {
            return DnsAnswer::without_records(ResponseCode::Refused);
        }
        match zone {
            Some(zone) => zone.answer(question.name(), question.query_type(), rotation),
            None => DnsAnswer::without_records(ResponseCode::ServFail),
        }
    }

    fn reply(&self, answer: DnsAnswer) -> Message {
        let request = &self.header.metadata;
        let mut message = Message::response(request.id, request.op_code);
        message.metadata.recursion_desired = request.recursion_desired;
        message.metadata.checking_disabled = request.checking_disabled;
        message.metadata.authoritative = answer.authoritative;
        message.metadata.response_code = answer.code;
        message.queries.extend(self.question.clone());
        message.answers = answer.answers;
        message.authorities = answer.authorities;
        message.additionals = answer.additionals;
        message.edns = self.edns.map(|request| {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_UDP_BYTES).set_dnssec_ok(request.dnssec_ok);
            edns
        });
        message
    }
}

/// Finds the EDNS record among `records` records. The outer `None` means malformed records or a duplicate EDNS record.
fn edns(mut rest: &[u8], records: u32) -> Option<Option<RequestEdns>> {
    let mut found = None;
    for _ in 0..records {
        let root = rest.first() == Some(&0);
        rest = rest.get(name_length(rest)?..)?;
        let (head, tail) = rest.split_at_checked(10)?;
        let number = |at: usize| u16::from_be_bytes([head[at], head[at + 1]]);
        if number(0) == OPT_TYPE {
            let asked = RequestEdns { payload: number(2), version: head[5], dnssec_ok: head[6] & 0x80 != 0 };
            if !root || found.replace(asked).is_some() {
                return None;
            }
        }
        rest = tail.get(usize::from(number(8))..)?;
    }
    Some(found)
}

/// The encoded length of a name. Compression pointers are not followed.
fn name_length(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        match *bytes.get(at)? {
            0 => return Some(at + 1),
            length @ 1..=63 => at += 1 + usize::from(length),
            192.. => return Some(at + 2),
            _ => return None,
        }
    }
}

/// Encodes the message within `limit`. Drops records from the end, additional ones first. Over UDP it then sets the TC flag
/// so that the client retries over TCP; TCP has no larger fallback.
fn write(mut message: Message, limit: u16, transport: DnsTransport) -> Option<Vec<u8>> {
    let (bytes, whole) = encode_within(&message, limit)?;
    if whole {
        return Some(bytes);
    }
    message.additionals.clear();
    let (bytes, whole) = encode_within(&message, limit)?;
    if whole {
        return Some(bytes);
    }
    let edns = message.edns.take();
    let room = limit - if edns.is_some() { OPT_RECORD_BYTES } else { 0 };
    let (bytes, _) = encode_within(&message, room)?;
    message.answers.truncate(usize::from(u16::from_be_bytes([bytes[6], bytes[7]])));
    message.authorities.truncate(usize::from(u16::from_be_bytes([bytes[8], bytes[9]])));
    message.edns = edns;
    message.metadata.truncation = transport == DnsTransport::Udp;
    encode_within(&message, limit).map(|(bytes, _)| bytes)
}

/// Encodes as much of the message as fits. Also returns whether all of it did.
fn encode_within(message: &Message, limit: u16) -> Option<(Vec<u8>, bool)> {
    let mut bytes = Vec::with_capacity(512);
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    if let Err(error) = message.emit(&mut encoder) {
        tracing::debug!(%error, "cannot encode a DNS answer");
        return None;
    }
    let whole = bytes.get(2)? & 0x02 == 0;
    Some((bytes, whole))
}
