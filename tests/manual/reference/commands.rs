//! The page of commands and flags, from clap's definition of the command line.

use super::markdown::{code_list, prose, sentence, table};
use crate::links::anchor;
use clap::{Arg, ArgAction, Command};

const INTRODUCTION: &str =
    "Every command and flag of `sealane`. `sealane COMMAND --help` prints the same text.";
const GLOBAL_FLAGS: &str = "Several commands share these flags. Each command lists the ones that it accepts.";

/// The page's blocks. `root` must be built, so that it has its deferred and global arguments.
pub(super) fn page(root: Command) -> Vec<String> {
    let commands = descendants(&root);
    let mut globals: Vec<&Arg> = Vec::new();
    for arg in commands.iter().copied().flat_map(visible_args).filter(|arg| arg.is_global_set()) {
        if globals.iter().all(|known| known.get_long() != arg.get_long()) {
            globals.push(arg);
        }
    }
    let mut blocks = vec!["# Commands".to_owned(), INTRODUCTION.to_owned(), subcommand_table(&root)];
    blocks.extend(after_help(&root));
    blocks.extend(["## Global flags".to_owned(), GLOBAL_FLAGS.to_owned(), flag_table(&globals)]);
    blocks.extend(commands.iter().skip(1).copied().flat_map(section));
    blocks
}

/// A command and all visible commands below it, depth first.
fn descendants(command: &Command) -> Vec<&Command> {
    [command].into_iter().chain(visible_subcommands(command).flat_map(descendants)).collect()
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
}

fn visible_args(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_built_in = |arg: &Arg| matches!(arg.get_action(), ArgAction::Help | ArgAction::Version);
    command.get_arguments().filter(move |arg| !arg.is_hide_set() && !is_built_in(arg))
}

fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

fn section(command: &Command) -> Vec<String> {
    let name = full_name(command);
    let mut blocks = vec![format!("{} {name}", "#".repeat(name.split(' ').count()))];
    let about = command.get_long_about().or(command.get_about());
    blocks.extend(about.into_iter().flat_map(|about| text_blocks(&about.to_string())));
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    blocks.push(format!("```text\n{}\n```", usage.join("\n")));
    let (globals, own): (Vec<&Arg>, Vec<&Arg>) = visible_args(command).partition(|arg| arg.is_global_set());
    if !own.is_empty() {
        blocks.push(flag_table(&own));
    }
    if visible_subcommands(command).next().is_some() {
        blocks.push(subcommand_table(command));
    } else if !globals.is_empty() {
        let flags = globals.iter().filter_map(|arg| arg.get_long()).map(|long| format!("--{long}"));
        blocks.push(format!("[Global flags](#global-flags): {}.", code_list(flags)));
    }
    blocks.extend(after_help(command));
    blocks
}

fn subcommand_table(command: &Command) -> String {
    let row = |command: &Command| {
        let (name, about) = (full_name(command), command.get_about().map(ToString::to_string));
        [format!("[`{name}`](#{})", anchor(name)), sentence(&about.unwrap_or_default())]
    };
    table(["command", "description"], &visible_subcommands(command).map(row).collect::<Vec<_>>())
}

fn flag_table(args: &[&Arg]) -> String {
    let mut args = args.to_vec();
    args.sort_by_key(|arg| !arg.is_positional());
    table(["argument", "default", "description"], &args.into_iter().map(flag_row).collect::<Vec<_>>())
}

fn flag_row(arg: &Arg) -> [String; 3] {
    let short = arg.get_short().map(|short| format!("-{short}"));
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    // A default that clap does not know stands at the end of the help text.
    let stated = help.strip_suffix(']').and_then(|help| help.rsplit_once("[default: "));
    let default = match stated {
        Some((_, default)) => prose(default),
        None if arg.is_required_set() => "required".to_owned(),
        None if arg.get_action().takes_values() => {
            code_list(arg.get_default_values().iter().map(|value| value.to_string_lossy()))
        }
        None => String::new(),
    };
    let mut lines = vec![sentence(stated.map_or(help.as_str(), |(help, _)| help))];
    lines.extend(possible_values(arg));
    lines.extend(arg.get_env().map(|name| format!("Environment variable: `{}`.", name.to_string_lossy())));
    [code_list(short.into_iter().chain([arg.to_string()])), default, lines.join("\n")]
}

/// One line with all values of an argument, or one line for each value if they have descriptions.
fn possible_values(arg: &Arg) -> Vec<String> {
    let mut values = arg.get_possible_values();
    values.retain(|value| !value.is_hide_set());
    if !values.is_empty() && values.iter().all(|value| value.get_help().is_none()) {
        return vec![format!("One of {}.", code_list(values.iter().map(|value| value.get_name())))];
    }
    let lines = values.iter().map(|value| {
        let help = value.get_help().map(ToString::to_string).unwrap_or_default();
        format!("`{}`: {}", value.get_name(), sentence(&help))
    });
    lines.collect()
}

fn after_help(command: &Command) -> Vec<String> {
    let text = command.get_after_long_help().or(command.get_after_help());
    text.map(|text| text_blocks(&text.to_string())).unwrap_or_default()
}

/// Converts terminal text to Markdown: indented lines become code blocks, and other lines paragraphs.
fn text_blocks(text: &str) -> Vec<String> {
    let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    let indent = |line: &str| line.len() - line.trim_start().len();
    let runs = lines.split(|line| line.is_empty());
    let block = |lines: &[&str]| match lines.iter().copied().map(indent).min().unwrap_or(0) {
        0 => sentence(&lines.join("\n")),
        common => {
            let lines: Vec<&str> = lines.iter().map(|line| &line[common..]).collect();
            format!("```text\n{}\n```", lines.join("\n"))
        }
    };
    runs.flat_map(|run| run.chunk_by(|a, b| a.starts_with(' ') == b.starts_with(' '))).map(block).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn section_has_visible_flags_with_defaults_and_examples() {
        let run =
            Command::new("run").about("Run it").after_help("Example:\n  x run \\\n    --mode a").args([
                Arg::new("mode")
                    .long("mode")
                    .value_parser(["a", "b"])
                    .default_value("a")
                    .env("X_MODE")
                    .help("The mode"),
                Arg::new("dir").long("dir").short('d').help("The directory [default: the current one]"),
                Arg::new("secret").long("secret").hide(true),
            ]);
        let mut root = Command::new("x").arg(Arg::new("log").long("log").global(true)).subcommand(run);
        root.build();
        let expected = [
            "## x run",
            "Run it.",
            "```text\nx run [OPTIONS]\n```",
            "| argument | default | description |\n|---|---|---|\n\
             | `--mode <mode>` | `a` | The mode.<br>One of `a`, `b`.<br>Environment variable: `X_MODE`. |\n\
             | `-d`, `--dir <dir>` | the current one | The directory. |",
            "[Global flags](#global-flags): `--log`.",
            "Example:",
            "```text\nx run \\\n  --mode a\n```",
        ];
        assert_eq!(section(root.find_subcommand("run").unwrap()), expected);
    }
}
