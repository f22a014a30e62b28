//! Maps an HTTP method and path to an operation, following AIP-127.

use http::Method;
use kernel::pipeline::operation::Operation;
use percent_encoding::percent_decode_str;
use prost_reflect::MethodDescriptor;
use proto::descriptors;

/// One HTTP binding of an operation.
pub(super) struct Route {
    pub(super) operation: &'static Operation,
    pub(super) rpc: MethodDescriptor,
    pub(super) method: Method,
    segments: Vec<Segment>,
    /// The custom verb after the colon, or empty.
    verb: &'static str,
    /// The request field that the body sets. `None` means that the body is the whole request.
    pub(super) body_field: Option<&'static str>,
}

struct Segment {
    /// Literal text, or `*` for any one segment.
    pattern: &'static str,
    /// The request field that this segment is part of.
    field: Option<&'static str>,
}

impl Route {
    /// Parses the bindings of `operation`. A `keys|aliases` segment yields one route for each collection.
    ///
    /// # Errors
    /// Returns a description of the problem if the template is malformed or the RPC does not exist.
    pub(super) fn parse_all(operation: &'static Operation) -> Result<Vec<Self>, String> {
        let Some(binding) = operation.http else { return Ok(Vec::new()) };
        let variants = if binding.contains('|') { 2 } else { 1 };
        (0..variants)
            .map(|variant| Self::parse(operation, binding, variant))
            .collect::<Option<_>>()
            .ok_or_else(|| format!("invalid HTTP binding `{binding}` for {}", operation.name))
    }

    fn parse(operation: &'static Operation, binding: &'static str, variant: usize) -> Option<Self> {
        let rpc = descriptors::method(operation.name)?;
        let mut words = binding.split(' ');
        let method = words.next()?.parse().ok()?;
        let SplitPath { path, verb } = split_verb(words.next()?.strip_prefix('/')?);
        let body_field = match words.next() {
            Some(word) => Some(word.strip_prefix("body=")?),
            None => None,
        };
        let mut segments = Vec::new();
        let mut field = None;
        for mut text in path.split('/') {
            if let Some(variable) = text.strip_prefix('{') {
                let (name, pattern) = variable.split_once('=').or_else(|| Some((variable.strip_suffix('}')?, "*}")))?;
                field = Some(name);
                text = pattern;
            }
            let pattern = text.trim_end_matches('}');
            segments.push(Segment { pattern: pattern.split('|').nth(variant).unwrap_or(pattern), field });
            if text.ends_with('}') {
                field = None;
            }
        }
        Some(Self { operation, rpc, method, segments, verb, body_field })
    }

    /// Returns whether requests to this route have a body.
    pub(super) fn has_body(&self) -> bool {
        self.method != Method::GET && self.method != Method::DELETE
    }

    /// Returns whether this route has the same custom verb as `path`.
    pub(super) fn has_verb_of(&self, path: &str) -> bool {
        !self.verb.is_empty() && self.verb == split_verb(path).verb
    }

    /// If the path matches, returns the request fields that it sets, with their percent-decoded values.
    pub(super) fn match_path(&self, SplitPath { path, verb }: SplitPath<'_>) -> Option<Vec<(&'static str, String)>> {
        let path = path.strip_prefix('/')?;
        if verb != self.verb || path.split('/').count() != self.segments.len() {
            return None;
        }
        let mut fields: Vec<(&'static str, String)> = Vec::new();
        for (segment, text) in self.segments.iter().zip(path.split('/')) {
            if text.is_empty() || (segment.pattern != "*" && segment.pattern != text) {
                return None;
            }
            let Some(field) = segment.field else { continue };
            // An encoded slash would let the decoded name differ from the path that a proxy checked.
            let text = Some(percent_decode_str(text).decode_utf8_lossy()).filter(|text| !text.contains('/'))?;
            match fields.last_mut() {
                Some((last, value)) if *last == field => value.extend(["/", &*text]),
                _ => fields.push((field, text.into_owned())),
            }
        }
        Some(fields)
    }

    /// Returns the request fields that the path sets.
    pub(super) fn path_fields(&self) -> Vec<&'static str> {
        let mut fields: Vec<_> = self.segments.iter().filter_map(|segment| segment.field).collect();
        fields.dedup();
        fields
    }

    /// Returns the path in OpenAPI syntax, and its parameters. Each parameter is named after the collection that
    /// precedes it in the path.
    pub(super) fn openapi_path(&self) -> (String, Vec<String>) {
        let mut path = String::new();
        let mut parameters = Vec::new();
        let mut collection = "";
        for segment in &self.segments {
            if segment.pattern == "*" {
                let name = singular(collection);
                path += &format!("/{{{name}}}");
                parameters.push(name);
            } else {
                collection = segment.pattern;
                path += &format!("/{collection}");
            }
        }
        if !self.verb.is_empty() {
            path += &format!(":{}", self.verb);
        }
        (path, parameters)
    }
}

/// A path without its custom verb, and that verb, which is empty if there is none.
#[derive(Clone, Copy)]
pub(super) struct SplitPath<'a> {
    path: &'a str,
    verb: &'a str,
}

/// Splits a path at the colon before its custom verb.
pub(super) fn split_verb(path: &str) -> SplitPath<'_> {
    let (path, verb) = path.rsplit_once(':').unwrap_or((path, ""));
    SplitPath { path, verb }
}

fn singular(collection: &str) -> String {
    match collection.strip_suffix("ies") {
        Some(stem) => format!("{stem}y"),
        None if collection == "aliases" => "alias".to_owned(),
        None => collection.trim_end_matches('s').to_owned(),
    }
}
