//! `chancery apply`: makes the cluster match manifest files (docs/operate/gitops.md).
//!
//! The command keeps no state. Each run plans against the live cluster, so a run after an interruption plans exactly
//! the steps that remain, and finds their approval again.

mod approval;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use chancery_client::api::request_id;
use chancery_client::proto::access::v1::ApplyPoliciesRequest;
use chancery_client::proto::cluster::v1::{
    Approval, ExecutePlanRequest, Step, StepError, ValidatePlanRequest, ValidatePlanResponse,
};
use clap::Args;
use cli_common::input::text_file::read_text;
use cli_common::input::values::short_name;
use cli_common::manifests::{Connection, find_files};
use cli_common::output::progress::Spinner;
use cli_common::output::{Format, counted, note, print_line, printable};
use cli_common::{Context, Exit, Failure};
use manifest::{Change, File, Manifest, Plan};
use prost::Message as _;
use serde_json::json;
use types::approvals::is_atomic;
use types::limits::{PLAN_BYTES_MAX, PLAN_STEPS_MAX};
use types::{Action, PolicyName, Reason, Refusal, Scope};

/// How often progress is printed if stderr is not a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Arguments of `apply`.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// Files (YAML, JSON or NAME.cedar), directories with their subdirectories, or - for stdin
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Also delete what the files do not declare, within their `kind: Scope` documents; keys are never deleted
    #[arg(long)]
    prune: bool,
    /// Change nothing, and exit with 11 if the cluster differs from the files; needs only read access
    #[arg(long)]
    check: bool,
    /// Request the approval that the changes need, but do not apply them
    #[arg(long, conflicts_with = "check")]
    request_only: bool,
    /// Put policies that name no namespace in the cluster instead of in --namespace
    #[arg(long)]
    cluster_wide: bool,
}

pub(crate) async fn run(args: ApplyArgs, context: &Context) -> Result<(), Failure> {
    let files = read_files(&args.paths)?;
    let scope = if args.cluster_wide { Scope::Cluster } else { Scope::Namespace(context.namespace().clone()) };
    let mut connection = Connection::new(&context.client().await?, context);
    let manifest = Manifest::parse(&files, &scope).map_err(|error| connection.explain(error))?;
    let plan = manifest::plan(&connection, &manifest, args.prune).await.map_err(|error| connection.explain(error))?;
    if context.format() == Format::Table {
        print_line(&diff_text(&plan))?;
    }
    plan.notes.iter().for_each(|text| note(&format!("note: {text}")));
    plan.steps.iter().filter(|step| step.action == Action::ApplyPolicies).for_each(warn_about_policies);
    let report = |result: &str, approval: Option<&Approval>| {
        let Plan { changes, unchanged, kept, .. } = &plan;
        let approval = approval.map(|approval| &approval.name);
        let view =
            json!({ "result": result, "changes": changes, "unchanged": unchanged, "kept": kept, "approval": approval });
        context.print_as(&view, "")
    };
    if args.check && !(plan.steps.is_empty() && plan.kept.is_empty()) {
        report("drift", None)?;
        return Err(Failure::new(Exit::Drift, "the cluster differs from the files"));
    }
    if plan.steps.is_empty() {
        return report("unchanged", None);
    }
    let (steps, validated) = validate(&connection, &plan).await?;
    if context.dry_run() {
        if validated.requires_approval {
            note("note: these changes need approval");
        }
        return report("planned", validated.approval.as_ref());
    }
    let approval = approval::find_or_request(&connection, &plan, steps, validated).await?;
    if let Some(instructions) = approval.as_ref().and_then(approval::instructions) {
        report("waiting", approval.as_ref())?;
        if args.request_only {
            note(&instructions);
            return Ok(());
        }
        let failure = Failure::from_item_refusal(Refusal::new(Reason::ApprovalRequired, instructions));
        return Err(failure.hint("repeat the command once it is approved"));
    }
    if args.request_only {
        note("no further approval is needed; to apply the changes, repeat the command without `--request-only`");
        return report("planned", approval.as_ref());
    }
    match approval.as_ref().filter(|_| is_atomic(plan.steps.iter().map(|step| step.action))) {
        Some(approval) => execute_together(&connection, &plan, approval).await?,
        None => execute(&connection, &plan).await?,
    }
    let under = approval.as_ref().map(|approval| format!(" under {}", approval.name)).unwrap_or_default();
    note(&format!("applied {}{under}", counted(plan.changes.len() as u64, "change")));
    report("applied", approval.as_ref())
}

fn read_files(paths: &[PathBuf]) -> Result<Vec<File>, Failure> {
    let mut files = Vec::new();
    for path in paths {
        let found = if path.is_dir() { find_files(path)? } else { [path.clone()].into() };
        if found.is_empty() {
            let message = format!("`{}` has no .yaml, .json or .cedar file", path.display());
            return Err(Failure::new(Exit::Invalid, message));
        }
        for path in found {
            files.push(File { text: read_text(&path)?, path: path.to_string_lossy().into_owned() });
        }
    }
    Ok(files)
}

