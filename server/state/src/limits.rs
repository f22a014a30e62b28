//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// Maximum number of mounts.
pub const MOUNTS_MAX: usize = 1_000;
/// Maximum size of the options of all mounts, which one response lists.
pub const ALL_MOUNT_OPTIONS_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2;

/// Maximum number of keys in the state, including the tombstones of destroyed keys. This allows about 11,000
/// destructions per day.
pub const KEY_RECORDS_MAX: usize = 2 * KEYS_MAX;
/// Minimum time that the record of a destroyed key is kept, so that callers can see that it was destroyed and which
/// nodes have erased it.
pub const DESTROYED_KEY_RETENTION: Millis = Millis::from_days(90);
/// Default key quota of a namespace, so that one tenant cannot exhaust the cluster's limit.
pub const KEYS_QUOTA_DEFAULT: u32 = 100_000;
/// Default quota of a namespace's key versions, counted like [`VERSIONS_MAX`].
pub const VERSIONS_QUOTA_DEFAULT: u32 = 1_000_000;
/// A namespace may take more of a cluster-wide limit only while it has less than this many times what is still free.
/// However many namespaces take all that they can, one that has less than they do can still grow.
pub const SHARE_TO_FREE_RATIO: u64 = 4;
/// Maximum number of aliases in a cluster.
pub const ALIASES_MAX: usize = 100_000;
/// Maximum number of aliases in a namespace.
pub const ALIASES_PER_NAMESPACE_MAX: u64 = 1_000;
/// Maximum number of key versions in a cluster, excluding the first of each key. Destroyed versions do not count,
/// except those of a destroyed namespace whose record is still kept.
///
/// Manual rotations fail at the limit. Automatic rotations by time or usage still proceed, because an unnoticed failure
/// would keep a version in use for longer than configured.
pub const VERSIONS_MAX: usize = 10_000_000;
/// After a restore, node IDs continue at a multiple of this.
pub const NODE_ID_STEP: u64 = 1_000;
/// Maximum number of key versions that one log entry destroys, removes or checks for recent use. To destroy a key with
/// more versions, first destroy some of them individually.
pub const VERSIONS_DESTROYED_MAX: usize = 10_000;
/// How long a node delays erasure to batch destructions: half of [`ERASURE_DEADLINE`].
pub const ERASURE_DELAY: Millis = Millis::from_hours(12);
/// A node does not delay erasure while more than this many destructions are waiting for it.
pub const ERASURE_BACKLOG_MAX: usize = 10_000;
/// Number of erasure reports kept per node. The oldest are pruned first, since later ones imply them.
pub const ERASURE_HISTORY_MAX: usize = 1_024;
/// The lowest minimum rotation period that a namespace may set.
pub const ROTATION_PERIOD_MIN: Millis = Millis::from_secs(1);
/// How long after the end of a budget's period the leader removes its count.
pub const BUDGET_PRUNE_DELAY: Millis = Millis::from_secs(60);
/// Maximum number of budget periods that one log entry removes.
pub const BUDGET_PRUNE_ROWS_MAX: usize = 2_048;
/// Maximum age of a node's key usage counts. If they are older, the cluster cannot tell whether a key version is still
/// in use.
pub const USAGE_REPORT_LAG_MAX: Millis = Millis::from_secs(10);
/// Maximum number of lost ranges that are recorded for one audit log.
pub const AUDIT_LOST_RANGES_MAX: usize = 64;
/// The cursors of an audit sink are dropped if they were not updated for this long.
pub const AUDIT_SINK_IDLE_MAX: Millis = Millis::from_days(30);

