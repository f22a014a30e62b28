//! Reads a data set row by row, and locates the values to convert. No error contains any of a row's data.

use std::ops::Range;
use std::sync::Arc;

use cli_common::{Exit, Failure};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use types::limits::MASKING_VALUES_MAX;

use super::csv::{self, CsvParser};
use super::json_lines::JsonParser;
use super::rules::Rules;

/// Maximum size of a row, including its line ending.
pub(super) const ROW_BYTES_MAX: usize = 1_024 * 1_024;
/// A chunk of rows ends once it has this many bytes.
const CHUNK_BYTES: usize = 512 * 1_024;
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The format of a data set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Syntax {
    Csv {
        delimiter: u8,
    },
    JsonLines,
    /// One value per line.
    Lines,
}

/// One row of the input, including its line ending.
pub(crate) struct Row {
    /// Counted from 1. The header of a CSV file is row 1, as in a spreadsheet.
    pub(super) number: u64,
    pub(super) bytes: Vec<u8>,
    /// The values to convert, in the order of their spans.
    pub(crate) cells: Vec<Cell>,
    null_marker: Option<Arc<str>>,
}

/// A value in a column that the rules convert. Nulls and empty values have no cell.
pub(crate) struct Cell {
    /// The position in [`Rules::columns`].
    pub(super) column: usize,
    /// The location of the encoded value in its row, including any quotes.
    pub(super) span: Range<usize>,
    pub(crate) value: String,
}

/// Splits an input into rows.
pub(crate) struct Reader<'a, R> {
    input: BufReader<R>,
    parser: Parser<'a>,
    /// The unquoted text that stands for NULL.
    null_marker: Option<Arc<str>>,
    rows: u64,
    /// A terminal can return more input after the end, so it must not be read again.
    is_at_end: bool,
}

enum Parser<'a> {
    Csv(CsvParser<'a>),
    JsonLines(JsonParser),
    Lines,
}

impl<'a, R: AsyncRead + Unpin> Reader<'a, R> {
    /// Fails if the rules are not valid for the syntax.
    pub(crate) fn new(input: R, syntax: Syntax, rules: &'a Rules) -> Result<Self, Failure> {
        let parser = match syntax {
            Syntax::Csv { delimiter } => Parser::Csv(CsvParser::new(delimiter, rules)),
            Syntax::JsonLines => Parser::JsonLines(JsonParser::new(rules).map_err(invalid)?),
            Syntax::Lines => Parser::Lines,
        };
        Ok(Self {
            input: BufReader::with_capacity(256 * 1_024, input),
            parser,
            null_marker: None,
            rows: 0,
            is_at_end: false,
        })
    }

    /// Sets the unquoted text that stands for NULL.
    pub(super) fn with_null_marker(self, marker: Option<&str>) -> Self {
        Self { null_marker: marker.map(Arc::from), ..self }
    }

    /// Returns the next rows, or none at the end of the input. The last call checks that every rule was used.
    pub(crate) async fn next_chunk(&mut self) -> Result<Vec<Row>, Failure> {
        let mut rows = Vec::new();
        let mut size = 0;
        while !self.is_at_end && rows.len() < MASKING_VALUES_MAX && size < CHUNK_BYTES {
            let bytes = self.read_row().await?;
            if bytes.is_empty() {
                self.is_at_end = true;
                self.parser.finish().map_err(invalid)?;
            } else {
                size += bytes.len();
                rows.push(self.parse(bytes)?);
            }
        }
        Ok(rows)
    }

    /// Reads up to a line ending that is not within a quoted CSV field.
    async fn read_row(&mut self) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        let mut is_quoted = false;
        loop {
            let start = bytes.len();
            let mut limited = (&mut self.input).take((ROW_BYTES_MAX + 1 - start) as u64);
            let read = limited.read_until(b'\n', &mut bytes).await;
            let read = read.map_err(|error| Failure::new(Exit::Failed, format!("cannot read the input: {error}")))?;
            if bytes.len() > ROW_BYTES_MAX {
                let row = self.rows + 1;
                return Err(invalid(format!("row {row} is larger than 1 MiB: check its quotes and line endings")));
            }
            if matches!(self.parser, Parser::Csv(_)) {
                is_quoted ^= bytes.iter().skip(start).filter(|byte| **byte == b'"').count() % 2 == 1;
            }
            if read == 0 || !is_quoted {
                return Ok(bytes);
            }
        }
    }

    fn parse(&mut self, bytes: Vec<u8>) -> Result<Row, Failure> {
        self.rows += 1;
        let number = self.rows;
        let content = bytes.strip_prefix(BYTE_ORDER_MARK).filter(|_| number == 1).unwrap_or(&bytes);
        let offset = bytes.len() - content.len();
        let content = content.strip_suffix(b"\n").unwrap_or(content);
        let content = content.strip_suffix(b"\r").unwrap_or(content);
        let cells = match &mut self.parser {
            Parser::Csv(parser) => parser.parse(content),
            Parser::JsonLines(parser) => parser.parse(content),
            Parser::Lines => str::from_utf8(content)
                .map(|value| vec![Cell { column: 0, span: 0..value.len(), value: value.to_owned() }])
                .map_err(|_| "the line is not UTF-8: convert the input".to_owned()),
        };
        let mut cells = cells.map_err(|problem| invalid(format!("row {number}: {problem}")))?;
        // A span includes any quotes, so a quoted marker is a value, as in PostgreSQL.
        let is_null = |cell: &Cell| content.get(cell.span.clone()) == self.null_marker.as_deref().map(str::as_bytes);
        cells.retain(|cell| !cell.value.is_empty() && !is_null(cell));
        for cell in &mut cells {
            cell.span = cell.span.start + offset..cell.span.end + offset;
        }
        Ok(Row { number, bytes, cells, null_marker: self.null_marker.clone() })
    }
}

impl Parser<'_> {
    fn finish(&self) -> Result<(), String> {
        match self {
            Self::Csv(parser) => parser.finish(),
            Self::JsonLines(parser) => parser.finish(),
            Self::Lines => Ok(()),
        }
    }
}

impl Row {
    /// Appends the row to `output`, with each cell's span replaced by its current value.
    pub(crate) fn write(&self, syntax: Syntax, output: &mut Vec<u8>) -> Result<(), Failure> {
        let mut copied = 0;
        for Cell { span, value, .. } in &self.cells {
            output.extend_from_slice(self.bytes.get(copied..span.start).unwrap_or_default());
            let looks_null = self.null_marker.as_deref() == Some(value.as_str());
            match syntax {
                Syntax::Csv { delimiter } => {
                    csv::write_field(value, delimiter, looks_null || self.bytes.get(span.start) == Some(&b'"'), output);
                }
                Syntax::JsonLines => {
                    serde_json::to_writer(&mut *output, value).map_err(|error| invalid(error.to_string()))?;
                }
                Syntax::Lines if looks_null || value.contains('\n') => {
                    let row = self.number;
                    return Err(invalid(format!(
                        "row {row}: the result has a line break or equals --null: use --rules with CSV or JSON"
                    )));
                }
                Syntax::Lines => output.extend_from_slice(value.as_bytes()),
            }
            copied = span.end;
        }
        output.extend_from_slice(self.bytes.get(copied..).unwrap_or_default());
        Ok(())
    }
}

fn invalid(message: String) -> Failure {
    Failure::new(Exit::Invalid, message)
}
