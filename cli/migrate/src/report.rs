//! The result of a migration command: one item for each resource of the source.

use std::collections::BTreeMap;

use cli_common::output::{Show, counted, printable};
use cli_common::{Exit, Failure};
use serde::Serialize;

/// What happens to a resource.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    Create,
    Update,
    Delete,
    Unchanged,
    /// The resource waits for something that the user has to do.
    Pending,
    /// A host whose workloads can be switched.
    Ready,
    /// A policy, which is not stored here but has an equivalent.
    Translate,
    Verified,
    Finished,
    /// The resource stays at the source, which is not an error.
    Skip,
    Fail,
}

/// One resource of the source.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Item {
    /// The resource's path at the source.
    pub(super) path: String,
    pub(super) kind: &'static str,
    pub(super) action: Action,
    /// The resource name here, or empty if there is none.
    pub(super) target: String,
    /// What is done, or why it is not.
    pub(super) detail: String,
    /// What differs from the source, or is left to do.
    pub(super) warnings: Vec<String>,
    #[serde(skip)]
    exit: Option<Exit>,
}

/// The items, in the order in which they are handled.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Report(pub(super) Vec<Item>);

impl Item {
    pub(super) fn new(kind: &'static str, path: &str, action: Action, detail: impl Into<String>) -> Self {
        let (path, detail) = (path.to_owned(), detail.into());
        Self { path, kind, action, target: String::new(), detail, warnings: Vec::new(), exit: None }
    }

    /// Creates an item for a resource that could not be handled.
    pub(super) fn failed(kind: &'static str, path: &str, failure: &Failure) -> Self {
        let mut item = Self::new(kind, path, Action::Fail, "");
        item.fail(failure);
        item
    }

    /// Replaces the planned action with a failure.
    pub(super) fn fail(&mut self, failure: &Failure) {
        (self.action, self.exit) = (Action::Fail, Some(failure.exit()));
        self.detail = failure.message().to_owned();
        self.warnings.clear();
    }
}

impl Report {
    /// Fails with the exit code of the first item that failed, if any.
    pub(super) fn check(&self, hint: &str) -> Result<(), Failure> {
        let exits: Vec<Exit> = self.0.iter().filter_map(|item| item.exit).collect();
        let Some(exit) = exits.first() else { return Ok(()) };
        let message = format!("{} of {} failed", exits.len(), counted(self.0.len() as u64, "item"));
        Err(Failure::new(*exit, message).hint(hint))
    }
}

impl Show for Item {
    fn text(&self) -> String {
        let Self { path, kind, action, target, detail, warnings, .. } = self;
        let target = if target.is_empty() { String::new() } else { format!(" → {target}") };
        let mut lines = vec![format!("{:<9}  {kind} {path}{target}", action.name())];
        lines.extend(detail.lines().map(|line| format!("{:13}{line}", "")));
        lines.extend(warnings.iter().map(|warning| format!("{:13}warning: {warning}", "")));
        lines.iter().map(|line| printable(line)).collect::<Vec<_>>().join("\n")
    }
}

impl Show for Report {
    fn text(&self) -> String {
        let mut counts = BTreeMap::<Action, u64>::new();
        self.0.iter().for_each(|item| *counts.entry(item.action).or_default() += 1);
        let counts: Vec<_> = counts.iter().map(|(action, count)| format!("{}: {count}", action.name())).collect();
        let summary = if counts.is_empty() { "none".to_owned() } else { counts.join(", ") };
        self.0.iter().map(Show::text).chain([summary]).collect::<Vec<_>>().join("\n")
    }
}

impl Action {
    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}
