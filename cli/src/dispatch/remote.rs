//! `--federation-context`: runs this command line in a server's pod.

use crate::args::{ClusterCommand, Command};
use crate::backup::{BackupLocation, VerifyingWriter, refuse_terminal};
use crate::commands::token::TokenCommand;
use crate::commands::wait::WaitManifests;
use crate::k8s::hub::{HubCluster, KUBECTL_EXEC_ARGS, SEALANE_COMMAND_ARGS};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use sealane_client::output::DiscardingStdout;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Seek, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitCode;

/// The option that selects the Kubernetes cluster of the federation servers.
const FEDERATION_CONTEXT_FLAG: &str = "--federation-context";

impl HubCluster {
    /// Runs this process's command in a server's pod, and returns its exit code.
    ///
    /// # Errors
    /// Fails if kubectl is missing, the command would write a file in the pod, or a backup arrives incomplete.
    pub fn relay(&self, command: &Command, arguments: impl Iterator<Item = OsString>) -> Result<ExitCode> {
        let writes = matches!(command, Command::Token(TokenCommand::Create(args)) if args.out.is_some());
        ensure!(
            !writes,
            "with {FEDERATION_CONTEXT_FLAG} the token is created in a server's pod, which cannot write the local --out \
             file: omit --out, and redirect standard output into a file that only you can read"
        );
        let backs_up = matches!(command, Command::Backup(args) if args.to != BackupLocation::Stdio);
        ensure!(
            !backs_up,
            "with {FEDERATION_CONTEXT_FLAG} the backup is created in a server's pod, which cannot write local files or use \
             your bucket credentials: give `-`, and redirect standard output into a file"
        );
        let diagnoses = matches!(command, Command::Diagnose(args) if !args.to_standard_output());
        ensure!(
            !diagnoses,
            "with {FEDERATION_CONTEXT_FLAG} the file would be written in a server's pod: give `-`, and redirect standard output into a file"
        );
        ensure!(
            !matches!(command, Command::Check(args) if args.url.ca_file.is_some()),
            "with {FEDERATION_CONTEXT_FLAG} the request is sent from a server's pod, which cannot read the local --ca-file: \
             create credentials with `sealane admin create`, and give --credentials instead"
        );
        let mut backup = None;
        if matches!(command, Command::Backup(_)) {
            // Check the backup's output on this machine: the backup command in the server's pod cannot see whether its
            // output goes to a terminal, or arrives complete.
            refuse_terminal()?;
            backup = Some(VerifyingWriter::new(io::stdout().lock()));
        }
        let input = open_input(command)?;
        let exec_args = (KUBECTL_EXEC_ARGS.into_iter().chain(has_input(command).then_some("--stdin")))
            .chain(SEALANE_COMMAND_ARGS)
            .map(OsString::from)
            .chain(pod_arguments(command, arguments));
        // A closed pipe kills kubectl. That must end a stream, but no command that has work left.
        let mut stdout = DiscardingStdout;
        let through = match &mut backup {
            Some(backup) => Some(backup as &mut dyn Write),
            None if is_stream(command) => None,
            None => Some(&mut stdout as &mut dyn Write),
        };
        let ended =
            self.cluster().run_attached(exec_args, input, |stderr| self.rewrite_stderr(stderr), through)?;
        if let Some(backup) = backup.filter(|_| ended.success()) {
            backup.finish()?;
        }
        if is_stream(command) && ended.signal() == Some(Signal::PIPE.as_raw()) {
            return Ok(ExitCode::SUCCESS);
        }
        let code = ended.code().and_then(|code| u8::try_from(code).ok());
        Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
    }
}

/// Whether the pod reads local files from standard input.
fn has_input(command: &Command) -> bool {
    match command {
        Command::Wait(args) => !args.file.is_empty(),
        Command::WhatIf(args) => args.file.is_some(),
        _ => false,
    }
}

/// The pod's standard input; `None` passes on that of this process.
fn open_input(command: &Command) -> Result<Option<File>> {
    match command {
        Command::Wait(args) if has_input(command) => {
            let manifests = WaitManifests::read(&args.file)?;
            let write = |mut file: File| {
                file.write_all(manifests.text.as_bytes()).and_then(|()| file.rewind()).map(|()| file)
            };
            tempfile::tempfile().and_then(write).map(Some).context("cannot write a temporary file")
        }
        Command::WhatIf(args) => {
            let open =
                |path: &Path| File::open(path).with_context(|| format!("cannot open {}", path.display()));
            args.file.as_deref().filter(|path| path.as_os_str() != "-").map(open).transpose()
        }
        _ => Ok(None),
    }
}

