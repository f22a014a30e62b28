//! A cheap condition that every event which matches a detection meets. Most events fail it for every rule.

use rsigma_eval::{CompiledDetection, CompiledDetectionItem, CompiledMatcher, CompiledRule, Event as _, EventValue};
use rsigma_parser::ConditionExpr;

use super::fields::Fields;

/// A necessary condition. The parts of a rule that it cannot express, such as `not`, are left out.
#[derive(Debug)]
pub(super) enum Prefilter {
    All(Vec<Self>),
    Any(Vec<Self>),
    /// The field is present. If there are values, it is one of them, ignoring case.
    Field(String, Vec<String>),
}

impl Prefilter {
    const ALWAYS: Self = Self::All(Vec::new());

    pub(super) fn new(rule: &CompiledRule) -> Self {
        Self::Any(rule.conditions.iter().map(|condition| Self::of_condition(condition, rule)).collect()).simplify()
    }

    /// Returns false only if the rule cannot match.
    pub(super) fn admits(&self, fields: &Fields<'_>) -> bool {
        match self {
            Self::All(parts) => parts.iter().all(|part| part.admits(fields)),
            Self::Any(parts) => parts.iter().any(|part| part.admits(fields)),
            Self::Field(name, values) => match fields.get_field(name) {
                // Other text can have ASCII letters in its lowercase form.
                Some(EventValue::Str(text)) if !values.is_empty() => {
                    values.iter().any(|value| value.eq_ignore_ascii_case(&text)) || !text.is_ascii()
                }
                value => value.is_some(),
            },
        }
    }

    fn of_condition(condition: &ConditionExpr, rule: &CompiledRule) -> Self {
        let each = |parts: &[ConditionExpr]| parts.iter().map(|part| Self::of_condition(part, rule)).collect();
        match condition {
            ConditionExpr::And(parts) => Self::All(each(parts)).simplify(),
            ConditionExpr::Or(parts) => Self::Any(each(parts)).simplify(),
            ConditionExpr::Identifier(name) => rule.detections.get(name).map_or(Self::ALWAYS, Self::of_selection),
            ConditionExpr::Not(_) | ConditionExpr::Selector { .. } => Self::ALWAYS,
        }
    }

    fn of_selection(selection: &CompiledDetection) -> Self {
        match selection {
            CompiledDetection::AllOf(items) => Self::All(items.iter().filter_map(Self::of_item).collect()).simplify(),
            CompiledDetection::AnyOf(parts) => Self::Any(parts.iter().map(Self::of_selection).collect()).simplify(),
            _ => Self::ALWAYS,
        }
    }

    fn of_item(item: &CompiledDetectionItem) -> Option<Self> {
        let values = match (item.exists, &item.matcher) {
            (Some(false), _) | (None, CompiledMatcher::Null) => return None,
            (Some(true), _) => Vec::new(),
            (None, matcher) => exact_values(matcher).unwrap_or_default(),
        };
        Some(Self::Field(item.field.clone()?, values))
    }

    /// Replaces a list of one condition with that condition.
    fn simplify(self) -> Self {
        match self {
            Self::All(mut parts) | Self::Any(mut parts) if parts.len() == 1 => parts.pop().unwrap_or(Self::ALWAYS),
            other => other,
        }
    }
}

/// Returns the values that a matcher accepts, if it only compares with whole strings.
fn exact_values(matcher: &CompiledMatcher) -> Option<Vec<String>> {
    match matcher {
        CompiledMatcher::Exact { value, .. } => Some(vec![value.clone()]),
        CompiledMatcher::AnyOf(children) | CompiledMatcher::CaseInsensitiveGroup { children, .. } => {
            Some(children.iter().map(exact_values).collect::<Option<Vec<_>>>()?.concat())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{WEB, record};

    #[test]
    fn admits_every_match_and_rejects_plain_mismatches() {
        let details = json!({"items": 7, "unit": "\u{212a}"});
        let event = record(0, WEB, "CryptoService.Decrypt", "namespaces/pay/keys/a", "", details);
        for (selection, condition, is_match, is_admitted) in [
            ("{method: DECRYPT}", "a", true, true),
            ("{method: [Sign, decrypt]}", "a", true, true),
            ("{method: [Sign, 'Dec*']}", "a", true, true),
            ("{unmapped.detail.items: '7'}", "a", true, true),
            ("{unmapped.detail.unit: k}", "a", true, true),
            ("{status_code: null}", "a", true, true),
            ("{status_code|exists: false}", "a", true, true),
            ("{method: Sign}", "not a", true, true),
            ("[{method: Sign}, {outcome: allow}]", "a", true, true),
            ("{method|startswith: Sign}", "a", false, true),
            ("{method: [Sign, Verify, Encrypt], outcome: allow}", "a", false, false),
            ("{status_code|contains: x}", "a", false, false),
        ] {
            let text =
                format!("title: t\nlogsource: {{product: p}}\ndetection:\n  a: {selection}\n  condition: {condition}");
            let rule = rsigma_eval::compile_rule(&rsigma_parser::parse_sigma_yaml(&text).unwrap().rules[0]).unwrap();
            let fields = Fields::new(&event);
            let found = (rsigma_eval::evaluate_rule(&rule, &fields).is_some(), Prefilter::new(&rule).admits(&fields));
            assert_eq!(found, (is_match, is_admitted), "{selection}");
        }
    }
}
