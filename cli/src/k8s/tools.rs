//! Runs the user's `kubectl` and `helm`, with their kubeconfig, authentication and proxies.
//!
//! Invariant: secrets go through standard input, never into arguments, which every local user can read.

mod prompts;
mod stderr_filter;

use crate::transcode::command_with_kubeconfig;
use anyhow::{Context, Result, anyhow};
use serde_json::Value;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Child;
use tokio::time::timeout;

/// The namespace in which the charts install everything.
pub(crate) const NAMESPACE: &str = "sealane-system";
/// How long a workload may take to become ready.
pub(crate) const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout for one run of kubectl or helm.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// How much of a failed program's standard error is kept.
const MAX_STDERR_CHARS: usize = 2_000;

const KUBECTL: ExternalProgram =
    ExternalProgram { name: "kubectl", source: "https://kubernetes.io/docs/tasks/tools" };
const HELM: ExternalProgram = ExternalProgram { name: "helm", source: "https://helm.sh/docs/intro/install" };

/// An external program, and where to get it.
#[derive(Debug, Clone, Copy)]
struct ExternalProgram {
    name: &'static str,
    source: &'static str,
}

/// An external program exited with an error.
#[derive(Debug, thiserror::Error)]
#[error("{program}: {stderr}")]
pub(crate) struct ProgramFailure {
    pub(crate) program: &'static str,
    /// The program's exit code; `None` if a signal ended it.
    pub(crate) code: Option<i32>,
    /// The program's standard error, on one line.
    pub(crate) stderr: String,
}

/// A Kubernetes cluster, by its context in the kubeconfig.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KubectlCluster(String);

impl KubectlCluster {
    pub(crate) fn new(context: &str) -> Self {
        KubectlCluster(context.to_owned())
    }

    /// The name of the kubeconfig context.
    pub(crate) fn name(&self) -> &str {
        &self.0
    }

    /// Runs kubectl in Sealane's namespace with this input, and returns its output.
    pub(crate) async fn kubectl(&self, args: &[&str], input: &[u8]) -> Result<String> {
        let mut command = self.command();
        command.args(args);
        run(KUBECTL, command, input).await.map_err(|error| self.explain_error(error))
    }

    /// Runs `kubectl get`, and parses the JSON.
    pub(crate) async fn get(&self, args: &[&str]) -> Result<Value> {
        let text = self.kubectl(&[&["get", "--output=json"], args].concat(), b"").await?;
        serde_json::from_str(&text).context("kubectl did not print JSON")
    }

    /// The UID of the cluster's namespace kube-system, by which the servers identify the cluster.
    pub(crate) async fn uid(&self) -> Result<String> {
        let system = self.get(&["namespace/kube-system"]).await?;
        let uid = system["metadata"]["uid"].as_str().context("the namespace kube-system has no UID")?;
        Ok(uid.to_owned())
    }

    /// Applies one of our objects server-side as this field manager, overriding conflicts.
    pub(crate) async fn apply(&self, manager: &str, object: &Value) -> Result<()> {
        let manager = format!("--field-manager={manager}");
        let args = ["apply", "--server-side", "--force-conflicts", &manager, "--filename=-"];
        self.kubectl(&args, object.to_string().as_bytes()).await.map(drop)
    }

    /// Runs helm in Sealane's namespace, and returns its output.
    pub(crate) async fn helm(&self, args: &[&str]) -> Result<String> {
        let mut command = command_with_kubeconfig(HELM.name);
        command.arg(format!("--kube-context={}", self.0)).arg(format!("--namespace={NAMESPACE}")).args(args);
        run(HELM, command, b"").await.map_err(|error| self.explain_error(error))
    }

    /// Starts `kubectl port-forward` to a pod, until the child is dropped. The first line that kubectl prints names the
    /// local port.
    pub(crate) fn forward(&self, pod: &str, local: Option<u16>, port: u16) -> Result<Child> {
        let mut command = self.command();
        let ports = format!("{}:{port}", local.map(|local| local.to_string()).unwrap_or_default());
        command.args(["port-forward", "--address=127.0.0.1", pod, ports.as_str()]);
        let mut command = tokio::process::Command::from(command);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        command.spawn().map_err(|error| KUBECTL.spawn_error(error))
    }

    /// Runs kubectl with this process's standard streams, and returns its exit status. `rewrite` replaces kubectl's own
    /// lines on standard error. If `through` is given, standard output goes there.
    pub(crate) fn run_attached(
        &self,
        args: impl IntoIterator<Item = OsString>,
        input: Option<std::fs::File>,
        rewrite: impl Fn(&str) -> Option<String> + Send,
        through: Option<&mut dyn Write>,
    ) -> Result<ExitStatus> {
        let mut command = self.command();
        command.args(args).stderr(Stdio::piped());
        if let Some(input) = input {
            command.stdin(input);
        }
        if through.is_some() {
            command.stdout(Stdio::piped());
        }
        let mut child = command.spawn().map_err(|error| KUBECTL.spawn_error(error))?;
        let (text, printed) = (child.stderr.take(), child.stdout.take());
        let passed = thread::scope(|scope| {
            if let Some(text) = text {
                scope.spawn(move || stderr_filter::filter_stderr(text, io::stderr(), rewrite));
            }
            match (printed, through) {
                (Some(mut printed), Some(through)) => io::copy(&mut printed, through).map(drop),
                _ => Ok(()),
            }
        });
        let ended = child.wait().context("cannot get kubectl's exit status")?;
        passed.context("cannot forward kubectl's output")?;
        Ok(ended)
    }

