//! `KeyService`, keys that are brought from elsewhere and taken there (`docs/spec/import.md`). Both ways they are wrapped; what comes in is
//! unwrapped by the leader before it proposes, and goes into the log as everything that it draws itself.

use std::sync::Arc;

use ::kms::{Algorithm, NewMaterial, Recipient};
use audit::{Detail, Fact};
use proto::cluster::v1::Approval;
use proto::kms::v1 as wire;
use state::{Command, Reply, State};
use types::approvals::{Guarded, change_bytes};
use types::{Action, KeyName, NamespaceName, Principal, Reason, Refusal, RequestId, Revision};

use super::keys::{self, find, next_version, not_yet_active, seen, target, told_of_its_own};
use super::macros::request_fields;
use super::material::{material_in, usable_in, wanted};
use super::signing::{check_version, lacks, use_each};
use super::spending::check_allowed;
use crate::core::{Core, StateView, judging_time};
use crate::lease::Clocks;
use crate::node::Node;
use crate::request::approval;
use crate::request::authn::Caller;
use crate::request::mutation::{Desk, Findings, Mutation, NotCarriedOut, without_id};
use crate::request::query::{self, Query};
use crate::request::target::Target;
use crate::wire::{kms, name};

impl Mutation for wire::ImportKeyRequest {
    const ACTION: Action = Action::ImportKey;
    type Answer = wire::Key;
    request_fields!(dry);

    fn redacted(mut self) -> Self {
        self.material.iter_mut().for_each(replace_with_digest);
        self
    }

    fn target(&self, caller: &Caller) -> Result<Target, Refusal> {
        made(self)?.target(caller)
    }

    async fn prepare(&self, _node: &Arc<Node>, core: &Core) -> Result<Findings, NotCarriedOut> {
        let opened = async {
            let key = made(self)?;
            let algorithm = kms::parse_algorithm(key.algorithm)?;
            unwrapped(core, &name::namespace(&key.parent)?, self.material.as_ref(), algorithm).await
        };
        found(core, opened.await)
    }

    /// The command of an ordinary creation, of what was brought.
    fn command(&self, desk: &Desk<'_>) -> Result<Command, Refusal> {
        let key = made(self)?;
        check_brought(desk, &name::namespace(&key.parent)?, self.material.as_ref())?;
        key.command(desk)
    }

    fn answer(&self, desk: &Desk<'_>, reply: &Reply) -> Result<wire::Key, Refusal> {
        made(self)?.answer(desk, reply)
    }
}

impl Mutation for wire::ImportKeyVersionRequest {
    const ACTION: Action = Action::ImportKeyVersion;
    type Answer = wire::Key;
    request_fields!(dry);

