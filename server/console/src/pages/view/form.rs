//! Forms and their fields.

/// A form. A page has at most one, so the fields' names are unique within it.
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
}

impl Form {
    /// Creates a form for a change. Pages use `Context::change_form`, which adds the CSRF token.
    pub(crate) fn post(action: &str, submit: &str) -> Self {
        Self {
            method: "post",
            action: action.to_owned(),
            class: "stacked",
            hidden: Vec::new(),
            fields: Vec::new(),
            submit: submit.to_owned(),
            submit_class: "button primary",
            cancel: String::new(),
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
}

/// A labeled input.
pub(crate) struct Field {
    pub(crate) name: &'static str,
    pub(crate) label: &'static str,
    pub(crate) value: String,
    pub(crate) control: Control,
    pub(crate) placeholder: String,
    pub(crate) hint: &'static str,
    pub(crate) is_required: bool,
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
    pub(crate) fn text(name: &'static str, label: &'static str, value: &str) -> Self {
        let (value, control) = (value.to_owned(), Control::Input("text"));
        Self { name, label, value, control, placeholder: String::new(), hint: "", is_required: false }
    }

    /// Creates the field that the `/` key focuses.
    pub(crate) fn search(name: &'static str, label: &'static str, value: &str) -> Self {
        Self { control: Control::Input("search"), ..Self::text(name, label, value) }
    }

    pub(crate) fn time(name: &'static str, label: &'static str, value: &str) -> Self {
        Self { control: Control::Input("datetime-local"), ..Self::text(name, label, value) }
    }

    pub(crate) fn lines(name: &'static str, label: &'static str, value: &str) -> Self {
        Self { control: Control::Lines, ..Self::text(name, label, value) }
    }

    /// Creates a drop-down list. Each choice is a value and its label.
    pub(crate) fn select(name: &'static str, label: &'static str, selected: &str, choices: &[(&str, &str)]) -> Self {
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

    pub(crate) fn hint(self, hint: &'static str) -> Self {
        Self { hint, ..self }
    }

    pub(crate) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}
