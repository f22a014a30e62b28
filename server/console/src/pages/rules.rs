//! The list of detection rules.

use axum::response::Response;
use proto::security::v1::{ListRulesRequest, Rule};
use types::Action;

use super::context::Context;
use super::findings::severity;
use super::layout::Page;
use super::navigation::RULES;
use super::paging::{Listing, PAGE_SIZE, no_matches, search_filter};
use super::resources;
use super::view::{Cell, Field, Form, Part, Section, Tone, short_name};

pub(crate) async fn list(context: Context) -> Response {
    let search = context.param("q");
    let page_token = context.param("page").to_owned();
    let filter = search_filter("name", "rules/", search);
    let request = ListRulesRequest { page_size: PAGE_SIZE, page_token, filter };
    let parts = match context.call(request).await {
        Ok(list) => Listing { items: list.rules, next: list.next_page_token }.parts(&context, table, no_matches()),
        Err(failure) => failure.parts(),
    };
    let add = Part::Command("chancery security rule set my-rule.yml".to_owned());
    Page::main(RULES, "The shipped detectors and your own Sigma rules.")
        .filters(Form::filters(RULES.path, "Apply").field(Field::search("q", "Search", search).placeholder("Name")))
        .section(Section::new("All rules", parts))
        .section(Section::new("Add a Sigma rule", vec![add]))
        .render(&context)
}

fn table(rules: &[Rule]) -> Part {
    let rows = rules.iter().map(|rule| {
        let state = if !rule.error.is_empty() {
            Cell::badge(Tone::Bad, "cannot run").note(&rule.error)
        } else if rule.disabled {
            Cell::badge(Tone::Neutral, "disabled")
        } else {
            Cell::badge(Tone::Good, "enabled")
        };
        [
            Cell::text(&rule.title)
                .link(resources::href(Action::ListRules, "view", &[&rule.name]))
                .note(&rule.description),
            Cell::name(short_name(&rule.name)).note(if rule.shipped { "Shipped" } else { rule.updated_by.as_str() }),
            state,
            severity(&rule.severity),
            Cell::text(&rule.technique),
            Cell::tags(&rule.steps).note(if rule.enforced { "Enforced" } else { "Only reports" }),
        ]
    });
    Part::table("Detection rules", ["Rule", "Name", "State", "Severity", "ATT&CK", "Response steps"], rows)
}
