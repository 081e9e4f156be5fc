//! Runs `./test` and `.ci/run` in a workspace of five tiny crates. They must never pass without running what was asked for.

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use sealane_demo::harness::wait;
use sealane_lab::{WAIT_TIMEOUT, beside_others, repository};
use std::fs;
use std::process::Stdio;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

const SCRIPTS: [&str; 3] = ["test", "tests/runner", ".ci/run"];

/// The packages that the script selects by name, and one that it builds late.
const PACKAGES: [&str; 5] =
    ["sealane", "sealane-tests", "sealane-proxy", "sealane-manual-tests", "sealane-agent"];

/// The unit tests of the package `sealane`.
const TESTS: &str = r#"#[cfg(test)]
mod tests {
    #[test]
    fn passes() {}

    #[test]
    #[ignore]
    fn fails() {
        panic!("{}: the cause", "context ".repeat(50));
    }

    #[test]
    #[ignore]
    fn skips() {
        let list = std::env::var("SEALANE_SKIPPED").unwrap();
        std::fs::write(list, "no browser\n").unwrap();
    }

    #[test]
    #[ignore]
    fn hangs() {
        std::fs::write("../started", "").unwrap();
        std::thread::sleep(std::time::Duration::from_secs(120));
    }
}
"#;

struct ScriptWorkspace(TempDir);

impl ScriptWorkspace {
    async fn new() -> Result<Self> {
        let workspace = ScriptWorkspace(tempfile::tempdir()?);
        workspace.write("Cargo.toml", &format!("[workspace]\nresolver = '3'\nmembers = {PACKAGES:?}\n"))?;
        for name in PACKAGES {
            let manifest = format!("[package]\nname = \"{name}\"\nedition = '2024'\n");
            workspace.write(&format!("{name}/Cargo.toml"), &manifest)?;
            workspace.write(&format!("{name}/src/lib.rs"), if name == "sealane" { TESTS } else { "\n" })?;
        }
        // `cp` writes the scripts, because a file cannot run while a fork of this process has it open for writing.
        let mut copy = Command::new("cp");
        copy.current_dir(repository::root())
            .args(["--parents", "--recursive"])
            .args(SCRIPTS)
            .arg(workspace.0.path());
        ensure!(copy.status().await?.success(), "cannot copy the scripts");
        workspace.write("tests/tiers", "unit *\n")?;
        workspace.write(".gitignore", "/target\n")?;
        workspace.expect("git init", 0, "").await?;
        workspace.expect("cargo generate-lockfile --offline", 0, "").await?;
        Ok(workspace)
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        let path = self.0.path().join(file);
        fs::create_dir_all(path.parent().context("no folder")?)?;
        Ok(fs::write(path, text)?)
    }

