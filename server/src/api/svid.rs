//! `SvidService`: issuance. The node's own authority signs, under the node's lease; a node without one that may sign passes
//! the order on to a member that has. There is no log entry for each certificate, but an audit record with its serial.

use std::sync::Arc;

use ::ca::{
    Authority, AuthorityState, DnsName, Entry, Grant, Identity, IssueError, Issued, JwtOrder, Pattern, RequestedKey,
    Serial, SvidOrder, Values,
};
use audit::Detail;
use proto::ca::v1 as wire;
use proto::ca::v1::svid_service_server::SvidService;
use state::State;
use tonic::{Request, Response, Status};
use types::limits::{AUDIENCE_BYTES_MAX, AUDIENCES_MAX, AUDIT_TEXT_BYTES_MAX, CSR_BYTES_MAX};
use types::{
    Action, NamespaceName, NodeId, Principal, Profile, Reason, Refusal, Revision, SpkiHash, Time, TrustDomain,
};

use super::Api;
use crate::authority::Issuer;
use crate::core::{Core, StateView, judging_time};
use crate::lease::Clocks;
use crate::request::authn::Caller;
use crate::request::decide::still_may;
use crate::request::query::{self, Query, trim};
use crate::request::relay::{self, Relayed};
use crate::request::target::Target;
use crate::wire::name;
use crate::wire::time::timestamp;

/// The facts that say whom a token is for: enough for the most that there can be.
const AUDIENCE: [&str; (AUDIENCES_MAX * (AUDIENCE_BYTES_MAX + 1)).div_ceil(AUDIT_TEXT_BYTES_MAX)] = [
    "audience",
    "audience_02",
    "audience_03",
    "audience_04",
    "audience_05",
    "audience_06",
    "audience_07",
    "audience_08",
    "audience_09",
];

#[tonic::async_trait]
impl SvidService for Api {
    async fn issue_x509_svid(
        &self,
        request: Request<wire::IssueX509SvidRequest>,
    ) -> Result<Response<wire::IssueX509SvidResponse>, Status> {
        relay::serve(&self.node, request).await
    }

    async fn issue_jwt_svid(
        &self,
        request: Request<wire::IssueJwtSvidRequest>,
    ) -> Result<Response<wire::IssueJwtSvidResponse>, Status> {
        relay::serve(&self.node, request).await
    }

    async fn issue_certificate(
        &self,
        request: Request<wire::IssueCertificateRequest>,
    ) -> Result<Response<wire::IssueCertificateResponse>, Status> {
        relay::serve(&self.node, request).await
    }
}

impl Relayed for wire::IssueX509SvidRequest {
    const ACTS: bool = false;

    fn members(&self, core: &Core) -> Vec<NodeId> {
        who_signs(core)
    }
}

impl Relayed for wire::IssueJwtSvidRequest {
    const ACTS: bool = false;

    fn members(&self, core: &Core) -> Vec<NodeId> {
        who_signs(core)
    }
}

/// A learner has no authority, a voter that just came has none that may sign: they ask those that have. The leader comes first, for it was up when
/// it was last heard of.
pub(crate) fn who_signs(core: &Core) -> Vec<NodeId> {
    let state = core.state();
    if own_active(&state, core.node).is_ok_and(|authority| matches!(issuer_of(core, authority), Ok(Some(_)))) {
        return vec![core.node];
    }
    let signs = |authority: &&Authority| authority.state == AuthorityState::Active && authority.node != core.node;
    let mut members: Vec<NodeId> = state.authorities().filter(signs).map(|authority| authority.node).collect();
    let leader = core.raft.leader();
    members.sort_unstable_by_key(|id| (Some(*id) != leader, *id));
    members.dedup();
    members
}

/// This node's authority that may sign now.
///
/// # Errors
/// [`Reason::NoAuthority`]: another node may have one.
pub(crate) fn own_active(state: &State, node: NodeId) -> Result<&Authority, Refusal> {
    let own = state.authorities().filter(|authority| authority.node == node);
    own.filter(|authority| authority.state == AuthorityState::Active)
        .max_by_key(|authority| authority.generated)
        .ok_or_else(|| {
            Refusal::new(Reason::NoAuthority, "this node has no authority that may sign now, try another node")
        })
}

/// Has that authority sign, and says by which time: that of this node's clock, for state time may be ahead of all clocks.
///
/// # Errors
/// As [`own_active`], when the clock is off, and when the key is not on this node's disk.
pub(crate) fn with_issuer<T>(
    core: &Core,
    state: &State,
    work: impl FnOnce(&Issuer, Time) -> Result<T, IssueError>,
) -> Result<T, Refusal> {
    let authority = own_active(state, core.node)?;
    let (issuer, now) = issuer_of(core, authority).map_err(refused)?.ok_or_else(|| without_key(&authority.key))?;
    work(&issuer, now).map_err(refused)
}

