//! `ClusterService`: cluster status, nodes, join tokens, the trust document and `WhoAmI`. `Init` is in `init.rs`.

pub(crate) mod backups;
mod expiries;
pub(crate) mod init;
pub(crate) mod join_tokens;
pub(crate) mod maintenance;
pub(crate) mod membership;
mod recovery;
pub(crate) mod settings;

use audit::Detail;
use chancery_client::Address;
use kernel::common::{clock, resource_name};
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::{Caller, Credentials};
use kernel::pipeline::join_tokens::{authenticate_join_token, parse_join_token};
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Consistency, Query, QueryContext};
use kernel::request_fields;
use kernel::wire::{principals, time};
use proto::cluster::v1 as wire;
use raft::Members;
use state::{Command, JoinKind, JoinTokenCommand, NodeCommand, NodeInfo, Reply, State};
use transport::join_token::{JoinToken, TokenKind};
use types::{AgentName, NodeId, Principal, Reason, Refusal, TokenId, limits};

use super::cluster::join_tokens::choose_seal;
use crate::ClusterFeature;
use crate::health::{self, NodeProbe};

impl Mutation<ClusterFeature> for wire::CreateJoinTokenRequest {
    request_fields!(dry);

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        // A token is valid only while its creator is, and the state can tell that only for a break-glass admin.
        context.state.check_break_glass_admin(&context.caller.principal, "create a join token")?;
        if context.state.unfinished_recovery().is_some_and(|row| !row.has_new_root_key()) {
            let text = "a join token would derive from the root key that a compromised node had: try again when \
                        `chancery cluster recovery status` shows that it was replaced";
            return Err(Refusal::new(Reason::PreconditionFailed, text));
        }
        let id = derive_token_id(context);
        let secret = context.keyring.token_secret(context.state.root_epoch(), id)?;
        let ttl = self.ttl.as_ref().map(|ttl| time::parse_duration("ttl", ttl)).transpose()?;
        let ttl = ttl.unwrap_or(limits::JOIN_TOKEN_TTL_DEFAULT);
        Ok(Command::JoinToken(JoinTokenCommand::Create {
            id,
            secret_hash: crypto::hash::sha256(secret.expose()),
            kind: join_kind(self)?,
            expires: context.state.time().after(ttl),
            allowed_namespaces: self
                .allowed_namespaces
                .iter()
                .map(|name| resource_name::namespace(name))
                .collect::<Result<_, _>>()?,
        }))
    }

    fn response(
        &self,
        context: &MutationContext<'_>,
        _reply: &Reply,
    ) -> Result<wire::CreateJoinTokenResponse, Refusal> {
        let id = derive_token_id(context);
        let row = context.state.token(&id).ok_or_else(|| {
            Refusal::new(
                Reason::TokenRejected,
                "the join token created by this request ID was used or revoked, or has expired",
            )
        })?;
        // A dry run does not store the token, so there is no usable token to return.
        let token = if self.validate_only { String::new() } else { token(context, id, row, join_kind(self)?)? };
        Ok(wire::CreateJoinTokenResponse {
            token,
            expire_time: time::timestamp(row.expires.time(context.state.now())),
            name: format!("tokens/{id}"),
        })
    }
}

/// Derives the token ID from the caller and the request ID, so that a retry after a lost response returns the same
/// token.
fn derive_token_id(context: &MutationContext<'_>) -> TokenId {
    let input = format!("{} {}", context.caller.principal, context.request_id);
    let hash = crypto::hash::sha256(input.as_bytes());
    TokenId(hash.first_chunk::<16>().copied().unwrap_or_default())
}

fn join_kind(request: &wire::CreateJoinTokenRequest) -> Result<JoinKind, Refusal> {
    match wire::JoinTokenKind::try_from(request.kind) {
        Ok(wire::JoinTokenKind::Node) if request.replaces == 0 => Ok(JoinKind::Node),
        Ok(wire::JoinTokenKind::Node) => Ok(JoinKind::Replacement(NodeId(request.replaces))),
        Ok(_) if request.replaces != 0 => Err(Refusal::invalid("`replaces` is only valid for node join tokens")),
        Ok(wire::JoinTokenKind::Agent) => {
            AgentName::parse(&request.agent_id).map(JoinKind::Agent).map_err(resource_name::invalid_name)
        }
        Ok(wire::JoinTokenKind::Unspecified) | Err(_) => Err(Refusal::invalid("`kind` must be node or agent")),
    }
}

