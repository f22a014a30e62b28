//! All limits of the system (invariant 11). Exceeding a limit produces a clear error and no partial change.
//!
//! Names of sizes include their unit. If a value comes from a standard or a measurement, its comment says so.

use crate::Millis;

/// Maximum length of a resource ID (RFC 1035 label length, AIP-122).
pub const NAME_BYTES_MAX: usize = 63;
/// Maximum length of a SPIFFE ID (SPIFFE-ID §2.3).
pub const SPIFFE_ID_BYTES_MAX: usize = 2_048;
/// Maximum length of a trust domain name (SPIFFE-ID §2.1).
pub const TRUST_DOMAIN_BYTES_MAX: usize = 255;

/// Maximum size of a unary plaintext or data-key request. Larger payloads are streamed under a data key.
pub const UNARY_PLAINTEXT_BYTES_MAX: usize = 64 * 1_024;
/// Maximum size of additional authenticated data.
pub const AAD_BYTES_MAX: usize = 16 * 1_024;
/// Maximum number of pairs in an encryption context.
pub const CONTEXT_PAIRS_MAX: usize = 256;
/// Maximum total size of the keys and values in an encryption context, except with one of Vault's algorithms.
pub const CONTEXT_BYTES_MAX: usize = 64 * 1_024;
/// Plaintext bytes in one segment of a stream.
pub const SEGMENT_BYTES: usize = 64 * 1_024;
/// Maximum length of a data key from GenerateDataKey.
pub const DATA_KEY_BYTES_MAX: usize = 1_024;

/// Maximum number of items in a batch, chosen so that each summary of the items fits in one text field of an audit
/// record (docs/spec/audit.md).
pub const BATCH_ITEMS_MAX: usize = 200;
/// Maximum encoded size of a batch request. The node still reads a larger request, up to [`REQUEST_BYTES_MAX`], so that
/// it can return a specific error.
pub const BATCH_BYTES_MAX: usize = 512 * 1_024;
/// Maximum number of values in one masking call.
pub const MASKING_VALUES_MAX: usize = 1_000;
/// Maximum number of random bytes per call.
pub const RANDOM_BYTES_MAX: usize = 1_024;
/// Maximum number of concurrent encryption and decryption streams per node. Each can buffer a few MiB.
pub const CRYPTO_STREAMS_MAX: usize = 256;
/// Maximum number of concurrent encryption and decryption streams per caller on a node.
pub const CRYPTO_STREAMS_PER_CALLER_MAX: usize = 64;
/// Maximum number of queued signing requests per node. At a few thousand signatures per second, the last one waits less
/// than a second.
pub const ISSUANCE_QUEUE_MAX: usize = 1_024;
/// Maximum number of queued signing requests per caller.
pub const ISSUANCE_QUEUE_PER_CALLER_MAX: usize = 256;
/// A namespace may add a signing request only while it has fewer queued than this factor times the queue's free
/// capacity. One namespace alone can queue 768 requests, which leaves space for others.
pub const ISSUANCE_QUEUE_NAMESPACE_RATIO: usize = 3;
/// An encryption or decryption stream is closed if the client neither sends nor reads for this long.
pub const CRYPTO_STREAM_IDLE_TIMEOUT: Millis = Millis::from_secs(60);
/// Minimum length of an imported HMAC key: 128 bits.
pub const HMAC_KEY_BYTES_MIN: usize = 16;
/// Maximum length of an imported HMAC key.
pub const HMAC_KEY_BYTES_MAX: usize = 1_024;
/// Maximum size of a wrapped key to import. A 4,096-bit RSA JWK is under 4 KiB.
pub const WRAPPED_KEY_BYTES_MAX: usize = 16 * 1_024;
/// Maximum size of a plaintext, message, context or associated data for a key with one of Vault's algorithms. By
/// default, Vault accepts no longer string in a request.
pub const VAULT_MESSAGE_BYTES_MAX: usize = 1_024 * 1_024;
/// Maximum number of numbered versions in one import.
pub const VAULT_IMPORT_VERSIONS_MAX: usize = 100;
/// Maximum size of the wrapped versions of one import. A version of a 4,096-bit RSA key takes under 2,500 bytes.
pub const VAULT_IMPORT_BYTES_MAX: usize = 256 * 1_024;
/// Maximum length of a key's name in a mount.
pub const VAULT_NAME_BYTES_MAX: usize = 255;
/// Maximum number of items in a batch of the Vault-compatible API, which it splits into native batches.
pub const VAULT_BATCH_ITEMS_MAX: usize = 10_000;
/// Maximum size of a KMIP request message, without its first eight bytes.
pub const KMIP_MESSAGE_BYTES_MAX: usize = 256 * 1_024;
/// Maximum size of the successful items of a KMIP response message.
pub const KMIP_RESPONSE_BYTES_MAX: usize = 1_024 * 1_024;
/// Maximum time in which a KMIP client sends the rest of a message that it has started, or reads a response.
pub const KMIP_TRANSFER_TIMEOUT: Millis = Millis::from_secs(10);
/// Maximum number of operations in a KMIP message.
pub const KMIP_BATCH_ITEMS_MAX: usize = 100;
/// Maximum number of objects that one Locate returns.
pub const KMIP_LOCATE_ITEMS_MAX: usize = 10_000;
/// Maximum length of a KMIP object's identifier.
pub const KMIP_IDENTIFIER_BYTES_MAX: usize = 255;
/// Maximum size of KMIP's secret data.
pub const KMIP_SECRET_BYTES_MAX: usize = 4_096;
/// Maximum number of attributes of a KMIP object, including those that the cluster sets.
pub const KMIP_ATTRIBUTES_MAX: usize = 64;
/// Maximum size of the name and the encoded value of one KMIP attribute.
pub const KMIP_ATTRIBUTE_BYTES_MAX: usize = 2_048;
/// Maximum size of all names and values of a KMIP object's attributes.
pub const KMIP_OBJECT_BYTES_MAX: usize = 8 * 1_024;
/// Maximum number of mounts.
pub const MOUNTS_MAX: usize = 1_000;
/// Maximum length of a mount's path.
pub const MOUNT_PATH_BYTES_MAX: usize = 128;
/// Maximum length of a mount's description.
pub const MOUNT_DESCRIPTION_BYTES_MAX: usize = 256;
/// Maximum size of the options that a mount stores for Vault's tools. They include the certificates of Vault's issuers.
pub const MOUNT_OPTIONS_BYTES_MAX: usize = 64 * 1_024;
/// Maximum size of the options of all mounts, which one response lists.
pub const ALL_MOUNT_OPTIONS_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2;
/// Maximum size of a value to mask.
pub const MASKING_VALUE_BYTES_MAX: usize = 4 * 1_024;
/// Maximum size of a masking tweak.
pub const MASKING_TWEAK_BYTES_MAX: usize = 256;
/// Maximum number of characters in a value for FF1, including separators. FF1 takes quadratic time.
pub const FF1_VALUE_CHARS_MAX: usize = 128;
/// Maximum number of characters in a custom FF1 alphabet.
pub const FF1_ALPHABET_CHARS_MAX: usize = 256;
/// Maximum number of separators in a custom FF1 template.
pub const FF1_SEPARATORS_MAX: usize = 32;
/// Maximum number of characters that a partial view shows at each end of a value.
pub const REVEAL_CHARS_MAX: u32 = 64;

