//! The applications for traffic tests in real pods: a server, and clients that count failures.

use anyhow::Result;
use clap::{Parser, Subcommand};
use sealane_lab::tiered_app::{HttpTier, NextTier, serve_database};
use sealane_tests::traffic::{TrafficRequest, healthy, repeat, serve};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;

/// Sends or answers requests in tests. The client commands send requests in a loop, and print the numbers of successes and
/// failures.
#[derive(Debug, Parser)]
#[command(name = "traffic")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Answer every connection with one line of text.
    Serve {
        /// The address to listen on.
        #[arg(long)]
        listen: SocketAddr,
        /// The line to respond with.
        #[arg(long)]
        text: String,
    },
    /// Answer Kubernetes' HTTP and gRPC health probes as healthy.
    Healthy {
        /// The address to listen on.
        #[arg(long)]
        listen: SocketAddr,
    },
    /// Serve one HTTP path, and call the next tier for each request.
    Tier {
        /// The address to listen on.
        #[arg(long)]
        listen: SocketAddr,
        /// The name to respond with, as CLUSTER/SERVICE.
        #[arg(long)]
        name: String,
        /// The path to serve. All others get 404.
        #[arg(long, default_value = "/")]
        path: String,
        /// The HTTP service to call, as HOST:PORT.
        #[arg(long)]
        service: Option<String>,
        /// The database to query, as HOST:PORT.
        #[arg(long, conflicts_with = "service")]
        database: Option<String>,
    },
    /// Answer each line of a connection with a name.
    Database {
        /// The address to listen on.
        #[arg(long)]
        listen: SocketAddr,
        /// The name to respond with, as CLUSTER/SERVICE.
        #[arg(long)]
        name: String,
    },
    /// Open a new connection for every request.
    Call {
        /// The address to connect to, as HOST:PORT.
        #[arg(long)]
        target: String,
        /// The expected prefix of the response.
        #[arg(long)]
        expected: String,
        /// The interval between requests, in milliseconds.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        every_ms: u64,
    },
    /// Ask a DNS server for the address of a name.
    Resolve {
        /// The address of the DNS server.
        #[arg(long)]
        server: SocketAddr,
        /// The DNS name to resolve.
        #[arg(long)]
        name: String,
        /// The interval between queries, in milliseconds.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        every_ms: u64,
    },
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    match Cli::parse().command {
        Command::Serve { listen, text } => serve(listen, text).await,
        Command::Healthy { listen } => healthy(listen).await,
        Command::Tier { listen, name, path, service, database } => {
            let next = service.map(NextTier::Service).or(database.map(NextTier::Database));
            HttpTier { name, path, next }.serve(TcpListener::bind(listen).await?).await
        }
        Command::Database { listen, name } => serve_database(name, TcpListener::bind(listen).await?).await,
        Command::Call { target, expected, every_ms } => {
            repeat(TrafficRequest::Call { target, expected }, Duration::from_millis(every_ms)).await
        }
        Command::Resolve { server, name, every_ms } => {
            repeat(TrafficRequest::resolve(server, &name)?, Duration::from_millis(every_ms)).await
        }
    }
}
