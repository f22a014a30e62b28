//! The log entry, the command that it carries, and the reply.
//!
//! Commands contain no secrets. Key material is generated and wrapped before it is proposed (invariant 1), and join
//! tokens are hashed.

use serde::{Deserialize, Serialize};
use types::{AgentName, Millis, NodeId, Preconditions, Principal, Revision, RunningTime, Time};

use super::{
    AccessTokenCommand, AcmeCommand, AgentCommand, AliasCommand, ApiTlsCommand, ApprovalCommand, AttestorCommand,
    AuditCommand, AuthorityCommand, CertificateCommand, CertificateIssuerCommand, CertificateProfileCommand,
    ClusterCommand, ComplianceCommand, CompromiseCommand, DetectionCommand, EntryCommand, ExternalAuthoritiesCommand,
    FederationCommand, FindingCommand, GroupCommand, HoldCommand, IdempotencyKey, IdentityProviderCommand,
    JoinTokenCommand, KeyCommand, LoginRoleCommand, MountCommand, NamespaceCommand, NodeCommand, OperatorCommand,
    PeerUnsealCommand, PolicyCommand, PostureCommand, ProtectionCommand, ResponseCommand, RevocationCommand,
    RoleCommand, RootKeyCommand, ScimCommand, SignalCommand, SubjectCommand, UsageCommand,
};

/// An entry of the replicated log, as passed to `apply`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// Log index, which becomes the revision of everything the entry changes.
    pub index: u64,
    /// The proposed change.
    pub proposal: Proposal,
}

/// The payload that the leader appends to the log. It holds everything `apply` needs, generated and authorized in
/// advance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Proposal {
    /// The principal that requested the change.
    pub actor: Principal,
    /// The leader's wall clock when it built the proposal. In `apply`, only `Init` and `OpenGeneration` use it.
    pub at: Time,
    /// The leader's monotonic clock, which advances running time. `None` if no running node proposed the entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uptime: Option<Uptime>,
    /// The caller's request ID and a hash of the request. `None` for commands that nodes propose on their own.
    pub request: Option<IdempotencyKey>,
    /// The revisions that the authorization decision read. `None` for commands that nodes propose on their own.
    pub preconditions: Option<Preconditions>,
    /// Where the request came from, for the audit record.
    #[serde(default, skip_serializing_if = "RequestOrigin::is_empty")]
    pub origin: RequestOrigin,
    /// The change to apply.
    pub command: Command,
}

/// A reading of a node's monotonic clock. Only two readings of the same process can be compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Uptime {
    /// A random number that identifies the process.
    pub process: u64,
    /// The time that the process has counted.
    pub elapsed: Millis,
}

/// The non-secret context of a request. It is empty for commands that nodes propose on their own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RequestOrigin {
    /// The caller's address, if the request came over the network.
    pub source: Option<std::net::SocketAddr>,
    /// The interface through which the request arrived.
    pub front_end: Option<types::FrontEnd>,
    /// The credential that authenticated the request.
    pub credential: Option<audit::Text>,
    /// The audit details of the authorization: the deciding policy and the context that it saw.
    #[serde(default, skip_serializing_if = "audit::Detail::is_empty")]
    pub decision: audit::Detail,
    /// Whether policy allows the request without the caller's cluster-wide administrative roles. Such a change inside a
    /// namespace may need no approval.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_delegated: bool,
    /// Whether the caller holds the `deployer` role and that role allows the request, so that it may be a step of
    /// another principal's plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_deployer: bool,
}

impl Proposal {
    /// Creates a proposal without a request ID, preconditions or an origin.
    #[must_use]
    pub fn new(actor: Principal, at: Time, command: Command) -> Self {
        Self { actor, at, uptime: None, request: None, preconditions: None, origin: RequestOrigin::default(), command }
    }

    /// Returns a proposal for each step if this one executes a plan, and otherwise nothing.
    pub fn steps(&self) -> impl Iterator<Item = Self> {
        let steps = match &self.command {
            Command::Approval(ApprovalCommand::Execute { steps, .. }) => steps.as_slice(),
            _ => &[],
        };
        steps.iter().map(move |step| Self {
            actor: self.actor.clone(),
            at: self.at,
            uptime: None,
            request: self.request,
            preconditions: Some(step.preconditions),
            origin: RequestOrigin { decision: step.decision.clone(), ..self.origin.clone() },
            command: step.command.clone(),
        })
    }
}

