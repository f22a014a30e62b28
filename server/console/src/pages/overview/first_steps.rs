//! What the overview suggests while the cluster has no keys and no workloads.

use proto::cluster::v1::ListNamespacesRequest;
use types::Action;

use crate::pages::certificates::issue;
use crate::pages::context::Context;
use crate::pages::identities::register;
use crate::pages::roles;
use crate::pages::view::{Cell, Part, Section};

/// Each goal, with its form's name and path, and a note.
const STEPS: [(&str, &str, &str, &str); 4] = [
    ("Encrypt or sign data", "Create a key", "/console/keys/new", "Then try it on its page."),
    ("Identify a workload", "Register a workload", register::PATH, "It gets a SPIFFE ID from the agent on its host."),
    ("Give access", "Grant a role", roles::GRANT_PATH, "A person or workload can do nothing without one."),
    ("Serve TLS", "Issue a certificate", issue::PATH, "For software that does not support SPIFFE."),
];

/// Returns the first steps, if the cluster is empty and the user is an admin.
pub(super) async fn section(context: &Context) -> Option<Section> {
    if context.is_refresh || !context.access.has_role_with(Action::CreateNamespace) {
        return None;
    }
    let filter = "key_count > 0 OR entry_count > 0".to_owned();
    let request = ListNamespacesRequest { filter, page_size: 1, ..Default::default() };
    let used = context.call(request).await.ok()?;
    (used.namespaces.is_empty() && used.next_page_token.is_empty()).then(|| {
        let steps = STEPS.map(|(goal, form, path, note)| (goal, Cell::text(form).link(path.to_owned()).note(note)));
        Section::new("Get started", vec![Part::facts(steps)]).description("This cluster has no keys or workloads yet.")
    })
}
