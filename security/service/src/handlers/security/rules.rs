//! The `DetectionService` methods for rules. Sigma is parsed on a blocking thread, never in `apply`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use audit::Detail;
use detect::rules::{RuleError, RuleInfo};
use kernel::common::etag::etag;
use kernel::common::resource_name;
use kernel::node::Node;
use kernel::node::unsealed::{ProposalError, UnsealedNode};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::time::timestamp;
use parking_lot::Mutex;
use proto::security::v1 as wire;
use state::rows::Authored;
use state::{Command, DetectionCommand, Reply, State};
use types::{Reason, Refusal, ResourceKind, RuleName};

use super::detection::page_by_name;
use crate::SecurityFeature;
use crate::limits::{RULE_BYTES_MAX, RULES_MAX};

/// Validation results by rule name and the hash of the text.
type Validations = BTreeMap<(RuleName, [u8; 32]), Result<RuleInfo, RuleError>>;

static SHIPPED: LazyLock<Vec<RuleInfo>> = LazyLock::new(detect::rules::catalog);
/// Keeps lists and responses from parsing the same rules again.
static VALIDATIONS: Mutex<Validations> = Mutex::new(BTreeMap::new());

impl Mutation<SecurityFeature> for wire::SetRuleRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        rule_name(&self.name).map(|_| Target::Named(self.name.clone()))
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        Ok(Mutation::<SecurityFeature>::prepare_step(self, unsealed, &unsealed.state()).await?)
    }

    async fn prepare_step(&self, _unsealed: &UnsealedNode, _state: &State) -> Result<Prepared, Refusal> {
        let name = self.name.clone();
        let text = self.text.clone();
        run_blocking(move || check_rule(&rule_name(&name)?, &text)).await.map(|()| Prepared::default())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let command = DetectionCommand::SetRule { name: rule_name(&self.name)?, text: self.text.clone() };
        context.require_etag(&self.etag, command.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let name = rule_name(&self.name)?;
        let row = context.state.rule(&name).ok_or_else(|| Refusal::not_found(ResourceKind::Rule, &name))?;
        Ok(stored_to_wire(context.state, &name, row))
    }
}

impl Mutation<SecurityFeature> for wire::DeleteRuleRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        rule_name(&self.name).map(|_| Target::Named(self.name.clone()))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = rule_name(&self.name)?;
        if context.state.rule(&name).is_none() && is_shipped(&name) {
            return Err(Refusal::invalid(format!(
                "rule `{name}` is shipped with Chancery and cannot be deleted: disable it"
            )));
        }
        context.require_etag(&self.etag, DetectionCommand::DeleteRule(name).into())
    }
}

impl Query<SecurityFeature> for wire::ListRulesRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let state = State::clone(&context.state);
        let rules = run_blocking(move || {
            let shipped = SHIPPED.iter().map(|info| wire::Rule { shipped: true, ..to_wire(&state, info.clone()) });
            let stored = state.rules().map(|(name, row)| stored_to_wire(&state, name, row));
            Ok(shipped.chain(stored).map(|rule| (rule.name.clone(), rule)).collect::<BTreeMap<_, _>>())
        });
        let rules = rules.await?;
        let message = "chancery.security.v1.Rule";
        let (rules, next_page_token, detail) =
            page_by_name(&rules, &self.filter, message, self.page_size, &self.page_token)?;
        Ok((wire::ListRulesResponse { rules, next_page_token }, detail))
    }
}

/// Parses `rules/{rule}`.
pub(super) fn rule_name(name: &str) -> Result<RuleName, Refusal> {
    resource_name::cluster_scoped(name, "rules", RuleName::parse)
}

/// Parses the name of a shipped or user-written rule that exists.
pub(super) fn existing_rule(state: &State, name: &str) -> Result<RuleName, Refusal> {
    let name = rule_name(name)?;
    if is_shipped(&name) || state.rule(&name).is_some() {
        Ok(name)
    } else {
        Err(Refusal::not_found(ResourceKind::Rule, &name))
    }
}

/// Like [`existing_rule`], for a rule that must have response steps.
pub(super) fn enforceable_rule(state: &State, name: &str) -> Result<RuleName, Refusal> {
    let name = existing_rule(state, name)?;
    let has_steps = match state.rule(&name) {
        Some(row) => !stored_to_wire(state, &name, row).steps.is_empty(),
        None => SHIPPED.iter().any(|info| info.name == name && !info.steps.is_empty()),
    };
    if !has_steps {
        let advice =
            "limit volume with `chancery key update --budget`, or add `chancery.response` to a rule of your own";
        return Err(Refusal::invalid(format!(
            "rule `{name}` has no response steps, so it cannot be enforced: {advice}"
        )));
    }
    Ok(name)
}

fn is_shipped(name: &RuleName) -> bool {
    SHIPPED.iter().any(|info| info.name == *name)
}

fn check_rule(name: &RuleName, text: &str) -> Result<(), Refusal> {
    if is_shipped(name) {
        return Err(Refusal::invalid(format!("`{name}` is the name of a shipped rule: choose another name")));
    }
    if text.len() > RULE_BYTES_MAX {
        let message = format!("rule `{name}` is larger than {RULE_BYTES_MAX} bytes: split it into several");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    validate(name, text).map(drop).map_err(|error| Refusal::invalid(format!("rule `{name}` is invalid: {error}")))
}

fn validate(name: &RuleName, text: &str) -> Result<RuleInfo, RuleError> {
    let key = (name.clone(), crypto::hash::sha256(text.as_bytes()));
    if let Some(known) = VALIDATIONS.lock().get(&key) {
        return known.clone();
    }
    let result = detect::rules::validate(name, text);
    let mut validations = VALIDATIONS.lock();
    if validations.len() >= 2 * RULES_MAX {
        validations.clear();
    }
    validations.insert(key, result.clone());
    result
}

async fn run_blocking<T: Send + 'static>(
    task: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    let result = tokio::task::spawn_blocking(task).await;
    result.map_err(|_| Refusal::new(Reason::Internal, "the task that parses rules failed"))?
}

fn stored_to_wire(state: &State, name: &RuleName, row: &Authored<String>) -> wire::Rule {
    let rule = match validate(name, &row.value) {
        Ok(info) => to_wire(state, info),
        Err(error) => wire::Rule { name: format!("rules/{name}"), error: error.to_string(), ..wire::Rule::default() },
    };
    wire::Rule {
        text: row.value.clone(),
        updated_by: row.actor.to_string(),
        update_time: timestamp(row.updated.wall),
        etag: etag(state, row.revision),
        ..rule
    }
}

fn to_wire(state: &State, info: RuleInfo) -> wire::Rule {
    wire::Rule {
        name: format!("rules/{}", info.name),
        title: info.title,
        description: info.description,
        severity: info.severity.to_string(),
        technique: info.technique,
        steps: info.steps.iter().map(ToString::to_string).collect(),
        disabled: state.security_settings().disabled_rules.contains(&info.name),
        enforced: state.security_settings().enforced_rules.contains(&info.name),
        text: info.text,
        ..wire::Rule::default()
    }
}
