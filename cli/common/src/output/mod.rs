//! Prints results: human-readable tables, or JSON and YAML with stable field names. Results go to stdout and everything
//! else to stderr.

pub mod api_json;
pub mod fields;
pub mod progress;

use std::ffi::{OsStr, OsString};
use std::io::Write as _;

use clap::ValueEnum as _;
use serde::Serialize;
use serde_json::Value;

use crate::exit::Exit;
use crate::failure::Failure;

/// Output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text; may change between versions.
    #[default]
    Table,
    /// One JSON document, with lists as arrays; for streams, one document per line.
    Json,
    /// One YAML document.
    Yaml,
}

impl Format {
    /// Finds the requested output format in a command line that failed to parse. `fallback` is the format set in the
    /// environment, used if the command line has none.
    pub fn find_in(arguments: &[OsString], fallback: Option<&OsStr>) -> Self {
        let mut words = arguments.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
        let mut name = fallback.and_then(OsStr::to_str);
        while let Some(word) = words.next() {
            name = match word {
                "-o" | "--output" => words.next(),
                _ => ["--output=", "-o=", "-o"].into_iter().find_map(|flag| word.strip_prefix(flag)).or(name),
            };
        }
        name.and_then(|name| Self::from_str(name, false).ok()).unwrap_or_default()
    }
}

/// A value that can be printed as JSON or YAML. Converting it to a [`Value`] first means that the JSON and YAML writers
/// are compiled once, and not for each view.
pub trait ToValue {
    /// Returns the value as JSON.
    fn to_value(&self) -> serde_json::Result<Value>;
}

impl<T: Serialize> ToValue for T {
    fn to_value(&self) -> serde_json::Result<Value> {
        serde_json::to_value(self)
    }
}

/// A view that can be printed in the table format.
pub trait Show {
    /// Returns human-readable text without a trailing newline. If it is empty, nothing is printed.
    fn text(&self) -> String;
}

/// Prints the result of `text` in the table format, and otherwise that of `value` as JSON or YAML.
///
/// # Errors
/// Fails if the value cannot be serialized or stdout cannot be written.
pub fn print(
    format: Format,
    value: &dyn Fn() -> serde_json::Result<Value>,
    text: &dyn Fn() -> String,
) -> Result<(), Failure> {
    let value = || value().map_err(|error| serialization_error(&error));
    let text = match format {
        Format::Table => text(),
        Format::Json => format!("{:#}", value()?),
        Format::Yaml => serde_saphyr::to_string(&value()?).map_err(|error| serialization_error(&error))?,
    };
    print_line(text.trim_end_matches('\n'))
}

/// Returns the JSON object `base` with the fields of the object `more`.
pub fn with_fields(mut base: Value, more: Value) -> Value {
    if let (Value::Object(fields), Value::Object(more)) = (&mut base, more) {
        fields.extend(more);
    }
    base
}

/// Prints a failure to stderr. The JSON form is a single line, so that a script can separate it from earlier notes.
pub fn print_failure(format: Format, failure: &Failure) {
    let structured = failure.to_value().ok().and_then(|value| match format {
        Format::Table => None,
        Format::Json => Some(value.to_string()),
        Format::Yaml => serde_saphyr::to_string(&value).ok().map(|yaml| format!("---\n{}", yaml.trim_end())),
    });
    note(&structured.unwrap_or_else(|| failure.to_string()));
}

/// Prints one item of a stream, on a single line if the format allows it.
///
/// # Errors
/// Fails if the item cannot be serialized or stdout cannot be written.
pub fn print_item(format: Format, value: &(impl Show + ToValue)) -> Result<(), Failure> {
    match format {
        Format::Json => print_line(&value.to_value().map_err(|error| serialization_error(&error))?.to_string()),
        Format::Table => print_line(&value.text()),
        Format::Yaml => print_line("---").and_then(|()| print(format, &|| value.to_value(), &String::new)),
    }
}

/// Prints text followed by a newline. Prints nothing if the text is empty.
///
/// # Errors
/// Fails if stdout cannot be written.
pub fn print_line(text: &str) -> Result<(), Failure> {
    if text.is_empty() {
        return Ok(());
    }
    let mut stdout = std::io::stdout().lock();
    let written =
        stdout.write_all(text.as_bytes()).and_then(|()| stdout.write_all(b"\n")).and_then(|()| stdout.flush());
    written.map_err(|error| Failure::from_output_error(&error))
}

