//! The resolver, against nameservers on loopback. `tests/tests/programs/resolver.rs` compares it with glibc.

use super::response::QueryOutcome;
use super::*;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::timeout;

/// Far shorter than `options timeout:30`.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn ip(last: u8) -> IpAddr {
    [192, 0, 2, last].into()
}

fn record(name: &str, address: IpAddr) -> Record {
    Record::from_rdata(name.parse().unwrap(), 0, RData::from(address))
}

/// Starts a nameserver that answers with the address `number`. The last label of a name selects the behaviour of number 1.
async fn nameserver(number: u8) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let line = format!("nameserver {}\n", socket.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut buffer, mut seen) = ([0; 512], BTreeSet::new());
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..length]).unwrap().into_response();
            let question = message.queries[0].clone();
            let is_first = seen.insert(buffer[..length].to_vec());
            message.metadata.recursion_available = true;
            let (name, is_a) = (question.name.to_ascii(), question.query_type == RecordType::A);
            let behaviour = name.rsplit('.').nth(1).unwrap();
            match (number, behaviour) {
                (1, "nxdomain" | "db") => message.metadata.response_code = ResponseCode::NXDomain,
                (2, "cluster" | "forwarded") => message.metadata.response_code = ResponseCode::NXDomain,
                (1, "servfail") => message.metadata.response_code = ResponseCode::ServFail,
                (1, "refused") => {
                    message.metadata.response_code = ResponseCode::Refused;
                    message.queries.clear();
                }
                (1, "referral") => message.metadata.recursion_available = false,
                (1, "a-refused") if is_a => message.metadata.response_code = ResponseCode::Refused,
                (1, "nodata") => {}
                (1, "silent" | "forwarded") => continue,
                (1, "lossy" | "cluster") if is_first => continue,
                (1, "mismatched") if is_first => message.queries[0].query_type = RecordType::TXT,
                // The query is answered when it is sent for the third time.
                (1, "a-late")
                    if is_a && (is_first || seen.insert([b"again", &buffer[..length]].concat())) =>
                {
                    continue;
                }
                (1, "a-late") if !is_a => message.answers.push(record(&name, Ipv6Addr::LOCALHOST.into())),
                _ if !is_a => {}
                (1, "merged") => message.answers = vec![record("ns.example.", ip(9)), record(&name, ip(1))],
                _ => message.answers.push(record(&name, ip(number))),
            }
            let mut response = message.to_vec().unwrap();
            if behaviour == "miscounted" {
                response[11] = 1; // ARCOUNT
            }
            socket.send_to(&response, from).await.unwrap();
        }
    });
    line
}

async fn look_up(client: &DnsClient, conf: &str, name: &str) -> Result<Vec<IpAddr>, ResolveError> {
    let conf = ResolvConf::parse(&format!("options timeout:30\n{conf}"));
    timeout(TEST_TIMEOUT, client.look_up(&conf, name)).await.expect(name)
}

#[tokio::test]
async fn the_search_continues_after_a_denial_or_servfail() {
    let server = nameserver(1).await;
    for (conf, name, expected) in [
        ("search ok\noptions ndots:2", "a.b.nxdomain", Ok(1)),
        ("search nxdomain nodata servfail ok", "db", Ok(1)),
        ("search a-refused ok", "db", Ok(1)),
        ("search ok", "db.refused", Ok(1)),
        ("search refused\noptions ndots:5", "db.ok", Ok(1)),
        ("search refused ok", "db", Err(ResolveError::Unavailable)),
        ("search servfail", "db", Err(ResolveError::Unavailable)),
        ("search nodata", "db", Err(ResolveError::NotFound)),
        ("search ok", "db.", Err(ResolveError::NotFound)),
        ("search ok", "a..b", Err(ResolveError::NotFound)),
    ] {
        let found = look_up(&DnsClient::new(None), &format!("{server}{conf}"), name).await;
        assert_eq!(found, expected.map(|last| vec![ip(last)]), "{name} with {conf}");
    }
}

#[tokio::test]
async fn a_defect_after_the_answer_section_is_ignored() {
    assert_eq!(look_up(&DnsClient::new(None), &nameserver(1).await, "miscounted").await, Ok(vec![ip(1)]));
}

#[tokio::test]
async fn addresses_of_other_names_are_ignored() {
    assert_eq!(look_up(&DnsClient::new(None), &nameserver(1).await, "merged").await, Ok(vec![ip(1)]));
}

#[tokio::test]
async fn an_ipv6_address_does_not_shorten_the_wait_for_ipv4() {
    let found = look_up(&DnsClient::new(None), &nameserver(1).await, "a-late").await;
    assert_eq!(found, Ok(vec![ip(1), Ipv6Addr::LOCALHOST.into()]));
}

#[tokio::test]
async fn the_second_nameserver_is_asked_only_if_the_first_fails() {
    let (client, conf) = (DnsClient::new(None), nameserver(1).await + &nameserver(2).await);
    for (name, expected) in [
        ("servfail", Some(2)),
        ("refused", Some(2)),
        ("referral", Some(2)),
        ("ok", Some(1)),
        ("lossy", Some(1)),
        ("mismatched", Some(1)),
        ("nxdomain", None),
        ("nodata", None),
    ] {
        assert_eq!(look_up(&client, &conf, name).await.ok(), expected.map(|last| vec![ip(last)]), "{name}");
    }
}