/// Maximum number of namespaces in a cluster.
pub const NAMESPACES_MAX: usize = 10_000;
/// Maximum length of a SPIFFE ID path prefix that is assigned to a namespace.
pub const PATH_PREFIX_BYTES_MAX: usize = 128;
/// Maximum number of path prefixes in a cluster, including removed ones that are not released yet.
pub const PATH_PREFIXES_MAX: usize = 1_024;
/// Maximum number of keys in a cluster, excluding destroyed ones. Up to this number, startup takes about 6 s and
/// memory use is at most 2 GB.
pub const KEYS_MAX: usize = 1_000_000;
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
/// Default quota of the memory that a namespace's keys, registration entries and data subjects take on each node.
pub const MEMORY_QUOTA_DEFAULT_MIB: u32 = 256;
/// Default limit on that memory for all namespaces together: half of what the Helm chart gives a node.
pub const MEMORY_LIMIT_DEFAULT_MIB: u32 = 1_024;
/// A namespace may take more of a cluster-wide limit only while it has less than this many times what is still free.
/// However many namespaces take all that they can, one that has less than they do can still grow.
pub const SHARE_TO_FREE_RATIO: u64 = 4;
/// Maximum number of aliases in a cluster.
pub const ALIASES_MAX: usize = 100_000;
/// Maximum number of aliases in a namespace.
pub const ALIASES_PER_NAMESPACE_MAX: u64 = 1_000;
/// Maximum number of labels on a key or registration entry.
pub const LABELS_MAX: usize = 64;
/// Maximum length of a label key, as for an AWS tag.
pub const LABEL_KEY_CHARS_MAX: usize = 128;
/// Maximum length of a label value, as for an AWS tag.
pub const LABEL_VALUE_CHARS_MAX: usize = 256;
/// Maximum length of an alias name.
pub const ALIAS_NAME_BYTES_MAX: usize = 250;
/// Maximum length of a key's description, as in AWS KMS.
pub const KEY_DESCRIPTION_CHARS_MAX: usize = 8_192;
/// Maximum size of a key policy, as in AWS KMS.
pub const AWS_KEY_POLICY_BYTES_MAX: usize = 32 * 1_024;
/// Maximum number of versions of one key.
pub const KEY_VERSIONS_MAX: u32 = 1_000_000;
/// Maximum number of key versions in a cluster, excluding the first of each key. Destroyed versions do not count,
/// except those of a destroyed namespace whose record is still kept.
///
/// Manual rotations fail at the limit. Automatic rotations by time or usage still proceed, because an unnoticed failure
/// would keep a version in use for longer than configured.
pub const VERSIONS_MAX: usize = 10_000_000;
/// After a restore, key version numbers continue at a multiple of this, to skip versions created after the backup.
pub const KEY_VERSION_STEP: u32 = 65_536;
/// After a restore, node IDs continue at a multiple of this.
pub const NODE_ID_STEP: u64 = 1_000;
/// Maximum number of key versions that one log entry destroys, removes or checks for recent use. To destroy a key with
/// more versions, first destroy some of them individually.
pub const VERSIONS_DESTROYED_MAX: usize = 10_000;
/// Default delay between a destruction request and the destruction. A key can override it.
pub const WAITING_PERIOD_DEFAULT: Millis = Millis::from_days(30);
/// Maximum waiting period before a destruction.
pub const WAITING_PERIOD_MAX: Millis = Millis::from_days(365);
/// Default for a namespace's minimum waiting period before a destruction.
pub const MIN_WAITING_PERIOD_DEFAULT: Millis = Millis::from_hours(24);
/// Every node erases destroyed key material from its disk within this time.
pub const ERASURE_DEADLINE: Millis = Millis::from_hours(24);
/// How long a node delays erasure to batch destructions: half of [`ERASURE_DEADLINE`].
pub const ERASURE_DELAY: Millis = Millis::from_hours(12);
/// A node does not delay erasure while more than this many destructions are waiting for it.
pub const ERASURE_BACKLOG_MAX: usize = 10_000;
/// Number of erasure reports kept per node. The oldest are pruned first, since later ones imply them.
pub const ERASURE_HISTORY_MAX: usize = 1_024;
/// Default for a namespace's minimum rotation period.
pub const MIN_ROTATION_PERIOD_DEFAULT: Millis = Millis::from_hours(1);
/// The lowest minimum rotation period that a namespace may set.
pub const ROTATION_PERIOD_MIN: Millis = Millis::from_secs(1);
/// Minimum use count that can trigger automatic rotation. With this value, a key used 1,000 times per second rotates
/// every second.
pub const ROTATE_AFTER_USES_MIN: u64 = 1_000;
/// Minimum byte count that can trigger automatic rotation.
pub const ROTATE_AFTER_BYTES_MIN: u64 = 1_024 * 1_024;
/// Maximum value of a key version's usage limit or rotation threshold.
pub const USAGE_LIMIT_MAX: u64 = 1 << 62;
/// Maximum number of uses of a key version that a node can lease at once, as one usage block.
pub const USAGE_BLOCK_USES_MAX: u64 = 65_536;
/// Maximum number of bytes leased to a node in one usage block.
pub const USAGE_BLOCK_BYTES_MAX: u64 = 1_024 * 1_024 * 1_024;
/// Divisor for the size of a leased usage block: remaining quota / number of nodes / this value. Small blocks limit the
/// quota that is lost if a node crashes.
pub const USAGE_BLOCK_DIVISOR: u64 = 8;
/// Shortest period of a plaintext budget. Every period is a multiple of it.
pub const BUDGET_PERIOD_MIN: Millis = Millis::from_secs(60);
/// Longest period of a plaintext budget.
pub const BUDGET_PERIOD_MAX: Millis = Millis::from_days(30);
/// How long after the end of a budget's period the leader removes its count.
pub const BUDGET_PRUNE_DELAY: Millis = Millis::from_secs(60);
/// Maximum number of budgets that cover one call. Each can cost the call a log entry.
pub const BUDGETS_PER_CALL_MAX: usize = 8;
/// A call that leaves less than this percentage of a budget is reported.
pub const BUDGET_LOW_PERCENT: u64 = 20;
/// Maximum number of counts that `GetBudgetUsage` returns.
pub const BUDGET_USAGE_ROWS_MAX: usize = 100;
/// Maximum number of budget periods that one log entry removes.
pub const BUDGET_PRUNE_ROWS_MAX: usize = 2_048;
/// Maximum number of key versions in one usage report.
pub const USAGE_REPORT_VERSIONS_MAX: usize = 1_024;
/// How often a node reports key usage counts.
pub const USAGE_REPORT_INTERVAL: Millis = Millis::from_secs(2);
/// Maximum age of a node's key usage counts. If they are older, the cluster cannot tell whether a key version is still
/// in use.
pub const USAGE_REPORT_LAG_MAX: Millis = Millis::from_secs(10);
/// A key version that was unused for this long is considered idle. The period covers weekly jobs.
pub const IDLE_PERIOD: Millis = Millis::from_days(7);
/// Maximum number of audit sinks whose cursors are stored.
pub const AUDIT_SINKS_MAX: usize = 16;
/// Maximum number of lost ranges that are recorded for one audit log.
pub const AUDIT_LOST_RANGES_MAX: usize = 64;
/// Maximum length of an audit sink's name.
pub const AUDIT_SINK_NAME_BYTES_MAX: usize = 256;
/// The cursors of an audit sink are dropped if they were not updated for this long.
pub const AUDIT_SINK_IDLE_MAX: Millis = Millis::from_days(30);
/// Maximum rotation period.
pub const ROTATION_PERIOD_MAX: Millis = Millis::from_days(3_650);

/// Maximum number of shares of a seal.
pub const SEAL_SHARES_MAX: u8 = 32;
/// Maximum number of seals per node.
pub const SEAL_SLOTS_MAX: usize = 16;
/// Maximum number of root keys (epochs) that a node holds at once. At the limit, a new root key cannot be added until
/// the node's Raft log no longer needs an old one.
pub const ROOT_EPOCHS_MAX: usize = 8;
/// How often compromise recoveries can replace the cluster key and the namespace keys. The replaced keys are kept.
pub const PREVIOUS_KEY_SETS_MAX: usize = 32;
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
/// Default limit on role bindings.
pub const BINDINGS_LIMIT_DEFAULT: u32 = 100_000;
/// Default limit on role bindings in one namespace, not counting those of `deliverer`.
pub const NAMESPACE_BINDINGS_LIMIT_DEFAULT: u32 = 5_000;
/// Maximum number of labels in the scope of a role binding.
pub const BINDING_LABELS_MAX: usize = 8;
/// Maximum lifetime of a role binding that expires.
pub const BINDING_TTL_MAX: Millis = Millis::from_days(365);
/// A voter may obtain the root key from a peer if it has been offline for less than this.
pub const PEER_UNSEAL_WINDOW: Millis = Millis::from_hours(1);
/// How long an admin's unseal grant stays valid, by both cluster time and the leader's clock.
pub const PEER_UNSEAL_GRANT_TTL: Millis = Millis::from_hours(1);
/// Minimum time between two root key transfers to the same voter.
pub const PEER_UNSEAL_COOLDOWN: Millis = Millis::from_secs(10);
/// Extra operators and role bindings that admin recovery may create beyond the normal limits, so that reaching those
/// limits cannot lock admins out.
pub const RECOVERY_RESERVE: usize = 16;
/// How long a recovered admin can add admins without approval, until there are enough to approve changes.
pub const RECOVERY_APPROVAL_WAIVER: Millis = Millis::from_hours(24);
/// Maximum validity of an operator's or agent's enrollment.
pub const ENROLLMENT_TTL_MAX: Millis = Millis::from_days(365);
/// How long before a credential or certificate that a person must renew expires the warnings start.
pub const CREDENTIAL_EXPIRY_WARNING: Millis = Millis::from_days(30);
/// How long a suspension of an operator lasts.
pub const OPERATOR_SUSPENSION: Millis = Millis::from_hours(72);
/// For this long after an admin's suspension ends, suspending that admin again needs approval.
pub const OPERATOR_SUSPENSION_COOLDOWN: Millis = Millis::from_days(30);
/// Maximum number of nodes, counting voters and learners.
pub const NODES_MAX: usize = 16;
/// Maximum number of voters. Each write waits for a majority of them, and each adds two or three authorities to the
/// bundle.
pub const VOTERS_MAX: usize = 7;
/// Maximum length of the name of a site.
pub const SITE_NAME_BYTES_MAX: usize = 63;
/// Maximum number of unredeemed join tokens.
pub const JOIN_TOKENS_MAX: usize = 10_000;
/// Maximum lifetime of a join token.
pub const JOIN_TOKEN_TTL_MAX: Millis = Millis::from_hours(24);
/// Default lifetime of a join token.
pub const JOIN_TOKEN_TTL_DEFAULT: Millis = Millis::from_hours(1);

