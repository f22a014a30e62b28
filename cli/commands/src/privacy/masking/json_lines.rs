//! Locates the values that the rules name in lines of JSON.
//!
//! A path joins object keys with dots, and applies to every element of any array on the way. Errors give byte positions
//! instead of quoting the input, because keys can be personal data too.

use std::collections::{BTreeMap, BTreeSet};

use cli_common::output::printable;
use serde::de::IgnoredAny;

use super::reader::Cell;
use super::rules::Rules;

/// Maximum nesting of objects and arrays along a path.
const DEPTH_MAX: usize = 64;

/// Parses the lines of one input.
pub(super) struct JsonParser {
    paths: BTreeMap<String, Meaning>,
    refuse_unlisted: bool,
    /// The converted paths that no line has had yet. `None` before the first line that is not blank.
    unmatched: Option<BTreeSet<String>>,
}

/// What the rules say about a path.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Meaning {
    /// Its values belong to the column at this position in [`Rules::columns`].
    Column(usize),
    Pass,
    /// It leads to other paths.
    Parent,
}

/// A walk through one line of valid JSON.
struct Walk<'a> {
    parser: &'a mut JsonParser,
    line: &'a str,
    at: usize,
    cells: Vec<Cell>,
}

impl JsonParser {
    /// Fails if one path of the rules equals or contains another.
    pub(super) fn new(rules: &Rules) -> Result<Self, String> {
        let columns = rules.columns.keys().enumerate().map(|(column, path)| (path, Meaning::Column(column)));
        let mut paths = BTreeMap::new();
        for (declared, meaning) in columns.chain(rules.pass.iter().map(|path| (path, Meaning::Pass))) {
            let path = declared.replace("[]", "");
            let mut overlaps = paths.insert(path.clone(), meaning).is_some();
            for parent in path.match_indices('.').filter_map(|(dot, _)| path.get(..dot)) {
                overlaps |= *paths.entry(parent.to_owned()).or_insert(Meaning::Parent) != Meaning::Parent;
            }
            if overlaps {
                return Err(format!("the path `{}` overlaps another in the rules: remove one", printable(declared)));
            }
        }
        Ok(Self { paths, refuse_unlisted: rules.refuse_unlisted, unmatched: None })
    }

    /// Returns the cells of a line.
    pub(super) fn parse(&mut self, line: &[u8]) -> Result<Vec<Cell>, String> {
        let line = str::from_utf8(line).map_err(|_| "the line is not UTF-8: convert the input".to_owned())?;
        if line.trim_ascii().is_empty() {
            return Ok(Vec::new());
        }
        serde_json::from_str::<IgnoredAny>(line).map_err(|error| invalid_json(error.column()))?;
        if self.unmatched.is_none() {
            let columns = self.paths.iter().filter(|(_, meaning)| matches!(meaning, Meaning::Column(_)));
            self.unmatched = Some(columns.map(|(path, _)| path.clone()).collect());
        }
        let mut walk = Walk { parser: self, line, at: 0, cells: Vec::new() };
        if !walk.eat(b'{') {
            return Err("the line is not a JSON object: put one object on each line".to_owned());
        }
        walk.members("", 0)?;
        Ok(walk.cells)
    }

    /// Checks that every converted path occurred, unless the input was empty.
    pub(super) fn finish(&self) -> Result<(), String> {
        match self.unmatched.iter().flatten().next() {
            Some(path) => Err(format!("no row has the path `{}`: check its spelling", printable(path))),
            None => Ok(()),
        }
    }
}

impl<'a> Walk<'a> {
    /// Visits the members of an object whose opening brace was read. `prefix` is empty or ends with a dot.
    fn members(&mut self, prefix: &str, depth: usize) -> Result<(), String> {
        let mut seen = BTreeSet::new();
        while !self.eat(b'}') {
            self.eat(b',');
            let key = self.token()?;
            let position = self.at - key.len() + 1;
            let key: String = serde_json::from_str(key).map_err(|_| invalid_json(position))?;
            let path = format!("{prefix}{key}");
            self.eat(b':');
            match self.parser.paths.get(&path).copied() {
                None if self.parser.refuse_unlisted => {
                    return Err(format!(
                        "the key at byte {position} is not in the rules: add it to `columns` or `pass`"
                    ));
                }
                None | Some(Meaning::Pass) => {
                    self.token()?;
                }
                Some(_) if !seen.insert(path.clone()) => {
                    return Err(format!("`{}` occurs twice in one object", printable(&path)));
                }
                Some(meaning) => {
                    if let Some(unmatched) = &mut self.parser.unmatched {
                        unmatched.remove(&path);
                    }
                    self.value(&path, meaning, depth + 1)?;
                }
            }
        }
        Ok(())
    }

    /// Visits a value at a path that is converted or that leads to other paths.
    fn value(&mut self, path: &str, meaning: Meaning, depth: usize) -> Result<(), String> {
        let problem = |text: &str| format!("`{}` {text}", printable(path));
        if depth > DEPTH_MAX {
            return Err(problem("is nested too deeply"));
        }
        if self.eat(b'[') {
            while !self.eat(b']') {
                self.eat(b',');
                self.value(path, meaning, depth + 1)?;
            }
            return Ok(());
        }
        if meaning == Meaning::Parent && self.eat(b'{') {
            return self.members(&format!("{path}."), depth);
        }
        let token = self.token()?;
        let span = self.at - token.len()..self.at;
        let (column, value) = match (meaning, token.bytes().next()) {
            (_, Some(b'n')) => return Ok(()),
            (Meaning::Column(column), Some(b'"')) => {
                (column, serde_json::from_str(token).map_err(|_| invalid_json(span.start + 1))?)
            }
            (Meaning::Column(column), Some(b'-' | b'0'..=b'9')) => (column, token.to_owned()),
            (Meaning::Column(_), _) => return Err(problem("is an object or a Boolean: mask only strings and numbers")),
            // It could be the expected object in another encoding, such as a string of JSON.
            _ => return Err(problem("is not an object, but the rules name paths inside it")),
        };
        self.cells.push(Cell { column, span, value });
        Ok(())
    }

    /// Skips white space, and then `byte` if it comes next.
    fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.rest().as_bytes().first() == Some(&byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Reads one whole JSON value, and returns its text.
    fn token(&mut self) -> Result<&'a str, String> {
        let rest = self.rest();
        let mut values = serde_json::Deserializer::from_str(rest).into_iter::<IgnoredAny>();
        let token = values.next().and_then(Result::ok).and_then(|_| rest.get(..values.byte_offset()));
        let token = token.ok_or_else(|| invalid_json(self.at + 1))?;
        self.at += token.len();
        Ok(token)
    }

    /// Skips white space, and returns the remaining text.
    fn rest(&mut self) -> &'a str {
        let line = self.line;
        let rest = line.get(self.at..).unwrap_or_default().trim_ascii_start();
        self.at = line.len() - rest.len();
        rest
    }
}

fn invalid_json(position: usize) -> String {
    format!("the line is not valid JSON at byte {position}")
}
