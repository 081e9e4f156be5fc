//! Hides and rejects the global options in commands that query no server, where they would be ignored.

use clap::{Arg, ArgAction};

/// The error for a global option that is given to a command that queries no server.
const REJECTION_MESSAGE: &str = "this command does not query the federation's servers, so the option has no effect here (use \
     --kube-context for the context of a kubeconfig)";

/// Hidden options that replace the global CLI options in commands that query no server, and reject any value. This works
/// because clap omits a global option if a command has one of the same name.
pub(super) fn none() -> [Arg; 5] {
    let [context, legacy_context, federation, consistent] = but_output();
    let output = Arg::new("output")
        .long("output")
        .short('o')
        .hide(true)
        .value_parser(|_: &str| Err::<sealane_client::output::OutputFormat, _>(REJECTION_MESSAGE));
    [context, legacy_context, federation, output, consistent]
}

/// Hidden options that reject all global CLI options except `--output`, for a command that supports `--output`.
pub(super) fn but_output() -> [Arg; 4] {
    [
        Arg::new("context")
            .long("credentials")
            .hide(true)
            .value_parser(|_: &str| Err::<std::path::PathBuf, _>(REJECTION_MESSAGE)),
        // Define `--context` as a separate option, not as an alias of `--credentials`, so that the error names the flag that
        // was typed.
        Arg::new("legacy_context")
            .long("context")
            .hide(true)
            .value_parser(|_: &str| Err::<std::path::PathBuf, _>(REJECTION_MESSAGE)),
        Arg::new("federation_context")
            .long("federation-context")
            .hide(true)
            .value_parser(|_: &str| Err::<String, _>(REJECTION_MESSAGE)),
        Arg::new("consistent")
            .long("consistent")
            .hide(true)
            .action(ArgAction::Set)
            .num_args(0)
            .default_missing_value("true")
            .value_parser(|_: &str| Err::<bool, _>(REJECTION_MESSAGE)),
    ]
}
