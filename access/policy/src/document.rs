//! Parses policy files into statements, and reports problems by line and column.

use std::collections::{BTreeMap, BTreeSet};

use cedar_policy::PolicyId;
use cedar_policy::ffi::DetailedError;
use types::{NamespaceName, PolicyName};

use crate::limits::{
    NAME_BYTES_MAX, POLICY_DEPTH_MAX, POLICY_DIAGNOSTICS_MAX, POLICY_PATTERN_BYTES_MAX, POLICY_SET_BYTES_MAX,
    POLICY_STATEMENTS_MAX,
};
use crate::rule::Rule;
use crate::source::{self, Outline, Problem};
use crate::stack;

/// Maximum length of a diagnostic's message, which can quote the policy.
const MESSAGE_CHARS_MAX: usize = 500;

/// A policy: one Cedar file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Document {
    /// The policy's name.
    pub name: PolicyName,
    /// The Cedar text.
    pub text: String,
}

/// An error or warning in a policy. It is displayed as `NAME:LINE:COLUMN: message`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnostic {
    /// The policy's name.
    pub policy: PolicyName,
    /// The line, starting at 1.
    pub line: u32,
    /// The column in characters, starting at 1.
    pub column: u32,
    /// What is wrong.
    pub message: String,
}

/// A `permit` or `forbid` statement in a policy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Statement {
    /// The ID that decisions use: `policies/NAME#ID` or `namespaces/NS/policies/NAME#ID`.
    pub id: String,
    /// The line on which the statement or its first annotation starts.
    pub line: u32,
    /// Whether it is a `forbid` statement.
    pub is_forbid: bool,
    /// The annotations, such as `id` for `@id("…")`.
    pub annotations: BTreeMap<String, String>,
}

/// Returns the statements of a policy that are in effect, in order. A policy that does not parse has none.
#[must_use]
pub fn statements(namespace: Option<&NamespaceName>, document: &Document) -> Vec<Statement> {
    let describe = |(document, outline, rule): (&Document, Outline, Rule)| {
        let annotations = rule.cedar.policies().flat_map(|policy| policy.annotations());
        let annotations = annotations.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        let (line, _) = document.position(outline.span.start);
        Statement { id: rule.id.to_string(), line, is_forbid: rule.is_forbid, annotations }
    };
    parse_all(namespace, std::slice::from_ref(document)).unwrap_or_default().into_iter().map(describe).collect()
}

impl std::fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}:{}: {}", self.policy, self.line, self.column, self.message)
    }
}

impl Document {
    pub(crate) fn diagnostic(&self, problem: Problem) -> Diagnostic {
        let (line, column) = self.position(problem.offset);
        let printable = problem.message.chars().map(|c| if c.is_control() { ' ' } else { c });
        Diagnostic { policy: self.name.clone(), line, column, message: printable.take(MESSAGE_CHARS_MAX).collect() }
    }

    /// Returns the line and column of a byte offset.
    fn position(&self, offset: usize) -> (u32, u32) {
        let before = self.text.get(..offset).unwrap_or(&self.text);
        let line = before.matches('\n').count();
        let column = before.chars().rev().take_while(|c| *c != '\n').count();
        let from_one = |count: usize| u32::try_from(count + 1).unwrap_or(u32::MAX);
        (from_one(line), from_one(column))
    }
}

/// Returns a policy's resource name, with which the IDs of its statements start.
pub(crate) fn resource_name(namespace: Option<&NamespaceName>, name: &PolicyName) -> String {
    match namespace {
        Some(namespace) => format!("namespaces/{namespace}/policies/{name}"),
        None => format!("policies/{name}"),
    }
}

