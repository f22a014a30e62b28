//! The layout of the help, and the errors for a mistyped command.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory as _};

use super::Cli;

/// The top-level commands, by task.
const HEADINGS: &[(&str, &[&str])] = &[
    ("Get started", &["dev", "init", "server", "status", "console", "doctor"]),
    ("Keys and data", &["key", "encrypt", "decrypt", "crypto", "privacy"]),
    ("Workloads and certificates", &["entry", "agent", "ca"]),
    ("Access", &["auth", "role", "policy", "namespace"]),
    ("Security", &["audit", "security"]),
    ("Operate", &["apply", "cluster", "seal", "backup", "migrate", "kubernetes"]),
    ("This program", &["context", "completions", "version", "help"]),
];

/// What `-h` shows instead of the global options.
const GLOBAL_OPTIONS: &str = "Use --help to see the global options. Not all of them apply to every command.";

/// A word that names more commands than this, such as `list`, does not tell what the user meant.
const SUGGESTIONS_MAX: usize = 4;

/// Returns the command tree with its help laid out for a terminal.
pub(super) fn command() -> Command {
    let root = shorten(Cli::command().mut_args(|arg| match arg.is_global_set() {
        true => arg.hide_short_help(true),
        false => arg,
    }));
    let header = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    let mut lines = vec!["{about}\n\n{usage-heading} {usage}".to_owned()];
    for (heading, names) in HEADINGS {
        lines.push(format!("\n{header}{heading}:{header:#}"));
        for name in *names {
            // clap adds `help` later. A build without the `server` feature lacks some commands.
            let summary = match root.find_subcommand(name).and_then(Command::get_about) {
                Some(about) => about.to_string(),
                None if *name == "help" => "Print the help of a command".to_owned(),
                None => continue,
            };
            lines.push(format!("  {literal}{name:<11}{literal:#}  {summary}"));
        }
    }
    lines.push(format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}"));
    root.help_template(lines.join("\n"))
}

/// Adds [`GLOBAL_OPTIONS`] to the short help of `command` and its subcommands.
fn shorten(command: Command) -> Command {
    let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let short = format!("{GLOBAL_OPTIONS}\n\n{text}");
    command.after_help(short.trim_end().to_owned()).after_long_help(text).mut_subcommands(shorten)
}

/// Adds a tip to a parse error: the valid commands for an unknown one, or an example for an unexpected argument.
pub(super) fn explain(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    if let Some(error) = suggest_group(&error, arguments) {
        return error;
    }
    let root = Cli::command();
    let command = arguments.iter().skip(1).fold(&root, |parent, word| parent.find_subcommand(word).unwrap_or(parent));
    let tip = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::InvalidSubcommand, _) if command.has_subcommands() => {
            let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
            Some(format!("the commands are {}", visible.map(Command::get_name).collect::<Vec<_>>().join(", ")))
        }
        (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) if !word.starts_with('-') => {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            help.lines().nth(1).map(|example| format!("for example: {}", example.trim()))
        }
        _ => None,
    };
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// If `error` is about a first word that names a nested command, returns an error that names the full command.
fn suggest_group(error: &clap::Error, arguments: &[OsString]) -> Option<clap::Error> {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return None };
    let words: Vec<&str> = arguments.iter().skip(1).filter_map(|word| word.to_str()).collect();
    let (before, typed) = words.split_at_checked(words.iter().position(|each| each == word)?)?;
    let root = Cli::command();
    if before.iter().any(|word| root.find_subcommand(word).is_some()) {
        return None;
    }
    let mut found = Vec::new();
    find_nested(&root, &[], typed, &mut found);
    if found.is_empty() && word == "operator" {
        let message = "Vault's `operator` commands are `chancery init`, `seal`, `cluster` and `backup`\n";
        return Some(clap::Error::raw(ErrorKind::InvalidSubcommand, message));
    }
    // Prefer the commands that match the most words, and of those the least nested.
    let rank = |(group, matched): &(Vec<&str>, usize)| (std::cmp::Reverse(*matched), group.len());
    let best = found.iter().map(rank).min()?;
    let commands = found.iter().filter(|each| rank(each) == best).map(|(group, matched)| {
        format!("`chancery {} {}`", group.join(" "), typed.get(..*matched).unwrap_or_default().join(" "))
    });
    let commands: Vec<String> = commands.collect();
    let message = format!("`{word}` is not a top-level command: use {}\n", commands.join(" or "));
    (commands.len() <= SUGGESTIONS_MAX).then(|| clap::Error::raw(ErrorKind::InvalidSubcommand, message))
}

