//! Tests curl, nginx, nghttp2 and tonic through a meshed caller.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{ChildProcess, LabCluster, LocalLab, wait};
use sealane_lab::fixtures::http_mesh as fixture;
use sealane_lab::grpc::EchoClient;
use sealane_tests::third_party::applications::run_client;
use sealane_tests::third_party::debian::{DebianProgram, with_libraries};
use sealane_tests::third_party::nginx;
use sealane_tests::{WAIT_TIMEOUT, in_lab, skip};
use std::net::SocketAddr;
use std::path::PathBuf;

/// The content of the file `small`.
const SMALL: &[u8] = b"hello\n";
/// The size of the file `large`, which exceeds every flow-control window.
const LARGE_BYTES: u32 = 3_000_000;
/// The size of the large cookie.
const COOKIE_BYTES: usize = 30_000;
/// The number of requests of one h2load run. nginx closes a connection after 1,000.
const H2LOAD_REQUESTS: u64 = 1200;

#[test]
fn third_party_http_programs_work_through_a_meshed_caller() {
    let programs = match Programs::find() {
        Ok(programs) => programs,
        Err(error) => {
            return skip("third_party_http_programs_work_through_a_meshed_caller", &format!("{error:#}"));
        }
    };
    in_lab(async |lab| {
        let (_federation, mut east, mut west) = fixture::start_clusters(lab).await?;
        let root = lab.directory("www")?;
        let large: Vec<u8> = (0..LARGE_BYTES / 4).flat_map(u32::to_be_bytes).collect();
        std::fs::write(root.join("small"), SMALL)?;
        std::fs::write(root.join("large"), &large)?;
        let _nginx = serve_files(lab, &programs.nginx, &mut west).await?;
        let pod = fixture::server_pod(lab, &west, "grpc", 2).meshed();
        let _grpc = fixture::start_echo_pod(&mut west, "grpc", pod).await?;
        fixture::export(&west, "grpc")?;
        fixture::start_caller(lab, &mut east, &["web", "h2c", "grpc"]).await?;

        let caller = east.pod("caller")?;
        let (web, h2c) = (caller.calls("shop/web:80")?, caller.calls("shop/h2c:80")?);
        let clients = Clients { programs: &programs, root, large };
        wait::until_true("nginx responds", WAIT_TIMEOUT, async || {
            Ok(clients.curl(web, "small", &[]).await? == SMALL
                && clients.curl(h2c, "small", &["--http2-prior-knowledge"]).await? == SMALL)
        })
        .await?;
        for (address, protocol) in [(web, "--http1.0"), (web, "--http1.1"), (h2c, "--http2-prior-knowledge")]
        {
            clients.check_curl(address, protocol).await.with_context(|| format!("curl {protocol}"))?;
        }
        clients.check_expect_continue(web).await?;
        clients.check_nghttp(h2c).await?;
        clients.check_h2load(web, &["--h1"]).await?;
        clients.check_h2load(h2c, &["--max-concurrent-streams=10"]).await?;
        clients.check_proxy_pass(lab, web).await.context("nginx as a client")?;
        check_grpc(fixture::wait_until_callable(caller, "grpc").await?, &clients.large)
            .await
            .context("tonic")?;
        fixture::check_requests_counted(caller, 3 * H2LOAD_REQUESTS).await
    });
}

/// Exports the lab's folder `www` from nginx: over HTTP/1 as `web`, and over HTTP/2 as `h2c`. PUT stores a file, and
/// `/echo` responds with the request's protocol and cookie.
async fn serve_files(lab: &LocalLab, program: &DebianProgram, site: &mut LabCluster) -> Result<ChildProcess> {
    let pod = fixture::server_pod(lab, site, "web", 1).meshed();
    let [web, h2c] = [8080, 8081].map(|port| SocketAddr::from((pod.address, port)));
    let directives = format!(
        "server {{ listen {web}; listen {h2c} http2; root \"{}\"; dav_methods PUT; \
         location = /echo {{ return 200 \"$server_protocol $http_cookie\"; }} }}",
        lab.directory("www")?.display()
    );
    let process = nginx::start(lab, program, "nginx-server", &directives, web).await?;
    site.start_pod(pod).await?;
    for (service, listen) in [("web", web), ("h2c", h2c)] {
        site.add_endpoint(service, "web-1", listen.port())?;
        fixture::export(site, service)?;
    }
    Ok(process)
}

async fn check_grpc(address: SocketAddr, large: &[u8]) -> Result<()> {
    let mut client = EchoClient::connect(address).await?;
    let messages: [&[u8]; 3] = [b"", SMALL, large];
    for message in messages {
        client.unary(message).await?;
    }
    client.check_error_status().await?;
    client.ping_pong(&messages).await
}

struct Programs {
    curl: DebianProgram,
    nginx: DebianProgram,
    nghttp: DebianProgram,
    h2load: DebianProgram,
}

