//! List filters (`docs/spec/filter.md`). They work on any protobuf message and use the field names of the `.proto`
//! files. A filter is validated once, before any item is examined.

mod syntax;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::time::{Duration, Instant};

use prost_reflect::{DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};
use state::Page;
use syntax::{Comparison, Expression, Operator};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use types::{Reason, Refusal};

use crate::limits::{FILTER_SCAN_MAX, LIST_PAGE_BYTES};

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// Maximum time that one call spends scanning items.
const SCAN_TIME_MAX: Duration = Duration::from_millis(50);
/// Number of items scanned between checks of the clock.
const SCAN_BATCH_SIZE: usize = 100;

/// A validated filter for one message type.
#[derive(Clone, Debug)]
pub struct Filter {
    message: MessageDescriptor,
    expression: Expression<Predicate>,
}

/// A comparison whose field exists and whose value has the field's type.
#[derive(Clone, Debug)]
struct Predicate {
    /// The path from the message to the compared field.
    path: Vec<FieldDescriptor>,
    /// The entry's key, if the field is a map.
    key: Option<String>,
    operator: Operator,
    operand: Operand,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Operand {
    /// `:*`, which matches any value that is present.
    Present,
    Bool(bool),
    /// An integer or an enum number.
    Number(i128),
    /// A timestamp or a duration, in nanoseconds.
    Nanos(i128),
    Text(String),
}

/// Returns one page of the items that match `filter`, or of all items if it is empty. `message` is the full name of the
/// item type. `fetch` returns up to the requested number of items after a cursor.
///
/// # Errors
/// Returns `InvalidArgument` if the filter has a syntax error or does not apply to the message type.
pub fn list_page<M: prost::Message, K>(
    filter: &str,
    message: &'static str,
    size: usize,
    after: Option<K>,
    fetch: impl Fn(Option<&K>, usize) -> Page<M, K>,
) -> Result<Page<M, K>, Refusal> {
    if filter.trim().is_empty() {
        let after = after.as_ref();
        return Ok(fetch_within_bytes(&fetch, after, size, LIST_PAGE_BYTES).unwrap_or_else(|| fetch(after, 1)));
    }
    let filter = Filter::new(filter, message)?;
    let mut page = Page { items: Vec::new(), next: after };
    let mut scanned = 0;
    let mut remaining_bytes = LIST_PAGE_BYTES;
    let started = Instant::now();
    // Limit the work per call so that it cannot starve other tasks, especially Raft. A page may end early, with a
    // cursor.
    while page.items.len() < size && scanned < FILTER_SCAN_MAX {
        let after = page.next.as_ref();
        // Fetch no more items than the page can hold, because the next page starts where this batch ends.
        let batch_size = (size - page.items.len()).min(SCAN_BATCH_SIZE);
        let fetch_single = || page.items.is_empty().then(|| fetch(after, 1));
        let Some(batch) = fetch_within_bytes(&fetch, after, batch_size, remaining_bytes).or_else(fetch_single) else {
            break;
        };
        scanned += batch.items.len();
        for item in batch.items.into_iter().filter(|item| filter.matches(item)) {
            remaining_bytes = remaining_bytes.saturating_sub(item.encoded_len());
            page.items.push(item);
        }
        page.next = batch.next;
        // Check the time only after a batch. A first page without one would look like a complete, empty list.
        if page.next.is_none() || started.elapsed() >= SCAN_TIME_MAX {
            break;
        }
    }
    Ok(page)
}

/// Fetches up to `size` items whose total encoded size is at most `max_bytes`, so that the response fits in one
/// message. Returns `None` if the first item alone is larger.
fn fetch_within_bytes<M: prost::Message, K>(
    fetch: impl Fn(Option<&K>, usize) -> Page<M, K>,
    after: Option<&K>,
    size: usize,
    max_bytes: usize,
) -> Option<Page<M, K>> {
    let page = fetch(after, size);
    let mut bytes = 0;
    let fits = |item: &&M| {
        bytes += item.encoded_len();
        bytes <= max_bytes
    };
    match page.items.iter().take_while(fits).count() {
        all if all == page.items.len() => Some(page),
        0 => None,
        fewer => Some(fetch(after, fewer)),
    }
}

impl Filter {
    /// Parses a filter for the message type with the full name `message`.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the filter has a syntax error or does not apply to the message type.
    pub fn new(text: &str, message: &str) -> Result<Self, Refusal> {
        let message = proto::descriptors::pool().and_then(|pool| pool.get_message_by_name(message));
        let message = message.ok_or_else(|| Refusal::new(Reason::Internal, "this list cannot be filtered"))?;
        let expression = syntax::parse(text)?.try_map(&|comparison| Predicate::new(&message, &comparison))?;
        Ok(Self { message, expression })
    }

