//! All API actions, as used in authorization and in audit records.

use serde::{Deserialize, Serialize};

macro_rules! since {
    () => {
        None
    };
    ($version:literal) => {
        Some($version)
    };
}

macro_rules! actions {
    ($($(#[$doc:meta])* $variant:ident = $service:literal . $method:literal, $kind:ident $(, since $version:literal)?;)*) => {
        /// An RPC of the API. If an action needs a newer cluster version, its declaration ends with `, since N`
        /// (docs/spec/compatibility.md).
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
        pub enum Action {
            $($(#[$doc])* $variant,)*
        }

        impl Action {
            /// Every action.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns `Service.Method`, the name used in audit records and the authorization matrix.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => concat!($service, ".", $method),)* }
            }

            /// Returns the name that policies use, such as `Decrypt` in `Action::"Decrypt"`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => stringify!($variant),)* }
            }

            /// Returns whether the action reads state, uses key material or changes state.
            #[must_use]
            pub const fn kind(self) -> ActionKind {
                match self { $(Self::$variant => ActionKind::$kind,)* }
            }

            /// Returns the cluster version that introduced the action, or `None` if every version has it.
            #[must_use]
            pub const fn since_version(self) -> Option<u32> {
                match self { $(Self::$variant => since!($($version)?),)* }
            }

            /// Parses a `Service.Method` name.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|action| action.as_str() == text)
            }
        }
    };
}

impl Action {
    /// Returns whether the action issues a certificate or JWT. Agents request these credentials before they are needed,
    /// and request all of them at once after an outage.
    #[must_use]
    pub const fn is_issuance(self) -> bool {
        matches!(self, Self::IssueSvid | Self::IssueJwtSvid | Self::IssueCertificate)
    }
}

/// The effect of an action, which determines how it is audited and which node may handle it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ActionKind {
    /// Reads state. Any node can handle it.
    Read,
    /// Uses key material or a signing authority on the node that handles the call, while that node holds its lease to
    /// serve. It writes no Raft entry.
    Use,
    /// Changes state through one Raft entry.
    Mutate,
}

