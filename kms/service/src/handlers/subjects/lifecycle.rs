//! The `SubjectService` methods that look up, list, create, erase and purge subjects.

use ::audit::{Detail, add_subjects};
use kernel::common::resource_name;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use proto::kms::v1 as wire;
use state::{Command, Reply, State, SubjectCommand};
use types::{NamespaceName, Refusal, ResourceKind, SubjectHash};

use super::keys::SubjectKeys;
use super::{SubjectFormatter, check_item_count, namespace_target, parse_subject_in};
use crate::KmsFeature;
use crate::limits::{BATCH_ITEMS_MAX, SUBJECTS_QUOTA_DEFAULT};

impl Query<KmsFeature> for wire::LookupSubjectsRequest {
    fn trim(&mut self) {
        trim(&mut self.subject_ids, BATCH_ITEMS_MAX);
    }

    fn cost(&self) -> Cost {
        Cost { batch_items: self.subject_ids.len() as u64, ..Cost::default() }
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        namespace_target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        check_item_count(self.subject_ids.len())?;
        let namespace = context.target.namespace()?;
        let keys = SubjectKeys::open(&context.unsealed.keyring, &context.state, namespace)?;
        let hashes = self.subject_ids.iter().map(|id| keys.hash(id)).collect::<Result<Vec<_>, _>>()?;
        let subjects = SubjectFormatter::new(&context.state, namespace).all(&hashes);
        let detail = add_subjects(Detail::new().count("items", hashes.len() as u64), hashes);
        Ok((wire::LookupSubjectsResponse { subjects }, detail))
    }
}

impl Query<KmsFeature> for wire::ListSubjectsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        namespace_target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let state = &context.state;
        let namespace = context.target.namespace()?;
        let row = state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        let size = page::size(self.page_size)?;
        let after = page::parse_token(&self.page_token, SubjectHash::from_hex)?;
        let formatter = SubjectFormatter::new(state, namespace);
        let result = list_page(&self.filter, "chancery.kms.v1.Subject", size, after, |after, size| {
            state.subjects(namespace, after.copied(), size).map(|(subject, row)| formatter.one(subject, Some(row)))
        })?;
        let (active_count, erased_count) = state.subject_counts(namespace);
        let detail = Detail::new().count("items", result.items.len() as u64);
        let response = wire::ListSubjectsResponse {
            subjects: result.items,
            next_page_token: page::token(result.next.map(SubjectHash::to_hex)),
            active_count,
            erased_count,
            subjects_max: row.settings.subjects_max.unwrap_or(SUBJECTS_QUOTA_DEFAULT).into(),
        };
        Ok((response, detail))
    }
}

impl Mutation<KmsFeature> for wire::CreateSubjectsRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.names, BATCH_ITEMS_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        namespace_target(&self.parent)
    }

    fn cost(&self, _state: &State) -> Cost {
        Cost { batch_items: self.names.len() as u64, ..Cost::default() }
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, subjects) = parse_names(&self.parent, &self.names)?;
        let keys = SubjectKeys::open(context.keyring, context.state, &namespace)?.generate(subjects);
        Ok(Command::Subject(SubjectCommand::Create { namespace, keys, recreate: self.recreate }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(wire::CreateSubjectsResponse { subjects: describe(context.state, &self.parent, &self.names)? })
    }
}

impl Mutation<KmsFeature> for wire::EraseSubjectsRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.names, BATCH_ITEMS_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        namespace_target(&self.parent)
    }

    fn cost(&self, _state: &State) -> Cost {
        Cost { batch_items: self.names.len() as u64, ..Cost::default() }
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, subjects) = parse_names(&self.parent, &self.names)?;
        Ok(Command::Subject(SubjectCommand::Erase { namespace, subjects, urgent: self.erase_now }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(wire::EraseSubjectsResponse { subjects: describe(context.state, &self.parent, &self.names)? })
    }
}

impl Mutation<KmsFeature> for wire::PurgeSubjectsRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        namespace_target(&self.parent)
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        Ok(Command::Subject(SubjectCommand::Purge { namespace: resource_name::namespace(&self.parent)? }))
    }

    fn response(&self, _context: &MutationContext<'_>, reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(wire::PurgeSubjectsResponse { purged_count: if let Reply::Count(count) = reply { *count } else { 0 } })
    }
}

fn parse_names(parent: &str, names: &[String]) -> Result<(NamespaceName, Vec<SubjectHash>), Refusal> {
    check_item_count(names.len())?;
    let namespace = resource_name::namespace(parent)?;
    let subjects = names.iter().map(|name| parse_subject_in(&namespace, name)).collect::<Result<_, _>>()?;
    Ok((namespace, subjects))
}

fn describe(state: &State, parent: &str, names: &[String]) -> Result<Vec<wire::Subject>, Refusal> {
    let (namespace, subjects) = parse_names(parent, names)?;
    Ok(SubjectFormatter::new(state, &namespace).all(&subjects))
}
