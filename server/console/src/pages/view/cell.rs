//! One value in a table or a list of facts, and the formatting of values.

use prost_types::{Duration, Timestamp};
use proto::kms::v1::Budget;
use types::{Millis, Time};

/// A value with an optional link and a second line.
pub(crate) struct Cell {
    pub(crate) kind: Kind,
    pub(crate) text: String,
    /// A path within the console, or empty.
    pub(crate) href: String,
    pub(crate) note: String,
}

/// How a value is shown.
pub(crate) enum Kind {
    /// A dash, for a value that is not set.
    Absent,
    Text,
    /// A sentence in which text between backticks is code.
    Prose,
    /// An identifier, in a monospace font.
    Name,
    Number,
    Badge(Tone),
    /// A time in RFC 3339, which the script shows relative to now.
    Time,
    Tags(Vec<String>),
}

/// The meaning of a badge or a notice. Each has its own icon as well as its own color.
#[derive(Clone, Copy)]
pub(crate) enum Tone {
    Good,
    Info,
    Neutral,
    Warning,
    Bad,
}

impl Cell {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self::new(Kind::Text, text.into())
    }

    /// Shows a message from the API as a sentence.
    pub(crate) fn prose(message: &str) -> Self {
        Self::new(Kind::Prose, format!("{}.", capitalize(message)))
    }

    pub(crate) fn name(name: impl Into<String>) -> Self {
        Self::new(Kind::Name, name.into())
    }

    pub(crate) fn number(number: u64) -> Self {
        Self::new(Kind::Number, grouped(number))
    }

    pub(crate) fn badge(tone: Tone, text: &str) -> Self {
        Self::new(Kind::Badge(tone), capitalize(text))
    }

    pub(crate) fn time(timestamp: Option<Timestamp>) -> Self {
        Self::new(Kind::Time, timestamp.map(|timestamp| time(timestamp).to_rfc3339()).unwrap_or_default())
    }

    pub(crate) fn tags(tags: &[String]) -> Self {
        let kind = if tags.is_empty() { Kind::Absent } else { Kind::Tags(tags.to_vec()) };
        Self { kind, ..Self::text("") }
    }

    /// Shows each entry of a map as a `name=value` tag.
    pub(crate) fn labels<'a>(labels: impl IntoIterator<Item = (&'a String, &'a String)>) -> Self {
        Self::tags(&labels.into_iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>())
    }

    /// Links the value to a page, unless `href` is empty or the value is absent.
    pub(crate) fn link(self, href: String) -> Self {
        if matches!(self.kind, Kind::Absent) { self } else { Self { href, ..self } }
    }

    pub(crate) fn note(self, note: impl Into<String>) -> Self {
        Self { note: note.into(), ..self }
    }

    /// Splits the text after each slash, where a long name may wrap.
    pub(crate) fn segments(&self) -> Vec<&str> {
        self.text.split_inclusive('/').collect()
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(self.kind, Kind::Number)
    }

    fn new(kind: Kind, text: String) -> Self {
        Self { kind: if text.is_empty() { Kind::Absent } else { kind }, text, href: String::new(), note: String::new() }
    }
}

impl Tone {
    /// Returns the CSS class.
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Info => "info",
            Self::Neutral => "neutral",
            Self::Warning => "warning",
            Self::Bad => "bad",
        }
    }

    /// Returns the SVG path of a 24 by 24 icon.
    pub(crate) fn icon(self) -> &'static str {
        match self {
            Self::Good => "M4 13l5 5L20 7",
            Self::Info => "M22 12a10 10 0 1 1-20 0 10 10 0 0 1 20 0zM12 12v5M12 7.5v.1",
            Self::Neutral => "M6 12h12",
            Self::Warning => "M12 3 2 21h20zM12 10v4M12 17.5v.1",
            Self::Bad => "M8 2h8l6 6v8l-6 6H8l-6-6V8zM12 7v6M12 17v.1",
        }
    }
}

/// Converts a timestamp, rounding down to seconds.
pub(crate) fn time(timestamp: Timestamp) -> Time {
    Time::EPOCH.after(Millis::from_secs(u64::try_from(timestamp.seconds).unwrap_or(0)))
}

/// Formats a duration, such as `90d` or `1.4s`. The result is empty if the duration is not set.
pub(crate) fn duration(duration: Option<Duration>) -> String {
    let duration = duration.and_then(|duration| std::time::Duration::try_from(duration).ok());
    duration.map(|d| Millis::from_std(d).to_string()).unwrap_or_default()
}

/// Formats a plaintext budget, such as `1,000 items per 1h`. The result is empty if there is none.
pub(crate) fn budget(budget: Option<Budget>) -> String {
    budget.map(|budget| format!("{} items per {}", grouped(budget.items), duration(budget.period))).unwrap_or_default()
}

/// Formats a number with thousands separators.
pub(crate) fn grouped(number: u64) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1_000), number % 1_000) }
}

/// Returns the last segment of a resource name.
pub(crate) fn short_name(name: &str) -> &str {
    name.rsplit('/').next().unwrap_or(name)
}

/// Converts the name of a protobuf enum value to the CLI's spelling, such as `aes-256-gcm`.
pub(crate) fn enum_name(name: &str, prefix: &str) -> String {
    name.strip_prefix(prefix).unwrap_or(name).to_lowercase().replace('_', "-")
}

pub(crate) fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_uppercase().chain(chars).collect()).unwrap_or_default()
}
