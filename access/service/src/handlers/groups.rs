//! `GroupService`: manages groups and their members.

use std::collections::BTreeSet;

use audit::Detail;
use kernel::common::etag::etag;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::timestamp;
use proto::access::v1 as wire;
use state::{Command, GroupCommand, Reply, State, rows};
use types::{GroupName, Member, Principal, Reason, Refusal, ResourceKind};

use super::roles::check_may_manage_admin;
use crate::AccessFeature;
use crate::limits::GROUP_MEMBERS_MAX;

impl Mutation<AccessFeature> for wire::CreateGroupRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.members, GROUP_MEMBERS_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_id(&self.group_id).map(|name| target(&name))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Group(GroupCommand::Create {
            name: parse_id(&self.group_id)?,
            members: parse_members(context.state, &self.members)?,
            description: self.description.clone(),
        }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Group, Refusal> {
        group_response(context.state, &parse_id(&self.group_id)?)
    }
}

impl Mutation<AccessFeature> for wire::UpdateGroupRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.add_members, GROUP_MEMBERS_MAX);
        trim(&mut self.remove_members, GROUP_MEMBERS_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::group(&self.name).map(|name| target(&name))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = resource_name::group(&self.name)?;
        check_may_change(context, &name)?;
        let add = parse_members(context.state, &self.add_members)?;
        let remove = parse_members(context.state, &self.remove_members)?;
        let update = GroupCommand::Update { name, add, remove, description: self.description.clone() };
        context.require_etag(&self.etag, Command::Group(update))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Group, Refusal> {
        group_response(context.state, &resource_name::group(&self.name)?)
    }
}

impl Mutation<AccessFeature> for wire::DeleteGroupRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::group(&self.name).map(|name| target(&name))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = resource_name::group(&self.name)?;
        check_may_change(context, &name)?;
        context.require_etag(&self.etag, Command::Group(GroupCommand::Delete { name }))
    }
}

impl Query<AccessFeature> for wire::GetGroupRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::group(&self.name).map(|name| target(&name))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::Group, Detail), Refusal> {
        Ok((group_response(&context.state, &resource_name::group(&self.name)?)?, Detail::new()))
    }
}

impl Query<AccessFeature> for wire::ListGroupsRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListGroupsResponse, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| GroupName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.access.v1.Group", size, after, |after, size| {
            context.state.groups_after(after, size).map(|(name, row)| to_wire(&context.state, name, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListGroupsResponse { groups: page.items, next_page_token: page::token(page.next) }, detail))
    }
}

/// Checks that only an admin changes a group of admins, because that grants or revokes the role.
fn check_may_change(context: &MutationContext<'_>, name: &GroupName) -> Result<(), Refusal> {
    let group = Principal::Group(name.clone());
    if context.state.may_be_admin(&group, &BTreeSet::new()) {
        check_may_manage_admin(context, &group, false)
    } else {
        Ok(())
    }
}

fn target(name: &GroupName) -> Target {
    Target::Named(format!("groups/{name}"))
}

fn parse_id(text: &str) -> Result<GroupName, Refusal> {
    GroupName::parse(text).map_err(resource_name::invalid_name)
}

fn parse_members(state: &State, members: &[String]) -> Result<BTreeSet<Member>, Refusal> {
    // Checked before duplicates are merged, because the list may have been trimmed.
    if members.len() > GROUP_MEMBERS_MAX {
        let text = format!("a request can list at most {GROUP_MEMBERS_MAX} members");
        return Err(Refusal::new(Reason::LimitExceeded, text));
    }
    let invalid = |member: &str| {
        let excerpt: String = member.chars().take(200).collect();
        Refusal::invalid(format!("`{excerpt}` cannot be a member: use {}", Member::FORMS))
    };
    let canonical = |member| match member {
        Member::Principal(principal) => Member::Principal(state.canonical_principal(principal)),
        other => other,
    };
    members.iter().map(|member| Member::parse(member).map(canonical).ok_or_else(|| invalid(member))).collect()
}

fn group_response(state: &State, name: &GroupName) -> Result<wire::Group, Refusal> {
    state.group(name).map(|row| to_wire(state, name, row)).ok_or_else(|| Refusal::not_found(ResourceKind::Group, name))
}

fn to_wire(state: &State, name: &GroupName, row: &rows::Group) -> wire::Group {
    wire::Group {
        name: format!("groups/{name}"),
        members: row.members.iter().map(ToString::to_string).collect(),
        description: row.description.clone(),
        update_time: timestamp(row.updated),
        etag: etag(state, row.revision),
    }
}
