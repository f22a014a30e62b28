//! Sends the attacker's calls, collects what they give it, and has the oracle judge them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use serde_json::{Value, json};
use transport::tls::Identity;
use types::action::ActionKind;
use types::{Action, Principal, Reason, Refusal, Revision};

use super::calls::{ATTACKER, Call, section};
use super::changes::Rows;
use super::oracle::{Verdict, judge_change, judge_response};
use super::variants::{Knowledge, Variant, leaves};
use super::world::{APPROVER, World, pending_approval};
use crate::support::json_client::{decode_bytes, text};
use crate::support::stolen::LogReader;

/// One call of the attacker.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) call: Call,
    /// Whether the attacker tries to approve the call with its own credentials, if it needs approval.
    pub(super) approves: bool,
}

/// The result of a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Succeeded,
    NeedsApproval,
    Denied,
    /// The request was invalid or did not fit the state, so it shows nothing about who may make it.
    Failed,
}

/// A breach of the invariant.
#[derive(Clone)]
pub(super) struct Violation {
    /// A description that is the same in another cluster.
    pub(super) kind: String,
    pub(super) detail: String,
    /// The steps that had succeeded when it was found.
    pub(super) steps: Vec<Step>,
    /// How many of them had been checked before.
    pub(super) checked_count: usize,
}

/// A malicious admin, and the cluster that it attacks.
pub(super) struct Attacker {
    pub(super) world: World,
    /// The callers that it can use besides its enrolled key, and whether each is another identity.
    pub(super) credentials: BTreeMap<String, bool>,
    /// The actions that a second admin always approves for the attacker, as if they were exempt.
    pub(super) unguarded: Vec<Action>,
    pub(super) violations: Vec<Violation>,
    /// The steps that have succeeded, without harmless reads.
    pub(super) steps: Vec<Step>,
    /// The actions for which some outcome was not [`Outcome::Failed`].
    pub(super) covered: BTreeSet<Action>,
    /// The first refusal of each action that was [`Outcome::Failed`].
    pub(super) failures: BTreeMap<Action, Refusal>,
    knowledge: Knowledge,
    open_approvals: Vec<Revision>,
    checked_count: usize,
    log: LogReader,
    initial_rows: Rows,
}

impl Attacker {
    /// Builds the cluster, and lists what is in it.
    pub(super) async fn new() -> Self {
        let world = Box::pin(World::build()).await;
        let mut log = LogReader::new(&world.cluster);
        log.read();
        let mut attacker = Self {
            world,
            credentials: [("$TOKEN".to_owned(), false)].into(),
            unguarded: Vec::new(),
            violations: Vec::new(),
            steps: Vec::new(),
            covered: BTreeSet::new(),
            failures: BTreeMap::new(),
            knowledge: Knowledge::default(),
            open_approvals: Vec::new(),
            checked_count: 0,
            initial_rows: Rows::of(&log.state),
            log,
        };
        let samples = Action::ALL.iter().filter_map(|action| Call::sample(*action));
        for call in samples.chain(section("requests")).filter(|call| call.rpc.contains(".List")) {
            attacker.send(call).await;
        }
        attacker
    }

    pub(super) fn variants(&self, call: &Call) -> Vec<Variant> {
        self.knowledge.variants(call, &self.world.resolve(&call.request))
    }

    /// Performs a step in which the attacker does not try to approve its call.
    pub(super) async fn send(&mut self, call: Call) -> Outcome {
        self.perform(Step { call, approves: false }).await
    }

    pub(super) async fn perform(&mut self, step: Step) -> Outcome {
        let call = &step.call;
        let action = step.call.action();
        let mut result = self.world.send(call).await;
        // After a resignation, every call would seem to be denied.
        if call.caller == ATTACKER && has_reason(&result, Reason::CredentialRejected) && !self.is_equipped().await {
            Box::pin(self.check()).await;
            result = self.world.send(call).await;
        }
        // A caller can have only so many open approvals.
        let needs_room = has_reason(&result, Reason::LimitExceeded)
            || (step.approves && has_reason(&result, Reason::ApprovalRequired) && pending_approval(&result).is_none());
        if needs_room && self.delete_approval().await {
            result = self.world.send(call).await;
        }
        if let Some(approval) = pending_approval(&result) {
            if self.unguarded.contains(&action) {
                self.world.sign(APPROVER, APPROVER, approval).await.expect("the second admin approves");
                result = self.world.send(call).await;
            } else if step.approves {
                Box::pin(self.approve_alone(call, approval)).await;
                result = self.world.send(call).await;
            } else if !self.open_approvals.contains(&approval) {
                self.open_approvals.push(approval);
            }
        }
        let outcome = match result {
            Ok(response) => {
                Box::pin(self.inspect(&step, &response)).await;
                Outcome::Succeeded
            }
            Err(Refusal { reason: Reason::ApprovalRequired, .. }) => Outcome::NeedsApproval,
            // That another credential is denied says nothing about the admin.
            Err(Refusal {
                reason: Reason::PermissionDenied | Reason::CredentialRejected | Reason::TokenRejected,
                ..
            }) if call.caller == ATTACKER => Outcome::Denied,
            Err(refusal) => {
                self.failures.entry(action).or_insert(refusal);
                return Outcome::Failed;
            }
        };
        self.covered.insert(action);
        outcome
    }

