//! An application of several tiers: HTTP services that each serve one path and call the next tier, and a TCP database.
//!
//! Invariant: nothing retries, so every failure of the mesh reaches the first caller.

use anyhow::{Context, Result, ensure};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use sealane_demo::harness::http::{self, Greeting, MARKER_HEADER, REQUEST_TIMEOUT};
use sealane_runtime::dns::resolve_authority;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// What a service calls for each request, as `HOST:PORT`.
#[derive(Debug, Clone)]
pub enum NextTier {
    /// Another HTTP service, at the path `/`.
    Service(String),
    /// The database.
    Database(String),
}

impl NextTier {
    async fn call(&self) -> Result<String> {
        let (NextTier::Service(target) | NextTier::Database(target)) = self;
        let addresses =
            resolve_authority(target).await.with_context(|| format!("cannot resolve {target}"))?;
        let address = *addresses.first().with_context(|| format!("{target} has no address"))?;
        match self {
            NextTier::Service(_) => Ok(http::get(address, "/").await?.json::<Greeting>()?.name),
            NextTier::Database(_) => DatabaseConnection::open(address).await?.query().await,
        }
    }
}

/// An HTTP service. The name in its [`Greeting`] lists all tiers that served the request, separated by spaces.
#[derive(Debug, Clone)]
pub struct HttpTier {
    /// `CLUSTER/SERVICE`.
    pub name: String,
    /// The path that it serves. All others get 404.
    pub path: String,
    /// If the call to it fails, the request gets 500.
    pub next: Option<NextTier>,
}

impl HttpTier {
    /// Serves until it cannot accept a connection.
    pub async fn serve(self, listener: TcpListener) -> Result<()> {
        let tier = Arc::new(self);
        loop {
            let (stream, tier) = (listener.accept().await?.0, Arc::clone(&tier));
            tokio::spawn(async move {
                let service = service_fn(|request| tier.respond(request));
                let mut builder = hyper::server::conn::http1::Builder::new();
                builder.half_close(true).serve_connection(TokioIo::new(stream), service).await
            });
        }
    }

    async fn respond(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, hyper::http::Error> {
        let marker = request.headers().get(MARKER_HEADER).and_then(|value| value.to_str().ok());
        let (status, body) = if request.uri().path() == self.path {
            match self.greet(marker.map(str::to_owned)).await {
                Ok(greeting) => (StatusCode::OK, greeting),
                Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{}: {error:#}", self.name)),
            }
        } else {
            (StatusCode::NOT_FOUND, format!("{} has no {}", self.name, request.uri().path()))
        };
        Response::builder().status(status).body(Full::from(body))
    }

    async fn greet(&self, marker: Option<String>) -> Result<String> {
        let name = match &self.next {
            Some(next) => format!("{} {}", self.name, next.call().await?),
            None => self.name.clone(),
        };
        let cluster = self.name.split('/').next().unwrap_or_default().to_owned();
        Ok(serde_json::to_string(&Greeting { name, cluster, marker })?)
    }
}

/// Answers each line with `name`, until it cannot accept a connection. It never closes a connection first.
pub async fn serve_database(name: String, listener: TcpListener) -> Result<()> {
    loop {
        let (stream, answer) = (listener.accept().await?.0, format!("{name}\n"));
        tokio::spawn(async move {
            let mut queries = BufReader::new(stream).lines();
            while queries.next_line().await?.is_some() {
                queries.get_mut().write_all(answer.as_bytes()).await?;
            }
            std::io::Result::Ok(())
        });
    }
}

/// A connection to the database, as in a client's pool.
#[derive(Debug)]
pub struct DatabaseConnection(BufReader<TcpStream>);

impl DatabaseConnection {
    /// Connects, and sends nothing.
    pub async fn open(address: SocketAddr) -> Result<Self> {
        let stream = timeout(REQUEST_TIMEOUT, TcpStream::connect(address)).await?;
        Ok(DatabaseConnection(BufReader::new(stream.context("cannot connect to the database")?)))
    }

    /// Sends a query, and returns the name of the database that answers.
    pub async fn query(&mut self) -> Result<String> {
        self.0.write_all(b"select name;\n").await?;
        let mut answer = String::new();
        timeout(REQUEST_TIMEOUT, self.0.read_line(&mut answer)).await??;
        ensure!(answer.ends_with('\n'), "the connection to the database was closed");
        Ok(answer.trim_end().to_owned())
    }
}

/// The federation-wide HTTPRoute `shop/cart`, which rewrites every path. `backend` is an entry of `backendRefs`.
#[must_use]
pub fn rewriting_route(path: &str, backend: &str) -> String {
    format!(
        "apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: cart, namespace: shop, annotations: {{sealane.dev/scope: federation}}}}
spec:
  parentRefs: [{{group: multicluster.x-k8s.io, kind: ServiceImport, name: cart}}]
  rules:
  - filters: [{{type: URLRewrite, urlRewrite: {{path: {{type: ReplaceFullPath, replaceFullPath: {path}}}}}}}]
    backendRefs: [{backend}]
"
    )
}
