//! The examples at the end of each command's help.

use std::sync::LazyLock;

use clap::Command;

/// One example per line. It appears in the help of the command that it runs.
static EXAMPLES: LazyLock<Vec<&str>> = LazyLock::new(|| include_str!("examples.txt").lines().collect());

/// Adds the examples to the help of a top-level command and its subcommands.
pub(super) fn add_to_help(command: Command) -> Command {
    add_matching(command, "chancery", &EXAMPLES)
}

/// Adds those `candidates` that run `command` or a subcommand. `parent` is the command line up to `command`.
fn add_matching(command: Command, parent: &str, candidates: &[&str]) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let candidates: Vec<&str> = candidates.iter().copied().filter(|line| line.starts_with(&path)).collect();
    let runs_command = |line: &&str| {
        let mut words = line.trim_start_matches(&path).split(' ');
        words.next() == Some("") && words.next().and_then(|word| command.find_subcommand(word)).is_none()
    };
    let examples: Vec<&str> = candidates.iter().copied().filter(runs_command).collect();
    let command = command.mut_subcommands(|subcommand| add_matching(subcommand, &path, &candidates));
    match examples.as_slice() {
        [] => command,
        [example] => command.after_help(format!("Example:\n  {example}")),
        _ => command.after_help(format!("Examples:\n  {}", examples.join("\n  "))),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::{Cli, global_flags};

    #[test]
    fn every_command_has_an_example() {
        fn check(command: &Command, path: &str) {
            for command in command.get_subcommands().filter(|command| !command.is_hide_set()) {
                let path = format!("{path} {}", command.get_name());
                let has_example = command.get_after_help().is_some();
                assert!(has_example || command.is_subcommand_required_set(), "add `{path}` to examples.txt");
                check(command, &path);
            }
        }
        check(&Cli::command(), "chancery");
    }

    #[test]
    fn examples_parse() {
        for example in EXAMPLES.iter() {
            let line = example.replace("$CLUSTER_ID", &"0".repeat(32)).replace("$CLUSTER_KEY", &"0".repeat(64));
            let words = line.split(' ').take_while(|word| !matches!(*word, "<" | ">"));
            let parsed = global_flags::parse(words.map(|word| word.trim_matches('\'')));
            parsed.unwrap_or_else(|error| panic!("{example}: {error}"));
        }
    }
}
