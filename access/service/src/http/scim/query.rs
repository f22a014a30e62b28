//! The parameters that select, page and shorten resources (RFC 7644 §3.4.2 and §3.9).

use serde_json::{Map, Value};

use super::error::ScimError;
use super::{field, normalize};
use crate::limits::{PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX, SCIM_ATTRIBUTES_MAX};

/// The parameters of a query string or of a search request.
#[derive(Debug)]
pub(super) struct Parameters {
    pub(super) filter: String,
    /// The position of the first result, starting at 1.
    pub(super) start_index: u64,
    pub(super) count: usize,
    attributes: Vec<String>,
    excluded_attributes: Vec<String>,
}

impl Parameters {
    pub(super) fn from_query(query: &str) -> Result<Self, ScimError> {
        let pairs = form_urlencoded::parse(query.as_bytes());
        let pairs: Map<String, Value> =
            pairs.map(|(name, value)| (name.into_owned(), value.into_owned().into())).collect();
        Self::from_search(&Value::Object(pairs))
    }

    /// Reads a search request. Numbers and lists may also be text, as they are in a query string.
    pub(super) fn from_search(request: &Value) -> Result<Self, ScimError> {
        let filter = field(request, "filter").map_or(Some(""), Value::as_str);
        let filter = filter.ok_or_else(|| ScimError::bad_request("invalidFilter", "`filter` must be a string"))?;
        let count = number(request, "count")?.map(|count| count.min(PAGE_SIZE_MAX as u64) as usize);
        Ok(Self {
            filter: filter.to_owned(),
            start_index: number(request, "startIndex")?.unwrap_or_default().max(1),
            count: count.unwrap_or(PAGE_SIZE_DEFAULT),
            attributes: names(request, "attributes")?,
            excluded_attributes: names(request, "excludedAttributes")?,
        })
    }

    pub(super) fn selects_attributes(&self) -> bool {
        !self.attributes.is_empty()
    }

    /// Returns whether responses include an attribute. Asking for a sub-attribute returns its whole parent.
    pub(super) fn returns(&self, attribute: &str) -> bool {
        let is_named = |name: &str| name.eq_ignore_ascii_case(attribute);
        let is_selected = self.attributes.iter().any(|path| path.split('.').next().is_some_and(is_named));
        let is_excluded = self.excluded_attributes.iter().any(|path| is_named(path));
        matches!(attribute, "id" | "schemas") || ((is_selected || !self.selects_attributes()) && !is_excluded)
    }

    /// Removes the attributes that the client did not ask for.
    pub(super) fn project(&self, mut resource: Value) -> Value {
        if let Some(attributes) = resource.as_object_mut() {
            attributes.retain(|name, _| self.returns(name));
        }
        resource
    }
}

/// Reads an integer. A negative one counts as zero (RFC 7644 §3.4.2.4).
fn number(request: &Value, name: &str) -> Result<Option<u64>, ScimError> {
    let Some(value) = field(request, name) else { return Ok(None) };
    let number = value.as_i64().or_else(|| value.as_str()?.parse().ok());
    let number =
        number.ok_or_else(|| ScimError::bad_request("invalidValue", format!("`{name}` must be an integer")))?;
    Ok(Some(u64::try_from(number).unwrap_or_default()))
}

/// Reads a list of attribute names. It is bounded, because it is searched for every attribute of every result.
fn names(request: &Value, name: &str) -> Result<Vec<String>, ScimError> {
    let lists = match field(request, name) {
        Some(Value::Array(items)) => items.as_slice(),
        Some(text) => std::slice::from_ref(text),
        None => &[],
    };
    let names = lists.iter().filter_map(Value::as_str).flat_map(|list| list.split(','));
    if names.clone().nth(SCIM_ATTRIBUTES_MAX).is_some() {
        let detail = format!("`{name}` can have at most {SCIM_ATTRIBUTES_MAX} names");
        return Err(ScimError::bad_request("invalidValue", detail));
    }
    Ok(names.map(normalize).filter(|name| !name.is_empty()).collect())
}
