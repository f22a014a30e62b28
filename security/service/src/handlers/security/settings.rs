//! The `SecurityService` methods that read and change the settings of detection and response.

use std::collections::BTreeSet;

use audit::Detail;
use kernel::common::etag::etag;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::time::{duration, parse_duration};
use proto::security::v1 as wire;
use state::{Command, DetectionCommand, Reply, State};
use types::Refusal;

use super::rules::{enforceable_rule, existing_rule, rule_name};
use crate::SecurityFeature;

impl Query<SecurityFeature> for wire::GetSecuritySettingsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(target())
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        Ok((to_wire(&context.state), Detail::new()))
    }
}

impl Mutation<SecurityFeature> for wire::UpdateSecuritySettingsRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(target())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let mut settings = context.state.security_settings();
        for name in &self.unenforce_rules {
            if !settings.enforced_rules.remove(&rule_name(name)?) {
                existing_rule(context.state, name)?;
            }
        }
        for name in &self.enforce_rules {
            let rule = enforceable_rule(context.state, name)?;
            if self.unenforce_rules.contains(name) {
                return Err(Refusal::invalid(format!("rule `{rule}` is both enforced and unenforced: choose one")));
            }
            settings.enforced_rules.insert(rule);
        }
        settings.contained_max = self.max_contained.unwrap_or(settings.contained_max);
        settings.deferred_audit_sync = self.deferred_audit_sync.unwrap_or(settings.deferred_audit_sync);
        if let Some(length) = &self.response_duration {
            settings.response_duration = parse_duration("response_duration", length)?;
        }
        if let Some(length) = &self.learning_period {
            settings.learning_period = parse_duration("learning_period", length)?;
        }
        let mut enabled = BTreeSet::new();
        for name in &self.enable_rules {
            // A rule that an earlier build shipped can still be listed as disabled.
            if !settings.disabled_rules.remove(&rule_name(name)?) {
                existing_rule(context.state, name)?;
            }
            enabled.insert(name);
        }
        for name in &self.disable_rules {
            let rule = existing_rule(context.state, name)?;
            if detect::rules::is_mandatory(&rule) {
                return Err(Refusal::invalid(format!("rule `{rule}` always runs and cannot be disabled")));
            }
            if enabled.contains(name) {
                return Err(Refusal::invalid(format!("rule `{rule}` is both enabled and disabled: choose one")));
            }
            settings.disabled_rules.insert(rule);
        }
        context.require_etag(&self.etag, DetectionCommand::SetSettings(settings).into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(to_wire(context.state))
    }
}

fn target() -> Target {
    Target::Named("security/settings".to_owned())
}

fn to_wire(state: &State) -> wire::SecuritySettings {
    let settings = state.security_settings();
    wire::SecuritySettings {
        enforced_rules: settings.enforced_rules.iter().map(|rule| format!("rules/{rule}")).collect(),
        max_contained: settings.contained_max,
        response_duration: Some(duration(settings.response_duration)),
        learning_period: Some(duration(settings.learning_period)),
        disabled_rules: settings.disabled_rules.iter().map(|rule| format!("rules/{rule}")).collect(),
        deferred_audit_sync: settings.deferred_audit_sync,
        etag: etag(state, state.security_settings_revision()),
    }
}
