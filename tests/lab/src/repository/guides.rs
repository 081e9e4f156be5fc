//! Selects the commands of the manual that need only one machine, in the order in which a reader runs them.

use super::console::{ConsoleEntry, entries};
use super::root;
use anyhow::{Context, Result, ensure};
use std::path::Path;

/// Words that mark a command as needing more than this machine: other programs, a cluster, a browser, or system DNS
/// configuration.
const NON_LOCAL_WORDS: [&str; 11] =
    ["cargo", "kubectl", "helm", "context", "sudo", "subctl", "ui", "dig", "getent", "clusterset", "example"];

/// The docs pages that continue with the federation of by-hand.md, in order. Each comes with commands to run before it
/// (setup) and after it (verification).
const FOLLOW_UP_PAGES: [(&str, &[&str], &[&str]); 11] = [
    ("troubleshoot/check.md", &[], &[]),
    ("guides/what-if.md", &["cp west/manifests/shop.yaml ."], &[]),
    ("troubleshoot/history.md", &[], &[]),
    ("troubleshoot/diagnose.md", &[], &[]),
    ("guides/ui.md", &[], &["sealane --credentials anna status"]),
    ("operate/administrators.md", &[], &["sealane --credentials zoe admin list"]),
    ("operate/certificates.md", &[], &["sealane check shop/cart --from east"]),
    (
        "troubleshoot/failure-modes.md",
        &[LOSE_SERVERS],
        &["sealane token create --cluster south --out south.token"],
    ),
    ("operate/backup.md#Make a backup", &[], &[]),
    (
        "operate/backup.md#Restore",
        &[LOSE_SERVERS, "cp s1/pki/root.key . && rm -r s1"],
        &["sealane check shop/cart --from east"],
    ),
    ("operate/federation-root.md", &[], &[]),
];

const LOSE_SERVERS: &str = "kill $servers; wait $servers; servers=";

/// The values that a reader substitutes for the pages' placeholders.
const PLACEHOLDERS: [(&str, &str); 2] = [("--dir DIR", "--dir s1"), ("s1.example.org", "127.20.0.1")];

/// Reads a page.
pub fn page(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("can not read {}", path.display()))
}

/// Reads a page from `docs`, or only the section that is named after a `#`.
pub fn guide(name: &str) -> Result<String> {
    let Some((file, heading)) = name.split_once('#') else { return page(&root().join("docs").join(name)) };
    let text = guide(file)?;
    let section = text.split("\n## ").find(|section| section.lines().next() == Some(heading));
    section.map(str::to_owned).with_context(|| format!("there is no {name}"))
}

/// The commands in a text that need only this machine.
pub fn local_commands(text: &str) -> Vec<ConsoleEntry> {
    let mut all =
        entries(&PLACEHOLDERS.iter().fold(text.to_owned(), |text, (name, own)| text.replace(name, own)));
    all.retain(|entry| {
        let mut words = entry.text.split(|c: char| !c.is_ascii_alphanumeric());
        !words.any(|word| NON_LOCAL_WORDS.contains(&word)) && !entry.text.contains("s3://")
    });
    all
}

/// Whether a command starts a federation server.
pub fn is_server(command: &str) -> bool {
    command.starts_with("sealane federation run")
}

/// The commands of by-hand.md, where another cluster joins and leaves, followed by those of the later pages.
pub fn by_hand() -> Result<Vec<ConsoleEntry>> {
    let text = guide("start/by-hand.md")?;
    let (begin, end) = text.rsplit_once("\n## ").context("by-hand.md has no last step")?;
    let mut all = local_commands(begin);
    ensure!(all.iter().filter(|entry| is_server(&entry.text)).count() == 3, "not all servers are started");
    all.extend(local_commands(&guide("operate/members.md")?));
    for (name, before, after) in FOLLOW_UP_PAGES {
        let own = local_commands(&guide(name)?);
        ensure!(!own.is_empty(), "nothing of {name} can run here");
        // Run the commands of these docs pages, but do not compare the output: the pages show output from other federations.
        let own = own.iter().map(|entry| entry.text.as_str());
        let texts = before.iter().copied().chain(own).chain(after.iter().copied());
        all.extend(texts.map(|text| ConsoleEntry { text: text.to_owned(), prints: Vec::new() }));
    }
    all.extend(local_commands(end));
    Ok(all)
}
