//! Templates with variables, which let one entry cover many workloads. For example, `unix:path:/srv/{service}/run`
//! matches the executable of every service, and `/ns/pay/{service}` gives each its own SPIFFE ID.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{Refusal, SpiffeId};

/// The values of an entry's variables for one workload. Empty if the entry has no variables.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TemplateValues(BTreeMap<String, String>);

impl TemplateValues {
    /// Validates the variable values that an agent reports for a process.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a value is not allowed in a SPIFFE ID.
    pub fn new(values: BTreeMap<String, String>) -> Result<Self, Refusal> {
        match values.iter().find(|(_, value)| !is_valid_value(value)) {
            None => Ok(Self(values)),
            Some((variable, _)) => {
                let message = format!(
                    "the value of `{variable}` is not allowed in a SPIFFE ID: use only letters, digits, `.`, `-` and `_`"
                );
                Err(Refusal::invalid(message))
            }
        }
    }

    /// Returns the values by variable name.
    #[must_use]
    pub const fn as_map(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    /// Binds a variable. Returns false if the value is invalid or the variable already has a different value.
    pub(crate) fn bind(&mut self, variable: &str, value: &str) -> bool {
        is_valid_value(value) && self.0.entry(variable.to_owned()).or_insert_with(|| value.to_owned()) == value
    }
}

/// Returns true if the text is valid within one path segment (SPIFFE-ID §2.2), so that it cannot escape that segment.
pub(crate) fn is_valid_value(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// A string that may contain `{variables}`. Without variables it is a literal.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Template(String);

impl Template {
    /// Parses a template.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a brace is not part of a variable.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let mut parts = text.split('{');
        let is_plain = |text: &str| !text.contains('}');
        let is_part =
            |part: &str| part.split_once('}').is_some_and(|(name, text)| is_variable_name(name) && is_plain(text));
        if parts.next().is_none_or(is_plain) && parts.all(is_part) {
            return Ok(Self(text.to_owned()));
        }
        let excerpt: String = text.chars().take(80).collect();
        let message = format!("`{excerpt}` has a brace that is not part of a variable such as `{{service}}`");
        Err(Refusal::invalid(message))
    }

    /// Returns the template's text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Converts the text to lowercase. Variable names are lowercase already.
    pub(crate) fn into_lowercase(self) -> Self {
        Self(self.0.to_ascii_lowercase())
    }

    /// Returns the names of the template's variables.
    #[must_use]
    pub fn variables(&self) -> BTreeSet<&str> {
        self.0.split('{').skip(1).filter_map(|part| part.split_once('}').map(|(name, _)| name)).collect()
    }

    /// Returns the text with every variable replaced by `value`.
    pub(crate) fn fill_all_with(&self, value: &str) -> String {
        let parts = self.0.split('{').enumerate();
        let fill_part = |(index, part): (usize, &str)| match part.split_once('}').filter(|_| index > 0) {
            Some((_, text)) => format!("{value}{text}"),
            None => part.to_owned(),
        };
        parts.map(fill_part).collect()
    }

    /// Matches `text` against the template and binds its variable in `values`. The template must have at most one
    /// variable.
    pub(crate) fn matches(&self, text: &str, values: &mut TemplateValues) -> bool {
        let Some((head, rest)) = self.0.split_once('{') else { return self.0 == text };
        let (variable, tail) = rest.split_once('}').unwrap_or_default();
        let between = text.strip_prefix(head).and_then(|rest| rest.strip_suffix(tail));
        between.is_some_and(|value| values.bind(variable, value))
    }

    /// Returns true if filling in the template can produce `id`. Each path segment must have at most one variable.
    #[must_use]
    pub fn matches_id(&self, id: &str) -> bool {
        if !self.0.contains('{') {
            return self.0 == id;
        }
        self.values_in(id).is_some()
    }

    /// Returns the values with which filling in the template produces `id`, if there are any.
    #[must_use]
    pub fn values_in(&self, id: &str) -> Option<TemplateValues> {
        let mut values = TemplateValues::default();
        let parts = self.0.split('/');
        let id_parts = id.split('/');
        let is_match = parts.clone().count() == id_parts.clone().count()
            && parts.zip(id_parts).all(|(part, text)| Self(part.to_owned()).matches(text, &mut values));
        is_match.then_some(values)
    }

    /// Returns the text with each variable replaced by its value.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a variable has no value.
    pub fn fill(&self, values: &TemplateValues) -> Result<String, Refusal> {
        let mut filled = String::with_capacity(self.0.len());
        for (index, part) in self.0.split('{').enumerate() {
            let Some((variable, text)) = part.split_once('}').filter(|_| index > 0) else {
                filled.push_str(part);
                continue;
            };
            let value = values.0.get(variable).ok_or_else(|| {
                let message = format!("variable `{variable}` in `{self}` has no value");
                Refusal::invalid(message)
            })?;
            filled.push_str(value);
            filled.push_str(text);
        }
        Ok(filled)
    }
}

pub(crate) fn is_variable_name(name: &str) -> bool {
    (1..=32).contains(&name.len()) && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'))
}

impl std::fmt::Display for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::fmt::Debug for Template {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<&SpiffeId> for Template {
    fn from(id: &SpiffeId) -> Self {
        Self(id.to_string())
    }
}

types::string_conversions!(Template, Refusal);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use types::Reason;

    use super::*;

    fn values(pairs: &[(&str, &str)]) -> TemplateValues {
        let owned = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        TemplateValues::new(owned.collect()).expect("values")
    }

    #[test]
    fn fill_replaces_each_variable() {
        let template = Template::parse("/ns/pay/{team}-{service}/{team}").expect("valid template");
        assert_eq!(template.variables(), ["service", "team"].into());
        let filled = template.fill(&values(&[("team", "a"), ("service", "b.c")])).expect("fills");
        assert_eq!(filled, "/ns/pay/a-b.c/a");
        assert_eq!(
            template.fill(&values(&[("team", "a")])).expect_err("a value is missing").reason,
            Reason::InvalidArgument
        );
        assert_eq!(
            Template::parse("/a").expect("parse should succeed").fill(&TemplateValues::default()),
            Ok("/a".to_owned())
        );
    }

    #[test]
    fn stray_braces_are_rejected() {
        for bad in [
            "{",
            "}",
            "{}",
            "a{b",
            "a}b{c}",
            "{a}}",
            "{{a}}",
            "{A}",
            "{a b}",
            "{a/b}",
            &format!("{{{}}}", "a".repeat(33)),
        ] {
            assert!(Template::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn values_cannot_escape_their_segment() {
        for bad in ["", "a/b", "a%2fb", "ä", "a b", "{a}"] {
            assert!(TemplateValues::new([("x".to_owned(), bad.to_owned())].into()).is_err(), "{bad}");
            assert!(!TemplateValues::default().bind("x", bad), "{bad}");
        }
        let mut bindings = TemplateValues::default();
        assert!(
            bindings.bind("x", "1") && bindings.bind("x", "1") && !bindings.bind("x", "2"),
            "a variable has only one value"
        );
    }

    proptest! {
        #[test]
        fn filled_template_has_no_braces(text in "[a{}/]{0,12}", value in "[a-z.]{1,4}") {
            if let Ok(template) = Template::parse(&text) {
                let all = template.variables().into_iter().map(|name| (name.to_owned(), value.clone())).collect();
                let filled = template.fill(&TemplateValues::new(all).expect("values")).expect("fills");
                let has_braces = filled.contains(['{', '}']);
                prop_assert!(!has_braces);
                prop_assert_eq!(filled.matches('/').count(), text.matches('/').count());
            }
        }
    }
}
