//! Reads and writes the YAML of manifests. JSON is read as YAML.
//!
//! Every scalar is read as text, because the field's type says what it means. The label value `1.10` therefore stays as
//! it is written. Aliases and tags are refused, so that a reviewer sees each value where it applies.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

use crate::codec::Fields;
use crate::error::{escape, is_printable};

const DEPTH_MAX: usize = 8;

/// A line number and what is wrong there.
pub(crate) type Problem = (usize, String);

/// One mapping at the top of a file, or in a list at its top.
pub(crate) struct Document {
    pub(crate) fields: Fields,
    pub(crate) line: usize,
    /// The line of each field.
    pub(crate) lines: BTreeMap<String, usize>,
}

/// Returns the documents of a file that are not empty.
pub(crate) fn parse(text: &str) -> Result<Vec<Document>, Problem> {
    let mut events = Parser::new_from_str(text.trim_start_matches('\u{feff}')).filter_map(|next| match next {
        Ok((event, span)) => token(event).map(|token| Ok((token, span.start.line()))),
        Err(error) => Some(Err((error.marker().line(), format!("invalid YAML: {}", error.info())))),
    });
    let mut documents = Vec::new();
    while let Some(next) = events.next() {
        match next? {
            (Token::Mapping, line) => documents.push(mapping(&mut events, line, 1)?),
            (Token::Sequence | Token::End | Token::Null, _) => {}
            (_, line) => return Err((line, "a document must be a mapping with the field `kind`".to_owned())),
        }
    }
    Ok(documents)
}

/// Returns the lines of one field. With `for_display`, text of several lines is split, and may not be valid YAML.
pub(crate) fn lines(key: &str, value: &Value, for_display: bool) -> Vec<String> {
    let object = |fields: &Fields| -> Vec<String> {
        fields.iter().flat_map(|(key, value)| lines(key, value, for_display)).collect()
    };
    let item = |item: &Value| match item.as_object().filter(|fields| !fields.is_empty()) {
        Some(fields) => {
            let prefixes = std::iter::once("- ").chain(std::iter::repeat("  "));
            prefixes.zip(object(fields)).map(|(prefix, line)| format!("{prefix}{line}")).collect()
        }
        None => vec![format!("- {}", inline(item))],
    };
    let (header, nested): (String, Vec<String>) = match value {
        Value::Object(fields) if !fields.is_empty() => (String::new(), object(fields)),
        Value::Array(items) if !items.is_empty() => (String::new(), items.iter().flat_map(item).collect()),
        Value::String(text) if for_display && text.contains(['\n', '\r']) => {
            let header = if text.ends_with('\n') { " |" } else { " |-" };
            // A carriage return also ends a comment, in Cedar and in YAML. It stays visible.
            let text = text.replace("\r\n", "\r");
            let lines = text.split_inclusive(['\n', '\r']).map(|line| escape(line.trim_end_matches('\n')));
            (header.to_owned(), lines.collect())
        }
        other => (format!(" {}", inline(other)), Vec::new()),
    };
    let nested = nested.iter().map(|line| format!("  {line}"));
    std::iter::once(format!("{}:{header}", scalar(key))).chain(nested).collect()
}

enum Token {
    Mapping,
    Sequence,
    End,
    Null,
    Text(String),
    Unsupported,
}

type Tokens<'a> = dyn Iterator<Item = Result<(Token, usize), Problem>> + 'a;

fn token(event: Event<'_>) -> Option<Token> {
    Some(match event {
        Event::MappingStart(.., None) => Token::Mapping,
        Event::SequenceStart(.., None) => Token::Sequence,
        Event::MappingEnd | Event::SequenceEnd => Token::End,
        Event::Scalar(text, ScalarStyle::Plain, _, None) if matches!(&*text, "" | "~" | "null") => Token::Null,
        Event::Scalar(text, .., None) => Token::Text(text.into_owned()),
        Event::MappingStart(..) | Event::SequenceStart(..) | Event::Scalar(..) => Token::Unsupported,
        Event::Alias(_) | Event::UnresolvedAlias(_) => Token::Unsupported,
        _ => return None,
    })
}

fn mapping(tokens: &mut Tokens<'_>, line: usize, depth: usize) -> Result<Document, Problem> {
    let mut document = Document { fields: Fields::new(), line, lines: BTreeMap::new() };
    while let Some((key, line)) = value(tokens, depth)? {
        let Value::String(key) = key else { return Err((line, "a field's name must be text".to_owned())) };
        if document.lines.insert(key.clone(), line).is_some() {
            return Err((line, format!("`{key}` appears twice: remove one")));
        }
        document.fields.insert(key, value(tokens, depth)?.map_or(Value::Null, |(value, _)| value));
    }
    Ok(document)
}

/// Returns the next value and its line, or `None` at the end of the enclosing mapping or list.
fn value(tokens: &mut Tokens<'_>, depth: usize) -> Result<Option<(Value, usize)>, Problem> {
    let Some((token, line)) = tokens.next().transpose()? else { return Ok(None) };
    let next = match token {
        Token::End => return Ok(None),
        _ if depth > DEPTH_MAX => return Err((line, format!("the YAML is nested more than {DEPTH_MAX} levels deep"))),
        Token::Unsupported => {
            let message = "YAML aliases and tags are not supported: repeat the value, or quote a leading `*` or `!`";
            return Err((line, message.to_owned()));
        }
        Token::Null => Value::Null,
        Token::Text(text) => Value::String(text),
        Token::Mapping => Value::Object(mapping(tokens, line, depth + 1)?.fields),
        Token::Sequence => {
            let items = std::iter::from_fn(|| value(tokens, depth + 1).transpose());
            Value::Array(items.map(|item| item.map(|(item, _)| item)).collect::<Result<_, _>>()?)
        }
    };
    Ok(Some((next, line)))
}

fn inline(value: &Value) -> String {
    value.as_str().map_or_else(|| escape(&value.to_string()), scalar)
}

/// Writes text on one line, in quotes unless every YAML reader takes it for the same text without them.
fn scalar(text: &str) -> String {
    let is_keyword = ["true", "false", "null", "yes", "no", "on", "off"].contains(&text.to_lowercase().as_str());
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@=+*{},".contains(c))
        && !text.ends_with(':');
    if is_plain && !is_keyword && text.parse::<f64>().is_err() {
        return text.to_owned();
    }
    if text.chars().all(is_printable) {
        return format!("'{}'", text.replace('\'', "''"));
    }
    let escape = |c: char| match c {
        '"' | '\\' | '\n' | '\t' => c.escape_default().to_string(),
        _ if is_printable(c) => c.to_string(),
        _ => format!("\\U{:08x}", u32::from(c)),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
