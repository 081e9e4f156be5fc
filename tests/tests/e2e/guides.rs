//! Tests the documentation's commands. Every `sealane` command must parse. Commands that need only this machine are run as a
//! user would, in one shell across pages.

use anyhow::{Context, Result, ensure};
use clap::Parser;
use sealane::args::Args;
use sealane_tests::charts::root;
use sealane_tests::third_party::shell::{ConsoleEntry, commands, entries};
use sealane_tests::{beside_others, binary, kind_lab, skip, tools};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::timeout;

/// The timeout for running all documentation pages.
const GUIDES_TIMEOUT: Duration = Duration::from_secs(420);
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
/// The page whose commands must all go through an HTTP proxy.
const HTTP_PROXY_PAGE: &str = "http-proxy.md";
/// The pages with `kubectl` or `helm` commands that the kind lab does not run.
const KIND_LAB_EXEMPT_PAGES: [&str; 6] =
    ["backup.md", "certificates.md", "federation-root.md", "members.md", "node-mode.md", "sessions.md"];
/// The pages whose commands `kubernetes::routes::guides` runs.
const ROUTE_GUIDES: [&str; 4] = ["canary.md", "rollouts.md", "ingress.md", "spill-over.md"];
/// The exit code if a network namespace is unavailable.
const UNSUPPORTED_EXIT_CODE: i32 = 77;

/// Every page of the documentation.
fn pages() -> Result<Vec<PathBuf>> {
    let mut pages = vec![root().join("README.md"), root().join("CONTRIBUTING.md")];
    for folder in ["docs", "terraform", "kind-configs"] {
        pages.extend(tools::files(&root().join(folder), &["md"])?);
    }
    Ok(pages)
}

/// The pages in `docs` whose commands neither the kind lab nor the test of the route guides runs.
fn pages_outside_kind_lab() -> Result<Vec<PathBuf>> {
    let in_lab = kind_lab::pages()?;
    let mut pages = tools::files(&root().join("docs"), &["md"])?;
    pages.retain(|page| !in_lab.contains(page) && !ROUTE_GUIDES.iter().any(|name| page.ends_with(name)));
    Ok(pages)
}

fn page(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("can not read {}", path.display()))
}

/// Extracts the arguments of `sealane` from a command, also if it runs under sudo or in a pod through kubectl.
fn sealane_arguments(words: &[String]) -> Option<&[String]> {
    let is_own = |word: &String| word.rsplit('/').next() == Some("sealane");
    let at = (0..words.len()).rev().find(|at| {
        is_own(&words[*at])
            && at
                .checked_sub(1)
                .is_none_or(|before| ["--", "sealane", "command"].contains(&words[before].as_str()))
    })?;
    Some(&words[at + 1..])
}

#[test]
fn the_program_understands_every_command_of_the_documentation() -> Result<()> {
    let (mut seen, mut refused) = (0, Vec::new());
    for path in pages()? {
        for entry in entries(&page(&path)?) {
            for words in commands(&entry.text).with_context(|| entry.text.clone())? {
                let Some(words) = sealane_arguments(&words) else { continue };
                seen += 1;
                if let Err(error) = Args::try_parse_from([&["sealane".to_owned()], words].concat()) {
                    refused.push(format!("{}: {}: {error}", path.display(), words.join(" ")));
                }
            }
        }
    }
    ensure!(refused.is_empty(), "{}", refused.join("\n"));
    ensure!(seen > 50, "only {seen} commands were found");
    ensure!(pages()?.contains(&root().join("terraform/README.md")), "the modules' pages were not read");
    Ok(())
}

/// Reads a page from `docs`, or only the section that is named after a `#`.
fn guide(name: &str) -> Result<String> {
    let Some((file, heading)) = name.split_once('#') else { return page(&root().join("docs").join(name)) };
    let text = guide(file)?;
    let section = text.split("\n## ").find(|section| section.lines().next() == Some(heading));
    section.map(str::to_owned).with_context(|| format!("there is no {name}"))
}

/// The commands in a text that need only this machine.
fn local_commands(text: &str) -> Vec<ConsoleEntry> {
    let mut all =
        entries(&PLACEHOLDERS.iter().fold(text.to_owned(), |text, (name, own)| text.replace(name, own)));
    all.retain(|entry| {
        let mut words = entry.text.split(|c: char| !c.is_ascii_alphanumeric());
        !words.any(|word| NON_LOCAL_WORDS.contains(&word)) && !entry.text.contains("s3://")
    });
    all
}

fn is_server(command: &str) -> bool {
    command.starts_with("sealane federation run")
}

