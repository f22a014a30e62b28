//! `SignalService`: security events from identity providers, and risk levels that admins set.

pub(crate) mod event;

use audit::Detail;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::timestamp;
use proto::access::v1 as wire;
use state::{Command, Reply, SignalCommand, State};
use types::{IdentityProviderName, Principal, Reason, Refusal, RiskLevel, Signals};

use crate::AccessFeature;
use crate::security_event::verify_event;

impl Mutation<AccessFeature> for wire::ReceiveSecurityEventRequest {
    request_fields!(dry);

    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        let provider = resource_name::identity_provider(&self.identity_provider)?;
        verify_event(state, &provider, &self.token).map_err(|reason| rejected(&provider, &reason))?;
        Ok(Caller::for_provider(provider, credentials))
    }

    fn jwt(&self) -> Option<&str> {
        Some(&self.token)
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::identity_provider(&self.identity_provider).map(Target::IdentityProvider)
    }

    fn revokes_without_role(&self, _state: &State, _caller: &Caller) -> bool {
        true
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let provider = resource_name::identity_provider(&self.identity_provider)?;
        // Verify again, because the identity provider may have changed since authentication.
        let verified = verify_event(context.state, &provider, &self.token);
        let (claims, url) = verified.map_err(|reason| rejected(&provider, &reason))?;
        let event = event::parse(&provider, url, &claims)?;
        Ok(Command::Signal(SignalCommand::Receive { provider, event }))
    }
}

impl Mutation<AccessFeature> for wire::SetRiskRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_principal(&self.principal).map(|principal| Target::Named(principal.to_string()))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let invalid = || Refusal::invalid("`risk` must be `low`, `medium` or `high`");
        let risk = RiskLevel::parse(&self.risk).ok_or_else(invalid)?;
        Ok(Command::Signal(SignalCommand::SetRisk { principal: parse_principal(&self.principal)?, risk }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::SignalRecord, Refusal> {
        let principal = parse_principal(&self.principal)?;
        Ok(record(&principal, &context.state.stored_signals(&principal)))
    }
}

impl Query<AccessFeature> for wire::ListSignalsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListSignalsResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, Principal::parse)?;
        let size = page::size(self.page_size)?;
        let result = list_page(&self.filter, "chancery.access.v1.SignalRecord", size, after, |after, size| {
            context.state.signals_after(after, size).map(|(principal, row)| record(principal, &row))
        })?;
        let detail = Detail::new().count("items", result.items.len() as u64);
        Ok((wire::ListSignalsResponse { signals: result.items, next_page_token: page::token(result.next) }, detail))
    }
}

fn rejected(provider: &IdentityProviderName, reason: &str) -> Refusal {
    // Any client can cause this line, so it is not a warning.
    tracing::debug!(%provider, reason, "rejected a security event");
    let message = "the security event was not accepted: check its `typ`, `iss`, `aud` and signing key against the \
                   identity provider's settings";
    Refusal::new(Reason::CredentialRejected, message)
}

fn parse_principal(text: &str) -> Result<Principal, Refusal> {
    let message = "`principal` must be `operators/NAME`, `users/PROVIDER/NAME`, `agents/NAME` or a SPIFFE ID";
    Principal::parse(text).ok_or_else(|| Refusal::invalid(message))
}

fn record(principal: &Principal, row: &Signals) -> wire::SignalRecord {
    wire::SignalRecord {
        principal: principal.to_string(),
        risk: row.risk.as_str().to_owned(),
        device_compliant: row.device_compliant,
        sessions_revoke_time: row.sessions_revoked_at.and_then(timestamp),
        deactivated: row.is_deactivated,
        update_time: timestamp(row.updated),
    }
}
