//! The limits that several crates share (invariant 11). Exceeding a limit produces a clear error and no partial change.
//!
//! A limit that only one crate needs belongs in that crate's `limits.rs`, because a change here rebuilds every crate.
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
/// Maximum number of attributes of a KMIP object, including those that the cluster sets.
pub const KMIP_ATTRIBUTES_MAX: usize = 64;
/// Maximum size of all names and values of a KMIP object's attributes.
pub const KMIP_OBJECT_BYTES_MAX: usize = 8 * 1_024;
/// Maximum length of a mount's path.
pub const MOUNT_PATH_BYTES_MAX: usize = 128;
/// Maximum length of a mount's description.
pub const MOUNT_DESCRIPTION_BYTES_MAX: usize = 256;
/// Maximum size of the options that a mount stores for Vault's tools. They include the certificates of Vault's issuers.
pub const MOUNT_OPTIONS_BYTES_MAX: usize = 64 * 1_024;

/// Maximum number of namespaces in a cluster.
pub const NAMESPACES_MAX: usize = 10_000;
/// Maximum length of a SPIFFE ID path prefix that is assigned to a namespace.
pub const PATH_PREFIX_BYTES_MAX: usize = 128;
/// Maximum number of path prefixes in a cluster, including removed ones that are not released yet.
pub const PATH_PREFIXES_MAX: usize = 1_024;
/// Maximum number of keys in a cluster, excluding destroyed ones. Up to this number, startup takes about 6 s and
/// memory use is at most 2 GB.
pub const KEYS_MAX: usize = 1_000_000;
/// Default quota of the memory that a namespace's keys, registration entries and data subjects take on each node.
pub const MEMORY_QUOTA_DEFAULT_MIB: u32 = 256;
/// Default limit on that memory for all namespaces together: half of what the Helm chart gives a node.
pub const MEMORY_LIMIT_DEFAULT_MIB: u32 = 1_024;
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
/// Maximum number of versions of one key.
pub const KEY_VERSIONS_MAX: u32 = 1_000_000;
/// After a restore, key version numbers continue at a multiple of this, to skip versions created after the backup.
pub const KEY_VERSION_STEP: u32 = 65_536;
/// Default delay between a destruction request and the destruction. A key can override it.
pub const WAITING_PERIOD_DEFAULT: Millis = Millis::from_days(30);
/// Maximum waiting period before a destruction.
pub const WAITING_PERIOD_MAX: Millis = Millis::from_days(365);
/// Default for a namespace's minimum waiting period before a destruction.
pub const MIN_WAITING_PERIOD_DEFAULT: Millis = Millis::from_hours(24);
/// Every node erases destroyed key material from its disk within this time.
pub const ERASURE_DEADLINE: Millis = Millis::from_hours(24);
/// Default for a namespace's minimum rotation period.
pub const MIN_ROTATION_PERIOD_DEFAULT: Millis = Millis::from_hours(1);
/// Maximum value of a key version's usage limit or rotation threshold.
pub const USAGE_LIMIT_MAX: u64 = 1 << 62;
/// Divisor for the size of a leased usage block: remaining quota / number of nodes / this value. Small blocks limit the
/// quota that is lost if a node crashes.
pub const USAGE_BLOCK_DIVISOR: u64 = 8;
/// Shortest period of a plaintext budget. Every period is a multiple of it.
pub const BUDGET_PERIOD_MIN: Millis = Millis::from_secs(60);
/// Longest period of a plaintext budget.
pub const BUDGET_PERIOD_MAX: Millis = Millis::from_days(30);
/// Maximum number of key versions in one usage report.
pub const USAGE_REPORT_VERSIONS_MAX: usize = 1_024;
/// A key version that was unused for this long is considered idle. The period covers weekly jobs.
pub const IDLE_PERIOD: Millis = Millis::from_days(7);
/// Maximum number of audit sinks whose cursors are stored.
pub const AUDIT_SINKS_MAX: usize = 16;
/// Maximum length of an audit sink's name.
pub const AUDIT_SINK_NAME_BYTES_MAX: usize = 256;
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
/// Default limit on role bindings.
pub const BINDINGS_LIMIT_DEFAULT: u32 = 100_000;
/// Default limit on role bindings in one namespace, not counting those of `deliverer`.
pub const NAMESPACE_BINDINGS_LIMIT_DEFAULT: u32 = 5_000;
/// Maximum lifetime of a role binding that expires.
pub const BINDING_TTL_MAX: Millis = Millis::from_days(365);
/// Extra operators and role bindings that admin recovery may create beyond the normal limits, so that reaching those
/// limits cannot lock admins out.
pub const RECOVERY_RESERVE: usize = 16;
/// How long a recovered admin can add admins without approval, until there are enough to approve changes.
pub const RECOVERY_APPROVAL_WAIVER: Millis = Millis::from_hours(24);
/// Maximum validity of an operator's or agent's enrollment.
pub const ENROLLMENT_TTL_MAX: Millis = Millis::from_days(365);
/// How long before a credential or certificate that a person must renew expires the warnings start.
pub const CREDENTIAL_EXPIRY_WARNING: Millis = Millis::from_days(30);
/// Maximum number of nodes, counting voters and learners.
pub const NODES_MAX: usize = 16;
/// Maximum length of the name of a site.
pub const SITE_NAME_BYTES_MAX: usize = 63;
/// Default lifetime of a join token.
pub const JOIN_TOKEN_TTL_DEFAULT: Millis = Millis::from_hours(1);