/// The commands of by-hand.md, where another cluster joins and leaves, followed by those of the later pages.
fn by_hand() -> Result<Vec<ConsoleEntry>> {
    let text = guide("start/by-hand.md")?;
    let (begin, end) = text.split_once("\n## 6.").context("by-hand.md has no last step")?;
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

#[test]
fn no_page_has_a_command_that_could_run_here_and_does_not() -> Result<()> {
    let run = by_hand()?;
    let is_left_out = |entry: &ConsoleEntry| {
        entry.text.starts_with("sealane ") && run.iter().all(|other| other.text != entry.text)
    };
    for path in pages_outside_kind_lab()?.into_iter().filter(|path| !path.ends_with(HTTP_PROXY_PAGE)) {
        let left: Vec<ConsoleEntry> = local_commands(&page(&path)?).into_iter().filter(is_left_out).collect();
        ensure!(left.is_empty(), "add {} to FOLLOW_UP_PAGES: {left:?}", path.display());
    }
    Ok(())
}

#[test]
fn pages_with_kubernetes_commands_run_in_the_kind_lab() -> Result<()> {
    for path in pages_outside_kind_lab()? {
        let needs_cluster =
            |entry: &ConsoleEntry| entry.text.starts_with("kubectl ") || entry.text.starts_with("helm ");
        let is_exempt = KIND_LAB_EXEMPT_PAGES.iter().any(|name| path.ends_with(name));
        ensure!(
            is_exempt || !entries(&page(&path)?).iter().any(needs_cluster),
            "add {} to {}",
            path.display(),
            kind_lab::PAGES_SCRIPT
        );
    }
    Ok(())
}

/// The documented signature check must name this repository: a signer identity without it would match any project's release.
#[test]
fn the_signature_of_a_release_is_checked_for_this_repository() -> Result<()> {
    let workflow = ".github/workflows/release.yml";
    let all = entries(&guide("start/download.md")?);
    let check = all.iter().find(|entry| entry.text.starts_with("cosign ")).context("no cosign")?;
    let identity = format!("--certificate-identity URL/{workflow}@refs/tags/vVERSION ");
    ensure!(check.text.contains(&identity) && root().join(workflow).exists(), "{}", check.text);
    Ok(())
}

/// Builds a script that retries commands that ran too early, as a user would.
fn script(all: &[ConsoleEntry]) -> String {
    let mut script = format!(
        r#"ip link set lo up || exit {UNSUPPORTED_EXIT_CODE}
try() {{
  for _ in $(seq 150); do eval "$1" && return; sleep 0.2; done
  echo "this does not succeed: $1" >&2
  exit 3
}}
"#
    );
    for ConsoleEntry { text, .. } in all {
        // Do not retry a command that contains `wait`: it returns a failure code for a killed process.
        let how = if text.contains("wait") { "eval" } else { "try" };
        // Run servers in the background, where a user would open another shell.
        let text = if is_server(text) {
            format!("{} & servers=\"$servers $!\"", text.trim_end_matches('&'))
        } else {
            text.clone()
        };
        script.push_str(&format!("{how} '{}'\n", text.replace('\'', r"'\''")));
    }
    script.push_str("exit 0\n");
    script
}

#[test]
fn the_guides_for_one_machine_work_from_the_first_command_to_the_last() {
    beside_others(async || {
        let mut all = by_hand()?;
        if Command::new("jq").arg("--version").output().await.is_err() {
            skip("the commands of the guides that read JSON", "needs jq");
            all.retain(|entry| !entry.text.starts_with("jq "));
        }
        ensure!(all.len() > 30, "only {} commands can run here", all.len());
        let home = tempfile::tempdir()?;
        std::os::unix::fs::symlink(binary::path()?, home.path().join("sealane"))?;
        let path = std::env::var("PATH").unwrap_or_default();
        // Run the guides in a private network namespace, where the addresses that they use are free. Every process that the
        // shell starts ends with it.
        let mut command = Command::new("unshare");
        command.args(["-rn", "--pid", "--fork", "--kill-child", "bash", "-c", &script(&all)]);
        command.env("HOME", home.path()).env("PATH", format!("{}:{path}", home.path().display()));
        command
            .current_dir(home.path())
            .env_remove("SEALANE_CREDENTIALS")
            .env_remove("SEALANE_CONTEXT")
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = timeout(GUIDES_TIMEOUT, command.output())
            .await
            .context("the guides do not come to their end")??;
        let stderr = String::from_utf8_lossy(&output.stderr);
        // unshare exits with 1 if the kernel refuses the namespace.
        if matches!(output.status.code(), Some(1 | UNSUPPORTED_EXIT_CODE)) {
            let reason = format!("needs unshare and ip, and the right to use them: {stderr}");
            skip("the_guides_for_one_machine_work_from_the_first_command_to_the_last", &reason);
            return Ok(());
        }
        let printed = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "{}:\n{printed}\n{stderr}", output.status);
        let mut lines = printed.lines();
        for expected in all.iter().flat_map(|entry| &entry.prints) {
            ensure!(
                lines.any(|line| line == expected),
                "{expected:?} is not printed where it should be:\n{printed}"
            );
        }
        ensure!(!home.path().join("sealane-try").exists(), "the last command leaves files behind");
        Ok(())
    });
}