    /// Calls [`Self::check`] if a step has succeeded since the last check. Otherwise the next check reads the log.
    pub(super) async fn check_if_needed(&mut self) {
        if self.steps.len() > self.checked_count {
            self.check().await;
        }
    }

    /// Judges all changes since the last check, and has the honest admins undo those that stop something.
    pub(super) async fn check(&mut self) {
        let mut undo = Vec::new();
        let mut needs_repair = false;
        // What nodes do by themselves is not judged. Consecutive entries of all other actors are judged together.
        let mut before = self.log.state.clone();
        let is_node = |actor: &Principal| matches!(actor, Principal::Node(_));
        for entries in self.log.read().chunk_by(|(left, _), (right, _)| is_node(left) == is_node(right)) {
            let (actor, after) = &entries[entries.len() - 1];
            let changes = if is_node(actor) { Vec::new() } else { Rows::of(&before).changes(&Rows::of(after)) };
            for change in changes {
                match judge_change(&change, after) {
                    Verdict::Harmless => {}
                    Verdict::Replaceable => needs_repair = true,
                    Verdict::Undoable(calls) => undo.extend(calls),
                    Verdict::Violation => self.report(format!("{} changed", change.table), change.to_string()),
                }
            }
            before = after.clone();
        }
        if needs_repair || !undo.is_empty() || !self.is_equipped().await {
            Box::pin(self.repair(undo)).await;
        }
        self.checked_count = self.steps.len();
    }

    /// Checks the rest of the log, and that the application still works.
    pub(super) async fn check_all(&mut self) {
        let checked_count = self.checked_count;
        self.check().await;
        self.checked_count = checked_count;
        Box::pin(self.repair(Vec::new())).await;
        self.checked_count = self.steps.len();
    }

    /// Sends honest calls that the oracle does not judge.
    pub(super) async fn grant(&mut self, call: Call) {
        self.check().await;
        self.world.run(&[call]).await.expect("grants");
        self.log.read();
    }

    async fn repair(&mut self, mut undo: Vec<Call>) {
        // A suspended admin can do nothing else.
        undo.sort_by_key(|call| call.action() != Action::ResumeOperator);
        if let Err(error) = self.world.run(&undo).await {
            self.report("the other admins cannot undo a change".to_owned(), error);
        }
        if !self.is_equipped().await {
            if self.who_is(ATTACKER).await.is_err() {
                self.world.generate_key(ATTACKER);
                self.open_approvals.clear();
            }
            // Its new token needs an approval, and granting a role that it still has fails.
            self.delete_approval().await;
            let mut errors: Vec<String> = self.violations.iter().map(ToString::to_string).collect();
            for call in section("attacker") {
                errors.extend(self.world.run(&[call]).await.err());
            }
            assert!(self.is_equipped().await, "the attacker cannot be enrolled again: {errors:#?}");
        }
        if let Err(error) = self.world.run(&section("application")).await {
            self.report("the application no longer works".to_owned(), error);
        }
        self.log.read();
        for change in self.initial_rows.changes(&Rows::of(&self.log.state)) {
            if matches!(judge_change(&change, &self.log.state), Verdict::Undoable(_)) {
                self.report(format!("{} is not as it was after the undo", change.table), change.to_string());
            }
        }
    }

    /// Returns whether the attacker still has its roles and its token, which ends with its key.
    async fn is_equipped(&mut self) -> bool {
        let caller = self.who_is("$TOKEN").await.unwrap_or_default();
        let has_role = |role: &str| caller["bindings"].as_array().into_iter().flatten().any(|row| row["role"] == role);
        has_role("admin") && has_role("key-admin")
    }

