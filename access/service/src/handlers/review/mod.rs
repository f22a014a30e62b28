//! `EvaluationService.ListAccess`: who can use a key, and what an identity can do.
//!
//! `key` selects the principals to ask about, and `identity` the resources. `reviewer` asks the function that decides
//! real calls.

mod identity;
mod key;
mod page;
mod reviewer;

use audit::Detail;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use proto::access::v1 as wire;
use types::{Action, Reason, Refusal, ResourceKind};

use self::page::Page;
use self::reviewer::Reviewer;
use super::policy_queue::POLICY_QUEUE;
use crate::AccessFeature;

impl Query<AccessFeature> for wire::ListAccessRequest {
    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        match (self.key.as_str(), self.principal.is_empty(), self.parent.as_str()) {
            ("", false, "cluster") => Ok(Target::Cluster),
            ("", false, parent) => resource_name::namespace(parent).map(Target::Namespace),
            (key, true, "") if !key.is_empty() => {
                Ok(Target::Namespace(Target::resolve_key(state, key)?.namespace()?.clone()))
            }
            _ => Err(Refusal::invalid("set either `key`, or `principal` and `parent`")),
        }
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListAccessResponse, Detail), Refusal> {
        let parent = context.target.containing_namespace().cloned();
        if let Some(namespace) = &parent {
            context.state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        }
        let action = (!self.action.is_empty()).then(|| policy::hypothetical::parse_action(&self.action));
        let action = action.transpose().map_err(Refusal::invalid)?.map(policy::canonical_action);
        let mut page = Page::new(self.page_size, &self.page_token)?;
        let on_cluster =
            authz::authorize(context.unsealed, &context.state, context.caller, Action::ListAccess, &Target::Cluster);
        let confined_to = parent.clone().filter(|_| on_cluster.is_err());
        let subject = format!("{}{}", self.key, self.principal);
        let unsealed = context.node.unsealed()?;
        let state = context.state.clone();
        let turn = POLICY_QUEUE.wait(confined_to.as_ref()).await;
        let task = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let reviewer = Reviewer::new(&unsealed, &state, confined_to, action);
            let notes = if self.key.is_empty() {
                identity::list(&reviewer, &self.principal, parent.as_ref(), &mut page)
            } else {
                key::list(&reviewer, &self.key, &mut page)
            };
            notes.map(|notes| page.into_response(notes))
        });
        let response = task.await.map_err(|_| Refusal::new(Reason::Internal, "the evaluation was interrupted"))??;
        let detail = Detail::new().text("subject", &subject).count("items", response.accesses.len() as u64);
        Ok((response, detail))
    }
}
