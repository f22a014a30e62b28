//! `SvidService`: issues SVIDs. A node signs with its own authority while it holds its lease. A node without an active
//! authority relays the request to a node that has one. Issuance writes no Raft log entry, only an audit record with
//! the serial number.

use ::ca::pki::CertificateName;
use ::ca::{
    DnsName, Identity, IssuedCertificate, JwtSigningRequest, NamespaceGrant, RequestedKey, Serial, SvidSigningRequest,
    TemplateValues,
};
use audit::{Detail, DetailValue};
use kernel::common::clock;
use kernel::common::resource_name;
use kernel::node::authority::{
    active_authority, issue_error_to_refusal, jwt_key_hash, missing_key, signing_nodes, with_issuer,
};
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::agent_calls::check_node_selectors;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::reauthorize;
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::relay::RelayedQuery;
use kernel::pipeline::target::Target;
use kernel::wire::time::timestamp;
use proto::ca::v1 as wire;
use state::State;
use types::path_prefixes::is_under;
use types::{
    AgentName, NamespaceName, NodeId, Principal, Profile, Reason, Refusal, ResourceKind, Revision, SpkiHash,
    TrustDomain,
};

use crate::CaFeature;
use crate::issuing::Signers;
use crate::limits::{AUDIENCE_BYTES_MAX, AUDIENCES_MAX, AUDIT_TEXT_BYTES_MAX, CSR_BYTES_MAX};

/// Audit record fields that hold a JWT's audiences. There are enough for the maximum number and length.
const AUDIENCE_AUDIT_FIELDS: [&str; (AUDIENCES_MAX * (AUDIENCE_BYTES_MAX + 1)).div_ceil(AUDIT_TEXT_BYTES_MAX)] = [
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

impl RelayedQuery<CaFeature> for wire::IssueX509SvidRequest {
    const HAS_SIDE_EFFECTS: bool = false;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        signing_nodes(unsealed)
    }
}

impl RelayedQuery<CaFeature> for wire::IssueJwtSvidRequest {
    const HAS_SIDE_EFFECTS: bool = false;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        signing_nodes(unsealed)
    }
}

/// Returns the DNS suffixes currently granted to a namespace, ignoring any that do not parse.
fn dns_suffixes(state: &State, ns: &NamespaceName) -> Vec<DnsName> {
    let granted = state.namespace(ns).map(|row| row.settings.dns_suffixes.as_slice()).unwrap_or_default();
    granted.iter().filter_map(|suffix| DnsName::parse(suffix).ok()).collect()
}

impl Query<CaFeature> for wire::IssueX509SvidRequest {
    fn trim(&mut self) {
        trim(&mut self.csr, CSR_BYTES_MAX);
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::entry(&self.entry).map(|(ns, entry)| Target::Entry(ns, entry))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        // Validate sizes before the request enters the signing queue.
        let values = TemplateValues::new(self.variables)?;
        let unsealed = context.node.unsealed()?;
        let caller = context.caller.clone();
        let sign = move || {
            let state = recheck_before_signing(&unsealed, &caller)?;
            let mut issuable = check_issuable(&state, &caller, &self.entry, &values, Profile::X509Svid)?;
            // Check the names again at issuance. A template may expand to any name, and nodes and suffixes may have
            // changed since the registration entry was written.
            let omitted = state.take_foreign_names(&issuable.ns, &mut issuable.identity.dns_names);
            let IssuableIdentity { ns, identity, agent, serial, .. } = &issuable;
            let names: Vec<_> = identity.dns_names.iter().cloned().map(CertificateName::Dns).collect();
            state.check_names_owned(ns, &names)?;
            let grant = issuable.grant();
            let key = &RequestedKey::from_csr(&self.csr)?;
            let (issued, signers) = with_issuer(&unsealed, &state, |issuer, now| {
                let issued = issuer.issue_svid(&SvidSigningRequest {
                    identity,
                    agent: agent.as_ref(),
                    grant,
                    key,
                    serial: *serial,
                    now,
                })?;
                Ok((issued, state.authority_chain(issuer.key())))
            })?;
            Ok((identity.spiffe_id.to_string(), issued, signers, omitted))
        };
        let (spiffe_id, issued, signers, omitted): (_, IssuedCertificate, Vec<Vec<u8>>, Vec<DnsName>) =
            context.node.local::<Signers>().run(&context.caller.principal, context.target.namespace()?, sign).await?;
        let serial = issued.serial.to_hex();
        let mut detail = Detail::new()
            .text("spiffe_id", &spiffe_id)
            .text("serial", &serial)
            .with("certificate", DetailValue::Digest(crypto::hash::sha256(issued.certificate.der())))
            .count("not_after_ms", issued.not_after.0);
        if !omitted.is_empty() {
            let names: Vec<&str> = omitted.iter().map(DnsName::as_str).collect();
            detail = detail.text("omitted_names", &names.join(" "));
        }
        let response = wire::IssueX509SvidResponse {
            expire_time: timestamp(issued.not_after),
            chain: std::iter::once(issued.certificate.into_der()).chain(signers).collect(),
            spiffe_id,
            serial,
        };
        Ok((response, detail))
    }
}

impl Query<CaFeature> for wire::IssueJwtSvidRequest {
    fn trim(&mut self) {
        trim(&mut self.audience, AUDIENCES_MAX);
    }

