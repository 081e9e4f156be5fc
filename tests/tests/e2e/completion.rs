//! `sealane completion`: real shells load the scripts, and offer commands and the names of clusters.

use anyhow::{Context, Result, ensure};
use sealane_demo::harness::{Federation, Site, SiteSpec, wait};
use sealane_runtime::egress;
use sealane_tests::debian::{self, Program};
use sealane_tests::{PATIENCE, binary, in_lab, skip};
use std::path::Path;
use tokio::process::Command;

/// A shell, and how it prints what it would offer for the words that it is given.
struct Shell {
    /// Its name, which is also that of its package.
    name: &'static str,
    /// Where the package has it.
    inside: &'static str,
    /// Without anybody's settings.
    plain: &'static [&'static str],
    script: &'static str,
}

const SHELLS: [Shell; 3] = [
    Shell {
        name: "bash",
        inside: "bin/bash",
        plain: &["--norc", "--noprofile"],
        script: r#"
            source <(sealane completion bash)
            complete -p sealane > /dev/null || exit 1
            COMP_WORDS=(sealane "$@")
            COMP_CWORD=$#
            _sealane
            printf '%s\n' "${COMPREPLY[@]}"
        "#,
    },
    // Its own functions need a terminal: these two take their places.
    Shell {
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
    Shell {
        name: "fish",
        inside: "usr/bin/fish",
        plain: &["--no-config"],
        script: r#"
            sealane completion fish | source
            complete -C "sealane $argv"
        "#,
    },
];

impl Shell {
    /// What it offers for the last of these words, without what that means. `home` has the program.
    async fn offers(
        &self,
        program: &Program,
        home: &Path,
        context: &Path,
        words: &[&str],
    ) -> Result<Vec<String>> {
        let folders = std::env::var_os("PATH").unwrap_or_default();
        let folders = std::iter::once(home.to_owned()).chain(std::env::split_paths(&folders));
        let root = program.binary.parent().and_then(Path::parent).context("it is in no folder")?;
        let mut command = Command::new(&program.binary);
        for variable in egress::VARIABLES {
            command.env_remove(variable);
        }
        command
            .args(self.plain)
            .args(["-c", self.script])
            // Fish takes all that follow as arguments, and the others the first one as their own name.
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
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success() && said.is_empty(), "{}: {}", output.status, said.trim());
        let offered = String::from_utf8(output.stdout)?;
        let names = offered.lines().filter_map(|line| line.split(['\t', ':']).next());
        Ok(names.map(str::to_owned).collect())
    }
}

#[test]
fn shells_offer_commands_and_the_names_of_clusters() {
    in_lab(async |lab| {
        let federation = Federation::of(lab, 1).await?;
        let _west = Site::enrol(&federation, lab, SiteSpec::new("west", 3)).await?;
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
            for (words, expected) in [(&["stat"][..], "status"), (&["clusters", "we"], "west")] {
                let what = format!("{} completes {words:?}", shell.name);
                // Names are left out where the servers do not answer within a second.
                wait::until_true(&what, PATIENCE, async || {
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