actions! {
    /// Create a key and its first version.
    CreateKey = "KeyService"."CreateKey", Mutate;
    /// List the keys of a namespace.
    ListKeys = "KeyService"."ListKeys", Read;
    /// Describe one key.
    GetKey = "KeyService"."GetKey", Read;
    /// List the versions of a key.
    ListKeyVersions = "KeyService"."ListKeyVersions", Read;
    /// Change a key's settings, such as its rotation period.
    UpdateKey = "KeyService"."UpdateKey", Mutate;
    /// Add a key version and make it primary, manually or on schedule.
    RotateKey = "KeyService"."RotateKey", Mutate;
    /// Enable a key or one of its versions.
    EnableKey = "KeyService"."EnableKey", Mutate;
    /// Disable a key or one of its versions.
    DisableKey = "KeyService"."DisableKey", Mutate;
    /// Encrypt under a key's primary version.
    Encrypt = "CryptoService"."Encrypt", Use;
    /// Decrypt a ciphertext.
    Decrypt = "CryptoService"."Decrypt", Use;
    /// Generate a data key and return it in plaintext and wrapped.
    GenerateDataKey = "CryptoService"."GenerateDataKey", Use;
    /// Re-encrypt a ciphertext under the primary version without revealing the plaintext.
    ReEncrypt = "CryptoService"."ReEncrypt", Use;
    /// Create a workload registration entry.
    CreateEntry = "EntryService"."CreateEntry", Mutate;
    /// Update a registration entry.
    UpdateEntry = "EntryService"."UpdateEntry", Mutate;
    /// Delete a registration entry.
    DeleteEntry = "EntryService"."DeleteEntry", Mutate;
    /// Read a registration entry.
    GetEntry = "EntryService"."GetEntry", Read;
    /// List registration entries.
    ListEntries = "EntryService"."ListEntries", Read;
    /// Enroll an agent with a one-time join token.
    RedeemAgentToken = "AgentService"."RedeemToken", Mutate;
    /// List agents.
    ListAgents = "AgentService"."ListAgents", Read;
    /// Ban an agent.
    RevokeAgent = "AgentService"."RevokeAgent", Mutate;
    /// Stream an agent's registration entries and the trust bundle to that agent.
    WatchAgent = "AgentService"."Watch", Read;
    /// Acknowledge that an agent has pushed a bundle to all its subscribers.
    AckBundle = "AgentService"."AckBundle", Mutate;
    /// Issue an X.509-SVID for a registration entry of the calling agent.
    IssueSvid = "SvidService"."IssueX509Svid", Use;
    /// Read the trust bundle.
    GetBundle = "BundleService"."GetBundle", Read;
    /// List the voters' authorities.
    ListAuthorities = "AuthorityService"."ListAuthorities", Read;
    /// Advance an authority to its next lifecycle state. Called by the authority's node or by the leader.
    AdvanceAuthority = "AuthorityService"."Advance", Mutate;
    /// Initialize the cluster.
    Init = "ClusterService"."Init", Mutate;
    /// Read the status of the cluster and its nodes.
    GetClusterStatus = "ClusterService"."GetStatus", Read;
    /// Create a one-time join token for a node or an agent.
    CreateJoinToken = "ClusterService"."CreateJoinToken", Mutate;
    /// Admit a node with a one-time join token.
    RedeemNodeToken = "ClusterService"."RedeemNodeToken", Mutate;
    /// Return the caller's identity.
    WhoAmI = "ClusterService"."WhoAmI", Read;
    /// Report a node's audit log head and clock.
    ReportNode = "ClusterService"."ReportNode", Mutate;
    /// Create a namespace.
    CreateNamespace = "NamespaceService"."CreateNamespace", Mutate;
    /// Change a namespace's settings.
    UpdateNamespace = "NamespaceService"."UpdateNamespace", Mutate;
    /// Read one namespace.
    GetNamespace = "NamespaceService"."GetNamespace", Read;
    /// List namespaces.
    ListNamespaces = "NamespaceService"."ListNamespaces", Read;
    /// Enroll an operator's key.
    EnrollOperator = "OperatorService"."EnrollOperator", Mutate;
    /// Revoke an operator.
    RevokeOperator = "OperatorService"."RevokeOperator", Mutate;
    /// List operators.
    ListOperators = "OperatorService"."ListOperators", Read;
    /// Grant a role.
    GrantRole = "OperatorService"."GrantRole", Mutate;
    /// Revoke a role.
    RevokeRole = "OperatorService"."RevokeRole", Mutate;
    /// List role bindings.
    ListBindings = "OperatorService"."ListBindings", Read;
    /// Unseal the node that handles the call.
    Unseal = "SealService"."Unseal", Use;
    /// Seal the node that handles the call. It erases its keys from memory and stops participating in Raft.
    Seal = "SealService"."Seal", Use;
    /// Read whether the node is sealed.
    GetSealStatus = "SealService"."GetStatus", Read;
    /// Read records of an audit log.
    ListRecords = "AuditService"."ListRecords", Read;
    /// Follow an audit log.
    TailRecords = "AuditService"."Tail", Read;
    /// Search the audit logs by principal, resource, time and outcome.
    SearchRecords = "AuditService"."Search", Read;
    /// Read the head and proofs of an audit log.
    GetHead = "AuditService"."GetHeads", Read;
    /// Transfer leadership to another voter.
    TransferLeader = "ClusterService"."TransferLeader", Use;
    /// Start or stop draining a node, which sends its clients to other nodes, for example before a restart.
    DrainNode = "ClusterService"."DrainNode", Use;
    /// Permanently remove a node from the cluster.
    RemoveNode = "ClusterService"."RemoveNode", Mutate;
    /// Promote a learner to voter.
    PromoteNode = "ClusterService"."PromoteNode", Mutate;
    /// Raise the version of the state machine.
    UpgradeCluster = "ClusterService"."Upgrade", Mutate;
    /// Set the node lease duration.
    SetLease = "ClusterService"."SetLease", Mutate;
    /// Set the limits on agents, registration entries and role bindings.
    SetLimits = "ClusterService"."SetLimits", Mutate, since 2;
    /// Reset cluster time back to the time of a majority of the nodes' clocks.
    ResetTime = "ClusterService"."ResetTime", Mutate;
    /// Release a namespace from restore quarantine.
    ReleaseNamespace = "NamespaceService"."ReleaseNamespace", Mutate;
    /// Restore the cluster from a backup, which starts its next generation.
    OpenGeneration = "BackupService"."OpenGeneration", Mutate;
    /// Stream a backup of the cluster, encrypted to the recipients configured on the handling node.
    CreateBackup = "BackupService"."CreateBackup", Use;
    /// List the backups in the handling node's backup directory.
    ListBackups = "BackupService"."ListBackups", Read;
    /// Destroy a disabled key version, or a key that has no enabled version.
    DestroyKey = "KeyService"."DestroyKey", Mutate;
    /// Report that a node's disk no longer holds any data from before a given Raft log entry.
    ReportErasure = "ClusterService"."ReportErasure", Mutate;
    /// Record that a removed node's lease has expired, so that it can no longer serve. Called by the leader.
    SettleDeparture = "ClusterService"."SettleDeparture", Mutate;
    /// Rotate the root key.
    RotateRootKey = "SealService"."RotateRootKey", Mutate;
    /// Cancel a root key rotation in progress.
    CancelRootKeyRotation = "SealService"."CancelRootKeyRotation", Mutate;
    /// Read the active root key's ID and the progress of a rotation.
    GetRootKey = "SealService"."GetRootKey", Read;
    /// Advance a root key rotation: generate, distribute, confirm or activate the key. Called by nodes.
    AdvanceRootKey = "SealService"."AdvanceRootKey", Mutate;
    /// Add a seal to the node that handles the call.
    AddSeal = "SealService"."AddSeal", Use;
    /// Remove a seal from the node that handles the call.
    DeleteSeal = "SealService"."DeleteSeal", Use;
    /// Enroll an operator by proving access to a seal, when no admin is left.
    RecoverOperator = "SealService"."RecoverOperator", Mutate;
    /// Enable or disable unsealing of nodes by their peers.
    SetPeerUnseal = "SealService"."SetPeerUnseal", Mutate;
    /// Allow a voter to obtain the root key from a peer once.
    ApproveUnseal = "SealService"."ApproveUnseal", Mutate;
    /// Transfer the root key to a voter that has restarted.
    ReleaseRoot = "SealService"."TransferRootKey", Mutate;
    /// Cancel a grant made by `ApproveUnseal`.
    CancelUnsealGrant = "SealService"."CancelUnsealGrant", Mutate;
    /// Read the public key of a key version.
    GetPublicKey = "KeyService"."GetPublicKey", Read;
    /// Sign a message or digest with a key version, by default the primary one.
    Sign = "CryptoService"."Sign", Use;
    /// Verify a signature with a key version.
    Verify = "CryptoService"."Verify", Use;
    /// Compute a MAC with a key version, by default the primary one.
    GenerateMac = "CryptoService"."GenerateMac", Use;
    /// Verify a MAC with a key version.
    VerifyMac = "CryptoService"."VerifyMac", Use;
    /// Decrypt data that was encrypted to the public key of a key version.
    AsymmetricDecrypt = "CryptoService"."AsymmetricDecrypt", Use;
    /// Create an alias for a key.
    CreateAlias = "KeyService"."CreateAlias", Mutate;
    /// Point an alias to a different key.
    UpdateAlias = "KeyService"."UpdateAlias", Mutate;
    /// Delete an alias.
    DeleteAlias = "KeyService"."DeleteAlias", Mutate;
    /// Read which key an alias points to.
    GetAlias = "KeyService"."GetAlias", Read;
    /// List the aliases of a namespace.
    ListAliases = "KeyService"."ListAliases", Read;
    /// Make a pre-active version the primary one.
    ActivateKeyVersion = "KeyService"."ActivateKeyVersion", Mutate;
    /// Cancel the scheduled destruction of a key or key version.
    RestoreKey = "KeyService"."RestoreKey", Mutate;
    /// Close a namespace and destroy its key-encryption key, which destroys everything encrypted under it.
    DestroyNamespace = "NamespaceService"."DestroyNamespace", Mutate;
    /// Cancel the scheduled destruction of a namespace.
    RestoreNamespace = "NamespaceService"."RestoreNamespace", Mutate;
    /// Confirm a jump in cluster time, so that the scheduled destructions that became due through the jump are
    /// executed.
    ConfirmTime = "ClusterService"."ConfirmTime", Mutate;
    /// Lease part of a key version's usage quota to a node.
    LeaseUsage = "ClusterService"."LeaseUsage", Mutate;
    /// Report the key usage counts from a node's audit log.
    CountUses = "ClusterService"."CountUses", Mutate;
    /// Encrypt a batch of plaintexts.
    BatchEncrypt = "CryptoService"."BatchEncrypt", Use;
    /// Decrypt a batch of ciphertexts of one key.
    BatchDecrypt = "CryptoService"."BatchDecrypt", Use;
    /// Generate a batch of data keys.
    BatchGenerateDataKeys = "CryptoService"."BatchGenerateDataKeys", Use;
    /// Re-encrypt a batch of ciphertexts of one key.
    BatchReEncrypt = "CryptoService"."BatchReEncrypt", Use;
    /// Sign a batch of messages.
    BatchSign = "CryptoService"."BatchSign", Use;
    /// Verify a batch of signatures by one key.
    BatchVerify = "CryptoService"."BatchVerify", Use;
    /// Compute MACs for a batch of messages.
    BatchGenerateMacs = "CryptoService"."BatchGenerateMacs", Use;
    /// Verify a batch of MACs by one key.
    BatchVerifyMacs = "CryptoService"."BatchVerifyMacs", Use;
    /// Decrypt a batch of ciphertexts with one asymmetric key.
    BatchAsymmetricDecrypt = "CryptoService"."BatchAsymmetricDecrypt", Use;
    /// Generate random bytes.
    GenerateRandom = "CryptoService"."GenerateRandom", Use;
    /// Encrypt a stream of any length.
    EncryptStream = "CryptoService"."EncryptStream", Use;
    /// Decrypt a stream of any length.
    DecryptStream = "CryptoService"."DecryptStream", Use;
    /// Create a key from external key material.
    ImportKey = "KeyService"."ImportKey", Mutate;
    /// Add a key version from external key material.
    ImportKeyVersion = "KeyService"."ImportKeyVersion", Mutate;
    /// Export a version of an exportable key, wrapped to a recipient.
    ExportKeyVersion = "KeyService"."ExportKeyVersion", Use;
    /// Request approval of a change from other admins.
    CreateApproval = "ApprovalService"."CreateApproval", Mutate;
    /// Approve another operator's change.
    Approve = "ApprovalService"."Approve", Mutate;
    /// Delete an approval request before it expires.
    DeleteApproval = "ApprovalService"."DeleteApproval", Mutate;
    /// Read an approval request.
    GetApproval = "ApprovalService"."GetApproval", Read;
    /// List pending approval requests.
    ListApprovals = "ApprovalService"."ListApprovals", Read;
    /// Set which changes require approval.
    SetApprovalRules = "ApprovalService"."SetApprovalRules", Mutate;
    /// Read which changes require approval.
    GetApprovalRules = "ApprovalService"."GetApprovalRules", Read;
    /// Issue a JWT-SVID.
    IssueJwtSvid = "SvidService"."IssueJwtSvid", Use;
    /// Mark an authority's key as possibly compromised.
    TaintAuthority = "AuthorityService"."TaintAuthority", Mutate;
    /// Replace every active authority with its successor.
    RotateAuthorities = "AuthorityService"."RotateAuthorities", Mutate;
    /// Read the API roots and the extra API names.
    GetApiTls = "AuthorityService"."GetApiTls", Read;
    /// Generate the next API root. The leader generates the first one by itself.
    PrepareApiRoot = "AuthorityService"."PrepareApiRoot", Mutate;
    /// Replace the active API root with the prepared one.
    ActivateApiRoot = "AuthorityService"."ActivateApiRoot", Mutate;
    /// Set the extra names in every node's serving certificates.
    SetApiNames = "AuthorityService"."SetApiNames", Mutate;
    /// Remove an agent that has been inactive for a long time. Called by the leader.
    PruneAgent = "AgentService"."Prune", Mutate;
    /// Create or update an attestor, which lets agents join without a join token.
    SetAttestor = "AgentService"."SetAttestor", Mutate;
    /// Delete an attestor.
    DeleteAttestor = "AgentService"."DeleteAttestor", Mutate;
    /// List attestors.
    ListAttestors = "AgentService"."ListAttestors", Read;
    /// Enroll an agent by platform attestation.
    Attest = "AgentService"."Attest", Mutate;
    /// Watch the registration entries of a namespace.
    WatchEntries = "EntryService"."WatchEntries", Read;
    /// Quarantine an identity: reject its SVIDs and issue no new ones.
    QuarantineIdentity = "IdentityService"."QuarantineIdentity", Mutate;
    /// Release an identity from quarantine.
    ReleaseIdentity = "IdentityService"."ReleaseIdentity", Mutate;
    /// Revoke SVIDs that were issued up to now.
    RevokeSvids = "IdentityService"."RevokeSvids", Mutate;
    /// List quarantined identities and SVID revocations.
    ListRevocations = "IdentityService"."ListRevocations", Read;
    /// Create or update a federation relationship with another trust domain.
    SetRelationship = "FederationService"."SetRelationship", Mutate;
    /// Delete a federation relationship.
    DeleteRelationship = "FederationService"."DeleteRelationship", Mutate;
    /// List federation relationships.
    ListRelationships = "FederationService"."ListRelationships", Read;
    /// Store a newer bundle of a federated trust domain, fetched by the leader.
    LearnBundle = "FederationService"."LearnBundle", Mutate;
    /// Issue a certificate without a SPIFFE ID.
    IssueCertificate = "SvidService"."IssueCertificate", Use;
    /// Delete an agent, which may then join again.
    DeleteAgent = "AgentService"."DeleteAgent", Mutate;
    /// Prove that a record is in an audit log.
    GetInclusionProof = "AuditService"."GetInclusionProof", Read;
    /// Store the keys of an attestor's issuer, fetched by the leader.
    LearnKeys = "AgentService"."LearnKeys", Mutate;
    /// Create, update and delete registration entries in one batch.
    BatchWriteEntries = "EntryService"."BatchWriteEntries", Mutate;
    /// List the join tokens that can still be used.
    ListJoinTokens = "ClusterService"."ListJoinTokens", Read;
    /// Revoke an unused join token.
    RevokeJoinToken = "ClusterService"."RevokeJoinToken", Mutate;
    /// Record a change to the calling node's addresses or seal types.
    UpdateNode = "ClusterService"."UpdateNode", Mutate;
    /// Block an operator for a limited time.
    SuspendOperator = "OperatorService"."SuspendOperator", Mutate;
    /// End an operator's suspension early.
    ResumeOperator = "OperatorService"."ResumeOperator", Mutate;
    /// Extend an operator's credential.
    RenewOperator = "OperatorService"."RenewOperator", Mutate;
    /// Remove the oldest records of an audit log from all nodes. Called by nodes.
    PruneAuditLog = "AuditService"."Prune", Mutate;
    /// Record that audit records were uploaded to the archive. Called by the leader.
    ReportArchived = "AuditService"."ReportArchived", Mutate;
    /// Record that audit records were delivered to a sink. Called by the leader.
    ReportDelivered = "AuditService"."ReportDelivered", Mutate;
    /// Prove that an audit log extends an earlier tree head.
    GetConsistencyProof = "AuditService"."GetConsistencyProof", Read;
    /// Read the raw leaves of an audit log, for export or verification.
    ReadLeaves = "AuditService"."ReadLeaves", Read;
    /// Create, replace and delete policies of the cluster or of one namespace.
    ApplyPolicies = "PolicyService"."ApplyPolicies", Mutate;
    /// List policies with their text.
    ListPolicies = "PolicyService"."ListPolicies", Read;
    /// Decide hypothetical requests under the current policies and under proposed ones.
    EvaluatePolicies = "EvaluationService"."EvaluatePolicies", Read;
    /// Create a group.
    CreateGroup = "GroupService"."CreateGroup", Mutate;
    /// Add and remove members of a group.
    UpdateGroup = "GroupService"."UpdateGroup", Mutate;
    /// Delete a group and its role bindings.
    DeleteGroup = "GroupService"."DeleteGroup", Mutate;
    /// Describe one group.
    GetGroup = "GroupService"."GetGroup", Read;
    /// List groups.
    ListGroups = "GroupService"."ListGroups", Read;
    /// Create or replace a trusted issuer.
    SetIssuer = "IssuerService"."SetIssuer", Mutate;
    /// Delete a trusted issuer and end its users' logins.
    DeleteIssuer = "IssuerService"."DeleteIssuer", Mutate;
    /// List trusted issuers.
    ListIssuers = "IssuerService"."ListIssuers", Read;
    /// Create the access token with which an issuer sends SCIM requests.
    CreateScimToken = "IssuerService"."CreateScimToken", Mutate;
    /// Store the keys that the leader fetched from an issuer.
    UpdateIssuerKeys = "IssuerService"."UpdateIssuerKeys", Mutate;
    /// Exchange an ID token for a login.
    Login = "TokenService"."Login", Mutate;
    /// End the caller's own login, or revoke the access token that it presents.
    Logout = "TokenService"."Logout", Mutate;
    /// Create a short-lived access token for the caller.
    CreateAccessToken = "TokenService"."CreateAccessToken", Mutate;
    /// List logins and access tokens.
    ListAccessTokens = "TokenService"."ListAccessTokens", Read;
    /// Revoke a login or access token, or all those of a principal.
    RevokeAccessTokens = "TokenService"."RevokeAccessTokens", Mutate;
    /// Create or replace a provisioned user.
    PutUser = "ScimService"."PutUser", Mutate;
    /// Delete a provisioned user.
    DeleteUser = "ScimService"."DeleteUser", Mutate;
    /// List an issuer's provisioned users.
    ListUsers = "ScimService"."ListUsers", Read;
    /// Create or change a provisioned group.
    PutScimGroup = "ScimService"."PutScimGroup", Mutate;
    /// Delete a provisioned group.
    DeleteScimGroup = "ScimService"."DeleteScimGroup", Mutate;
    /// List an issuer's provisioned groups.
    ListScimGroups = "ScimService"."ListScimGroups", Read;
    /// Apply a CAEP event that an issuer signed.
    ReceiveSecurityEvent = "SignalService"."ReceiveSecurityEvent", Mutate;
    /// Set a principal's risk level.
    SetRisk = "SignalService"."SetRisk", Mutate;
    /// List risk levels, device compliance and session revocations.
    ListSignals = "SignalService"."ListSignals", Read;
    /// Store the posture of the calling agent's host.
    ReportPosture = "MeshService"."ReportPosture", Mutate;
    /// Stream to an agent everything that it needs to authorize traffic between services.
    WatchMesh = "MeshService"."WatchMesh", Read;
    /// Record an agent's mesh decisions in the audit log, and the revision that it enforces.
    ReportTraffic = "MeshService"."ReportTraffic", Read;
    /// Show the policy revision that a node and its connected agents enforce.
    GetPolicyStatus = "MeshService"."GetPolicyStatus", Read;
    /// Open a TCP connection to a service. An agent decides this; it is not an RPC.
    TcpConnect = "MeshService"."TcpConnect", Use;
    /// Send an HTTP request to a service. An agent decides this; it is not an RPC.
    HttpRequest = "MeshService"."HttpRequest", Use;
    /// Create or replace a Sigma rule.
    SetRule = "DetectionService"."SetRule", Mutate, since 2;
    /// Delete a Sigma rule.
    DeleteRule = "DetectionService"."DeleteRule", Mutate, since 2;
    /// List the shipped and user-written detection rules.
    ListRules = "DetectionService"."ListRules", Read, since 2;
    /// Create or replace a list of known-bad addresses and certificates.
    SetIndicatorList = "DetectionService"."SetIndicatorList", Mutate, since 2;
    /// Delete an indicator list.
    DeleteIndicatorList = "DetectionService"."DeleteIndicatorList", Mutate, since 2;
    /// List the indicator lists.
    ListIndicatorLists = "DetectionService"."ListIndicatorLists", Read, since 2;
    /// Mark a key as a canary, so that any use of it is a finding.
    CreateCanary = "DetectionService"."CreateCanary", Mutate, since 2;
    /// Stop treating a key as a canary.
    DeleteCanary = "DetectionService"."DeleteCanary", Mutate, since 2;
    /// List the canary keys.
    ListCanaries = "DetectionService"."ListCanaries", Read, since 2;
    /// Create a maintenance window or a drill.
    CreateWindow = "DetectionService"."CreateWindow", Mutate, since 2;
    /// End or delete a maintenance window or a drill.
    DeleteWindow = "DetectionService"."DeleteWindow", Mutate, since 2;
    /// List maintenance windows and drills.
    ListWindows = "DetectionService"."ListWindows", Read, since 2;
    /// Read the settings of detection and response.
    GetSecuritySettings = "SecurityService"."GetSecuritySettings", Read, since 2;
    /// Change the settings of detection and response, such as the response mode.
    UpdateSecuritySettings = "SecurityService"."UpdateSecuritySettings", Mutate, since 2;
    /// Read the seven security metrics and the health of the detector.
    GetSecurityStatus = "SecurityService"."GetSecurityStatus", Read, since 2;
    /// Read which identities call which services and use which keys.
    GetServiceGraph = "SecurityService"."GetServiceGraph", Read, since 2;
    /// Create or extend a finding. Called by the leader.
    ReportAlert = "FindingService"."ReportAlert", Mutate, since 2;
    /// Remove old findings with their responses, and old windows. Called by the leader.
    PruneFindings = "FindingService"."PruneFindings", Mutate, since 2;
    /// List findings.
    ListFindings = "FindingService"."ListFindings", Read, since 2;
    /// Describe one finding.
    GetFinding = "FindingService"."GetFinding", Read, since 2;
    /// Close a finding with a verdict.
    ResolveFinding = "FindingService"."ResolveFinding", Mutate, since 2;
    /// Start or widen the automated response to a finding. Called by the leader.
    StartResponse = "ResponseService"."StartResponse", Mutate, since 2;
    /// Record that every connected node and agent enforces a response. Called by the leader.
    ConfirmResponse = "ResponseService"."ConfirmResponse", Mutate, since 2;
    /// End a response that has reached its expiry time. Called by the leader.
    ExpireResponse = "ResponseService"."ExpireResponse", Mutate, since 2;
    /// End a response early.
    UndoResponse = "ResponseService"."UndoResponse", Mutate, since 2;
    /// List automated responses.
    ListResponses = "ResponseService"."ListResponses", Read, since 2;
    /// Create a one-time code that logs a browser in to the console as the caller.
    CreateLoginLink = "TokenService"."CreateLoginLink", Mutate, since 2;
    /// Exchange a one-time code for a console session.
    RedeemLoginLink = "TokenService"."RedeemLoginLink", Mutate, since 2;
    /// Run the compliance checks.
    GetComplianceStatus = "ComplianceService"."GetComplianceStatus", Read, since 2;
    /// Run the compliance checks and receive a signed report.
    GenerateComplianceReport = "ComplianceService"."GenerateComplianceReport", Read, since 2;
    /// Accept the failure of a compliance check until an expiry time.
    CreateException = "ComplianceService"."CreateException", Mutate, since 2;
    /// Delete a compliance exception.
    DeleteException = "ComplianceService"."DeleteException", Mutate, since 2;
    /// List the compliance exceptions.
    ListExceptions = "ComplianceService"."ListExceptions", Read, since 2;
    /// Remove compliance exceptions that expired long ago. Called by the leader.
    PruneExceptions = "ComplianceService"."PruneExceptions", Mutate, since 2;
    /// Record the compliance checks whose status has changed. Called by the leader.
    RecordCheckStatuses = "ComplianceService"."RecordCheckStatuses", Mutate, since 2;
    /// Encrypt a batch of plaintexts, each under the key of its data subject.
    EncryptForSubject = "SubjectService"."EncryptForSubject", Use, since 2;
    /// Decrypt a batch of ciphertexts, each with the key of its data subject.
    DecryptForSubject = "SubjectService"."DecryptForSubject", Use, since 2;
    /// Find the resource names and states of data subjects by their IDs.
    LookupSubjects = "SubjectService"."LookupSubjects", Read, since 2;
    /// List the data subjects of a namespace.
    ListSubjects = "SubjectService"."ListSubjects", Read, since 2;
    /// Create keys for data subjects. Nodes also do this on first use.
    CreateSubjects = "SubjectService"."CreateSubjects", Mutate, since 2;
    /// Erase the keys of data subjects.
    EraseSubjects = "SubjectService"."EraseSubjects", Mutate, since 2;
    /// Sign a receipt for the erasure of a data subject.
    GetErasureReceipt = "SubjectService"."GetErasureReceipt", Read, since 2;
    /// Remove old tombstones of data subjects. The leader also removes the subjects of destroyed namespaces.
    PurgeSubjects = "SubjectService"."PurgeSubjects", Mutate, since 2;
    /// Place a legal hold on a data subject or a namespace.
    CreateHold = "SubjectService"."CreateHold", Mutate, since 2;
    /// Release a legal hold.
    DeleteHold = "SubjectService"."DeleteHold", Mutate, since 2;
    /// List the legal holds of a namespace.
    ListHolds = "SubjectService"."ListHolds", Read, since 2;
    /// Mask values with a key version.
    Mask = "MaskingService"."Mask", Use, since 2;
    /// Recover masked values.
    Unmask = "MaskingService"."Unmask", Use, since 2;
    /// Convert masked values to another version of their key without revealing them.
    Remask = "MaskingService"."Remask", Use, since 2;
    /// See the first and last characters of masked values. It is a permission for `Unmask`, not an RPC.
    UnmaskPartial = "MaskingService"."UnmaskPartial", Use, since 2;
    /// Get placeholders instead of an error. It is a permission for `Unmask`, not an RPC.
    UnmaskRedacted = "MaskingService"."UnmaskRedacted", Use, since 2;
    /// Create a certificate issuer and its first key.
    CreateCertificateIssuer = "PkiService"."CreateCertificateIssuer", Mutate, since 2;
    /// Change a certificate issuer's URL or CRL lifetime.
    UpdateCertificateIssuer = "PkiService"."UpdateCertificateIssuer", Mutate, since 2;
    /// Generate the next key of a certificate issuer.
    RenewCertificateIssuer = "PkiService"."RenewCertificateIssuer", Mutate, since 2;
    /// Import the chain that certifies a certificate issuer's key.
    ImportCertificateChain = "PkiService"."ImportCertificateChain", Mutate, since 2;
    /// Delete a certificate issuer with its keys.
    DeleteCertificateIssuer = "PkiService"."DeleteCertificateIssuer", Mutate, since 2;
    /// Describe one certificate issuer.
    GetCertificateIssuer = "PkiService"."GetCertificateIssuer", Read, since 2;
    /// List the certificate issuers.
    ListCertificateIssuers = "PkiService"."ListCertificateIssuers", Read, since 2;
    /// Read a certificate issuer's revocation lists.
    GetCrl = "PkiService"."GetCrl", Read, since 2;
    /// Create or replace a certificate profile.
    SetCertificateProfile = "PkiService"."SetCertificateProfile", Mutate, since 2;
    /// Delete a certificate profile.
    DeleteCertificateProfile = "PkiService"."DeleteCertificateProfile", Mutate, since 2;
    /// Describe one certificate profile.
    GetCertificateProfile = "PkiService"."GetCertificateProfile", Read, since 2;
    /// List the certificate profiles of a namespace.
    ListCertificateProfiles = "PkiService"."ListCertificateProfiles", Read, since 2;
    /// Issue a certificate under a profile, and add it to the inventory.
    CreateCertificate = "PkiService"."CreateCertificate", Mutate, since 2;
    /// Describe one certificate.
    GetCertificate = "PkiService"."GetCertificate", Read, since 2;
    /// List the certificates of a namespace.
    ListCertificates = "PkiService"."ListCertificates", Read, since 2;
    /// Revoke a certificate. The leader also revokes those of destroyed namespaces.
    RevokeCertificate = "PkiService"."RevokeCertificate", Mutate, since 2;
    /// Remove certificates and issuer versions that expired long ago. Called by the leader.
    PruneCertificates = "PkiService"."PruneCertificates", Mutate, since 2;
    /// Create a key for ACME external account binding.
    CreateAcmeKey = "AcmeService"."CreateAcmeKey", Mutate, since 2;
    /// List the ACME keys of a namespace.
    ListAcmeKeys = "AcmeService"."ListAcmeKeys", Read, since 2;
    /// Delete an ACME key.
    DeleteAcmeKey = "AcmeService"."DeleteAcmeKey", Mutate, since 2;
    /// List the ACME accounts of a namespace.
    ListAcmeAccounts = "AcmeService"."ListAcmeAccounts", Read, since 2;
    /// Deactivate an ACME account as an admin.
    DeactivateAcmeAccount = "AcmeService"."DeactivateAcmeAccount", Mutate, since 2;
    /// Register an ACME account with an external account binding.
    CreateAcmeAccount = "AcmeService"."CreateAcmeAccount", Mutate, since 2;
    /// Change the calling ACME account's contacts or key, or deactivate it.
    UpdateAcmeAccount = "AcmeService"."UpdateAcmeAccount", Mutate, since 2;
    /// Create an ACME order.
    CreateAcmeOrder = "AcmeService"."CreateAcmeOrder", Mutate, since 2;
    /// Respond to an ACME challenge, or deactivate an authorization.
    UpdateAcmeAuthorization = "AcmeService"."UpdateAcmeAuthorization", Mutate, since 2;
    /// Issue the certificate of a ready ACME order.
    FinalizeAcmeOrder = "AcmeService"."FinalizeAcmeOrder", Mutate, since 2;
    /// Revoke a certificate with an ACME account or with the certificate's key.
    RevokeAcmeCertificate = "AcmeService"."RevokeAcmeCertificate", Mutate, since 2;
    /// Read the calling ACME account, or one of its orders, authorizations or certificates.
    ReadAcmeResource = "AcmeService"."ReadAcmeResource", Read, since 2;
    /// Store the result of an ACME challenge. Called by the leader.
    RecordAcmeValidation = "AcmeService"."RecordAcmeValidation", Mutate, since 2;
    /// Remove expired ACME orders and keys, and old accounts. Called by the leader.
    PruneAcme = "AcmeService"."PruneAcme", Mutate, since 2;
    /// Start a compromise recovery without removing a node.
    StartRecovery = "RecoveryService"."StartRecovery", Mutate, since 2;
    /// Read the progress of a compromise recovery.
    GetRecovery = "RecoveryService"."GetRecovery", Read, since 2;
    /// Stop using the cluster keys and the API root that a compromise recovery replaced.
    FinishRecovery = "RecoveryService"."FinishRecovery", Mutate, since 2;
    /// Perform a step of a compromise recovery.
    AdvanceRecovery = "RecoveryService"."AdvanceRecovery", Mutate, since 2;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn action_names_round_trip() {
        for action in Action::ALL {
            assert_eq!(Action::parse(action.as_str()), Some(*action));
        }
        assert_eq!(Action::parse("KeyService.Explode"), None);
    }
}
