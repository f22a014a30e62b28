//! The result of a migration command: one item for each resource of the source.

use std::collections::BTreeMap;

use cli_common::output::{Show, counted, printable};
use cli_common::{Exit, Failure};
use serde::Serialize;

/// How many paths one piece of advice lists. The JSON output has all of them.
const PATHS_SHOWN_MAX: usize = 6;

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
    Verified,
    Finished,
    /// The resource stays at the source, which is not an error.
    Skip,
    Fail,
}

/// When the user must act on a piece of advice. The report lists advice in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Urgency {
    Blocker,
    /// `apply` changes Vault, for which it needs a confirmation.
    ChangesVault,
    BeforeApply,
    BeforeSwitch,
    StaysInVault,
    AfterSwitch,
}

/// What will break, and what to do about it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub(super) struct Advice {
    pub(super) urgency: Urgency,
    /// Full sentences. Items with the same text share one entry of the list, so it should not name the item.
    pub(super) text: String,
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
    /// What differs from the source.
    pub(super) warnings: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) advice: Vec<Advice>,
    #[serde(skip)]
    exit: Option<Exit>,
}

/// The items, in the order in which they are handled.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Report(pub(super) Vec<Item>);

impl Item {
    pub(super) fn new(kind: &'static str, path: &str, action: Action, detail: impl Into<String>) -> Self {
        let path = path.to_owned();
        let detail = detail.into();
        Self { path, kind, action, target: String::new(), detail, warnings: Vec::new(), advice: Vec::new(), exit: None }
    }

    /// Creates an item for a resource that could not be handled.
    pub(super) fn failed(kind: &'static str, path: &str, failure: &Failure) -> Self {
        let mut item = Self::new(kind, path, Action::Fail, "");
        item.fail(failure);
        item
    }

    /// Creates an item for a resource that stays in Vault, so that its clients cannot switch.
    pub(super) fn skipped(kind: &'static str, path: &str, reason: &str) -> Self {
        let mut item = Self::new(kind, path, Action::Skip, reason);
        item.advise(Urgency::StaysInVault, format!("This does not move: {reason}."));
        item
    }

    pub(super) fn advise(&mut self, urgency: Urgency, text: impl Into<String>) {
        self.advice.push(Advice { urgency, text: text.into() });
    }

    fn heading(&self) -> String {
        let Self { path, kind, action, target, .. } = self;
        let target = if target.is_empty() { String::new() } else { format!(" → {target}") };
        printable(&format!("{:<9}  {kind} {path}{target}", action.name()))
    }

    /// Replaces the planned action with a failure.
    pub(super) fn fail(&mut self, failure: &Failure) {
        self.action = Action::Fail;
        self.exit = Some(failure.exit());
        self.detail = failure.message().to_owned();
        self.warnings.clear();
        self.advice.clear();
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

    /// Returns a summary, a line for each item or its details, and the list of what to do.
    pub(super) fn summary(&self, has_details: bool) -> String {
        let mut counts = BTreeMap::<Action, BTreeMap<&str, u64>>::new();
        self.0.iter().for_each(|item| *counts.entry(item.action).or_default().entry(item.kind).or_default() += 1);
        let summary = counts.iter().map(|(action, kinds)| {
            let kinds: Vec<String> = kinds.iter().map(|(kind, count)| counted(*count, kind)).collect();
            format!("{}: {}", action.name(), kinds.join(", "))
        });
        let mut summary: Vec<String> = summary.collect();
        let warnings: usize = self.0.iter().map(|item| item.warnings.len()).sum();
        if warnings > 0 && !has_details {
            summary.push(format!("`--details` shows {} from Vault", counted(warnings as u64, "difference")));
        }
        let shown = self.0.iter().filter(|item| has_details || item.action != Action::Unchanged);
        let items: Vec<String> = shown.map(|item| if has_details { item.text() } else { item.heading() }).collect();
        let mut parts = vec![summary.join("\n"), items.join("\n"), next_steps(&self.0, |_| true)];
        parts.retain(|part| !part.is_empty());
        parts.join("\n\n")
    }
}

/// Returns a numbered list of the failures, and of the advice whose urgency `is_wanted`. It is empty if there are none.
pub(super) fn next_steps<'a>(items: impl IntoIterator<Item = &'a Item>, is_wanted: fn(Urgency) -> bool) -> String {
    let mut entries = BTreeMap::<Advice, Vec<&str>>::new();
    for item in items {
        let failure =
            item.exit.map(|_| Advice { urgency: Urgency::Blocker, text: format!("Failed: {}.", item.detail) });
        for advice in failure.into_iter().chain(item.advice.clone()).filter(|advice| is_wanted(advice.urgency)) {
            entries.entry(advice).or_default().push(&item.path);
        }
    }
    let mut lines = Vec::new();
    let mut heading = None;
    for (number, (Advice { urgency, text }, mut paths)) in (1_usize..).zip(entries) {
        if heading.replace(urgency) != Some(urgency) {
            lines.push(format!("\n{}", urgency.heading()));
        }
        paths.dedup();
        lines.push(printable(&format!("{number:>3}. {}", abbreviate(paths))));
        lines.push(printable(&format!("     {text}")));
    }
    lines.join("\n").trim_start().to_owned()
}

/// Lists the first few paths, and counts the others.
pub(super) fn abbreviate(mut paths: Vec<&str>) -> String {
    match paths.split_off(paths.len().min(PATHS_SHOWN_MAX)).len() {
        0 => paths.join(", "),
        rest => format!("{} and {rest} more", paths.join(", ")),
    }
}

impl Show for Item {
    fn text(&self) -> String {
        let Self { detail, warnings, .. } = self;
        let mut lines = vec![self.heading()];
        lines.extend(detail.trim_start().lines().map(|line| format!("{:13}{line}", "")));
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

impl Urgency {
    const fn heading(self) -> &'static str {
        match self {
            Self::Blocker => "Fix first:",
            Self::ChangesVault => "Changes in Vault:",
            Self::BeforeApply => "Before `apply`:",
            Self::BeforeSwitch => "Before you switch clients:",
            Self::StaysInVault => "Keep Vault for:",
            Self::AfterSwitch => "After the switch:",
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn summary_comes_first_and_merged_advice_last() {
        let key = |number: u32| {
            let mut item = Item::new("key", &format!("t/{number}"), Action::Unchanged, "v1");
            item.advise(Urgency::BeforeSwitch, "Turn rotation off.");
            item
        };
        let mut role = Item::new("pki-role", "p/web", Action::Create, "");
        role.warnings.push("minor".to_owned());
        let failed = Item::failed("key", "t/bad", &Failure::new(Exit::Invalid, "the type is not supported"));
        let items = [Item::skipped("mount", "kv", "there is no such engine"), role, failed];
        expect![[r#"
            create: 1 pki-role
            unchanged: 8 keys
            skip: 1 mount
            fail: 1 key
            `--details` shows 1 difference from Vault

            skip       mount kv
            create     pki-role p/web
            fail       key t/bad

            Fix first:
              1. t/bad
                 Failed: the type is not supported.

            Before you switch clients:
              2. t/0, t/1, t/2, t/3, t/4, t/5 and 2 more
                 Turn rotation off.

            Keep Vault for:
              3. kv
                 This does not move: there is no such engine."#]]
        .assert_eq(&Report(items.into_iter().chain((0..8).map(key)).collect()).summary(false));
    }
}