/// Writes raw bytes to stdout.
///
/// # Errors
/// Fails if stdout cannot be written.
pub fn write_bytes(data: &[u8]) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    stdout.write_all(data).and_then(|()| stdout.flush()).map_err(|error| Failure::from_output_error(&error))
}

/// Prints a message to stderr, separate from the command's result.
pub fn note(text: &str) {
    // If stderr is closed, there is nowhere to report the error.
    let _ignored = writeln!(std::io::stderr().lock(), "{text}");
}

/// Formats a count with a noun whose plural ends in `s`: `1 key`, `2 keys`, `2 policies`.
pub fn counted(count: u64, noun: &str) -> String {
    match noun.strip_suffix('y').filter(|stem| !stem.ends_with(['a', 'e', 'o', 'u'])) {
        _ if count == 1 => format!("1 {noun}"),
        Some(stem) => format!("{count} {stem}ies"),
        None => format!("{count} {noun}s"),
    }
}

fn serialization_error(error: &dyn std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, format!("cannot serialize the output: {error}"))
}

/// The columns of a table of `T`: each one's heading, and the function that formats its cell.
pub type Columns<T> = &'static [(&'static str, fn(&T) -> String)];

/// A text table with a header row. Columns are two spaces apart, and cells are never truncated.
#[derive(Debug)]
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with the given headings.
    pub fn new<const N: usize>(headings: [&str; N]) -> Self {
        Self { rows: vec![headings.map(str::to_owned).to_vec()] }
    }

    /// Creates a table with one row for each item.
    pub fn of<T: 'static>(columns: Columns<T>, items: &[T]) -> Self {
        let headings: Vec<String> = columns.iter().map(|(heading, _)| (*heading).to_owned()).collect();
        let row = |item: &T| columns.iter().map(|(_, cell)| printable(&cell(item))).collect::<Vec<_>>();
        Self { rows: std::iter::once(headings).chain(items.iter().map(row)).collect() }
    }

    /// Adds a row. Control characters are replaced, so that stored text cannot inject terminal escape sequences.
    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.rows.push(cells.map(|cell| printable(&cell)).to_vec());
    }

    /// Renders the table, or "none" if it has no rows.
    #[must_use]
    pub fn text(&self) -> String {
        if self.rows.len() == 1 {
            return "none".to_owned();
        }
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column: usize| {
            self.rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let lines = self.rows.iter().map(|row| {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
            cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// Replaces control characters, and those that change the direction of text, with U+FFFD.
#[must_use]
pub fn printable(text: &str) -> String {
    let is_directional = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.chars().map(|c| if c.is_control() || is_directional(c) { '\u{fffd}' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 2].map(|count| counted(count, "key")), ["0 keys", "1 key", "2 keys"]);
    }

    #[test]
    fn table_aligns_columns_and_replaces_control_characters() {
        let mut table = Table::new(["NODE", "ROLE"]);
        assert_eq!(table.text(), "none");
        table.row(["node-1".to_owned(), "follower".to_owned()]);
        table.row(["node-10".to_owned(), "\u{1b}[31mleader".to_owned()]);
        assert_eq!(table.text(), "NODE     ROLE\nnode-1   follower\nnode-10  \u{fffd}[31mleader");
    }

    #[test]
    fn yaml_uses_json_field_names() {
        #[derive(Serialize)]
        struct Example {
            next_rotation_time: Option<String>,
            names: Vec<String>,
        }
        let value = Example { next_rotation_time: None, names: vec!["a: b".to_owned()] };
        let yaml = serde_saphyr::to_string(&value.to_value().expect("JSON")).expect("yaml");
        assert!(yaml.contains("next_rotation_time: null") && yaml.contains("names:"), "{yaml}");
    }

    #[test]
    fn finds_format_in_invalid_command_line() {
        for (line, fallback, expected) in [
            ("--bogus -o json", None, Format::Json),
            ("-ojson --bogus", None, Format::Json),
            ("--output=yaml", Some("json"), Format::Yaml),
            ("--out json", Some("yaml"), Format::Yaml),
            ("-- -o json", None, Format::Table),
            ("-o xml", None, Format::Table),
        ] {
            let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
            assert_eq!(Format::find_in(&arguments, fallback.map(OsStr::new)), expected, "{line}");
        }
    }
}