/// Collects the path of each group below `command` in which `typed` starts a command, with the number of its words.
fn find_nested<'a>(command: &'a Command, path: &[&'a str], typed: &[&str], found: &mut Vec<(Vec<&'a str>, usize)>) {
    for group in command.get_subcommands().filter(|group| !group.is_hide_set()) {
        let path = [path, &[group.get_name()]].concat();
        let mut reached = group;
        let matched = typed.iter().map_while(|word| reached.find_subcommand(word).map(|sub| reached = sub)).count();
        // Vault's `operator init` is not a command of `auth operator`.
        let is_other = reached.has_subcommands() && typed.get(matched).is_some_and(|word| !word.starts_with('-'));
        if matched > 0 && !is_other {
            found.push((path.clone(), matched));
        }
        find_nested(group, &path, typed, found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::global_flags;

    fn output(line: &str) -> String {
        global_flags::parse(format!("chancery {line}").split(' ')).expect_err("is help or an error").to_string()
    }

    #[test]
    fn every_top_level_command_has_a_heading_and_one_line() {
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name);
        let mut visible: Vec<&str> = visible.chain(["help"]).collect();
        let mut listed: Vec<&str> = HEADINGS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(visible, listed);
        assert!(listed.iter().filter(|name| **name != "help").count() <= 30, "put the new command into a group");
        let help = output("-h");
        assert!(help.contains("\nGet started:\n  dev          Run "), "{help}");
        assert!(help.lines().take_while(|line| *line != "Options:").all(|line| line.len() <= 80), "{help}");
    }

    #[test]
    fn only_long_help_lists_global_options() {
        for command in ["", "auth ", "encrypt ", "auth operator key create "] {
            let short = output(&format!("{command}-h"));
            let long = output(&format!("{command}--help"));
            assert!(!short.contains("--token-file") && short.contains("Use --help to see"), "{short}");
            assert!(long.contains("--token-file") && !long.contains("Use --help to see"), "{long}");
        }
        assert!(["--armor", "\n  chancery encrypt "].iter().all(|text| output("encrypt -h").contains(text)));
    }

    #[test]
    fn mistyped_command_gets_a_tip() {
        for (line, tip) in [
            ("key get orders", "tip: the commands are create, "),
            ("-o json entry show web", " describe, "),
            ("decrypt report.chy", "tip: for example: chancery decrypt "),
        ] {
            assert!(output(line).contains(tip), "{}", output(line));
        }
    }

    #[test]
    fn nested_command_is_suggested() {
        for (line, expected) in [
            ("whoami", "`chancery auth whoami`"),
            ("help whoami", "`chancery auth whoami`"),
            ("-o json unseal --socket s", "`chancery seal unseal`"),
            ("finding list --all", "`chancery security finding list`"),
            ("issuer import", "`chancery ca issuer import`"),
            ("token create", "`chancery auth token create` or `chancery cluster token create`"),
        ] {
            assert!(
                output(line).ends_with(&format!(" is not a top-level command: use {expected}\n")),
                "{}",
                output(line)
            );
        }
        assert!(output("operator init").contains("`chancery init`"));
        for line in ["list", "kye", "key whoami"] {
            assert!(output(line).contains("unrecognized subcommand"), "{}", output(line));
        }
    }
}
