//! `chancery auth group`: manages groups, which role bindings and policies can refer to.

use chancery_client::proto::access::v1::{
    CreateGroupRequest, DeleteGroupRequest, GetGroupRequest, Group, ListGroupsRequest, UpdateGroupRequest,
};
use clap::{ArgGroup, Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::{parse_cluster_scoped_name, short_name};
use cli_common::output::fields::{format_fields, or_dash, table_time};
use cli_common::output::{Columns, counted, note};
use cli_common::{Context, Failure};
use types::{GroupName, Member, Reason, ResourceKind};

use crate::shared::unregistered;

/// Subcommands of `group`.
#[derive(Subcommand, Debug)]
pub(crate) enum GroupCommand {
    /// Create a group
    Create(CreateArgs),
    /// Add or remove members, or change the description
    Update(UpdateArgs),
    /// List the groups
    List(FilterArgs),
    /// Show a group's members
    Describe(GroupNameArgs),
    /// Delete a group and its role bindings
    Delete(GroupNameArgs),
}

/// Arguments of `auth group create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the group: lowercase letters, digits and hyphens
    #[arg(value_parser = parse_name)]
    name: String,
    /// operators/NAME, users/PROVIDER/NAME, agents/NAME, a SPIFFE ID, identityProviders/PROVIDER/groups/GROUP for the
    /// users in an identity provider's group, or attestors/NAME for the agents that an attestor admitted; may be
    /// repeated
    #[arg(long = "member", value_name = "MEMBER", value_parser = parse_member)]
    members: Vec<String>,
    /// What the group is for
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

/// Arguments of `auth group update`.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("changes").required(true).multiple(true))]
pub(crate) struct UpdateArgs {
    /// NAME, or groups/NAME
    #[arg(value_parser = parse_name)]
    name: String,
    /// Add this member, written as for `auth group create --member`; may be repeated
    #[arg(long, value_name = "MEMBER", value_parser = parse_member, group = "changes")]
    add: Vec<String>,
    /// Remove this member; may be repeated
    #[arg(long, value_name = "MEMBER", value_parser = parse_member, group = "changes")]
    remove: Vec<String>,
    /// What the group is for
    #[arg(long, value_name = "TEXT", group = "changes")]
    description: Option<String>,
}

/// Arguments of the commands that take only a group name.
#[derive(Args, Debug)]
pub(crate) struct GroupNameArgs {
    /// NAME, or groups/NAME
    #[arg(value_parser = parse_name)]
    name: String,
}

const GROUP_COLUMNS: Columns<Group> = &[
    ("GROUP", |group| short_name(&group.name).to_owned()),
    ("MEMBERS", |group| group.members.len().to_string()),
    ("UPDATED", |group| table_time(group.update_time.as_ref())),
    ("DESCRIPTION", |group| or_dash(&group.description)),
];

fn group_text(group: &Group) -> String {
    let mut fields = vec![
        ("name", group.name.clone()),
        ("description", or_dash(&group.description)),
        ("updated", table_time(group.update_time.as_ref())),
        ("etag", group.etag.clone()),
    ];
    fields.extend(group.members.iter().map(|member| ("member", member.clone())));
    format_fields(&fields)
}

/// Runs a `group` subcommand.
pub(crate) async fn run(command: GroupCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        GroupCommand::Create(args) => create(args, context).await,
        GroupCommand::Update(args) => update(args, context).await,
        GroupCommand::List(args) => list(args, context).await,
        GroupCommand::Describe(args) => describe(args.name, context).await,
        GroupCommand::Delete(args) => delete(args.name, context).await,
    };
    result.map_err(|failure| {
        failure
            .hint_for(Reason::NotFound, "chancery auth group list")
            .hint_if_missing(ResourceKind::GroupMember, "chancery auth group describe")
            .hint_if_missing(ResourceKind::Operator, "chancery auth operator list")
            .hint_if_missing(ResourceKind::Agent, "chancery agent list")
            .hint_if_missing(ResourceKind::IdentityProvider, "chancery auth identity-provider list")
            .hint_if_missing(ResourceKind::Attestor, "chancery agent attestor list")
            .hint_for(Reason::AlreadyExists, "chancery auth group update")
    })
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let request = CreateGroupRequest {
        group_id: short_name(&args.name).to_owned(),
        members: args.members,
        description: args.description.unwrap_or_default(),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let client = context.client().await?;
    let warnings = unregistered::warnings(&client, &request.members).await;
    let created = client.groups().create(request).await?;
    warnings.iter().for_each(|warning| note(warning));
    print_result(context, "created", created)
}

async fn update(args: UpdateArgs, context: &Context) -> Result<(), Failure> {
    let request = UpdateGroupRequest {
        name: args.name,
        add_members: args.add,
        remove_members: args.remove,
        description: args.description,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let client = context.client().await?;
    let warnings = unregistered::warnings(&client, &request.add_members).await;
    let updated = client.groups().update(request).await?;
    warnings.iter().for_each(|warning| note(warning));
    print_result(context, "updated", updated)
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let groups = context.client().await?.groups();
    let request = ListGroupsRequest { filter: args.filter, ..Default::default() };
    context.print_messages(fetch_all(request, &groups).await?, GROUP_COLUMNS)
}

async fn describe(name: String, context: &Context) -> Result<(), Failure> {
    let group = context.client().await?.groups().get(GetGroupRequest { name }).await?;
    context.print_message(&group, group_text)
}

async fn delete(name: String, context: &Context) -> Result<(), Failure> {
    let groups = context.client().await?.groups();
    let current = groups.get(GetGroupRequest { name: name.clone() }).await?;
    // The etag makes the delete fail if the group has changed since it was read.
    let request =
        DeleteGroupRequest { name, etag: current.etag.clone(), validate_only: context.dry_run(), ..Default::default() };
    groups.delete(request).await?;
    print_result(context, "deleted", current)
}

fn print_result(context: &Context, action: &str, group: Group) -> Result<(), Failure> {
    let text = format!("{action} {} with {}", group.name, counted(group.members.len() as u64, "member"));
    context.print_message_as(&group, &text)
}

/// Parses the short or full name of a group, and returns the full name.
fn parse_name(text: &str) -> Result<String, String> {
    parse_cluster_scoped_name(text, "groups", GroupName::parse)
}

fn parse_member(text: &str) -> Result<String, String> {
    let member = Member::parse(text).ok_or_else(|| format!("`{text}` cannot be a member: use {}", Member::FORMS))?;
    Ok(member.to_string())
}
