//! The DNS redirect, the UDP reject and its reports against the kernel.

use crate::test_pod::{in_pod, in_pod_of_host_user};
use sealane_capture::UdpRules;
use sealane_capture::dns_redirect::DnsRedirect;
use sealane_capture::node::WorkerRules;
use sealane_core::net::ports::{UDP_PASSED_REPORT_PORT, UDP_REJECTED_REPORT_PORT};
use sealane_core::net::resolv_conf::ResolvConf;
use sealane_core::net::udp::UdpAllowlist;
use std::io::ErrorKind;
use tokio::net::UdpSocket;

fn rules() -> WorkerRules {
    rules_with(&UdpAllowlist::default())
}

fn rules_with(allowlist: &UdpAllowlist) -> WorkerRules {
    let udp = UdpRules {
        dns: DnsRedirect::all(&ResolvConf::parse(
            "nameserver 192.0.2.53\nnameserver 2001:db8::53\nnameserver 192.0.2.54",
        )),
        reject_except: Some(
            allowlist
                .with_exempt(&["198.51.100.0/24", "2001:db8:1::/48"].map(|range| range.parse().unwrap())),
        ),
        is_reported: true,
    };
    WorkerRules { worker_uid: 5678, udp, ..WorkerRules::default() }
}

async fn socket() -> UdpSocket {
    UdpSocket::bind("[::]:0").await.unwrap()
}

#[tokio::test]
async fn a_query_reaches_the_listener_of_its_nameserver_and_is_not_refused_without_one() {
    in_pod(async {
        rules().write().unwrap();
        for DnsRedirect { nameserver, listener } in rules().udp.dns {
            let app = socket().await;
            app.connect(nameserver).await.unwrap();
            app.send(b"early").await.unwrap();
            let listener = UdpSocket::bind(listener).await.unwrap();
            app.send(b"retry").await.unwrap();
            let (_, from) = listener.recv_from(&mut [0; 8]).await.unwrap();
            listener.send_to(b"answer", from).await.unwrap();
            assert_eq!(app.recv(&mut [0; 8]).await.unwrap(), 6);
        }
    })
    .await;
}

#[tokio::test]
async fn a_query_is_captured_although_the_proxy_has_used_its_source_port() {
    in_pod(async {
        for DnsRedirect { nameserver, listener } in rules().udp.dns {
            let (sender, listener) = (socket().await, UdpSocket::bind(listener).await.unwrap());
            // The namespace has only one user, which is first the proxy and then the application.
            WorkerRules { worker_uid: 0, ..rules() }.write().unwrap();
            sender.send_to(b"proxy", nameserver).await.unwrap();
            rules().write().unwrap();
            sender.send_to(b"app", nameserver).await.unwrap();
            assert_eq!(listener.recv_from(&mut [0; 8]).await.unwrap().0, 3);
        }
    })
    .await;
}

#[tokio::test]
async fn only_udp_to_the_outside_is_rejected() {
    in_pod(async {
        let send = async |to: &str| socket().await.send_to(b"x", to).await.map_err(|error| error.kind());
        let (excluded_ports, excluded_ranges) =
            (vec!["123".parse().unwrap()], vec!["203.0.113.0/24".parse().unwrap()]);
        WorkerRules { excluded_ports, excluded_ranges, ..rules() }.write().unwrap();
        let in_cluster = ["198.51.100.7:443", "[2001:db8:1::7]:443", "10.9.0.7:8125", "[fd09::7]:8125"];
        let exempt = ["192.0.2.1:443", "192.0.2.7:53", "192.0.2.7:123", "203.0.113.7:443"];
        for to in in_cluster.into_iter().chain(exempt) {
            assert_eq!(send(to).await, Ok(1), "{to}");
        }
        for to in ["192.0.2.7:9", "[2001:db8::7]:9", "10.9.0.7:443", "[fd09::7]:443"] {
            assert_eq!(send(to).await, Err(ErrorKind::PermissionDenied), "{to}");
        }
        WorkerRules { is_bypassed: true, ..rules() }.write().unwrap();
        assert_eq!(send("192.0.2.7:9").await, Ok(1));
    })
    .await;
}

#[tokio::test]
async fn a_strict_allowlist_of_the_largest_size_rejects_other_private_addresses() {
    in_pod(async {
        let send = async |to: &str| socket().await.send_to(b"x", to).await.map_err(|error| error.kind());
        let filler = (0..520).map(|number| format!("2001:db8:2::{number}/128:9"));
        let listed = filler.chain(["192.168.9.0/24:8000-8999".to_owned(), "192.0.2.7/32:123".to_owned()]);
        let destinations = listed.map(|text| text.parse().unwrap()).collect();
        rules_with(&UdpAllowlist { destinations, rejects_private: true }).write().unwrap();
        for to in ["192.168.9.9:8000", "192.168.9.9:8999", "192.0.2.7:123", "198.51.100.7:9", "10.9.0.7:53"] {
            assert_eq!(send(to).await, Ok(1), "{to}");
        }
        for to in
            ["192.168.9.9:7999", "192.168.9.9:9000", "192.168.8.9:8443", "192.0.2.7:124", "[fd09::7]:8125"]
        {
            assert_eq!(send(to).await, Err(ErrorKind::PermissionDenied), "{to}");
        }
    })
    .await;
}

#[tokio::test]
async fn the_proxy_learns_the_destination_and_the_verdict_of_each_flow() {
    in_pod_of_host_user(async {
        assert_eq!(rules().write().unwrap().map(|warning| warning.to_string()), None);
        for (loopback, port, destinations) in [
            ("127.0.0.1", UDP_PASSED_REPORT_PORT, ["192.168.9.9:8443", "10.9.0.7:8125"]),
            ("::1", UDP_PASSED_REPORT_PORT, ["[fd09::7]:8125", "[fd09::8]:8125"]),
            ("127.0.0.1", UDP_REJECTED_REPORT_PORT, ["192.0.2.7:9", "10.9.0.7:443"]),
            ("::1", UDP_REJECTED_REPORT_PORT, ["[2001:db8::7]:9", "[fd09::7]:443"]),
        ] {
            let (proxy, app) = (UdpSocket::bind((loopback, port)).await.unwrap(), socket().await);
            for to in destinations {
                let is_sent = app.send_to(b"first", to).await.is_ok();
                assert_eq!(is_sent, port == UDP_PASSED_REPORT_PORT, "{to}");
                // A copy of this datagram would arrive before that for the next destination.
                if is_sent {
                    app.send_to(b"second", to).await.unwrap();
                }
                assert_eq!(proxy.recv_from(&mut [0; 8]).await.unwrap(), (5, to.parse().unwrap()));
            }
        }
    })
    .await;
}