    fn cost(&self) -> Cost {
        let bytes: usize = self.audience.iter().map(|audience| audience.len().min(AUDIENCE_BYTES_MAX)).sum();
        Cost { audience_bytes: bytes.saturating_sub(crate::limits::AUDIENCE_FREE_BYTES) as u64, ..Cost::default() }
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::entry(&self.entry).map(|(ns, entry)| Target::Entry(ns, entry))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::IssueJwtSvidResponse, Detail), Refusal> {
        ::ca::jwt::check_audience(&self.audience)?;
        let values = TemplateValues::new(self.variables)?;
        let audience = self.audience.join(" ");
        let unsealed = context.node.unsealed()?;
        let caller = context.caller.clone();
        let issuer = context.node.config.web.issuer.clone();
        let sign = move || {
            let state = recheck_before_signing(&unsealed, &caller)?;
            let issuable = check_issuable(&state, &caller, &self.entry, &values, Profile::JwtSvid)?;
            let IssuableIdentity { identity, agent, serial, .. } = &issuable;
            let grant = issuable.grant();
            let issuer = issuer.as_deref();
            let audience = self.audience.as_slice();
            let authority = active_authority(&state, unsealed.node)?;
            let now = unsealed.checked_time()?;
            let jwt_request =
                JwtSigningRequest { identity, agent: agent.as_ref(), grant, audience, issuer, serial: *serial, now };
            let key = jwt_key_hash(authority);
            let signer = unsealed.ca_keys.signer(&key).ok_or_else(|| missing_key(&key))?;
            let issued = ::ca::jwt::issue(authority, &signer, &jwt_request).map_err(issue_error_to_refusal)?;
            Ok((identity.spiffe_id.to_string(), *serial, issued))
        };
        let (spiffe_id, serial, issued) =
            context.node.local::<Signers>().run(&context.caller.principal, context.target.namespace()?, sign).await?;
        let detail = Detail::new()
            .text("spiffe_id", &spiffe_id)
            .long_text(&AUDIENCE_AUDIT_FIELDS, &audience)
            .text("key_id", &issued.key_id)
            .text("serial", &serial.to_hex())
            .count("not_after_ms", issued.expires.0);
        let expire_time = timestamp(issued.expires);
        Ok((wire::IssueJwtSvidResponse { token: issued.token, spiffe_id, expire_time }, detail))
    }
}

/// Checks the lease and the caller's permission again just before signing, and returns the current state.
///
/// The request may have waited in the queue, and a ban issued in the meantime would not cover an SVID signed now.
pub(crate) fn recheck_before_signing(unsealed: &UnsealedNode, caller: &Caller) -> Result<StateView, Refusal> {
    unsealed.check_serving()?;
    let state = unsealed.state();
    reauthorize(unsealed, &state, caller)?;
    Ok(state)
}

/// An identity that has passed the issuance checks. They run at signing time, because the request may have waited in
/// the queue.
struct IssuableIdentity {
    ns: NamespaceName,
    identity: Identity,
    agent: Option<AgentName>,
    path_prefixes: Vec<String>,
    dns_suffixes: Vec<DnsName>,
    trust_domain: TrustDomain,
    serial: Serial,
}

impl IssuableIdentity {
    fn grant(&self) -> NamespaceGrant<'_> {
        NamespaceGrant {
            trust_domain: &self.trust_domain,
            namespace: &self.ns,
            path_prefixes: &self.path_prefixes,
            dns_suffixes: &self.dns_suffixes,
        }
    }
}

fn check_issuable(
    state: &StateView,
    caller: &Caller,
    full_name: &str,
    values: &TemplateValues,
    profile: Profile,
) -> Result<IssuableIdentity, Refusal> {
    let (ns, entry_name) = resource_name::entry(full_name)?;
    let now = clock::now(state);
    if let Principal::Agent(agent) = &caller.principal {
        // An agent that has not pushed the newest bundle to its workloads would serve SVIDs that those workloads cannot
        // verify.
        state.check_agent_bundle(agent, now)?;
    }
    let entry = super::entries::find_entry(state, &ns, &entry_name)?;
    state.check_usable(&ns)?;
    state.check_profile(&ns, profile)?;
    check_node_selectors(state, caller, &ns, entry, values)?;
    let identity = Identity { expires: entry.deadline().map(|end| end.time(now)), ..entry.identity(values)? };
    if entry.has_expired(now) {
        return Err(Refusal::new(Reason::NotFound, "the entry has expired"));
    }
    if state.is_quarantined(&identity.spiffe_id) {
        let message =
            format!("`{}` is quarantined: no SVIDs are issued for it until it is released", identity.spiffe_id);
        return Err(Refusal::new(Reason::PermissionDenied, message));
    }
    let sequence = state.sequence_at(Revision(state.index()));
    let agent = caller.spki.unwrap_or(SpkiHash([0; 32]));
    let serial = Serial::for_svid(crypto::entropy::array(), sequence, &agent);
    let trust_domain =
        state.trust_domain().ok_or_else(|| Refusal::not_found(ResourceKind::Entry, &entry_name))?.clone();
    let dns_suffixes = dns_suffixes(state, &ns);
    let assigned = state.namespace(&ns).into_iter().flat_map(|row| &row.settings.path_prefixes);
    let path_prefixes = assigned.filter(|prefix| is_under(identity.spiffe_id.path(), prefix)).cloned().collect();
    let agent = kernel::pipeline::agent_calls::calling_agent(caller).ok();
    Ok(IssuableIdentity { ns, identity, agent, path_prefixes, dns_suffixes, trust_domain, serial })
}