/// Parses the policies of the cluster or of a namespace, and returns the statements that are in effect.
pub(crate) fn parse_all<'a>(
    namespace: Option<&NamespaceName>,
    documents: &'a [Document],
) -> Result<Vec<(&'a Document, Outline, Rule)>, Vec<Diagnostic>> {
    let outlined = outline_all(documents).map_err(|error| vec![error])?;
    let mut parsed = Vec::new();
    let mut errors = Vec::new();
    stack::for_parsing(|| {
        for (document, outlines) in outlined {
            match parse(&document.text, outlines, &format!("{}#", resource_name(namespace, &document.name))) {
                Ok(rules) => parsed.extend(rules.into_iter().map(|(outline, rule)| (document, outline, rule))),
                Err(problems) => errors.extend(problems.into_iter().map(|problem| document.diagnostic(problem))),
            }
            if errors.len() >= POLICY_DIAGNOSTICS_MAX {
                break;
            }
        }
    });
    errors.truncate(POLICY_DIAGNOSTICS_MAX);
    if errors.is_empty() { Ok(parsed) } else { Err(errors) }
}

/// Parses one policy with the given outlines. The caller provides the stack for parsing.
pub(crate) fn parse(text: &str, outlines: Vec<Outline>, id_prefix: &str) -> Result<Vec<(Outline, Rule)>, Vec<Problem>> {
    let policies = cedar_policy::PolicySet::from_str_with_depth_limit(text, POLICY_DEPTH_MAX).map_err(|errors| {
        let reported = errors.iter().take(POLICY_DIAGNOSTICS_MAX);
        reported.map(|error| Problem::from_cedar(&DetailedError::from(error), 0)).collect::<Vec<_>>()
    })?;
    if policies.num_of_policies() + policies.num_of_templates() != outlines.len() {
        return Err(vec![Problem::new(0, "cannot split the policy into statements")]);
    }
    let mut rules = Vec::new();
    let mut ids = BTreeSet::new();
    for (index, outline) in outlines.into_iter().enumerate() {
        let start = outline.span.start;
        let invalid = |message: String| vec![Problem::new(start, message)];
        let Some(policy) = policies.policy(&PolicyId::new(format!("policy{index}"))) else {
            return Err(invalid("templates are not supported: replace `?principal` and `?resource`".to_owned()));
        };
        let annotated = policy.annotations().find(|(key, _)| *key == "id");
        let id = annotated.map_or_else(|| (index + 1).to_string(), |(_, id)| id.to_owned());
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        if !(1..=NAME_BYTES_MAX).contains(&id.len()) || !id.bytes().all(is_allowed) {
            return Err(invalid(format!("invalid `@id`: use 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`")));
        }
        if !ids.insert(id.clone()) {
            return Err(invalid(format!("another statement has the ID `{id}`: give each its own `@id`")));
        }
        let rule = Rule::new(&format!("{id_prefix}{id}"), policy, &outline).map_err(invalid)?;
        rules.push((outline, rule));
    }
    Ok(rules)
}

/// Outlines the policies, and checks the limits on all of them together.
fn outline_all(documents: &[Document]) -> Result<Vec<(&Document, Vec<Outline>)>, Diagnostic> {
    let mut outlined = Vec::new();
    let mut names = BTreeSet::new();
    let mut bytes = 0;
    let mut count = 0;
    let mut pattern_bytes = 0;
    for document in documents {
        if !names.insert(&document.name) {
            return Err(document.diagnostic(Problem::new(0, "another policy has the same name: rename one")));
        }
        let outlines = source::outline(&document.text).map_err(|problem| document.diagnostic(problem))?;
        let exceeded = |offset: usize, limit: usize, unit: &str| {
            let message = format!("together, the policies have more than {limit} {unit}: remove or combine some");
            document.diagnostic(Problem::new(offset, message))
        };
        bytes += document.text.len();
        if bytes > POLICY_SET_BYTES_MAX {
            return Err(exceeded(0, POLICY_SET_BYTES_MAX, "bytes"));
        }
        for outline in &outlines {
            count += 1;
            pattern_bytes += outline.pattern_bytes;
            if count > POLICY_STATEMENTS_MAX {
                return Err(exceeded(outline.span.start, POLICY_STATEMENTS_MAX, "statements"));
            }
            if pattern_bytes > POLICY_PATTERN_BYTES_MAX {
                let unit = "bytes after wildcards in `like` patterns";
                return Err(exceeded(outline.span.start, POLICY_PATTERN_BYTES_MAX, unit));
            }
        }
        outlined.push((document, outlines));
    }
    Ok(outlined)
}
