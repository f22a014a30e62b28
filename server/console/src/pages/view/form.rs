//! Forms, their fields, and the commands that do the same.

use types::shell::shell_quote;

/// A form. The names of the fields must be unique within the page.
#[derive(Default)]
pub(crate) struct Form {
    pub(crate) method: &'static str,
    pub(crate) action: String,
    /// The CSS class.
    pub(crate) class: &'static str,
    pub(crate) hidden: Vec<(&'static str, String)>,
    pub(crate) fields: Vec<Field>,
    /// The label of the submit button.
    pub(crate) submit: String,
    /// The CSS class of the submit button.
    pub(crate) submit_class: &'static str,
    /// Where the Cancel link leads. Empty if there is none.
    pub(crate) cancel: String,
    /// The equivalent command without the fields' arguments, already quoted for a shell. Empty if there is none.
    pub(crate) command: String,
}

impl Form {
    /// Creates a form for a change. Pages use `Context::change_form`, which adds the CSRF token.
    pub(crate) fn post(action: &str, submit: &str) -> Self {
        Self {
            method: "post",
            action: action.to_owned(),
            class: "stacked",
            submit: submit.to_owned(),
            submit_class: "button primary",
            ..Self::default()
        }
    }

    /// Creates a form that only reads, with its fields below each other.
    pub(crate) fn get(action: &str, submit: &str) -> Self {
        Self { method: "get", ..Self::post(action, submit) }
    }

    /// Creates a row of filters.
    pub(crate) fn filters(action: &str, submit: &str) -> Self {
        Self { class: "filters", submit_class: "button", ..Self::get(action, submit) }
    }

    pub(crate) fn hidden(mut self, name: &'static str, value: &str) -> Self {
        self.hidden.push((name, value.to_owned()));
        self
    }

    pub(crate) fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    pub(crate) fn cancel(self, href: &str) -> Self {
        Self { cancel: href.to_owned(), ..self }
    }

    /// Marks the change as disruptive.
    pub(crate) fn dangerous(self) -> Self {
        Self { submit_class: "button danger", ..self }
    }

    /// Returns the command with the fields' values before its own options. The script's `setUpCommands` does the same.
    pub(crate) fn command_line(&self) -> String {
        let (name, options) = self.command.split_at(self.command.find(" --").unwrap_or(self.command.len()));
        let words: Vec<_> =
            [name.to_owned()].into_iter().chain(self.fields.iter().flat_map(Field::arguments)).collect();
        words.join(" ") + options
    }

    /// Returns whether the command depends on the fields.
    pub(crate) fn has_arguments(&self) -> bool {
        self.fields.iter().any(|field| field.flag.is_some())
    }
}

/// A labeled input.
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) label: String,
    pub(crate) value: String,
    pub(crate) control: Control,
    pub(crate) placeholder: String,
    /// Text between backticks is shown as code.
    pub(crate) hint: String,
    pub(crate) is_required: bool,
    /// The option that passes the value to the form's command. It is empty for a positional argument.
    pub(crate) flag: Option<&'static str>,
}

/// The HTML element of a field.
pub(crate) enum Control {
    /// An `input` of this type.
    Input(&'static str),
    Lines,
    Select(Vec<Choice>),
}

pub(crate) struct Choice {
    pub(crate) value: String,
    pub(crate) label: String,
    pub(crate) is_selected: bool,
}

impl Field {
    pub(crate) fn text(name: &str, label: &str, value: &str) -> Self {
        let [name, label, value, placeholder, hint] = [name, label, value, "", ""].map(str::to_owned);
        Self { name, label, value, control: Control::Input("text"), placeholder, hint, is_required: false, flag: None }
    }

    /// Creates the field that the `/` key focuses.
    pub(crate) fn search(name: &str, label: &str, value: &str) -> Self {
        Self { control: Control::Input("search"), ..Self::text(name, label, value) }
    }

    pub(crate) fn time(name: &str, label: &str, value: &str) -> Self {
        Self { control: Control::Input("datetime-local"), ..Self::text(name, label, value) }
    }

    pub(crate) fn lines(name: &str, label: &str, value: &str) -> Self {
        Self { control: Control::Lines, ..Self::text(name, label, value) }
    }

    /// Creates a drop-down list of names.
    pub(crate) fn names(name: &str, label: &str, selected: &str, names: &[impl AsRef<str>]) -> Self {
        let choices: Vec<_> = names.iter().map(|name| (name.as_ref(), name.as_ref())).collect();
        Self::select(name, label, selected, &choices)
    }

    /// Creates a drop-down list. Each choice is a value and its label. The first is the default.
    pub(crate) fn select(name: &str, label: &str, selected: &str, choices: &[(&str, &str)]) -> Self {
        let selected = choices.iter().find(|(value, _)| *value == selected).or(choices.first());
        let selected = selected.map_or("", |(value, _)| value);
        let choices = choices.iter().map(|&(value, label)| Choice {
            value: value.to_owned(),
            label: label.to_owned(),
            is_selected: value == selected,
        });
        Self { control: Control::Select(choices.collect()), ..Self::text(name, label, selected) }
    }

    pub(crate) fn placeholder(self, placeholder: &str) -> Self {
        Self { placeholder: placeholder.to_owned(), ..self }
    }

    pub(crate) fn hint(self, hint: &str) -> Self {
        Self { hint: hint.to_owned(), ..self }
    }

    /// Returns the height of a text area, in lines.
    pub(crate) fn rows(&self) -> usize {
        (self.value.lines().count() + 1).clamp(3, 24)
    }

    pub(crate) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }

    /// Passes each line of the value to the form's command with this option. Never use it for a secret.
    pub(crate) fn flag(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }

    /// Passes the value to the form's command as its next positional argument.
    pub(crate) fn argument(self) -> Self {
        self.flag("").required()
    }

    /// Returns the field's part of the command. A link can set the value, so it must not be able to add an option or
    /// to control a terminal. The field's name replaces such a value, and a required one that is missing.
    fn arguments(&self) -> Vec<String> {
        let Some(flag) = self.flag else { return Vec::new() };
        let mut values: Vec<&str> = self.value.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        if !matches!(self.control, Control::Lines) {
            values.truncate(1);
        }
        if values.is_empty() && self.is_required {
            values.push("");
        }
        let argument = |value: &str| {
            let is_option = value.starts_with('-');
            let is_usable = !(value.is_empty() || value.contains(is_hidden) || (is_option && flag.is_empty()));
            let word = if is_usable { shell_quote(value) } else { self.name.to_uppercase() };
            format!("{flag}{}{word}", if is_option && is_usable { '=' } else { ' ' }).trim_start().to_owned()
        };
        values.into_iter().map(argument).collect()
    }
}

/// Returns true for a control character, and for one that is invisible or changes the direction of the text.
fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
}