/// Default limit on agents.
pub const AGENTS_LIMIT_DEFAULT: u32 = 100_000;
/// Default limit on registration entries in a cluster.
pub const ENTRIES_LIMIT_DEFAULT: u32 = 1_000_000;
/// Default entry quota of a namespace.
pub const ENTRIES_QUOTA_DEFAULT: u32 = 100_000;
/// Maximum number of registration entries changed by one batch. Every node applies a batch without interruption, which
/// delays Raft heartbeats.
pub const ENTRY_BATCH_MAX: usize = 1_000;
/// Maximum length of the audit text that lists a batch's registration entries with their paths and parents. The text
/// must fit in one audit record.
pub const ENTRY_BATCH_AUDIT_BYTES_MAX: usize = 20 * AUDIT_TEXT_BYTES_MAX;
/// Maximum size of an entry batch as encoded in the Raft log.
pub const ENTRY_BATCH_BYTES_MAX: usize = 512 * 1_024;
/// Lifetime of a JWT-SVID, unless its entry sets another. It is short because a JWT is a bearer token.
pub const JWT_SVID_TTL: Millis = Millis::from_secs(300);
/// Maximum lifetime that an entry can give its JWT-SVIDs. Signing keys and revocations are kept for [`SVID_TTL_MAX`],
/// which must exceed this and [`JWT_LEEWAY`] together.
pub const JWT_SVID_TTL_MAX: Millis = Millis::from_hours(24);
/// Allowed clock skew when validating a JWT-SVID.
pub const JWT_LEEWAY: Millis = Millis::from_secs(10);
/// Maximum size of a JWT-SVID that is parsed.
pub const JWT_BYTES_MAX: usize = 64 * 1_024;
/// Maximum size of the JWT-SVIDs in an agent's cache.
pub const JWT_CACHE_BYTES_MAX: usize = 32 * 1_024 * 1_024;
/// Maximum size of one workload's JWT-SVIDs in an agent's cache.
pub const JWT_CACHE_BYTES_PER_WORKLOAD_MAX: usize = 1_024 * 1_024;
/// Maximum number of audiences of a JWT-SVID.
pub const AUDIENCES_MAX: usize = 8;
/// Maximum length of an audience.
pub const AUDIENCE_BYTES_MAX: usize = 2_048;
/// While no authority can sign, how long activation waits for unresponsive agents to acknowledge the bundle (ADR 0014).
pub const EMERGENCY_ACK_TIMEOUT: Millis = Millis::from_secs(300);
/// How long an agent has to acknowledge a bundle before it counts as unresponsive.
pub const AGENT_ACK_TIMEOUT: Millis = Millis::from_hours(24);
/// Maximum age of a token or an AWS instance identity document that enrolls an agent. Kubernetes replaces a token at
/// least once a day.
pub const EVIDENCE_AGE_MAX: Millis = Millis::from_hours(25);
/// Minimum time between two key changes of an attested agent. Changes are rate-limited because the state stores every
/// replaced key.
pub const REATTESTATION_INTERVAL_MIN: Millis = Millis::from_secs(60);
/// Maximum number of attestors.
pub const ATTESTORS_MAX: usize = 64;
/// Maximum number of conditions of an attestor.
pub const ATTESTOR_CONDITIONS_MAX: usize = 16;
/// Maximum rate of a node's TokenReview requests to Kubernetes, which unauthenticated clients can cause.
pub const TOKEN_REVIEWS_PER_SECOND: u64 = 50;
/// Maximum size of a TokenReview response, which repeats the token.
pub const TOKEN_REVIEW_BYTES_MAX: usize = 4 * JWT_BYTES_MAX;
/// Maximum total size of the keys or certificates that an attestor trusts.
pub const ATTESTOR_TRUST_BYTES_MAX: usize = 64 * 1_024;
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
/// Maximum number of trust domains that one registration entry federates with.
pub const FEDERATES_WITH_MAX: usize = 16;
/// Maximum length of a bundle endpoint URL.
pub const ENDPOINT_URL_BYTES_MAX: usize = 2_048;
/// Maximum size of a federated bundle.
pub const FEDERATED_BUNDLE_BYTES_MAX: usize = 64 * 1_024;
/// Maximum lifetime of a connection to the web port, which serves only short requests.
pub const WEB_CONNECTION_LIFETIME: Millis = Millis::from_secs(30);
/// Minimum interval between fetches from a bundle endpoint, regardless of its refresh hint.
pub const BUNDLE_REFRESH_MIN: Millis = Millis::from_secs(30);
/// Maximum interval between fetches from a bundle endpoint, regardless of its refresh hint.
pub const BUNDLE_REFRESH_MAX: Millis = Millis::from_hours(24);
/// How often the keys of an attestor's issuer are fetched.
pub const ISSUER_KEYS_REFRESH_INTERVAL: Millis = Millis::from_secs(300);
/// Maximum number of concurrent bundle fetches. Concurrency keeps an unresponsive endpoint from blocking the others.
pub const BUNDLE_FETCHES_MAX: usize = 8;
/// Maximum length of the stored error from a failed OIDC issuer or bundle endpoint fetch.
pub const FETCH_ERROR_BYTES_MAX: usize = 256;
/// Maximum number of an OIDC issuer's keys tried for one JWT. It limits the work that an unauthenticated client can
/// cause.
pub const ISSUER_KEYS_TRIED_MAX: usize = 8;
/// Maximum number of HTTP redirects followed from a bundle endpoint.
pub const BUNDLE_REDIRECTS_MAX: usize = 3;
/// How long an expired registration entry stays visible and can be extended.
pub const EXPIRED_ENTRY_RETENTION: Millis = Millis::from_hours(24);
/// Maximum number of selectors of an entry.
pub const SELECTORS_MAX: usize = 16;
/// Maximum total length of an entry's selectors. Every node and agent keeps them in memory.
pub const SELECTORS_BYTES_MAX: usize = 5_120;
/// Maximum length of one selector.
pub const SELECTOR_BYTES_MAX: usize = 4_096 + 16;
/// Maximum number of DNS names in a registration entry. Also limits the names and addresses in a certificate that is
/// issued without an entry.
pub const DNS_NAMES_MAX: usize = 16;
/// Maximum length of a DNS name (RFC 1035 §2.3.4).
pub const DNS_NAME_BYTES_MAX: usize = 253;
/// Maximum length of an SVID hint (SPIFFE Workload API §5.2.1).
pub const HINT_BYTES_MAX: usize = 1_024;

