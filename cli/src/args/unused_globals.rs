//! The global options in commands that ask no server: they would be ignored there, so they are not shown, and refused.

use clap::{Arg, ArgAction};

/// Said to who gives one of them.
const REFUSAL: &str = "this command does not ask the federation's servers, so the option has no effect here (use \
                       --kube-context for the context of a kubeconfig)";

/// Options that stand in the places of the global ones: clap leaves out a global option where there is one of its name.
pub(super) fn none() -> [Arg; 5] {
    let [context, legacy_context, federation, consistent] = but_output();
    let output = Arg::new("output")
        .long("output")
        .short('o')
        .hide(true)
        .value_parser(|_: &str| Err::<sealane_client::output::Format, _>(REFUSAL));
    [context, legacy_context, federation, output, consistent]
}

/// The same, for a command that prints in either format.
pub(super) fn but_output() -> [Arg; 4] {
    [
        Arg::new("context")
            .long("credentials")
            .hide(true)
            .value_parser(|_: &str| Err::<std::path::PathBuf, _>(REFUSAL)),
        // Not an alias, so that the error names the flag that was typed.
        Arg::new("legacy_context")
            .long("context")
            .hide(true)
            .value_parser(|_: &str| Err::<std::path::PathBuf, _>(REFUSAL)),
        Arg::new("federation_context")
            .long("federation-context")
            .hide(true)
            .value_parser(|_: &str| Err::<String, _>(REFUSAL)),
        Arg::new("consistent")
            .long("consistent")
            .hide(true)
            .action(ArgAction::Set)
            .num_args(0)
            .default_missing_value("true")
            .value_parser(|_: &str| Err::<bool, _>(REFUSAL)),
    ]
}
