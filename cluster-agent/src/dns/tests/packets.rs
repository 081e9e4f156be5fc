//! Packet-level tests.

use super::*;
use crate::dns::check::check;
use hickory_proto::op::{Edns, MessageType, OpCode, Query};
use hickory_proto::rr::DNSClass;
use proptest::prelude::*;

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(0xbeef, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

fn edns(payload: u16) -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(payload).set_dnssec_ok(true);
    edns
}

fn exchange(zone: Option<&DnsZone>, packet: &[u8], transport: DnsTransport) -> Option<Message> {
    respond(packet, zone, transport, 0).map(|reply| Message::from_vec(&reply.bytes).unwrap())
}

fn udp(zone: &DnsZone, message: &Message) -> Message {
    exchange(Some(zone), &message.to_vec().unwrap(), DnsTransport::Udp).unwrap()
}

#[test]
fn response_echoes_the_question_with_its_case() {
    let question = query("cArT.sHop.SVC.Clusterset.LOCAL.", RecordType::A);
    let answer = udp(&shop(), &question);
    let mut expected = question.clone();
    expected.metadata.message_type = MessageType::Response;
    expected.metadata.authoritative = true;
    assert_eq!(answer.metadata, expected.metadata);
    assert_eq!(answer.queries, expected.queries);
    let name = &question.queries[0].name;
    assert!(answer.queries[0].name.eq_case(name) && answer.answers[0].name.eq_case(name));
    assert_eq!((answer.answers.len(), answer.edns), (1, None));
}

#[test]
fn no_negative_answer_before_view_is_loaded() {
    let ask = |name: &str| {
        let packet = query(name, RecordType::A).to_vec().unwrap();
        exchange(None, &packet, DnsTransport::Udp).unwrap().metadata.response_code
    };
    assert_eq!(ask("cart.shop.svc.clusterset.local."), ResponseCode::ServFail);
    assert_eq!(ask("clusterset.local."), ResponseCode::ServFail);
    assert_eq!(ask("example.com."), ResponseCode::Refused);
}

#[test]
fn unsupported_requests_get_the_right_rcode() {
    let zone = shop();
    let cart = "cart.shop.svc.clusterset.local.";
    let code = |message: &Message| {
        let answer = udp(&zone, message);
        assert_eq!((answer.metadata.id, answer.metadata.authoritative), (0xbeef, false));
        assert_eq!(answer.queries, message.queries);
        (answer.metadata.response_code, answer.answers.len() + answer.authorities.len())
    };
    assert_eq!(code(&query("example.com.", RecordType::A)), (ResponseCode::Refused, 0));
    assert_eq!(code(&query(".", RecordType::NS)), (ResponseCode::Refused, 0));
    let mut chaos = query(cart, RecordType::TXT);
    chaos.queries[0].set_query_class(DNSClass::CH);
    assert_eq!(code(&chaos), (ResponseCode::Refused, 0));
    let mut notify = query(cart, RecordType::SOA);
    notify.metadata.op_code = OpCode::Notify;
    assert_eq!(code(&notify), (ResponseCode::NotImp, 0));
    let mut newer = query(cart, RecordType::A);
    let mut version = edns(4_096);
    version.set_version(1);
    newer.set_edns(version);
    // BADVERS and BADSIG share one response code.
    assert_eq!(code(&newer), (ResponseCode::from(1, 0), 0));
}

#[test]
fn what_is_malformed_is_refused_or_dropped() {
    let zone = shop();
    let good = query("cart.shop.svc.clusterset.local.", RecordType::A).to_vec().unwrap();
    let code = |packet: &[u8]| {
        exchange(Some(&zone), packet, DnsTransport::Udp).map(|m| (m.metadata.id, m.metadata.response_code))
    };
    let refused = Some((0xbeef, ResponseCode::FormErr));
    for length in 0..12 {
        assert_eq!(code(&good[..length]), None, "{length}");
    }
    for length in 12..good.len() {
        assert_eq!(code(&good[..length]), refused, "{length}");
    }
    let with = |at: usize, value: u8| {
        let mut packet = good.clone();
        packet[at] = value;
        packet
    };
    assert_eq!(code(&with(2, 0x80)), None, "an answer is not answered");
    assert_eq!(code(&with(5, 0)), refused, "no question");
    assert_eq!(code(&with(5, 2)), refused, "two questions");
    assert_eq!(code(&with(11, 1)), refused, "a record that is not there");
    assert_eq!(code(&with(12, 0xc0)), refused, "a question by a pointer to itself");
    let opt = [0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0];
    let twice = [with(11, 2), opt.to_vec(), opt.to_vec()].concat();
    assert_eq!(code(&twice), refused, "EDNS twice");
    assert_eq!(code(&[with(11, 1), opt.to_vec()].concat()), Some((0xbeef, ResponseCode::NoError)));
}

