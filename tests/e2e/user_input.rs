//! Tests that user files are read in any text encoding, that user-supplied text is displayed and never run as a command, and
//! that released flags keep working.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, LocalLab, manifests, wait};
use sealane_lab::ui_session::UiSession;
use sealane_lab::{WAIT_TIMEOUT, in_lab};
use std::path::Path;

const FILE_NAME: &str = "run `sealane cluster remove east` now";

/// Re-saves a file as `>` does in Windows PowerShell: UTF-16 with a byte-order mark, and CRLF.
fn save_as_utf16(path: &Path) -> Result<()> {
    let text = format!("\u{feff}{}", std::fs::read_to_string(path)?.replace('\n', "\r\n"));
    Ok(std::fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>())?)
}

fn add_bom(path: &Path) -> Result<()> {
    Ok(std::fs::write(path, format!("\u{feff}{}\r\n", std::fs::read_to_string(path)?.trim()))?)
}

/// Joins a cluster with a token file that has a byte-order mark.
async fn join_west(lab: &LocalLab, federation: &LocalFederation) -> Result<LabCluster> {
    for directory in ["west/manifests", "west/out", "west/tokens"] {
        lab.directory(directory)?;
    }
    let mut west = LabCluster::stopped(lab, LabClusterSpec::new("west", 3));
    let token = west.root().join("join.token");
    federation.sealane(&["token", "create", "--cluster", "west", "--out", &token.to_string_lossy()]).await?;
    add_bom(&token)?;
    west.apply("shop.namespace", &manifests::namespace("shop"))?;
    west.start_agent().await?;
    Ok(west)
}

#[test]
fn files_saved_on_windows_are_read() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let west = join_west(lab, &federation).await?;

        for name in ["context.json", "identity.key", "identity.pem", "roots.pem"] {
            save_as_utf16(&federation.context.join(name))?;
        }
        ensure!(federation.sealane(&["clusters"]).await?.contains("west"));

        let facts = lab.path().join("facts.yaml");
        std::fs::write(&facts, "clusters:\n  west:\n    down: true\n")?;
        let what_if = ["what-if", "--file", facts.to_str().unwrap()];
        let expected = federation.sealane(&what_if).await?;
        save_as_utf16(&facts)?;
        ensure!(federation.sealane(&what_if).await? == expected);

        let token = west.workload_token("gateway", &["--gateway"]).await?;
        save_as_utf16(&token)?;
        let state = west.root().join("gateway");
        let (inbound, admin) = (west.gateway_listen().to_string(), west.gateway_admin().to_string());
        let files = ["--token-file", token.to_str().unwrap(), "--dir", state.to_str().unwrap()];
        let role = ["proxy", "--role", "gateway", "--inbound", &inbound, "--admin", &admin];
        lab.launcher().start("gateway", &[&role[..], &files].concat())?.ready().await?;

        let token = lab.path().join("server.token");
        federation.sealane(&["token", "create", "--server", "--out", token.to_str().unwrap()]).await?;
        save_as_utf16(&token)?;
        let (state, address) = (lab.path().join("second"), lab.socket(5, 1, 7_443).to_string());
        let status = lab.socket(5, 1, 7_444).to_string();
        let join = ["federation", "join", "--address", &address, "--status-address", &status];
        let files = ["--token-file", token.to_str().unwrap(), "--dir", state.to_str().unwrap()];
        lab.launcher().run(&[&join[..], &files].concat()).await.map(drop)
    });
}

#[test]
fn a_file_name_is_shown_as_text_and_never_as_a_command() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let west =
            LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3).without_gateway()).await?;
        west.apply(FILE_NAME, "kind: [")?;

        let ui = UiSession::open(lab, &federation).await?;
        for path in ["/ui/", "/ui/problems", "/ui/clusters/west"] {
            let (page, _) = wait::until("the page names the file", WAIT_TIMEOUT, async || {
                Ok(Some(ui.get(path).await?).filter(|page| page.contains("now.yaml")))
            })
            .await?;
            ensure!(page.contains(FILE_NAME) && !page.contains(">sealane cluster remove"), "{path}: {page}");
        }
        Ok(())
    });
}

#[test]
fn version_works_for_every_program() {
    in_lab(async |lab| {
        let version = lab.launcher().run(&["--version"]).await?;
        let version = version.split_whitespace().last().context("no version")?;
        for program in ["federation", "agent", "proxy"] {
            for flag in ["--version", "-V"] {
                let printed = lab.launcher().run(&[program, flag]).await?;
                ensure!(
                    printed.trim() == format!("sealane-{program} {version}"),
                    "{program} {flag}: {printed}"
                );
            }
        }
        Ok(())
    });
}

#[test]
fn every_duration_flag_takes_every_unit() {
    let flags: [&[&str]; 9] = [
        &["proxy", "--revoked-timeout"],
        &["proxy", "--drain-timeout"],
        &["proxy", "--linger"],
        &["agent", "run", "--svid-ttl"],
        &["agent", "workload-token", "--ttl"],
        &["federation", "run", "--certificate-ttl"],
        &["token", "create", "--ttl"],
        &["history", "--since"],
        &["status", "--wait"],
    ];
    in_lab(async |lab| {
        for flag in flags {
            // Test only the parsing: arguments are parsed from left to right, so `--help` ends the program once the duration
            // is accepted.
            for (duration, is_valid) in [("1d", true), ("1h30m5000ms", true), ("1y", false)] {
                let output = lab.launcher().output(&[flag, &[duration, "--help"]].concat()).await?;
                let stderr = String::from_utf8_lossy(&output.stderr);
                ensure!(output.status.success() == is_valid, "{flag:?} {duration}: {stderr}");
            }
        }
        Ok(())
    });
}