/// None when the key is not on this node's disk.
fn issuer_of(core: &Core, authority: &Authority) -> Result<Option<(Arc<Issuer>, Time)>, IssueError> {
    let now = core.clock.time_to_sign()?;
    Ok(core.authority.issuer(authority, now)?.map(|issuer| (issuer, now)))
}

fn without_key(key: &SpkiHash) -> Refusal {
    tracing::error!(%key, "a key of an active authority is not on this disk");
    Refusal::new(Reason::NoAuthority, "this node does not hold the key of its authority, try another node")
}

fn refused(error: IssueError) -> Refusal {
    match error {
        IssueError::Refused(refusal) => refusal,
        IssueError::Fault(fault) => {
            tracing::error!(%fault, "nothing was issued");
            Refusal::new(Reason::Internal, "the identity could not be issued")
        }
    }
}

/// What names an authority's key for tokens on its node's disk.
pub(crate) fn jwt_hash(authority: &Authority) -> SpkiHash {
    let point = authority.jwt_key.as_slice().try_into();
    ::ca::spki_hash(&point.map(crypto::sign::spki_of_point).unwrap_or_default())
}

/// What the namespace owns at this moment; a suffix that is none was never granted.
pub(super) fn dns_suffixes(state: &State, ns: &NamespaceName) -> Vec<DnsName> {
    let granted = state.namespace(ns).map(|row| row.settings.dns_suffixes.as_slice()).unwrap_or_default();
    granted.iter().filter_map(|suffix| DnsName::parse(suffix).ok()).collect()
}

impl Query for wire::IssueX509SvidRequest {
    const ACTION: Action = Action::IssueSvid;
    type Answer = wire::IssueX509SvidResponse;

    fn trim(&mut self) {
        trim(&mut self.csr, CSR_BYTES_MAX);
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        name::entry(&self.entry).map(|(ns, entry)| Target::Entry(ns, entry))
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::IssueX509SvidResponse, Detail), Refusal> {
        // Only what is within its bounds waits for a turn.
        let values = Values::new(self.values)?;
        let (core, caller, target) = (desk.node.core()?, desk.caller.clone(), desk.target.clone());
        let sign = move || {
            let state = still_allowed(&core, &caller, Self::ACTION, &target)?;
            let deliverable = deliverable(&state, &caller, &self.entry, &values, Profile::X509Svid)?;
            let Deliverable { identity, serial, .. } = &deliverable;
            // Checked again here: a template may expand to a node's name, and a node may have joined since.
            state.check_not_reserved(identity.dns_names.iter().map(DnsName::as_str))?;
            let (grant, key) = (deliverable.grant(), &RequestedKey::from_csr(&self.csr)?);
            let issued = with_issuer(&core, &state, |issuer, now| {
                issuer.svid(&SvidOrder { identity, grant, key, serial: *serial, now })
            })?;
            Ok((identity.spiffe_id.to_string(), issued))
        };
        let (spiffe_id, issued): (_, Issued) =
            desk.node.signers.run(&desk.caller.principal, desk.target.namespace()?, sign).await?;
        let serial = issued.serial.to_hex();
        let detail = Detail::new()
            .text("spiffe_id", &spiffe_id)
            .text("serial", &serial)
            .count("not_after_ms", issued.not_after.0);
        let answer = wire::IssueX509SvidResponse {
            expire_time: timestamp(issued.not_after),
            chain: vec![issued.certificate.into_der()],
            spiffe_id,
            serial,
        };
        Ok((answer, detail))
    }
}

impl Query for wire::IssueJwtSvidRequest {
    const ACTION: Action = Action::IssueJwtSvid;
    type Answer = wire::IssueJwtSvidResponse;

    fn trim(&mut self) {
        trim(&mut self.audience, AUDIENCES_MAX);
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        name::entry(&self.entry).map(|(ns, entry)| Target::Entry(ns, entry))
    }