fn diff_text(plan: &Plan) -> String {
    let kept = plan.kept.iter().map(|text| format!("! {text}"));
    let summary = match plan.changes.as_slice() {
        [] => format!("{} unchanged", plan.unchanged),
        changes => format!("{}; {} unchanged", manifest::summary(changes), plan.unchanged),
    };
    plan.changes.iter().map(Change::to_string).chain(kept).chain([summary]).collect::<Vec<_>>().join("\n")
}

/// Prints the warnings about the policies that a step sets. The cluster reports their errors.
fn warn_about_policies(step: &manifest::Step) {
    let ApplyPoliciesRequest { parent, changes, .. } = ApplyPoliciesRequest::decode(&*step.request).unwrap_or_default();
    let document = |(name, text): (String, _)| Some(policy::Document { name: PolicyName::parse(&name).ok()?, text });
    let documents: Vec<_> = changes.unwrap_or_default().set.into_iter().filter_map(document).collect();
    let scope = Scope::parse(&parent).unwrap_or(Scope::Cluster);
    for warning in policy::validate(scope.namespace(), &documents).unwrap_or_default() {
        note(&printable(&format!("warning: {scope}: policy {warning}")));
    }
}

/// Has the cluster try all steps on a copy of its state. Returns them as the API takes them.
async fn validate(connection: &Connection, plan: &Plan) -> Result<(Vec<Step>, ValidatePlanResponse), Failure> {
    let size: usize = plan.steps.iter().map(|step| step.request.len()).sum();
    if plan.steps.len() > PLAN_STEPS_MAX || size > PLAN_BYTES_MAX {
        let limit = format!("{PLAN_STEPS_MAX} steps and {} MiB", PLAN_BYTES_MAX >> 20);
        let message = format!("nothing was changed: one run can have at most {limit} of changes");
        return Err(Failure::new(Exit::Invalid, message).hint("apply one directory at a time"));
    }
    let to_wire =
        |step: &manifest::Step| Step { action: step.action.as_str().to_owned(), request: step.request.clone() };
    let steps: Vec<Step> = plan.steps.iter().map(to_wire).collect();
    let spinner = Spinner::start();
    spinner.set_message(format!("validating {}", counted(plan.changes.len() as u64, "change")));
    let validated = connection.client.approvals().validate_plan(ValidatePlanRequest { steps: steps.clone() }).await;
    let validated = validated.map_err(|error| {
        Failure::from(error).map_text(|text| name_denied_step(plan, text).unwrap_or_else(|| text.to_owned()))
    });
    let validated = validated.map_err(|failure| failure.append("nothing was changed"))?;
    let Some(first) = validated.errors.first() else { return Ok((steps, validated)) };
    let describe = |StepError { step, reason, message }: &StepError| {
        printable(&format!("{}: {message} ({reason})", locate(plan, *step as usize, message)))
    };
    let errors: Vec<String> = validated.errors.iter().map(describe).collect();
    let reason = Reason::parse(&first.reason).unwrap_or(Reason::Internal);
    Err(Failure::from_item_refusal(Refusal::new(reason, format!("nothing was changed:\n  {}", errors.join("\n  ")))))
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
async fn execute(connection: &Connection, plan: &Plan) -> Result<(), Failure> {
    let (mut spinner, mut last_printed) = (Spinner::start(), Instant::now());
    for (index, step) in plan.steps.iter().enumerate() {
        let done = plan.changes.partition_point(|change| change.step < index);
        let progress = format!("applied {done} of {} changes", plan.changes.len());
        if last_printed.elapsed() >= PROGRESS_INTERVAL {
            spinner.announce(progress.clone());
            last_printed = Instant::now();
        }
        spinner.set_message(progress.clone());
        if let Err(error) = connection.send(step.action, step.with_request_id(&request_id())).await {
            let failure = Failure::from(error);
            let place = locate(plan, index, failure.message());
            return Err(failure.with_prefix(&place).append(&format!("{progress}; repeat the command to continue")));
        }
    }
    Ok(())
}

/// Replaces the number at the start of `step 3: denied` with the step's file and resource.
fn name_denied_step(plan: &Plan, text: &str) -> Option<String> {
    let (number, message) = text.strip_prefix("step ")?.split_once(": ")?;
    Some(format!("{}: {message}", locate(plan, number.parse::<usize>().ok()?.checked_sub(1)?, message)))
}

/// Names the file and the resource of a failed step. Of a step with several resources, it names the first one that
/// `message` mentions.
fn locate(plan: &Plan, step: usize, message: &str) -> String {
    let changes: Vec<&Change> = plan.changes.iter().filter(|change| change.step == step).collect();
    let mut words = message.split(|c: char| !c.is_alphanumeric() && !matches!(c, '-' | '_'));
    let mentioned = words.find_map(|word| changes.iter().find(|change| short_name(&change.name) == word));
    let Some(Change { file, kind, name, .. }) = mentioned.or(changes.first()) else {
        return format!("step {}", step + 1);
    };
    let separator = if file.is_empty() { "" } else { ": " };
    let others = match (mentioned, changes.len()) {
        (None, count @ 2..) => format!(" and {} more", count - 1),
        _ => String::new(),
    };
    format!("{file}{separator}{kind} {name}{others}")
}
