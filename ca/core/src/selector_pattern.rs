//! Selector patterns: the selectors of a registration entry, which may contain a variable.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use types::Refusal;

use crate::selector::{LABEL_PREFIXES, allows_variable};
use crate::{Selector, Template, TemplateValues};

/// A selector that a process must have, either literal or with one variable.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Pattern {
    /// Matches exactly this selector.
    Literal(Selector),
    /// Matches any selector that has the same text before and after the variable, as in `unix:path:/srv/{service}/run`.
    /// The variable's value must be valid within one SPIFFE ID path segment.
    Templated(Template),
}

impl Pattern {
    /// Parses the text form.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the text is not a valid selector or has more than one variable. Also rejects a
    /// variable that could match several selectors of one process, such as a gid, because its value would be ambiguous.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let template = Template::parse(text)?;
        let variables = template.variables().len();
        let example = template.fill_all_with("1");
        match (variables, Selector::parse(&example)?) {
            (0, selector) => Ok(Self::Literal(selector)),
            (1, Selector::UnixUid(_) | Selector::UnixPath(_) | Selector::Node { .. }) => Ok(Self::Templated(template)),
            (1, Selector::Managed(_)) if allows_variable(text) && !has_variable_in_label_key(&template) => {
                Ok(Self::Templated(template))
            }
            (1, _) => {
                let message = format!(
                    "`{template}`: a variable cannot stand for a hash, a label key, or a property with several values \
                     such as unix:gid"
                );
                Err(Refusal::invalid(message))
            }
            _ => {
                let message =
                    format!("selector `{template}` has more than one variable; use one selector per variable");
                Err(Refusal::invalid(message))
            }
        }
    }

    /// Returns the pattern's variable, if any.
    #[must_use]
    pub fn variable(&self) -> Option<&str> {
        match self {
            Self::Literal(_) => None,
            Self::Templated(template) => template.variables().first().copied(),
        }
    }

    /// Checks a `node:` or `agent:group:` pattern against the selectors of the agent's host. `values` are the variable
    /// values that the agent reports.
    ///
    /// Any other well-formed pattern passes, because the cluster cannot verify what an agent reports about a process.
    #[must_use]
    pub fn matches_node(&self, values: &TemplateValues, node: &BTreeSet<Selector>) -> bool {
        let filled = match self {
            Self::Literal(selector) => Ok(selector.clone()),
            Self::Templated(template) => template.fill(values).and_then(|text| Selector::parse(&text)),
        };
        filled.is_ok_and(|selector| {
            let is_of_host = matches!(selector, Selector::Node { .. }) || selector.agent_group().is_some();
            !is_of_host || node.contains(&selector)
        })
    }

    /// Matches all patterns against a process's attested selectors and returns the variable values. Returns `None` if a
    /// pattern does not match or if there are no patterns.
    #[must_use]
    pub fn match_all(patterns: &BTreeSet<Self>, attested: &BTreeSet<Selector>) -> Option<TemplateValues> {
        let mut values = TemplateValues::default();
        let has_all = patterns.iter().all(|pattern| pattern.matches(attested, &mut values));
        (has_all && !patterns.is_empty()).then_some(values)
    }

    fn matches(&self, attested: &BTreeSet<Selector>, values: &mut TemplateValues) -> bool {
        match self {
            Self::Literal(selector) => attested.contains(selector),
            Self::Templated(template) => {
                attested.iter().any(|selector| template.matches(&selector.to_string(), values))
            }
        }
    }
}

/// Returns true if the variable is in a label's key. That would be ambiguous: a pod has many labels, but only one value
/// per key.
fn has_variable_in_label_key(template: &Template) -> bool {
    let before = template.as_str().split('{').next().unwrap_or_default();
    LABEL_PREFIXES.iter().filter_map(|prefix| before.strip_prefix(prefix)).any(|key| !key.contains(':'))
}

impl From<Selector> for Pattern {
    fn from(selector: Selector) -> Self {
        Self::Literal(selector)
    }
}

impl std::fmt::Display for Pattern {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Literal(selector) => std::fmt::Display::fmt(selector, f),
            Self::Templated(template) => std::fmt::Display::fmt(template, f),
        }
    }
}

impl std::fmt::Debug for Pattern {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

types::string_conversions!(Pattern, Refusal);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn patterns(texts: &[&str]) -> BTreeSet<Pattern> {
        texts.iter().map(|text| Pattern::parse(text).expect("valid pattern")).collect()
    }

