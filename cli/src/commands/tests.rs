//! Checks that the JSON field names of list commands are the names that `--filter` accepts.

use chancery_client::proto::{FILE_DESCRIPTOR_SET, ca::v1 as ca, cluster::v1 as cluster, kms::v1 as kms};
use prost_reflect::DescriptorPool;
use serde::Serialize;

use crate::commands::agent::views::AgentView;
use crate::commands::attestor::AttestorView;
use crate::commands::cluster::join_tokens::JoinTokenView;
use crate::commands::entry::views::EntryView;
use crate::commands::federation::RelationshipView;
use crate::commands::identity::RevocationView;
use crate::commands::key::views::KeyView;
use crate::commands::namespace::views::NamespaceView;
use crate::commands::operator::views::OperatorView;
use crate::commands::role::BindingView;

/// Asserts that every field of `view` exists in the protobuf `message`, and so can be used in a filter.
pub(crate) fn assert_fields_filterable(message: &str, view: &impl Serialize) {
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).expect("descriptors");
    let message = pool.get_message_by_name(message).expect("message type exists");
    let view = serde_json::to_value(view).expect("json");
    let unknown = |field: &&String| message.get_field_by_name(field).is_none();
    let unknown: Vec<_> = view.as_object().expect("fields").keys().filter(unknown).collect();
    assert!(unknown.is_empty(), "{} has no {unknown:?}", message.full_name());
}

#[test]
fn output_fields_are_filterable() {
    let recovery = Some(cluster::Recovery::default());
    let operator = cluster::Operator { recovery, ..cluster::Operator::default() };
    assert_fields_filterable("chancery.cluster.v1.Operator", &OperatorView::from(operator));
    assert_fields_filterable("chancery.ca.v1.Agent", &AgentView::from(ca::Agent::default()));
    assert_fields_filterable("chancery.ca.v1.Entry", &EntryView::from(ca::Entry::default()));
    assert_fields_filterable("chancery.ca.v1.Attestor", &AttestorView::from(ca::Attestor::default()));
    assert_fields_filterable("chancery.ca.v1.Relationship", &RelationshipView::from(ca::Relationship::default()));
    assert_fields_filterable("chancery.ca.v1.Revocation", &RevocationView::from(ca::Revocation::default()));
    assert_fields_filterable("chancery.cluster.v1.JoinToken", &JoinTokenView::from(cluster::JoinToken::default()));
    assert_fields_filterable("chancery.cluster.v1.Binding", &BindingView::from(cluster::Binding::default()));
    assert_fields_filterable("chancery.cluster.v1.Namespace", &NamespaceView::from(cluster::Namespace::default()));
    assert_fields_filterable("chancery.kms.v1.Key", &KeyView::from(kms::Key::default()));
}

#[test]
fn issuer_and_token_fields_are_filterable() {
    use chancery_client::proto::access::v1::{AccessToken, Issuer};

    assert_fields_filterable("chancery.access.v1.Issuer", &super::issuer::IssuerView::from(Issuer::default()));
    let token = super::token::AccessTokenView::from(AccessToken::default());
    assert_fields_filterable("chancery.access.v1.AccessToken", &token);
}