/// Default limit on agents.
pub const AGENTS_LIMIT_DEFAULT: u32 = 100_000;
/// Default limit on registration entries in a cluster.
pub const ENTRIES_LIMIT_DEFAULT: u32 = 1_000_000;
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
/// Maximum number of audiences of a JWT-SVID.
pub const AUDIENCES_MAX: usize = 8;
/// Maximum length of an audience.
pub const AUDIENCE_BYTES_MAX: usize = 2_048;
/// Maximum size of a federated bundle.
pub const FEDERATED_BUNDLE_BYTES_MAX: usize = 64 * 1_024;
/// Minimum interval between fetches from a bundle endpoint, regardless of its refresh hint.
pub const BUNDLE_REFRESH_MIN: Millis = Millis::from_secs(30);
/// Maximum length of the stored error from a failed OIDC issuer or bundle endpoint fetch.
pub const FETCH_ERROR_BYTES_MAX: usize = 256;
/// Maximum number of selectors of an entry.
pub const SELECTORS_MAX: usize = 16;
/// Maximum number of DNS names in a registration entry. Also limits the names and addresses in a certificate that is
/// issued without an entry.
pub const DNS_NAMES_MAX: usize = 16;
/// Maximum length of a DNS name (RFC 1035 §2.3.4).
pub const DNS_NAME_BYTES_MAX: usize = 253;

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
/// Lifetime of a node's certificate under the API root. The node renews it at half of this.
pub const API_CERTIFICATE_TTL: Millis = Millis::from_hours(24);
/// Maximum number of extra DNS names and IP addresses, such as a load balancer's, in every node's serving certificates.
pub const API_NAMES_MAX: usize = 16;
/// Maximum number of the cluster's own roots in its bundle.
pub const BUNDLE_ROOTS_MAX: usize = 16;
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
/// Maximum lifetime of an ordinary certificate, unless its profile sets another.
pub const LEAF_MAX_TTL_DEFAULT: Millis = Millis::from_days(398);
/// Maximum lifetime that a certificate profile can allow.
pub const LEAF_TTL_MAX: Millis = ISSUER_ROOT_TTL_MAX;
/// Maximum time by which a certificate profile can backdate its certificates.
pub const LEAF_BACKDATE_MAX: Millis = Millis::from_days(30);
/// Maximum number of names in a certificate that is issued under a profile.
pub const CERTIFICATE_NAMES_MAX: usize = 32;
/// Maximum number of items in each list of a certificate profile.
pub const PROFILE_RULES_MAX: usize = 32;
/// The longest lifetime of a certificate that skips the inventory.
pub const UNSTORED_LEAF_TTL_MAX: Millis = Millis::from_days(7);
/// Maximum size of the file of a CRL to import.
pub const CRL_FILE_BYTES_MAX: u64 = 32 * 1_024 * 1_024;
/// Minimum lifetime of a self-signed certificate issuer.
pub const ISSUER_ROOT_TTL_MIN: Millis = Millis::from_hours(1);
/// Maximum lifetime of a self-signed certificate issuer.
pub const ISSUER_ROOT_TTL_MAX: Millis = Millis::from_days(30 * 365);
/// Maximum number of distinct certificates from which a certificate issuer's chain is built.
pub const CHAIN_CANDIDATES_MAX: usize = 32;
/// Maximum total size of a certificate issuer's chain in DER encoding.
pub const ISSUER_CHAIN_BYTES_MAX: usize = 32 * 1_024;
/// How long a revoked certificate stays on the CRL after it has expired (RFC 5280 §3.3).
pub const CRL_EXPIRED_RETENTION: Millis = Millis::from_days(1);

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
/// How often a node reports its audit log's tree head and its clock to the leader.
pub const NODE_REPORT_INTERVAL: Millis = Millis::from_secs(1);

