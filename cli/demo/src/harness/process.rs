//! Child processes that cannot outlive their parent.

use super::wait::WaitTimeout;
use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{Pid, Signal, kill_process};
use sealane_runtime::egress;
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::time::{Duration, Instant};

/// The environment variable with the parent's process id. A child that has it dies with that parent.
pub const DIE_WITH_PARENT: &str = "SEALANE_DIE_WITH_PARENT";

/// How long a process may take to log that it is ready.
pub const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a process may take to exit after SIGTERM. It is below a proxy's drain timeout, so that a drain that hangs fails.
const TERMINATION_GRACE_PERIOD: Duration = Duration::from_secs(25);

/// The timeout of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);

/// Makes this process die with the parent that is named in [`DIE_WITH_PARENT`]; does nothing without that variable.
///
/// # Errors
/// Fails if the variable is malformed, `prctl` fails, or the parent is already gone.
pub fn die_with_parent() -> Result<()> {
    let Some(parent) = std::env::var_os(DIE_WITH_PARENT) else { return Ok(()) };
    let parent: i32 = parent
        .to_str()
        .and_then(|p| p.parse().ok())
        .context("SEALANE_DIE_WITH_PARENT is not a process id")?;
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
        .context("cannot set the parent-death signal")?;
    // If the parent died before the parent death signal was set above, that signal will never be sent.
    let now = rustix::process::getppid().map(Pid::as_raw_nonzero).map(std::num::NonZeroI32::get);
    if now == Some(parent) { Ok(()) } else { Err(anyhow!("the parent process {parent} has exited")) }
}

/// Starts processes of one binary, each with a log file.
#[derive(Debug, Clone)]
pub struct ProcessLauncher {
    binary: PathBuf,
    logs: PathBuf,
    filter: String,
    variables: Vec<(String, String)>,
}

impl ProcessLauncher {
    /// A launcher of `binary` whose children log to files in `logs`, with the given tracing filter.
    #[must_use]
    pub fn new(binary: PathBuf, logs: PathBuf, filter: &str) -> Self {
        ProcessLauncher { binary, logs, filter: filter.to_owned(), variables: Vec::new() }
    }

    /// A launcher whose children also have these environment variables.
    #[must_use]
    pub fn with(&self, variables: &[(String, String)]) -> Self {
        let variables = self.variables.iter().chain(variables).cloned().collect();
        ProcessLauncher { variables, ..self.clone() }
    }

    /// A launcher for another binary, such as another version.
    #[must_use]
    pub fn of(&self, binary: &Path) -> Self {
        ProcessLauncher { binary: binary.to_owned(), ..self.clone() }
    }

    /// The path of the binary that the launcher starts.
    #[must_use]
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// The log directory.
    #[must_use]
    pub fn logs(&self) -> &Path {
        &self.logs
    }

    fn command<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Command {
        let mut command = Command::new(&self.binary);
        // Local processes connect directly, so remove the forward proxy settings.
        for variable in egress::PROXY_ENV_VARS {
            command.env_remove(variable);
        }
        command
            .args(arguments)
            .stdin(Stdio::null())
            .env_remove("SEALANE_CREDENTIALS")
            .env_remove("SEALANE_CONTEXT")
            .env("SEALANE_LOG", &self.filter)
            .env("NO_COLOR", "1")
            .envs(self.variables.iter().map(|(name, value)| (name, value)))
            .env(DIE_WITH_PARENT, std::process::id().to_string())
            // Use a separate process group, so that Ctrl-C goes only to the parent, which cleans up.
            .process_group(0);
        command
    }

