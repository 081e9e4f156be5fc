//! Tests the systemd units of the Debian packages.

use anyhow::{Context, Result};
use clap::Parser;
use sealane::args::Args;
use sealane_lab::repository::root;

/// Reads the value of a key from a file in `packaging`, even if the line is commented out.
fn setting(file: &str, key: &str) -> Result<String> {
    let text =
        std::fs::read_to_string(root().join("packaging").join(file)).with_context(|| file.to_owned())?;
    let found = text.lines().find_map(|line| line.trim_start_matches('#').strip_prefix(key));
    Ok(found.with_context(|| format!("{file} has no {key}"))?.to_owned())
}

#[test]
fn every_unit_starts_what_the_program_understands() -> Result<()> {
    let units = [
        ("systemd/sealane-server.service", "etc/server.env"),
        ("systemd/sealane-agent.service", "etc/agent.env"),
        ("systemd/sealane-proxy@.service", "etc/proxy-gateway.env"),
    ];
    for (unit, options) in units {
        let start = setting(unit, "ExecStart=")?.replace("%i", "gateway");
        let line = start.replace("$SEALANE_OPTIONS", &setting(options, "SEALANE_OPTIONS=")?);
        Args::try_parse_from(line.split_whitespace()).with_context(|| format!("{unit}: {line}"))?;
    }
    Ok(())
}

#[test]
fn every_role_has_its_own_user() -> Result<()> {
    let user = |unit: &str| setting(&format!("systemd/sealane-{unit}.service"), "User=");
    assert_eq!(
        [user("server")?, user("agent")?, user("proxy@")?],
        ["sealane", "sealane-agent", "sealane-proxy"]
    );
    Ok(())
}

#[test]
fn the_proxy_unit_keeps_the_key_directory_of_the_ingress_guide() -> Result<()> {
    let unit = "systemd/sealane-proxy@.service";
    let directory = setting(unit, "RuntimeDirectory=")?.replace("%i", "ingress");
    let guide = std::fs::read_to_string(root().join("docs/guides/ingress.md"))?;
    assert!(guide.contains(&format!("--key-dir /run/{directory}")), "{directory}");
    assert_eq!(setting(unit, "RuntimeDirectoryPreserve=")?, "restart");
    Ok(())
}
