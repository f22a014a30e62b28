//! Applies a field's modifiers to its values, with the results that pySigma gives (Sigma 2.1, appendix "Modifiers").

use std::net::IpAddr;

use ipnet::IpNet;
use rsigma_eval::compiler::compile_detection;
use rsigma_eval::compiler::optimizer::optimize_any_of;
use rsigma_eval::matcher::{TimePart, sigma_string_to_regex};
use rsigma_eval::{CompiledDetection, CompiledMatcher};
use rsigma_parser::{Detection, DetectionItem, FieldSpec, Modifier, SigmaString, SigmaValue, SpecialChar, StringPart};

use super::compile::describe;
use super::expression::Matcher;

/// Integers below this size are exact as floating-point numbers.
const EXACT_INTEGER_LIMIT: u64 = 1 << 53;

/// The checked modifiers of one field.
pub(super) struct Modifiers {
    /// `all`: every value must match.
    pub(super) needs_all: bool,
    /// `neq`
    pub(super) is_negated: bool,
    pub(super) kind: Kind,
    position: Position,
    is_cased: bool,
}

/// Where in a field's text a value must be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Position {
    Whole,
    Start,
    End,
    Anywhere,
}

/// How the values are read.
pub(super) enum Kind {
    Text,
    /// Has `re` and its flags.
    Regex(Vec<Modifier>),
    Network,
    Number {
        part: Option<TimePart>,
        compare: fn(f64) -> CompiledMatcher,
    },
    Field,
    Exists,
}

impl Modifiers {
    /// Fails if the modifiers cannot be combined.
    pub(super) fn new(field: &FieldSpec) -> Result<Self, String> {
        let mut positions = Vec::new();
        let mut rest = Vec::new();
        for modifier in &field.modifiers {
            match modifier {
                Modifier::All | Modifier::Neq | Modifier::Cased => {}
                Modifier::StartsWith => positions.push(Position::Start),
                Modifier::EndsWith => positions.push(Position::End),
                Modifier::Contains => positions.push(Position::Anywhere),
                other => rest.push(*other),
            }
        }
        let kind = Kind::new(&rest)?;
        let position = match (positions.as_slice(), &kind) {
            ([], _) => Position::Whole,
            ([position], Kind::Text) => *position,
            _ => return Err("use only one of `contains`, `startswith` and `endswith`, and only with text".to_owned()),
        };
        Ok(Self {
            needs_all: field.has_modifier(Modifier::All),
            is_negated: field.has_modifier(Modifier::Neq),
            is_cased: field.has_modifier(Modifier::Cased),
            kind,
            position,
        })
    }

    /// Returns whether the values are compared as they are, with a whole field.
    pub(super) fn are_plain(&self) -> bool {
        self.position == Position::Whole && matches!(self.kind, Kind::Text)
    }

    /// Returns the matcher for one value.
    pub(super) fn apply(&self, value: &SigmaValue) -> Result<Matcher, String> {
        let text = value.to_string();
        Ok(match (&self.kind, value) {
            (Kind::Text, SigmaValue::Null) => Matcher::Null,
            (_, SigmaValue::Null) => return Err("this modifier needs a value that is not null".to_owned()),
            (_, SigmaValue::Bool(value)) if self.are_plain() => Matcher::Boolean(*value),
            (_, SigmaValue::Integer(value)) if self.are_plain() && value.unsigned_abs() >= EXACT_INTEGER_LIMIT => {
                Matcher::Equals(text)
            }
            (_, SigmaValue::Integer(_) | SigmaValue::Float(_)) if self.are_plain() => {
                Matcher::Library(CompiledMatcher::NumericEq(number(&text)?))
            }
            // YAML 1.1 reads these as booleans. As text, they would match no flag of an audit record.
            (Kind::Text, _) if self.are_plain() && matches!(text.to_lowercase().as_str(), "yes" | "no") => {
                return Err("`yes` and `no` are not supported: use `true` or `false`".to_owned());
            }
            (Kind::Text, _) => {
                let pattern = SigmaString::new(&text);
                match pattern.as_plain() {
                    Some(plain) => self.plain_text(plain),
                    None => self.wildcards(pattern.parts)?,
                }
            }
            (Kind::Regex(modifiers), _) => regex(&unescape_angle_brackets(&text), modifiers.clone())?,
            (Kind::Network, _) => {
                let network = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
                Matcher::Library(CompiledMatcher::Cidr(
                    network.map_err(|_| "the value must be a network, such as 10.0.0.0/8")?,
                ))
            }
            (Kind::Number { part: None, compare }, _) => Matcher::Library(compare(number(&text)?)),
            (Kind::Number { part: Some(part), compare }, _) => Matcher::Library(CompiledMatcher::TimestampPart {
                part: *part,
                inner: Box::new(compare(number(&text)?)),
            }),
            (Kind::Field, _) if self.is_cased => return Err("`fieldref` ignores case: remove `cased`".to_owned()),
            (Kind::Field, _) => Matcher::Field(text),
            (Kind::Exists, _) => Matcher::Exists,
        })
    }

