//! Parses Vault's ACL policies, and decides what they allow. What cannot be evaluated here is treated as denied.

use std::cmp::Reverse;

use serde_json::{Map, Value};

const NESTING_MAX: usize = 8;
/// Limits the recursion over a pattern's templates and segments.
const PATTERN_BYTES_MAX: usize = 4_096;

/// One `path` block.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Rule {
    /// A path in which a segment `+` matches any segment, and a final `*` any text.
    pub(super) pattern: String,
    capabilities: Vec<String>,
    /// A condition such as `allowed_parameters`, which policies here cannot express.
    pub(super) condition: Option<String>,
    /// False if only some callers of a login have the rule.
    pub(super) is_shared: bool,
}

/// Parses a policy in HCL or JSON. Returns `None` if it is malformed, or uses syntax that is not supported here.
pub(crate) fn parse(text: &str) -> Option<Vec<Rule>> {
    let mut tokens = tokenize(text)?;
    tokens.reverse();
    let fields = if tokens.last() == Some(&Token::Symbol('{')) {
        parse_value(&mut tokens, 0).filter(|_| tokens.is_empty())?
    } else {
        tokens.insert(0, Token::Symbol('}'));
        parse_fields(&mut tokens, 0).filter(|_| tokens.is_empty())?
    };
    let mut rules = Vec::new();
    for (_, paths) in entries(&fields)?.into_iter().filter(|(name, _)| *name != "name") {
        for (pattern, block) in entries(paths)? {
            let pattern = pattern.strip_prefix('/').unwrap_or(pattern).to_owned();
            let mut rule = Rule { pattern, capabilities: Vec::new(), condition: None, is_shared: true };
            for (name, value) in entries(block)? {
                match (name.as_str(), value) {
                    ("capabilities", Value::Array(names)) => {
                        rule.capabilities.extend(names.iter().filter_map(Value::as_str).map(str::to_owned));
                    }
                    // The older form of a policy names a level.
                    ("policy", Value::String(level)) => {
                        let names = match level.as_str() {
                            "read" => "read list",
                            "write" | "sudo" => "create read update delete list",
                            _ => "deny",
                        };
                        rule.capabilities.extend(names.split(' ').map(str::to_owned));
                    }
                    ("comment", _) => {}
                    _ => rule.condition = Some(name.clone()),
                }
            }
            rules.push(rule);
        }
    }
    rules.iter().all(|rule| rule.pattern.len() <= PATTERN_BYTES_MAX).then_some(rules)
}

/// Returns whether every token with `rules` has a capability on a path.
pub(crate) fn allows(rules: &[Rule], path: &str, capability: &str) -> bool {
    let matching = || rules.iter().filter(|rule| rule.may_match(path));
    matching().any(|rule| rule.gives(capability) && !matching().any(|other| other.overrides(rule, capability)))
}

/// Returns whether every token with `rules` may list a path. Vault 2.0 looks for an exact rule with a final slash, then
/// for any rule without the slash, and then for a pattern with it.
pub(super) fn allows_listing(rules: &[Rule], path: &str) -> bool {
    let with_slash = format!("{path}/");
    let (certain, others): (Vec<Rule>, Vec<Rule>) = rules
        .iter()
        .filter(|rule| rule.may_match(path) || rule.may_match(&with_slash))
        .cloned()
        .partition(Rule::is_certain);
    let is_trimmed =
        certain.iter().all(|rule| rule.pattern != with_slash) && certain.iter().any(|rule| rule.may_match(path));
    others.iter().all(|rule| rule.has("list") && !rule.restricts())
        && allows(&certain, if is_trimmed { path } else { &with_slash }, "list")
}

impl Rule {
    pub(super) fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|name| name == capability)
    }

    pub(super) fn has_template(&self) -> bool {
        self.pattern.contains("{{")
    }

    /// Returns whether the rule is the same for all callers. Any other gives nothing, and takes away whatever it might.
    pub(super) fn is_certain(&self) -> bool {
        self.is_shared && !self.has_template()
    }

    /// Returns whether the rule gives a capability, unless another overrides it.
    pub(super) fn gives(&self, capability: &str) -> bool {
        self.is_certain() && self.has(capability) && !self.restricts()
    }

    /// Returns whether the rule can take a capability of `other` away on the paths that both match.
    ///
    /// In Vault, only the most specific pattern counts, and its rules are merged. A template can become any pattern.
    pub(super) fn overrides(&self, other: &Self, capability: &str) -> bool {
        let is_template = self.has_template();
        let is_more_specific =
            if is_template { !is_exact(&other.pattern) } else { priority(&self.pattern) > priority(&other.pattern) };
        if self.restricts() {
            is_more_specific || is_template || self.pattern == other.pattern
        } else {
            is_more_specific && !self.has(capability)
        }
    }

    /// Returns whether some token with `rules` may get this rule's capabilities on a path. Unlike in [`allows`], what
    /// cannot be evaluated counts as allowed.
    pub(super) fn may_decide(&self, rules: &[Self], path: &str) -> bool {
        let wins = |other: &Self| {
            priority(&other.pattern) > priority(&self.pattern) || (other.pattern == self.pattern && other.has("deny"))
        };
        self.may_match(path)
            && !self.has("deny")
            && !rules.iter().any(|other| other.is_certain() && other.may_match(path) && wins(other))
    }

    pub(super) fn may_match(&self, path: &str) -> bool {
        matches(&self.widest_pattern(), path)
    }

    /// Returns the pattern that the rule has for the paths below a mount, or `None` if it matches none of them.
    pub(super) fn below(&self, mount: &str) -> Option<String> {
        let pattern = self.widest_pattern();
        let mut rest = pattern.as_str();
        for segment in mount.split('/') {
            match rest.split_once('/') {
                Some((first, after)) if first == "+" || first == segment => rest = after,
                None if rest.ends_with('*') && matches(rest, segment) => return Some("*".to_owned()),
                _ => return None,
            }
        }
        Some(rest.to_owned())
    }

    fn restricts(&self) -> bool {
        self.has("deny") || self.condition.is_some()
    }

    /// Returns a pattern that covers every value of the rule's templates.
    fn widest_pattern(&self) -> String {
        self.pattern.split_once("{{").map_or_else(|| self.pattern.clone(), |(start, _)| format!("{start}*"))
    }
}

