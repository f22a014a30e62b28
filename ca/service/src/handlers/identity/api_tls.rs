//! Operations on the API root and the extra API names. The RPCs belong to `AuthorityService`.

use audit::Detail;
use kernel::keystore::api_root;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::request_fields;
use kernel::wire::time::timestamp;
use proto::ca::v1 as wire;
use state::rows::ApiRoot;
use state::{ApiTlsCommand, Command, Reply, State};
use types::{Reason, Refusal, SpkiHash};

use crate::CaFeature;
use crate::limits::API_NAMES_MAX;

impl Query<CaFeature> for wire::GetApiTlsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ApiTls, Detail), Refusal> {
        Ok((api_tls_response(&context.state)?, Detail::new()))
    }
}

impl Mutation<CaFeature> for wire::PrepareApiRootRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let root = api_root::generate(context.keyring, context.state)?;
        Ok(Command::ApiTls(ApiTlsCommand::Prepare(root)))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ApiTls, Refusal> {
        api_tls_response(context.state)
    }
}

impl Mutation<CaFeature> for wire::ActivateApiRootRequest {
    request_fields!(dry);

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let id = SpkiHash::from_hex(&self.id.to_ascii_lowercase()).ok_or_else(|| {
            let message = "`id` must be the 64 hexadecimal digits that `chancery ca root describe` shows";
            Refusal::invalid(message)
        })?;
        Ok(Command::ApiTls(ApiTlsCommand::Activate(id)))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ApiTls, Refusal> {
        api_tls_response(context.state)
    }
}

impl Mutation<CaFeature> for wire::SetApiNamesRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.names, API_NAMES_MAX);
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::ApiTls(ApiTlsCommand::SetNames(self.names.clone())))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ApiTls, Refusal> {
        api_tls_response(context.state)
    }
}

fn api_tls_response(state: &State) -> Result<wire::ApiTls, Refusal> {
    let missing = || Refusal::new(Reason::NoAuthority, "the cluster has no API root yet: try again in a moment");
    let tls = state.api_tls().ok_or_else(missing)?;
    let to_wire = |root: &ApiRoot| wire::ApiRoot {
        id: root.id.to_hex(),
        certificate: root.certificate.clone(),
        expire_time: timestamp(root.not_after),
    };
    Ok(wire::ApiTls {
        active_root: Some(to_wire(&tls.active)),
        prepared_root: tls.prepared.as_ref().map(to_wire),
        names: tls.names.iter().cloned().collect(),
    })
}