    /// Returns true if `item` matches the filter.
    pub fn matches(&self, item: &impl prost::Message) -> bool {
        let mut fields = DynamicMessage::new(self.message.clone());
        fields.transcode_from(item).is_ok() && self.expression.evaluate(&|predicate| predicate.matches(&fields))
    }
}

impl Predicate {
    fn new(message: &MessageDescriptor, comparison: &Comparison) -> Result<Self, Refusal> {
        let Comparison { field: name, operator, value } = comparison;
        let mut path = Vec::new();
        let mut current = message.clone();
        let mut key = None;
        let mut rest = name.as_str();
        loop {
            let (first, remainder) =
                rest.split_once('.').map_or((rest, None), |(first, remainder)| (first, Some(remainder)));
            let field = current.get_field_by_name(first).ok_or_else(|| unknown_field_error(&current, name))?;
            let kind = field.kind();
            path.push(field.clone());
            match (remainder, kind) {
                (None, _) => break,
                (Some(remainder), _) if field.is_map() => {
                    key = Some(remainder.to_owned());
                    break;
                }
                (Some(remainder), Kind::Message(inner)) if !field.is_list() && !is_well_known(&inner) => {
                    current = inner;
                    rest = remainder;
                }
                _ => return Err(unknown_field_error(&current, name)),
            }
        }
        let last = path.last().ok_or_else(|| unknown_field_error(message, name))?;
        let operand = parse_operand(last, key.is_some(), *operator, value).ok_or_else(|| {
            let text =
                format!("invalid comparison `{name}{}{value}` in the filter: {}", operator.as_str(), usage_hint(last));
            Refusal::invalid(text)
        })?;
        Ok(Self { key, operator: *operator, operand, path })
    }

    fn matches(&self, message: &DynamicMessage) -> bool {
        let Some((last, outer)) = self.path.split_last() else { return false };
        let mut current = Cow::Borrowed(message);
        for field in outer {
            if !current.has_field(field) {
                return false;
            }
            // Intermediate messages are small. A map may be large, but it is always last in the path and is not copied.
            let Value::Message(inner) = current.get_field(field).into_owned() else { return false };
            current = Cow::Owned(inner);
        }
        if last.supports_presence() && !current.has_field(last) {
            return false;
        }
        match (&*current.get_field(last), &self.key) {
            (Value::Map(entries), Some(key)) => {
                entries.get(&MapKey::String(key.clone())).is_some_and(|value| self.matches_value(value))
            }
            (Value::Map(entries), None) => match &self.operand {
                Operand::Text(key) => entries.contains_key(&MapKey::String(key.clone())),
                _ => !entries.is_empty(),
            },
            (Value::List(items), _) if self.operand == Operand::Present => !items.is_empty(),
            (Value::List(items), _) => items.iter().any(|item| self.matches_value(item)),
            (value, _) => self.matches_value(value),
        }
    }

