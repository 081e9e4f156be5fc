//! `sealane completion`: shell completion.
//!
//! The shell scripts are small: they pass the command line to this program, which knows its own commands. [`next`]
//! determines what kind of value the last word is, without I/O. This file looks up names from the kubeconfig and the
//! servers. If a lookup fails or is slow, nothing is offered, since a completion cannot show errors.

mod candidates;

use crate::options::credentials_dir;
use anyhow::Result;
use candidates::{CompletionKind, CompletionTarget, next};
use clap::ValueEnum;
use sealane_agent_k8s::kubeconfig::KubeconfigFiles;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::output;
use sealane_client::rest::StatusClient;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// How long a completion waits for names from the servers.
const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The examples of `sealane completion --help`.
pub const HELP: &str = "\
Examples:
  sealane completion bash > /etc/bash_completion.d/sealane
  sealane completion zsh > \"${fpath[1]}/_sealane\"
  sealane completion fish > ~/.config/fish/completions/sealane.fish

In bash, `eval \"$(sealane completion bash)\"` is enough for the current shell. The completion also offers the names of your \
clusters and services, and the contexts of your kubeconfig.";

/// A shell that has a completion script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Shell {
    /// GNU Bash.
    Bash,
    /// The Z shell.
    Zsh,
    /// Fish.
    Fish,
}

/// Prints the completion script for a shell.
///
/// # Errors
/// Fails if standard output cannot be written.
pub fn script(shell: Shell) -> Result<()> {
    let text = match shell {
        Shell::Bash => include_str!("completion/sealane.bash"),
        Shell::Zsh => include_str!("completion/sealane.zsh"),
        Shell::Fish => include_str!("completion/sealane.fish"),
    };
    output::write(text).map(drop)
}

/// Prints the completions of the last word, one per line: the word, a tab and its description. The single line `:path`
/// requests file names.
///
/// # Errors
/// Fails if standard output cannot be written.
pub async fn complete(root: &clap::Command, words: &[String]) -> Result<()> {
    let CompletionTarget { prefix, typed, kind } = next(root, words);
    let names = match kind {
        CompletionKind::Path => return output::write(":path\n").map(drop),
        CompletionKind::Words(words) => words,
        CompletionKind::KubeContext => plain_names(kube_contexts()),
        CompletionKind::Cluster => plain_names(names_from_servers(words, false).await),
        CompletionKind::Service => plain_names(names_from_servers(words, true).await),
    };
    let fitting = names.iter().filter(|(name, _)| name.starts_with(&typed));
    let lines = fitting.map(|(name, description)| format!("{prefix}{name}\t{description}\n"));
    output::write(&lines.collect::<String>()).map(drop)
}

/// Turns names into completions without descriptions. The names are untrusted, so those with shell metacharacters are
/// dropped.
fn plain_names(names: Vec<String>) -> Vec<(String, String)> {
    let is_plain = |name: &String| name.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@+,".contains(c));
    names.into_iter().filter(is_plain).map(|name| (name, String::new())).collect()
}

/// The contexts of the kubeconfig; empty if it is unreadable.
fn kube_contexts() -> Vec<String> {
    let merged = KubeconfigFiles::find(None).read();
    merged.unwrap_or_default().contexts.into_iter().map(|context| context.name).collect()
}

/// The names of all services or clusters; empty if the servers do not respond in time.
async fn names_from_servers(words: &[String], services: bool) -> Vec<String> {
    let is_flag = |word: &String| ["--credentials", "--context"].contains(&word.as_str());
    let directory = credentials_dir(words.iter().skip_while(|word| !is_flag(word)).nth(1).map(PathBuf::from));
    let found = timeout(NAME_LOOKUP_TIMEOUT, fetch_names(&directory, services)).await;
    found.ok().and_then(Result::ok).unwrap_or_default()
}

async fn fetch_names(directory: &Path, services: bool) -> Result<Vec<String>> {
    let client = StatusClient::new(AdminContext::load(directory)?);
    if services {
        let found = client.services().await?.services;
        return Ok(found.into_iter().map(|s| format!("{}/{}", s.namespace, s.name)).collect());
    }
    Ok(client.clusters().await?.clusters.into_iter().map(|cluster| cluster.name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_shell_metacharacters_are_not_offered() {
        let names = ["west", "arn:aws:eks:eu/1", "a b", "$(reboot)", "a\tb"].map(str::to_owned).to_vec();
        let offered: Vec<String> = plain_names(names).into_iter().map(|(name, _)| name).collect();
        assert_eq!(offered, ["west", "arn:aws:eks:eu/1"]);
    }
}
