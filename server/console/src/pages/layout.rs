//! A whole page: its heading and sections, inside the frame that all pages share.

use askama::Template;
use axum::response::Response;
use http::StatusCode;

use super::context::Context;
use super::failure::Failure;
use super::navigation::Area;
use super::sidebar::{Group, sidebar};
use super::view::{Control, Form, Kind, Link, Part, Section};
use crate::public::render;

/// The content of a page.
pub(crate) struct Page {
    area: Area,
    title: String,
    description: String,
    actions: Vec<Link>,
    sections: Vec<Section>,
    status: StatusCode,
}

impl Page {
    /// Creates the main page of an area.
    pub(crate) fn main(area: Area, description: &str) -> Self {
        Self::detail(area, area.label, description)
    }

    /// Creates a page below the main page of an area.
    pub(crate) fn detail(area: Area, title: &str, description: &str) -> Self {
        let title = title.to_owned();
        let description = description.to_owned();
        Self { area, title, description, actions: Vec::new(), sections: Vec::new(), status: StatusCode::OK }
    }

    /// Creates the page for a resource that cannot be loaded.
    pub(crate) fn failed(area: Area, title: &str, failure: &Failure) -> Self {
        Self::detail(area, title, "").section(Section::plain(failure.parts())).status_of(Some(failure))
    }

    /// Adds buttons next to the heading.
    pub(crate) fn actions(mut self, links: impl IntoIterator<Item = Link>) -> Self {
        self.actions.extend(links);
        self
    }

    pub(crate) fn section(self, section: Section) -> Self {
        self.sections([section])
    }

    pub(crate) fn sections(mut self, sections: impl IntoIterator<Item = Section>) -> Self {
        self.sections.extend(sections);
        self
    }

    /// Adds a row of filters.
    pub(crate) fn filters(self, form: Form) -> Self {
        self.section(Section::plain(vec![Part::Form(form)]))
    }

    /// Adds the form for a change, below its consequences and the failure of its previous submission.
    pub(crate) fn change(self, consequences: Vec<Part>, form: Form, failure: Option<&Failure>) -> Self {
        let mut parts = failure.map(Failure::parts).unwrap_or_default();
        parts.extend(consequences);
        parts.push(Part::Form(form));
        self.section(Section::dialog(parts)).status_of(failure)
    }

    /// Takes the response's status from `failure`, if there is one.
    pub(crate) fn status_of(self, failure: Option<&Failure>) -> Self {
        Self { status: failure.map_or(self.status, Failure::status), ..self }
    }

    pub(crate) fn render(self, context: &Context) -> Response {
        let is_below_area = self.title != self.area.label && self.area.is_offered(context);
        let frame = Frame {
            groups: sidebar(context, self.area),
            breadcrumb: is_below_area.then(|| Link::new(self.area.label, self.area.href(context))),
            principal: context.session.principal.clone(),
            is_copy: context.session.who.is_copy,
            csrf_token: context.session.csrf_token.clone(),
            now: context.session.now.0,
            result: context.result.clone(),
            is_live: context.is_repeatable() && self.sections.iter().any(|section| section.is_live),
            page: self,
        };
        let mut response = render(frame.page.status, &frame);
        context.clear_result(&mut response);
        response
    }
}

#[derive(Template)]
#[template(path = "page.html")]
struct Frame {
    page: Page,
    groups: Vec<Group>,
    breadcrumb: Option<Link>,
    principal: String,
    /// Whether the cluster is a copy, which every page says.
    is_copy: bool,
    csrf_token: String,
    /// The node's time in milliseconds. Relative times use it, because the browser's clock may be wrong.
    now: u64,
    result: Option<String>,
    /// Whether the script should update the live sections.
    is_live: bool,
}