    fn matches_value(&self, value: &Value) -> bool {
        let ordering = match (&self.operand, value) {
            (Operand::Present, Value::String(text)) => return !text.is_empty(),
            (Operand::Present, _) => return true,
            (Operand::Text(operand), Value::String(text)) => {
                let equal =
                    if self.operator == Operator::Has { text.contains(operand) } else { matches_glob(text, operand) };
                return equal != (self.operator == Operator::NotEqual);
            }
            (Operand::Bool(operand), Value::Bool(actual)) => actual.cmp(operand),
            (Operand::Nanos(operand), Value::Message(message)) => to_nanos(message).cmp(operand),
            (Operand::Number(operand), value) => match to_integer(value) {
                Some(number) => number.cmp(operand),
                None => return false,
            },
            _ => return false,
        };
        match self.operator {
            Operator::Equal | Operator::Has => ordering == Ordering::Equal,
            Operator::NotEqual => ordering != Ordering::Equal,
            Operator::Less => ordering == Ordering::Less,
            Operator::LessOrEqual => ordering != Ordering::Greater,
            Operator::Greater => ordering == Ordering::Greater,
            Operator::GreaterOrEqual => ordering != Ordering::Less,
        }
    }
}

/// Parses `value` for a comparison with `field`. Returns `None` if the value or the operator is invalid for the field's
/// type.
fn parse_operand(field: &FieldDescriptor, is_map_entry: bool, operator: Operator, value: &str) -> Option<Operand> {
    let is_has_operator = operator == Operator::Has;
    if is_has_operator && value == "*" {
        return Some(Operand::Present);
    }
    if field.is_map() && !is_map_entry {
        return is_has_operator.then(|| Operand::Text(value.to_owned()));
    }
    // All maps in the API have string values.
    let kind = if is_map_entry { Kind::String } else { field.kind() };
    let is_equality = matches!(operator, Operator::Equal | Operator::NotEqual) || is_has_operator;
    match kind {
        Kind::String if is_equality => Some(Operand::Text(value.to_owned())),
        Kind::Bool if is_equality => value.parse().ok().map(Operand::Bool),
        Kind::Enum(values) if is_equality => enum_number(&values, value).map(Operand::Number),
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 if !is_has_operator || field.is_list() => {
            value.parse().ok().map(Operand::Number)
        }
        Kind::Message(message) if !is_has_operator => match message.full_name() {
            "google.protobuf.Timestamp" => {
                let time = OffsetDateTime::parse(value, &Rfc3339).ok()?;
                Some(Operand::Nanos(time.unix_timestamp_nanos()))
            }
            "google.protobuf.Duration" => {
                let duration: types::Millis = value.parse().ok()?;
                duration.to_std().as_nanos().try_into().ok().map(Operand::Nanos)
            }
            _ => None,
        },
        _ => None,
    }
}

fn is_well_known(message: &MessageDescriptor) -> bool {
    message.parent_file().package_name() == "google.protobuf"
}

/// Looks up an enum value by name, with or without the enum's prefix.
fn enum_number(values: &EnumDescriptor, text: &str) -> Option<i128> {
    let name = text.to_ascii_uppercase().replace('-', "_");
    let found = values.values().find(|value| {
        let rest = value.name().strip_suffix(&name);
        rest.is_some_and(|rest| rest.is_empty() || is_enum_prefix(values.name(), rest))
    });
    found.map(|value| i128::from(value.number()))
}

/// Returns true if `prefix` is the value prefix of the enum, such as `KEY_TYPE_` for `KeyType`.
fn is_enum_prefix(enum_name: &str, prefix: &str) -> bool {
    prefix.ends_with('_') && prefix.replace('_', "").eq_ignore_ascii_case(enum_name)
}

fn to_integer(value: &Value) -> Option<i128> {
    match value {
        Value::I32(number) | Value::EnumNumber(number) => Some(i128::from(*number)),
        Value::I64(number) => Some(i128::from(*number)),
        Value::U32(number) => Some(i128::from(*number)),
        Value::U64(number) => Some(i128::from(*number)),
        _ => None,
    }
}

/// Converts a `Timestamp` or a `Duration` to nanoseconds. Both have the same two fields.
fn to_nanos(message: &DynamicMessage) -> i128 {
    let number =
        |field: u32| message.get_field_by_number(field).and_then(|value| to_integer(&value)).unwrap_or_default();
    number(1) * NANOS_PER_SECOND + number(2)
}

/// Returns true if `text` matches `pattern`, in which `*` matches any sequence of characters.
fn matches_glob(text: &str, pattern: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return text == pattern };
    let Some(mut remaining) = text.strip_prefix(first) else { return false };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let last = parts.pop().unwrap_or_default();
    for part in parts {
        match remaining.split_once(part) {
            Some((_, after)) => remaining = after,
            None => return false,
        }
    }
    remaining.ends_with(last)
}

