//! `ScimService`: the users and groups that identity providers provision. `http::scim` translates SCIM to these calls.

pub(crate) mod filter;

use audit::Detail;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::page;
use kernel::wire::time::timestamp;
use proto::access::v1 as wire;
use state::{Command, Reply, ScimAttribute, ScimCommand, ScimGroupChange, ScimUserChange, State};
use types::{IdentityProviderName, Reason, Refusal, RequestId, ResourceKind};

use self::filter::{Kind, ScimFilter};
use crate::AccessFeature;
use crate::limits::{LIST_PAGE_BYTES, SCIM_USERS_MAX, USER_NAME_BYTES_MAX};

/// The parent that lists the users or groups of every provider (AIP-159).
const ALL_PROVIDERS: &str = "identityProviders/-";
/// Maximum length of a list of members.
const MEMBERS_MAX: usize = SCIM_USERS_MAX as usize;

impl Mutation<AccessFeature> for wire::PutUserRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::identity_provider(&self.parent).map(Target::IdentityProvider)
    }

    fn revokes_without_role(&self, _state: &State, _caller: &Caller) -> bool {
        true
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let provider = resource_name::identity_provider(&self.parent)?;
        let id = id_or_new(&self.id, context)?;
        let change = ScimUserChange {
            user_name: self.user_name.clone(),
            external_id: self.external_id.clone(),
            display_name: self.display_name.as_deref().map(display_name),
            active: self.active,
            unassign_active: self.unassign_active,
        };
        Ok(Command::Scim(if self.id.is_empty() {
            ScimCommand::CreateUser { provider, id, change }
        } else {
            ScimCommand::UpdateUser { provider, id, change }
        }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ScimUser, Refusal> {
        let provider = resource_name::identity_provider(&self.parent)?;
        let id = id_or_new(&self.id, context)?;
        user(context.state, &provider, &id, false).ok_or_else(|| Refusal::not_found(ResourceKind::User, &id))
    }
}

impl Mutation<AccessFeature> for wire::DeleteUserRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_name(&self.name, "/users/").map(|(provider, _)| Target::IdentityProvider(provider))
    }

    fn revokes_without_role(&self, _state: &State, _caller: &Caller) -> bool {
        true
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (provider, id) = parse_name(&self.name, "/users/")?;
        Ok(Command::Scim(ScimCommand::DeleteUser { provider, id: parse_id(id)? }))
    }
}

impl Query<AccessFeature> for wire::ListUsersRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        list_target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListUsersResponse, Detail), Refusal> {
        let Self { parent, page_size, page_token, filter, skip, omit_groups } = self;
        let listing = Listing { kind: Kind::User, parent, page_size, page_token, filter, skip };
        let (users, next_page_token, total_size) = listing.run(context, user, omit_groups).await?;
        let detail = Detail::new().count("items", users.len() as u64);
        Ok((wire::ListUsersResponse { users, next_page_token, total_size }, detail))
    }
}

impl Mutation<AccessFeature> for wire::PutScimGroupRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.add_members, MEMBERS_MAX);
        trim(&mut self.remove_members, MEMBERS_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::identity_provider(&self.parent).map(Target::IdentityProvider)
    }

    fn revokes_without_role(&self, _state: &State, _caller: &Caller) -> bool {
        true
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let provider = resource_name::identity_provider(&self.parent)?;
        let id = id_or_new(&self.id, context)?;
        if self.add_members.len().max(self.remove_members.len()) > MEMBERS_MAX {
            let message = format!("the request lists more than {MEMBERS_MAX} members: split it");
            return Err(Refusal::invalid(message));
        }
        let change = ScimGroupChange {
            display_name: self.display_name.as_deref().map(display_name),
            external_id: self.external_id.clone(),
            replace_members: self.replace_members,
            add: self.add_members.iter().cloned().collect(),
            remove: self.remove_members.iter().cloned().collect(),
        };
        Ok(Command::Scim(if self.id.is_empty() {
            ScimCommand::CreateGroup { provider, id, change }
        } else {
            ScimCommand::UpdateGroup { provider, id, change }
        }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ScimGroup, Refusal> {
        let provider = resource_name::identity_provider(&self.parent)?;
        let id = id_or_new(&self.id, context)?;
        group(context.state, &provider, &id, self.omit_members)
            .ok_or_else(|| Refusal::not_found(ResourceKind::Group, &id))
    }
}

impl Mutation<AccessFeature> for wire::DeleteScimGroupRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_name(&self.name, "/groups/").map(|(provider, _)| Target::IdentityProvider(provider))
    }

    fn revokes_without_role(&self, _state: &State, _caller: &Caller) -> bool {
        true
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (provider, id) = parse_name(&self.name, "/groups/")?;
        Ok(Command::Scim(ScimCommand::DeleteGroup { provider, id: parse_id(id)? }))
    }
}

impl Query<AccessFeature> for wire::ListScimGroupsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        list_target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListScimGroupsResponse, Detail), Refusal> {
        let Self { parent, page_size, page_token, filter, skip, omit_members } = self;
        let listing = Listing { kind: Kind::Group, parent, page_size, page_token, filter, skip };
        let (groups, next_page_token, total_size) = listing.run(context, group, omit_members).await?;
        let detail = Detail::new().count("items", groups.len() as u64);
        Ok((wire::ListScimGroupsResponse { groups, next_page_token, total_size }, detail))
    }
}

/// A request for one page of users or groups.
struct Listing {
    kind: Kind,
    parent: String,
    page_size: i32,
    page_token: String,
    filter: String,
    skip: u32,
}

/// Builds the message for a user or group. The flag leaves out its groups or members.
type Convert<T> = fn(&State, &IdentityProviderName, &str, bool) -> Option<T>;