    fn selectors(texts: &[&str]) -> BTreeSet<Selector> {
        texts.iter().map(|text| Selector::parse(text).expect("valid selector")).collect()
    }

    fn values(pattern_texts: &[&str], attested: &[&str]) -> Option<String> {
        let values = Pattern::match_all(&patterns(pattern_texts), &selectors(attested))?;
        let pairs: Vec<_> = values.as_map().iter().map(|(name, value)| format!("{name}={value}")).collect();
        Some(pairs.join(" "))
    }

    #[test]
    fn node_patterns_are_checked_against_node_attributes() {
        let node = ["node:zone:eu-1", "agent:group:web"].map(|text| Selector::parse(text).expect("valid")).into();
        let is_match = |text: &str, zone: &str| {
            let values = TemplateValues::new(BTreeMap::from([("zone".to_owned(), zone.to_owned())])).expect("values");
            Pattern::parse(text).expect("valid pattern").matches_node(&values, &node)
        };
        assert!(
            is_match("node:zone:eu-1", "eu-2")
                && is_match("node:zone:{zone}", "eu-1")
                && is_match("unix:uid:7", "eu-1")
                && is_match("agent:group:web", "eu-1")
                && !is_match("agent:group:db", "eu-1")
        );
        assert!(
            !is_match("node:zone:eu-2", "eu-1")
                && !is_match("node:zone:{zone}", "eu-2")
                && !is_match("node:rack:r1", "eu-1")
        );
    }

    #[test]
    fn every_pattern_must_match() {
        let attested = ["unix:uid:1000", "unix:gid:1000", "unix:path:/usr/bin/x"];
        assert_eq!(values(&["unix:uid:1000"], &attested).as_deref(), Some(""));
        assert_eq!(values(&attested, &attested).as_deref(), Some(""));
        assert_eq!(values(&["unix:uid:1000", "unix:path:/usr/bin/y"], &attested), None);
        assert_eq!(values(&["unix:uid:1001"], &attested), None);
        assert_eq!(values(&attested, &["unix:uid:1000"]), None);
        assert_eq!(values(&[], &attested), None, "an empty pattern set matches nothing");
    }

    #[test]
    fn variable_binds_to_differing_part() {
        let attested = ["unix:uid:1000", "unix:path:/srv/billing/run"];
        assert_eq!(values(&["unix:path:/srv/{service}/run"], &attested).as_deref(), Some("service=billing"));
        assert_eq!(
            values(&["unix:path:/srv/b{rest}/run", "unix:uid:{u}"], &attested).as_deref(),
            Some("rest=illing u=1000")
        );
        assert_eq!(values(&["unix:path:/srv/{service}"], &attested), None, "a value cannot contain a slash");
        assert_eq!(values(&["unix:path:/srv/billing{more}/run"], &attested), None, "a value cannot be empty");
        assert_eq!(
            values(&["unix:path:/srv/{attested}/run", "unix:uid:{attested}"], &attested),
            None,
            "a variable has only one value"
        );
        let with_space = ["unix:path:/srv/a b/run"];
        assert_eq!(
            values(&["unix:path:/srv/{service}/run"], &with_space),
            None,
            "a value must be valid in a SPIFFE ID"
        );
    }

    #[test]
    fn patterns_have_canonical_form() {
        for good in [
            "unix:uid:7",
            "unix:uid:{uid}",
            "unix:path:/srv/{service}",
            "unix:path:/{a}/b",
            "k8s:sa:{service}",
            "k8s:label:app:{service}",
            "systemd:unit:{service}.service",
        ] {
            let pattern = Pattern::parse(good).expect(good);
            assert_eq!(pattern.to_string(), good);
            let bytes = postcard::to_stdvec(&pattern).expect("encodes");
            assert_eq!(postcard::from_bytes::<Pattern>(&bytes).expect("decodes"), pattern);
        }
        for bad in [
            "unix:gid:{gid}",
            "unix:sha256:{hash}",
            "k8s:label:{key}:api",
            "k8s:{kind}:api",
            "docker:env:PASSWORD={secret}",
            "docker:label:{key}:api",
            "agent:group:a{group}",
            "{all}",
            "unix:{kind}:1",
            "unix:path:{path}",
            "unix:path:/{a}{b}",
            "unix:path:/{a",
            "unix:path:/a}",
        ] {
            assert!(Pattern::parse(bad).is_err(), "{bad}");
        }
    }
}