/// Maximum size of a gRPC message in either direction.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// Maximum number of concurrent connections per listener. `connections.max` overrides it for the API port.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Maximum number of connections to the peer port: two from each other node, and room for reconnects and
/// unauthenticated handshakes.
pub const PEER_CONNECTIONS_MAX: usize = 8 * NODES_MAX;
/// An idle gRPC connection is closed after this time.
pub const CONNECTION_IDLE_TIMEOUT: Millis = Millis::from_secs(300);
/// A node does not start if `RLIMIT_NOFILE` is lower.
pub const NODE_OPEN_FILES_MIN: usize = 512;
/// Timeout of a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Millis = Millis::from_secs(5);
/// How long a client may take to sign its part of a TLS handshake, because a smart card waits to be touched.
pub const CLIENT_SIGNATURE_TIMEOUT: Millis = Millis::from_secs(25);
/// Timeout of a unary call if the caller sets no deadline.
pub const CALL_TIMEOUT: Millis = Millis::from_secs(10);
/// Server-side timeout of a call, including its body, regardless of the caller's deadline. For streams it applies until
/// the stream starts.
pub const REQUEST_TIMEOUT: Millis = Millis::from_secs(60);
/// Maximum request size that a node reads. It is three times the size of a 64 KiB ReEncrypt with two encryption
/// contexts of maximum size.
pub const REQUEST_BYTES_MAX: usize = 768 * 1_024;
/// Maximum size of a JSON request body from an unauthenticated client. Bodies are parsed before the pipeline runs.
pub const UNAUTHENTICATED_JSON_BYTES_MAX: usize = 64 * 1_024;
/// Number of private-key operations that the rate limits charge for generating an RSA key.
pub const RSA_GENERATION_COST: u64 = 1_000;
/// Maximum length of an error message. Messages can quote the request, are sent in HTTP/2 headers, and are stored in
/// idempotency records.
pub const REFUSAL_MESSAGE_BYTES_MAX: usize = 1_536;
/// Maximum number of concurrent streams per HTTP/2 connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// Default page size of a list call.
pub const PAGE_SIZE_DEFAULT: usize = 100;
/// Maximum page size of a list call.
pub const PAGE_SIZE_MAX: usize = 1_000;

/// Maximum size of an audit leaf (C2SP tlog-tiles prefixes entries with a u16 length).
pub const AUDIT_LEAF_BYTES_MAX: usize = 65_535;
/// Maximum length of a text field in an audit record, chosen to fit a SPIFFE ID.
pub const AUDIT_TEXT_BYTES_MAX: usize = SPIFFE_ID_BYTES_MAX;
/// Maximum number of detail fields in an audit record, chosen so that a record fits in [`AUDIT_LEAF_BYTES_MAX`] even if
/// every text field has its maximum length.
pub const AUDIT_DETAIL_FIELDS_MAX: usize = 26;
/// Number of records in a block, which is the unit of reading, compression and indexing.
pub const AUDIT_BLOCK_RECORDS: u64 = 256;
/// The number of nodes that keep all audit logs if the cluster has fewer voters than this. Learners make up the rest.
pub const AUDIT_HOLDERS_MIN: usize = 3;

/// Maximum number of steps in a plan.
pub const PLAN_STEPS_MAX: usize = 20_000;
/// Maximum size of a plan. It must fit in one message and in one log entry.
pub const PLAN_BYTES_MAX: usize = 3 * 1_024 * 1_024;

