//! `kubectl` and `helm`, as whoever runs this command has them: with their kubeconfig, their way to sign in and their proxies.
//!
//! Law: nothing secret is an argument, which every user of the machine can read; it goes through standard input.

mod stderr_filter;

use crate::transcode::command_with_kubeconfig;
use anyhow::{Context, Result, anyhow};
use serde_json::Value;
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Child;
use tokio::time::timeout;

/// Where the charts install everything.
pub(crate) const NAMESPACE: &str = "sealane-system";
/// How long a workload may take until it is ready.
pub(crate) const PATIENCE: Duration = Duration::from_secs(300);
/// How long one call may take.
const LIMIT: Duration = Duration::from_secs(300);
/// How much is repeated of what a program said of its failure.
const SAID: usize = 2_000;

const KUBECTL: Program = Program { name: "kubectl", source: "https://kubernetes.io/docs/tasks/tools" };
const HELM: Program = Program { name: "helm", source: "https://helm.sh/docs/intro/install" };

/// A program that others wrote, and where people get it.
#[derive(Debug, Clone, Copy)]
struct Program {
    name: &'static str,
    source: &'static str,
}

/// A program ended without success.
#[derive(Debug, thiserror::Error)]
#[error("{program}: {said}")]
pub(crate) struct Refused {
    pub(crate) program: &'static str,
    /// Its exit code; `None` where a signal ended it.
    pub(crate) code: Option<i32>,
    /// What it said, on one line.
    pub(crate) said: String,
}

/// A Kubernetes cluster, by its context in the kubeconfig.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cluster(String);

impl Cluster {
    pub(crate) fn new(context: &str) -> Self {
        Cluster(context.to_owned())
    }

    /// The name of the context.
    pub(crate) fn name(&self) -> &str {
        &self.0
    }

    /// What kubectl prints, in the namespace of Sealane, after it read this input.
    pub(crate) async fn kubectl(&self, words: &[&str], input: &[u8]) -> Result<String> {
        let mut command = self.command();
        command.args(words);
        run(KUBECTL, command, input).await.map_err(|error| self.explained(error))
    }

    /// What kubectl gets, as JSON.
    pub(crate) async fn get(&self, words: &[&str]) -> Result<Value> {
        let said = self.kubectl(&[&["get", "--output=json"], words].concat(), b"").await?;
        serde_json::from_str(&said).context("kubectl did not print JSON")
    }

    /// The UID of its namespace kube-system, by which the servers know it.
    pub(crate) async fn uid(&self) -> Result<String> {
        let system = self.get(&["namespace/kube-system"]).await?;
        let uid = system["metadata"]["uid"].as_str().context("the namespace kube-system has no UID")?;
        Ok(uid.to_owned())
    }

    /// Applies an object whose name is ours, under the name of a manager, whoever set its fields before.
    pub(crate) async fn apply(&self, manager: &str, object: &Value) -> Result<()> {
        let manager = format!("--field-manager={manager}");
        let words = ["apply", "--server-side", "--force-conflicts", &manager, "--filename=-"];
        self.kubectl(&words, object.to_string().as_bytes()).await.map(drop)
    }

    /// What helm prints, in the namespace of Sealane.
    pub(crate) async fn helm(&self, words: &[&str]) -> Result<String> {
        let mut command = command_with_kubeconfig(HELM.name);
        command.arg(format!("--kube-context={}", self.0)).arg(format!("--namespace={NAMESPACE}")).args(words);
        run(HELM, command, b"").await.map_err(|error| self.explained(error))
    }

    /// Has kubectl forward a port of this machine to one of a pod, until the outcome is dropped. Its first line names the port.
    pub(crate) fn forward(&self, pod: &str, local: Option<u16>, port: u16) -> Result<Child> {
        let mut command = self.command();
        let ports = format!("{}:{port}", local.map(|local| local.to_string()).unwrap_or_default());
        command.args(["port-forward", "--address=127.0.0.1", pod, ports.as_str()]);
        let mut command = tokio::process::Command::from(command);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        command.spawn().map_err(|error| KUBECTL.unstarted(error))
    }

    /// Lets kubectl read and write in the place of this process; how it ended. People are told `instead` of what kubectl
    /// itself says of a command in a pod. What the command prints goes `through` that, if it is given, and is written there.
    pub(crate) fn hand_over(
        &self,
        words: impl IntoIterator<Item = OsString>,
        instead: impl Fn(&str) -> Option<String> + Send,
        through: Option<&mut dyn Write>,
    ) -> Result<ExitStatus> {
        let mut command = self.command();
        command.args(words).stderr(Stdio::piped());
        if through.is_some() {
            command.stdout(Stdio::piped());
        }
        let mut child = command.spawn().map_err(|error| KUBECTL.unstarted(error))?;
        let (said, printed) = (child.stderr.take(), child.stdout.take());
        let passed = thread::scope(|scope| {
            if let Some(said) = said {
                scope.spawn(move || stderr_filter::retell(said, io::stderr(), instead));
            }
            match (printed, through) {
                (Some(mut printed), Some(through)) => io::copy(&mut printed, through).map(drop),
                _ => Ok(()),
            }
        });
        let ended = child.wait().context("cannot see how kubectl ended")?;
        passed.context("cannot pass on what kubectl prints")?;
        Ok(ended)
    }

