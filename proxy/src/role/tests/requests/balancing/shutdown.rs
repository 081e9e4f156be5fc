//! The graceful shutdown of an application behind an identity header port.

use super::super::identity_header::enable_identity_header_of;
use super::*;

/// Starts the application of pod 0. It accepts one connection, and shuts down gracefully with its first response.
async fn start_stopping_app(version: HttpVersion) -> SocketAddr {
    let (listener, address) = listener().await;
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        // Stop listening, but keep the port, so that no other test can bind it.
        socket2::SockRef::from(&listener).shutdown(std::net::Shutdown::Read).unwrap();
        if version == HttpVersion::Http1 {
            let mut conn = RawConn::new(stream);
            conn.read_head().await.unwrap();
            conn.send("HTTP/1.1 200 OK|x-pod: 0|Connection: close|Content-Length: 0||").await;
        } else {
            let mut server = h2::server::handshake(stream).await.unwrap();
            while let Some(Ok(request)) = server.accept().await {
                HEALTHY.serve_http2(0, request).await;
                server.graceful_shutdown();
            }
        }
        std::future::pending::<()>().await;
    });
    address
}

/// The stopped pod stays an endpoint, so each POST or gRPC call that is sent to it must move to the other pod.
#[tokio::test]
async fn no_request_fails_when_an_application_shuts_down() {
    for version in VERSIONS {
        for mode in MODES {
            let apps = [start_stopping_app(version).await, HEALTHY.start(version, 1).await];
            let mut mesh = TestMesh::new(&apps, Topology::Direct, mode).await;
            mesh.endpoints = vec![0];
            for (pod, app) in apps.iter().enumerate() {
                enable_identity_header_of(&mut mesh, pod, app.port()).await;
            }
            let mut clients = join_all((0..8).map(|_| Client::connect(&mesh, version))).await;
            assert_eq!(clients[0].call().await, (200, 0));
            mesh.endpoints = vec![0, 1];
            mesh.configure();
            for _ in 0..3 {
                let responses = join_all(clients.iter_mut().map(|client| client.call())).await;
                assert!(responses.iter().all(|(status, _)| *status == 200), "{version:?} {mode:?}");
            }
        }
    }
}