impl Programs {
    fn find() -> Result<Self> {
        let h2load = with_libraries("nghttp2-client", "h2load", "usr/bin/h2load")?;
        Ok(Programs {
            curl: with_libraries("curl", "curl", "usr/bin/curl")?,
            nginx: with_libraries("nginx", "nginx", "usr/sbin/nginx")?,
            nghttp: h2load.sibling("nghttp")?,
            h2load,
        })
    }
}

struct Clients<'a> {
    programs: &'a Programs,
    /// The folder that nginx serves.
    root: PathBuf,
    /// The content of the file `large`.
    large: Vec<u8>,
}

impl Clients<'_> {
    async fn curl(&self, address: SocketAddr, path: &str, options: &[&str]) -> Result<Vec<u8>> {
        let url = format!("http://{address}/{path}");
        let common = ["-q", "--silent", "--show-error", "--fail", "--noproxy", "*", &url];
        run_client(&self.programs.curl, &[&common[..], options].concat(), None).await
    }

    /// Uploads the file `large`, and checks what nginx stored. Returns curl's output.
    async fn upload(&self, address: SocketAddr, options: &[&str]) -> Result<String> {
        let (source, stored) = (self.root.join("large").display().to_string(), self.root.join("upload"));
        let output = self.curl(address, "upload", &[options, &["--upload-file", &source]].concat()).await?;
        ensure!(std::fs::read(&stored)? == self.large, "the upload differs");
        std::fs::remove_file(stored)?;
        Ok(String::from_utf8(output)?)
    }

    /// Checks a download, an upload and a large cookie, and that nginx sees the client's protocol version.
    async fn check_curl(&self, address: SocketAddr, protocol: &str) -> Result<()> {
        ensure!(self.curl(address, "large", &[protocol]).await? == self.large, "the download differs");
        self.upload(address, &[protocol]).await?;
        let cookie = format!("session={}", "c".repeat(COOKIE_BYTES));
        let echo = self.curl(address, "echo", &[protocol, "--header", &format!("Cookie: {cookie}")]).await?;
        let version =
            protocol.strip_prefix("--http").filter(|version| version.starts_with('1')).unwrap_or("2.0");
        let expected = format!("HTTP/{version} {cookie}");
        ensure!(
            echo == expected.as_bytes(),
            "nginx got {:.40}, {} bytes",
            String::from_utf8_lossy(&echo),
            echo.len()
        );
        Ok(())
    }

    async fn check_expect_continue(&self, address: SocketAddr) -> Result<()> {
        let expect = ["--header", "Expect: 100-continue", "--expect100-timeout", "20", "--dump-header", "-"];
        for framing in [&[][..], &["--header", "Transfer-Encoding: chunked"]] {
            let heads = self.upload(address, &[&expect[..], framing].concat()).await?;
            ensure!(heads.starts_with("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 201 "), "{framing:?}: {heads}");
        }
        Ok(())
    }

    /// Downloads with a 16 KiB stream window, padding and a CONTINUATION frame.
    async fn check_nghttp(&self, address: SocketAddr) -> Result<()> {
        let url = format!("http://{address}/large");
        let args = ["--window-bits=14", "--padding=32", "--continuation", &url];
        let body = run_client(&self.programs.nghttp, &args, None).await?;
        ensure!(body == self.large, "nghttp got {} bytes", body.len());
        Ok(())
    }

    async fn check_h2load(&self, address: SocketAddr, options: &[&str]) -> Result<()> {
        let (requests, url) = (format!("--requests={H2LOAD_REQUESTS}"), format!("http://{address}/small"));
        let args = [options, &["--clients=4", &requests, &url]].concat();
        let output = String::from_utf8(run_client(&self.programs.h2load, &args, None).await?)?;
        let expected =
            [format!("{H2LOAD_REQUESTS} succeeded, 0 failed, 0 errored"), format!("{H2LOAD_REQUESTS} 2xx")];
        ensure!(expected.iter().all(|text| output.contains(text)), "h2load {options:?}:\n{output}");
        Ok(())
    }

    /// Calls through `proxy_pass`: with nginx's default of HTTP/1.0, and with a pool of HTTP/1.1 connections.
    async fn check_proxy_pass(&self, lab: &LocalLab, upstream: SocketAddr) -> Result<()> {
        let [default, pooled] = [8000, 8001].map(|port| SocketAddr::new(upstream.ip(), port));
        let directives = format!(
            "upstream pool {{ server {upstream}; keepalive 4; }} proxy_next_upstream off; \
             server {{ listen {default}; location / {{ proxy_pass http://{upstream}; }} }} \
             server {{ listen {pooled}; location / {{ proxy_pass http://pool; proxy_http_version 1.1; \
             proxy_set_header Connection \"\"; }} }}"
        );
        let _nginx = nginx::start(lab, &self.programs.nginx, "nginx-client", &directives, pooled).await?;
        for address in [default, pooled] {
            ensure!(self.curl(address, "large", &[]).await? == self.large, "the download differs");
            self.upload(address, &[]).await?;
        }
        self.check_h2load(pooled, &["--h1"]).await
    }
}
