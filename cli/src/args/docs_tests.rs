//! Checks that every `chancery` command in the code of README.md and docs/ names existing subcommands and flags.

use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory as _};

use super::Cli;

/// The words after which `chancery` is the program, and not a user, a directory or a Helm release.
const BEFORE_PROGRAM: [&str; 13] =
    ["", "cargo", "$", "|", "&&", "||", ";", "--", "=", "sudo", "try:", "do", "chancery"];

/// Returns the Markdown files at or below `path`.
fn pages(path: PathBuf) -> Vec<PathBuf> {
    match path.read_dir() {
        Ok(entries) => entries.flat_map(|entry| pages(entry.expect("lists").path())).collect(),
        Err(_) => Vec::from_iter(path.extension().is_some_and(|extension| extension == "md").then_some(path)),
    }
}

/// Returns the lines of a page's code blocks, and its inline code.
fn code(page: &str) -> Vec<String> {
    let mut code = Vec::new();
    for (index, part) in page.split("```").enumerate() {
        match index % 2 {
            1 => code.extend(part.replace("\\\n", " ").lines().flat_map(|line| line.split('`')).map(str::to_owned)),
            _ => code.extend(part.split('`').skip(1).step_by(2).map(str::to_owned)),
        }
    }
    code
}

/// Returns the first word of the commands in `line` that is neither a subcommand nor a flag where it must be one.
fn unknown_word(root: &Command, line: &str) -> Option<String> {
    let line = line.replace("$(", " $ ").replace(')', " ; ").replace("; ", " ; ");
    let words: Vec<&str> = std::iter::once("").chain(line.split_whitespace()).collect();
    // The formats have labels such as `chancery root v1`.
    if words.contains(&"v1") {
        return None;
    }
    let mut starts = (1..words.len()).filter(|at| {
        let before = words[at - 1];
        let is_user = words.get(at + 1) == Some(&"chancery");
        words[*at] == "chancery" && !is_user && (BEFORE_PROGRAM.contains(&before) || is_assignment(before))
    });
    starts.find_map(|at| check(root, &words[at + 1..])).map(str::to_owned)
}

fn is_assignment(word: &str) -> bool {
    word.contains('=') && word.starts_with(|first: char| first.is_ascii_uppercase())
}

fn check<'a>(mut command: &Command, words: &[&'a str]) -> Option<&'a str> {
    let mut words = words.iter().take_while(|word| !["|", "&&", "||", ";", "--", "#", "$"].contains(*word));
    while let Some(&word) = words.next() {
        if let Some(flag) = word.trim_matches(['[', ']']).strip_prefix("--") {
            let name = flag.split('=').next();
            let Some(arg) = command.get_arguments().find(|arg| arg.get_long() == name) else { return Some(word) };
            if arg.get_action().takes_values() && !flag.contains('=') {
                words.next();
            }
        } else if word == "help" {
            return None;
        } else if word == "-o" {
            words.next();
        } else if let Some(subcommand) = command.find_subcommand(word) {
            command = subcommand;
        } else if command.has_subcommands() && command.get_positionals().next().is_none() {
            // Anything but a plain word is a placeholder, a redirection or output.
            return word
                .chars()
                .all(|each| each.is_ascii_lowercase() || each == '-')
                .then_some(word)
                .filter(|word| *word != "-h");
        }
    }
    None
}

fn built() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

#[test]
fn documented_commands_exist() {
    let root = built();
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut problems = Vec::new();
    for path in ["README.md", "docs"].into_iter().flat_map(|name| pages(repository.join(name))) {
        for line in code(&std::fs::read_to_string(&path).expect("reads")) {
            problems.extend(unknown_word(&root, &line).map(|word| format!("{}: `{word}` in: {line}", path.display())));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn unknown_commands_and_flags_are_found() {
    let root = built();
    for (page, expected) in [
        ("Run `chancery\nwhoami`.", Some("whoami")),
        ("```sh\nTOKEN=$(chancery --addr a auth tokens create)\n```", Some("tokens")),
        ("```sh\ncat a | chancery encrypt k \\\n  --armour\n```", Some("--armour")),
        ("```sh\nsudo -u chancery chancery key lst\n```", Some("lst")),
        ("```sh\nchancery key list -o json | jq --raw-output .\n``` The chancery user runs `chancery key`.", None),
    ] {
        assert_eq!(code(page).iter().find_map(|line| unknown_word(&root, line)).as_deref(), expected, "{page}");
    }
}
