//! Outbound HTTP over a stream that is no socket.

use super::*;
use crate::config::snapshot::ImportPort;
use crate::config::snapshot::destination::OutboundDestination;
use crate::outbound::http::serve;
use crate::outbound::http::transport::ClientTransport;
use tokio::io::{DuplexStream, duplex};

/// An in-memory stream has only one way to close.
impl ClientTransport for DuplexStream {
    fn reset_on_drop(&mut self) {}

    fn end_on_drop(&mut self) {}

    fn as_socket(&mut self) -> Option<&mut TcpStream> {
        None
    }
}

#[tokio::test]
async fn requests_and_upgrades_pass_over_any_stream() {
    let (mesh, mut app) = RawApp::meshed(MultiplexMode::Sessions).await;
    let ((mut client, mut stream), context) = (duplex(KIB), Arc::clone(&mesh.chain.client.context));
    tokio::spawn(async move {
        let import = OutboundDestination::Import(ImportPort { service: service(), port: 80 });
        serve(&context, &mut stream, (LOCALHOST, 1).into(), &import, service(), None).await
    });
    let headers = "Connection: Upgrade|Upgrade: websocket||";
    let (upgrade, switching) = (format!("GET / HTTP/1.1|{headers}"), format!("HTTP/1.1 101 OK|{headers}"));
    for (request, response) in [(GET, OK), (&upgrade, &switching), ("ping", "pong")] {
        client.write_all(crlf(request).as_bytes()).await.unwrap();
        let mut server = app.expect(request).await;
        server.send(response).await;
        app.release(server);
        let mut received = vec![0; crlf(response).len()];
        within("a response", client.read_exact(&mut received)).await.unwrap();
        assert_eq!(received, crlf(response).as_bytes());
    }
}
