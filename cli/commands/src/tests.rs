//! Checks that the JSON field names of list views are the names that `--filter` accepts.

use chancery_client::proto::access::v1 as access;
use chancery_client::proto::ca::v1 as ca;
use serde::Serialize;

use crate::auth::identity_provider::IdentityProviderView;
use crate::ca::federation::RelationshipView;

/// Asserts that every field of `view` exists in the protobuf `message`, and so can be used in a filter.
pub(crate) fn assert_fields_filterable(message: &str, view: &impl Serialize) {
    let pool = proto::descriptors::pool().expect("descriptors");
    let message = pool.get_message_by_name(message).expect("message type exists");
    let view = serde_json::to_value(view).expect("json");
    let unknown = |field: &&String| message.get_field_by_name(field).is_none();
    let unknown: Vec<_> = view.as_object().expect("fields").keys().filter(unknown).collect();
    assert!(unknown.is_empty(), "{} has no {unknown:?}", message.full_name());
}

#[test]
fn output_fields_are_filterable() {
    assert_fields_filterable("chancery.ca.v1.Relationship", &RelationshipView::from(ca::Relationship::default()));
    assert_fields_filterable(
        "chancery.access.v1.IdentityProvider",
        &IdentityProviderView::from(access::IdentityProvider::default()),
    );
}