    /// Replaces the error with a clear message if the kubeconfig does not have the context.
    fn explain_error(&self, error: anyhow::Error) -> anyhow::Error {
        let text =
            error.downcast_ref::<ProgramFailure>().map(|refused| refused.stderr.as_str()).unwrap_or_default();
        self.unknown_context_message(text).map_or(error, |unknown| anyhow!(unknown))
    }

    /// The message for an error of kubectl or helm that means that the kubeconfig does not have this context.
    pub(crate) fn unknown_context_message(&self, text: &str) -> Option<String> {
        let context = self.name();
        let unknown =
            [format!("context {context:?} does not exist"), format!("specified context: {context}")];
        unknown.iter().any(|pattern| text.contains(pattern.as_str())).then(|| {
            format!(
                "the kubeconfig has no context {context}: `kubectl config get-contexts` lists the available ones"
            )
        })
    }

    fn command(&self) -> Command {
        let mut command = command_with_kubeconfig(KUBECTL.name);
        command.arg(format!("--context={}", self.0)).arg(format!("--namespace={NAMESPACE}"));
        command
    }
}

impl ExternalProgram {
    fn spawn_error(self, error: io::Error) -> anyhow::Error {
        let ExternalProgram { name, source } = self;
        match error.kind() {
            io::ErrorKind::NotFound => {
                anyhow!("{name} is missing: install it ({source}), and add its directory to PATH")
            }
            _ => anyhow::Error::new(error).context(format!("cannot run {name}")),
        }
    }
}

/// A credential plugin can ask the user to sign in. So a program without input inherits the terminal, and its prompt is shown.
async fn run(program: ExternalProgram, command: Command, input: &[u8]) -> Result<String> {
    let name = program.name;
    let mut command = tokio::process::Command::from(command);
    let stdin = if input.is_empty() && io::stdin().is_terminal() { Stdio::inherit() } else { Stdio::piped() };
    command.stdin(stdin).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| program.spawn_error(error))?;
    let stdin = child.stdin.take();
    let write = async move {
        // Ignore a write error on standard input: a program that stops reading either reports why, or needs no more input.
        if let Some(mut stdin) = stdin {
            let _ = stdin.write_all(input).await;
        }
    };
    let terminal = (io::stdin().is_terminal() || io::stderr().is_terminal()).then(io::stderr);
    let stderr = prompts::collect_stderr(child.stderr.take().context("it has no standard error")?, terminal);
    let ended =
        timeout(COMMAND_TIMEOUT, async move { tokio::join!(write, stderr, child.wait_with_output()) }).await;
    let ((), stderr, output) =
        ended.with_context(|| format!("{name} did not exit within {} s", COMMAND_TIMEOUT.as_secs()))?;
    let output = output.with_context(|| format!("cannot read the output of {name}"))?;
    if !output.status.success() {
        let text = stderr_summary(&stderr);
        return Err(ProgramFailure { program: name, code: output.status.code(), stderr: text }.into());
    }
    String::from_utf8(output.stdout).with_context(|| format!("the output of {name} is not UTF-8"))
}

/// The tail of a program's standard error on one line, without kubectl's exit code line.
fn stderr_summary(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    let lines = text.lines().map(str::trim);
    let own = lines.filter(|l| !l.is_empty() && !l.starts_with("command terminated with exit code"));
    let message = own.collect::<Vec<_>>().join("; ");
    let passed = message.chars().count().saturating_sub(MAX_STDERR_CHARS);
    message.chars().skip(passed).collect()
}

/// The label selector of a component's objects.
pub(crate) fn selector(component: &str) -> String {
    format!("--selector=app.kubernetes.io/name=sealane,app.kubernetes.io/component={component}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHELL: ExternalProgram = ExternalProgram { name: "sh", source: "https://example.org" };

    fn script(text: &str) -> Command {
        let mut command = Command::new(SHELL.name);
        command.args(["-c", text]);
        command
    }

    #[tokio::test]
    async fn program_reads_its_input_and_reports_its_stderr() {
        assert_eq!(run(SHELL, script("cat"), b"a secret").await.unwrap(), "a secret");
        let text = "echo 'refused: no' >&2; echo >&2; echo 'command terminated with exit code 4' >&2; exit 4";
        let error = run(SHELL, script(text), b"").await.unwrap_err();
        assert_eq!(error.to_string(), "sh: refused: no");
        assert_eq!(error.downcast_ref::<ProgramFailure>().unwrap().code, Some(4));
    }

    #[test]
    fn a_context_that_the_kubeconfig_does_not_have_is_named_once() {
        let message_for = |text: &str| {
            let refused = ProgramFailure { program: "kubectl", code: Some(1), stderr: text.to_owned() };
            KubectlCluster::new("nowhere").explain_error(refused.into()).to_string()
        };
        let unknown = "context was not found for specified context: nowhere";
        for text in ["error: context \"nowhere\" does not exist", &format!("{unknown}; error: {unknown}")] {
            assert!(
                message_for(text).starts_with("the kubeconfig has no context nowhere: "),
                "{}",
                message_for(text)
            );
        }
        assert_eq!(message_for("Unauthorized"), "kubectl: Unauthorized");
    }

    #[tokio::test]
    async fn a_program_that_is_missing_is_named_with_where_to_get_it() {
        let program = ExternalProgram { name: "sealane-no-such-program", source: "https://example.org" };
        let error = run(program, Command::new(program.name), b"").await.unwrap_err();
        let text = "sealane-no-such-program is missing: install it (https://example.org)";
        assert!(error.to_string().starts_with(text), "{error}");
    }
}