/// Free space on the log's disk below which a leader rejects changes and transfers leadership to a node with more
/// space.
pub const DISK_LOW_BYTES: u64 = 64 * 1_024 * 1_024;
/// Free space at which changes are accepted again.
pub const DISK_RESUME_BYTES: u64 = 96 * 1_024 * 1_024;
/// Free space below which no new Raft log file is created. Once the current file is full, the node accepts no more log
/// entries.
pub const DISK_CRITICAL_BYTES: u64 = 16 * 1_024 * 1_024;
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
/// Maximum number of connections to the health port of a Kubernetes plugin.
pub const PLUGIN_HEALTH_CONNECTIONS_MAX: usize = 32;
/// Maximum memory for the traffic records of one namespace that an agent has not reported yet.
pub const AGENT_TRAFFIC_BYTES_MAX: usize = 4 * 1_024 * 1_024;

// Policies.

/// Maximum size of one policy file.
pub const POLICY_BYTES_MAX: usize = 64 * 1_024;
/// Maximum total size of the policy files of the cluster, and of those of each namespace.
pub const POLICY_SET_BYTES_MAX: usize = 512 * 1_024;
/// Maximum number of policy files of the cluster, and of each namespace. One audit record can list that many.
pub const POLICY_SET_FILES_MAX: usize = 100;

/// Maximum number of context attributes, and of groups, that a hypothetical request assumes.
pub const ASSUMED_ATTRIBUTES_MAX: usize = 256;

// Policy statements.

/// Maximum size of one statement.
pub const POLICY_STATEMENT_BYTES_MAX: usize = 8 * 1_024;
/// Maximum depth of a statement's expression tree. Each operator in a chain such as `a || b || c` adds one level.
pub const POLICY_DEPTH_MAX: usize = 100;
/// Maximum work to evaluate a namespace's policies for all items of one request, in about the number of tokens.
pub const POLICY_REQUEST_WORK_MAX: usize = 500_000;
/// One tenant's calls may spend a node's CPU time divided by this value on the policies of one namespace.
pub const POLICY_CPU_DIVISOR: u32 = 4;

// Groups.

/// Maximum number of groups.
pub const GROUPS_MAX: usize = 1_000;
/// Maximum number of members that one group lists. An identity provider's group or an attestor counts as one.
pub const GROUP_MEMBERS_MAX: usize = 1_000;
/// Maximum length of the name that an identity provider gives a group, in a group's list of members.
pub const EXTERNAL_GROUP_BYTES_MAX: usize = 256;

// Identity providers and access tokens.

/// Maximum length of a user's name.
pub const USER_NAME_BYTES_MAX: usize = 256;
/// Maximum size of a bearer credential.
pub const BEARER_BYTES_MAX: usize = 28 * 1_024;
/// Maximum total size of the headers of an HTTP/2 request.
pub const HEADER_LIST_BYTES_MAX: u32 = 32 * 1_024;
/// Default lifetime of a login.
pub const LOGIN_TTL_DEFAULT: Millis = Millis::from_hours(1);
/// Maximum lifetime of a login.
pub const LOGIN_TTL_MAX: Millis = Millis::from_hours(12);
/// Maximum lifetime of a created access token.
pub const ACCESS_TOKEN_TTL_MAX: Millis = Millis::from_hours(12);
/// Default lifetime of AWS credentials. An SVID or a JWT can get this lifetime even if it expires sooner itself.
pub const AWS_CREDENTIALS_TTL: Millis = Millis::from_hours(1);
/// Lifetime of the one-time code in a login link.
pub const LOGIN_LINK_TTL: Millis = Millis::from_secs(300);
/// Maximum size of a form that is sent to the console.
pub const CONSOLE_FORM_BYTES_MAX: usize = 64 * 1_024;
/// Maximum lifetime of a SCIM token.
pub const SCIM_TOKEN_TTL_MAX: Millis = Millis::from_days(730);
/// Default lifetime beyond which the login of a login role cannot be renewed.
pub const LOGIN_ROLE_MAX_TTL_DEFAULT: Millis = Millis::from_hours(24);
/// Maximum lifetime, or period, of the logins, secret IDs and fixed tokens of a login role.
pub const LOGIN_ROLE_TTL_MAX: Millis = Millis::from_days(730);
/// Maximum length of an auth path, a role ID, a role's Vault name or a secret ID.
pub const LOGIN_ROLE_TEXT_BYTES_MAX: usize = 256;
/// Maximum number of audiences, of required claims, of service accounts and of IP ranges in a login role.
pub const LOGIN_ROLE_LIST_ITEMS_MAX: usize = 256;
/// Maximum time for which a client certificate of a login role is accepted. Appliances keep one for years.
pub const CLIENT_CERTIFICATE_TTL_MAX: Millis = Millis::from_days(3_660);