    /// Combines the searches for text, so that a long list reads the field only a few times.
    pub(super) fn merge(&self, matchers: Vec<Matcher>) -> Vec<Matcher> {
        let mut merged = Vec::new();
        let mut searches = Vec::new();
        for matcher in matchers {
            match matcher {
                Matcher::Library(search) if matches!(self.kind, Kind::Text) => searches.push(search),
                other => merged.push(other),
            }
        }
        merged.extend((!searches.is_empty()).then(|| Matcher::Library(optimize_any_of(searches))));
        merged
    }

    fn plain_text(&self, text: String) -> Matcher {
        let (value, case_insensitive) = if self.is_cased { (text, false) } else { (text.to_lowercase(), true) };
        Matcher::Library(match self.position {
            Position::Whole if case_insensitive => return Matcher::Equals(value),
            Position::Whole => CompiledMatcher::Exact { value, case_insensitive },
            Position::Start => CompiledMatcher::StartsWith { value, case_insensitive },
            Position::End => CompiledMatcher::EndsWith { value, case_insensitive },
            Position::Anywhere => CompiledMatcher::Contains { value, case_insensitive },
        })
    }

    fn wildcards(&self, mut parts: Vec<StringPart>) -> Result<Matcher, String> {
        if matches!(self.position, Position::End | Position::Anywhere) {
            parts.insert(0, StringPart::Special(SpecialChar::WildcardMulti));
        }
        if matches!(self.position, Position::Start | Position::Anywhere) {
            parts.push(StringPart::Special(SpecialChar::WildcardMulti));
        }
        regex(&sigma_string_to_regex(&parts, !self.is_cased), vec![Modifier::Re, Modifier::DotAll])
    }
}

impl Kind {
    fn new(modifiers: &[Modifier]) -> Result<Self, String> {
        use Modifier::{DotAll, IgnoreCase, Multiline, Re};
        let kind = match modifiers {
            [] => Some(Self::Text),
            [Re, flags @ ..] if flags.iter().all(|flag| matches!(flag, IgnoreCase | Multiline | DotAll)) => {
                Some(Self::Regex(modifiers.to_vec()))
            }
            [Modifier::Cidr] => Some(Self::Network),
            [Modifier::FieldRef] => Some(Self::Field),
            [Modifier::Exists] => Some(Self::Exists),
            [only] => match time_part(*only) {
                Some(part) => Some(Self::Number { part: Some(part), compare: CompiledMatcher::NumericEq }),
                None => comparison(*only).map(|compare| Self::Number { part: None, compare }),
            },
            [first, second] => time_part(*first)
                .zip(comparison(*second))
                .map(|(part, compare)| Self::Number { part: Some(part), compare }),
            _ => None,
        };
        kind.ok_or_else(|| "these modifiers are not supported: see docs/reference/detection-rules.md".to_owned())
    }
}

fn regex(pattern: &str, modifiers: Vec<Modifier>) -> Result<Matcher, String> {
    let item =
        DetectionItem { field: FieldSpec::new(None, modifiers), values: vec![SigmaValue::from_raw_string(pattern)] };
    let item = match compile_detection(&Detection::AllOf(vec![item])).map_err(|error| describe(&error))? {
        CompiledDetection::AllOf(mut items) => items.pop(),
        _ => None,
    };
    Ok(Matcher::Library(item.ok_or("the regular expression is invalid")?.matcher))
}

/// `\<` and `\>` are the plain characters in Sigma, but word boundaries in Rust.
fn unescape_angle_brackets(pattern: &str) -> String {
    let pieces = pattern.split(r"\\").map(|piece| piece.replace(r"\<", "<").replace(r"\>", ">"));
    pieces.collect::<Vec<_>>().join(r"\\")
}

fn number(text: &str) -> Result<f64, String> {
    text.parse().ok().filter(|number: &f64| number.is_finite()).ok_or_else(|| "the value must be a number".to_owned())
}

const fn time_part(modifier: Modifier) -> Option<TimePart> {
    Some(match modifier {
        Modifier::Minute => TimePart::Minute,
        Modifier::Hour => TimePart::Hour,
        Modifier::Day => TimePart::Day,
        Modifier::Week => TimePart::Week,
        Modifier::Month => TimePart::Month,
        Modifier::Year => TimePart::Year,
        _ => return None,
    })
}

fn comparison(modifier: Modifier) -> Option<fn(f64) -> CompiledMatcher> {
    let compare: fn(f64) -> CompiledMatcher = match modifier {
        Modifier::Gt => CompiledMatcher::NumericGt,
        Modifier::Gte => CompiledMatcher::NumericGte,
        Modifier::Lt => CompiledMatcher::NumericLt,
        Modifier::Lte => CompiledMatcher::NumericLte,
        _ => return None,
    };
    Some(compare)
}