    /// A command line, without the settings of the run that this test is part of.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["-c", &format!("exec env {line}")]).current_dir(self.0.path());
        command.env_remove("SEALANE_BIN").env("SEALANE_TOOLS", "target/tools");
        command.env_remove("CI").env_remove("RUST_TEST_NOCAPTURE").kill_on_drop(true);
        command.envs([("CARGO_TARGET_DIR", "target"), ("CARGO_BUILD_BUILD_DIR", "target")]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command line, and checks its exit code and that it prints this text.
    async fn expect(&self, line: &str, code: i32, text: &str) -> Result<()> {
        let output = timeout(WAIT_TIMEOUT, self.command(line).output()).await.context(line.to_owned())??;
        let (status, printed) = (output.status, String::from_utf8([output.stdout, output.stderr].concat())?);
        ensure!(status.code() == Some(code) && printed.contains(text), "{line}: {status}\n{printed}");
        Ok(())
    }

    /// Writes a test that records each of its runs, and fails while a file `target/NAME.fails` exists.
    fn write_recording_test(&self, name: &str, function: &str) -> Result<()> {
        let test = format!(
            r#"#[test]
fn {function}() {{
    std::fs::File::create_new("../target/ran/{name}").unwrap();
    assert!(std::fs::read("../target/{name}.fails").is_err());
}}
"#
        );
        self.write(&format!("sealane-tests/tests/{name}.rs"), &test)
    }

    /// Runs a command line, and checks that it runs exactly these recording tests. A test fails if it runs twice.
    async fn expect_runs(&self, line: &str, code: i32, expected: &[&str]) -> Result<()> {
        let folder = self.0.path().join("target/ran");
        fs::create_dir_all(&folder)?;
        self.expect(line, code, "processor").await?;
        let mut ran: Vec<_> = fs::read_dir(&folder)?.map(|it| Ok(it?.file_name())).collect::<Result<_>>()?;
        ran.sort();
        ensure!(ran == expected, "{line} ran {ran:?}, not {expected:?}");
        Ok(fs::remove_dir_all(folder)?)
    }
}

#[test]
fn script_passes_only_if_the_selected_tests_ran_and_passed() {
    beside_others(async || {
        let workspace = ScriptWorkspace::new().await?;
        for (line, code, text) in [
            ("./test", 0, "tests::passes ... ok"),
            ("./test unit sealane > >(tail -n 2)", 0, "total "),
            ("./test unit -- sealane passes", 0, "tests::passes ... ok"),
            ("./test e2e fails -- --ignored", 1, "FAILED   tests::fails"),
            ("./test e2e fails -- --ignored | grep -F '[...]'", 0, "the cause"),
            ("./test e2e fails", 1, "selects no test"),
            ("./test e2e misspelt", 1, "selects no test"),
            ("./test unit misspelt", 1, "there is no crate misspelt"),
            ("./test ci --misspelt", 64, "takes only --resume"),
            ("./test parts", 0, "static\n"),
            ("./test nightly misspelt", 64, "has no part 'misspelt'"),
            ("./test e2e skips --ignored", 0, "nothing failed, but"),
            ("./test e2e skips --ignored", 0, "SKIPPED  no browser"),
            ("CI=true ./test e2e skips --ignored", 1, "what is skipped is a failure"),
        ] {
            workspace.expect(line, code, text).await?;
        }
        for (rules, text) in [
            ("unit *::fails\n", "no rule matches sealane::tests::passes"),
            ("e2e *::renamed\nunit *\n", "*::renamed matches no test"),
            ("misspelt *\n", "no tier runs the group misspelt"),
        ] {
            workspace.write("tests/tiers", rules)?;
            workspace.expect("./test list", 1, text).await?;
        }
        workspace.write("tests/tiers", "unit *\n")?;
        workspace.expect("echo 'run_listed() { : \"$unset\"; }' >>tests/runner/binaries.sh", 0, "").await?;
        workspace.expect("./test unit", 1, "FAILED   unit").await?;
        workspace.write("sealane/src/lib.rs", &format!("{TESTS}compile_error!(\"broken\");\n"))?;
        workspace.expect("./test unit sealane passes", 1, "FAILED   build and lints").await
    });
}

#[test]
fn ci_runs_each_test_once_and_resumes_only_what_passed_with_the_same_inputs() {
    const ALL: [&str; 5] = ["charts", "e2e", "kubernetes", "late", "pure"];
    const RESUME: &str = "./test ci --resume";
    beside_others(async || {
        let workspace = ScriptWorkspace::new().await?;
        // On a busy machine, a build at the lowest priority would time out.
        workspace.expect("ln -s /bin/true tests/runner/renice", 0, "").await?;
        workspace.write("sealane-tests/src/bin/clusters.rs", "fn main() {}\n")?;
        workspace.write("sealane-agent/src/main.rs", "fn main() {}\n")?;
        workspace.write("tests/inputs", "e2e::* page.md\n")?;
        workspace.write(
            "tests/tiers",
            "charts charts::*\ne2e-exclusive e2e::*\nclusters-flat kubernetes::*\nunit-pure pure::*\nunit *\n",
        )?;
        ALL.iter().try_for_each(|name| workspace.write_recording_test(name, "runs"))?;
        workspace.expect_runs(RESUME, 0, &ALL).await?;
        workspace.expect_runs(RESUME, 0, &[]).await?;
        workspace.expect_runs("./test integration", 0, &["charts", "kubernetes"]).await?;

        workspace.write("target/late.fails", "")?;
        workspace.expect_runs("./test ci", 1, &ALL).await?;
        fs::remove_file(workspace.0.path().join("target/late.fails"))?;
        workspace.expect_runs(RESUME, 0, &["late"]).await?;
        workspace.write("page.md", "changed")?;
        workspace.write_recording_test("charts", "changed")?;
        workspace.expect_runs(RESUME, 0, &["charts", "e2e"]).await?;
        workspace.write("sealane-tests/src/bin/clusters.rs", "fn main() {\n    println!();\n}\n")?;
        workspace.expect_runs(RESUME, 0, &["charts", "e2e", "kubernetes"]).await?;
        workspace.write("values.yaml", "changed")?;
        workspace.expect_runs(RESUME, 0, &ALL).await
    });
}

#[test]
fn ci_checks_a_clean_copy_that_keeps_its_target_and_unchanged_files() {
    const CHECKS: &str = r#"#!/bin/sh
cd "$(dirname "$0")/.." && mkdir -p target
echo "changed:" $(find . -name '*.txt' -newer target/built | sort) "present:" *.txt .
touch left-over.txt target/built
test ! -e fails.txt
"#;
    beside_others(async || {
        let workspace = ScriptWorkspace::new().await?;
        workspace.write(".ci/checks", CHECKS)?;
        let commit = "git -c user.name=a -c user.email=a@example.org commit --no-gpg-sign --no-verify -m a";
        for (line, code, text) in [
            ("chmod +x .ci/checks", 0, ""),
            ("touch edited.txt fails.txt same.txt", 0, ""),
            ("git add --all", 0, ""),
            (commit, 0, ""),
            (".ci/run", 1, "present: edited.txt fails.txt same.txt ."),
            ("test -e .git/green", 1, ""),
            ("mv fails.txt new.txt", 0, ""),
            ("touch same.txt", 0, ""),
            // A restored cache has other file attributes than Git's index has recorded.
            ("touch -d 2020-01-01 target/tools/checkout/same.txt", 0, ""),
            ("echo a >edited.txt", 0, ""),
            (".ci/run", 0, "changed: ./edited.txt ./new.txt present: edited.txt new.txt same.txt ."),
            ("git add --all", 0, ""),
            ("git write-tree | cmp - .git/green", 0, ""),
        ] {
            workspace.expect(line, code, text).await?;
        }
        Ok(())
    });
}

#[test]
fn sigterm_to_the_script_stops_the_running_test() {
    beside_others(async || {
        let workspace = ScriptWorkspace::new().await?;
        workspace.expect("./test unit sealane", 0, "tests::hangs ... ignored").await?;
        let script = workspace.command("./test unit sealane hangs --ignored 4>&2").spawn()?;
        let started = workspace.0.path().join("started");
        wait::until_true("the test runs", WAIT_TIMEOUT, async || Ok(started.exists())).await?;
        let pid =
            script.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("the script has ended")?;
        kill_process(pid, Signal::TERM)?;
        // The test inherits the script's stderr as descriptor 4, so the output ends only when both have exited.
        let output =
            timeout(WAIT_TIMEOUT, script.wait_with_output()).await.context("the test still runs")??;
        ensure!(!output.status.success(), "a stopped run passed");
        Ok(())
    });
}
