//! `chancery policy delete` and `mark-reviewed`. Each makes one change, which succeeds or fails as a whole.

use std::collections::BTreeMap;

use chancery_client::proto::access::v1::{ApplyPoliciesRequest, PolicyChanges};
use clap::Args;
use cli_common::input::values::short_name;
use cli_common::{Context, Failure};
use serde_json::json;
use types::{Cause, PolicyName};

use super::stored::{self, ParentArgs};

/// Arguments of `policy delete` and `policy mark-reviewed`.
#[derive(Args, Debug)]
pub(crate) struct NamesArgs {
    /// The names of the policies
    #[arg(value_name = "NAME", required = true)]
    names: Vec<PolicyName>,
    #[command(flatten)]
    parent: ParentArgs,
}

pub(super) async fn delete(args: NamesArgs, context: &Context) -> Result<(), Failure> {
    let changes = |texts: BTreeMap<_, _>| PolicyChanges { delete: texts.into_keys().collect(), set: BTreeMap::new() };
    change(args, changes, "deleted", context).await
}

/// Stores the same texts again, which records the caller and the time.
pub(super) async fn mark_reviewed(args: NamesArgs, context: &Context) -> Result<(), Failure> {
    change(args, |set| PolicyChanges { set, delete: Vec::new() }, "reviewed", context).await
}

/// Sends the result of `changes` for the stored texts of the named policies, unless those have changed in between.
async fn change(
    args: NamesArgs,
    changes: fn(BTreeMap<String, String>) -> PolicyChanges,
    result: &str,
    context: &Context,
) -> Result<(), Failure> {
    let parent = args.parent.scope(context);
    let client = context.client().await?;
    let current = stored::fetch(&client, &parent).await?;
    let mut texts = BTreeMap::new();
    for name in args.names.iter().map(PolicyName::as_str) {
        let found = current.policies.iter().find(|stored| short_name(&stored.name) == name);
        texts.insert(name.to_owned(), found.ok_or_else(|| stored::not_found(name, &parent))?.text.clone());
    }
    let (items, lines): (Vec<_>, Vec<_>) =
        texts.keys().map(|name| (json!({ "name": name, "result": result }), format!("{result} {name}"))).unzip();
    let request = ApplyPoliciesRequest {
        parent: parent.to_string(),
        changes: Some(changes(texts)),
        validate_only: context.dry_run(),
        etag: current.etag,
        ..Default::default()
    };
    let applied = client.policies().apply(request).await;
    applied.map_err(|error| Failure::from(error).hint_for_cause(Cause::EtagMismatch, "run the command again"))?;
    context.print_as(&items, &lines.join("\n"))
}