    async fn answer(self, desk: &query::Desk<'_>) -> Result<(wire::IssueJwtSvidResponse, Detail), Refusal> {
        ::ca::jwt::check_audience(&self.audience)?;
        let values = Values::new(self.values)?;
        let audience = self.audience.join(" ");
        let (core, caller, target) = (desk.node.core()?, desk.caller.clone(), desk.target.clone());
        let issuer = desk.node.config.web.issuer.clone();
        let sign = move || {
            let state = still_allowed(&core, &caller, Self::ACTION, &target)?;
            let deliverable = deliverable(&state, &caller, &self.entry, &values, Profile::JwtSvid)?;
            let Deliverable { identity, serial, .. } = &deliverable;
            let (grant, issuer, audience) = (deliverable.grant(), issuer.as_deref(), self.audience.as_slice());
            let (authority, now) = (own_active(&state, core.node)?, core.clock.time_to_sign()?);
            let order = JwtOrder { identity, grant, audience, issuer, serial: *serial, now };
            let key = jwt_hash(authority);
            let signer = core.authority.signer(&key).ok_or_else(|| without_key(&key))?;
            let issued = ::ca::jwt::issue(authority, &signer, &order).map_err(refused)?;
            Ok((identity.spiffe_id.to_string(), *serial, issued))
        };
        let (spiffe_id, serial, issued) =
            desk.node.signers.run(&desk.caller.principal, desk.target.namespace()?, sign).await?;
        let detail = Detail::new()
            .text("spiffe_id", &spiffe_id)
            .long_text(&AUDIENCE, &audience)
            .text("key_id", &issued.key_id)
            .text("serial", &serial.to_hex())
            .count("not_after_ms", issued.expires.0);
        let expire_time = timestamp(issued.expires);
        Ok((wire::IssueJwtSvidResponse { token: issued.token, spiffe_id, expire_time }, detail))
    }
}

/// What an entry or its namespace asks of a machine is for the cluster to judge, not for the agent there.
fn check_machine(
    state: &State,
    caller: &Caller,
    ns: &NamespaceName,
    entry: &Entry,
    values: &Values,
) -> Result<(), Refusal> {
    let Principal::Agent(agent) = &caller.principal else { return Ok(()) };
    let admission = state.agent(agent).and_then(|row| row.admission.as_ref());
    let node = admission.map(|admission| admission.values.clone()).unwrap_or_default();
    let everybodys = state.namespace(ns).map(|row| row.settings.selectors.as_slice()).unwrap_or_default();
    let everybodys = everybodys.iter().filter_map(|text| Pattern::parse(text).ok());
    if entry.spec().selectors.iter().cloned().chain(everybodys).all(|asked| asked.holds_on(values, &node)) {
        return Ok(());
    }
    Err(Refusal::new(Reason::PermissionDenied, "the entry is for other machines than the one of this agent"))
}

/// The state at the moment of signing, in which this node may still sign and the caller may still have it: an order may have waited for its turn, and what is signed now is not
/// covered by a ban of before.
pub(super) fn still_allowed(
    core: &Core,
    caller: &Caller,
    action: Action,
    target: &Target,
) -> Result<StateView, Refusal> {
    core.lease.check(Clocks::now())?;
    let state = core.state();
    still_may(&state, caller, action, target)?;
    Ok(state)
}

/// An identity for which something may be issued, by the state at the moment of signing: an order may have waited for its turn.
struct Deliverable {
    ns: NamespaceName,
    identity: Identity,
    dns_suffixes: Vec<DnsName>,
    trust_domain: TrustDomain,
    serial: Serial,
}

impl Deliverable {
    fn grant(&self) -> Grant<'_> {
        Grant { trust_domain: &self.trust_domain, namespace: &self.ns, dns_suffixes: &self.dns_suffixes }
    }
}

fn deliverable(
    state: &StateView,
    caller: &Caller,
    full_name: &str,
    values: &Values,
    profile: Profile,
) -> Result<Deliverable, Refusal> {
    let (ns, entry_name) = name::entry(full_name)?;
    let now = judging_time(state);
    if let Principal::Agent(agent) = &caller.principal {
        // An agent that has not pushed the newest bundle would hand out SVIDs that its peers cannot verify.
        state.check_holder(agent, now)?;
    }
    let entry = super::entries::find(state, &ns, &entry_name)?;
    state.check_open(&ns)?;
    state.check_profile(&ns, profile)?;
    check_machine(state, caller, &ns, entry, values)?;
    let identity = entry.identity(values)?;
    if entry.has_expired(now) {
        return Err(Refusal::new(Reason::NotFound, "the entry has expired"));
    }
    if state.is_quarantined(&identity.spiffe_id) {
        let message =
            format!("`{}` is in quarantine: nothing is signed for it until it is released", identity.spiffe_id);
        return Err(Refusal::new(Reason::PermissionDenied, message));
    }
    let sequence = state.sequence_at(Revision(state.index()));
    let agent = caller.spki.unwrap_or(SpkiHash([0; 32]));
    let serial = Serial::of_svid(crypto::entropy::array(), sequence, &agent);
    let trust_domain = state.trust_domain().ok_or_else(|| Refusal::not_found("entry", &entry_name))?.clone();
    let dns_suffixes = dns_suffixes(state, &ns);
    Ok(Deliverable { ns, identity, dns_suffixes, trust_domain, serial })
}