fn unknown_field_error(message: &MessageDescriptor, name: &str) -> Refusal {
    let fields: Vec<_> = message.fields().map(|field| field.name().to_owned()).collect();
    let text =
        format!("unknown field `{name}` in the filter: the fields of {} are {}", message.name(), fields.join(", "));
    Refusal::invalid(text)
}

/// Returns a hint that describes the valid comparisons for a field.
fn usage_hint(field: &FieldDescriptor) -> String {
    match field.kind() {
        _ if field.is_map() => "use `:KEY` to test for a map entry, or `.KEY = VALUE` to compare it".to_owned(),
        Kind::String => "a string field takes = != :".to_owned(),
        Kind::Bool => "expected true or false".to_owned(),
        Kind::Enum(values) => {
            let names: Vec<_> = values.values().map(|value| value.name().to_owned()).collect();
            format!("expected one of {}", names.join(", "))
        }
        Kind::Message(message) if message.name() == "Timestamp" => {
            "expected a timestamp such as 2027-01-31T00:00:00Z".to_owned()
        }
        Kind::Message(message) if message.name() == "Duration" => "expected a duration such as 3600s or 90d".to_owned(),
        Kind::Message(_) => {
            "this field has fields of its own: compare one of them, or test for presence with :*".to_owned()
        }
        _ => "expected a whole number".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use prost_types::{Duration, Timestamp};
    use proto::kms::v1 as kms;

    use super::*;

    const KEY: &str = "chancery.kms.v1.Key";

    fn key() -> kms::Key {
        kms::Key {
            name: "namespaces/default/keys/pay-eu".into(),
            algorithm: kms::Algorithm::EcdsaP256Sha256.into(),
            enabled: true,
            primary_version: 7,
            create_time: Some(Timestamp { seconds: 1_795_305_600, nanos: 5 }),
            rotation_period: Some(Duration { seconds: 3_600, nanos: 0 }),
            labels: [("env".to_owned(), "prod".to_owned()), ("my-team".to_owned(), String::new())].into(),
            usage: Some(kms::Usage { uses: 12, bytes: 0, start_time: None }),
            receipts: vec![kms::DestructionReceipt { versions: vec![3, 4], ..Default::default() }],
            ..Default::default()
        }
    }

    #[test]
    fn filters_match_expected_items() {
        for (filter, expected) in [
            ("enabled = true", true),
            ("enabled != true", false),
            ("deletion_protection = false", true),
            ("name = 'namespaces/default/keys/pay-eu'", true),
            ("name = */keys/pay-*", true),
            ("name = *pay", false),
            ("name:pay", true),
            ("algorithm = ecdsa-p256-sha-256", true),
            ("algorithm = ALGORITHM_ECDSA_P256_SHA_256", true),
            ("algorithm != ED25519", true),
            ("primary_version >= 7 AND primary_version < 8", true),
            ("labels.env = prod", true),
            ("labels.env = test", false),
            ("labels:env AND labels.my-team:*", false),
            ("labels:my-team", true),
            ("labels.none != x", false),
            ("NOT labels:none", true),
            ("create_time > 2026-11-22T00:00:00Z", true),
            ("create_time > 2026-11-22T00:00:01+00:00", false),
            ("rotation_period <= 3600s", true),
            ("rotation_period = 1h", true),
            ("usage.uses > 11", true),
            ("usage.start_time:*", false),
            ("destroy_time:*", false),
            ("destroy_time < 2099-01-01T00:00:00Z", false),
            ("receipts:*", true),
        ] {
            let parsed = Filter::new(filter, KEY).unwrap_or_else(|error| panic!("{filter}: {error}"));
            assert_eq!(parsed.matches(&key()), expected, "{filter}");
        }
    }

    #[test]
    fn invalid_filter_error_includes_hint() {
        for (filter, part) in [
            ("color = red", "the fields of Key are name, algorithm,"),
            ("usage.color = 1", "the fields of Usage are"),
            ("name.first = x", "the fields of Key are"),
            ("create_time.seconds = 1", "the fields of Key are"),
            ("enabled = yes", "true or false"),
            ("enabled > true", "true or false"),
            ("algorithm = rot13", "one of ALGORITHM_UNSPECIFIED, ALGORITHM_AES_256_GCM"),
            ("algorithm = 256_GCM", "one of ALGORITHM_UNSPECIFIED"),
            ("name > a", "takes = != :"),
            ("create_time > yesterday", "2027-01-31T00:00:00Z"),
            ("rotation_period = 3M", "90d"),
            ("primary_version = many", "whole number"),
            ("labels = env", ".KEY = VALUE"),
            ("usage = 1", "fields of its own"),
        ] {
            let error = Filter::new(filter, KEY).expect_err(filter);
            assert!(error.reason == Reason::InvalidArgument && error.message.contains(part), "{filter}: {error}");
        }
    }

    /// Returns all items of a list and the number of pages fetched.
    fn all_pages(
        filter: &str,
        size: usize,
        fetch: impl Fn(Option<&u32>, usize) -> Page<kms::Key, u32>,
    ) -> (Vec<u32>, u32) {
        let mut found = Vec::new();
        let mut after = None;
        let mut pages = 0;
        loop {
            let page = list_page(filter, KEY, size, after, &fetch).expect("fits");
            found.extend(page.items.iter().map(|key| key.primary_version));
            pages += 1;
            after = page.next;
            if after.is_none() {
                return (found, pages);
            }
        }
    }

    /// Returns a fetch function for `count` numbered keys, each with a name of `bytes` bytes.
    fn numbered_keys(count: u32, bytes: usize) -> impl Fn(Option<&u32>, usize) -> Page<kms::Key, u32> {
        move |after, size| {
            let from = after.map_or(0, |after| after + 1);
            let until = count.min(from + u32::try_from(size).expect("fits"));
            let item = |number| kms::Key { primary_version: number, name: "a".repeat(bytes), ..Default::default() };
            Page { items: (from..until).map(item).collect(), next: (until < count).then(|| until - 1) }
        }
    }

    #[test]
    fn filtered_pages_contain_each_match_once() {
        let (found, pages) =
            all_pages("primary_version < 3 OR primary_version >= 24998", 100, numbered_keys(25_000, 0));
        assert_eq!(found, [0, 1, 2, 24_998, 24_999]);
        assert!(pages >= 3, "one page scans at most 10,000 items");
        assert_eq!(list_page("", KEY, 2, None, numbered_keys(9, 0)).expect("no filter").items.len(), 2);
    }

    #[test]
    fn pages_stay_within_byte_limit() {
        let third = LIST_PAGE_BYTES / 3;
        for filter in ["", "primary_version >= 0"] {
            assert_eq!(all_pages(filter, 100, numbered_keys(10, third - 100)), ((0..10).collect(), 4), "`{filter}`");
            assert_eq!(
                all_pages(filter, 100, numbered_keys(3, LIST_PAGE_BYTES)),
                ((0..3).collect(), 3),
                "each page has at least one item"
            );
        }
    }
}
