//! Collects commands, flags, their possible values and environment variables from `--help`. Problem codes are the values of
//! `sealane problem`.

use super::Interfaces;
use anyhow::{Context, Result};
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Collects the CLI interfaces that the program's `--help` shows, and those of a released version (`released`) that are now
/// hidden but still accepted.
pub(super) fn collect(program: &Path, released: &Interfaces) -> Result<Interfaces> {
    let mut found = Interfaces::new();
    let mut pending = vec!["sealane".to_owned()];
    while let Some(command) = pending.pop() {
        let entries = parse_help(&command, &String::from_utf8_lossy(&help(program, &command)?.stdout));
        pending.extend(entries.iter().filter_map(|entry| entry.strip_prefix("command ")).map(str::to_owned));
        found.extend(entries);
    }
    for entry in released - &found {
        if let Some(("command" | "flag" | "value", line)) = entry.split_once(' ')
            && is_accepted(&String::from_utf8_lossy(&help(program, line)?.stderr))
        {
            found.insert(entry);
        }
    }
    Ok(found)
}

/// Runs a command line with `--help`. Passes it twice, because a flag at the end of the line may take the first as its
/// value.
fn help(program: &Path, line: &str) -> Result<Output> {
    let mut command = Command::new(program);
    command.args(line.split(' ').skip(1)).args(["--help", "--help"]);
    command.env("COLUMNS", "100000").stdin(Stdio::null());
    command.output().with_context(|| format!("cannot run {}", program.display()))
}

fn is_accepted(error: &str) -> bool {
    !["unexpected argument", "unrecognized subcommand", "invalid value"].iter().any(|why| error.contains(why))
}

/// Parses the public interface entries out of one command's `--help` text.
fn parse_help(command: &str, help: &str) -> Interfaces {
    let mut found = Interfaces::new();
    // Track the current help section, and the prefix for the current argument's possible values: `--flag=`, or empty for a
    // positional argument.
    let (mut section, mut prefix) = ("", String::new());
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        if indent == 0 {
            section = text;
        } else if section.starts_with("Example") || !section.ends_with(':') {
            continue;
        } else if section.to_lowercase().ends_with("commands:") {
            let name = text.split(' ').next().filter(|name| indent == 2 && *name != "help");
            found.extend(name.map(|name| format!("command {command} {name}")));
            continue;
        } else if indent <= 6 {
            prefix.clear();
            for flag in text.split(' ').take_while(|word| word.starts_with('-') && word.len() > 1) {
                let flag = flag.split([',', '.', '[', '=']).next().unwrap_or(flag);
                prefix = format!("{flag}=");
                if !["-h", "--help"].contains(&flag) {
                    found.insert(format!("flag {command} {flag}"));
                }
            }
        } else if let Some(item) = text.strip_prefix("- ") {
            let value = item.split(':').next().filter(|value| !value.contains(' '));
            found.extend(value.map(|value| format!("value {command} {prefix}{value}")));
        }
        found.extend(between(text, "[env: ", '=').map(|name| format!("env {name}")));
        let values = between(text, "[possible values: ", ']').into_iter().flat_map(|all| all.split(", "));
        found.extend(values.map(|value| format!("value {command} {prefix}{value}")));
    }
    found
}

fn between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_gives_commands_flags_values_and_variables() {
        let help = "Shows it\n\nUsage: sealane x [OPTIONS]\n\nCommands:\n  add   Adds\n  help  Helps\n\n\
            Arguments:\n  <CODE>  [possible values: a, b]\n\n\
            Options:\n  -o, --output <OUTPUT>\n          Possible values:\n          - json: For programs\n\n      \
            --dir <DIR>\n          See --other\n\n          [env: SEALANE_DIR=]\n  -h, --help\n\n\
            Examples:\n  --not-a-flag\n";
        let expected = [
            "command sealane x add",
            "env SEALANE_DIR",
            "flag sealane x --dir",
            "flag sealane x --output",
            "flag sealane x -o",
            "value sealane x --output=json",
            "value sealane x a",
            "value sealane x b",
        ];
        assert_eq!(Vec::from_iter(parse_help("sealane x", help)), expected);
    }
}