/// Default lifetime of an SVID.
pub const SVID_TTL_DEFAULT: Millis = Millis::from_hours(1);
/// Minimum lifetime of an SVID.
pub const SVID_TTL_MIN: Millis = Millis::from_secs(60);
/// Maximum lifetime of an SVID: one sixth of an authority's lifetime.
pub const SVID_TTL_MAX: Millis = Millis::from_hours(28);
/// How far an SVID's NotBefore is backdated, to tolerate slow clocks.
pub const SVID_BACKDATE: Millis = Millis::from_secs(60);
/// Lifetime of an authority, from its creation to its NotAfter.
pub const AUTHORITY_LIFETIME: Millis = Millis::from_days(7);
/// How long an authority may sign.
pub const AUTHORITY_ACTIVE_PERIOD: Millis = Millis::from_hours(60);
/// How long an authority stays in the bundle after it stops signing.
pub const AUTHORITY_DRAIN_PERIOD: Millis = Millis::from_hours(28);
/// Maximum number of certificates that issuers have signed for authorities and that are still stored.
pub const AUTHORITY_CERTIFICATES_MAX: usize = 512;
/// How long a new authority waits for the certificate of the lasting root's issuer, if no other authority has one.
pub const AUTHORITY_CERTIFICATE_TIMEOUT: Millis = Millis::from_secs(30);
/// Lifetime of a node's certificate under the API root. The node renews it at half of this.
pub const API_CERTIFICATE_TTL: Millis = Millis::from_hours(24);
/// Maximum number of extra DNS names and IP addresses, such as a load balancer's, in every node's serving certificates.
pub const API_NAMES_MAX: usize = 16;
/// Maximum number of the cluster's own roots in its bundle.
pub const BUNDLE_ROOTS_MAX: usize = 16;
/// Maximum number of external X.509 roots in the bundle, and of external JWT keys.
pub const EXTERNAL_AUTHORITIES_MAX: usize = 32;
/// Maximum length of the ID of an external JWT key.
pub const EXTERNAL_KEY_ID_BYTES_MAX: usize = 128;
/// How long after its last report the sync of the external authorities counts as stopped. It reports every 45 s.
pub const EXTERNAL_SYNC_TIMEOUT: Millis = Millis::from_secs(180);
/// The `spiffe_refresh_hint` of the cluster's own bundle.
pub const BUNDLE_REFRESH_HINT: Millis = Millis::from_secs(300);
/// Maximum length of a peer's certificate chain. Chancery's own peers present one certificate.
pub const PEER_CHAIN_MAX: usize = 8;
/// Maximum size of a file of keys, certificates or certificate requests. A system's CA bundle in UTF-16 is about 450
/// KiB.
pub const PKI_FILE_BYTES_MAX: usize = 2 * 1_024 * 1_024;
/// Maximum size of a certificate signing request.
pub const CSR_BYTES_MAX: usize = 12 * 1_024;
/// Lifetime of an ordinary certificate, unless its profile or request sets another.
pub const LEAF_TTL_DEFAULT: Millis = Millis::from_days(90);
/// Minimum lifetime of an ordinary certificate.
pub const LEAF_TTL_MIN: Millis = Millis::from_secs(300);
/// Maximum lifetime of an ordinary certificate, unless its profile sets another.
pub const LEAF_MAX_TTL_DEFAULT: Millis = Millis::from_days(398);
/// Maximum lifetime that a certificate profile can allow.
pub const LEAF_TTL_MAX: Millis = ISSUER_ROOT_TTL_MAX;
/// Maximum time by which a certificate profile can backdate its certificates.
pub const LEAF_BACKDATE_MAX: Millis = Millis::from_days(30);
/// Maximum length of a URI or email address in a certificate, and of a pattern in a certificate profile.
pub const CERTIFICATE_NAME_BYTES_MAX: usize = 255;
/// Maximum number of names in a certificate that is issued under a profile.
pub const CERTIFICATE_NAMES_MAX: usize = 32;
/// Maximum number of items in each list of a certificate profile.
pub const PROFILE_RULES_MAX: usize = 32;
/// Maximum size of the options of a Vault role, which its certificate profile stores.
pub const VAULT_ROLE_BYTES_MAX: usize = 4 * 1_024;
/// The longest lifetime of a certificate that skips the inventory.
pub const UNSTORED_LEAF_TTL_MAX: Millis = Millis::from_days(7);
/// Maximum number of entries in the CRL of an imported CA. With 26 bytes each, they fit in one message.
pub const IMPORTED_CRL_ENTRIES_MAX: usize = 150_000;
/// Maximum number of entries in all imported CRLs together.
pub const IMPORTED_REVOCATIONS_MAX: usize = 500_000;
/// Maximum size of the file of a CRL to import.
pub const CRL_FILE_BYTES_MAX: u64 = 32 * 1_024 * 1_024;
/// Maximum size of a certificate request or a certificate, in PEM or DER, in a call to `PkiService`.
pub const CERTIFICATE_FILE_BYTES_MAX: usize = 64 * 1_024;
/// Lifetime of a self-signed certificate issuer, unless the request sets another.
pub const ISSUER_ROOT_TTL_DEFAULT: Millis = Millis::from_days(10 * 365);
/// Minimum lifetime of a self-signed certificate issuer.
pub const ISSUER_ROOT_TTL_MIN: Millis = Millis::from_hours(1);
/// Maximum lifetime of a self-signed certificate issuer.
pub const ISSUER_ROOT_TTL_MAX: Millis = Millis::from_days(30 * 365);
/// Maximum length of a certificate issuer's subject as text.
pub const ISSUER_SUBJECT_BYTES_MAX: usize = 512;
/// Maximum number of distinct certificates from which a certificate issuer's chain is built.
pub const CHAIN_CANDIDATES_MAX: usize = 32;
/// Maximum number of certificates in a certificate issuer's chain, including its own and the root.
pub const ISSUER_CHAIN_LENGTH_MAX: usize = 6;
/// Maximum total size of a certificate issuer's chain in DER encoding.
pub const ISSUER_CHAIN_BYTES_MAX: usize = 32 * 1_024;
/// How often a CRL is signed again if nothing changes: a quarter of the shortest CRL lifetime.
pub const CRL_PERIOD: Millis = Millis::from_secs(15 * 60);
/// How long a revoked certificate stays on the CRL after it has expired (RFC 5280 §3.3).
pub const CRL_EXPIRED_RETENTION: Millis = Millis::from_days(1);
/// Maximum memory of a node's outdated CRLs, which clients are still downloading. The oldest downloads fail beyond it.
pub const CRL_OUTDATED_BYTES_MAX: usize = 128 * 1_024 * 1_024;
/// Maximum size of an OCSP request.
pub const OCSP_REQUEST_BYTES_MAX: usize = 8 * 1_024;
/// Maximum memory of each of a node's three caches of OCSP responses.
pub const OCSP_CACHE_BYTES_MAX: usize = 32 * 1_024 * 1_024;

/// Maximum number of idempotency records across all principals. When the table is full, the principal with the most
/// records loses one. That principal's request IDs up to the evicted one are then refused as expired.
pub const REQUEST_IDS_MAX: usize = 100_000;
/// How long the result of a request is kept for its retries, and how long an evicted request ID is refused.
pub const IDEMPOTENCY_RETENTION: Millis = Millis::from_hours(24);
/// How long an authorization decision stays valid.
pub const DECISION_TTL: Millis = Millis::from_secs(60);
/// How many times the leader attempts a mutation whose preconditions keep changing before it returns `CONFLICT`.
pub const MUTATION_ATTEMPTS_MAX: u32 = 3;

/// Clock skew at which a node reports a warning.
pub const CLOCK_SKEW_WARNING: Millis = Millis::from_secs(5);
/// Clock skew above which a wall clock counts as wrong: half of [`SVID_BACKDATE`].
pub const CLOCK_SKEW_MAX: Millis = Millis(SVID_BACKDATE.0 / 2);

/// Default duration of a node's lease to serve and sign.
pub const NODE_LEASE_DEFAULT: Millis = Millis::from_secs(30);
/// Minimum lease duration. It must span a few elections, or losing the leader would stop all nodes.
pub const NODE_LEASE_MIN: Millis = Millis::from_secs(5);
/// Maximum lease duration, for emergencies in which serving stale state is better than not serving.
pub const NODE_LEASE_MAX: Millis = Millis::from_hours(24);
/// Largest jump in cluster time that is accepted immediately. A larger jump is pending until it is accepted, and
/// meanwhile triggers no destruction, rotation or cleanup.
pub const CLOCK_JUMP_MAX: Millis = Millis::from_hours(1);
/// A node agrees with cluster time if its clock is within this tolerance. One node report also counts for at most this
/// long toward [`CLOCK_AGREEMENT_PERIOD`].
pub const CLOCK_AGREEMENT_TOLERANCE: Millis = Millis::from_secs(60);
/// A pending clock jump is accepted once a majority of nodes has agreed with it for this long.
pub const CLOCK_AGREEMENT_PERIOD: Millis = Millis::from_secs(600);
/// How long after an unconfirmed clock jump rows are kept that would not have expired without it.
pub const CLOCK_JUMP_DOUBT_PERIOD: Millis = Millis::from_days(30);
/// Shortest interval between two forward steps of the wall clocks that cluster time follows without an admin.
pub const CLOCK_STEP_INTERVAL_MIN: Millis = Millis::from_hours(12);
/// How far most wall clocks can be behind cluster time while nodes still sign, with the time of those clocks.
pub const SIGNING_BEHIND_MAX: Millis = Millis::from_secs(600);
/// How often a node reports its audit log's tree head and its clock to the leader.
pub const NODE_REPORT_INTERVAL: Millis = Millis::from_secs(1);

