//! Compiles the `detection` section of a document: its selections, and the condition that combines them.

use rsigma_parser::{ConditionExpr, Detection, DetectionItem, Quantifier, SelectorPattern, SigmaRule, SigmaValue};
use types::wildcard::matches_pattern;

use super::expression::{Expression, Matcher};
use super::modifiers::{Kind, Modifiers};
use super::outline::{Node, Outline};
use super::values;
use crate::rules::RuleError;

/// Maximum number of comparisons in a condition. A selection counts each time that it is named.
const COMPARISONS_MAX: usize = 10_000;
const KEYWORDS: &str = "keywords are not supported: name the field to search, such as `resources.uid|contains`";

/// Compiles a rule's condition.
pub(super) fn compile(rule: &SigmaRule, outline: &Outline) -> Result<Expression, RuleError> {
    if rule.sigma_version.is_some_and(|version| version > 2) {
        return Err(outline.error(&["sigma-version"], "only Sigma version 2 is supported"));
    }
    let mut selections = Vec::new();
    let mut nodes = outline.nodes.iter();
    while let Some(key) = nodes.next() {
        let ([section, name], None) = (key.path.as_slice(), &key.value) else { continue };
        if section != "detection" || name == "condition" {
            continue;
        }
        let Some(selection) = rule.detection.named.get(name) else {
            return Err(RuleError::new(key.line, "a selection's name must be text: put it in quotes"));
        };
        let mut compiler = SelectionCompiler { key, nodes: nodes.clone() };
        selections.push((name.as_str(), compiler.compile(selection)?));
    }
    let mut compiler = ConditionCompiler { selections, size: 0 };
    let result = match rule.detection.conditions.as_slice() {
        [] => Err("the condition is empty: name a selection".to_owned()),
        conditions => compiler.compile_each(conditions).map(Expression::any),
    };
    result.map_err(|message| outline.error(&["detection", "condition"], message))
}

/// Reads a parsed selection together with its YAML nodes, which have the lines and are in the same order.
struct SelectionCompiler<'a> {
    /// The selection's name.
    key: &'a Node,
    nodes: std::slice::Iter<'a, Node>,
}

impl<'a> SelectionCompiler<'a> {
    fn compile(&mut self, selection: &Detection) -> Result<Expression, RuleError> {
        match selection {
            Detection::AllOf(items) if !items.is_empty() => {
                Ok(Expression::all(items.iter().map(|item| self.compile_field(item)).collect::<Result<_, _>>()?))
            }
            Detection::AnyOf(parts) => {
                Ok(Expression::any(parts.iter().map(|part| self.compile(part)).collect::<Result<_, _>>()?))
            }
            Detection::Keywords(_) => Err(RuleError::new(self.key.line, KEYWORDS)),
            _ => Err(RuleError::new(self.key.line, "the selection is empty: add a field")),
        }
    }

    fn compile_field(&mut self, item: &DetectionItem) -> Result<Expression, RuleError> {
        let key = self.next_node();
        let values = item.values.as_slice();
        // rsigma also reads a key such as `7` or `true` as no name at all.
        let field = item.field.name.as_deref().ok_or_else(|| RuleError::new(key.line, KEYWORDS))?;
        let modifiers = Modifiers::new(&item.field).map_err(|message| RuleError::new(key.line, message))?;
        let mut is_negated = modifiers.is_negated;
        if matches!(modifiers.kind, Kind::Exists) {
            let [SigmaValue::Bool(must_exist)] = values else {
                return Err(RuleError::new(key.line, "`exists` must be true or false"));
            };
            is_negated ^= !must_exist;
        }
        let mut alternatives = Vec::new();
        for value in values {
            let node = self.next_node();
            let matcher = modifiers.apply(value).map_err(|message| RuleError::new(node.line, message))?;
            values::check(field, &matcher).map_err(|advice| {
                RuleError::new(node.line, format!("no event has this value of `{field}`: {advice}"))
            })?;
            alternatives.push(matcher);
        }
        let compare = |matchers| Expression::compare(field, modifiers.merge(matchers));
        let expression = match values {
            [] if modifiers.are_plain() => compare(vec![Matcher::Null]),
            [] => return Err(RuleError::new(key.line, "the list is empty: add a value")),
            _ if modifiers.needs_all => {
                Expression::all(alternatives.into_iter().map(|matcher| compare(vec![matcher])).collect())
            }
            _ => compare(alternatives),
        };
        Ok(expression.negated_if(is_negated))
    }

    fn next_node(&mut self) -> &'a Node {
        self.nodes.next().unwrap_or(self.key)
    }
}

struct ConditionCompiler<'a> {
    /// The selections, in the order of the file.
    selections: Vec<(&'a str, Expression)>,
    /// The comparisons so far.
    size: usize,
}

impl ConditionCompiler<'_> {
    fn compile_each(&mut self, conditions: &[ConditionExpr]) -> Result<Vec<Expression>, String> {
        conditions.iter().map(|condition| self.compile(condition)).collect()
    }

    fn compile(&mut self, condition: &ConditionExpr) -> Result<Expression, String> {
        match condition {
            ConditionExpr::And(parts) => self.compile_each(parts).map(Expression::all),
            ConditionExpr::Or(parts) => self.compile_each(parts).map(Expression::any),
            ConditionExpr::Not(inner) => Ok(self.compile(inner)?.negated_if(true)),
            ConditionExpr::Identifier(name) => self.select(name).map(Expression::all),
            ConditionExpr::Selector { quantifier, pattern } => {
                let parts = self.select(if let SelectorPattern::Pattern(pattern) = pattern { pattern } else { "*" })?;
                let needed = match quantifier {
                    Quantifier::Any => 1,
                    Quantifier::All => parts.len(),
                    Quantifier::Count(count) => usize::try_from(*count).unwrap_or(usize::MAX),
                };
                if !(1..=parts.len()).contains(&needed) {
                    return Err(format!("the number in `{condition}` must be between 1 and {}", parts.len()));
                }
                Ok(Expression::AtLeast(needed, parts))
            }
        }
    }

    /// Returns the selections that a name or pattern matches. Only a pattern that starts with `_` matches such a name.
    fn select(&mut self, pattern: &str) -> Result<Vec<Expression>, String> {
        let is_selected =
            |name: &str| matches_pattern(pattern, name) && (pattern.starts_with('_') || !name.starts_with('_'));
        let selected = self.selections.iter().filter(|(name, _)| is_selected(name));
        let parts: Vec<Expression> = selected.map(|(_, selection)| selection.clone()).collect();
        self.size += parts.iter().map(Expression::size).sum::<usize>();
        if self.size > COMPARISONS_MAX {
            return Err(format!(
                "the condition makes more than {COMPARISONS_MAX} comparisons: use fewer values, and name each selection once"
            ));
        }
        // `all of` such a pattern would match every event.
        if parts.is_empty() {
            return Err(format!("no selection matches `{pattern}`: check the condition"));
        }
        Ok(parts)
    }
}
