//! Parses Vault's ACL policies, and decides what they allow. What cannot be evaluated here is treated as denied.

use std::cmp::Reverse;

use serde_json::{Map, Value};

/// Stands for a path segment that no rule names, so that only wildcards match it.
pub(super) const ANY: &str = "\u{1}";
const NESTING_MAX: usize = 8;

/// One `path` block.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    /// A path in which a segment `+` matches any segment, and a final `*` any text.
    pub(super) pattern: String,
    capabilities: Vec<String>,
    /// A condition such as `allowed_parameters`, which roles cannot express.
    pub(super) condition: Option<String>,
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
            let mut rule = Rule { pattern, capabilities: Vec::new(), condition: None };
            for (name, value) in entries(block)? {
                match (name.as_str(), value) {
                    ("capabilities", Value::Array(names)) => {
                        rule.capabilities.extend(names.iter().filter_map(Value::as_str).map(str::to_owned));
                    }
                    ("comment", _) => {}
                    _ => rule.condition = Some(name.clone()),
                }
            }
            rules.push(rule);
        }
    }
    Some(rules)
}

/// Returns the rule that gives a capability on a path to a token with all of `rules`, if there is one.
///
/// As in Vault, only the most specific pattern counts, and its rules are merged. A template depends on the caller and
/// may be the most specific pattern, so it grants nothing, but denies whatever it might take away.
pub(crate) fn allowing<'a>(rules: &'a [Rule], path: &str, capability: &str) -> Option<&'a Rule> {
    let (templates, fixed): (Vec<&Rule>, Vec<&Rule>) =
        rules.iter().filter(|rule| rule.may_match(path)).partition(|rule| rule.is_template());
    let best = fixed.iter().map(|rule| rule.pattern.as_str()).max_by_key(|pattern| priority(pattern))?;
    let merged = || fixed.iter().copied().filter(|rule| rule.pattern == best);
    let restricts = |rule: &Rule| rule.has("deny") || rule.condition.is_some();
    if merged().any(restricts) || templates.iter().any(|rule| restricts(rule) || !rule.has(capability)) {
        return None;
    }
    merged().find(|rule| rule.has(capability))
}

impl Rule {
    pub(super) fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|name| name == capability)
    }

    pub(super) fn is_template(&self) -> bool {
        self.pattern.contains("{{")
    }

    /// Returns whether the rule treats some names directly below `parent` differently from others.
    pub(super) fn selects_names_in(&self, parent: &str) -> bool {
        let (pattern, depth) = (self.widest_pattern(), parent.split('/').count());
        let start: Vec<&str> = pattern.split('/').take(depth).collect();
        pattern.split('/').nth(depth).is_some_and(|name| name != "*" && name != "+")
            && matches(&start.join("/"), parent)
    }

    fn may_match(&self, path: &str) -> bool {
        matches(&self.widest_pattern(), path)
    }

    /// Returns a pattern that covers every value of the rule's templates.
    fn widest_pattern(&self) -> String {
        self.pattern.split_once("{{").map_or_else(|| self.pattern.clone(), |(start, _)| format!("{start}*"))
    }
}

fn matches(pattern: &str, path: &str) -> bool {
    let (pattern, is_prefix) = pattern.strip_suffix('*').map_or((pattern, false), |prefix| (prefix, true));
    let (mut wanted, mut segments) = (pattern.split('/').peekable(), path.split('/'));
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
    let first_wildcard = if is_prefix || pluses > 0 { pattern.find(['+', '*']) } else { None };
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
            let blocks = policy.split(' ').filter_map(|rule| rule.split_once('='));
            let text: String =
                blocks.map(|(path, name)| format!("path {path:?} {{capabilities = [{name:?}]}}")).collect();
            assert_eq!(
                allowing(&parse(&text).expect("parses"), "t/encrypt/k", "update").is_some(),
                expected,
                "{policy}"
            );
        }
    }
}
