//! `EntryService`: manages workload registration entries.

use audit::Detail;
use kernel::common::etag::check_etag;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::reauthorize;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::pipeline::watch_stream::{WatchCheck, watch_stream};
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use policy::Settings;
use proto::ca::v1 as wire;
use proto::rpc::ServerStreaming;
use state::{Command, EntryBody, EntryCommand, Reply, State};
use types::{EntryName, NamespaceName, Refusal, ResourceKind};

use crate::CaFeature;
use crate::limits::{DNS_NAME_BYTES_MAX, DNS_NAMES_MAX};
use crate::wire::identity as ca;

/// Returns the named entry, or `NotFound`.
pub(crate) fn find_entry<'a>(
    state: &'a State,
    ns: &NamespaceName,
    name: &EntryName,
) -> Result<&'a ::ca::Entry, Refusal> {
    state.entry(ns, name).ok_or_else(|| Refusal::not_found(ResourceKind::Entry, name))
}

fn entry_response(state: &State, full_name: &str) -> Result<wire::Entry, Refusal> {
    let (ns, entry) = resource_name::entry(full_name)?;
    Ok(ca::entry(state, &ns, &entry, find_entry(state, &ns, &entry)?))
}

fn require_entry(entry: Option<&wire::Entry>) -> Result<&wire::Entry, Refusal> {
    entry.ok_or_else(|| Refusal::invalid("`entry` is missing"))
}

fn entry_settings(body: EntryBody) -> Settings {
    // `apply` rejects an entry with more names, or with a template so long that every name from it is too long.
    let names =
        body.dns_names.into_iter().take(DNS_NAMES_MAX).filter(|name| name.len() <= 32 * DNS_NAME_BYTES_MAX).collect();
    Settings {
        labels: Some(body.labels),
        ttl: Some(body.svid_ttl).max(body.jwt_svid_ttl),
        names,
        ..Settings::default()
    }
}

impl Mutation<CaFeature> for wire::CreateEntryRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        Ok(Target::Entry(ns, EntryName::parse(&self.entry_id).map_err(resource_name::invalid_name)?))
    }

    fn settings(&self, _state: &State) -> Settings {
        require_entry(self.entry.as_ref()).and_then(ca::parse_entry_body).map(entry_settings).unwrap_or_default()
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Entry(EntryCommand::Create {
            namespace: resource_name::namespace(&self.parent)?,
            name: EntryName::parse(&self.entry_id).map_err(resource_name::invalid_name)?,
            body: ca::parse_entry_body(require_entry(self.entry.as_ref())?)?,
        }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Entry, Refusal> {
        entry_response(context.state, &format!("{}/entries/{}", self.parent, self.entry_id))
    }
}

impl Mutation<CaFeature> for wire::UpdateEntryRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::entry(&require_entry(self.entry.as_ref())?.name).map(|(ns, entry)| Target::Entry(ns, entry))
    }

    fn settings(&self, state: &State) -> Settings {
        let current = require_entry(self.entry.as_ref()).and_then(|entry| entry_response(state, &entry.name));
        current.and_then(|current| ca::apply_entry_update(self, current)).map(entry_settings).unwrap_or_default()
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let entry = require_entry(self.entry.as_ref())?;
        let (namespace, name) = resource_name::entry(&entry.name)?;
        let current = find_entry(context.state, &namespace, &name)?;
        check_etag(context.state, &entry.etag, current.revision())?;
        let body = ca::apply_entry_update(self, ca::entry(context.state, &namespace, &name, current))?;
        Ok(Command::Entry(EntryCommand::Update { namespace, name, body }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Entry, Refusal> {
        entry_response(context.state, &require_entry(self.entry.as_ref())?.name)
    }
}

impl Mutation<CaFeature> for wire::DeleteEntryRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::entry(&self.name).map(|(ns, entry)| Target::Entry(ns, entry))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = resource_name::entry(&self.name)?;
        if let Some(entry) = context.state.entry(&namespace, &name) {
            check_etag(context.state, &self.etag, entry.revision())?;
        }
        Ok(Command::Entry(EntryCommand::Delete { namespace, name }))
    }
}

impl Query<CaFeature> for wire::GetEntryRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::entry(&self.name).map(|(ns, entry)| Target::Entry(ns, entry))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::Entry, Detail), Refusal> {
        Ok((entry_response(&context.state, &self.name)?, Detail::new()))
    }
}

impl Query<CaFeature> for wire::ListEntriesRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListEntriesResponse, Detail), Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        let after = page::parse_token(&self.page_token, |text| EntryName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.ca.v1.Entry", size, after, |after, size| {
            context.state.entries(&ns, after, size).map(|(name, entry)| ca::entry(&context.state, &ns, name, entry))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListEntriesResponse { entries: page.items, next_page_token: page::token(page.next) }, detail))
    }
}

impl Query<CaFeature, ServerStreaming> for wire::WatchEntriesRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        let caller = context.caller.clone();
        context.state.namespace(&ns).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &ns))?;
        let mut last_sent: Option<StateView> = None;
        let next_messages = move |WatchCheck { unsealed, state, .. }: &WatchCheck<'_>| {
            reauthorize(unsealed, state, &caller)?;
            Ok(watch_messages(state.clone(), ns.clone(), last_sent.replace(state.clone())))
        };
        Ok((watch_stream(context, None, next_messages).await?, Detail::new()))
    }
}

/// Returns messages with the namespace's entries that changed since `last_sent`, or with all of them if it is `None`.
///
/// Each message is built when it is needed. Otherwise every stream whose client does not read would hold a copy of all
/// entries.
fn watch_messages(
    state: StateView,
    ns: NamespaceName,
    last_sent: Option<StateView>,
) -> impl Iterator<Item = wire::WatchEntriesResponse> + Send {
    let mut after = None;
    let mut has_more = true;
    std::iter::from_fn(move || {
        if !has_more {
            return None;
        }
        let message;
        (message, after) = watch_message(&state, &ns, last_sent.as_deref(), after.as_ref());
        has_more = message.has_more;
        (after.is_some() || last_sent.is_none()).then_some(message)
    })
}

/// Returns one message of [`watch_messages`] with the entries that follow `after`, and the name of the last of them.
fn watch_message(
    state: &State,
    ns: &NamespaceName,
    last_sent: Option<&State>,
    after: Option<&EntryName>,
) -> (wire::WatchEntriesResponse, Option<EntryName>) {
    let changes: Vec<(&EntryName, Option<&::ca::Entry>)> = match last_sent {
        Some(last_sent) => state.entry_changes_since(ns, last_sent).filter(|(name, _)| Some(*name) > after).collect(),
        None => {
            state.entries(ns, after, usize::MAX).items.into_iter().map(|(name, entry)| (name, Some(entry))).collect()
        }
    };
    let mut message = wire::WatchEntriesResponse::default();
    let mut bytes = 0_usize;
    let mut last = None;
    for (name, entry) in changes {
        if bytes >= crate::limits::WATCH_PART_BYTES {
            message.has_more = true;
            break;
        }
        let size = match entry {
            Some(entry) => prost::Message::encoded_len(message.entries.push_mut(ca::entry(state, ns, name, entry))),
            None => message.removed_entries.push_mut(format!("namespaces/{ns}/entries/{name}")).len(),
        };
        bytes = bytes.saturating_add(size);
        last = Some(name);
    }
    (message, last.cloned())
}
