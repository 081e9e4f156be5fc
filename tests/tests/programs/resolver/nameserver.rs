//! A nameserver whose behaviour the last label of each name selects.

use anyhow::Result;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::thread;
use std::time::Duration;

/// Longer than the interval between retransmissions and the wait for a second address family, and far shorter than the default timeout.
const SLOW_DELAY: Duration = Duration::from_millis(1800);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Zones {
    ByLastLabel,
    /// Every name has the address 192.0.2.99.
    Wildcard,
}

#[derive(Clone, Copy, PartialEq)]
enum Transport {
    Udp,
    Tcp,
}

/// Serves until the process ends.
pub(super) fn start(address: &str, zones: Zones) -> Result<()> {
    let address: SocketAddr = address.parse()?;
    let (udp, tcp) = (UdpSocket::bind(address)?, TcpListener::bind(address)?);
    thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, from)) = udp.recv_from(&mut query) {
            let udp = udp.try_clone().unwrap();
            thread::spawn(move || udp.send_to(&respond(&query[..length], zones, Transport::Udp)?, from).ok());
        }
    });
    thread::spawn(move || {
        while let Ok((mut stream, _)) = tcp.accept() {
            thread::spawn(move || -> Option<()> {
                loop {
                    let mut length = [0; 2];
                    stream.read_exact(&mut length).ok()?;
                    let mut query = vec![0; u16::from_be_bytes(length).into()];
                    stream.read_exact(&mut query).ok()?;
                    let response = respond(&query, zones, Transport::Tcp)?;
                    stream
                        .write_all(&[&(response.len() as u16).to_be_bytes(), &response[..]].concat())
                        .ok()?;
                }
            });
        }
    });
    Ok(())
}

fn respond(query: &[u8], zones: Zones, transport: Transport) -> Option<Vec<u8>> {
    let mut message = Message::from_vec(query).unwrap().into_response();
    let (mut owner, kind) = (message.queries[0].name.clone(), message.queries[0].query_type);
    let (name, header) = (owner.to_ascii(), &mut message.metadata);
    header.recursion_available = true;
    let mut addresses = "";
    match name.rsplit('.').nth(1)? {
        _ if zones == Zones::Wildcard => addresses = "192.0.2.99",
        "one" => addresses = "192.0.2.1",
        "two" => addresses = "192.0.2.2",
        "dual" => addresses = "192.0.2.1 2001:db8::1",
        "no-route-v6" => addresses = "192.0.2.1 2001:db8:1::1",
        "no-route-v4" => addresses = "198.51.100.1 192.0.2.1",
        "edns" if message.edns.is_some() => addresses = "192.0.2.1",
        "tcp" | "truncated" if transport == Transport::Tcp => addresses = "192.0.2.1",
        "truncated" => header.truncation = true,
        "aaaa-denied" | "aaaa-fails" | "aaaa-dropped" if kind == RecordType::A => addresses = "192.0.2.1",
        "servfail" | "aaaa-fails" => header.response_code = ResponseCode::ServFail,
        "refused" => header.response_code = ResponseCode::Refused,
        "referral" => header.recursion_available = false,
        "silent" | "aaaa-dropped" => return None,
        "nodata" => {}
        "no-route-v6-slow-v4" if kind == RecordType::AAAA => addresses = "2001:db8:1::1",
        "slow" | "no-route-v6-slow-v4" => {
            thread::sleep(SLOW_DELAY);
            addresses = "192.0.2.1";
        }
        label @ ("alias" | "empty-alias") => {
            let target = Name::from_ascii("target.test.").unwrap();
            message.answers.push(Record::from_rdata(owner, 0, RData::CNAME(CNAME(target.clone()))));
            (owner, addresses) = (target, if label == "alias" { "192.0.2.1" } else { "" });
        }
        _ => header.response_code = ResponseCode::NXDomain,
    }
    let all = addresses.split_whitespace().map(|address| RData::from(address.parse::<IpAddr>().unwrap()));
    let asked = all.filter(|data| data.record_type() == kind);
    message.answers.extend(asked.map(|data| Record::from_rdata(owner.clone(), 0, data)));
    Some(message.to_vec().unwrap())
}
