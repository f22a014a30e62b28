//! The compiled form of a detection: a tree of comparisons with an event's fields.

use std::sync::Arc;

use rsigma_eval::{CompiledMatcher, Event as _, EventValue};

use super::fields::{DETAIL_PREFIX, Fields, RARE_DETAILS, RARE_NAMES};

/// A condition, or a part of one.
#[derive(Clone, Debug)]
pub(super) enum Expression {
    /// At least this many of the parts are true.
    AtLeast(usize, Vec<Self>),
    Not(Box<Self>),
    Comparison(Arc<Comparison>),
}

/// Is true if one of the matchers accepts the field.
#[derive(Debug)]
pub(super) struct Comparison {
    field: String,
    matchers: Vec<Matcher>,
}

/// Accepts some values of a field.
#[derive(Debug)]
pub(super) enum Matcher {
    /// The field is present.
    Exists,
    /// The field is absent.
    Null,
    /// The value, as text in lowercase, is this one. Most rules need nothing else, and it does not allocate.
    Equals(String),
    Boolean(bool),
    /// The value equals that of this field, without regard to case.
    Field(String),
    /// A part of the text, a regular expression, a network, a number or a part of a time.
    Library(CompiledMatcher),
}

impl Expression {
    pub(super) fn all(parts: Vec<Self>) -> Self {
        Self::AtLeast(parts.len(), parts)
    }

    pub(super) const fn any(parts: Vec<Self>) -> Self {
        Self::AtLeast(1, parts)
    }

    pub(super) fn compare(field: &str, matchers: Vec<Matcher>) -> Self {
        Self::Comparison(Arc::new(Comparison { field: field.to_owned(), matchers }))
    }

    pub(super) fn negated_if(self, is_negated: bool) -> Self {
        if is_negated { Self::Not(Box::new(self)) } else { self }
    }

    pub(super) fn matches(&self, fields: &Fields<'_>) -> bool {
        self.evaluate(&|comparison| Some(comparison.matches(fields))) == Some(true)
    }

    /// Returns false only if no routine call with the same action as `fields` matches.
    pub(super) fn can_match_call_like(&self, fields: &Fields<'_>) -> bool {
        let is_decided = |comparison: &Comparison| {
            let field = comparison.field.as_str();
            let is_fixed =
                matches!(field, "api.operation" | "api.service.name" | "method" | "kind" | "outcome" | "status_code");
            let is_rare_detail = field.strip_prefix(DETAIL_PREFIX).is_some_and(|name| RARE_DETAILS.contains(&name));
            (is_fixed || is_rare_detail || RARE_NAMES.contains(&field))
                && !comparison.matchers.iter().any(|matcher| matches!(matcher, Matcher::Field(_)))
        };
        self.evaluate(&|comparison| is_decided(comparison).then(|| comparison.matches(fields))) != Some(false)
    }

    /// Combines the results of the comparisons. `None` is a result that is not known.
    fn evaluate(&self, compare: &impl Fn(&Comparison) -> Option<bool>) -> Option<bool> {
        match self {
            Self::AtLeast(needed, parts) => {
                let mut certain = 0;
                let mut possible = parts.len();
                for part in parts {
                    match part.evaluate(compare) {
                        Some(true) => certain += 1,
                        Some(false) => possible -= 1,
                        None => {}
                    }
                    if certain >= *needed || possible < *needed {
                        return Some(certain >= *needed);
                    }
                }
                None
            }
            Self::Not(inner) => inner.evaluate(compare).map(|result| !result),
            Self::Comparison(comparison) => compare(comparison),
        }
    }

    /// Returns the number of comparisons with a value.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::AtLeast(_, parts) => parts.iter().map(Self::size).sum(),
            Self::Not(inner) => inner.size(),
            Self::Comparison(comparison) => comparison.matchers.len().max(1),
        }
    }
}

impl Comparison {
    fn matches(&self, fields: &Fields<'_>) -> bool {
        let value = fields.get_field(&self.field);
        self.matchers.iter().any(|matcher| matcher.accepts(value.as_ref(), fields))
    }
}

impl Matcher {
    pub(super) fn accepts(&self, value: Option<&EventValue<'_>>, fields: &Fields<'_>) -> bool {
        let Some(value) = value else { return matches!(self, Self::Null) };
        match self {
            Self::Exists => true,
            Self::Null => false,
            Self::Equals(expected) => value.as_str().is_some_and(|text| {
                text.eq_ignore_ascii_case(expected) || (!text.is_ascii() && text.to_lowercase() == *expected)
            }),
            Self::Boolean(expected) => {
                // Audit records have the number 1 for true.
                let names = if *expected { ["true", "yes", "1"] } else { ["false", "no", "0"] };
                value.as_str().is_some_and(|text| names.iter().any(|name| name.eq_ignore_ascii_case(&text)))
            }
            Self::Field(name) => {
                value.as_str().zip(fields.text(name)).is_some_and(|(a, b)| a.to_lowercase() == b.to_lowercase())
            }
            Self::Library(matcher) => matcher.matches(value, fields),
        }
    }
}
