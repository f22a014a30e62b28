//! Variables: one registration for many workloads. `unix:path:/srv/{service}/run` holds for the program of every service, and `/ns/pay/{service}`
//! gives each of them an id of its own.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use types::{Reason, Refusal, SpiffeId};

/// What the variables of a registration stand for in one of its workloads; nothing where it has none.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Values(BTreeMap<String, String>);

impl Values {
    /// Takes what an agent says of a process.
    ///
    /// # Errors
    /// `InvalidArgument` for a value that cannot stand in an id.
    pub fn new(values: BTreeMap<String, String>) -> Result<Self, Refusal> {
        match values.iter().find(|(_, value)| !is_value(value)) {
            None => Ok(Self(values)),
            Some((variable, _)) => {
                let message =
                    format!("`{variable}` stands for what no SPIFFE ID can hold: letters, digits, `.`, `-`, `_`");
                Err(Refusal::new(Reason::InvalidArgument, message))
            }
        }
    }

    /// By variable.
    #[must_use]
    pub const fn as_map(&self) -> &BTreeMap<String, String> {
        &self.0
    }

    /// Whether a variable can stand for that, beside what it stands for already.
    pub(crate) fn bind(&mut self, variable: &str, value: &str) -> bool {
        is_value(value) && self.0.entry(variable.to_owned()).or_insert_with(|| value.to_owned()) == value
    }
}

/// Part of one segment of a path (SPIFFE-ID §2.2): no value leads out of the segment that it stands in.
pub(crate) fn is_value(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'))
}

/// A text in which `{variables}` may stand. Without one it stands for itself.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Template(String);

impl Template {
    /// Takes a text whose braces all belong to variables.
    ///
    /// # Errors
    /// `InvalidArgument` when one does not.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let mut parts = text.split('{');
        let is_plain = |text: &str| !text.contains('}');
        let is_part = |part: &str| part.split_once('}').is_some_and(|(name, text)| is_variable(name) && is_plain(text));
        if parts.next().is_none_or(is_plain) && parts.all(is_part) {
            return Ok(Self(text.to_owned()));
        }
        let shown: String = text.chars().take(80).collect();
        let message = format!("`{shown}` has a brace that is not part of a variable such as `{{service}}`");
        Err(Refusal::new(Reason::InvalidArgument, message))
    }

    /// The text as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Converts the text to lowercase. Variable names are lowercase already.
    pub(crate) fn into_lowercase(self) -> Self {
        Self(self.0.to_ascii_lowercase())
    }

    /// The variables that stand in it.
    #[must_use]
    pub fn variables(&self) -> BTreeSet<&str> {
        self.0.split('{').skip(1).filter_map(|part| part.split_once('}').map(|(name, _)| name)).collect()
    }

    /// The text with the same for each variable.
    pub(crate) fn example(&self, each: &str) -> String {
        let parts = self.0.split('{').enumerate();
        let plain = |(place, part): (usize, &str)| match part.split_once('}').filter(|_| place > 0) {
            Some((_, text)) => format!("{each}{text}"),
            None => part.to_owned(),
        };
        parts.map(plain).collect()
    }

    /// Whether a text is one that this stands for; `values` then has what its variable stands for. It has one variable at most.
    pub(crate) fn matches(&self, text: &str, values: &mut Values) -> bool {
        let Some((head, rest)) = self.0.split_once('{') else { return self.0 == text };
        let (variable, tail) = rest.split_once('}').unwrap_or_default();
        let between = text.strip_prefix(head).and_then(|rest| rest.strip_suffix(tail));
        between.is_some_and(|value| values.bind(variable, value))
    }

    /// Whether that is one of the ids that this can be filled to. Each part of the path has one variable at most.
    #[must_use]
    pub fn stands_for(&self, id: &str) -> bool {
        if !self.0.contains('{') {
            return self.0 == id;
        }
        let mut values = Values::default();
        let (parts, of_id) = (self.0.split('/'), id.split('/'));
        parts.clone().count() == of_id.clone().count()
            && parts.zip(of_id).all(|(part, text)| Self(part.to_owned()).matches(text, &mut values))
    }

    /// The text with each variable replaced.
    ///
    /// # Errors
    /// `InvalidArgument` when a variable stands for nothing.
    pub fn fill(&self, values: &Values) -> Result<String, Refusal> {
        let mut filled = String::with_capacity(self.0.len());
        for (place, part) in self.0.split('{').enumerate() {
            let Some((variable, text)) = part.split_once('}').filter(|_| place > 0) else {
                filled.push_str(part);
                continue;
            };
            let value = values.0.get(variable).ok_or_else(|| {
                let message = format!("the variable `{variable}` of `{self}` stands for nothing here");
                Refusal::new(Reason::InvalidArgument, message)
            })?;
            filled.push_str(value);
            filled.push_str(text);
        }
        Ok(filled)
    }
}

pub(crate) fn is_variable(name: &str) -> bool {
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

impl std::str::FromStr for Template {
    type Err = Refusal;
    fn from_str(text: &str) -> Result<Self, Refusal> {
        Self::parse(text)
    }
}

impl From<&SpiffeId> for Template {
    fn from(id: &SpiffeId) -> Self {
        Self(id.to_string())
    }
}

impl TryFrom<String> for Template {
    type Error = Refusal;
    fn try_from(text: String) -> Result<Self, Refusal> {
        Self::parse(&text)
    }
}

impl From<Template> for String {
    fn from(template: Template) -> Self {
        template.0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn values(pairs: &[(&str, &str)]) -> Values {
        let owned = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Values::new(owned.collect()).expect("values")
    }

    #[test]
    fn each_variable_is_replaced_by_what_it_stands_for() {
        let template = Template::parse("/ns/pay/{team}-{service}/{team}").expect("a template");
        assert_eq!(template.variables(), ["service", "team"].into());
        let filled = template.fill(&values(&[("team", "a"), ("service", "b.c")])).expect("fills");
        assert_eq!(filled, "/ns/pay/a-b.c/a");
        assert_eq!(template.fill(&values(&[("team", "a")])).expect_err("lacks one").reason, Reason::InvalidArgument);
        assert_eq!(Template::parse("/a").expect("plain").fill(&Values::default()), Ok("/a".to_owned()));
    }

    #[test]
    fn every_brace_belongs_to_a_variable() {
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
    fn no_value_leads_out_of_its_segment() {
        for bad in ["", "a/b", "a%2fb", "ä", "a b", "{a}"] {
            assert!(Values::new([("x".to_owned(), bad.to_owned())].into()).is_err(), "{bad}");
            assert!(!Values::default().bind("x", bad), "{bad}");
        }
        let mut bound = Values::default();
        assert!(bound.bind("x", "1") && bound.bind("x", "1") && !bound.bind("x", "2"), "it stands for one thing");
    }

    proptest! {
        #[test]
        fn what_is_filled_has_no_braces_left(text in "[a{}/]{0,12}", value in "[a-z.]{1,4}") {
            if let Ok(template) = Template::parse(&text) {
                let all = template.variables().into_iter().map(|name| (name.to_owned(), value.clone())).collect();
                let filled = template.fill(&Values::new(all).expect("values")).expect("fills");
                let has_braces = filled.contains(['{', '}']);
                prop_assert!(!has_braces);
                prop_assert_eq!(filled.matches('/').count(), text.matches('/').count());
            }
        }
    }
}