#[tokio::test]
async fn an_unresponsive_nameserver_has_a_short_timeout_until_it_responds() {
    let (client, first) = (DnsClient::new(None), nameserver(1).await);
    let both = first.clone() + &nameserver(2).await;
    let once = format!("{first}options timeout:1 attempts:1");
    assert_eq!(look_up(&client, &once, "silent").await, Err(ResolveError::Unavailable));
    for (conf, name, expected) in [(&both, "silent", 2), (&first, "ok", 1), (&both, "lossy", 1)] {
        assert_eq!(look_up(&client, conf, name).await, Ok(vec![ip(expected)]), "{name}");
    }
}

#[tokio::test]
async fn a_denial_after_a_short_timeout_is_checked_with_the_first_nameserver() {
    let (client, first) = (DnsClient::new(None), nameserver(1).await);
    let once = format!("{first}options timeout:1 attempts:1");
    assert_eq!(look_up(&client, &once, "silent").await, Err(ResolveError::Unavailable));
    assert_eq!(look_up(&client, &(first + &nameserver(2).await), "cluster").await, Ok(vec![ip(1)]));
}

#[tokio::test]
async fn a_lookup_is_also_repeated_if_its_own_search_made_the_nameserver_unresponsive() {
    let conf = nameserver(1).await + &nameserver(2).await + "search forwarded cluster\noptions timeout:4";
    assert_eq!(look_up(&DnsClient::new(None), &conf, "db").await, Ok(vec![ip(1)]));
}

#[tokio::test]
async fn rotate_uses_all_nameservers() {
    let conf = nameserver(1).await + &nameserver(2).await + "options rotate";
    let mut found = BTreeSet::new();
    for _ in 0..64 {
        found.extend(look_up(&DnsClient::new(None), &conf, "ok").await.unwrap());
    }
    assert_eq!(found, [ip(1), ip(2)].into());
}

#[test]
fn an_empty_aaaa_response_does_not_deny_a_name() {
    use QueryOutcome::{Addresses, NoData, NxDomain, ServFail, TimedOut};
    for (v4, v6, expected) in [
        (TimedOut, NoData, TimedOut),
        (ServFail, NoData, ServFail),
        (NoData, TimedOut, NoData),
        (Addresses(vec![ip(1)]), NxDomain, Addresses(vec![ip(1)])),
        (TimedOut, Addresses(vec![ip(1)]), Addresses(vec![ip(1)])),
    ] {
        assert_eq!(QueryOutcome::merge(v4, v6), expected);
    }
}

#[test]
fn the_hosts_file_and_localhost_need_no_nameserver() {
    let read = |path: &str| {
        Ok(if path == HOSTS_PATH { "192.0.2.1 a DB\n192.0.2.2 db # web" } else { "" }.to_owned())
    };
    let source = |host| select_source(host, CLibrary::Glibc, read).unwrap();
    assert_eq!(source("db"), AddressSource::Local(vec![ip(1), ip(2)]));
    assert_eq!(
        source("localhost"),
        AddressSource::Local(vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()])
    );
    assert!(matches!(source("web"), AddressSource::Nameservers(_)));
    assert_eq!(source("0x7f.1"), AddressSource::CLibrary);
}

#[test]
fn the_c_library_resolves_names_on_macos_and_with_other_nss_sources_of_glibc() {
    for (nsswitch, expected) in [
        ("", false),
        ("passwd: files systemd\n#hosts: nis\nhosts:\tfiles  dns # mdns", false),
        ("hosts: files mdns4_minimal [NOTFOUND=return] dns", true),
        ("hosts: dns files", true),
    ] {
        let read = |path: &str| Ok(if path == NSSWITCH_PATH { nsswitch } else { "" }.to_owned());
        let is_used = |library| select_source("db", library, read).unwrap() == AddressSource::CLibrary;
        let libraries = [CLibrary::Glibc, CLibrary::Musl, CLibrary::MacOs];
        assert_eq!(libraries.map(is_used), [expected, false, true], "{nsswitch}");
    }
}

#[test]
fn ipv6_is_first_only_with_a_matching_source_address() {
    let v6: IpAddr = "2001:db8::1".parse().unwrap();
    for (source, expected) in [
        ("2001:db8::9", [v6, ip(2), ip(1)]),
        ("fd00::9", [ip(2), ip(1), v6]),
        ("fe80::9", [ip(2), ip(1), v6]),
        ("no route", [ip(2), ip(1), v6]),
    ] {
        let mut found = [ip(2), v6, ip(1)];
        address_order::sort(&mut found, |to| if to.is_ipv4() { Some(ip(9)) } else { source.parse().ok() });
        assert_eq!(found, expected, "{source}");
    }
}

#[tokio::test]
async fn an_authority_needs_a_port() {
    assert_eq!(resolve_authority("[::1]:80").await.unwrap(), [(Ipv6Addr::LOCALHOST, 80).into()]);
    assert_eq!(resolve_authority("[::1]").await.unwrap_err().kind(), ErrorKind::InvalidInput);
}
