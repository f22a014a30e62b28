//! `AuditService.Search`: searches this node's copies of all logs. `Tail` uses the same filter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::audit::{Detail, GapCause, Record, Tenant};
use audit_store::OutcomeKind;
use kernel::common::fair_semaphore::FairSemaphore;
use kernel::common::resource_name;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::node::{audit_logs, audit_placement};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::authorize;
use kernel::pipeline::pseudonym::context_pseudonym;
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::pipeline::relay::{RelayedQuery, SLOW_RELAY_TIMEOUT};
use kernel::pipeline::run_to_completion;
use kernel::pipeline::target::Target;
use kernel::wire::{page, time};
use proto::audit::v1 as wire;
use types::path_prefixes::is_under;
use types::{Action, NamespaceName, NodeId, Principal, Reason, Refusal, ResourceKind};

use crate::limits::AUDIT_SEARCHES_MAX;
use crate::{AuditFeature, wire as audit};

/// A search that ends at least this long ago does not ask the other nodes for their latest records.
const RECENT_MS: u64 = 60_000;
/// Replaces the destination key of a re-encryption if it is outside the namespace that is searched.
const OTHER_NAMESPACE: &str = "(another namespace)";
/// The details of a re-encryption that can describe its destination key.
const DESTINATION_DETAILS: [&str; 6] = ["alias", "route", "to_alias", "to_refused_versions", "version", "versions"];

impl RelayedQuery<AuditFeature> for wire::SearchRequest {
    const HAS_SIDE_EFFECTS: bool = false;
    const TIMEOUT: Duration = SLOW_RELAY_TIMEOUT;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        audit_placement::relays_for_all(unsealed)
    }
}

impl Query<AuditFeature> for wire::SearchRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        parse_target(&self.namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::SearchResponse, Detail), Refusal> {
        let size = page::size(self.page_size)?;
        let token = non_empty(self.page_token.clone());
        let filter = Filter::parse(context, Self::ACTION, self)?;
        audit_placement::require(context.unsealed, None)?;
        let mut response = wire::SearchResponse::default();
        if token.is_none() {
            let mut gaps = audit_logs::gaps(context.unsealed, &context.state);
            let is_recent =
                filter.query.until.is_none_or(|until| until.0.saturating_add(RECENT_MS) > context.unsealed.now().0);
            if is_recent || gaps.iter().any(|gap| gap.cause == GapCause::Missing) {
                let report = audit_logs::catch_up(context.unsealed).await;
                response.unreachable_nodes = report.unreachable.iter().map(|node| node.0).collect();
                gaps = report.gaps;
            }
            response.gaps = gaps.iter().map(audit::gap).collect();
        }
        let page = search(context.node.unsealed()?, context.tenant(), filter.query.clone(), size, token).await?;
        response.records = page.records.iter().map(|record| filter.to_wire(record)).collect();
        response.next_page_token = page.next.unwrap_or_default();
        let detail = Detail::new().count("items", response.records.len() as u64);
        Ok((response, detail))
    }
}

/// Searches for one page in the turn of `tenant`.
///
/// # Errors
/// Fails if too many of the tenant's searches are waiting, the token is invalid, or a log cannot be read.
pub(super) async fn search(
    unsealed: Arc<UnsealedNode>,
    tenant: Tenant,
    query: audit_store::Query,
    size: usize,
    token: Option<String>,
) -> Result<audit_store::Page, Refusal> {
    let turn = unsealed.local::<Searches>().0.acquire(tenant).await?;
    // The search continues on its thread if the caller cancels, so it must keep its turn.
    run_to_completion(async move {
        let _turn = turn;
        Ok(unsealed.audit.search(query, size, token).await?)
    })
    .await
}

/// Limits concurrent searches, each of which occupies a thread and reads from the disk.
struct Searches(FairSemaphore<Tenant>);

impl Default for Searches {
    fn default() -> Self {
        Self(FairSemaphore::new("audit searches", Some(AUDIT_SEARCHES_MAX), 1))
    }
}

/// The records that an authorized call asks for and may see.
///
/// The scope comes from the target that was authorized. Page tokens and cursors hold only positions, so they cannot
/// widen it.
pub(crate) struct Filter {
    pub query: audit_store::Query,
    /// The resource name of the namespace that the call is limited to.
    namespace: Option<String>,
}

