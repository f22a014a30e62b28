//! Reading a list to its end, page by page.

use std::future::Future;

use chancery_client::Error;
use clap::Args;

/// Items asked for at once: the most that a node gives.
pub(crate) const PAGE_SIZE: i32 = 1_000;

/// What of a list is wanted.
#[derive(Args, Debug, Default)]
pub(crate) struct Filtered {
    /// Only what matches, for example 'labels.env = prod AND enabled = true'; the fields are those of `-o json`
    #[arg(long, value_name = "FILTER", default_value = "", hide_default_value = true)]
    pub(crate) filter: String,
}

/// Which keys are wanted, where something else of them is shown than `key list` does.
#[derive(Args, Debug)]
pub(crate) struct FilteredKeys {
    /// Only of keys that match, for example 'labels.env = prod'; the fields are those of `key list -o json`
    #[arg(long, value_name = "FILTER", default_value = "", hide_default_value = true)]
    filter: String,
}

impl From<&FilteredKeys> for Filtered {
    fn from(FilteredKeys { filter }: &FilteredKeys) -> Self {
        Self { filter: filter.clone() }
    }
}

/// All items of a list. `fetch` is given a page token, empty at first, and returns items and the next token.
///
/// # Errors
/// The first error of a page.
pub(crate) async fn all<T, F, U>(fetch: F) -> Result<Vec<T>, Error>
where
    F: Fn(String) -> U,
    U: Future<Output = Result<(Vec<T>, String), Error>>,
{
    let (mut items, mut token) = (Vec::new(), String::new());
    loop {
        let (page, next) = fetch(token.clone()).await?;
        items.extend(page);
        // A node that repeats a token would never end.
        if next.is_empty() || next == token {
            return Ok(items);
        }
        token = next;
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use chancery_client::proto::{FILE_DESCRIPTOR_SET, ca::v1 as ca, cluster::v1 as cluster, kms::v1 as kms};
    use prost_reflect::DescriptorPool;
    use serde::Serialize;

    use crate::commands::attestor::AttestorView;
    use crate::commands::federation::RelationshipView;
    use crate::commands::identity::DistrustView;
    use crate::commands::join_tokens::JoinTokenView;
    use crate::key_views::KeyView;
    use crate::namespace_views::NamespaceView;
    use crate::views::{BindingView, EnrolledView, EntryView};

    /// Checks that a filter may name every field that is shown of such a message.
    pub(crate) fn can_be_filtered_by(message: &str, shown: &impl Serialize) {
        let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).expect("descriptors");
        let message = pool.get_message_by_name(message).expect("a message");
        let shown = serde_json::to_value(shown).expect("json");
        let unknown = |field: &&String| message.get_field_by_name(field).is_none();
        let unknown: Vec<_> = shown.as_object().expect("fields").keys().filter(unknown).collect();
        assert!(unknown.is_empty(), "{} has no {unknown:?}", message.full_name());
    }

    #[test]
    fn what_is_shown_can_be_filtered_by() {
        let recovery = Some(cluster::Recovery::default());
        let operator = cluster::Operator { recovery, ..cluster::Operator::default() };
        can_be_filtered_by("chancery.cluster.v1.Operator", &EnrolledView::from(operator));
        can_be_filtered_by("chancery.ca.v1.Agent", &EnrolledView::from(ca::Agent::default()));
        can_be_filtered_by("chancery.ca.v1.Entry", &EntryView::from(ca::Entry::default()));
        can_be_filtered_by("chancery.ca.v1.Attestor", &AttestorView::from(ca::Attestor::default()));
        can_be_filtered_by("chancery.ca.v1.Relationship", &RelationshipView::from(ca::Relationship::default()));
        can_be_filtered_by("chancery.ca.v1.Distrust", &DistrustView::from(ca::Distrust::default()));
        can_be_filtered_by("chancery.cluster.v1.JoinToken", &JoinTokenView::from(cluster::JoinToken::default()));
        can_be_filtered_by("chancery.cluster.v1.Binding", &BindingView::from(cluster::Binding::default()));
        can_be_filtered_by("chancery.cluster.v1.Namespace", &NamespaceView::from(cluster::Namespace::default()));
        can_be_filtered_by("chancery.kms.v1.Key", &KeyView::from(kms::Key::default()));
    }
}
