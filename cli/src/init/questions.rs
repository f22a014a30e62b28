//! Asks for the values that the flags of `init` did not give.

use std::fmt::Display;
use std::io::{IsTerminal as _, Write as _};
use std::path::PathBuf;

use cli_common::input::passphrase;
use cli_common::output::note;
use cli_common::{Exit, Failure};
use crypto::SecretBytes;
use types::TrustDomain;

use super::InitArgs;

/// The shortest passphrase that a node accepts for its seal.
const PASSPHRASE_CHARS_MIN: usize = 12;

/// Returns whether a person can answer.
pub(super) fn has_terminal() -> bool {
    std::io::stdin().is_terminal()
}

/// Fails if there is no terminal and a flag is missing. Each flag comes with whether it was given.
pub(super) fn require(flags: &[(&str, bool)]) -> Result<(), Failure> {
    let missing: Vec<_> = flags.iter().filter(|(_, is_given)| !is_given).map(|(flag, _)| *flag).collect();
    if missing.is_empty() || has_terminal() {
        return Ok(());
    }
    Err(Failure::new(Exit::Usage, format!("there is no terminal to ask on: pass {}", missing.join(" and "))))
}

/// Repeats a question until `parse` accepts the answer.
pub(super) fn ask<T, E: Display>(question: &str, parse: impl Fn(&str) -> Result<T, E>) -> Result<T, Failure> {
    loop {
        let mut answer = String::new();
        let read = write!(std::io::stderr(), "{question}: ").and_then(|()| std::io::stdin().read_line(&mut answer));
        if !read.is_ok_and(|bytes| bytes > 0) {
            return Err(Failure::new(Exit::Usage, "the question was not answered"));
        }
        match parse(answer.trim()) {
            Ok(value) => return Ok(value),
            Err(reason) => note(&reason.to_string()),
        }
    }
}

/// Asks for a directory, and expands `~` as a shell would.
pub(super) fn ask_directory(question: &str, default: Option<&PathBuf>) -> Result<PathBuf, Failure> {
    ask(question, |answer| match (answer.strip_prefix("~/"), std::env::home_dir()) {
        _ if answer.is_empty() => default.cloned().ok_or("enter a path"),
        (Some(rest), Some(home)) => Ok(home.join(rest)),
        _ => Ok(answer.into()),
    })
}

impl InitArgs {
    pub(super) fn trust_domain(&self) -> Result<TrustDomain, Failure> {
        let question = "trust domain, such as example.org (part of every SPIFFE ID; cannot be changed)";
        self.trust_domain.clone().map_or_else(|| ask(question, TrustDomain::parse), Ok)
    }

    /// Reads the file, whose content the node checks, or asks until the answer is long enough.
    pub(super) fn seal_passphrase(&self, name: &str) -> Result<SecretBytes, Failure> {
        let prompt = format!("{name}, of at least {PASSPHRASE_CHARS_MIN} characters: ");
        let file = self.seal_passphrase_file.as_deref();
        loop {
            let secret = passphrase::read_new(file, &prompt, "--seal-passphrase-file")
                .map_err(|reason| Failure::new(Exit::Denied, reason))?;
            let is_short =
                str::from_utf8(secret.expose()).is_ok_and(|text| text.chars().count() < PASSPHRASE_CHARS_MIN);
            if file.is_some() || !is_short {
                return Ok(secret);
            }
            note("the passphrase is too short");
        }
    }
}
