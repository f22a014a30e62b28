//! `IdentityService`: what is not to be believed although an authority vouches for it.

use ::ca::{Serial, Whose};
use audit::Detail;
use proto::ca::v1 as wire;
use proto::ca::v1::identity_service_server::IdentityService;
use state::{BeliefChange, Command, DistrustChange, DistrustStep, Reply};
use tonic::{Request, Response, Status};
use types::{Action, Reason, Refusal};

use super::Api;
use super::macros::request_fields;
use crate::core::StateView;
use crate::filter::listed;
use crate::request::authn::Caller;
use crate::request::mutation::{self, Mutation};
use crate::request::query::{self, Query};
use crate::request::target::Target;
use crate::wire::{ca, name, page};

#[tonic::async_trait]
impl IdentityService for Api {
    async fn quarantine_identity(
        &self,
        request: Request<wire::QuarantineIdentityRequest>,
    ) -> Result<Response<wire::Distrust>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn release_identity(
        &self,
        request: Request<wire::ReleaseIdentityRequest>,
    ) -> Result<Response<wire::Distrust>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn revoke_svids(
        &self,
        request: Request<wire::RevokeSvidsRequest>,
    ) -> Result<Response<wire::Distrust>, Status> {
        mutation::serve(&self.node, request).await
    }

    async fn list_distrusted(
        &self,
        request: Request<wire::ListDistrustedRequest>,
    ) -> Result<Response<wire::ListDistrustedResponse>, Status> {
        query::serve(&self.node, request).await
    }
}

/// Which SVIDs a request is about.
fn whose(spiffe_id: &str, serial: &str) -> Result<Whose, Refusal> {
    let invalid = |text: &str| Refusal::new(Reason::InvalidArgument, text);
    match (spiffe_id, serial) {
        ("", "") => Err(invalid("say which: `spiffe_id`, or `serial`")),
        // OpenSSL prints serial numbers in uppercase, and with colons in `x509 -text`.
        ("", serial) => Serial::from_hex(&serial.replace(':', "").to_ascii_lowercase())
            .map(Whose::Serial)
            .ok_or_else(|| invalid("`serial` is not a serial number of ours: 40 hexadecimal digits")),
        (ids, "") => {
            // The scheme and the trust domain are case-insensitive; the path is not.
            let (prefix, path) = ids.split_at(ids.match_indices('/').nth(2).map_or(ids.len(), |(start, _)| start));
            Whose::parse(&(prefix.to_ascii_lowercase() + path))
        }
        _ => Err(invalid("say one of `spiffe_id` and `serial`")),
    }
}

/// What the three requests that change something have in common.
macro_rules! changes {
    ($request:ty, $action:ident, $step:ident, $whose:expr) => {
        impl Mutation for $request {
            const ACTION: Action = Action::$action;
            type Answer = wire::Distrust;
            request_fields!(dry);

            fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
                name::namespace(&self.parent).map(Target::Namespace)
            }

            fn command(&self, _desk: &mutation::Desk<'_>) -> Result<Command, Refusal> {
                Ok(Command::Beliefs(BeliefChange::Distrust(DistrustChange {
                    namespace: name::namespace(&self.parent)?,
                    whose: $whose(self)?,
                    step: DistrustStep::$step,
                    reason: self.reason.clone(),
                })))
            }

            fn answer(&self, desk: &mutation::Desk<'_>, _reply: &Reply) -> Result<wire::Distrust, Refusal> {
                let (ns, whose) = (name::namespace(&self.parent)?, $whose(self)?);
                let row = desk.state.distrusted(&ns).find(|(held, _)| **held == whose);
                row.map(|(whose, row)| ca::distrust(&ns, whose, row))
                    .ok_or_else(|| Refusal::not_found("revocation", &whose))
            }
        }
    };
}

changes!(wire::QuarantineIdentityRequest, QuarantineIdentity, Quarantine, |request: &Self| whose(
    &request.spiffe_id,
    ""
));
changes!(wire::ReleaseIdentityRequest, ReleaseIdentity, Release, |request: &Self| whose(&request.spiffe_id, ""));
changes!(wire::RevokeSvidsRequest, RevokeSvids, Revoke, |request: &Self| whose(&request.spiffe_id, &request.serial));

impl Query for wire::ListDistrustedRequest {
    const ACTION: Action = Action::ListDistrusted;
    type Answer = wire::ListDistrustedResponse;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::ListDistrustedResponse, Detail), Refusal> {
        let ns = name::namespace(&self.parent)?;
        let after = page::after(&self.page_token, |text| Whose::parse(text).ok())?;
        let (filter, size) = ((self.filter.as_str(), "chancery.ca.v1.Distrust"), page::size(self.page_size)?);
        let found = listed(filter, size, after, |after, size| {
            desk.state.distrusted_after(&ns, after, size).map(|(whose, row)| ca::distrust(&ns, whose, row))
        })?;
        let detail = Detail::new().count("items", found.items.len() as u64);
        Ok((wire::ListDistrustedResponse { distrusted: found.items, next_page_token: page::token(found.next) }, detail))
    }
}