/// Returns whether some path matches both patterns.
pub(super) fn overlap(first: &str, second: &str) -> bool {
    match (first.split_once('/'), second.split_once('/')) {
        (Some((own, first)), Some((other, second))) => {
            (own == "+" || other == "+" || own == other) && overlap(first, second)
        }
        (None, Some((other, _))) => first.ends_with('*') && (other == "+" || matches(first, other)),
        (Some(_), None) => overlap(second, first),
        (None, None) => matches(first, second.trim_end_matches('*')) || matches(second, first.trim_end_matches('*')),
    }
}

fn is_exact(pattern: &str) -> bool {
    !pattern.ends_with('*') && pattern.split('/').all(|segment| segment != "+")
}

/// Returns whether a path matches a pattern.
pub(super) fn matches(pattern: &str, path: &str) -> bool {
    let (pattern, is_prefix) = pattern.strip_suffix('*').map_or((pattern, false), |prefix| (prefix, true));
    let mut wanted = pattern.split('/').peekable();
    let mut segments = path.split('/');
    while let Some(want) = wanted.next() {
        let Some(segment) = segments.next() else { return false };
        if is_prefix && wanted.peek().is_none() {
            return want == "+" || segment.starts_with(want);
        }
        if want != "+" && want != segment {
            return false;
        }
    }
    segments.next().is_none()
}

/// Orders the patterns that match a path, by the priority rules in Vault's documentation.
fn priority(pattern: &str) -> (usize, bool, Reverse<usize>, usize, &str) {
    let is_prefix = pattern.ends_with('*');
    let pluses = pattern.split('/').filter(|segment| *segment == "+").count();
    let first_wildcard = pattern.find(['+', '*']).filter(|_| !is_exact(pattern));
    (first_wildcard.unwrap_or(usize::MAX), !is_prefix, Reverse(pluses), pattern.len(), pattern)
}

#[derive(PartialEq, Eq, Debug)]
enum Token {
    Symbol(char),
    /// A string, a name or a number.
    Text(String),
}

fn tokenize(mut text: &str) -> Option<Vec<Token>> {
    let mut tokens = Vec::new();
    loop {
        // HCL's `=`, JSON's `:` and commas add nothing to the structure.
        text = text.trim_start_matches(|c: char| c.is_whitespace() || "=:,".contains(c));
        let mut chars = text.chars();
        let Some(first) = chars.next() else { return Some(tokens) };
        text = if first == '#' || text.starts_with("//") {
            text.split_once('\n').map_or("", |(_, rest)| rest)
        } else if let Some(comment) = text.strip_prefix("/*") {
            comment.split_once("*/")?.1
        } else if "{}[]".contains(first) {
            tokens.push(Token::Symbol(first));
            chars.as_str()
        } else if first == '"' {
            let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
            tokens.push(Token::Text(strings.next()?.ok()?));
            text.get(strings.byte_offset()..)?
        } else {
            let end = text.find(|c: char| !c.is_ascii_alphanumeric() && !"_-.".contains(c)).unwrap_or(text.len());
            let (word, rest) = text.split_at_checked(end).filter(|_| end > 0)?;
            tokens.push(Token::Text(word.to_owned()));
            rest
        };
    }
}

/// Parses the value at the end of `tokens`, which are in reverse order.
fn parse_value(tokens: &mut Vec<Token>, depth: usize) -> Option<Value> {
    match tokens.pop().filter(|_| depth < NESTING_MAX)? {
        Token::Text(text) => Some(text.into()),
        Token::Symbol('{') => parse_fields(tokens, depth + 1),
        Token::Symbol('[') => {
            let mut values = Vec::new();
            while tokens.pop_if(|token| *token == Token::Symbol(']')).is_none() {
                values.push(parse_value(tokens, depth + 1)?);
            }
            Some(values.into())
        }
        Token::Symbol(_) => None,
    }
}