/// Maximum size of a gRPC message in either direction.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// Maximum number of concurrent connections per listener. `connections.max` overrides it for the API port.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Maximum number of connections to the peer port: two from each other node, and room for reconnects and
/// unauthenticated handshakes.
pub const PEER_CONNECTIONS_MAX: usize = 8 * NODES_MAX;
/// Maximum number of connections to the health port. The admin socket has the same limit.
pub const LOCAL_CONNECTIONS_MAX: usize = 256;
/// An idle gRPC connection is closed after this time.
pub const CONNECTION_IDLE_TIMEOUT: Millis = Millis::from_secs(300);
/// An idle connection to the health or web port is closed after this time.
pub const HTTP_IDLE_TIMEOUT: Millis = Millis::from_secs(10);
/// A node does not start if `RLIMIT_NOFILE` is lower.
pub const NODE_OPEN_FILES_MIN: usize = 512;
/// Minimum number of file descriptors that a node reserves for storage and outbound connections.
pub const NODE_RESERVED_FILES_MIN: usize = 256;
/// A node does not start if it cannot lock this much memory for keys.
pub const NODE_LOCKED_BYTES_MIN: usize = 1_024 * 1_024;
/// Timeout of a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Millis = Millis::from_secs(5);
/// How long a client may take to sign its part of a TLS handshake, because a smart card waits to be touched.
pub const CLIENT_SIGNATURE_TIMEOUT: Millis = Millis::from_secs(25);
/// Timeout of a unary call if the caller sets no deadline.
pub const CALL_TIMEOUT: Millis = Millis::from_secs(10);
/// Maximum number of streams that a client may reset before the node has accepted them (CVE-2023-44487). Exceeding it
/// closes the connection.
pub const RAPID_RESETS_MAX: usize = 64;
/// Memory budget per port for partially received requests, and for large requests and responses until the client has
/// read the response.
pub const REQUEST_BUFFER_BYTES_MAX: usize = 1_024 * 1_024 * 1_024;
/// The part of [`REQUEST_BUFFER_BYTES_MAX`] that any client may use. The rest is for callers that the node recognizes.
pub const UNAUTHENTICATED_BUFFER_BYTES_MAX: usize = 128 * 1_024 * 1_024;
/// How much of that rest one caller may use.
pub const CALLER_BUFFER_BYTES_MAX: usize = 256 * 1_024 * 1_024;
/// Maximum number of calls that one tenant has in one of a node's queues.
pub const QUEUED_CALLS_PER_TENANT_MAX: usize = 4_096;
/// Maximum number of changes that one tenant has proposed and that are not applied yet.
pub const PROPOSALS_PER_TENANT_MAX: u32 = 128;
/// This many bytes of a request count as one more change toward [`PROPOSALS_PER_TENANT_MAX`].
pub const PROPOSAL_UNIT_BYTES: usize = 16 * 1_024;
/// Maximum size of a health or reflection request. These need no authentication and contain only one name.
pub const PUBLIC_REQUEST_BYTES_MAX: usize = 4_096;
/// Server-side timeout of a call, including its body, regardless of the caller's deadline. For streams it applies until
/// the stream starts.
pub const REQUEST_TIMEOUT: Millis = Millis::from_secs(60);
/// Maximum request size that a node reads. It is three times the size of a 64 KiB ReEncrypt with two encryption
/// contexts of maximum size.
pub const REQUEST_BYTES_MAX: usize = 768 * 1_024;
/// Maximum size of a JSON request body. It allows for the base64 encoding of [`REQUEST_BYTES_MAX`].
pub const JSON_REQUEST_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX;
/// Maximum size of a JSON request body from an unauthenticated client. Bodies are parsed before the pipeline runs.
pub const UNAUTHENTICATED_JSON_BYTES_MAX: usize = 64 * 1_024;
/// Maximum number of commas in a JSON request. This bounds the number of values, and so the time to parse it, to what
/// fits in the request of an unauthenticated client.
pub const JSON_VALUES_MAX: usize = UNAUTHENTICATED_JSON_BYTES_MAX / 2;
/// Maximum rate at which a node reads from the leader to check a credential that its own state rejects.
pub const UNKNOWN_CALLER_READS_PER_SECOND: u64 = 100;
/// Number of batch items that the rate limits count as one call.
pub const BATCH_ITEMS_PER_CALL: u64 = 10;
/// Number of private-key operations that the rate limits charge for generating an RSA key.
pub const RSA_GENERATION_COST: u64 = 1_000;
/// Bytes of a JWT-SVID's audiences that the rate limits do not charge for.
pub const AUDIENCE_FREE_BYTES: usize = 256;
/// Maximum length of an error message. Messages can quote the request, are sent in HTTP/2 headers, and are stored in
/// idempotency records.
pub const REFUSAL_MESSAGE_BYTES_MAX: usize = 1_536;
/// Maximum number of connections from one address to a port. `connections.per_address` overrides it for the API port.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 2_000;
/// Maximum number of concurrent streams per HTTP/2 connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// Default page size of a list call.
pub const PAGE_SIZE_DEFAULT: usize = 100;
/// Maximum page size of a list call.
pub const PAGE_SIZE_MAX: usize = 1_000;

/// Maximum length of a list filter.
pub const FILTER_BYTES_MAX: usize = 2_048;
/// Maximum number of comparisons in a list filter.
pub const FILTER_COMPARISONS_MAX: usize = 32;
/// Maximum nesting depth of a list filter.
pub const FILTER_DEPTH_MAX: usize = 16;
/// Maximum number of items that a filtered list call scans. At the limit, it returns a short page with a page token.
pub const FILTER_SCAN_MAX: usize = 10_000;

/// Maximum size of an audit leaf (C2SP tlog-tiles prefixes entries with a u16 length).
pub const AUDIT_LEAF_BYTES_MAX: usize = 65_535;
/// Maximum length of a text field in an audit record, chosen to fit a SPIFFE ID.
pub const AUDIT_TEXT_BYTES_MAX: usize = SPIFFE_ID_BYTES_MAX;
/// Maximum length of the route in an audit record. It fits the longest path of the Vault-compatible API.
pub const AUDIT_ROUTE_BYTES_MAX: usize = 512;
/// Maximum number of detail fields in an audit record, chosen so that a record fits in [`AUDIT_LEAF_BYTES_MAX`] even if
/// every text field has its maximum length.
pub const AUDIT_DETAIL_FIELDS_MAX: usize = 26;
/// Largest size at which an audit log segment is closed and a new one is started. Small disks use smaller segments.
pub const AUDIT_SEGMENT_BYTES_MAX: u64 = 16 * 1_024 * 1_024;
/// Maximum number of audit records waiting to be synced. When the queue is full, callers wait.
pub const AUDIT_QUEUE_MAX: usize = 8_192;
/// Maximum number of audit records per sync.
pub const AUDIT_BATCH_MAX: usize = 4_096;
/// Bytes after which a batch of audit records is written without waiting for more.
pub const AUDIT_BATCH_BYTES: usize = 4 * 1_024 * 1_024;
/// Number of records in a block, which is the unit of reading, compression and indexing.
pub const AUDIT_BLOCK_RECORDS: u64 = 256;
/// Maximum number of records that a search call scans. At the limit, it returns a short page with a page token.
pub const AUDIT_SEARCH_RECORDS_MAX: u64 = 524_288;
/// Maximum number of audit searches that a node runs at once, each for a different tenant. Others wait.
pub const AUDIT_SEARCHES_MAX: u32 = 4;
/// The number of nodes that keep all audit logs if the cluster has fewer voters than this. Learners make up the rest.
pub const AUDIT_HOLDERS_MIN: usize = 3;
/// Maximum number of concurrent audit tail streams per node.
pub const AUDIT_TAILS_MAX: usize = 128;
/// Maximum number of concurrent audit tail streams per caller on a node.
pub const AUDIT_TAILS_PER_CALLER_MAX: usize = 8;
/// Maximum length of an audit tail cursor, which grows by a few bytes with each log.
pub const AUDIT_CURSOR_BYTES_MAX: usize = 65_536;
/// Disk space preallocated so that audit records can still be written when the disk is full. By default, at most a
/// sixteenth of the disk is used.
pub const AUDIT_RESERVE_BYTES: u64 = 256 * 1_024 * 1_024;
/// Size of the page cache of the audit search index, which can be rebuilt.
pub const AUDIT_INDEX_CACHE_BYTES: u64 = 32 * 1_024 * 1_024;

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
/// Maximum number of steps in a plan.
pub const PLAN_STEPS_MAX: usize = 20_000;
/// Maximum size of a plan. It must fit in one message and in one log entry.
pub const PLAN_BYTES_MAX: usize = 3 * 1_024 * 1_024;
/// How many bytes each step counts toward [`PLAN_BYTES_MAX`] in addition to its request.
pub const PLAN_STEP_OVERHEAD_BYTES: usize = 64;
/// Number of errors after which the validation of a plan stops.
pub const PLAN_ERRORS_MAX: usize = 20;

/// Maximum number of finished spans that wait for export. Further spans are dropped and counted.
pub const TRACE_QUEUE_SPANS_MAX: usize = 4_096;
/// Maximum rate at which a node traces requests because their `traceparent` header asks for it.
pub const TRACES_REQUESTED_PER_SECOND_MAX: u64 = 100;
/// Maximum number of connections to an agent's metrics port.
pub const AGENT_METRICS_CONNECTIONS_MAX: usize = 8;

/// Free space on the log's disk below which a leader rejects changes and transfers leadership to a node with more
/// space.
pub const DISK_LOW_BYTES: u64 = 64 * 1_024 * 1_024;
/// Free space at which changes are accepted again.
pub const DISK_RESUME_BYTES: u64 = 96 * 1_024 * 1_024;
/// Free space below which no new Raft log file is created. Once the current file is full, the node accepts no more log
/// entries.
pub const DISK_CRITICAL_BYTES: u64 = 16 * 1_024 * 1_024;
/// Free space that tenants' calls leave on the disk, so that Raft can still store an admin's revocation.
pub const DISK_TENANT_STOP_BYTES: u64 = 32 * 1_024 * 1_024;
/// The part of the audit reserve that only cluster admins may use, or half of the reserve if that is less.
pub const ADMIN_AUDIT_RESERVE_BYTES: u64 = 16 * 1_024 * 1_024;
/// How often free disk space is checked. The interval is short enough that the Raft log cannot use up the remaining
/// space between two checks.
pub const DISK_CHECK_INTERVAL: Millis = Millis(200);

