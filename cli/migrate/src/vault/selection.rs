//! Selects the paths in Vault that a command works on.

use std::cell::RefCell;
use std::collections::BTreeSet;

use clap::Args;
use cli_common::{Exit, Failure};

/// The arguments that every `migrate vault` command has.
#[derive(Args, Debug)]
pub(crate) struct SelectionArgs {
    /// Only these mounts, keys or roles, such as transit, transit/orders or auth/approle [default: everything]
    #[arg(value_name = "PATH", value_parser = parse_path)]
    paths: Vec<String>,
    /// Leave out this mount, key or role, or this caller of an audit log; may be repeated
    #[arg(long, value_name = "PATH", value_parser = parse_path)]
    exclude: Vec<String>,
    /// Also show unchanged items, what each item consists of, and how it differs from Vault
    #[arg(long)]
    details: bool,
}

/// The selected paths.
pub(super) struct Selection {
    args: SelectionArgs,
    /// The paths that were asked about, and therefore exist.
    seen: RefCell<BTreeSet<String>>,
}

impl From<SelectionArgs> for Selection {
    fn from(args: SelectionArgs) -> Self {
        Self { args, seen: RefCell::default() }
    }
}

impl Selection {
    pub(super) const fn has_details(&self) -> bool {
        self.args.details
    }

    /// Returns whether `path`, or something below it, is selected.
    pub(super) fn includes(&self, path: &str) -> bool {
        self.seen.borrow_mut().insert(path.to_owned());
        let SelectionArgs { paths, exclude, .. } = &self.args;
        let is_named = paths.is_empty() || paths.iter().any(|named| is_within(path, named) || is_within(named, path));
        is_named && !exclude.iter().any(|excluded| is_within(path, excluded))
    }

    /// Fails if an argument that `applies` accepts matched nothing. A misspelled `--exclude` would otherwise move the
    /// key that it was meant to protect.
    pub(super) fn check_all_matched(&self, applies: impl Fn(&str) -> bool) -> Result<(), Failure> {
        let SelectionArgs { paths, exclude, .. } = &self.args;
        let seen = self.seen.borrow();
        let is_unmatched = |named: &&String| applies(named) && !seen.iter().any(|path| is_within(path, named));
        match paths.iter().chain(exclude).find(is_unmatched) {
            None => Ok(()),
            Some(named) => Err(Failure::new(Exit::NotFound, format!("`{named}` matches nothing in Vault"))
                .hint("use the paths that `chancery migrate vault plan` prints")),
        }
    }
}

/// Returns whether `path` is `parent` or below it.
pub(super) fn is_within(path: &str, parent: &str) -> bool {
    path.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn parse_path(text: &str) -> Result<String, String> {
    let path = text.trim_matches('/');
    if path.is_empty() { Err("the path is empty".to_owned()) } else { Ok(path.to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_whole_segments_and_reports_unmatched_paths() {
        let paths = ["transit", "team/transit/orders"].map(str::to_owned).to_vec();
        let selection =
            Selection::from(SelectionArgs { paths, exclude: vec!["transit/root".to_owned()], details: false });
        for path in ["transit", "transit/root-2", "team/transit", "team/transit/orders"] {
            assert!(selection.includes(path), "{path}");
        }
        assert!(selection.check_all_matched(|_| true).is_err());
        for path in ["transit-2", "transit/root", "team/transit/orders-2"] {
            assert!(!selection.includes(path), "{path}");
        }
        assert!(selection.check_all_matched(|_| true).is_ok());
    }
}
