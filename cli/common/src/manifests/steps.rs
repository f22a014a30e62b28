//! Validates and executes the steps of a plan.

use std::time::{Duration, Instant};

use chancery_client::api::request_id;
use chancery_client::proto::cluster::v1::{
    Approval, ExecutePlanRequest, Step, StepError, ValidatePlanRequest, ValidatePlanResponse,
};
use manifest::{Change, Plan};
use types::approvals::is_atomic;
use types::limits::{PLAN_BYTES_MAX, PLAN_STEPS_MAX};
use types::{Reason, Refusal};

use super::Connection;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::values::short_name;
use crate::output::progress::Spinner;
use crate::output::{counted, printable};

/// How often progress is printed if stderr is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Has the cluster try all steps on a copy of its state. The response lists those that it refuses.
pub async fn try_steps(connection: &Connection, plan: &Plan) -> Result<ValidatePlanResponse, Failure> {
    let size: usize = plan.steps.iter().map(|step| step.request.len()).sum();
    if plan.steps.len() > PLAN_STEPS_MAX || size > PLAN_BYTES_MAX {
        let limit = format!("{PLAN_STEPS_MAX} steps and {} MiB", PLAN_BYTES_MAX >> 20);
        let message = format!("nothing was changed: one run can have at most {limit} of changes");
        return Err(Failure::new(Exit::Invalid, message).hint("apply one part at a time"));
    }
    let spinner = Spinner::start();
    spinner.set_message(format!("validating {}", counted(plan.changes.len() as u64, "change")));
    let validated = connection.client.approvals().validate_plan(ValidatePlanRequest { steps: to_wire(plan) }).await;
    let validated = validated.map_err(|error| {
        Failure::from(error).map_text(|text| name_denied_step(plan, text).unwrap_or_else(|| text.to_owned()))
    });
    validated.map_err(|failure| failure.append("nothing was changed"))
}

/// Like [`try_steps`], but fails if the cluster refuses a step.
pub async fn validate(connection: &Connection, plan: &Plan) -> Result<ValidatePlanResponse, Failure> {
    let validated = try_steps(connection, plan).await?;
    let Some(first) = validated.errors.first() else { return Ok(validated) };
    let describe = |StepError { step, reason, message }: &StepError| {
        printable(&format!("{}: {message} ({reason})", locate(plan, *step as usize, message)))
    };
    let errors: Vec<String> = validated.errors.iter().map(describe).collect();
    let reason = Reason::parse(&first.reason).unwrap_or(Reason::Internal);
    Err(Failure::from_item_refusal(Refusal::new(reason, format!("nothing was changed:\n  {}", errors.join("\n  ")))))
}

/// Executes the steps, under their signed approval if they need one.
pub async fn execute(connection: &Connection, plan: &Plan, approval: Option<&Approval>) -> Result<(), Failure> {
    match approval.filter(|_| is_atomic(plan.steps.iter().map(|step| step.action))) {
        Some(approval) => execute_together(connection, plan, approval).await,
        None => execute_each(connection, plan).await,
    }
}

/// Returns the change that the error of a step is about: the first that `message` mentions, or else the step's first.
pub fn culprit<'a>(plan: &'a Plan, step: usize, message: &str) -> Option<&'a Change> {
    let mut changes = plan.changes.iter().filter(|change| change.step == step);
    let mentioned = words(message).find_map(|word| changes.clone().find(|change| short_name(&change.name) == word));
    mentioned.or_else(|| changes.next())
}

/// Returns the steps as the API takes them.
pub(super) fn to_wire(plan: &Plan) -> Vec<Step> {
    let convert =
        |step: &manifest::Step| Step { action: step.action.as_str().to_owned(), request: step.request.clone() };
    plan.steps.iter().map(convert).collect()
}

/// Has the cluster execute all steps of an approval in one log entry.
async fn execute_together(connection: &Connection, plan: &Plan, approval: &Approval) -> Result<(), Failure> {
    let spinner = Spinner::start();
    spinner.set_message(format!("applying {}", counted(plan.changes.len() as u64, "change")));
    let request = ExecutePlanRequest { name: approval.name.clone(), ..Default::default() };
    connection.client.approvals().execute_plan(request).await.map(drop).map_err(|error| {
        Failure::from(error).map_text(|text| name_denied_step(plan, text).unwrap_or_else(|| text.to_owned()))
    })
}

/// Sends the steps in order, and stops at the first failure.
async fn execute_each(connection: &Connection, plan: &Plan) -> Result<(), Failure> {
    let mut spinner = Spinner::start();
    let mut last_printed = Instant::now();
    let total = plan.changes.len();
    for (index, step) in plan.steps.iter().enumerate() {
        let done = plan.changes.partition_point(|change| change.step < index);
        let progress = format!("applying change {} of {total}", total.min(done + 1));
        if last_printed.elapsed() >= PROGRESS_INTERVAL {
            spinner.announce(progress.clone());
            last_printed = Instant::now();
        }
        spinner.set_message(progress);
        if let Err(error) = connection.send(step.action, step.with_request_id(&request_id())).await {
            let failure = Failure::from(error);
            let place = locate(plan, index, failure.message());
            let advice = format!("applied {done} of {total} changes; repeat the command to continue");
            return Err(failure.with_prefix(&place).append(&advice));
        }
    }
    Ok(())
}

/// Replaces the number at the start of `step 3: denied` with the step's file and resource.
fn name_denied_step(plan: &Plan, text: &str) -> Option<String> {
    let (number, message) = text.strip_prefix("step ")?.split_once(": ")?;
    Some(format!("{}: {message}", locate(plan, number.parse::<usize>().ok()?.checked_sub(1)?, message)))
}

/// Names the file and the resource of a failed step.
fn locate(plan: &Plan, step: usize, message: &str) -> String {
    let Some(Change { file, kind, name, .. }) = culprit(plan, step, message) else {
        return format!("step {}", step + 1);
    };
    let separator = if file.is_empty() { "" } else { ": " };
    let others = match plan.changes.iter().filter(|change| change.step == step).count() {
        count @ 2.. if words(message).all(|word| word != short_name(name)) => format!(" and {} more", count - 1),
        _ => String::new(),
    };
    format!("{file}{separator}{kind} {name}{others}")
}

fn words(message: &str) -> impl Iterator<Item = &str> {
    message.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_'))
}