/// Minimum log growth that triggers a snapshot (ADR 0008).
pub const SNAPSHOT_LOG_BYTES_MIN: u64 = 4 * 1_024 * 1_024;
/// Bytes in one chunk of a snapshot, on disk and on the wire.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1_024 * 1_024;
/// Size of the in-memory cache of closed log chunks.
pub const LOG_CACHE_BYTES: usize = 64 * 1_024 * 1_024;

/// A list page ends early once its items reach this total size.
pub const LIST_PAGE_BYTES: usize = 2 * 1_024 * 1_024;
/// Total size of the registration entries in one message to an agent. Larger sets are split across several messages.
pub const WATCH_PART_BYTES: usize = 1_024 * 1_024;
/// Maximum number of concurrent workload connections to an agent.
pub const WORKLOAD_CONNECTIONS_MAX: usize = 4_096;
/// Maximum number of workload connections per UID, so that one user cannot lock out the others.
pub const WORKLOAD_CONNECTIONS_PER_UID_MAX: usize = 1_024;
/// An agent does not start if `RLIMIT_NOFILE` is lower.
pub const AGENT_OPEN_FILES_MIN: usize = 256;
/// Open files that an agent reserves for its own files and its connections to the cluster.
pub const AGENT_RESERVED_FILES: usize = 128;
/// Maximum number of concurrent calls per workload connection. Envoy makes one for each request that it is checking.
pub const WORKLOAD_STREAMS_MAX: u32 = 128;
/// Maximum size of a workload request. Requests contain little more than an audience.
pub const WORKLOAD_REQUEST_BYTES_MAX: usize = 64 * 1_024;
/// Larger executables are not hashed, so hash selectors do not match them.
pub const EXECUTABLE_BYTES_MAX: u64 = 2 * 1_024 * 1_024 * 1_024;
/// Maximum number of executable hashes that an agent caches.
pub const EXECUTABLE_HASHES_MAX: usize = 1_024;
/// Maximum number of process executable paths that an agent caches, in case a file is replaced while its process runs.
pub const PROCESS_PATHS_MAX: usize = 4_096;
/// Maximum number of distinct callers without a matching registration entry that an agent logs within
/// [`MISMATCH_LOG_WINDOW`].
pub const MISMATCH_LOGS_MAX: usize = 32;
/// How long an agent waits before it logs the same unmatched caller again.
pub const MISMATCH_LOG_WINDOW: Millis = Millis::from_secs(60);
/// Maximum number of executables that an agent hashes concurrently, each for a different user.
pub const EXECUTABLE_HASHING_MAX: usize = 2;
/// Maximum number of concurrent JWT-SVID calls per user at an agent. Further calls wait.
pub const TOKEN_CALLS_PER_UID_MAX: usize = 16;
/// Maximum size of the cache file that an agent keeps across restarts.
pub const AGENT_CACHE_BYTES_MAX: u64 = 256 * 1_024 * 1_024;
/// Maximum number of connections to the health port of a Kubernetes plugin.
pub const PLUGIN_HEALTH_CONNECTIONS_MAX: usize = 32;
/// Maximum size of a pod list that an agent reads.
pub const PODS_BYTES_MAX: usize = 64 * 1_024 * 1_024;
/// Maximum size of an Envoy SDS request, which lists the resources that Envoy wants and has.
pub const SDS_REQUEST_BYTES_MAX: usize = 1_024 * 1_024;
/// Maximum size of a proxy's check, which may include all of a client's headers.
pub const MESH_CHECK_BYTES_MAX: usize = 256 * 1_024;
/// Maximum length of the path of a request between services.
pub const MESH_PATH_BYTES_MAX: usize = 8 * 1_024;
/// Maximum number of verified peer certificates that an agent caches, and of verified user tokens.
pub const MESH_CACHE_ENTRIES_MAX: usize = 4_096;
/// Maximum size of a user token that an agent caches. A larger one is verified for every request.
pub const MESH_CACHED_TOKEN_BYTES_MAX: usize = 4 * 1_024;
/// Sustained rate at which an agent logs denied traffic. The audit log counts every denial.
pub const MESH_LOGS_PER_SECOND: u64 = 1;
/// Number of denials that an agent logs before that rate applies.
pub const MESH_LOG_BURST: u64 = 30;
/// How long the attestation of a proxy's connection is reused while the entries do not change.
pub const PROXY_ATTESTATION_TTL: Millis = Millis::from_secs(10);
/// How long an attestation is reused if it failed, or if the kubelet had not listed the process's container.
pub const PROXY_ATTESTATION_RETRY: Millis = Millis::from_secs(1);
/// Maximum number of concurrent certificate requests from an agent.
pub const ISSUANCES_MAX: usize = 16;
/// A workload's stream is closed if it leaves a pushed message unread for this long.
pub const PUSH_TIMEOUT: Millis = Millis::from_secs(30);
/// Maximum size of a namespace's entries with one parent, if an agent that receives them also serves other namespaces.
pub const SHARED_AGENT_ENTRY_BYTES_MAX: u64 = 4 * 1_024 * 1_024;
/// Maximum memory for the X.509-SVIDs of one namespace, in an agent that also serves other namespaces.
pub const SHARED_AGENT_SVID_BYTES_MAX: usize = 8 * 1_024 * 1_024;
/// Maximum memory for the traffic records of one namespace that an agent has not reported yet.
pub const AGENT_TRAFFIC_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// Maximum number of identities per process. If more registration entries match, the agent uses the oldest, so that the
/// process keeps the identities it had.
pub const IDENTITIES_PER_PROCESS_MAX: usize = 128;

// Policies.

/// Maximum size of one policy file.
pub const POLICY_BYTES_MAX: usize = 64 * 1_024;
/// Maximum total size of the policy files of the cluster, and of those of each namespace.
pub const POLICY_SET_BYTES_MAX: usize = 512 * 1_024;
/// Maximum number of policy files of the cluster, and of each namespace. One audit record can list that many.
pub const POLICY_SET_FILES_MAX: usize = 100;
/// Maximum number of policy files of all namespaces together.
pub const NAMESPACE_POLICIES_MAX: usize = 20_000;
/// Maximum total size of the policy files of all namespaces together.
pub const NAMESPACE_POLICIES_BYTES_MAX: usize = 16 * 1_024 * 1_024;

/// Maximum number of context attributes, and of groups, that a hypothetical request assumes.
pub const ASSUMED_ATTRIBUTES_MAX: usize = 256;
/// Maximum size of the name and value of an assumed context attribute.
pub const ASSUMED_ATTRIBUTE_BYTES_MAX: usize = 4_096;
/// Maximum number of namespaces whose proposed policies a node validates or evaluates concurrently. Others wait.
pub const CONCURRENT_POLICY_TASKS_MAX: usize = 2;

// Policy statements.

/// Maximum number of statements in the policies of the cluster, and in those of each namespace.
pub const POLICY_STATEMENTS_MAX: usize = 2_000;
/// Maximum size of one statement.
pub const POLICY_STATEMENT_BYTES_MAX: usize = 8 * 1_024;
/// Maximum nesting of brackets in a statement, and maximum number of `if` expressions in it.
pub const POLICY_NESTING_MAX: usize = 24;
/// Maximum depth of a statement's expression tree. Each operator in a chain such as `a || b || c` adds one level.
pub const POLICY_DEPTH_MAX: usize = 100;
/// Maximum total size of the `like` patterns of the cluster, and of those of each namespace. A pattern counts from its
/// first wildcard or escape, because matching takes time proportional to that size times the length of the text.
pub const POLICY_PATTERN_BYTES_MAX: usize = 4_096;
/// Maximum length of a key or value in an encryption context that policies read, which bounds that time.
pub const POLICY_TEXT_BYTES_MAX: usize = 1_024;
/// Maximum work to validate the policies of the cluster or of a namespace. A statement costs its number of tokens for
/// each combination of principal type, action and resource type that it applies to.
pub const POLICY_VALIDATION_WORK_MAX: usize = 10_000_000;
/// Maximum work to evaluate a namespace's policies for all items of one request, in about the number of tokens.
pub const POLICY_REQUEST_WORK_MAX: usize = 500_000;
/// The time after which `ListAccess` ends a page, even an empty one.
pub const ACCESS_PAGE_TIME_MAX: Millis = Millis(250);
/// One tenant's calls may spend a node's CPU time divided by this value on the policies of one namespace.
pub const POLICY_CPU_DIVISOR: u32 = 4;
/// Maximum number of errors or warnings that one validation reports.
pub const POLICY_DIAGNOSTICS_MAX: usize = 20;
/// Approximate size of each of an authorizer's two caches.
pub const POLICY_CACHE_BYTES_MAX: usize = 512 * 1_024;

