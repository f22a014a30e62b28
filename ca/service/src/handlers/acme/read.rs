//! The ACME requests that change nothing. They are linearizable, so a client sees its own changes on every node.

use audit::Detail;
use ca::acme::Operation;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use proto::ca::v1 as wire;
use types::Refusal;

use super::changes::check_repeats_finalization;
use super::request::{AcmeRequest, account_of, authenticate, cost, target};
use super::resources;
use crate::CaFeature;

impl Query<CaFeature> for wire::ReadAcmeResourceRequest {
    const HAS_OWN_CREDENTIAL: bool = true;

    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        authenticate(Self::ACTION, &self.url, &self.jws, None, state, credentials)
    }

    fn cost(&self) -> Cost {
        cost(&self.url)
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.url)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let request = AcmeRequest::parse(&self.url, &self.jws)?;
        let path = &request.signed.path;
        if let Operation::Finalize(id, csr) = &request.operation {
            let order = context.state.acme_order(request.namespace(), account_of(context.caller)?, *id)?;
            check_repeats_finalization(&context.state, path, order, csr)?;
        }
        Ok((resources::read(&context.state, &request.signed)?, Detail::new().text("path", &path.to_string())))
    }
}