impl RequestOrigin {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

macro_rules! commands {
    ($($(#[$attribute:meta])* $variant:ident($area:ty),)*) => {
        /// A change to the replicated state. Each area's command converts to it with `into`.
        #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
        pub enum Command {
            $($(#[$attribute])* $variant($area),)*
        }

        $(impl From<$area> for Command {
            fn from(command: $area) -> Self {
                Self::$variant(command)
            }
        })*
    };
}

commands! {
    /// Keys and key versions.
    Key(KeyCommand),
    /// Key aliases.
    Alias(AliasCommand),
    /// Usage quota and activity counters of key versions.
    Usage(UsageCommand),
    /// Registration entries.
    Entry(EntryCommand),
    /// Workload agents.
    Agent(AgentCommand),
    /// Attestors, which admit agents without a join token.
    Attestor(AttestorCommand),
    /// The voters' signing authorities.
    Authority(AuthorityCommand),
    /// Quarantined and revoked SVIDs.
    Revocation(RevocationCommand),
    /// Federated trust domains.
    Federation(FederationCommand),
    /// The API roots and the extra names in the nodes' serving certificates.
    ApiTls(ApiTlsCommand),
    /// Namespaces, with their settings and restore quarantine.
    Namespace(NamespaceCommand),
    /// Operators and their credentials.
    Operator(OperatorCommand),
    /// Role bindings.
    Role(RoleCommand),
    /// Multi-admin approvals.
    Approval(ApprovalCommand),
    /// The cluster as a whole: its identity, generation, version and lease duration.
    Cluster(ClusterCommand),
    /// Nodes and their reports.
    Node(NodeCommand),
    /// Join tokens for nodes and agents.
    JoinToken(JoinTokenCommand),
    /// Root key rotation.
    RootKey(RootKeyCommand),
    /// Peer unseal, in which nodes unseal each other.
    PeerUnseal(PeerUnsealCommand),
    /// Pruning, archiving and delivery of the audit logs.
    Audit(AuditCommand),
    /// The Cedar policies of the cluster and of each namespace.
    Policy(PolicyCommand),
    /// Groups and their members.
    Group(GroupCommand),
    /// Identity providers of JWTs.
    #[serde(rename = "Issuer")]
    IdentityProvider(IdentityProviderCommand),
    /// Logins and access tokens.
    AccessToken(AccessTokenCommand),
    /// Users and groups that identity providers provision.
    Scim(ScimCommand),
    /// Risk levels, device compliance and revoked sessions.
    Signal(SignalCommand),
    /// The posture that agents report.
    Posture(PostureCommand),
    /// Detection rules, indicator lists, canary keys, windows and settings.
    Detection(DetectionCommand),
    /// Findings.
    Finding(FindingCommand),
    /// Automated responses.
    Response(ResponseCommand),
    /// The keys of data subjects.
    Subject(SubjectCommand),
    /// Legal holds.
    Hold(HoldCommand),
    /// Compliance exceptions and the status of each check.
    Compliance(ComplianceCommand),
    /// Certificate issuers.
    CertificateIssuer(CertificateIssuerCommand),
    /// Certificate profiles.
    CertificateProfile(CertificateProfileCommand),
    /// The inventory of certificates.
    Certificate(CertificateCommand),
    /// ACME keys, accounts and orders.
    Acme(AcmeCommand),
    /// Recovery from a compromised node.
    Compromise(CompromiseCommand),
    /// The mounts of the Vault-compatible API.
    Mount(MountCommand),
    /// Login roles.
    LoginRole(LoginRoleCommand),
    /// The authorities of another issuer in the same trust domain.
    ExternalAuthorities(ExternalAuthoritiesCommand),
    /// The protected index and the backup log.
    Protection(ProtectionCommand),
}

/// The result of an accepted command. Together with the applied state, it is enough to respond to the caller and to
/// retries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The command succeeded and has no result of its own.
    Done,
    /// The key version that was created or activated.
    Version(u32),
    /// The node that was admitted.
    Node(NodeId),
    /// The agent that was enrolled.
    Agent(AgentName),
    /// A block of usage quota was leased.
    Usage {
        /// The granted quota, in uses and bytes. If uses or bytes are unlimited, that field has the maximum value.
        block: kms::Usage,
        /// Revision of the key's usage limits under which the quota was granted.
        limits_revision: Revision,
    },
    /// An approval request, identified by the index of the entry that created it.
    Approval(Revision),
    /// The number of items that were affected.
    Count(u64),
    /// The finding that was created or changed.
    Finding(super::FindingId),
    /// The certificate that was issued or revoked.
    Certificate(ca::Serial),
    /// A block of a plaintext budget was leased.
    Budget {
        /// Number of items in the block.
        items: u64,
        /// When the period ends and the items expire.
        end: RunningTime,
    },
}