    /// Starts a process that runs until it is stopped.
    ///
    /// # Errors
    /// Fails if the process cannot be started, or its log cannot be opened.
    pub fn start<S: AsRef<OsStr>>(&self, name: &str, arguments: &[S]) -> Result<ChildProcess> {
        let log = self.logs.join(format!("{name}.log"));
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log)
            .with_context(|| format!("cannot open {}", log.display()))?;
        let log_offset = file.metadata().map(|m| m.len()).unwrap_or(0);
        let mut command = self.command(arguments);
        command.stdout(file.try_clone().context("cannot share the log file")?).stderr(file);
        let child =
            spawn(command).with_context(|| format!("cannot start {name} ({})", self.binary.display()))?;
        Ok(ChildProcess { name: name.to_owned(), child, log, log_offset })
    }

    /// Runs a command to completion, and returns its standard output.
    ///
    /// # Errors
    /// Fails with the command's error output, or on a timeout.
    pub async fn run<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Result<String> {
        let output = self.output(arguments).await?;
        let text = arguments.iter().map(|a| a.as_ref().to_string_lossy()).collect::<Vec<_>>().join(" ");
        if !output.status.success() {
            bail!(
                "`sealane {text}` failed ({}): {}",
                output.status,
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        String::from_utf8(output.stdout).with_context(|| format!("`sealane {text}` did not print text"))
    }

    /// Runs a command to completion, and returns its status and output.
    ///
    /// # Errors
    /// Fails if the command cannot be started, or on a timeout.
    pub async fn output<S: AsRef<OsStr>>(&self, arguments: &[S]) -> Result<std::process::Output> {
        self.output_with(arguments, Stdio::null(), Stdio::piped()).await
    }

    /// Like `output`, with this standard input and standard output.
    ///
    /// # Errors
    /// Fails like `output`.
    pub async fn output_with<S: AsRef<OsStr>>(
        &self,
        arguments: &[S],
        stdin: Stdio,
        stdout: Stdio,
    ) -> Result<std::process::Output> {
        let mut command = self.command(arguments);
        command.stdin(stdin).stdout(stdout).stderr(Stdio::piped());
        let child = spawn(command).context("cannot start a command")?;
        let pid = child.id();
        let ended = tokio::task::spawn_blocking(move || child.wait_with_output());
        match tokio::time::timeout(COMMAND_TIMEOUT, ended).await {
            Ok(output) => {
                output.context("cannot wait for the command")?.context("cannot read the command's output")
            }
            Err(_) => {
                if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
                    let _ = kill_process(pid, Signal::KILL);
                }
                Err(WaitTimeout(format!("a command did not exit within {COMMAND_TIMEOUT:?}")).into())
            }
        }
    }
}

/// A running child process, which is killed on drop.
#[derive(Debug)]
pub struct ChildProcess {
    name: String,
    child: Child,
    log: PathBuf,
    log_offset: u64,
}