// Groups.

/// Maximum number of groups.
pub const GROUPS_MAX: usize = 1_000;
/// Maximum number of members that one group lists. An identity provider's group or an attestor counts as one.
pub const GROUP_MEMBERS_MAX: usize = 1_000;
/// Maximum number of members that all groups list together.
pub const GROUP_MEMBERSHIPS_MAX: usize = 20_000;
/// Maximum length of a member's name, so that a full group fits in one row of a snapshot.
pub const GROUP_MEMBER_BYTES_MAX: usize = 512;
/// Maximum length of a group's description.
pub const GROUP_DESCRIPTION_BYTES_MAX: usize = 256;
/// Maximum length of the name that an identity provider gives a group, in a group's list of members.
pub const EXTERNAL_GROUP_BYTES_MAX: usize = 256;

// Identity providers and access tokens.

/// How far in the future a JWT may say that its user authenticated. With a larger value, a session
/// could look newer than the event that revokes it.
pub const PROVIDER_CLOCK_SKEW_MAX: Millis = SECURITY_EVENT_SKEW_MAX;
/// Maximum length of a user's name.
pub const USER_NAME_BYTES_MAX: usize = 256;
/// Maximum total length of the group names in a user's token.
pub const USER_GROUPS_BYTES_MAX: usize = 16 * 1_024;
/// Maximum number of identity providers.
pub const IDENTITY_PROVIDERS_MAX: usize = 32;
/// Maximum length of an identity provider's URL, client ID and other text settings.
pub const PROVIDER_SETTING_BYTES_MAX: usize = 512;
/// Maximum number of an identity provider's required claims, scopes, `acr` values and mesh audiences, each.
pub const PROVIDER_LIST_ITEMS_MAX: usize = 16;
/// Maximum total size of an identity provider's CA certificates.
pub const PROVIDER_CA_BYTES_MAX: usize = 16 * 1_024;
/// Minimum interval between the fetches of an identity provider's keys that tokens with an unknown key cause.
pub const PROVIDER_KEYS_REFETCH_INTERVAL: Millis = Millis::from_secs(2);
/// How long a request with an unknown key waits for that fetch.
pub const PROVIDER_KEYS_WAIT: Millis = Millis::from_secs(4);
/// Maximum size of a bearer credential.
pub const BEARER_BYTES_MAX: usize = 28 * 1_024;
/// Maximum total size of the headers of an HTTP/2 request.
pub const HEADER_LIST_BYTES_MAX: u32 = 32 * 1_024;
/// Maximum age of the ID token of a login. Entra ID backdates its tokens by 5 minutes.
pub const ID_TOKEN_AGE_MAX: Millis = Millis::from_secs(600);
/// Minimum time for which a login or access token stays in the state after it was created or revoked. It must exceed
/// [`ID_TOKEN_AGE_MAX`] plus [`JWT_LEEWAY`] and [`DECISION_TTL`], so that no ID token can be used twice.
pub const ACCESS_TOKEN_RETENTION: Millis = Millis::from_secs(900);
/// Minimum lifetime of a login.
pub const LOGIN_TTL_MIN: Millis = Millis::from_secs(60);
/// Default lifetime of a login.
pub const LOGIN_TTL_DEFAULT: Millis = Millis::from_hours(1);
/// Maximum lifetime of a login.
pub const LOGIN_TTL_MAX: Millis = Millis::from_hours(12);
/// Default lifetime of a created access token.
pub const ACCESS_TOKEN_TTL_DEFAULT: Millis = Millis::from_secs(900);
/// Maximum lifetime of a created access token.
pub const ACCESS_TOKEN_TTL_MAX: Millis = Millis::from_hours(12);
/// Default lifetime of AWS credentials. An SVID or a JWT can get this lifetime even if it expires sooner itself.
pub const AWS_CREDENTIALS_TTL: Millis = Millis::from_hours(1);
/// Maximum number of principals whose revoked AWS credentials are remembered individually.
pub const AWS_REVOCATIONS_MAX: usize = 4_096;
/// Lifetime of the one-time code in a login link.
pub const LOGIN_LINK_TTL: Millis = Millis::from_secs(300);
/// Maximum size of a form that is sent to the console.
pub const CONSOLE_FORM_BYTES_MAX: usize = 64 * 1_024;
/// Default lifetime of a SCIM token.
pub const SCIM_TOKEN_TTL_DEFAULT: Millis = Millis::from_days(365);
/// Maximum lifetime of a SCIM token.
pub const SCIM_TOKEN_TTL_MAX: Millis = Millis::from_days(730);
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
/// Default lifetime beyond which the login of a login role cannot be renewed.
pub const LOGIN_ROLE_MAX_TTL_DEFAULT: Millis = Millis::from_hours(24);
/// Maximum lifetime, or period, of the logins, secret IDs and fixed tokens of a login role.
pub const LOGIN_ROLE_TTL_MAX: Millis = Millis::from_days(730);
/// Maximum length of an auth path, a role ID, a role's Vault name or a secret ID.
pub const LOGIN_ROLE_TEXT_BYTES_MAX: usize = 256;
/// Maximum number of audiences, of required claims, of service accounts and of IP ranges in a login role.
pub const LOGIN_ROLE_LIST_ITEMS_MAX: usize = 256;
/// Maximum total size of a login role's conditions for JWTs.
pub const LOGIN_ROLE_CONDITIONS_BYTES_MAX: usize = 16 * 1_024;
/// Default lifetime of a secret ID or fixed token.
pub const LOGIN_SECRET_TTL_DEFAULT: Millis = Millis::from_days(365);
/// Maximum time for which a client certificate of a login role is accepted. Appliances keep one for years.
pub const CLIENT_CERTIFICATE_TTL_MAX: Millis = Millis::from_days(3_660);
/// Maximum number of secret IDs, of fixed tokens, and of client certificates of one login role.
pub const LOGIN_SECRETS_PER_ROLE_MAX: usize = 1_000;
/// Minimum number of different pairs of adjacent characters in an imported secret ID, not counting those of runs such
/// as `aaa` and `123`.
pub const SECRET_ID_PAIRS_MIN: usize = 15;

// SCIM and security events.

/// Maximum number of users that one identity provider provisions, including deactivated ones.
pub const SCIM_USERS_MAX: u64 = 50_000;
/// Maximum number of groups that one identity provider provisions.
pub const SCIM_GROUPS_MAX: u64 = 10_000;
/// Maximum number of provisioned groups that one user is a member of.
pub const SCIM_GROUPS_PER_USER_MAX: usize = 256;
/// Maximum number of memberships in all of one identity provider's provisioned groups.
pub const SCIM_MEMBERSHIPS_MAX: usize = 500_000;
/// Maximum number of names in `attributes` or `excludedAttributes`.
pub const SCIM_ATTRIBUTES_MAX: usize = 128;
/// Maximum length of a SCIM filter or attribute path.
pub const SCIM_FILTER_BYTES_MAX: usize = 1_024;
/// Number of signal rows of one identity provider, or of all principals that are not users, at which no more are added.
/// The deactivation of a provisioned user may exceed it.
pub const SIGNAL_ROWS_MAX: u64 = 100_000;
/// Number of risk levels that one principal can have raised before raising another needs approval.
pub const RAISED_RISKS_PER_PRINCIPAL_MAX: usize = 100;
/// How long a signal row that no longer restricts anything but old sessions is kept. Older events are ignored.
pub const SIGNAL_RETENTION: Millis = Millis::from_days(90);
/// Maximum size of a security event token.
pub const SECURITY_EVENT_BYTES_MAX: usize = 16 * 1_024;
/// Maximum number of identifiers in the subject of a security event.
pub const SECURITY_EVENT_SUBJECTS_MAX: usize = 16;
/// How far an event's timestamp may be in the future. A later one is replaced by the time of receipt.
pub const SECURITY_EVENT_SKEW_MAX: Millis = Millis::from_secs(30);

// Data subjects.

/// Maximum length of a subject ID.
pub const SUBJECT_ID_BYTES_MAX: usize = 1_024;
/// Default quota of subjects with a key in one namespace.
pub const SUBJECTS_QUOTA_DEFAULT: u32 = 1_000_000;
/// No subject is created in a namespace whose tombstones and erasure receipts together reach its quota of subjects, or
/// this number if that is larger.
pub const ERASED_SUBJECT_ROWS_MIN: u32 = 1_000;
/// No subject is created once the cluster has this many subjects, tombstones and erasure receipts together.
pub const SUBJECT_ROWS_MAX: usize = 5_000_000;
/// Number of subjects after which one log entry stops removing them. A purge still completes its last erasure.
pub const SUBJECTS_REMOVED_MAX: usize = 10_000;
/// Maximum number of legal holds.
pub const HOLDS_MAX: usize = 100_000;
/// Maximum number of legal holds in one namespace. Each erasure reads them all.
pub const HOLDS_PER_NAMESPACE_MAX: usize = 1_000;
/// Maximum length of the reason for a legal hold.
pub const HOLD_REASON_BYTES_MAX: usize = 512;

