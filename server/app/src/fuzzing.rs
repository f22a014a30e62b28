//! Entry points for `tests/fuzz/`, covering what a node parses from its data directory, operators' files and requests.
//!
//! Each entry point returns what it parsed, re-encoded where applicable, and the fuzz target checks the invariants.

pub use access_service::fuzzing::{parse_scim_body, scim_filter, security_event};
pub use audit_store::fuzzing::{audit_file, audit_header, page_token, summary, write_audit_file, write_page_token};
pub use aws_api::fuzzing as aws;
pub use cluster_service::backup::fuzzing::{
    manifest, sealed, segment_indexes, segment_signer, signed, write_manifest, write_segment,
};
pub use cluster_service::seal::fuzzing::{is_share, seal_record, write_seal_records, write_share};
pub use kernel::common::node_file::{is_node_file, members_of_file};
use kernel::common::resource_name;
use prost::Message as _;
use proto::ca::v1 as ca;
use proto::cluster::v1 as cluster;
use proto::kms::v1 as kms;
use types::Refusal;

pub use crate::frontend::grpc::fuzzing::framing;

/// Decodes the state machine's reply to a proposal.
///
/// # Errors
/// Returns the refusal contained in the reply.
pub fn reply(bytes: &[u8]) -> Result<state::Reply, Refusal> {
    kernel::node::state_machine::decode_reply(bytes)
}

/// Parses a key list filter and returns whether it is valid.
#[must_use]
pub fn filter(text: &str) -> bool {
    let filter = kernel::wire::filter::Filter::new(text, "chancery.kms.v1.Key");
    // Any valid filter must evaluate without panicking, even on an empty key.
    let _ = filter.as_ref().map(|filter| filter.matches(&kms::Key::default()));
    filter.is_ok()
}

/// Decodes the request type selected by `which` and converts it to state machine types. Returns whether it is valid, or
/// `None` if it cannot be decoded.
#[must_use]
pub fn request(which: u8, bytes: &[u8]) -> Option<bool> {
    Some(match which % 10 {
        0 => kms_service::wire::parse_key_settings(&kms::CreateKeyRequest::decode(bytes).ok()?).is_ok(),
        1 => kms_service::wire::change(&kms::UpdateKeyRequest::decode(bytes).ok()?).is_ok(),
        2 => {
            let request = kms::EncryptRequest::decode(bytes).ok()?;
            resource_name::key_or_alias(&request.name).is_ok() & ::kms::EncryptionContext::new(request.context).is_ok()
        }
        3 => ca_service::wire::identity::parse_entry_body(&ca::Entry::decode(bytes).ok()?).is_ok(),
        4 => access_service::wire::parse_namespace_settings(&cluster::Namespace::decode(bytes).ok()?).is_ok(),
        5 => {
            access_service::wire::parse_binding(cluster::GrantRoleRequest::decode(bytes).ok()?.binding.as_ref()).is_ok()
        }
        6 => kernel::wire::principals::parse_enrollment_ttl(
            cluster::EnrollOperatorRequest::decode(bytes).ok()?.ttl.as_ref(),
        )
        .is_ok(),
        7 => {
            let request = kms::ListKeysRequest::decode(bytes).ok()?;
            let after = kernel::wire::page::parse_token(&request.page_token, |text| types::KeyName::parse(text).ok());
            kernel::wire::page::size(request.page_size).is_ok()
                & after.is_ok()
                & resource_name::namespace(&request.parent).is_ok()
        }
        8 => {
            let time = prost_types::Timestamp::decode(bytes).ok()?;
            let taken = kernel::wire::time::time("time", &time);
            if let Ok(time) = &taken {
                assert_eq!(
                    kernel::wire::time::timestamp(*time).map(|again| kernel::wire::time::time("time", &again)),
                    Some(Ok(*time))
                );
            }
            taken.is_ok()
        }
        _ => {
            let text = std::str::from_utf8(bytes).ok()?;
            let names = [
                resource_name::namespace(text).is_ok(),
                resource_name::key(text).is_ok(),
                resource_name::alias(text).is_ok(),
                resource_name::entry(text).is_ok(),
                resource_name::group(text).is_ok(),
                resource_name::agent(text).is_ok(),
                resource_name::operator(text).is_ok(),
                audit_service::wire::parse_log_name(text).is_ok(),
            ];
            // A resource name must match at most one resource type.
            assert!(
                names.iter().filter(|is_one| **is_one).count() <= 1,
                "`{text}` matches more than one resource type"
            );
            types::Member::parse(text).is_some() || names.contains(&true)
        }
    })
}
