//! `IdentityService`: quarantines, releases and revokes workload identities.

use ::ca::{RevocationTarget, Serial};
use audit::Detail;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, is_admin};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use proto::ca::v1 as wire;
use state::{Command, Reply, RevocationAction, RevocationCommand};
use types::{Refusal, ResourceKind};

use crate::CaFeature;
use crate::wire::identity as ca;

/// Parses the SPIFFE ID or serial number that selects the SVIDs a request applies to.
fn parse_subject(spiffe_id: &str, serial: &str) -> Result<RevocationTarget, Refusal> {
    match (spiffe_id, serial) {
        ("", "") => Err(Refusal::invalid("either `spiffe_id` or `serial` is required")),
        // OpenSSL prints serial numbers in uppercase, and with colons in `x509 -text`.
        ("", serial) => Serial::from_hex(&serial.replace(':', "").to_ascii_lowercase())
            .map(RevocationTarget::Serial)
            .ok_or_else(|| Refusal::invalid("`serial` must be a serial number of 40 hexadecimal digits")),
        (ids, "") => {
            // The scheme and the trust domain are case-insensitive; the path is not.
            let (prefix, path) = ids.split_at(ids.match_indices('/').nth(2).map_or(ids.len(), |(start, _)| start));
            RevocationTarget::parse(&(prefix.to_ascii_lowercase() + path))
        }
        _ => Err(Refusal::invalid("set only one of `spiffe_id` and `serial`")),
    }
}

/// Implements `Mutation` for the quarantine, release and revoke requests.
macro_rules! impl_revocation_mutation {
    ($request:ty, $revocation_action:ident, $target:expr) => {
        impl Mutation<CaFeature> for $request {
            request_fields!(dry);

            fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
                resource_name::namespace(&self.parent).map(Target::Namespace)
            }

            fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
                Ok(Command::Revocation(RevocationCommand {
                    namespace: resource_name::namespace(&self.parent)?,
                    target: $target(self)?,
                    action: RevocationAction::$revocation_action,
                    reason: self.reason.clone(),
                    by_admin: is_admin(context),
                }))
            }

            fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Revocation, Refusal> {
                let ns = resource_name::namespace(&self.parent)?;
                let target = $target(self)?;
                let row = context.state.revocations(&ns).find(|(stored, _)| **stored == target);
                let revoked_token_count = if let Reply::Count(count) = reply { *count } else { 0 };
                row.map(|(target, row)| wire::Revocation {
                    revoked_token_count,
                    ..ca::revocation(context.state, &ns, target, row)
                })
                .ok_or_else(|| Refusal::not_found(ResourceKind::Revocation, &target))
            }
        }
    };
}

impl_revocation_mutation!(wire::QuarantineIdentityRequest, Quarantine, |request: &Self| {
    parse_subject(&request.spiffe_id, "")
});
impl_revocation_mutation!(wire::ReleaseIdentityRequest, ReleaseQuarantine, |request: &Self| {
    parse_subject(&request.spiffe_id, "")
});
impl_revocation_mutation!(wire::RevokeSvidsRequest, Revoke, |request: &Self| parse_subject(
    &request.spiffe_id,
    &request.serial
));

impl Query<CaFeature> for wire::ListRevocationsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        let after = page::parse_token(&self.page_token, |text| RevocationTarget::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.ca.v1.Revocation", size, after, |after, size| {
            let page = context.state.revocations_after(&ns, after, size);
            page.map(|(subject, row)| ca::revocation(&context.state, &ns, subject, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListRevocationsResponse { revocations: page.items, next_page_token: page::token(page.next) }, detail))
    }
}
