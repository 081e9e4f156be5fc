//! The nameserver and the servers of the outside hosts. Each server replies with its own address and with the client's.

use super::{DATABASE_PORT, IPV6_ADDRESS, ZONE};
use anyhow::{Context, Result};
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record};
use sealane_trust::tls::{WebCertificate, web_server_config};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use tokio_rustls::rustls::{ServerConnection, StreamOwned};

/// Serves HTTP, TLS and the database port at all addresses of the calling thread's network namespace, until the process ends.
/// DNS and a UDP echo at port 443 are at `nameserver`. Returns the hosts' self-signed certificate.
///
/// # Errors
/// Fails if a port is in use.
pub fn start(nameserver: IpAddr) -> Result<rcgen::Certificate> {
    let key = rcgen::generate_simple_self_signed([format!("*.{ZONE}"), format!("*.files.{ZONE}")])?;
    let certificate =
        WebCertificate::new(key.cert.pem().as_bytes(), key.signing_key.serialize_pem().as_bytes())?;
    let tls = web_server_config(&certificate, &[]);
    serve_tcp(80, serve_http)?;
    serve_tcp(443, move |stream, reply| {
        serve_http(StreamOwned::new(ServerConnection::new(Arc::clone(&tls))?, stream), reply)
    })?;
    serve_tcp(DATABASE_PORT, |mut stream, reply| Ok(stream.write_all(reply.as_bytes())?))?;
    serve_udp(UdpSocket::bind((nameserver, 443))?, |datagram| Ok(datagram.to_vec()));
    let mut rotation = (100..=255).cycle();
    serve_udp(UdpSocket::bind((nameserver, 53))?, move |query| answer(query, &mut rotation));
    Ok(key.cert)
}

fn serve_tcp(
    port: u16,
    serve: impl Fn(TcpStream, &str) -> Result<()> + Clone + Send + 'static,
) -> Result<()> {
    let listener = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))?;
    std::thread::spawn(move || {
        while let Ok((stream, client)) = listener.accept() {
            let serve = serve.clone();
            std::thread::spawn(move || {
                let reply =
                    format!("{} {}", stream.local_addr()?.ip().to_canonical(), client.ip().to_canonical());
                serve(stream, &reply)
            });
        }
    });
    Ok(())
}

fn serve_http(stream: impl Read + Write, reply: &str) -> Result<()> {
    let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{reply}", reply.len());
    let (mut stream, mut line) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut line)? > 0 {
        if std::mem::take(&mut line) == "\r\n" {
            stream.get_mut().write_all(response.as_bytes())?;
        }
    }
    Ok(())
}

fn serve_udp(socket: UdpSocket, mut reply: impl FnMut(&[u8]) -> Result<Vec<u8>> + Send + 'static) {
    std::thread::spawn(move || -> Result<()> {
        let mut buffer = [0; 1500];
        loop {
            let (length, client) = socket.recv_from(&mut buffer)?;
            socket.send_to(&reply(&buffer[..length])?, client)?;
        }
    });
}

/// Answers with a TTL of zero, so every client outlives it.
fn answer(query: &[u8], rotation: &mut impl Iterator<Item = u8>) -> Result<Vec<u8>> {
    let query = Message::from_vec(query)?;
    let question = query.queries.first().context("no question")?;
    let mut response = Message::response(query.metadata.id, query.metadata.op_code);
    response.metadata.recursion_available = true;
    response.queries.push(question.clone());
    let name = question.name().to_ascii().to_lowercase();
    let address = name.strip_suffix(&format!(".{ZONE}.")).and_then(|host| address_of(host, rotation));
    match address.map(RData::from) {
        Some(data) if data.record_type() == question.query_type() => {
            response.answers.push(Record::from_rdata(question.name().clone(), 0, data));
        }
        Some(_) => {}
        None => response.metadata.response_code = ResponseCode::NXDomain,
    }
    Ok(response.to_vec()?)
}

fn address_of(host: &str, rotation: &mut impl Iterator<Item = u8>) -> Option<IpAddr> {
    let last = match host {
        "v6" => return Some(IPV6_ADDRESS.into()),
        "loopback.files" => return Some(Ipv4Addr::LOCALHOST.into()),
        "api" => 10,
        "bank" => 11,
        "other" => 12,
        "db-1" => 21,
        "db-2" => 22,
        "rotating" | "bucket.files" => rotation.next()?,
        _ => return None,
    };
    Some([198, 51, 100, last].into())
}
