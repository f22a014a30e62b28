//! `chancery policy apply` and `delete`. Each makes one change, which succeeds or fails as a whole.

use std::path::PathBuf;

use chancery_client::Client;
use chancery_client::proto::access::v1::{ApplyPoliciesRequest, Policy, PolicyChanges};
use clap::Args;
use cli_common::input::values::short_name;
use cli_common::{Context, Failure};
use policy::Document;
use serde::Serialize;
use types::{Cause, PolicyName, Scope};

use super::files::Files;
use super::stored::{self, ParentArgs};

/// Arguments of `policy apply`.
#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    /// Policy files (NAME.cedar), or directories that contain them
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    parent: ParentArgs,
    /// Also delete the policies that are not among the files
    #[arg(long)]
    prune: bool,
    /// Also apply unchanged policies, to record that they were reviewed
    #[arg(long)]
    mark_reviewed: bool,
}

/// Arguments of `policy delete`.
#[derive(Args, Debug)]
pub(crate) struct DeleteArgs {
    /// The names of the policies
    #[arg(value_name = "NAME", required = true)]
    names: Vec<PolicyName>,
    #[command(flatten)]
    parent: ParentArgs,
}

/// What happens to each policy, and the changes to send.
#[derive(Default, Debug)]
pub(super) struct Plan {
    steps: Vec<Step>,
    pub(super) changes: PolicyChanges,
}

#[derive(Serialize, Debug)]
struct Step {
    name: String,
    result: &'static str,
}

impl Plan {
    /// Compares files with the stored policies.
    pub(super) fn new(files: &[Document], stored: &[Policy], prune: bool, mark_reviewed: bool) -> Self {
        let mut plan = Self::default();
        for file in files {
            let result = match stored.iter().find(|stored| short_name(&stored.name) == file.name.as_str()) {
                None => "created",
                Some(stored) if stored.text != file.text => "updated",
                Some(_) if mark_reviewed => "reviewed",
                Some(_) => "unchanged",
            };
            if result != "unchanged" {
                plan.changes.set.insert(file.name.to_string(), file.text.clone());
            }
            plan.steps.push(Step { name: file.name.to_string(), result });
        }
        for name in stored.iter().map(|stored| short_name(&stored.name)) {
            if prune && files.iter().all(|file| file.name.as_str() != name) {
                plan.delete(name);
            }
        }
        plan
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.set.is_empty() && self.changes.delete.is_empty()
    }

    fn delete(&mut self, name: &str) {
        self.changes.delete.push(name.to_owned());
        self.steps.push(Step { name: name.to_owned(), result: "deleted" });
    }

    /// Sends the changes, unless the stored policies no longer have `etag`, and prints the steps.
    async fn execute(self, client: &Client, parent: &Scope, etag: String, context: &Context) -> Result<(), Failure> {
        if !self.is_empty() {
            let request = ApplyPoliciesRequest {
                parent: parent.to_string(),
                changes: Some(self.changes),
                validate_only: context.dry_run(),
                etag,
                ..Default::default()
            };
            client
                .policies()
                .apply(request)
                .await
                .map_err(|error| Failure::from(error).hint_for_cause(Cause::EtagMismatch, "run the command again"))?;
        }
        let lines: Vec<String> = self.steps.iter().map(|step| format!("{} {}", step.result, step.name)).collect();
        context.print_as(&self.steps, &lines.join("\n"))
    }
}

pub(super) async fn run(args: ApplyArgs, context: &Context) -> Result<(), Failure> {
    let parent = args.parent.scope(context);
    let files = Files::read_valid(&args.paths, &parent)?;
    let client = context.client().await?;
    let current = stored::fetch(&client, &parent).await?;
    let plan = Plan::new(&files.documents, &current.policies, args.prune, args.mark_reviewed);
    plan.execute(&client, &parent, current.etag, context).await
}

pub(super) async fn delete(mut args: DeleteArgs, context: &Context) -> Result<(), Failure> {
    let parent = args.parent.scope(context);
    let client = context.client().await?;
    let current = stored::fetch(&client, &parent).await?;
    let mut plan = Plan::default();
    args.names.sort();
    args.names.dedup();
    for name in args.names.iter().map(PolicyName::as_str) {
        if current.policies.iter().all(|stored| short_name(&stored.name) != name) {
            return Err(stored::not_found(name, &parent));
        }
        plan.delete(name);
    }
    plan.execute(&client, &parent, current.etag, context).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_sends_only_what_changed() {
        let file = |name: &str| Document { name: name.parse().expect("name"), text: "a".into() };
        let stored = |name: &str, text: &str| Policy {
            name: format!("namespaces/pay/policies/{name}"),
            text: text.into(),
            ..Policy::default()
        };
        let files = ["new", "edit", "same"].map(file);
        let stored = [stored("edit", "b"), stored("same", "a"), stored("x", "")];
        for (prune, mark_reviewed, results, set, delete) in [
            (false, false, "created updated unchanged", "edit new", ""),
            (true, false, "created updated unchanged deleted", "edit new", "x"),
            (false, true, "created updated reviewed", "edit new same", ""),
        ] {
            let plan = Plan::new(&files, &stored, prune, mark_reviewed);
            assert_eq!(plan.steps.iter().map(|step| step.result).collect::<Vec<_>>().join(" "), results);
            assert_eq!(plan.changes.set.into_keys().collect::<Vec<_>>().join(" "), set);
            assert_eq!(plan.changes.delete.join(" "), delete);
        }
    }
}
