//! The calls of `BundleService` that manage the external authorities (`docs/spec/identities.md` §15).

use audit::Detail;
use kernel::common::etag::etag;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::request_fields;
use kernel::wire::time::timestamp;
use proto::ca::v1 as wire;
use state::{Command, ExternalAuthoritiesCommand, ExternalSource, Reply, State};
use types::Refusal;

use crate::CaFeature;

/// Returns the external authorities, or the default message if there are none.
fn to_wire(state: &State) -> wire::ExternalAuthorities {
    let Some(row) = state.external_authorities() else { return wire::ExternalAuthorities::default() };
    let bundle = state.external_bundle();
    let sync = row.sync.as_ref();
    let last_expiry = bundle.as_ref().and_then(|bundle| ca::keys::last_expiry(&bundle.roots));
    wire::ExternalAuthorities {
        document: row.document.clone(),
        authorities: bundle.iter().flat_map(ca::Bundle::authority_names).collect(),
        expire_time: last_expiry.and_then(timestamp),
        api_access: row.allows_api,
        synchronized_by: sync.map(|sync| sync.principal.to_string()).unwrap_or_default(),
        sync_time: sync.and_then(|sync| timestamp(sync.reported.time(state.now()))),
        sync_stopped: sync.is_some_and(|sync| sync.is_stopped(state.now())),
        acknowledged_sequence: sync.map_or(0, |sync| sync.acknowledged_sequence),
        update_time: timestamp(row.changed),
        etag: etag(state, row.revision),
    }
}

impl Query<CaFeature> for wire::GetExternalAuthoritiesRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        Ok((to_wire(&context.state), Detail::new()))
    }
}

impl Mutation<CaFeature> for wire::SetExternalAuthoritiesRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let source = match (self.document.as_str(), self.synchronize) {
            ("", is_synchronized) => is_synchronized.then_some(ExternalSource::Sync),
            (document, false) => Some(ExternalSource::Document(document.to_owned())),
            (_, true) => return Err(Refusal::invalid("set either `document` or `synchronize`")),
        };
        context.require_etag(&self.etag, ExternalAuthoritiesCommand::Set { source, allows_api: self.api_access }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(to_wire(context.state))
    }
}

impl Mutation<CaFeature> for wire::SyncExternalAuthoritiesRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let document = self.document.clone();
        let acknowledged_sequence = self.acknowledged_sequence;
        Ok(ExternalAuthoritiesCommand::Sync { document, acknowledged_sequence }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(to_wire(context.state))
    }
}

impl Mutation<CaFeature> for wire::DeleteExternalAuthoritiesRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        context.require_etag(&self.etag, ExternalAuthoritiesCommand::Delete.into())
    }
}
