//! The `ComplianceService` methods for exceptions.

use audit::Detail;
use kernel::common::clock;
use kernel::common::resource_name;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::time::{parse_duration, timestamp};
use proto::compliance::v1 as wire;
use state::rows::{Authored, ComplianceException};
use state::{Command, ComplianceCommand, Reply, State};
use types::{CheckName, ExceptionName, Millis, Refusal, ResourceKind};

use super::status::find_check;
use crate::SecurityFeature;
use crate::handlers::security::detection::page_by_name;
use crate::limits::EXCEPTION_DURATION_MAX;

impl Mutation<SecurityFeature> for wire::CreateExceptionRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        exception_name(&self.name).map(|_| Target::Named(self.name.clone()))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let check =
            CheckName::parse(find_check(&self.check)?.id).map_err(|error| Refusal::invalid(error.to_string()))?;
        let duration = self.duration.as_ref().ok_or_else(|| Refusal::invalid("`duration` is required"))?;
        let duration = parse_duration("duration", duration)?;
        if duration == Millis::ZERO || duration > EXCEPTION_DURATION_MAX {
            return Err(Refusal::invalid(format!("`duration` must be positive and at most {EXCEPTION_DURATION_MAX}")));
        }
        if !matches!(self.resource.as_str(), "" | "cluster") && !self.resource.contains('/') {
            return Err(Refusal::invalid(
                "`resource` must be a full name as `chancery security compliance check` prints it, such as \
                 `namespaces/default/keys/orders`",
            ));
        }
        let exception = ComplianceException {
            check,
            resource: (!self.resource.is_empty()).then(|| self.resource.clone()),
            owner: self.owner.clone(),
            reason: self.reason.clone(),
            expires: clock::now(context.state).wall.after(duration),
        };
        Ok(ComplianceCommand::CreateException { name: exception_name(&self.name)?, exception }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let name = exception_name(&self.name)?;
        let row = context.state.exception(&name).ok_or_else(|| Refusal::not_found(ResourceKind::Exception, &name))?;
        Ok(to_wire(context.state, &name, row))
    }
}

impl Mutation<SecurityFeature> for wire::DeleteExceptionRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        exception_name(&self.name).map(|_| Target::Named(self.name.clone()))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(ComplianceCommand::DeleteException(exception_name(&self.name)?).into())
    }
}

impl Query<SecurityFeature> for wire::ListExceptionsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let all = context.state.exceptions().map(|(name, row)| (name.to_string(), to_wire(&context.state, name, row)));
        let message = "chancery.compliance.v1.Exception";
        let (exceptions, next_page_token, detail) =
            page_by_name(&all.collect(), &self.filter, message, self.page_size, &self.page_token)?;
        Ok((wire::ListExceptionsResponse { exceptions, next_page_token }, detail))
    }
}

fn exception_name(name: &str) -> Result<ExceptionName, Refusal> {
    resource_name::cluster_scoped(name, "exceptions", ExceptionName::parse)
}

fn to_wire(state: &State, name: &ExceptionName, row: &Authored<ComplianceException>) -> wire::Exception {
    let exception = &row.value;
    let now = clock::now(state);
    wire::Exception {
        name: format!("exceptions/{name}"),
        check: exception.check.to_string(),
        resource: exception.resource.clone().unwrap_or_default(),
        owner: exception.owner.clone(),
        reason: exception.reason.clone(),
        expire_time: timestamp(row.expires().time(now)),
        expired: row.expires().has_passed(now),
        created_by: row.actor.to_string(),
        create_time: timestamp(row.updated.time(now)),
    }
}