/// Parses fields up to a closing brace, as a list of objects with one field each, because names may repeat.
fn parse_fields(tokens: &mut Vec<Token>, depth: usize) -> Option<Value> {
    let field = |name: String, value: Value| Value::Object(Map::from_iter([(name, value)]));
    let mut fields = Vec::new();
    loop {
        let name = match tokens.pop()? {
            Token::Text(name) => name,
            Token::Symbol(symbol) => return (symbol == '}').then(|| fields.into()),
        };
        let value = match parse_value(tokens, depth)? {
            // A labeled block, `path "a" { … }`, is short for `path { "a" { … } }`.
            Value::String(label) if tokens.last() == Some(&Token::Symbol('{')) => {
                field(label, parse_value(tokens, depth)?)
            }
            value => value,
        };
        fields.push(field(name, value));
    }
}

/// Returns the fields of an object, or of the objects in nested lists.
fn entries(value: &Value) -> Option<Vec<(&String, &Value)>> {
    match value {
        Value::Object(fields) => Some(fields.iter().collect()),
        Value::Array(values) => Some(values.iter().map(entries).collect::<Option<Vec<_>>>()?.concat()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::rules;
    use super::*;

    #[test]
    fn parses_hcl_and_json() {
        for text in [
            "# one\npath \"/a/*\" { // two\n capabilities = [\"update\",] /* three */ }\n\
             path \"b\" { max_wrapping_ttl = 5 }",
            r#"{"path": {"a/*": {"capabilities": ["update"]}, "b": {"max_wrapping_ttl": 5}}}"#,
            r#"{"path": [{"a/*": [{"capabilities": ["update"]}]}, {"b": [{"max_wrapping_ttl": "5s"}]}]}"#,
        ] {
            let rules = parse(text).expect(text);
            let rules: Vec<_> = rules
                .iter()
                .map(|rule| (rule.pattern.as_str(), rule.has("update"), rule.condition.as_deref()))
                .collect();
            assert_eq!(rules, [("a/*", true, None), ("b", false, Some("max_wrapping_ttl"))], "{text}");
        }
        for text in ["path \"a\" {", "path \"a\" {}}", "path \"a", "path = \"a\"", "/* a", "path \"a\" { b = <<E\nE\n}"]
        {
            assert!(parse(text).is_none(), "{text}");
        }
        assert!(parse(&format!("path \"{}\" {{}}", "{{identity.entity.name}}".repeat(200))).is_none());
    }

    #[test]
    fn most_specific_pattern_decides() {
        for (policy, expected) in [
            ("t/encrypt/k=update", true),
            ("t/encrypt/k=read", false),
            ("t/encrypt/k/*=update t/encrypt=update t/+=update t/*/k=update", false),
            ("t/enc*=update", true),
            ("t/+/k=update", true),
            ("t/*=update t/encrypt/k=read", false),
            ("t/*=deny t/encrypt/k=update", true),
            ("t/encrypt/k=read t/encrypt/k=update", true),
            ("t/encrypt/k=update t/encrypt/k=deny", false),
            ("t/encrypt/k*=update t/encrypt/k=read", false),
            ("t/+/k=update t/encrypt/*=read", false),
            ("t/+/k=update t/*=read", true),
            ("t/+/k=read t/+/+=update", false),
            ("t/encrypt/{{identity.entity.name}}=update", false),
            ("t/*=update t/encrypt/{{identity.entity.name}}=read", false),
            ("t/*=update t/sign/{{identity.entity.name}}=deny", true),
        ] {
            assert_eq!(allows(&rules(policy), "t/encrypt/k", "update"), expected, "{policy}");
        }
    }

    /// The expected results are those of Vault 2.0.1.
    #[test]
    fn listing_tries_the_path_with_and_without_a_slash() {
        for (policy, expected) in [
            ("t/keys=list t/keys/*=read", true),
            ("t/keys=read t/keys/=list", true),
            ("t/keys/+=list", true),
            ("t/keys=deny t/keys/*=list", false),
            ("t/*=read t/keys/*=list", false),
            ("t/+=list t/keys/*=deny", true),
        ] {
            assert_eq!(allows_listing(&rules(policy), "t/keys"), expected, "{policy}");
        }
    }

    #[test]
    fn patterns_overlap_if_a_path_matches_both() {
        let patterns = ["*", "a*", "ab*", "b*", "+", "a", "a/*", "a/+", "a/b", "+/b*", "+/+/b", "ab/a*", "b/+/*"];
        let names = ["a", "ab", "b"];
        let mut paths = names.map(str::to_owned).to_vec();
        for index in 0..12 {
            let parent = paths[index].clone();
            paths.extend(names.map(|name| format!("{parent}/{name}")));
        }
        for (first, second) in patterns.iter().flat_map(|first| patterns.map(|second| (*first, second))) {
            let expected = paths.iter().any(|path| matches(first, path) && matches(second, path));
            assert_eq!(overlap(first, second), expected, "{first} {second}");
        }
    }
}
