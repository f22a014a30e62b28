//! Locates the fields of CSV rows (RFC 4180).
//!
//! General CSV libraries accept stray quotes, which can hide a value inside another column, and do not report whether a
//! field was quoted, which is how PostgreSQL distinguishes NULL from an empty string. This parser is strict, and
//! returns spans so that other fields can be copied as they are.

use std::collections::BTreeSet;
use std::ops::Range;

use cli_common::output::printable;

use super::reader::{BYTE_ORDER_MARK, Cell};
use super::rules::Rules;

/// Parses the rows of one CSV file, starting with its header.
pub(super) struct CsvParser<'a> {
    delimiter: u8,
    rules: &'a Rules,
    /// For each field of the header, its position in [`Rules::columns`]. `None` before the first row.
    header: Option<Vec<Option<usize>>>,
    /// The fields of the header.
    names: BTreeSet<Vec<u8>>,
}

impl<'a> CsvParser<'a> {
    pub(super) const fn new(delimiter: u8, rules: &'a Rules) -> Self {
        Self { delimiter, rules, header: None, names: BTreeSet::new() }
    }

    /// Returns the cells of a row, which is given without its line ending.
    pub(super) fn parse(&mut self, row: &[u8]) -> Result<Vec<Cell>, String> {
        let fields = split(row, self.delimiter)?;
        let Some(header) = &self.header else {
            let names: Vec<_> = fields.iter().map(|span| unquote(row, span)).collect();
            self.header = Some(self.match_header(&names)?);
            self.names = names.into_iter().collect();
            return Ok(Vec::new());
        };
        if fields.len() != header.len() && !row.is_empty() {
            return Err(format!("the header has {} fields, but this row has {}", header.len(), fields.len()));
        }
        if self.is_header(row, &fields) {
            return Err("it repeats the header: convert each file separately".to_owned());
        }
        let mut cells = Vec::new();
        for (span, column) in fields.into_iter().zip(header) {
            let Some(column) = *column else { continue };
            let value = String::from_utf8(unquote(row, &span)).map_err(|_| {
                let name = self.rules.columns.keys().nth(column).map(|name| printable(name)).unwrap_or_default();
                format!("the value of `{name}` is not UTF-8: export the file as UTF-8")
            })?;
            cells.push(Cell { column, span, value });
        }
        Ok(cells)
    }

    /// Checks that the input had a header.
    pub(super) fn finish(&self) -> Result<(), String> {
        if self.header.is_some() { Ok(()) } else { Err("the input is empty, but CSV needs a header row".to_owned()) }
    }

    /// Returns whether a row has the header's names in any order. If it starts a concatenated file whose columns are in
    /// another order, that file's values would pass in clear. Each file may start with a byte order mark.
    fn is_header(&self, row: &[u8], fields: &[Range<usize>]) -> bool {
        let without_mark = |value: Vec<u8>| value.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&value).to_vec();
        let values = || fields.iter().map(|span| without_mark(unquote(row, span)));
        self.names.len() > 1
            && values().all(|value| self.names.contains(&value))
            && values().collect::<BTreeSet<_>>() == self.names
    }

    fn match_header(&self, names: &[Vec<u8>]) -> Result<Vec<Option<usize>>, String> {
        let Rules { columns, pass, refuse_unlisted } = self.rules;
        // If a column is missing, the first row may be data, so this error must not list the names that it has.
        for column in columns.keys() {
            let problem = match names.iter().filter(|name| name.as_slice() == column.as_bytes()).count() {
                0 => "is not in the header: check its spelling, --delimiter and --format",
                1 => continue,
                _ => "is in the header more than once: rename one",
            };
            return Err(format!("the column `{}` {problem}", printable(column)));
        }
        let position = |name: &Vec<u8>| {
            let name = String::from_utf8_lossy(name);
            match columns.keys().position(|column| column.as_str() == &*name) {
                None if *refuse_unlisted && !pass.contains(&*name) => {
                    Err(format!("the column `{}` is not in the rules: add it to `columns` or `pass`", printable(&name)))
                }
                position => Ok(position),
            }
        };
        names.iter().map(position).collect()
    }
}

/// Appends a field, in quotes if it needs them or if `quote` is set.
pub(super) fn write_field(value: &str, delimiter: u8, quote: bool, output: &mut Vec<u8>) {
    // PostgreSQL reads an unquoted `\.` as the end of the data, and an unquoted empty field as NULL.
    let is_special = |byte: u8| byte == delimiter || matches!(byte, b'"' | b'\r' | b'\n');
    if quote || matches!(value, "" | "\\.") || value.bytes().any(is_special) {
        output.push(b'"');
        output.extend_from_slice(value.replace('"', "\"\"").as_bytes());
        output.push(b'"');
    } else {
        output.extend_from_slice(value.as_bytes());
    }
}

/// Returns the span of each field, including its quotes.
fn split(row: &[u8], delimiter: u8) -> Result<Vec<Range<usize>>, String> {
    let mut fields = Vec::new();
    let mut start = 0;
    let mut is_quoted = false;
    let malformed = |field: usize, problem: &str| format!("field {} {problem}", field + 1);
    for (at, byte) in row.iter().copied().enumerate() {
        let starts_with_quote = row.get(start) == Some(&b'"');
        match byte {
            // A doubled quote closes the quotes and opens them again.
            b'"' if starts_with_quote => is_quoted = !is_quoted,
            _ if is_quoted => {}
            _ if byte == delimiter => {
                fields.push(start..at);
                start = at + 1;
            }
            b'\r' | b'\n' => {
                return Err(malformed(fields.len(), "has an unquoted line break: end rows with LF or CRLF"));
            }
            _ if starts_with_quote || byte == b'"' => {
                let problem = "has a misplaced quote: quote the whole field, and check --delimiter and --format";
                return Err(malformed(fields.len(), problem));
            }
            _ => {}
        }
    }
    if is_quoted {
        return Err(malformed(fields.len(), "has no closing quote"));
    }
    fields.push(start..row.len());
    Ok(fields)
}

/// Returns the content of a field that [`split`] found.
fn unquote(row: &[u8], span: &Range<usize>) -> Vec<u8> {
    let field = row.get(span.clone()).unwrap_or_default();
    let [b'"', inner @ .., b'"'] = field else { return field.to_vec() };
    // Keep the first quote of each pair.
    let mut is_first = false;
    let keep = |byte: &u8| {
        is_first = *byte == b'"' && !is_first;
        *byte != b'"' || is_first
    };
    inner.iter().copied().filter(keep).collect()
}
