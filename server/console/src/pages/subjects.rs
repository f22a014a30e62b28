//! A namespace's subjects: their counts, erasures and legal holds. They are changed with the CLI, so that no subject ID
//! passes through a browser.

use axum::response::Response;
use futures::TryFutureExt as _;
use proto::kms::v1::{Hold, ListHoldsRequest, ListSubjectsRequest, ListSubjectsResponse, Subject};
use types::Action;

use super::context::Context;
use super::layout::Page;
use super::navigation::{SUBJECTS, parent};
use super::paging::{Listing, PAGE_SIZE};
use super::resources;
use super::view::{Cell, Form, Metric, Part, Section, grouped, short_name};

pub(crate) async fn list(context: Context) -> Response {
    let context = &context;
    let namespace = SUBJECTS.namespace(context);
    let request = ListSubjectsRequest { parent: parent(&namespace), page_size: 1, ..Default::default() };
    let (switcher, counts) = futures::join!(SUBJECTS.switcher(context, ""), context.call(request));
    let page =
        Page::main(SUBJECTS, "People whose data is encrypted with their own keys. Only hashes of IDs are stored.")
            .filters(Form::filters(SUBJECTS.path, "Apply").field(switcher));
    let counts = match counts {
        Ok(counts) => counts,
        Err(failure) => return page.section(Section::plain(failure.parts())).render(context),
    };
    let (erasures, holds) =
        futures::join!(erasures(context, &namespace, counts.erased_count), holds(context, &namespace));
    page.section(Section::new("Counts", vec![metrics(&counts)]))
        .sections(holds)
        .section(Section::new("Erasures", erasures))
        .render(context)
}

fn metrics(counts: &ListSubjectsResponse) -> Part {
    let metric = |label: &'static str, count: u64, note: &str| Metric {
        label,
        reading: Some((grouped(count), note.to_owned())),
        target: "",
    };
    Part::Metrics(vec![
        metric("Active", counts.active_count, "subjects with a key"),
        metric("Erased", counts.erased_count, "not yet purged"),
        metric("Quota", counts.subjects_max, "subjects at most"),
    ])
}

async fn erasures(context: &Context, namespace: &str, erased_count: u64) -> Vec<Part> {
    let command = format!("chancery privacy subject erase SUBJECT_ID --namespace {namespace}");
    let empty = Part::empty("No erasures", "Erasing a subject destroys its key and returns a receipt.", &command);
    // The filter would scan the active subjects in vain.
    if erased_count == 0 {
        return vec![empty];
    }
    let listing = Listing::fetch(context, |page_token| {
        let filter = "state = erased".to_owned();
        let request = ListSubjectsRequest { parent: parent(namespace), page_size: PAGE_SIZE, page_token, filter };
        context.call(request).map_ok(|list| Listing { items: list.subjects, next: list.next_page_token })
    });
    let table = |subjects: &[Subject]| {
        let rows = subjects.iter().map(|row| [Cell::name(short_name(&row.name)), Cell::time(row.erase_time)]);
        Part::table("Erased subjects", ["Subject hash", "Erased"], rows)
    };
    listing.await.map_or_else(|failure| failure.parts(), |listing| listing.parts(context, table, empty))
}

async fn holds(context: &Context, namespace: &str) -> Option<Section> {
    if !context.access.allows(Action::ListHolds, namespace) {
        return None;
    }
    let request = ListHoldsRequest { parent: parent(namespace), page_size: PAGE_SIZE, ..Default::default() };
    let parts = match context.call(request).await {
        Ok(list) if list.holds.is_empty() => {
            let command = format!("chancery privacy hold create NAME --reason REASON --namespace {namespace}");
            vec![Part::empty("No legal holds", "A hold blocks erasure until it is released.", &command)]
        }
        Ok(list) if list.next_page_token.is_empty() => vec![hold_table(&list.holds)],
        Ok(list) => vec![
            hold_table(&list.holds),
            Part::Text("There are more holds. To list them all, run:".to_owned()),
            Part::Command(format!("chancery privacy hold list --namespace {namespace}")),
        ],
        Err(failure) => failure.parts(),
    };
    Some(Section::new("Legal holds", parts))
}

fn hold_table(holds: &[Hold]) -> Part {
    let rows = holds.iter().map(|hold| {
        [
            Cell::name(short_name(&hold.name)).link(resources::href(Action::ListHolds, "view", &[&hold.name])),
            if hold.subject.is_empty() { Cell::text("All subjects") } else { Cell::name(short_name(&hold.subject)) },
            Cell::text(&hold.reason),
            Cell::time(hold.create_time).note(format!("by {}", hold.created_by)),
        ]
    });
    Part::table("Holds", ["Hold", "Covers", "Reason", "Placed"], rows)
}