impl Listing {
    /// Returns the items, the next page token and the number of matches. Runs on a blocking thread, because a filter
    /// may read every row.
    async fn run<T: prost::Message + 'static>(
        self,
        context: &QueryContext<'_>,
        convert: Convert<T>,
        omit_memberships: bool,
    ) -> Result<(Vec<T>, String, u64), Refusal> {
        let state = context.state.clone();
        let page = tokio::task::spawn_blocking(move || self.read_page(&state, convert, omit_memberships)).await;
        page.map_err(|_| Refusal::new(Reason::Internal, "the list was interrupted: try again"))?
    }

    fn read_page<T: prost::Message>(
        &self,
        state: &State,
        convert: Convert<T>,
        omit_memberships: bool,
    ) -> Result<(Vec<T>, String, u64), Refusal> {
        let only =
            (self.parent != ALL_PROVIDERS).then(|| resource_name::identity_provider(&self.parent)).transpose()?;
        if let Some(provider) = only.as_ref().filter(|provider| state.identity_provider(provider).is_none()) {
            return Err(Refusal::not_found(ResourceKind::IdentityProvider, provider));
        }
        let filter = ScimFilter::parse(&self.filter)?;
        let size = page::size(self.page_size)?;
        let after = page::parse_token(&self.page_token, |text| {
            let (provider, id) = text.split_once('/')?;
            Some((IdentityProviderName::parse(provider).ok()?, id.to_owned()))
        })?;
        let mut matches: Vec<(&IdentityProviderName, &str)> = Vec::new();
        for (provider, _) in state.identity_providers() {
            if only.as_ref().is_none_or(|only| only == provider) {
                matches.extend(filter.select(state, provider, self.kind).into_iter().map(|id| (provider, id)));
            }
        }
        let start = after.map_or(0, |(provider, id)| matches.partition_point(|key| *key <= (&provider, id.as_str())));
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        let mut next = None;
        for (provider, id) in matches.iter().copied().skip(start).skip(self.skip as usize) {
            let Some(item) = convert(state, provider, id, omit_memberships) else { continue };
            bytes += item.encoded_len();
            if items.len() == size || (bytes > LIST_PAGE_BYTES && !items.is_empty()) {
                next = last;
                break;
            }
            items.push(item);
            last = Some(format!("{provider}/{id}"));
        }
        Ok((items, page::token(next), matches.len() as u64))
    }
}

fn list_target(parent: &str) -> Result<Target, Refusal> {
    if parent == ALL_PROVIDERS {
        Ok(Target::Named(parent.to_owned()))
    } else {
        resource_name::identity_provider(parent).map(Target::IdentityProvider)
    }
}

/// Splits `identityProviders/{provider}{collection}{id}`.
fn parse_name<'a>(name: &'a str, collection: &str) -> Result<(IdentityProviderName, &'a str), Refusal> {
    let invalid = || Refusal::invalid(format!("`name` must be `identityProviders/PROVIDER{collection}ID`"));
    let (parent, id) = name.rsplit_once(collection).ok_or_else(invalid)?;
    Ok((resource_name::identity_provider(parent)?, id))
}

/// Returns the given ID, or else the ID of the new resource. That is the request ID, so a retry finds the resource.
fn id_or_new(id: &str, context: &MutationContext<'_>) -> Result<String, Refusal> {
    if id.is_empty() { Ok(context.request_id.to_string()) } else { parse_id(id) }
}

/// Keeps text that cannot be an ID out of the log.
fn parse_id(id: &str) -> Result<String, Refusal> {
    let unknown =
        || Refusal::new(Reason::NotFound, "no user or group has this ID: use the `id` that the server returned");
    RequestId::parse(id).map(|_| id.to_owned()).ok_or_else(unknown)
}

/// Makes a display name fit to store. People type these, and a stray tab must not fail the request that carries it.
fn display_name(text: &str) -> String {
    let printable = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut name: String = printable.take(USER_NAME_BYTES_MAX).collect();
    name.truncate(name.floor_char_boundary(USER_NAME_BYTES_MAX));
    name
}

fn user(state: &State, provider: &IdentityProviderName, id: &str, omit_groups: bool) -> Option<wire::ScimUser> {
    let row = state.scim_user(provider, id)?;
    let groups = row.groups.iter().take_while(|_| !omit_groups).filter_map(|id| state.scim_group(provider, id));
    let name = state.identity_provider(provider)?.config.canonical_name(&row.user_name);
    Some(wire::ScimUser {
        name: format!("identityProviders/{provider}/users/{id}"),
        principal: format!("users/{provider}/{}", name.as_ref().unwrap_or(&row.user_name)),
        user_name: row.user_name.clone(),
        external_id: row.external_id.clone(),
        display_name: row.display_name.clone(),
        active: row.is_active,
        active_unassigned: row.is_active_unassigned,
        groups: groups.map(|group| group.display_name.clone()).collect(),
        create_time: timestamp(row.created),
        update_time: timestamp(row.updated),
    })
}

fn group(state: &State, provider: &IdentityProviderName, id: &str, omit_members: bool) -> Option<wire::ScimGroup> {
    let row = state.scim_group(provider, id)?;
    Some(wire::ScimGroup {
        name: format!("identityProviders/{provider}/groups/{id}"),
        display_name: row.display_name.clone(),
        external_id: row.external_id.clone(),
        members: state
            .scim_ids(provider, ScimAttribute::UserGroup, id)
            .take_while(|_| !omit_members)
            .cloned()
            .collect(),
        create_time: timestamp(row.created),
        update_time: timestamp(row.updated),
    })
}