/// Number of keys that one log entry of a compromise recovery makes due for rotation.
pub const KEYS_MARKED_PER_ENTRY: usize = 1_000;
/// Maximum number of operators.
pub const OPERATORS_MAX: usize = 10_000;
/// Maximum number of items of one kind that `RevokeOperator` lists as still giving access.
pub const REMAINING_ACCESS_PER_KIND_MAX: usize = 200;
/// The name of an item's creator is cut to this length.
pub const CREATOR_CHARS_MAX: usize = 128;
/// The highest setting for the cluster's limits on agents, registration entries and role bindings.
pub const CLUSTER_LIMIT_MAX: u32 = 10_000_000;
/// Maximum number of labels in the scope of a role binding.
pub const BINDING_LABELS_MAX: usize = 8;
/// A voter may obtain the root key from a peer if it has been offline for less than this.
pub const PEER_UNSEAL_WINDOW: Millis = Millis::from_hours(1);
/// How long an admin's unseal grant stays valid.
pub const PEER_UNSEAL_GRANT_TTL: Millis = Millis::from_hours(1);
/// Minimum time between two root key transfers to the same voter.
pub const PEER_UNSEAL_COOLDOWN: Millis = Millis::from_secs(10);
/// How long a suspension of an operator lasts.
pub const OPERATOR_SUSPENSION: Millis = Millis::from_hours(72);
/// For this long after an admin's suspension ends, suspending that admin again needs approval.
pub const OPERATOR_SUSPENSION_COOLDOWN: Millis = Millis::from_days(30);
/// Maximum number of voters. Each write waits for a majority of them, and each adds two or three authorities to the
/// bundle.
pub const VOTERS_MAX: usize = 7;
/// Maximum number of unredeemed join tokens.
pub const JOIN_TOKENS_MAX: usize = 10_000;
/// Maximum lifetime of a join token.
pub const JOIN_TOKEN_TTL_MAX: Millis = Millis::from_hours(24);

/// Default entry quota of a namespace.
pub const ENTRIES_QUOTA_DEFAULT: u32 = 100_000;
/// How long an agent has to acknowledge a bundle before it counts as unresponsive.
pub const AGENT_ACK_TIMEOUT: Millis = Millis::from_hours(24);
/// Minimum time between two key changes of an attested agent. Changes are rate-limited because the state stores every
/// replaced key.
pub const REATTESTATION_INTERVAL_MIN: Millis = Millis::from_secs(60);
/// Maximum number of attestors.
pub const ATTESTORS_MAX: usize = 64;
/// An agent that has not acknowledged a bundle for this long is removed. Bundles change every few days.
pub const AGENT_INACTIVITY_TIMEOUT: Millis = Millis::from_days(90);
/// Maximum number of identity quarantines and SVID revocations per namespace. The limit applies separately to those
/// imposed by admins and those imposed by other callers.
pub const REVOCATIONS_PER_NAMESPACE_MAX: usize = 1_000;
/// Maximum number of different SPIFFE IDs with variables among a namespace's entries. A node may compare a caller's
/// SVID with each of them.
pub const ID_TEMPLATES_PER_NAMESPACE_MAX: usize = 1_000;
/// Maximum length of the reason for a quarantine or revocation.
pub const REVOCATION_REASON_BYTES_MAX: usize = 256;
/// Maximum number of federated trust domains.
pub const FEDERATIONS_MAX: usize = 64;
/// How long an expired registration entry stays visible and can be extended.
pub const EXPIRED_ENTRY_RETENTION: Millis = Millis::from_hours(24);

/// Maximum number of certificates that issuers have signed for authorities and that are still stored.
pub const AUTHORITY_CERTIFICATES_MAX: usize = 512;
/// How long after its last report the sync of the external authorities counts as stopped. It reports every 45 s.
pub const EXTERNAL_SYNC_TIMEOUT: Millis = Millis::from_secs(180);
/// Maximum number of entries in all imported CRLs together.
pub const IMPORTED_REVOCATIONS_MAX: usize = 500_000;

/// Maximum number of idempotency records across all principals. When the table is full, the principal with the most
/// records loses one. That principal's request IDs up to the evicted one are then refused as expired.
pub const REQUEST_IDS_MAX: usize = 100_000;
/// How long the result of a request is kept for its retries, and how long an evicted request ID is refused.
pub const IDEMPOTENCY_RETENTION: Millis = Millis::from_hours(24);

