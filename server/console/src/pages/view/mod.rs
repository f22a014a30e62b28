//! The building blocks of pages. They hold plain text, which the templates escape.

mod cell;
mod chart;
pub(crate) mod diagram;
mod form;
mod timeline;

pub(crate) use cell::{Cell, Kind, Tone, budget, capitalize, duration, enum_name, grouped, short_name, time};
pub(crate) use chart::Chart;
pub(crate) use form::{Control, Field, Form};
pub(crate) use timeline::Timeline;

use self::diagram::Diagram;

/// A region of a page.
pub(crate) struct Section {
    /// Identifies the section within its page.
    pub(crate) id: String,
    /// The heading. Empty if the section has none.
    pub(crate) title: String,
    pub(crate) description: String,
    /// The CSS class.
    pub(crate) class: &'static str,
    /// Whether live updates replace the section. A live section must not contain a form.
    pub(crate) is_live: bool,
    pub(crate) links: Vec<Link>,
    pub(crate) parts: Vec<Part>,
}

impl Section {
    /// Creates a card with a heading, which must be unique within the page.
    pub(crate) fn new(title: &str, parts: Vec<Part>) -> Self {
        let id = title.to_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        let title = title.to_owned();
        let description = String::new();
        Self { id, title, description, class: "card", is_live: false, links: Vec::new(), parts }
    }

    /// Creates a section without a heading or a border.
    pub(crate) fn plain(parts: Vec<Part>) -> Self {
        Self { class: "plain", ..Self::new("", parts) }
    }

    /// Creates a narrow card without a heading, for a form.
    pub(crate) fn dialog(parts: Vec<Part>) -> Self {
        Self { class: "card narrow", ..Self::new("", parts) }
    }

    pub(crate) fn description(self, description: &str) -> Self {
        Self { description: description.to_owned(), ..self }
    }

    /// Lets the card share a row with another on a wide screen.
    pub(crate) fn half(self) -> Self {
        Self { class: "card half", ..self }
    }

    pub(crate) fn live(self) -> Self {
        self.live_if(true)
    }

    pub(crate) fn live_if(self, is_live: bool) -> Self {
        Self { is_live, ..self }
    }

    /// Adds buttons next to the heading.
    pub(crate) fn links(mut self, links: impl IntoIterator<Item = Link>) -> Self {
        self.links.extend(links);
        self
    }
}

/// One element of a section.
pub(crate) enum Part {
    Table(Table),
    /// Labeled values.
    Facts(Vec<(String, Cell)>),
    Metrics(Vec<Metric>),
    Empty(Empty),
    Notice(Notice),
    /// A paragraph.
    Text(String),
    /// Preformatted text.
    Code(String),
    /// A command line or a PEM text, with a copy button.
    Command(String),
    Form(Form),
    Pager(Pager),
    Chart(Chart),
    Timeline(Timeline),
    Diagram(Diagram),
}

impl Part {
    /// Creates a table. `label` is its accessible name.
    pub(crate) fn table<const N: usize>(
        label: &str,
        headers: [&'static str; N],
        rows: impl IntoIterator<Item = [Cell; N]>,
    ) -> Self {
        Self::table_of(label, headers.map(str::to_owned).into(), rows.into_iter().map(Vec::from).collect())
    }

    /// Creates a table whose columns are known only at run time.
    pub(crate) fn table_of(label: &str, headers: Vec<String>, rows: Vec<Vec<Cell>>) -> Self {
        let is_numeric = |index: usize| rows.first().and_then(|row| row.get(index)).is_some_and(Cell::is_number);
        let columns = headers.into_iter().enumerate();
        let columns = columns.map(|(index, label)| Column { label, is_numeric: is_numeric(index) }).collect();
        Self::Table(Table { label: label.to_owned(), columns, rows })
    }

    /// Creates a list of labeled values, without those that are absent.
    pub(crate) fn facts<'a>(facts: impl IntoIterator<Item = (&'a str, Cell)>) -> Self {
        let present = facts.into_iter().filter(|(_, cell)| !matches!(cell.kind, Kind::Absent));
        Self::Facts(present.map(|(label, cell)| (label.to_owned(), cell)).collect())
    }

    /// Creates an empty state. `command` shows how to get started, and may be empty.
    pub(crate) fn empty(title: &str, text: &str, command: &str) -> Self {
        Self::Empty(Empty { title: title.to_owned(), text: text.to_owned(), command: command.to_owned() })
    }

    /// Creates a highlighted message.
    pub(crate) fn notice(tone: Tone, title: &str, text: impl Into<String>) -> Self {
        Self::Notice(Notice { tone, title: title.to_owned(), text: text.into(), items: Vec::new(), is_alert: false })
    }

    /// Creates a warning with a list. Text between backticks is shown as code.
    pub(crate) fn warnings(title: &str, items: &[String]) -> Self {
        let title = title.to_owned();
        let items = items.iter().map(|item| capitalize(item)).collect();
        Self::Notice(Notice { tone: Tone::Warning, title, text: String::new(), items, is_alert: false })
    }

    /// Creates a highlighted message that screen readers announce.
    pub(crate) fn alert(tone: Tone, title: &str, text: String) -> Self {
        Self::Notice(Notice { tone, title: title.to_owned(), text, items: Vec::new(), is_alert: true })
    }
}

pub(crate) struct Table {
    pub(crate) label: String,
    pub(crate) columns: Vec<Column>,
    pub(crate) rows: Vec<Vec<Cell>>,
}

pub(crate) struct Column {
    pub(crate) label: String,
    pub(crate) is_numeric: bool,
}

/// One number on a dashboard.
pub(crate) struct Metric {
    pub(crate) label: &'static str,
    /// The value and a line that qualifies it. `None` if there is no data.
    pub(crate) reading: Option<(String, String)>,
    /// The target or the definition. May be empty.
    pub(crate) target: &'static str,
}

pub(crate) struct Empty {
    pub(crate) title: String,
    pub(crate) text: String,
    pub(crate) command: String,
}

pub(crate) struct Notice {
    pub(crate) tone: Tone,
    pub(crate) title: String,
    pub(crate) text: String,
    pub(crate) items: Vec<String>,
    pub(crate) is_alert: bool,
}

/// The links to other pages of a list.
pub(crate) struct Pager {
    pub(crate) number: u32,
    pub(crate) first: Option<String>,
    pub(crate) previous: Option<String>,
    pub(crate) next: Option<String>,
}

/// A link that looks like a button.
pub(crate) struct Link {
    pub(crate) label: &'static str,
    pub(crate) href: String,
    /// The CSS class.
    pub(crate) class: &'static str,
}

impl Link {
    pub(crate) fn new(label: &'static str, href: impl Into<String>) -> Self {
        Self { label, href: href.into(), class: "button" }
    }

    /// Marks the main action of a page.
    pub(crate) fn primary(self) -> Self {
        Self { class: "button primary", ..self }
    }
}