impl Filter {
    /// Parses the criteria of `request` for a call of `action`.
    ///
    /// # Errors
    /// Fails if a criterion is malformed or outside the namespace, or if the caller may not search by context.
    pub(crate) fn parse(
        context: &QueryContext<'_>,
        action: Action,
        request: wire::SearchRequest,
    ) -> Result<Self, Refusal> {
        let namespace = match context.target {
            Target::Namespace(name) => {
                context.state.namespace(name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, name))?;
                Some(context.target.to_string())
            }
            _ => None,
        };
        if request.resource.contains('*') {
            let text = "`resource` does not support `*`: name one resource, or a parent such as `namespaces/NAME/keys`";
            return Err(Refusal::invalid(text));
        }
        let resource_prefix = match (non_empty(request.resource), &namespace) {
            (Some(resource), Some(namespace)) if !is_under(&resource, namespace) => {
                let text = format!("`{resource}` is not in `{namespace}`: name a resource of that namespace");
                return Err(Refusal::invalid(text));
            }
            (resource, _) => resource.or_else(|| namespace.clone()),
        };
        // A call can use many subjects, so its record names them in its details, under the namespace's resource.
        let (resource_prefix, subject) = match resource_prefix.as_deref().map(resource_name::subject) {
            Some(Ok((namespace, subject))) => (Some(format!("namespaces/{namespace}")), Some(subject)),
            _ => (resource_prefix, None),
        };
        let query = audit_store::Query {
            subject,
            principal: non_empty(request.principal).as_deref().map(parse_principal).transpose()?,
            action: non_empty(request.action).as_deref().map(parse_action).transpose()?,
            resource_prefix,
            from: request.start_time.as_ref().map(|start| time::time("start_time", start)).transpose()?,
            until: request.end_time.as_ref().map(|end| time::time("end_time", end)).transpose()?,
            outcome: non_empty(request.outcome).as_deref().map(parse_outcome).transpose()?,
            context: search_context_pseudonym(context, action, request.context)?,
            ..audit_store::Query::default()
        };
        if query.from.zip(query.until).is_some_and(|(from, until)| from.0 > until.0) {
            let text =
                "the time range starts after it ends: swap `--since` and `--until` (`start_time` and `end_time`)";
            return Err(Refusal::invalid(text));
        }
        Ok(Self { query, namespace })
    }

    /// Converts a matching record to wire form, without details about keys in other namespaces.
    pub(crate) fn to_wire(&self, record: &Record) -> wire::Record {
        // The encoding is canonical, so encoding the record again yields its Merkle leaf.
        let mut record = audit::record(record, record.to_leaf());
        let Some(namespace) = &self.namespace else { return record };
        // Only the details that name a resource are checked. A caller could otherwise hide text that it chooses, such
        // as a JWT's audiences, by making it look like a resource name.
        if record.detail.get("to").is_some_and(|key| !is_under(key, namespace)) {
            record.detail.retain(|name, _| !DESTINATION_DETAILS.contains(&name.as_str()));
            record.detail.insert("to".to_owned(), OTHER_NAMESPACE.to_owned());
            record.leaf.clear();
        }
        if record.detail.get("denied_resource").is_some_and(|name| name != "cluster" && !is_under(name, namespace)) {
            record.detail.retain(|name, _| !["policy", "policy_error", "route", "sensitive"].contains(&name.as_str()));
            record.detail.insert("denied_resource".to_owned(), OTHER_NAMESPACE.to_owned());
            record.leaf.clear();
        }
        record
    }
}

/// Returns the target of a call with this `namespace` field.
pub(super) fn parse_target(namespace: &str) -> Result<Target, Refusal> {
    if namespace.is_empty() {
        return Ok(Target::Cluster);
    }
    NamespaceName::parse(namespace).map(Target::Namespace).map_err(resource_name::invalid_name)
}

fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn parse_principal(text: &str) -> Result<Principal, Refusal> {
    Principal::parse(text).ok_or_else(|| {
        let forms = "operators/NAME, users/PROVIDER/NAME, identityProviders/NAME, agents/NAME, nodes/N or a SPIFFE ID";
        Refusal::invalid(format!("`{text}` is not a valid principal: use {forms}"))
    })
}

fn parse_outcome(text: &str) -> Result<OutcomeKind, Refusal> {
    OutcomeKind::parse(text)
        .ok_or_else(|| Refusal::invalid(format!("`{text}` is not a valid outcome: use allow, deny or fail")))
}