impl ChildProcess {
    /// The child's process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// The name that the child process was started with.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The child's log file.
    #[must_use]
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The child's exit status, if it has exited.
    #[must_use]
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok().flatten()
    }

    /// Waits until the process logs that it is ready.
    ///
    /// # Errors
    /// Fails with the tail of the log if the process exits or the wait times out first.
    pub async fn ready(&mut self) -> Result<()> {
        self.ready_within(READY_TIMEOUT).await
    }

    /// Like `ready`, with a custom timeout.
    ///
    /// # Errors
    /// Fails like `ready`.
    pub async fn ready_within(&mut self, limit: Duration) -> Result<()> {
        let start = Instant::now();
        loop {
            let text = self.log_text();
            if text.lines().any(is_ready) {
                return Ok(());
            }
            if let Some(status) = self.exit_status() {
                bail!("{} exited ({status}) before it was ready:\n{}", self.name, tail(&text));
            }
            if start.elapsed() > limit {
                let what = format!("{} was not ready within {limit:?}:\n{}", self.name, tail(&text));
                return Err(WaitTimeout(what).into());
            }
            tokio::time::sleep(super::wait::POLL_INTERVAL).await;
        }
    }

    /// The child's log output since it was started.
    #[must_use]
    pub fn log_text(&self) -> String {
        let mut bytes = Vec::new();
        if let Ok(mut file) = File::open(&self.log) {
            let _ = file.seek(SeekFrom::Start(self.log_offset)).and_then(|_| file.read_to_end(&mut bytes));
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Sends SIGKILL, and waits until the process is gone.
    pub fn kill(mut self) {
        self.end();
    }

    /// Sends SIGTERM, and waits until the process exits.
    ///
    /// # Errors
    /// Fails on a timeout, and then kills the process.
    pub async fn terminate(mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let start = Instant::now();
        while start.elapsed() < TERMINATION_GRACE_PERIOD {
            if let Some(status) = self.exit_status() {
                return Ok(status);
            }
            tokio::time::sleep(super::wait::POLL_INTERVAL).await;
        }
        bail!(
            "{} did not exit within {TERMINATION_GRACE_PERIOD:?} after SIGTERM:\n{}",
            self.name,
            tail(&self.log_text())
        )
    }

    /// Sends a signal to the child process.
    ///
    /// # Errors
    /// Fails if the process is gone.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).context("no process id")?;
        kill_process(pid, signal).with_context(|| format!("cannot send a signal to {}", self.name))
    }

    /// The child's resident memory (RSS) in bytes.
    ///
    /// # Errors
    /// Fails if the process is gone.
    pub fn resident(&self) -> Result<u64> {
        resident(self.child.id()).with_context(|| self.name.clone())
    }

    fn end(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The resident memory (RSS) of any process, in bytes.
///
/// # Errors
/// Fails if the process is gone.
pub fn resident(process: u32) -> Result<u64> {
    let path = format!("/proc/{process}/status");
    let text = std::fs::read_to_string(&path).with_context(|| format!("{path}: the process is gone"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kilobytes: u64 = line.trim().trim_end_matches(" kB").parse().context("VmRSS is not a number")?;
    Ok(kilobytes * 1024)
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.end();
    }
}

/// Whether a log line is the one that every component prints when it serves: `... INFO ...: ready ...`.
fn is_ready(line: &str) -> bool {
    line.contains("INFO") && line.split_whitespace().any(|w| w == "ready" || w == "message=\"ready\"")
}

/// The last lines of a log.
fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}

type SpawnRequest = (Command, SyncSender<std::io::Result<Child>>);

/// Starts a process from a thread that lives as long as this process.
///
/// The parent death signal is tied to the spawning thread, not the process. A child spawned from a runtime worker would die
/// with that worker.
fn spawn(command: Command) -> std::io::Result<Child> {
    static SPAWNER: OnceLock<Sender<SpawnRequest>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (sender, starts) = channel::<SpawnRequest>();
        std::thread::spawn(move || {
            for (mut command, reply) in starts {
                let _ = reply.send(command.spawn());
            }
        });
        sender
    });
    let (reply, child) = sync_channel(1);
    spawner.send((command, reply)).map_err(|_| std::io::Error::other("the spawner thread has exited"))?;
    child.recv().map_err(|_| std::io::Error::other("the spawner thread has exited"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ready_log_line_counts_as_ready() {
        assert!(is_ready("2026-11-21T11:00:00Z  INFO sealane_proxy::app: ready role=\"sidecar\""));
        assert!(is_ready("2026-11-21T11:00:00Z  INFO sealane_proxy::app: message=\"ready\""));
        assert!(!is_ready("2026-11-21T11:00:00Z  INFO sealane_proxy::app: endpoint became ready=true"));
        assert!(!is_ready("2026-11-21T11:00:00Z  WARN sealane_proxy::app: not ready yet"));
    }

    #[tokio::test]
    async fn exit_status_is_reported() {
        let logs = tempfile::tempdir().unwrap();
        let launcher = ProcessLauncher::new("/bin/sh".into(), logs.path().into(), "info");
        let mut process = launcher.start("sh", &["-c", "echo trouble; exit 3"]).unwrap();
        let error = process.ready().await.unwrap_err().to_string();
        assert!(error.starts_with("sh exited (exit status: 3)") && error.ends_with("trouble"), "{error}");
        assert_eq!(launcher.run(&["-c", "echo fine"]).await.unwrap(), "fine\n");
    }

    #[tokio::test]
    async fn a_dropped_process_is_gone() {
        let logs = tempfile::tempdir().unwrap();
        let launcher = ProcessLauncher::new("/bin/sh".into(), logs.path().into(), "info");
        let process = launcher.start("sleeper", &["-c", "exec sleep 60"]).unwrap();
        let proc = format!("/proc/{}", process.id());
        assert!(Path::new(&proc).exists() && process.resident().unwrap() > 0);
        drop(process);
        assert!(!Path::new(&proc).exists());
    }
}
