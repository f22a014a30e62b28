//! Changes to resources, and their diffs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::Serialize;

use crate::codec::{Fields, text};
use crate::error::escape;
use crate::kind::{Id, Kind, Status};
use crate::live::Resource;
use crate::yaml;

/// Number of unchanged lines that a diff shows around a changed one.
const CONTEXT_LINES: usize = 3;

/// What a step does to one resource. All texts are safe to print.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Change {
    /// The index of the step. A batch has many changes.
    pub step: usize,
    /// What happens.
    pub operation: Operation,
    /// The resource's kind, such as `Key`. For [`Operation::Call`], the action.
    pub kind: String,
    /// The resource's name. Empty for a call, and for a kind of which a cluster has exactly one.
    pub name: String,
    /// The `file:line` of the document. Empty for a deletion, and in a review.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub file: String,
    /// The fields that change, as lines of YAML. Each starts with `+`, `-` or a space.
    pub diff: Vec<String>,
}

/// The type of a [`Change`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Operation {
    /// The resource is created.
    Create,
    /// Some of its fields change.
    Update,
    /// It is deleted.
    Delete,
    /// A request that no manifest would cause. The diff is the whole request.
    Call,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = match self.operation {
            Operation::Create => '+',
            Operation::Update => '~',
            Operation::Delete => '-',
            Operation::Call => '!',
        };
        f.write_str(format!("{sign} {} {}", self.kind, self.name).trim_end())?;
        self.diff.iter().try_for_each(|line| write!(f, "\n    {line}"))
    }
}

/// Counts changes by kind, as in `create 2 Key, delete 1 Entry`, so that one change cannot hide among many others.
#[must_use]
pub fn summary(changes: &[Change]) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    for change in changes {
        *counts.entry((change.operation, &change.kind)).or_default() += 1;
    }
    let part = |((operation, kind), count): ((Operation, _), usize)| {
        format!("{} {count} {kind}", format!("{operation:?}").to_lowercase())
    };
    counts.into_iter().map(part).collect::<Vec<_>>().join(", ")
}

/// The state of one resource before and after a step.
pub(crate) struct Edit {
    pub(crate) id: Id,
    pub(crate) old: Option<Resource>,
    pub(crate) new: Option<Fields>,
    /// The `file:line` of the document, if there is one.
    pub(crate) source: String,
}

impl Edit {
    /// Returns the edit that gives a resource the canonical `fields`, or `None` if it has them.
    pub(crate) fn set(kind: &Kind, id: Id, old: Option<Resource>, fields: Fields) -> Result<Option<Self>, String> {
        let status = old.as_ref().map(|old| old.status);
        if status == Some(Status::Destroyed) {
            return Err("it is destroyed or scheduled for destruction: restore it, or remove its document".to_owned());
        }
        let old_fields = old.as_ref().map(|old| &old.fields);
        let new = kind.desired(fields, &id, old_fields)?;
        if old_fields == Some(&new) {
            return Ok(None);
        }
        if status == Some(Status::Quarantined) {
            return Err("a change would end its quarantine: review it, and set it with its own command".to_owned());
        }
        Ok(Some(Self { id, old, new: Some(new), source: String::new() }))
    }

    pub(crate) fn delete(id: Id, old: Resource) -> Self {
        Self { id, old: Some(old), new: None, source: String::new() }
    }

    pub(crate) const fn operation(&self) -> Operation {
        match (&self.old, &self.new) {
            (_, None) => Operation::Delete,
            (None, _) => Operation::Create,
            _ => Operation::Update,
        }
    }

    /// Returns the names of the fields that differ.
    pub(crate) fn changed_fields(&self) -> Vec<&str> {
        let old = self.old.as_ref().map(|old| &old.fields);
        let new = self.new.as_ref();
        let mut seen = BTreeSet::new();
        let names = new.into_iter().chain(old).flat_map(|fields| fields.keys()).map(String::as_str);
        let is_changed = |name: &&str| old.and_then(|old| old.get(*name)) != new.and_then(|new| new.get(*name));
        names.filter(|name| seen.insert(*name)).filter(is_changed).collect()
    }

    pub(crate) fn to_change(&self, kind: &Kind, step: usize) -> Change {
        let field_diff = |name: &str| {
            let lines = |fields: Option<&Fields>| Some(yaml::lines(name, fields?.get(name)?, true));
            let old = lines(self.old.as_ref().map(|old| &old.fields));
            let new = lines(self.new.as_ref());
            diff(&old.unwrap_or_default(), &new.unwrap_or_default())
        };
        let rotates = |key: &Fields| key.contains_key("rotation_period") || key.contains_key("rotate_after");
        let warning = match (kind.name, &self.new) {
            ("LoginRole", None) => Some("  # Its secret IDs, tokens and KMIP certificates stop working.".to_owned()),
            ("Key", Some(key)) if text(key, "derivation") == "convergent" && rotates(key) => Some(
                "  # Once this convergent key rotates, lookups by ciphertext miss values until they are rewrapped."
                    .to_owned(),
            ),
            _ => None,
        };
        Change {
            step,
            operation: self.operation(),
            kind: kind.name.to_owned(),
            name: escape(&kind.full_name(&self.id)),
            file: escape(&self.source),
            diff: self.changed_fields().into_iter().flat_map(field_diff).chain(warning).collect(),
        }
    }
}

/// Returns a diff with every changed line, the first line, and some context. It need not be the shortest one, because
/// finding that takes quadratic time.
fn diff(old: &[String], new: &[String]) -> Vec<String> {
    let last_positions = |lines: &[String]| lines.iter().cloned().zip(0..).collect::<BTreeMap<String, usize>>();
    let in_old = last_positions(old);
    let in_new = last_positions(new);
    let mut lines = Vec::new();
    let mut left = 0;
    let mut right = 0;
    loop {
        let (sign, line) = match (old.get(left), new.get(right)) {
            (None, None) => break,
            (Some(removed), Some(added)) if removed == added => (' ', added),
            (Some(removed), _) if in_new.get(removed).is_none_or(|last| *last < right) => ('-', removed),
            (_, Some(added)) if in_old.get(added).is_none_or(|last| *last < left) => ('+', added),
            (Some(removed), _) => ('-', removed),
            (None, Some(added)) => ('+', added),
        };
        lines.push((sign, line));
        left += usize::from(sign != '+');
        right += usize::from(sign != '-');
    }
    let is_shown = |index: usize| {
        let mut near = index.saturating_sub(CONTEXT_LINES)..=index + CONTEXT_LINES;
        index == 0 || near.any(|index| lines.get(index).is_some_and(|(sign, _)| *sign != ' '))
    };
    let show = |(index, (sign, line)): (usize, &(char, &String))| {
        if is_shown(index) { Some(format!("{sign} {line}")) } else { is_shown(index - 1).then(|| "  ...".to_owned()) }
    };
    lines.iter().enumerate().filter_map(show).collect()
}