// SCIM and security events.

/// Maximum number of users that one identity provider provisions, including deactivated ones.
pub const SCIM_USERS_MAX: u64 = 50_000;
/// How far an event's timestamp may be in the future. A later one is replaced by the time of receipt.
pub const SECURITY_EVENT_SKEW_MAX: Millis = Millis::from_secs(30);

// Data subjects.

/// Default quota of subjects with a key in one namespace.
pub const SUBJECTS_QUOTA_DEFAULT: u32 = 1_000_000;
/// Maximum number of legal holds in one namespace. Each erasure reads them all.
pub const HOLDS_PER_NAMESPACE_MAX: usize = 1_000;

// Posture.

/// Age after which a posture report is stale. Policies then see no posture.
pub const POSTURE_AGE_MAX: Millis = Millis::from_hours(1);
/// Maximum length of each text in a posture report.
pub const POSTURE_TEXT_BYTES_MAX: usize = 64;

// Certificate issuers, profiles and the certificate inventory.

/// The lifetime of a CRL, unless its issuer sets another.
pub const CRL_LIFETIME_DEFAULT: Millis = Millis::from_days(3);
/// The shortest setting for the lifetime of a CRL.
pub const CRL_LIFETIME_MIN: Millis = Millis::from_hours(1);
/// The longest setting for the lifetime of a CRL.
pub const CRL_LIFETIME_MAX: Millis = Millis::from_days(30);
/// A certificate that was not renewed is reported as expiring this long before it expires.
pub const CERTIFICATE_EXPIRY_WARNING: Millis = Millis::from_days(30);
/// How long an expired certificate is kept while its namespace or the cluster uses more than a quarter of an inventory
/// limit. It is longer than [`CRL_EXPIRED_RETENTION`].
pub const CERTIFICATE_RETENTION_MIN: Millis = Millis::from_days(2);

// Traffic between services.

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
/// A use of a canary this long before it was created still counts, in case the serving node's clock is behind.
pub const CANARY_SKEW: Millis = Millis::from_secs(1);
/// Evidence that is older than this leads to no response.
pub const RESPONSE_EVIDENCE_AGE_MAX: Millis = Millis::from_secs(5 * 60);
/// Maximum size of one Sigma file.
pub const RULE_BYTES_MAX: usize = 32 * 1_024;
/// Maximum number of user-written rules.
pub const RULES_MAX: usize = 200;
/// The longest time for which a compliance exception applies.
pub const EXCEPTION_DURATION_MAX: Millis = Millis::from_days(365);
/// Maximum number of findings.
pub const FINDINGS_MAX: usize = 5_000;
/// Maximum number of findings about one namespace or one identity provider's users, or from one proxy's host alone.
pub const FINDINGS_PER_OWNER_MAX: usize = 500;
/// After this long without an alert, the next alert starts a new finding.
pub const FINDING_QUIET_PERIOD: Millis = Millis::from_hours(1);
/// After this long without an alert about a credential, its next finding starts a new incident.
pub const INCIDENT_QUIET_PERIOD: Millis = Millis::from_hours(24);
/// Maximum number of keys that a finding names.
pub const TAKEN_KEYS_MAX: usize = 32;
/// Maximum number of indicators in one list.
pub const INDICATORS_PER_LIST_MAX: usize = 10_000;
/// How long a new identity is observed before deviations from its baseline are reported, unless configured.
pub const LEARNING_PERIOD_DEFAULT: Millis = Millis::from_hours(48);
/// How long an ACME nonce is valid.
pub const ACME_NONCE_TTL: Millis = Millis::from_secs(300);
/// Maximum number of DNS suffixes of an ACME key.
pub const ACME_KEY_SUFFIXES_MAX: usize = 8;