fn token(
    context: &MutationContext<'_>,
    id: TokenId,
    token_row: &state::rows::Token,
    kind: JoinKind,
) -> Result<String, Refusal> {
    let internal = |_| Refusal::new(Reason::Internal, "cannot encode the join token");
    let row = context.state.require_cluster()?;
    let secret = context.keyring.find_token_secret(id, &token_row.secret_hash).ok_or_else(|| {
        let text = "the join token cannot be shown again because the root key it was derived from is no longer available: create a new token";
        Refusal::new(Reason::TokenRejected, text)
    })?;
    let token = JoinToken {
        cluster_id: row.id,
        kind: match kind {
            JoinKind::Node | JoinKind::Replacement(_) => TokenKind::Node,
            JoinKind::Agent(name) => TokenKind::Agent(name),
        },
        endpoints: context.state.nodes().filter_map(|(_, node)| Address::parse(&node.info.api_address).ok()).collect(),
        cluster_key_hash: ca::spki_hash(&row.spki),
        id,
        secret,
        expires: token_row.expires.wall(),
    };
    token.encode().map(|text| text.to_string()).map_err(internal)
}

impl Mutation<ClusterFeature> for wire::RedeemNodeTokenRequest {
    request_fields!();

    fn caller(&self, state: &StateView, proof: &Credentials) -> Result<Caller, Refusal> {
        authenticate_join_token(state, proof, &self.token)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let token = parse_join_token(&self.token)?;
        let spki = context
            .caller
            .spki
            .ok_or_else(|| Refusal::new(Reason::CredentialRejected, "the caller presented no client certificate"))?;
        let parse_address = |field: &str, text: &str| {
            let parsed = Address::parse(text).map(|parse_address| parse_address.to_string());
            parsed.map_err(|error| Refusal::invalid(format!("`{field}`: {error}")))
        };
        Ok(Command::Node(NodeCommand::RedeemToken {
            token: token.id,
            secret_hash: crypto::hash::sha256(token.secret.expose()),
            info: NodeInfo {
                spki,
                peer_address: parse_address("peer_address", &self.peer_address)?,
                api_address: parse_address("api_address", &self.api_address)?,
                seals: choose_seal(context.state, &self.seal_types)?.with_recovery(),
            },
            learner: self.learner,
        }))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::RedeemNodeTokenResponse, Refusal> {
        let Reply::Node(node) = reply else {
            return Err(Refusal::new(Reason::Internal, "redeeming the join token did not add a node"));
        };
        let row = context.state.require_cluster()?;
        // The new node needs only the addresses and keys.
        let describe = |(id, row): (NodeId, &state::rows::Node)| wire::NodeStatus {
            node: id.0,
            api_address: row.info.api_address.clone(),
            peer_address: row.info.peer_address.clone(),
            spki_sha256: row.info.spki.to_hex(),
            voter: row.is_voter,
            ..Default::default()
        };
        let members = context.state.nodes().map(describe).collect();
        // A new node has one seal, or an awskms seal and its recovery shares. `SealKind` sorts awskms last.
        let seal = context.state.node(*node).and_then(|admitted| admitted.info.seals.last());
        let seal_type = seal.map(ToString::to_string).unwrap_or_default();
        Ok(wire::RedeemNodeTokenResponse { node: node.0, cluster_id: row.id.to_hex(), nodes: members, seal_type })
    }
}

/// The most bindings of one namespace that `WhoAmI` returns.
const WHO_AM_I_BINDINGS_MAX: usize = 100;

impl Query<ClusterFeature> for wire::WhoAmIRequest {
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::WhoAmIResponse, Detail), Refusal> {
        let principal = &context.caller.principal;
        let expires = match principal {
            Principal::Operator(name) => context.state.operator(name).map(|row| row.expires),
            Principal::Agent(name) => context.state.agent(name).map(|row| row.expires),
            _ => None,
        };
        let state: &State = &context.state;
        let now = clock::now(state);
        let authentication = &context.caller.authentication;
        let groups = state.groups_of(principal, &authentication.external_groups);
        // A tenant can grant roles to any principal, and must not make this response too large for it.
        let mut counts = std::collections::BTreeMap::<_, usize>::new();
        let mut omitted_binding_count = 0;
        let mut bindings = state.active_bindings(principal, &groups, now);
        bindings.retain(|binding| {
            let count = counts.entry(binding.scope.namespace().cloned()).or_default();
            *count += 1;
            omitted_binding_count += u32::from(*count > WHO_AM_I_BINDINGS_MAX);
            *count <= WHO_AM_I_BINDINGS_MAX
        });
        let response = wire::WhoAmIResponse {
            omitted_binding_count,
            principal: principal.to_string(),
            expire_time: context
                .caller
                .expires
                .or(expires.map(|deadline| deadline.time(now)))
                .and_then(time::timestamp),
            bindings: bindings.into_iter().map(|binding| principals::binding(state, binding)).collect(),
            groups: groups.iter().map(|name| format!("groups/{name}")).collect(),
            credential: authentication.kind.as_str().to_owned(),
            is_token: authentication.is_token,
            mfa: authentication.mfa,
            is_copy: state.original().is_some(),
            current_time: time::timestamp(context.unsealed.now()),
        };
        Ok((response, Detail::new()))
    }
}