/// Whether a command prints until it is stopped.
fn is_stream(command: &Command) -> bool {
    match command {
        Command::Tap(_) => true,
        Command::History(args) => args.watch,
        _ => command.watch().watch,
    }
}

/// The command line for the pod: without the program's name, `--federation-context` and local files.
fn pod_arguments(command: &Command, arguments: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let mut args = without_option(arguments.skip(1).collect(), FEDERATION_CONTEXT_FLAG);
    // The pod has the servers' mode, and may run a version without this flag.
    args = without_option(args, "--post-quantum");
    if has_input(command) {
        args = ["--file", "-f"].into_iter().fold(args, without_option);
        args.push("--file=-".into());
    }
    released_spelling(command, args)
}

/// Removes an option with its value: `FLAG VALUE`, `FLAG=VALUE`, and `-fVALUE` for a short one.
fn without_option(arguments: Vec<OsString>, flag: &str) -> Vec<OsString> {
    let prefix = if flag.starts_with("--") { format!("{flag}=") } else { flag.to_owned() };
    let (mut arguments, mut args) = (arguments.into_iter(), Vec::new());
    while let Some(arg) = arguments.next() {
        if arg == OsStr::new(flag) {
            let _value = arguments.next();
        } else if !arg.as_encoded_bytes().starts_with(prefix.as_bytes()) {
            args.push(arg);
        }
    }
    args
}

/// Replaces `expire-leases` with its older name `confirm-lapses`, because the server's pod may run an older version.
fn released_spelling(command: &Command, mut args: Vec<OsString>) -> Vec<OsString> {
    if matches!(command, Command::Cluster(ClusterCommand::ExpireLeases))
        && let Some(name) = args.iter_mut().find(|arg| *arg == "expire-leases")
    {
        *name = "confirm-lapses".into();
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Args;
    use clap::Parser;

    fn pod_args(line: &str) -> String {
        let command = Args::parse_from(line.split(' ')).command;
        let args = pod_arguments(&command, line.split(' ').map(OsString::from));
        args.join(OsStr::new(" ")).to_string_lossy().into_owned()
    }

    #[test]
    fn pod_gets_all_arguments_except_federation_context() {
        assert_eq!(pod_args("sealane clusters --federation-context hub east"), "clusters east");
        assert_eq!(pod_args("sealane clusters --post-quantum off"), "clusters");
        assert_eq!(pod_args("sealane --federation-context=hub -o json status"), "-o json status");
    }

    #[test]
    fn pod_reads_the_file_of_wait_from_standard_input() {
        for file in
            ["-f a.yaml", "-fa.yaml", "-f=a.yaml", "--file a.yaml", "--file=a.yaml", "-f -", "-f a -f b"]
        {
            let line = format!("sealane wait {file} --timeout 9s --federation-context hub");
            assert_eq!(pod_args(&line), "wait --timeout 9s --file=-");
        }
    }

    #[test]
    fn the_pod_gets_the_released_name_of_a_command() {
        assert_eq!(pod_args("sealane cluster expire-leases"), "cluster confirm-lapses");
        assert_eq!(pod_args("sealane clusters expire-leases"), "clusters expire-leases");
    }

    #[test]
    fn a_token_is_not_written_into_a_file_of_the_pod() {
        let line = ["sealane", "token", "create", "--cluster", "east", "--out", "east.token"];
        let command = Args::try_parse_from(line).unwrap().command;
        let refused = HubCluster::new("hub").relay(&command, std::iter::empty()).unwrap_err().to_string();
        assert!(refused.contains("redirect standard output"), "{refused}");
        for location in ["federation.backup", "s3://safe"] {
            let command = Args::try_parse_from(["sealane", "backup", location]).unwrap().command;
            let refused = HubCluster::new("hub").relay(&command, std::iter::empty()).unwrap_err().to_string();
            assert!(refused.contains("give `-`"), "{refused}");
        }
        let command = Args::try_parse_from(["sealane", "diagnose"]).unwrap().command;
        let refused = HubCluster::new("hub").relay(&command, std::iter::empty()).unwrap_err().to_string();
        assert!(refused.contains("give `-`"), "{refused}");
    }
}