fn many(count: u8) -> DnsZone {
    let pets = (0..count).map(|n| direct("west", Some(&format!("pet-{n}")), &format!("10.2.0.{n}")));
    zone(vec![outbound("shop/pets", ServiceType::Headless, ports(), pets.collect(), &[])])
}

#[test]
fn large_udp_response_is_truncated_and_complete_over_tcp() {
    let zone = many(200);
    let pets = "pets.shop.svc.clusterset.local.";
    let sizes = |edns: Option<Edns>, kind: RecordType, transport: DnsTransport| {
        let mut question = query(pets, kind);
        question.edns = edns;
        let reply = respond(&question.to_vec().unwrap(), Some(&zone), transport, 0).unwrap();
        let answer = Message::from_vec(&reply.bytes).unwrap();
        assert_eq!(answer.edns.is_some(), question.edns.is_some());
        if let Some(edns) = &answer.edns {
            assert_eq!((edns.max_payload(), edns.flags().dnssec_ok), (1_232, true));
        }
        let full = answer.answers.len() == 200;
        (reply.bytes.len(), answer.metadata.truncation, full, answer.answers.is_empty())
    };
    for kind in [RecordType::A, RecordType::SRV] {
        for (payload, limit) in [(None, 512), (Some(0), 512), (Some(900), 900), (Some(65_535), 1_232)] {
            let (length, truncated, full, empty) = sizes(payload.map(edns), kind, DnsTransport::Udp);
            assert!(length <= limit && length + 100 > limit, "{length} of {limit}");
            assert_eq!((truncated, full, empty), (true, false, false));
        }
        let (length, truncated, full, _) = sizes(None, kind, DnsTransport::Tcp);
        assert!(length > 1_232);
        assert_eq!((truncated, full), (false, true));
    }
}

#[test]
fn additional_records_are_dropped_before_answers() {
    let zone = many(7);
    let question = query("pets.shop.svc.clusterset.local.", RecordType::SRV);
    let answer = udp(&zone, &question);
    assert_eq!((answer.answers.len(), answer.additionals.len(), answer.metadata.truncation), (7, 0, false));
    let whole = exchange(Some(&zone), &question.to_vec().unwrap(), DnsTransport::Tcp).unwrap();
    assert_eq!((whole.answers.len(), whole.additionals.len()), (7, 7));
}

#[test]
fn oversized_tcp_response_is_partial() {
    let long = "h".repeat(57);
    let pets = (0..1_000u16).map(|n| {
        let [high, low] = n.to_be_bytes();
        direct("west", Some(&format!("{long}-{n}")), &format!("10.2.{high}.{low}"))
    });
    let zone = zone(vec![outbound("shop/pets", ServiceType::Headless, ports(), pets.collect(), &[])]);
    let packet = query("pets.shop.svc.clusterset.local.", RecordType::SRV).to_vec().unwrap();
    let reply = respond(&packet, Some(&zone), DnsTransport::Tcp, 0).unwrap();
    let answer = Message::from_vec(&reply.bytes).unwrap();
    assert!(reply.bytes.len() > 65_000 && answer.answers.len() > 400, "{}", answer.answers.len());
    assert!(!answer.metadata.truncation, "there is nothing larger to ask by");
}

/// A valid packet with some bytes changed, removed or added.
fn mutated_packet() -> impl Strategy<Value = Vec<u8>> {
    let names = prop_oneof![
        Just("cart.shop.svc.clusterset.local."),
        Just("_tcp._tcp.pets.shop.svc.clusterset.local."),
        Just("clusterset.local."),
        Just("example.com."),
    ];
    let changes = proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 0..6);
    (names, any::<bool>(), changes, any::<proptest::sample::Index>(), any::<bool>()).prop_map(
        |(name, with_edns, changes, cut, cuts)| {
            let mut message = query(name, RecordType::SRV);
            if with_edns {
                message.set_edns(edns(1_400));
            }
            let mut packet = message.to_vec().unwrap();
            for (at, value) in changes {
                let at = at.index(packet.len());
                packet[at] = value;
            }
            if cuts {
                packet.truncate(cut.index(packet.len()));
            }
            packet
        },
    )
}

proptest! {
    #[test]
    fn arbitrary_packets_are_handled_safely(packet in proptest::collection::vec(any::<u8>(), 0..600)) {
        check(Some(&shop()), &packet);
        check(None, &packet);
    }

    #[test]
    fn mutated_packets_are_handled_safely(packet in mutated_packet()) {
        check(Some(&shop()), &packet);
        check(None, &packet);
    }
}