    fn redacted(mut self) -> Self {
        self.material.iter_mut().for_each(replace_with_digest);
        self
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    async fn prepare(&self, _node: &Arc<Node>, core: &Core) -> Result<Findings, NotCarriedOut> {
        let opened = async {
            let (namespace, name) = name::key(&self.name)?;
            let algorithm = find(&*core.fresh_state().await?, &namespace, &name)?.algorithm;
            unwrapped(core, &namespace, self.material.as_ref(), algorithm).await
        };
        found(core, opened.await)
    }

    fn command(&self, desk: &Desk<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = seen(desk.state, &self.name, &self.etag)?;
        check_brought(desk, &namespace, self.material.as_ref())?;
        let (cause, drawn) = (::kms::RotationCause::Operator, desk.findings.drawn.as_deref());
        let command = next_version(desk.state, desk.keyring, (&namespace, &name), cause, drawn)?;
        Ok(if self.pre_active { not_yet_active(command) } else { command })
    }

    fn answer(&self, desk: &Desk<'_>, reply: &Reply) -> Result<wire::Key, Refusal> {
        told_of_its_own(desk.state, &self.name, reply, self.pre_active)
    }
}

/// The key that is to be made. What counts is said once, in the request itself: a dry run that is carried out would be a bad surprise.
fn made(request: &wire::ImportKeyRequest) -> Result<&wire::CreateKeyRequest, Refusal> {
    match &request.key {
        Some(key) if key.request_id.is_empty() && !key.validate_only => Ok(key),
        Some(_) => Err(invalid("`request_id` and `validate_only` belong into the request, not into its `key`")),
        None => Err(invalid("`key` is missing: say which key is to be made")),
    }
}

/// Replaces a wrapped key, which can be imported again by replaying it, with its SHA-256.
fn replace_with_digest(material: &mut wire::WrappedKey) {
    material.wrapped = crypto::hash::sha256(&material.wrapped).to_vec();
}

fn invalid(message: &str) -> Refusal {
    Refusal::new(Reason::InvalidArgument, message)
}

fn found(core: &Core, opened: Result<Arc<NewMaterial>, Refusal>) -> Result<Findings, NotCarriedOut> {
    match opened {
        Err(refusal) if refusal.reason == Reason::NoQuorum && !core.leads() => Err(NotCarriedOut::LedByAnother),
        opened => keys::drawn(opened.map(Some)),
    }
}

/// Opens what was brought, with a version of a wrapping key that may be used now.
async fn unwrapped(
    core: &Core,
    namespace: &NamespaceName,
    brought: Option<&wire::WrappedKey>,
    algorithm: Algorithm,
) -> Result<Arc<NewMaterial>, Refusal> {
    let brought = brought.ok_or_else(|| invalid("`material` is missing: wrap a key to a wrapping key"))?;
    let format = kms::parse_format(brought.format, algorithm)?;
    // A leader that was just elected may not have heard of the key yet: no is said only from a state that a quorum has confirmed.
    check_wrapping(&*core.fresh_state().await?, namespace, brought)?;
    let work = async {
        let turn = core.keyring.turn().await?;
        // It is a use like every other: under the lease, and of what may be used when its turn has come.
        core.lease.check(Clocks::now())?;
        let (_, name) = name::key(&brought.wrapping_key)?;
        let wrapping = material_in(core, &core.state(), namespace, &name, brought.wrapping_version)?;
        let wrapped = brought.wrapped.clone();
        let opening = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            ::kms::unwrap_import(&wrapping, &wrapped, algorithm, format)
        });
        opening.await.map_err(|_| Refusal::new(Reason::Internal, "the key could not be unwrapped"))?.map(Arc::new)
    };
    tokio::select! {
        opened = work => opened,
        () = core.stop.cancelled() => Err(Refusal::new(Reason::Sealed, "the node was sealed meanwhile")),
    }
}

/// Whether a command may be made of what was brought: in the state of now the wrapping key is still to be used.
fn check_brought(
    desk: &Desk<'_>,
    namespace: &NamespaceName,
    brought: Option<&wire::WrappedKey>,
) -> Result<(), Refusal> {
    let brought = brought.filter(|_| desk.findings.drawn.is_some());
    // Without it a key would be drawn in its place.
    let brought = brought.ok_or_else(|| Refusal::new(Reason::Internal, "what was imported is not there any more"))?;
    check_wrapping(desk.state, namespace, brought)
}

fn check_wrapping(state: &State, namespace: &NamespaceName, brought: &wire::WrappedKey) -> Result<(), Refusal> {
    let (ns, name) = name::key(&brought.wrapping_key)?;
    if ns != *namespace {
        return Err(invalid("the wrapping key is one of another namespace: wrap to one of the key's own"));
    }
    let (key, number) = (find(state, &ns, &name)?, brought.wrapping_version);
    if number == 0 {
        return Err(invalid("`wrapping_version` is missing: give the one whose public key it was wrapped to"));
    }
    if state.key_version(&key.id, number).is_none() {
        return Err(Refusal::not_found("key version", &number));
    }
    usable_in(state, &ns, &name, number).map(drop)
}

impl Query for wire::ExportKeyVersionRequest {
    const ACTION: Action = Action::ExportKeyVersion;
    type Answer = wire::ExportKeyVersionResponse;

    fn wants_newer(&self, state: &StateView) -> bool {
        lacks(state, &self.name, [self.version])
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::ExportKeyVersionResponse, Detail), Refusal> {
        let (ns, key) = desk.target.key()?;
        let recipient = Recipient::parse(&self.recipient)?;
        leaving(desk, (&ns, &key), self.version)?;
        let approval = agreed(desk, &self).await?;
        // The leader may have been waited for: what was taken back meanwhile does not leave.
        let now = query::Desk { state: desk.core.state(), ..*desk };
        check_allowed(&now, Action::ExportKeyVersion, desk.target, (&ns, &key))?;
        let (row, version) = leaving(&now, (&ns, &key), self.version)?;
        let (id, algorithm) = (row.id, row.algorithm);
        let detail = Detail::new().count("version", u64::from(version));
        let detail = match approval {
            Some(approval) => detail.text("approval", &approval),
            None => detail,
        };
        let detail = detail.with("recipient", Fact::Digest(recipient.digest()));
        let wrap = |material: &::kms::KeyMaterial, recipient: Recipient| ::kms::wrap_export(material, &recipient);
        let items = vec![Ok((version, recipient))];
        let exported = use_each(&now, Action::ExportKeyVersion, (&ns, &key), items, wrap).await?;
        let only = exported.into_iter().next();
        let (_, wrapped) = only.ok_or_else(|| Refusal::new(Reason::Internal, "nothing was exported"))??;
        let check_value = now.state.key_version(&id, version).and_then(::kms::KeyVersion::check_value);
        let answer = wire::ExportKeyVersionResponse {
            wrapped,
            version,
            format: kms::wire_format(::kms::KeyFormat::of(algorithm)).into(),
            algorithm: kms::wire_algorithm(algorithm).into(),
            check_value: check_value.map(::kms::CheckValue::to_hex).unwrap_or_default(),
        };
        Ok((answer, detail))
    }
}

