//! `sealane completion`: real shells load the scripts, and offer commands and the names of clusters.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{LabCluster, LabClusterSpec, LocalFederation, wait};
use sealane_runtime::egress;
use sealane_tests::third_party::debian::{self, DebianProgram};
use sealane_tests::{WAIT_TIMEOUT, binary, in_lab, skip};
use std::path::Path;
use tokio::process::Command;

/// A shell, with a script that prints its completions for given words.
struct CompletionShell {
    /// The name of the shell and of its package.
    name: &'static str,
    /// The path of the shell's binary in its Debian package.
    inside: &'static str,
    /// The flags that make the shell skip the user's configuration files.
    plain: &'static [&'static str],
    script: &'static str,
}

const SHELLS: [CompletionShell; 3] = [
    CompletionShell {
        name: "bash",
        inside: "bin/bash",
        plain: &["--norc", "--noprofile"],
        script: r#"
            eval "$(sealane completion bash)"
            complete -p sealane > /dev/null || exit 1
            COMP_WORDS=(sealane "$@")
            COMP_CWORD=$#
            _sealane
            printf '%s\n' "${COMPREPLY[@]}"
        "#,
    },
    // zsh's completion functions need a terminal, so replace `compdef` and `_describe` with stubs.
    CompletionShell {
        name: "zsh",
        inside: "bin/zsh",
        plain: &["-f"],
        script: r#"
            module_path+=("$ROOT"/usr/lib/*/zsh/*(N/))
            compdef() { [[ "$*" == "_sealane sealane" ]] || exit 1 }
            _describe() { print -rl -- "${(@P)2}" }
            eval "$(sealane completion zsh)"
            words=(sealane "$@")
            CURRENT=$(($# + 1))
            _sealane
        "#,
    },
    CompletionShell {
        name: "fish",
        inside: "usr/bin/fish",
        plain: &["--no-config"],
        script: r#"
            sealane completion fish | source
            complete -C "sealane $argv"
        "#,
    },
];

impl CompletionShell {
    /// The completions for the last word, without descriptions. `home` contains the program.
    async fn offers(
        &self,
        program: &DebianProgram,
        home: &Path,
        context: &Path,
        words: &[&str],
    ) -> Result<Vec<String>> {
        let folders = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::iter::once(home.to_owned()).chain(std::env::split_paths(&folders));
        let root = program.binary.parent().and_then(Path::parent).context("it is in no folder")?;
        let mut command = Command::new(&program.binary);
        for variable in egress::PROXY_ENV_VARS {
            command.env_remove(variable);
        }
        command
            .args(self.plain)
            .args(["-c", self.script])
            // Fish passes all remaining words to the script as arguments. The other shells use the first as `$0`, so give
            // them a dummy.
            .args((self.name != "fish").then_some(self.name))
            .args(words)
            .envs(program.environment.iter().cloned())
            .env("PATH", std::env::join_paths(folders)?)
            .env("HOME", home)
            .env("ROOT", root)
            .env("SEALANE_CREDENTIALS", context)
            .stdin(std::process::Stdio::null())
            .kill_on_drop(true);
        let output = command.output().await.with_context(|| format!("cannot run {}", self.name))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && stderr.is_empty(), "{}: {}", output.status, stderr.trim());
        let offered = String::from_utf8(output.stdout)?;
        let names = offered.lines().filter_map(|line| line.split(['\t', ':']).next());
        Ok(names.map(str::to_owned).collect())
    }
}

#[test]
fn shells_offer_commands_and_the_names_of_clusters() {
    in_lab(async |lab| {
        let federation = LocalFederation::of(lab, 1).await?;
        let _west = LabCluster::enrol(&federation, lab, LabClusterSpec::new("west", 3)).await?;
        let home = lab.directory("shells")?;
        std::os::unix::fs::symlink(binary::path()?, home.join("sealane"))?;
        for shell in &SHELLS {
            let program = match debian::with_libraries(shell.name, shell.name, shell.inside) {
                Ok(program) => program,
                Err(error) => {
                    skip(&format!("the completion of {}", shell.name), &format!("{error:#}"));
                    continue;
                }
            };
            for (words, expected) in [(&["statu"][..], "status"), (&["clusters", "we"], "west")] {
                let what = format!("{} completes {words:?}", shell.name);
                // Retry, because completion omits the cluster names if the servers do not respond within a second.
                wait::until_true(&what, WAIT_TIMEOUT, async || {
                    let offered = shell.offers(&program, &home, &federation.context, words).await?;
                    ensure!(offered == [expected], "it offers {offered:?}");
                    Ok(true)
                })
                .await?;
            }
        }
        Ok(())
    });
}