impl Query<ClusterFeature> for wire::GetStatusRequest {
    /// Local, because status is needed most when there is no quorum.
    const CONSISTENCY: Consistency = Consistency::Local;

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ClusterStatus, Detail), Refusal> {
        let probes = health::probe_nodes(context.node, context.unsealed, &context.state).await;
        let raft = context.unsealed.raft.status();
        let survival = health::facts(&context.state, &raft.members, &probes).survival();
        let mut nodes: Vec<_> = probes.iter().map(|probe| node_status(&context.state, &raft.members, probe)).collect();
        // Nodes that were removed but are still in the Raft membership.
        let leaving = raft.members.all.iter().filter(|(id, _)| context.state.node(**id).is_none());
        nodes.extend(leaving.map(|(id, member)| wire::NodeStatus {
            node: id.0,
            peer_address: member.address.clone(),
            spki_sha256: member.spki.to_hex(),
            role: wire::NodeRole::Leaving.into(),
            unhealthy_reason: "this node is being removed".to_owned(),
            voting: raft.members.is_voter(*id),
            ..Default::default()
        }));
        let row = context.state.cluster();
        let settings = context.state.settings();
        let state = context.state.clone();
        let warnings = tokio::task::spawn_blocking(move || {
            let mut warnings =
                [state.memory_warnings(), state.shared_agent_warnings(), state.certificate_warnings()].concat();
            warnings.extend(state.external_sync_warning(clock::now(&state)));
            warnings.extend(state.quarantine_warning());
            if state.defers_audit_sync() {
                warnings.push("`deferred_audit_sync` is on, so a power cut can lose the last audit records".to_owned());
            }
            warnings.extend(state.svid_root_warnings());
            if let Some(newest) = state.max_supported_version().filter(|newest| *newest > state.version()) {
                warnings.push(format!(
                    "all nodes support cluster version {newest}, whose features and protections are off: run `chancery \
                     cluster upgrade` once you no longer need to roll back"
                ));
            }
            warnings
        })
        .await;
        let mut warnings = warnings.map_err(kernel::common::errors::log_internal)?;
        warnings.extend(probes.iter().filter_map(|probe| {
            let hello = probe.hello.as_ref().filter(|hello| !hello.hsm_problem.is_empty())?;
            Some(format!("{} {}", probe.id, hello.hsm_problem))
        }));
        let original = context.state.original();
        if original.is_some() {
            warnings.extend(crate::backup::copy::unused_settings(&context.node.config));
        }
        let response = wire::ClusterStatus {
            original_cluster_id: original.map(types::ClusterId::to_hex).unwrap_or_default(),
            cluster_id: context.unsealed.cluster.to_hex(),
            trust_domain: row.map(|row| row.trust_domain.to_string()).unwrap_or_default(),
            nodes,
            leader: context.unsealed.active_leader().map_or(0, |leader| leader.0),
            term: raft.term,
            responding_node: context.unsealed.node.0,
            failures_tolerated: u32::try_from(survival.failures_tolerated).unwrap_or(0),
            survival: Some(wire::Survival {
                node: survival.failures_tolerated > 0,
                site: survival.site.into(),
                site_summary: survival.site_summary,
                risks: survival.risks,
            }),
            protected_index: context.state.protection().index.map(|index| index.0),
            commit_index: raft.committed.unwrap_or(0),
            cluster_time: time::timestamp(context.state.time()),
            state_version: context.state.version(),
            state_version_supported: context.state.max_supported_version().unwrap_or(0),
            lease_duration: Some(time::duration(settings.lease)),
            previous_lease_duration: settings.previous_lease.map(time::duration),
            limits: Some(self::settings::cluster_limits(&context.state)),
            recovered_operators: recovered_admins(&context.state),
            expiry_warnings: expiries::warnings(context, &probes).await?,
            warnings,
            recovery_start_time: context.state.unfinished_recovery().and_then(|row| time::timestamp(row.started)),
            peer_unseal_enabled: context.state.peer_unseal().is_some_and(|row| row.enabled),
        };
        Ok((response, Detail::new()))
    }
}