/// An export changes nothing but the approval that it spends: that is what the leader does of it.
impl Mutation for wire::ExportKeyVersionRequest {
    const ACTION: Action = Action::ExportKeyVersion;
    type Answer = Approval;
    request_fields!();

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, desk: &Desk<'_>) -> Result<Command, Refusal> {
        let (by, reading) = (&desk.caller.principal, judging_time(desk.state));
        let approval = desk.state.check_agreed(Guarded::Export, by, &change(self), reading)?;
        let approval = approval.ok_or_else(|| {
            Refusal::new(Reason::Stale, "an export needs no approvals any more since this was decided: try again")
        })?;
        Ok(Command::DeleteApproval { approval, by: Action::ExportKeyVersion })
    }

    fn answer(&self, _desk: &Desk<'_>, reply: &Reply) -> Result<Approval, Refusal> {
        match reply {
            Reply::Approval(spent) => Ok(Approval { name: approval_name(*spent), ..Default::default() }),
            _ => Err(Refusal::new(Reason::Internal, "no approval was spent")),
        }
    }
}

/// The version that is asked for, zero for the primary one, and its key, if that may leave.
fn leaving<'a>(
    desk: &'a query::Desk<'_>,
    (ns, key): (&NamespaceName, &KeyName),
    version: u32,
) -> Result<(&'a ::kms::Key, u32), Refusal> {
    check_version(desk, (ns, key), version)?;
    let row = find(&desk.state, ns, key)?;
    row.check_exportable()?;
    let version = if version == 0 { row.primary } else { version };
    wanted(desk, ns, key, version)?;
    Ok((row, version))
}

/// Which approval was spent on this request, where rules ask for one: by an entry, so that it is spent once.
async fn agreed(desk: &query::Desk<'_>, asked: &wire::ExportKeyVersionRequest) -> Result<Option<String>, Refusal> {
    if desk.state.approval_rules().is_none() {
        return Ok(None);
    }
    if asked.version == 0 {
        return Err(invalid("`version` is missing: others agree to one version, not to the primary one of then"));
    }
    let by = &desk.caller.principal;
    let spent = match spent_before(&desk.state, by, asked) {
        // The last word may not have arrived here yet.
        Err(refusal) if refusal.reason == Reason::ApprovalRequired => {
            spent_before(&*desk.core.fresh_state().await?, by, asked)
        }
        spent => spent,
    };
    match spent? {
        Some(spent) => Ok(Some(approval_name(spent))),
        None => Ok(Some(approval::spend(desk.node, desk.core, asked.clone(), desk.caller).await?.name)),
    }
}

/// The approval that the same request has spent before, when its answer was lost; none: there is one to be spent.
fn spent_before(
    state: &State,
    by: &Principal,
    asked: &wire::ExportKeyVersionRequest,
) -> Result<Option<Revision>, Refusal> {
    let change = change(asked);
    let known = RequestId::parse(&asked.request_id).and_then(|id| state.remembered(by, id));
    match known.filter(|known| known.body == change).map(|known| &known.outcome) {
        Some(Ok(Reply::Approval(spent))) => Ok(Some(*spent)),
        _ => state.check_agreed(Guarded::Export, by, &change, judging_time(state)).map(|_| None),
    }
}

/// What others agree to: this version, for this recipient.
fn change(asked: &wire::ExportKeyVersionRequest) -> [u8; 32] {
    crypto::hash::sha256(&change_bytes(Action::ExportKeyVersion, &without_id(asked.clone())))
}

fn approval_name(asked: Revision) -> String {
    format!("approvals/{}", asked.0)
}