    /// The error of a program, once and in plain words where the kubeconfig does not have the context.
    fn explained(&self, error: anyhow::Error) -> anyhow::Error {
        let said = error.downcast_ref::<Refused>().map(|refused| refused.said.as_str()).unwrap_or_default();
        self.unknown(said).map_or(error, |unknown| anyhow!(unknown))
    }

    /// What to say of the words of kubectl or helm where they mean that the kubeconfig does not have this context.
    pub(crate) fn unknown(&self, said: &str) -> Option<String> {
        let context = self.name();
        let unknown =
            [format!("context {context:?} does not exist"), format!("specified context: {context}")];
        unknown.iter().any(|words| said.contains(words.as_str())).then(|| {
            format!(
                "the kubeconfig has no context {context}: `kubectl config get-contexts` lists those that it has"
            )
        })
    }

    fn command(&self) -> Command {
        let mut command = command_with_kubeconfig(KUBECTL.name);
        command.arg(format!("--context={}", self.0)).arg(format!("--namespace={NAMESPACE}"));
        command
    }
}

impl Program {
    fn unstarted(self, error: io::Error) -> anyhow::Error {
        let Program { name, source } = self;
        match error.kind() {
            io::ErrorKind::NotFound => {
                anyhow!("{name} is missing: install it ({source}), and let PATH name its directory")
            }
            _ => anyhow::Error::new(error).context(format!("cannot run {name}")),
        }
    }
}

async fn run(program: Program, command: Command, input: &[u8]) -> Result<String> {
    let name = program.name;
    let mut command = tokio::process::Command::from(command);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(|error| program.unstarted(error))?;
    let mut stdin = child.stdin.take().context("it has no standard input")?;
    let write = async move {
        // Whoever does not read to the end says why, or had enough.
        let _ = stdin.write_all(input).await;
        drop(stdin);
    };
    let ended = timeout(LIMIT, async move { tokio::join!(write, child.wait_with_output()) }).await;
    let ((), output) = ended.with_context(|| format!("{name} did not end within {} s", LIMIT.as_secs()))?;
    let output = output.with_context(|| format!("cannot read what {name} says"))?;
    if !output.status.success() {
        let said = last_words(&output.stderr);
        return Err(Refused { program: name, code: output.status.code(), said }.into());
    }
    String::from_utf8(output.stdout).with_context(|| format!("{name} did not print text"))
}

/// What a program said of its failure, without what kubectl adds to the words of a program that it ran in a pod.
fn last_words(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    let lines = text.lines().map(str::trim);
    let own = lines.filter(|l| !l.is_empty() && !l.starts_with("command terminated with exit code"));
    let said = own.collect::<Vec<_>>().join("; ");
    let passed = said.chars().count().saturating_sub(SAID);
    said.chars().skip(passed).collect()
}

/// The label selector of a component's objects.
pub(crate) fn selector(component: &str) -> String {
    format!("--selector=app.kubernetes.io/name=sealane,app.kubernetes.io/component={component}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHELL: Program = Program { name: "sh", source: "https://example.org" };

    fn script(text: &str) -> Command {
        let mut command = Command::new(SHELL.name);
        command.args(["-c", text]);
        command
    }

    #[tokio::test]
    async fn a_program_reads_its_input_and_says_why_it_failed() {
        assert_eq!(run(SHELL, script("cat"), b"a secret").await.unwrap(), "a secret");
        let said = "echo 'refused: no' >&2; echo >&2; echo 'command terminated with exit code 4' >&2; exit 4";
        let error = run(SHELL, script(said), b"").await.unwrap_err();
        assert_eq!(error.to_string(), "sh: refused: no");
        assert_eq!(error.downcast_ref::<Refused>().unwrap().code, Some(4));
    }

    #[test]
    fn a_context_that_the_kubeconfig_does_not_have_is_named_once() {
        let told = |said: &str| {
            let refused = Refused { program: "kubectl", code: Some(1), said: said.to_owned() };
            Cluster::new("nowhere").explained(refused.into()).to_string()
        };
        let unknown = "context was not found for specified context: nowhere";
        for said in ["error: context \"nowhere\" does not exist", &format!("{unknown}; error: {unknown}")] {
            assert!(told(said).starts_with("the kubeconfig has no context nowhere: "), "{}", told(said));
        }
        assert_eq!(told("Unauthorized"), "kubectl: Unauthorized");
    }

    #[tokio::test]
    async fn a_program_that_is_missing_is_named_with_where_to_get_it() {
        let program = Program { name: "sealane-no-such-program", source: "https://example.org" };
        let error = run(program, Command::new(program.name), b"").await.unwrap_err();
        let said = "sealane-no-such-program is missing: install it (https://example.org)";
        assert!(error.to_string().starts_with(said), "{error}");
    }
}
