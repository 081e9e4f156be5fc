//! Determines how to complete a command line, from clap's commands and options.

use crate::commands::destination::Destination;
use clap::{Arg, Command};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::text::one_line;
use std::any::TypeId;
use std::path::PathBuf;

/// The word to complete.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CompletionTarget {
    /// The text before the value in the same word, such as `--from=`.
    pub(super) prefix: String,
    /// The part of the value that is already typed.
    pub(super) typed: String,
    /// The kind of value that shell completion should offer for the word.
    pub(super) kind: CompletionKind,
}

/// The kind of value that completes a word.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CompletionKind {
    /// Completes one of these fixed words, each given with its description.
    Words(Vec<(String, String)>),
    /// Completes a file or directory path.
    Path,
    /// Completes the name of a federation member.
    Cluster,
    /// Completes the name of an exported service.
    Service,
    /// Completes the name of a kubeconfig context.
    KubeContext,
}

/// Determines how to complete the last word. `words` is the line up to the cursor, without the program's name.
pub(super) fn next(root: &Command, words: &[String]) -> CompletionTarget {
    let (last, earlier) = match words.split_last() {
        Some((last, earlier)) => (last.as_str(), earlier),
        None => ("", words),
    };
    let (mut command, mut positionals, mut pending_option, mut only_values) = (root, 0, None, false);
    for word in earlier {
        // Bash splits `--from=east` into three words.
        if pending_option.is_some() && word == "=" {
            continue;
        }
        if pending_option.take().is_some() {
            continue;
        }
        if !only_values && word.starts_with('-') {
            only_values = word == "--";
            pending_option = option(command, word).filter(|option| needs_value(option));
        } else if let Some(subcommand) =
            command.find_subcommand(word).filter(|_| positionals == 0 && !only_values)
        {
            command = subcommand;
        } else {
            positionals += 1;
        }
    }
    let whole = |kind| CompletionTarget { prefix: String::new(), typed: last.to_owned(), kind };
    if let Some(option) = pending_option {
        // Bash passes the `=` of `--option=` as its own word. If it is the last word, nothing of the value is typed yet.
        let typed = if last == "=" { "" } else { last };
        return CompletionTarget { typed: typed.to_owned(), ..whole(values(option)) };
    }
    if !only_values && last.starts_with('-') {
        return match last.split_once('=') {
            None => whole(CompletionKind::Words(options(command))),
            Some((name, typed)) => {
                let kind = option(command, name).map_or(CompletionKind::Words(Vec::new()), values);
                CompletionTarget { prefix: format!("{name}="), typed: typed.to_owned(), kind }
            }
        };
    }
    let positional = command.get_positionals().filter(|arg| !arg.is_hide_set()).nth(positionals).map(values);
    match positional {
        Some(kind) => whole(kind),
        None if positionals == 0 && !only_values => whole(CompletionKind::Words(commands(command))),
        None => whole(CompletionKind::Words(Vec::new())),
    }
}

/// Finds the command's option that a command-line word such as `--name` or `-n` refers to.
fn option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let is_it = |arg: &&Arg| match word.strip_prefix("--") {
        Some(long) => {
            arg.get_long() == Some(long) || arg.get_all_aliases().is_some_and(|all| all.contains(&long))
        }
        // Match a short option only if it stands alone, as in `-o`. Any further characters in the word are the option's
        // value.
        None => {
            arg.get_short().is_some_and(|short| word.strip_prefix('-') == Some(short.to_string().as_str()))
        }
    };
    command.get_arguments().find(is_it)
}

/// Whether the word after an option is always its value.
fn needs_value(option: &Arg) -> bool {
    option.get_action().takes_values() && option.get_num_args().is_none_or(|count| count.min_values() > 0)
}

fn options(command: &Command) -> Vec<(String, String)> {
    let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
    visible.filter_map(|arg| Some((format!("--{}", arg.get_long()?), description(arg.get_help())))).collect()
}

fn commands(command: &Command) -> Vec<(String, String)> {
    let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
    visible
        .map(|subcommand| (subcommand.get_name().to_owned(), description(subcommand.get_about())))
        .collect()
}

/// The kind of value that an option or argument takes.
fn values(arg: &Arg) -> CompletionKind {
    let possible = arg.get_possible_values();
    let kind = arg.get_value_parser().type_id();
    if !possible.is_empty() {
        let visible = possible.iter().filter(|value| !value.is_hide_set());
        CompletionKind::Words(visible.map(|v| (v.get_name().to_owned(), description(v.get_help()))).collect())
    } else if kind == TypeId::of::<ClusterName>() {
        CompletionKind::Cluster
    } else if kind == TypeId::of::<ServiceKey>() || kind == TypeId::of::<Destination>() {
        CompletionKind::Service
    } else if kind == TypeId::of::<PathBuf>() {
        CompletionKind::Path
    } else if ["kube_context", "federation_context"].contains(&arg.get_id().as_str()) {
        CompletionKind::KubeContext
    } else {
        CompletionKind::Words(Vec::new())
    }
}

/// The first sentence of a help text.
fn description(help: Option<&impl ToString>) -> String {
    let text = help.map(ToString::to_string).unwrap_or_default();
    let end = text.find(". ").or_else(|| text.find('\n')).unwrap_or(text.len());
    one_line(text[..end].trim_end_matches('.').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Args;
    use clap::CommandFactory;

    fn of(line: &str) -> CompletionTarget {
        let mut root = Args::command();
        root.build();
        next(&root, &line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    fn words(line: &str) -> Vec<String> {
        match of(line).kind {
            CompletionKind::Words(words) => words.into_iter().map(|(word, _)| word).collect(),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn commands_and_options_are_offered_where_they_may_stand() {
        let all = words("");
        assert!(
            all.iter().any(|word| word == "status") && !all.iter().any(|word| word == "__complete"),
            "{all:?}"
        );
        assert!(words("-o json token ").contains(&"create".to_owned()));
        let options = words("status --");
        assert!(
            options.contains(&"--wait".to_owned()) && options.contains(&"--output".to_owned()),
            "{options:?}"
        );
        assert_eq!(words("status --fail-on "), ["warning", "error"]);
        assert_eq!(words("completion "), ["bash", "zsh", "fish"]);
        assert!(words("clusters east ").is_empty());
    }

    #[test]
    fn name_kind_follows_from_preceding_word() {
        let what = |line: &str| of(line).kind;
        assert_eq!(what("explain "), CompletionKind::Service);
        assert_eq!(what("explain shop/cart --from "), CompletionKind::Cluster);
        assert_eq!(what("--context /tmp clusters ea"), CompletionKind::Cluster);
        assert_eq!(what("proxies --kube-context "), CompletionKind::KubeContext);
        assert_eq!(what("status --context "), CompletionKind::Path);
        assert_eq!(what("status --credentials "), CompletionKind::Path);
        // Test `--option=value` both as bash splits it (three words) and as the other shells pass it (one word).
        let next = |before: &str, typed: &str| CompletionTarget {
            prefix: before.to_owned(),
            typed: typed.to_owned(),
            kind: CompletionKind::Cluster,
        };
        assert_eq!(of("explain shop/cart --from = ea"), next("", "ea"));
        assert_eq!(of("explain shop/cart --from ="), next("", ""));
        assert_eq!(of("explain shop/cart --from=ea"), next("--from=", "ea"));
    }
}