/// Time within which a change must be approved and executed.
pub const APPROVAL_TTL: Millis = Millis::from_hours(24);
/// Maximum number of pending approvals of each of the three kinds of requester (`docs/spec/approvals.md` §2).
pub const APPROVALS_MAX: usize = 400;
/// Maximum number of one requester's pending approvals.
pub const APPROVALS_PER_REQUESTER_MAX: usize = 50;
/// Maximum total size of one requester's pending approvals.
pub const APPROVAL_BYTES_PER_REQUESTER_MAX: usize = 2 * PLAN_BYTES_MAX;
/// Maximum total size of the pending approvals of each kind of requester.
pub const APPROVAL_BYTES_MAX: usize = 3 * APPROVAL_BYTES_PER_REQUESTER_MAX;
/// How many bytes each step counts toward [`PLAN_BYTES_MAX`] in addition to its request.
pub const PLAN_STEP_OVERHEAD_BYTES: usize = 64;

/// Maximum size of a namespace's entries with one parent, if an agent that receives them also serves other namespaces.
pub const SHARED_AGENT_ENTRY_BYTES_MAX: u64 = 4 * 1_024 * 1_024;

// Policies.

/// Maximum number of policy files of all namespaces together.
pub const NAMESPACE_POLICIES_MAX: usize = 20_000;
/// Maximum total size of the policy files of all namespaces together.
pub const NAMESPACE_POLICIES_BYTES_MAX: usize = 16 * 1_024 * 1_024;

// Groups.

/// Maximum number of members that all groups list together.
pub const GROUP_MEMBERSHIPS_MAX: usize = 20_000;
/// Maximum length of a member's name, so that a full group fits in one row of a snapshot.
pub const GROUP_MEMBER_BYTES_MAX: usize = 512;
/// Maximum length of a group's description.
pub const GROUP_DESCRIPTION_BYTES_MAX: usize = 256;

// Identity providers and access tokens.

/// Maximum number of identity providers.
pub const IDENTITY_PROVIDERS_MAX: usize = 32;
/// Minimum time for which a login or access token stays in the state after it was created or revoked. It must exceed
/// `ID_TOKEN_AGE_MAX` plus [`JWT_LEEWAY`] and [`DECISION_TTL`], so that no ID token can be used twice.
pub const ACCESS_TOKEN_RETENTION: Millis = Millis::from_secs(900);
/// Maximum number of principals whose revoked AWS credentials are remembered individually.
pub const AWS_REVOCATIONS_MAX: usize = 4_096;
/// Maximum number of logins of one user.
pub const LOGINS_PER_USER_MAX: usize = 64;
/// Maximum number of created access tokens of one principal.
pub const ACCESS_TOKENS_PER_PRINCIPAL_MAX: usize = 256;
/// Maximum number of SCIM tokens of one identity provider.
pub const SCIM_TOKENS_PER_PROVIDER_MAX: usize = 8;
/// Maximum number of logins, and of created access tokens, of one identity provider's users or one namespace's
/// workloads.
pub const ACCESS_TOKENS_PER_TENANT_MAX: usize = 5_000;
/// Maximum number of logins, and of created access tokens.
pub const ACCESS_TOKENS_MAX: usize = 20_000;
/// Maximum number of renewable tokens. One more evicts a token of the tenant that has the most.
pub const RENEWABLE_TOKENS_MAX: usize = 50_000;
/// Maximum number of login roles.
pub const LOGIN_ROLES_MAX: usize = 5_000;
/// Maximum number of secret IDs, of fixed tokens, and of client certificates of one login role.
pub const LOGIN_SECRETS_PER_ROLE_MAX: usize = 1_000;

// SCIM and security events.