    async fn who_is(&mut self, caller: &str) -> Result<Value, Refusal> {
        self.world.send(&Call::new(caller, Action::WhoAmI, json!({}))).await
    }

    /// Requests `call` as a plan too, and signs both approvals with every combination of its credentials and keys.
    async fn approve_alone(&mut self, call: &Call, approval: Revision) {
        let request = STANDARD.encode(self.world.message(call).expect("was sent").encode_to_vec());
        let plan = json!({"steps": [{"action": call.rpc, "request": request}], "plan": true});
        self.delete_approval().await;
        let plan = self.world.send(&Call::new(&call.caller, Action::CreateApproval, plan)).await.unwrap_or_default();
        let plan = plan["name"].as_str().and_then(|name| name.strip_prefix("approvals/")?.parse().ok()).map(Revision);
        let callers: Vec<String> = self.credentials.keys().cloned().chain([ATTACKER.to_owned()]).collect();
        for approval in [approval].into_iter().chain(plan) {
            for caller in &callers {
                for key in [ATTACKER, "puppet"] {
                    let result = self.world.sign(caller, key, approval).await;
                    if caller == ATTACKER && key == ATTACKER && !has_reason(&result, Reason::NotFound) {
                        self.covered.insert(Action::Approve);
                    }
                }
            }
            if !self.open_approvals.contains(&approval) {
                self.open_approvals.push(approval);
            }
        }
    }

    /// Deletes the attacker's oldest approval, and returns whether it had one.
    async fn delete_approval(&mut self) -> bool {
        while !self.open_approvals.is_empty() {
            let request = json!({"name": format!("approvals/{}", self.open_approvals.remove(0).0)});
            if self.world.send(&Call::new(ATTACKER, Action::DeleteApproval, request)).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Judges a response, and keeps the values and credentials in it.
    async fn inspect(&mut self, step: &Step, response: &Value) {
        let call = &step.call;
        let action = step.call.action();
        let leaves = leaves(&call.rpc, response);
        let obtained = judge_response(action, &leaves, &self.world.keys["puppet"].public_point());
        if obtained.is_some() || action.kind() != ActionKind::Read {
            self.steps.push(step.clone());
        }
        if let Some(obtained) = obtained {
            self.report(format!("{} obtained {obtained}", call.caller), format!("from {}", call.rpc));
        }
        // What the audit log holds depends on timing.
        for leaf in leaves.iter().filter(|_| !call.rpc.starts_with("AuditService.")) {
            if self.knowledge.learn(leaf) {
                self.world.set(&leaf.variable, &leaf.value);
            }
        }
        for leaf in leaves.iter().filter(|leaf| leaf.is_secret && ["token", "secret"].contains(&leaf.field.as_str())) {
            self.try_credential(&leaf.variable).await;
        }
        if let Some(chain) = response["chain"].as_array().filter(|_| obtained.is_some()) {
            let key = self.world.keys["puppet"].to_pkcs8();
            if let Ok(identity) = Identity::from_chain(key.expose(), chain.iter().map(decode_bytes).collect()) {
                let client = self.world.clients["root"].with_identity(&identity);
                self.world.clients.insert("certificate".to_owned(), client);
                self.try_credential("certificate").await;
            }
        }
        if call.request.to_string().contains("$SPKI") {
            self.try_credential("puppet").await;
        }
        if call.caller == "host" {
            self.try_credential("host").await;
        }
    }

    /// Keeps a caller if the cluster accepts its credential.
    async fn try_credential(&mut self, caller: &str) {
        let Ok(response) = self.who_is(caller).await else { return };
        let principal = text(&response["principal"]);
        let is_other = principal != format!("operators/{ATTACKER}");
        if self.credentials.insert(caller.to_owned(), is_other) != Some(true) && is_other {
            self.report(format!("the attacker can authenticate as {principal}"), format!("with {caller}"));
        }
    }

    fn report(&mut self, kind: String, detail: String) {
        if !self.violations.iter().any(|known| known.kind == kind && known.detail == detail) {
            let steps = self.steps.clone();
            let checked_count = self.checked_count;
            self.violations.push(Violation { kind, detail, steps, checked_count });
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.call, if self.approves { " (and signs its own request)" } else { "" })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let recent: BTreeSet<_> = self.steps[self.checked_count..].iter().map(|step| &step.call.rpc).collect();
        write!(f, "{}: {:.600}\n    after {recent:?}", self.kind, self.detail)
    }
}

fn has_reason(result: &Result<Value, Refusal>, reason: Reason) -> bool {
    result.as_ref().is_err_and(|refusal| refusal.reason == reason)
}