/// Returns the admins whose only authority comes from break-glass recovery, up to a display limit.
fn recovered_admins(state: &State) -> Vec<wire::Operator> {
    let names = state.recovered_admins(state.now()).take(limits::RECOVERY_RESERVE);
    names.filter_map(|name| state.operator(name).map(|row| principals::operator(state, name, row))).collect()
}

fn node_status(state: &State, members: &Members, probe: &NodeProbe<'_>) -> wire::NodeStatus {
    let id = probe.id;
    let row = probe.row;
    let hello = probe.hello.as_ref();
    let info = &row.info;
    let placement = row.placement.as_ref();
    let failure = hello.and_then(|hello| hello.destination_failure.as_ref());
    let own_authorities = state.authorities().filter(|authority| authority.node == id);
    // Prefer the active authority, then the newest.
    let authority = own_authorities
        .max_by_key(|row| (row.state_at(state.time()) == ca::AuthorityState::Active, row.published_sequence));
    let local_index = state.index();
    wire::NodeStatus {
        node: id.0,
        api_address: info.api_address.clone(),
        peer_address: info.peer_address.clone(),
        // The two enums use the same numbers: `member.proto` copies them from `cluster.proto`.
        role: hello.map_or(0, |hello| hello.role),
        applied_index: hello.map_or(0, |hello| hello.applied_index),
        lag: hello.map_or(0, |hello| local_index.saturating_sub(hello.applied_index)),
        reachable: hello.is_some(),
        sealed: hello.is_some_and(|hello| hello.sealed),
        damaged: hello.is_some_and(|hello| hello.damaged),
        starting: hello.is_some_and(|hello| hello.starting),
        authority_state: authority.map(|authority| authority.state_at(state.time()).to_string()).unwrap_or_default(),
        authority_expire_time: authority.and_then(|authority| {
            let expiry = if authority.state_at(state.time()) == ca::AuthorityState::Active {
                authority.signing_deadline()
            } else {
                authority.not_after
            };
            time::timestamp(expiry)
        }),
        spki_sha256: info.spki.to_hex(),
        draining: hello.is_some_and(|hello| hello.draining),
        voter: row.is_voter,
        voting: members.is_stable_voter(id),
        healthy: probe.unhealthy_reason.is_none(),
        unhealthy_reason: probe.unhealthy_reason.clone().unwrap_or_default(),
        replaces: row.replaces.map_or(0, |old| old.0),
        site: placement.map(|placement| placement.site.clone()).unwrap_or_default(),
        destination: placement.and_then(|placement| placement.destination_site.clone()).map(|site| {
            wire::DestinationStatus {
                site,
                failure_start_time: failure.and_then(|failure| time::timestamp(types::Time(failure.start_ms))),
                failure_reason: failure.map(|failure| failure.reason.clone()).unwrap_or_default(),
            }
        }),
    }
}