/// Maximum number of groups that one identity provider provisions.
pub const SCIM_GROUPS_MAX: u64 = 10_000;
/// Maximum number of provisioned groups that one user is a member of.
pub const SCIM_GROUPS_PER_USER_MAX: usize = 256;
/// Maximum number of memberships in all of one identity provider's provisioned groups.
pub const SCIM_MEMBERSHIPS_MAX: usize = 500_000;
/// Number of signal rows of one identity provider, or of all principals that are not users, at which no more are added.
/// The deactivation of a provisioned user may exceed it.
pub const SIGNAL_ROWS_MAX: u64 = 100_000;
/// Number of risk levels that one principal can have raised before raising another needs approval.
pub const RAISED_RISKS_PER_PRINCIPAL_MAX: usize = 100;
/// How long a signal row that no longer restricts anything but old sessions is kept. Older events are ignored.
pub const SIGNAL_RETENTION: Millis = Millis::from_days(90);

// Data subjects.

/// No subject is created in a namespace whose tombstones and erasure receipts together reach its quota of subjects, or
/// this number if that is larger.
pub const ERASED_SUBJECT_ROWS_MIN: u32 = 1_000;
/// No subject is created once the cluster has this many subjects, tombstones and erasure receipts together.
pub const SUBJECT_ROWS_MAX: usize = 5_000_000;
/// Number of subjects after which one log entry stops removing them. A purge still completes its last erasure.
pub const SUBJECTS_REMOVED_MAX: usize = 10_000;
/// Maximum number of legal holds.
pub const HOLDS_MAX: usize = 100_000;
/// Maximum length of the reason for a legal hold.
pub const HOLD_REASON_BYTES_MAX: usize = 512;

// Certificate issuers, profiles and the certificate inventory.

/// Maximum number of certificate issuers.
pub const CERTIFICATE_ISSUERS_MAX: usize = 64;
/// Maximum number of versions of one certificate issuer.
pub const CERTIFICATE_ISSUER_VERSIONS_MAX: usize = 16;
/// Maximum length of a certificate issuer's base URL.
pub const CERTIFICATE_ISSUER_URL_BYTES_MAX: usize = 256;
/// Maximum number of certificate profiles in the cluster.
pub const CERTIFICATE_PROFILES_MAX: usize = 2_000;
/// Maximum number of CA profiles in the cluster. Each is checked whenever names are granted.
pub const CA_PROFILES_MAX: usize = 64;
/// Maximum number of patterns for common names, short names, URIs and email addresses in all profiles together. A
/// request for such a name is compared with each.
pub const PROFILE_PATTERNS_MAX: usize = 4_096;
/// Maximum number of certificates in the inventory, including expired and revoked ones.
pub const CERTIFICATES_MAX: usize = 200_000;
/// Maximum number of certificates in one namespace's inventory.
pub const CERTIFICATES_PER_NAMESPACE_MAX: usize = 20_000;
/// Maximum total size of the certificates in the inventory.
pub const INVENTORY_BYTES_MAX: usize = 640 * 1_024 * 1_024;
/// Maximum total size of the certificates in one namespace's inventory.
pub const INVENTORY_BYTES_PER_NAMESPACE_MAX: usize = 64 * 1_024 * 1_024;
/// How long a certificate or a retired issuer version is kept after it expires.
pub const CERTIFICATE_RETENTION: Millis = Millis::from_days(30);
/// Maximum number of certificates that one log entry removes or revokes.
pub const CERTIFICATE_BATCH_MAX: usize = 250;

// Detection and response.