// Posture.

/// Age after which a posture report is stale. Policies then see no posture.
pub const POSTURE_AGE_MAX: Millis = Millis::from_hours(1);
/// Maximum length of each text in a posture report.
pub const POSTURE_TEXT_BYTES_MAX: usize = 64;
/// Minimum time between a stored posture report and a different one from the same agent.
pub const POSTURE_CHANGE_INTERVAL_MIN: Millis = Millis::from_secs(2);
/// Minimum time between a stored posture report and an equal one. An earlier one is accepted but not stored.
pub const POSTURE_REFRESH_INTERVAL_MIN: Millis = Millis::from_secs(30);

// Certificate issuers, profiles and the certificate inventory.

/// Maximum number of certificate issuers.
pub const CERTIFICATE_ISSUERS_MAX: usize = 64;
/// Maximum number of versions of one certificate issuer.
pub const CERTIFICATE_ISSUER_VERSIONS_MAX: usize = 16;
/// Maximum length of a certificate issuer's base URL.
pub const CERTIFICATE_ISSUER_URL_BYTES_MAX: usize = 256;
/// The lifetime of a CRL, unless its issuer sets another.
pub const CRL_LIFETIME_DEFAULT: Millis = Millis::from_days(3);
/// The shortest setting for the lifetime of a CRL.
pub const CRL_LIFETIME_MIN: Millis = Millis::from_hours(1);
/// The longest setting for the lifetime of a CRL.
pub const CRL_LIFETIME_MAX: Millis = Millis::from_days(30);
/// A certificate that was not renewed is reported as expiring this long before it expires.
pub const CERTIFICATE_EXPIRY_WARNING: Millis = Millis::from_days(30);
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
/// How long an expired certificate is kept while its namespace or the cluster uses more than a quarter of an inventory
/// limit. It is longer than [`CRL_EXPIRED_RETENTION`].
pub const CERTIFICATE_RETENTION_MIN: Millis = Millis::from_days(2);
/// Maximum number of certificates that one log entry removes or revokes.
pub const CERTIFICATE_BATCH_MAX: usize = 250;

// Traffic between services.

/// Shortest time without a heartbeat after which an agent opens its `WatchMesh` stream again.
pub const MESH_HEARTBEAT_TIMEOUT: Millis = Millis::from_secs(5);
/// Maximum size of one `WatchMesh` update, which may span many messages.
pub const MESH_UPDATE_BYTES_MAX: usize = 1_024 * 1_024 * 1_024;
/// Maximum number of records in one traffic report.
pub const TRAFFIC_RECORDS_MAX: usize = 128;
/// Maximum length of the path and of the reason in a traffic record. Longer ones are truncated.
pub const TRAFFIC_TEXT_BYTES_MAX: usize = 256;
/// Maximum length of the HTTP method in a traffic record. A longer one is truncated.
pub const TRAFFIC_METHOD_BYTES_MAX: usize = 32;
/// How long an agent holds back the counts of steady traffic.
pub const TRAFFIC_SUMMARY_INTERVAL: Millis = Millis::from_secs(10 * 60);
/// How long after its deletion an agent may still report traffic for a mesh entry.
pub const TRAFFIC_GRACE_PERIOD: Millis = Millis::from_secs(5 * 60);

// Detection and response.

/// Maximum number of evidence items in an alert or a finding.
pub const EVIDENCE_MAX: usize = 10;
/// Maximum length of an alert's summary and subject, and of a comment or reason.
pub const ALERT_TEXT_BYTES_MAX: usize = 2_048;
/// Maximum length of an alert's title, and of the description of one evidence item.
pub const EVIDENCE_TEXT_BYTES_MAX: usize = 256;
/// Maximum number of values in a finding's chart.
pub const CHART_VALUES_MAX: usize = 60;
/// Maximum length of a chart's unit.
pub const CHART_UNIT_BYTES_MAX: usize = 64;
/// A use of a canary this long before it was created still counts, in case the serving node's clock is behind.
pub const CANARY_SKEW: Millis = Millis::from_secs(1);
/// Evidence that is older than this leads to no response.
pub const RESPONSE_EVIDENCE_AGE_MAX: Millis = Millis::from_secs(5 * 60);
/// How many of an identity's credentials responses revoke before they quarantine the identity, which evidently can get
/// more.
pub const REVOCATIONS_BEFORE_QUARANTINE: usize = 2;
/// Maximum size of one Sigma file.
pub const RULE_BYTES_MAX: usize = 32 * 1_024;
/// Maximum number of user-written rules.
pub const RULES_MAX: usize = 200;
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
/// Maximum number of compliance reports that a node generates at a time.
pub const COMPLIANCE_REPORTS_MAX: usize = 4;
/// Maximum number of compliance reports that a node generates at a time for one caller.
pub const COMPLIANCE_REPORTS_PER_CALLER_MAX: usize = 2;
/// A compliance report is abandoned if the client reads nothing for this long.
pub const COMPLIANCE_REPORT_IDLE_TIMEOUT: Millis = Millis::from_secs(60);
/// Maximum number of compliance exceptions, including expired ones.
pub const EXCEPTIONS_MAX: usize = 1_000;
/// The longest time for which a compliance exception applies.
pub const EXCEPTION_DURATION_MAX: Millis = Millis::from_days(365);
/// How long an expired compliance exception stays listed.
pub const EXCEPTION_RETENTION: Millis = Millis::from_days(30);
/// Maximum number of findings.
pub const FINDINGS_MAX: usize = 5_000;
/// Maximum number of findings about one namespace or one identity provider's users, or from one proxy's host alone.
pub const FINDINGS_PER_OWNER_MAX: usize = 500;
/// Number of recent findings of one rule and subject, beyond which further credentials share one finding.
pub const FINDINGS_PER_SUBJECT_MAX: usize = 8;
/// Maximum number of sources of one finding. The nodes can still be added at this limit.
pub const FINDING_SOURCES_MAX: usize = 100;
/// How long a finding is kept after its latest event.
pub const FINDING_RETENTION: Millis = Millis::from_days(90);
/// After this long without an alert, the next alert starts a new finding.
pub const FINDING_QUIET_PERIOD: Millis = Millis::from_hours(1);
/// After this long without an alert about a credential, its next finding starts a new incident.
pub const INCIDENT_QUIET_PERIOD: Millis = Millis::from_hours(24);
/// Maximum number of keys that a finding names.
pub const TAKEN_KEYS_MAX: usize = 32;
/// For this long after a finding is resolved as benign, the same alert does not start a new one.
pub const BENIGN_QUIET_PERIOD: Millis = Millis::from_hours(1);
/// In that period, a volume is the same behavior if it is at most this many times that of the finding.
pub const BENIGN_VOLUME_FACTOR: u64 = 2;
/// How often one source's alerts update a finding, unless they add steps or raise its severity.
pub const ALERT_MERGE_INTERVAL: Millis = Millis::from_secs(60);
/// Maximum number of indicators in one list.
pub const INDICATORS_PER_LIST_MAX: usize = 10_000;
/// Maximum number of indicator lists.
pub const INDICATOR_LISTS_MAX: usize = 32;
/// How long a new identity is observed before deviations from its baseline are reported, unless configured.
pub const LEARNING_PERIOD_DEFAULT: Millis = Millis::from_hours(48);
/// Maximum size of the body of an ACME request.
pub const ACME_REQUEST_BYTES_MAX: usize = 64 * 1_024;
/// How long an ACME nonce is valid.
pub const ACME_NONCE_TTL: Millis = Millis::from_secs(300);
/// How long an ACME key binds accounts, unless its creator chooses.
pub const ACME_KEY_TTL_DEFAULT: Millis = Millis::from_days(7);
/// The longest time for which an ACME key binds accounts.
pub const ACME_KEY_TTL_MAX: Millis = Millis::from_days(365);
/// Maximum number of DNS suffixes of an ACME key.
pub const ACME_KEY_SUFFIXES_MAX: usize = 8;
/// Maximum number of ACME keys in a namespace.
pub const ACME_KEYS_PER_NAMESPACE_MAX: usize = 2_000;
/// Maximum number of ACME keys.
pub const ACME_KEYS_MAX: usize = 20_000;
/// Maximum number of ACME accounts in a namespace, including deactivated ones.
pub const ACME_ACCOUNTS_PER_NAMESPACE_MAX: usize = 5_000;
/// Maximum number of ACME accounts.
pub const ACME_ACCOUNTS_MAX: usize = 50_000;
/// Maximum number of contacts of an ACME account.
pub const ACME_CONTACTS_MAX: usize = 4;
/// Maximum length of a contact URL.
pub const ACME_CONTACT_BYTES_MAX: usize = 256;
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
