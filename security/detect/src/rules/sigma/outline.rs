//! Splits a Sigma file into documents, checks the limits of its YAML, and finds the line of each key.
//!
//! This runs before rsigma sees the text. rsigma reports no lines, and it expands aliases and recurses without a
//! useful limit.

use std::collections::BTreeSet;

use serde_saphyr::granit_parser::{Event, Parser};
use types::limits::RULE_BYTES_MAX;

use crate::rules::RuleError;

/// Maximum number of documents in one file.
const DOCUMENTS_MAX: usize = 16;
const DEPTH_MAX: usize = 8;
const KEY_BYTES_MAX: usize = 256;

/// One YAML document of a file.
pub(super) struct Outline {
    /// The document's text, preceded by empty lines so that line numbers are those of the file.
    pub(super) text: String,
    /// The keys and scalar values, in order.
    pub(super) nodes: Vec<Node>,
    start: usize,
}

/// A key or a scalar value.
pub(super) struct Node {
    /// The keys that lead to it. The path of a key ends with that key.
    pub(super) path: Vec<String>,
    /// `None` for a key.
    pub(super) value: Option<String>,
    pub(super) line: usize,
}

/// A mapping or sequence that has not ended yet.
enum Open {
    Sequence,
    Mapping { keys: BTreeSet<String>, is_in_value: bool },
}

impl Outline {
    /// Returns the documents that are not empty.
    pub(super) fn split(text: &str) -> Result<Vec<Self>, RuleError> {
        if text.len() > RULE_BYTES_MAX {
            return Err(RuleError::new(1, format!("the file is larger than {RULE_BYTES_MAX} bytes: split it")));
        }
        let lines: Vec<&str> = text.trim_start_matches('\u{feff}').lines().collect();
        // The two YAML parsers disagree on whether these end a line, so they could hide text from the checks.
        let is_ambiguous = |c: char| (c.is_control() && c != '\t') || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}');
        if let Some(index) = lines.iter().position(|line| line.contains(is_ambiguous)) {
            return Err(RuleError::new(index + 1, "the line has a control character: remove it"));
        }
        let mut outlines = scan(&lines.join("\n"))?;
        let mut end = lines.len();
        for outline in outlines.iter_mut().rev() {
            let start = outline.start.saturating_sub(1).min(end);
            outline.text = "\n".repeat(start) + &lines.get(start..end).unwrap_or_default().join("\n") + "\n";
            end = start;
        }
        outlines.retain(|outline| !outline.nodes.is_empty());
        match outlines.get(DOCUMENTS_MAX) {
            Some(extra) => {
                Err(extra.error(&[], format!("a file can have at most {DOCUMENTS_MAX} documents: split it")))
            }
            None => Ok(outlines),
        }
    }

    /// Creates an error at the first node whose path and value contain `names` in this order. Without such a node, it
    /// tries fewer names.
    pub(super) fn error(&self, names: &[&str], message: impl Into<String>) -> RuleError {
        let find = |count| {
            self.nodes.iter().find(|node| {
                let mut parts = node.path.iter().chain(&node.value);
                names.iter().take(count).all(|name| parts.any(|part| part == name))
            })
        };
        RuleError::new((0..=names.len()).rev().find_map(find).map_or(self.start, |node| node.line), message)
    }
}

fn scan(text: &str) -> Result<Vec<Outline>, RuleError> {
    let mut outlines = Vec::<Outline>::new();
    let mut open = Vec::<Open>::new();
    let mut path = Vec::<String>::new();
    for next in Parser::new_from_str(text) {
        let (event, span) = next
            .map_err(|error| RuleError::new(error.marker().line().max(1), format!("invalid YAML: {}", error.info())))?;
        let line = span.start.line().max(1);
        let invalid = |message: String| Err(RuleError::new(line, message));
        let is_key = matches!(open.last(), Some(Open::Mapping { is_in_value: false, .. }));
        let is_in_detection = path.first().is_some_and(|section| section == "detection");
        let is_in_field = is_in_detection && path.len() > 2;
        let mut add = |path: &[String], value| {
            if let Some(outline) = outlines.last_mut() {
                outline.nodes.push(Node { path: path.to_vec(), value, line });
            }
        };
        match event {
            Event::DocumentStart(..) => {
                outlines.push(Outline { text: String::new(), nodes: Vec::new(), start: line });
                continue;
            }
            Event::Alias(_) | Event::UnresolvedAlias(_) => {
                return invalid("YAML aliases are not supported: repeat the value, or quote a leading `*`".to_owned());
            }
            Event::MappingStart(..) | Event::SequenceStart(..) if is_key => {
                return invalid("a key must be text: put a value that starts with `{` or `[` in quotes".to_owned());
            }
            Event::MappingStart(..) | Event::SequenceStart(..) if open.len() == DEPTH_MAX => {
                return invalid(format!("the YAML is nested more than {DEPTH_MAX} levels deep"));
            }
            // rsigma would search for its own description of such a value.
            Event::MappingStart(.., Some(tag)) | Event::SequenceStart(.., Some(tag)) | Event::Scalar(.., Some(tag))
                if is_in_detection && tag.is_custom() =>
            {
                return invalid("YAML tags are not supported: put a value that starts with `!` in quotes".to_owned());
            }
            Event::MappingStart(..) if is_in_field => {
                return invalid("a field cannot hold a mapping: join the names with dots".to_owned());
            }
            Event::SequenceStart(..) if is_in_field && matches!(open.last(), Some(Open::Sequence)) => {
                return invalid("a field cannot hold a list of lists: put its values in one list".to_owned());
            }
            Event::MappingStart(..) => {
                open.push(Open::Mapping { keys: BTreeSet::new(), is_in_value: false });
                continue;
            }
            Event::SequenceStart(..) if !open.is_empty() => {
                open.push(Open::Sequence);
                continue;
            }
            Event::Scalar(value, ..) if open.is_empty() && matches!(value.as_ref(), "" | "~") => continue,
            Event::SequenceStart(..) | Event::Scalar(..) if open.is_empty() => {
                return invalid("a Sigma document must be a mapping, with keys such as `title`".to_owned());
            }
            Event::Scalar(key, ..) if is_key => {
                if key.len() > KEY_BYTES_MAX {
                    return invalid(format!("the key is longer than {KEY_BYTES_MAX} bytes"));
                }
                if let Some(Open::Mapping { keys, is_in_value }) = open.last_mut() {
                    *is_in_value = true;
                    if !keys.insert(key.to_string()) {
                        return invalid(format!("the key `{key}` appears twice: remove one"));
                    }
                }
                path.push(key.into_owned());
                add(&path, None);
                continue;
            }
            Event::Scalar(value, ..) => add(&path, Some(value.into_owned())),
            Event::MappingEnd | Event::SequenceEnd => drop(open.pop()),
            _ => continue,
        }
        // A value has ended.
        if let Some(Open::Mapping { is_in_value, .. }) = open.last_mut() {
            *is_in_value = false;
            path.pop();
        }
    }
    Ok(outlines)
}
