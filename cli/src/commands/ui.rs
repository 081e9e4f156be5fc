//! `sealane ui`: a local proxy that shows the servers' web UI in a browser, with the permissions of a context.
//!
//! Invariant: it listens only on loopback, admits only the holder of the printed link, and forwards only reads.

mod auth;
mod browser;
mod port_forward;
mod upstream;

use crate::commands::users::create::{self, UserIdentityArgs};
use crate::k8s::hub::{HubCluster, ServerAccess};
use anyhow::{Context, Result};
use auth::UiAuth;
use clap::Args;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use port_forward::PortForward;
use sealane_client::credentials::{Context as AdminContext, ServerAddress};
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::state::UserRole;
use serde::Serialize;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;
use upstream::{UiBody, UiUpstream};

/// The examples of `--help`.
pub const HELP: &str = "\
Examples:
  sealane ui
  sealane ui --port 8080 --no-open       choose the port, and open the printed link yourself
  sealane ui --federation-context hub    through kubectl, if the servers run in the Kubernetes cluster of this context

The pages show what `sealane status` and the other reading commands show. They change nothing. The link that the command \
prints works only once. Press Ctrl-C to end the command; all open pages then stop working.";

/// The maximum number of concurrent browser connections; further ones wait in the listen queue.
const MAX_CONNECTIONS: usize = 128;
/// Timeout for reading the request headers.
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The lifetime of the certificate that is issued for one run of this command.
const READER_CERT_TTL: Duration = Duration::from_secs(24 * 3600);

/// Arguments of `sealane ui`.
#[derive(Debug, Clone, Copy, Args)]
pub struct UiArgs {
    /// The port on 127.0.0.1 for the web UI; 0 picks a free port.
    #[arg(long, default_value_t = 0)]
    pub port: u16,
    /// Print the link without opening a browser.
    #[arg(long)]
    pub no_open: bool,
}

/// The output of `sealane ui`.
#[derive(Debug, Serialize)]
struct UiOutput {
    url: String,
}

/// Serves the UI until SIGINT or SIGTERM.
///
/// # Errors
/// Fails if no server responds, or the port is in use.
pub async fn run(client: StatusClient, args: UiArgs, format: OutputFormat) -> Result<()> {
    // Query the servers before serving the UI, so that unreachable servers are reported in the terminal, not in the browser.
    client.status().await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, args.port)).await;
    let listener = listener.with_context(|| format!("--port: cannot listen on 127.0.0.1:{}", args.port))?;
    let auth = Arc::new(UiAuth::new(listener.local_addr()?.port())?);
    let ui_output = UiOutput { url: auth.link() };
    output::print(format, &ui_output, |ui_output| {
        format!("{}\nThis link opens the web UI, and works only once. Press Ctrl-C to stop.", ui_output.url)
    })?;
    let _page = if args.no_open { None } else { browser::open(&ui_output.url) };
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        () = serve(listener, auth, Arc::new(UiUpstream::new(client))) => {}
        _ = terminate.recv() => {}
        ended = tokio::signal::ctrl_c() => ended?,
    }
    Ok(())
}

/// Like `run`, for servers in a Kubernetes cluster: through `kubectl port-forward`, with a one-day reader certificate.
///
/// # Errors
/// Fails if kubectl cannot reach the servers.
pub async fn run_via_port_forward(hub: &HubCluster, args: UiArgs, format: OutputFormat) -> Result<()> {
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    let out = directory.path().join("context");
    let who = UserIdentityArgs { name: "ui".parse()?, ttl: READER_CERT_TTL };
    create::write(ServerAccess::Kubernetes(hub), UserRole::Reader, &who, &out).await?;
    let context = AdminContext::load(&out)?.without_proxy();
    // The key stays only in memory, so that a signal cannot leave it on the disk.
    drop(directory);
    let tunnel = PortForward::open(hub).await?;
    let status = tunnel.address();
    let client = StatusClient::new(context).at(ServerAddress { grpc: status.clone(), status });
    tokio::select! {
        ended = run(client, args, format) => ended,
        () = tunnel.keep_running() => Ok(()),
    }
}

async fn serve(listener: TcpListener, auth: Arc<UiAuth>, upstream: Arc<UiUpstream>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        // Acquiring a connection permit cannot fail, because the semaphore is never closed.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let (auth, upstream) = (Arc::clone(&auth), Arc::clone(&upstream));
        tokio::spawn(async move {
            let _permit = permit;
            let service = service_fn(move |request| {
                let (auth, upstream) = (Arc::clone(&auth), Arc::clone(&upstream));
                async move { Ok::<_, Infallible>(answer(&auth, &upstream, request).await) }
            });
            let mut http = http1::Builder::new();
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT).max_buf_size(64 * 1024);
            if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
                tracing::debug!(%error, "a browser's connection ended with an error");
            }
        });
    }
}

async fn answer(auth: &UiAuth, upstream: &UiUpstream, request: Request<Incoming>) -> Response<UiBody> {
    let (head, _) = request.into_parts();
    match auth.authorize(&head) {
        Ok(auth::UiAccess::Login(cookie)) => upstream::login_page(&cookie),
        Ok(auth::UiAccess::Forward) => upstream.forward(&head).await,
        Err((status, message)) => upstream::text(status, message),
    }
}
