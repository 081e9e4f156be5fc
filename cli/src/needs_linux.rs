//! On other systems than Linux, a command that needs Linux accepts any arguments, and prints how to run them in Docker.

use sealane_client::output::quoted;
use std::ffi::OsString;
use std::fmt;

/// The image of a build that names no registry, as in the charts.
const LOCAL_IMAGE: &str = concat!("sealane:", env!("CARGO_PKG_VERSION"));

// `--help` is an argument like any other: only the program in the image has that help.
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
#[allow(missing_docs, reason = "clap would show the text as the description of each command")]
pub struct UnparsedArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    arguments: Vec<OsString>,
}

/// The error of a command that needs Linux.
#[derive(Debug)]
pub struct NeedsLinux {
    /// The command line, without the program's name.
    arguments: Vec<OsString>,
    /// The image in a registry that `./release --registry` has named.
    released_image: Option<&'static str>,
}

impl NeedsLinux {
    /// The error for this process's command line.
    #[must_use]
    pub fn of_this_process() -> Self {
        NeedsLinux {
            arguments: std::env::args_os().skip(1).collect(),
            released_image: option_env!("SEALANE_RELEASE_IMAGE").filter(|image| !image.is_empty()),
        }
    }
}

impl fmt::Display for NeedsLinux {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let arguments = Vec::from_iter(self.arguments.iter().map(|word| quoted(&word.to_string_lossy())));
        let image = self.released_image.unwrap_or(LOCAL_IMAGE);
        write!(f, "this command needs Linux. To run it in Docker:\n\n")?;
        if self.released_image.is_none() {
            writeln!(f, "  docker build --build-arg PROFILE=demo --tag {image} .")?;
        }
        write!(f, "  docker run --rm --init {image} {}\n\n", arguments.join(" "))?;
        if self.released_image.is_none() {
            write!(f, "Run `docker build` once, in a checkout of Sealane. ")?;
        }
        write!(f, "For files, ports and `demo --keep`, see docs/start/download.md#macos.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Args;

    #[test]
    fn all_arguments_are_accepted_also_help() {
        for line in ["proxy", "proxy --help", "proxy -h", "proxy --role=gateway --inbound 0.0.0.0:1 -- x"] {
            let parsed =
                UnparsedArgs::augment_args(clap::Command::new("proxy")).try_get_matches_from(line.split(' '));
            assert!(parsed.is_ok(), "{line}: {parsed:?}");
        }
    }

    #[test]
    fn the_error_repeats_the_command_line_for_docker() {
        let commands = |released_image| {
            let arguments = ["demo", "--dir", "/tmp/my work"].map(OsString::from).into();
            let message = NeedsLinux { arguments, released_image }.to_string();
            Vec::from_iter(message.lines().filter_map(|line| Some(line.strip_prefix("  ")?.to_owned())))
        };
        let run = |image: &str| format!("docker run --rm --init {image} demo --dir '/tmp/my work'");
        assert_eq!(commands(Some("example.org/sealane:1.2.3")), [run("example.org/sealane:1.2.3")]);
        let build = format!("docker build --build-arg PROFILE=demo --tag {LOCAL_IMAGE} .");
        assert_eq!(commands(None), [build, run(LOCAL_IMAGE)]);
    }
}