/// Parses `Service.Method`, or a method name that only one service has. Case is ignored.
fn parse_action(text: &str) -> Result<Action, Refusal> {
    let has_method =
        |action: &Action| action.as_str().split_once('.').is_some_and(|(_, method)| method.eq_ignore_ascii_case(text));
    let mut candidates = Action::ALL.iter().copied().filter(has_method);
    let unique = candidates.next().filter(|_| candidates.next().is_none());
    Action::ALL.iter().copied().find(|action| action.as_str().eq_ignore_ascii_case(text)).or(unique).ok_or_else(|| {
        let text = format!("`{text}` does not name one action: use `Service.Method`, such as `CryptoService.Decrypt`");
        Refusal::invalid(text)
    })
}

/// Returns the pseudonym of the encryption context to search for, or `None` if `pairs` is empty.
///
/// Audit records hide encryption contexts, and searching by context would let a reader test guesses, such as a customer
/// name. The caller therefore also needs permission to encrypt in a namespace whose records it may read. Such a caller
/// learns nothing new: it could encrypt with the guessed context, read the resulting audit record, and look for the
/// same pseudonym in other records.
fn search_context_pseudonym(
    context: &QueryContext<'_>,
    action: Action,
    pairs: BTreeMap<String, String>,
) -> Result<Option<[u8; 32]>, Refusal> {
    if pairs.is_empty() {
        return Ok(None);
    }
    let QueryContext { unsealed, state, caller, .. } = context;
    let may = |action: Action, target: &Target| authorize(unsealed, state, caller, action, target).is_ok();
    // Ask about a key that does not exist, so that a role or policy for only some keys is not enough.
    let may_encrypt_in = |name: &NamespaceName| may(Action::Encrypt, &Target::Ciphertext(name.clone(), None));
    let (may_encrypt, place) = if may(action, &Target::Cluster) {
        let groups = state.groups_of(&caller.principal, &caller.authentication.external_groups);
        let bindings = state.active_bindings(&caller.principal, &groups, kernel::common::clock::now(state));
        let default = NamespaceName::default_namespace();
        (bindings.iter().any(|binding| may_encrypt_in(binding.scope.namespace().unwrap_or(&default))), "any")
    } else {
        (context.target.containing_namespace().is_some_and(may_encrypt_in), "this")
    };
    if !may_encrypt {
        let text = format!(
            "searching by encryption context also requires permission to encrypt: ask an admin for the role \
             `key-encrypter` in {place} namespace"
        );
        return Err(Refusal::new(Reason::PermissionDenied, text));
    }
    context_pseudonym(context, &kms::EncryptionContext::new(pairs)?).map(Some)
}

#[cfg(test)]
mod tests {
    use ::audit::{Event, LogName};
    use types::Time;

    use super::*;

    #[test]
    fn audience_that_looks_like_a_resource_is_not_hidden() {
        let filter = Filter { query: audit_store::Query::default(), namespace: Some("namespaces/pay".to_owned()) };
        let mut event = Event::allowed(Time(1), Principal::Seal, Action::IssueJwtSvid);
        event.detail = Detail::new().text("audience", "namespaces/web vault");
        let record = filter.to_wire(&event.into_record(LogName::Cluster, 0));
        assert_eq!(record.detail.get("audience").map(String::as_str), Some("namespaces/web vault"));
    }

    #[test]
    fn denied_key_of_another_namespace_is_hidden() {
        let filter = Filter { query: audit_store::Query::default(), namespace: Some("namespaces/pay".to_owned()) };
        let mut event = Event::allowed(Time(1), Principal::Seal, Action::ReEncrypt);
        event.detail = Detail::new()
            .text("denied_resource", "namespaces/web/keys/sessions")
            .count("sensitive", 1)
            .text("policy", "namespaces/web/policies/main#1");
        let record = filter.to_wire(&event.into_record(LogName::Cluster, 0));
        assert!(record.leaf.is_empty());
        assert_eq!(record.detail.values().map(String::as_str).collect::<Vec<_>>(), [OTHER_NAMESPACE]);
    }

    #[test]
    fn action_names_ignore_case() {
        for text in ["decrypt", "cryptoservice.DECRYPT"] {
            assert_eq!(parse_action(text).ok(), Some(Action::Decrypt), "{text}");
        }
    }
}
