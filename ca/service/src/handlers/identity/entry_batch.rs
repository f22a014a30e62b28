//! `BatchWriteEntries`: applies many registration changes in one Raft log entry. Each change is validated as if it were
//! a separate request.

use kernel::common::resource_name;
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::trim;
use kernel::pipeline::target::Target;
use kernel::request_fields;
use prost::Message as _;
use proto::ca::v1 as wire;
use state::{Command, EntryBatch, EntryCommand, Reply, State};
use types::{Action, EntryName, Reason, Refusal};

use crate::CaFeature;
use crate::limits;

/// Bytes that field names add to a stored change. They do not count toward the batch limit, which clients apply to the
/// protobuf encoding.
const FIELD_NAME_BYTES: usize = 160;

impl Mutation<CaFeature> for wire::BatchWriteEntriesRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.deletes, limits::ENTRY_BATCH_MAX);
        trim(&mut self.updates, limits::ENTRY_BATCH_MAX);
        trim(&mut self.creates, limits::ENTRY_BATCH_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    fn accesses(&self, state: &State, caller: &Caller, target: &Target) -> Vec<Access> {
        let mut accesses = item_accesses(&self.deletes, state, caller, target);
        accesses.extend(item_accesses(&self.updates, state, caller, target));
        accesses.extend(item_accesses(&self.creates, state, caller, target));
        // Without a valid change, ask about an entry without labels. Policies know `CreateEntry` only for entries.
        if accesses.is_empty()
            && let (Ok(ns), Ok(name)) = (target.namespace(), EntryName::parse("unknown"))
        {
            accesses.push(Access::new(Action::CreateEntry, &Target::Entry(ns.clone(), name)));
        }
        accesses
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        if self.deletes.len() + self.updates.len() + self.creates.len() > limits::ENTRY_BATCH_MAX {
            let text = format!(
                "a batch can change at most {} entries: split it into smaller batches",
                limits::ENTRY_BATCH_MAX
            );
            return Err(Refusal::new(Reason::LimitExceeded, text));
        }
        let namespace = resource_name::namespace(&self.parent)?;
        let batch = EntryBatch { namespace, deletes: Vec::new(), updates: Vec::new(), creates: Vec::new() };
        let mut builder = BatchBuilder { context, batch, bytes: 0 };
        self.deletes.iter().try_for_each(|change| builder.add(change))?;
        self.updates.iter().try_for_each(|change| builder.add(change))?;
        self.creates.iter().try_for_each(|change| builder.add(change))?;
        Ok(Command::Entry(EntryCommand::WriteBatch(builder.batch)))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<Self::Output, Refusal> {
        let updated = self.updates.iter().map(|change| change.response(context, reply));
        let created = self.creates.iter().map(|change| change.response(context, reply));
        // Limit the response size. If this is a retry, some registration entries may have grown or been deleted since
        // the first attempt.
        let mut remaining_bytes = limits::LIST_PAGE_BYTES;
        let fits = |entry: &wire::Entry| {
            let left = remaining_bytes.checked_sub(entry.encoded_len());
            remaining_bytes = left.unwrap_or(0);
            left.is_some()
        };
        let entries = updated.chain(created).filter_map(Result::ok).take_while(fits).collect();
        Ok(wire::BatchWriteEntriesResponse { entries })
    }
}

/// Returns the permissions that `changes` would need as separate requests. It skips those that are malformed or outside
/// the batch's namespace, which [`BatchBuilder::add`] rejects.
fn item_accesses<M: Mutation<CaFeature>>(changes: &[M], state: &State, caller: &Caller, batch: &Target) -> Vec<Access> {
    let accesses = |change: &M| {
        let target = change.target(caller).ok()?;
        (target.containing_namespace() == batch.containing_namespace()).then(|| change.accesses(state, caller, &target))
    };
    changes.iter().filter_map(accesses).flatten().collect()
}

/// Collects validated changes into an `EntryBatch`.
struct BatchBuilder<'a> {
    context: &'a MutationContext<'a>,
    batch: EntryBatch,
    /// Encoded size of the commands so far. A small update can produce a large command, which holds the whole entry.
    bytes: usize,
}

impl BatchBuilder<'_> {
    fn add<M: Mutation<CaFeature>>(&mut self, change: &M) -> Result<(), Refusal> {
        let not_entry_change = || Refusal::new(Reason::Internal, "the batch item is not an entry change");
        let Target::Entry(namespace, name) = change.target(self.context.caller)? else {
            return Err(not_entry_change());
        };
        let refuse = |reason, text: String| Err(Refusal::new(reason, text).with_prefix(&name));
        // The caller was authorized only for the batch's namespace.
        if namespace != self.batch.namespace {
            let text =
                format!("the entry is in namespace `{namespace}`, but the batch is for `{}`", self.batch.namespace);
            return refuse(Reason::InvalidArgument, text);
        }
        if change.validate_only() {
            return refuse(
                Reason::InvalidArgument,
                "set `validate_only` on the batch, not on an individual change".to_owned(),
            );
        }
        let command = change.command(self.context).map_err(|refusal| refusal.with_prefix(&name))?;
        self.bytes += state::codec::encode_command(&command).len().saturating_sub(FIELD_NAME_BYTES);
        if self.bytes > limits::ENTRY_BATCH_BYTES_MAX {
            let text =
                format!("the batch exceeds {} bytes: send this change in another batch", limits::ENTRY_BATCH_BYTES_MAX);
            return refuse(Reason::LimitExceeded, text);
        }
        match command {
            Command::Entry(EntryCommand::Delete { .. }) => self.batch.deletes.push(name),
            Command::Entry(EntryCommand::Update { body, .. }) => self.batch.updates.push((name, body)),
            Command::Entry(EntryCommand::Create { body, .. }) => self.batch.creates.push((name, body)),
            _ => return Err(not_entry_change()),
        }
        Ok(())
    }
}
