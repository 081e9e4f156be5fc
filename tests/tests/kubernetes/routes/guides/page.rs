//! Runs the commands of a guide in the test clusters.

use anyhow::{Context, Result, ensure};
use sealane_lab::repository::console::{self, ConsoleEntry};
use sealane_tests::binary;
use sealane_tests::charts::root;
use sealane_tests::clusters::command::run;
use sealane_tests::clusters::{Environment, note};
use std::collections::VecDeque;
use std::time::Duration;
use tempfile::TempDir;

const GUIDE_COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

/// A guide's remaining commands, and a folder with its files.
pub(super) struct GuidePage<'a> {
    environment: &'a Environment,
    commands: VecDeque<ConsoleEntry>,
    folder: TempDir,
}

impl<'a> GuidePage<'a> {
    /// Reads a page of `docs/guides`.
    pub(super) fn open(environment: &'a Environment, name: &str) -> Result<Self> {
        Self::parse(environment, &std::fs::read_to_string(root().join("docs/guides").join(name))?)
    }

    /// Finds a page's commands, and saves each YAML block whose first line is a comment with a file name.
    pub(super) fn parse(environment: &'a Environment, text: &str) -> Result<Self> {
        let folder = TempDir::new()?;
        for block in text.split("\n```yaml\n# ").skip(1).filter_map(|rest| rest.split("\n```").next()) {
            let (file, content) = block.split_once('\n').context("an empty block")?;
            std::fs::write(folder.path().join(file), content)?;
        }
        let commands = console::entries(text).into();
        Ok(GuidePage { environment, commands, folder })
    }

    /// The content of one of the guide's files.
    pub(super) fn file(&self, name: &str) -> Result<String> {
        std::fs::read_to_string(self.folder.path().join(name))
            .with_context(|| format!("the guide has no {name}"))
    }

    /// Replaces a text in the guide's files and in its remaining commands, as a reader does.
    pub(super) fn replace(&mut self, from: &str, to: &str) -> Result<()> {
        for command in &mut self.commands {
            command.text = command.text.replace(from, to);
        }
        for file in std::fs::read_dir(&self.folder)? {
            let path = file?.path();
            std::fs::write(&path, std::fs::read_to_string(&path)?.replace(from, to))?;
        }
        Ok(())
    }

    /// Like [`Self::run_through`], but a command must fail with this exit code.
    pub(super) async fn expect_failure(&mut self, text: &str, code: u8) -> Result<()> {
        let error = self.run_through(text).await.err().with_context(|| format!("{text} succeeds"))?;
        ensure!(error.to_string().contains(&format!("(exit status: {code})")), error);
        Ok(())
    }

    /// Runs the next commands, up to and including the first one that contains `text`.
    pub(super) async fn run_through(&mut self, text: &str) -> Result<()> {
        loop {
            let command = self.next_entry().with_context(|| format!("no command has {text:?}"))?.text;
            note(format!(
                "$ {command}\n{}",
                self.run_script(&command, GUIDE_COMMAND_TIMEOUT).await?.trim_end()
            ));
            if command.contains(text) {
                return Ok(());
            }
        }
    }

    /// Removes the next command, for a caller that runs it.
    pub(super) fn next_entry(&mut self) -> Option<ConsoleEntry> {
        self.commands.pop_front()
    }

    /// Runs shell commands in the folder of the guide's files, and returns their stdout.
    pub(super) async fn run_script(&self, script: &str, timeout: Duration) -> Result<String> {
        // The servers run in `east`.
        let script = format!(
            r#"sealane() {{ "$SEALANE" "$@"; }}; {}"#,
            script.replace("-context hub", "-context east")
        );
        let mut shell = self.environment.command("bash")?;
        shell.args(["-ec", &script]).env("SEALANE", binary::path()?).current_dir(&self.folder);
        run(&mut shell.into(), timeout).await
    }

    /// Fails if a command has not run.
    pub(super) fn finish(self) -> Result<()> {
        ensure!(self.commands.is_empty(), "these commands did not run: {:#?}", self.commands);
        Ok(())
    }
}
