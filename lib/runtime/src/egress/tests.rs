use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

fn target(host: &str) -> EgressTarget {
    EgressTarget { host: host.to_owned(), port: 7443, tls: true }
}

#[test]
fn a_request_s_host_and_port_are_the_target() {
    let cases = [
        ("https://fed.example", "fed.example:443"),
        ("http://fed.example", "fed.example:80"),
        ("https://[2001:db8::1]:6443/api", "[2001:db8::1]:6443"),
    ];
    for (uri, expected) in cases {
        assert_eq!(EgressTarget::from_uri(&uri.parse().unwrap()).unwrap().to_string(), expected);
    }
    assert!(EgressTarget::from_uri(&"https://example.org:84433".parse().unwrap()).is_none());
}

#[tokio::test]
async fn connections_set_tcp_nodelay() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let target = EgressTarget { port: listener.local_addr().unwrap().port(), ..target("127.0.0.1") };
    assert!(Egress::default().connect(&target, None).await.unwrap().tcp().nodelay().unwrap());
}

#[tokio::test]
async fn the_proxy_is_given_the_name_and_resolves_it() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = vec![0; 1024];
        let length = stream.read(&mut request).await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        stream.read_exact(&mut request[length..length + 5]).await.unwrap();
        String::from_utf8(request[..length + 5].to_vec()).unwrap()
    });
    let egress = Egress::always("proxy-url", &address).unwrap();
    // `fed.invalid` never resolves, so the connect succeeds only if the name is passed to the forward proxy.
    let mut stream = egress.connect(&target("fed.invalid"), None).await.unwrap();
    stream.write_all(b"hello").await.unwrap();
    let request = serving.await.unwrap();
    assert!(
        request.starts_with("CONNECT fed.invalid:7443 HTTP/1.1\r\n") && request.ends_with("hello"),
        "{request}"
    );
}

#[tokio::test]
async fn error_names_an_unreachable_or_unresponsive_proxy() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let egress = Egress::always("proxy-url", &address).unwrap();
    let limit = Duration::from_millis(500);
    let silent = egress.connect_with_timeout(&target("fed.invalid"), None, limit).await.unwrap_err();
    let expected =
        format!("no connection to fed.invalid:7443 through the HTTP proxy http://{address} within 0.5 s");
    assert_eq!((silent.kind(), silent.to_string()), (io::ErrorKind::TimedOut, expected));
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = closed.local_addr().unwrap().to_string();
    let egress = Egress::always("proxy-url", &address).unwrap();
    let away = egress.connect(&target("fed.invalid"), None).await.unwrap_err().to_string();
    assert!(away.starts_with(&format!("cannot reach the HTTP proxy http://{address}: ")), "{away}");
}