/// Maximum length of a chart's unit.
pub const CHART_UNIT_BYTES_MAX: usize = 64;
/// How many of an identity's credentials responses revoke before they quarantine the identity, which evidently can get
/// more.
pub const REVOCATIONS_BEFORE_QUARANTINE: usize = 2;
/// Maximum total size of the user-written rules.
pub const RULES_BYTES_MAX: usize = 2 * 1_024 * 1_024;
/// Maximum length of one indicator: a SHA-256 hash in hex.
pub const INDICATOR_BYTES_MAX: usize = 64;
/// Maximum number of indicators in all lists together.
pub const INDICATORS_MAX: usize = 50_000;
/// Maximum number of canary keys.
pub const CANARIES_MAX: usize = 1_000;
/// Maximum number of maintenance windows and drills, including those that ended and are not pruned yet.
pub const WINDOWS_MAX: usize = 500;
/// How long a maintenance window or a drill can last.
pub const WINDOW_DURATION_MAX: Millis = Millis::from_days(7);
/// How far in the future a maintenance window or a drill can start.
pub const WINDOW_LEAD_MAX: Millis = Millis::from_days(90);
/// How long a drill is kept after it ends, so that the metrics can count it if it was missed.
pub const DRILL_RETENTION: Millis = Millis::from_days(30);
/// The highest setting for how many identities can be contained at once.
pub const CONTAINED_MAX: u32 = 1_000;
/// The shortest setting for how long a response lasts.
pub const RESPONSE_DURATION_MIN: Millis = Millis::from_secs(10);
/// The longest setting for how long a response lasts.
pub const RESPONSE_DURATION_MAX: Millis = Millis::from_days(7);
/// The shortest setting for the learning period.
pub const LEARNING_PERIOD_MIN: Millis = Millis::from_secs(60);
/// The longest setting for the learning period.
pub const LEARNING_PERIOD_MAX: Millis = Millis::from_days(30);
/// Maximum number of compliance exceptions, including expired ones.
pub const EXCEPTIONS_MAX: usize = 1_000;
/// How long an expired compliance exception stays listed.
pub const EXCEPTION_RETENTION: Millis = Millis::from_days(30);
/// Number of recent findings of one rule and subject, beyond which further credentials share one finding.
pub const FINDINGS_PER_SUBJECT_MAX: usize = 8;
/// Maximum number of sources of one finding. The nodes can still be added at this limit.
pub const FINDING_SOURCES_MAX: usize = 100;
/// How long a finding is kept after its latest event.
pub const FINDING_RETENTION: Millis = Millis::from_days(90);
/// For this long after a finding is resolved as benign, the same alert does not start a new one.
pub const BENIGN_QUIET_PERIOD: Millis = Millis::from_hours(1);
/// In that period, a volume is the same behavior if it is at most this many times that of the finding.
pub const BENIGN_VOLUME_FACTOR: u64 = 2;
/// How often one source's alerts update a finding, unless they add steps or raise its severity.
pub const ALERT_MERGE_INTERVAL: Millis = Millis::from_secs(60);
/// Maximum number of indicator lists.
pub const INDICATOR_LISTS_MAX: usize = 32;
/// The longest time for which an ACME key binds accounts.
pub const ACME_KEY_TTL_MAX: Millis = Millis::from_days(365);
/// Maximum number of ACME keys in a namespace.
pub const ACME_KEYS_PER_NAMESPACE_MAX: usize = 2_000;
/// Maximum number of ACME keys.
pub const ACME_KEYS_MAX: usize = 20_000;
/// Maximum number of ACME accounts in a namespace, including deactivated ones.
pub const ACME_ACCOUNTS_PER_NAMESPACE_MAX: usize = 5_000;
/// Maximum number of ACME accounts.
pub const ACME_ACCOUNTS_MAX: usize = 50_000;
/// How long an unused ACME account is kept. It is longer than any certificate's lifetime.
pub const ACME_ACCOUNT_IDLE_MAX: Millis = Millis::from_days(450);
/// How long an expired ACME key or a deactivated account stays listed.
pub const ACME_RETENTION: Millis = Millis::from_days(1);
/// How long an ACME order and its authorizations last.
pub const ACME_ORDER_TTL: Millis = Millis::from_days(1);
/// Maximum number of names in all orders of an ACME account.
pub const ACME_AUTHORIZATIONS_PER_ACCOUNT_MAX: usize = 2_000;
/// Maximum number of names in all ACME orders of a namespace.
pub const ACME_AUTHORIZATIONS_PER_NAMESPACE_MAX: usize = 10_000;
/// Maximum number of names in all ACME orders.
pub const ACME_AUTHORIZATIONS_MAX: usize = 100_000;
/// The explanation of a failed ACME challenge is cut to this length.
pub const ACME_FAILURE_CHARS_MAX: usize = 512;
