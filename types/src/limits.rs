//! Every bound of the system, in one file (invariant 11). Past a bound: a clear error, nothing half done.
//!
//! Units come last in names. Where a number comes from a standard or a measurement, the comment says so.

use crate::Millis;

/// Longest resource id (RFC 1035 label length, AIP-122).
pub const NAME_BYTES_MAX: usize = 63;
/// Longest SPIFFE ID (SPIFFE-ID §2.3).
pub const SPIFFE_ID_BYTES_MAX: usize = 2_048;
/// Longest trust domain name (SPIFFE-ID §2.1).
pub const TRUST_DOMAIN_BYTES_MAX: usize = 255;

/// Largest unary plaintext or data-key request; larger payloads stream under a data key.
pub const UNARY_PLAINTEXT_BYTES_MAX: usize = 64 * 1_024;
/// Largest additional authenticated data.
pub const AAD_BYTES_MAX: usize = 16 * 1_024;
/// Most pairs in an encryption context.
pub const CONTEXT_PAIRS_MAX: usize = 32;
/// Longest key or value in an encryption context.
pub const CONTEXT_TEXT_BYTES_MAX: usize = 1_024;
/// Plaintext bytes in one segment of a stream.
pub const SEGMENT_BYTES: usize = 64 * 1_024;
/// Longest data key that GenerateDataKey hands out.
pub const DATA_KEY_BYTES_MAX: usize = 64;

/// Most items of one batch: what its audit record says of each of them fits into one text (docs/spec/audit.md).
pub const BATCH_ITEMS_MAX: usize = 200;
/// Largest batch, as its request is encoded: what is larger and still read ([`REQUEST_BYTES_MAX`]) is told so.
pub const BATCH_BYTES_MAX: usize = 512 * 1_024;
/// Most random bytes that one call draws.
pub const RANDOM_BYTES_MAX: usize = 1_024;
/// Streams that one node encrypts and decrypts at once: each holds some MiB when its messages are the largest.
pub const CRYPTO_STREAMS_MAX: usize = 256;
/// Those among them that are one caller's.
pub const CRYPTO_STREAMS_OF_ONE_MAX: usize = 64;
/// Certificates and tokens that wait for a node's signature: at some 2,000 a second the last waits half a second, and longer while others want the cores.
pub const ISSUANCE_WAITING_MAX: usize = 1_024;
/// Those among them that are one caller's.
pub const ISSUANCE_WAITING_OF_ONE_MAX: usize = 256;
/// A namespace has at most so many times as many of them as it leaves room for: 768 alone, and whoever comes after it finds room.
pub const ISSUANCE_WAITING_SHARE: usize = 3;
/// Certificates and tokens that a node signs in a second for each of its cores while it serves others too. A hundred thousand are renewed within a
/// minute on two cores, and what is left of them is for whoever does not renew.
pub const ISSUANCE_PACE: u32 = 1_000;
/// How long a stream may stand still, because nothing comes or nobody reads, before it is ended.
pub const CRYPTO_STREAM_PATIENCE: Millis = Millis::from_secs(60);
/// Shortest HMAC key that can be imported: 128 bits.
pub const HMAC_KEY_BYTES_MIN: usize = 16;
/// Longest HMAC key that can be imported.
pub const HMAC_KEY_BYTES_MAX: usize = 1_024;
/// Longest wrapped key of an import: a JWK of RSA with 4,096 bits has under 4 KiB.
pub const WRAPPED_KEY_BYTES_MAX: usize = 16 * 1_024;

/// Most namespaces in a cluster.
pub const NAMESPACES_MAX: usize = 10_000;
/// Most keys in a cluster, destroyed ones not counted (start-up ≤ 5 s and memory ≤ 2 GB are promised to here).
pub const KEYS_MAX: usize = 1_000_000;
/// Most keys of which something is left, those that were destroyed among them: enough for some 11,000 that are destroyed each day.
pub const KEYS_REMEMBERED_MAX: usize = 2 * KEYS_MAX;
/// What is left of a destroyed key stays for so long, at least: who asks for it learns what became of it, and who has erased it.
pub const DESTROYED_KEY_KEPT: Millis = Millis::from_days(90);
/// The same, of a namespace that has no quota: nobody who may make keys there uses up the cluster.
pub const KEYS_QUOTA_DEFAULT: u32 = 100_000;
/// Most aliases in a cluster.
pub const ALIASES_MAX: usize = 100_000;
/// Most aliases in a namespace.
pub const ALIASES_PER_NAMESPACE_MAX: u64 = 1_000;
/// Most labels of one key.
pub const LABELS_MAX: usize = 64;
/// Longest key or value of a label.
pub const LABEL_BYTES_MAX: usize = 63;
/// Most versions of one key.
pub const KEY_VERSIONS_MAX: u32 = 1_000_000;
/// Most versions in a cluster beside the first of each key; destroyed ones count only while their namespace, which went with them, is remembered. Whoever asks for one more is refused; what is due by time
/// or by use is made all the same, for a refusal that nobody reads would leave a key in use for longer than somebody has decided.
pub const VERSIONS_MAX: usize = 10_000_000;
/// After a restore the versions of a key go on at a multiple of this: what the lost life made after the backup is skipped.
pub const KEY_VERSION_STEP: u32 = 65_536;
/// After a restore the numbers of nodes go on at a multiple of this.
pub const NODE_NUMBER_STEP: u64 = 1_000;
/// Most versions that one entry destroys, or removes, or looks at to see whether they are needed: more go one by one.
pub const VERSIONS_DESTROYED_MAX: usize = 10_000;
/// From asking for a destruction to the destruction, unless a key says otherwise.
pub const WAITING_PERIOD_DEFAULT: Millis = Millis::from_days(30);
/// Most of that.
pub const WAITING_PERIOD_MAX: Millis = Millis::from_days(365);
/// Least of that in a namespace that says nothing else.
pub const WAITING_PERIOD_FLOOR_DEFAULT: Millis = Millis::from_hours(24);
/// Every node has erased what was destroyed within this time.
pub const ERASED_WITHIN: Millis = Millis::from_hours(24);
/// How long a node waits for more to erase before it erases: half of what is promised.
pub const ERASURE_WAITS: Millis = Millis::from_hours(12);
/// Changes that took something away, remembered for the ledger; past it the oldest is forgotten, and a ledger that lacks it has a gap.
pub const WITHDRAWALS_KEPT: usize = 100_000;
/// Erasures remembered of each node; past it the oldest is forgotten, and later ones stand for it.
pub const ERASURES_KEPT: usize = 1_024;
/// Shortest rotation period unless the namespace sets a lower floor.
pub const ROTATION_FLOOR_DEFAULT: Millis = Millis::from_hours(1);
/// The lowest floor a namespace may set.
pub const ROTATION_FLOOR_MIN: Millis = Millis::from_secs(1);
/// Least uses of a version after which the next one is made by itself: a key that is used a thousand times a second rotates each second then.
pub const ROTATE_AFTER_USES_MIN: u64 = 1_000;
/// Least bytes.
pub const ROTATE_AFTER_BYTES_MIN: u64 = 1_024 * 1_024;
/// Largest bound on the use of a version.
pub const USAGE_BOUND_MAX: u64 = 1 << 62;
/// Most uses of a version that are handed out to a node at once.
pub const USAGE_BLOCK_USES_MAX: u64 = 65_536;
/// Most bytes.
pub const USAGE_BLOCK_BYTES_MAX: u64 = 1_024 * 1_024 * 1_024;
/// A block is one part in this many of a node's equal share of what is left: when the node is killed, no more than about that is lost.
pub const USAGE_BLOCK_SHARE: u64 = 8;
/// Versions whose uses one entry counts.
pub const USES_COUNTED_MAX: usize = 1_024;
/// How often a node has the uses of keys counted.
pub const USES_COUNTED_INTERVAL: Millis = Millis::from_secs(2);
/// How far the count of a member that is well lies behind, at most, when something depends on it.
pub const USES_COUNTED_BEHIND: Millis = Millis::from_secs(10);
/// A version that nobody needed for so long may go: jobs that run once a week have come by.
pub const IDLE_PERIOD: Millis = Millis::from_days(7);
/// Longest rotation period.
pub const ROTATION_PERIOD_MAX: Millis = Millis::from_days(3_650);

/// Most shares of a seal.
pub const SEAL_SHARES_MAX: u8 = 32;
/// Most seals of one node.
pub const SEAL_SLOTS_MAX: usize = 16;
/// Root keys of different epochs that a node holds at once: a new one waits until its log has passed an old one.
pub const ROOT_EPOCHS_MAX: usize = 8;
/// Most operators.
pub const OPERATORS_MAX: usize = 10_000;
/// Most bindings.
pub const BINDINGS_MAX: usize = 100_000;
/// A voter that left no longer ago than this may have the root key from another member.
pub const PEER_UNSEAL_WITHIN: Millis = Millis::from_hours(1);
/// How long an admin's approval waits for the voter to ask, by state time and by the leader's clock.
pub const PEER_UNSEAL_APPROVAL: Millis = Millis::from_hours(1);
/// Between two releases of the root key to one voter.
pub const PEER_UNSEAL_PAUSE: Millis = Millis::from_secs(10);
/// Operators and bindings beyond these bounds that only a recovery makes: full tables lock nobody out.
pub const RECOVERY_ROOM: usize = 16;
/// Longest life of an operator's or agent's enrolment.
pub const ENROLMENT_MAX: Millis = Millis::from_days(365);
/// How long before an operator's credential expires the warnings start.
pub const CREDENTIAL_EXPIRY_WARNING: Millis = Millis::from_days(30);
/// How long a suspension of an operator lasts.
pub const OPERATOR_SUSPENSION: Millis = Millis::from_hours(72);
/// For this long after an admin's suspension ends, another one needs approval.
pub const OPERATOR_SUSPENSION_COOLDOWN: Millis = Millis::from_days(30);
/// Most members of the cluster, voters and learners.
pub const NODES_MAX: usize = 16;
/// Most members that vote: a write waits for most of them, and each has two authorities or three in the bundle.
pub const VOTERS_MAX: usize = 7;
/// Most unredeemed join tokens.
pub const JOIN_TOKENS_MAX: usize = 10_000;
/// Longest life of a join token.
pub const JOIN_TOKEN_TTL_MAX: Millis = Millis::from_hours(24);
/// Life of a join token when none is asked for.
pub const JOIN_TOKEN_TTL_DEFAULT: Millis = Millis::from_hours(1);

/// Most agents.
pub const AGENTS_MAX: usize = 100_000;
/// Most entries.
pub const ENTRIES_MAX: usize = 1_000_000;
/// The same, of a namespace that has no quota.
pub const ENTRIES_QUOTA_DEFAULT: u32 = 100_000;
/// Most entries that one batch changes: every member carries all of it out at a stretch, and heartbeats wait meanwhile.
pub const ENTRY_BATCH_MAX: usize = 1_000;
/// Longest text that names all of them, with paths and parents: the record has room for no more.
pub const ENTRY_BATCH_NAMED_BYTES_MAX: usize = 20 * AUDIT_TEXT_BYTES_MAX;
/// Most bytes of these changes together, as the log has them.
pub const ENTRY_BATCH_BYTES_MAX: usize = 512 * 1_024;
/// Life of a JWT-SVID: whoever has one may use it.
pub const JWT_SVID_TTL: Millis = Millis::from_secs(300);
/// How far the clock of whoever checks a JWT-SVID may be off.
pub const JWT_LEEWAY: Millis = Millis::from_secs(10);
/// Longest JWT-SVID that is read.
pub const JWT_BYTES_MAX: usize = 64 * 1_024;
/// Tokens that an agent keeps to be handed out again.
pub const TOKENS_KEPT_MAX: usize = 10_000;
/// Most audiences of one JWT-SVID.
pub const AUDIENCES_MAX: usize = 8;
/// Longest audience.
pub const AUDIENCE_BYTES_MAX: usize = 2_048;
/// While nobody signs, an agent that keeps silent holds up the others for so long and no longer (ADR 0014).
pub const SILENCE_BORNE: Millis = Millis::from_secs(300);
/// How long an agent has to acknowledge a bundle before its silence is held against it.
pub const AGENT_ANSWERS_WITHIN: Millis = Millis::from_hours(24);
/// An agent that joins by an attestor has a key for at least so long: each that is replaced is remembered.
pub const REATTESTATION_MIN: Millis = Millis::from_secs(60);
/// Most attestors.
pub const ATTESTORS_MAX: usize = 64;
/// Most conditions of one.
pub const ATTESTOR_CONDITIONS_MAX: usize = 16;
/// Keys or certificates that one believes, together.
pub const ATTESTOR_TRUST_BYTES_MAX: usize = 64 * 1_024;
/// An agent that has acknowledged no bundle for so long is removed. Bundles change every few days.
pub const AGENT_SILENT_MAX: Millis = Millis::from_days(90);
/// Most identities in quarantine and revocations of one namespace. Those imposed by admins are counted separately.
pub const DISTRUSTED_MAX: usize = 1_000;
/// Longest reason that is given for one.
pub const DISTRUST_REASON_BYTES_MAX: usize = 256;
/// Most trust domains that the cluster federates with.
pub const FEDERATIONS_MAX: usize = 64;
/// Those among them that one entry does.
pub const FEDERATES_WITH_MAX: usize = 16;
/// Longest URL of a bundle endpoint.
pub const ENDPOINT_URL_BYTES_MAX: usize = 2_048;
/// Longest bundle of another trust domain.
pub const FEDERATED_BUNDLE_BYTES_MAX: usize = 64 * 1_024;
/// Longest life of a connection to the web port, where everything is said in a moment.
pub const WEB_CONNECTION_LIFE: Millis = Millis::from_secs(30);
/// A bundle endpoint is asked no more often, whatever its refresh hint says.
pub const BUNDLE_REFRESH_MIN: Millis = Millis::from_secs(30);
/// And no less often.
pub const BUNDLE_REFRESH_MAX: Millis = Millis::from_hours(24);
/// How often the issuer of an attestor is asked for its keys.
pub const ISSUER_KEYS_REFRESH: Millis = Millis::from_secs(300);
/// Bundle endpoints that are asked at the same time: a silent one does not hold the others up.
pub const BUNDLE_FETCHES_MAX: usize = 8;
/// Longest stored description of a failed fetch from an OIDC issuer or a bundle endpoint.
pub const FETCH_ERROR_BYTES_MAX: usize = 256;
/// Most keys of an OIDC issuer that are tried for one token, which bounds the work for an unauthenticated client.
pub const ISSUER_KEYS_TRIED_MAX: usize = 8;
/// Most times that a bundle endpoint sends on to another address.
pub const BUNDLE_REDIRECTS_MAX: usize = 3;
/// How long an entry that ended by itself is still shown, and can be prolonged.
pub const EXPIRED_ENTRY_KEPT: Millis = Millis::from_hours(24);
/// Most selectors of one entry.
pub const SELECTORS_MAX: usize = 16;
/// Longest texts of all selectors of one entry together: every node and agent holds them in memory.
pub const SELECTORS_BYTES_MAX: usize = 5_120;
/// Longest selector text.
pub const SELECTOR_BYTES_MAX: usize = 4_096 + 16;
/// Most DNS names of one entry, and most names and addresses of a certificate without an entry.
pub const DNS_NAMES_MAX: usize = 16;
/// Longest DNS name (RFC 1035 §2.3.4).
pub const DNS_NAME_BYTES_MAX: usize = 253;
/// Longest hint (SPIFFE Workload API §5.2.1).
pub const HINT_BYTES_MAX: usize = 1_024;

/// Life of an SVID when its entry sets none.
pub const SVID_TTL_DEFAULT: Millis = Millis::from_hours(1);
/// Shortest life of an SVID.
pub const SVID_TTL_MIN: Millis = Millis::from_secs(60);
/// Longest life of an SVID: a sixth of an authority's.
pub const SVID_TTL_MAX: Millis = Millis::from_hours(28);
/// An SVID's NotBefore lies this far in the past, for clocks that are behind.
pub const SVID_BACKDATE: Millis = Millis::from_secs(60);
/// An authority's NotAfter, from its generation.
pub const AUTHORITY_LIFE: Millis = Millis::from_days(7);
/// How long an authority may sign.
pub const AUTHORITY_ACTIVE: Millis = Millis::from_hours(60);
/// How long an authority may stand by, published but not signing.
pub const AUTHORITY_STANDBY: Millis = Millis::from_hours(60);
/// How long an authority drains: no signature, still in the bundle.
pub const AUTHORITY_DRAINING: Millis = Millis::from_hours(28);
/// Lifetime of an API root: ten years.
pub const API_ROOT_LIFETIME: Millis = Millis::from_days(3_653);
/// Lifetime of a node's certificate under the API root. The node renews it at half of this.
pub const API_CERTIFICATE_TTL: Millis = Millis::from_hours(24);
/// Extra DNS names and IP addresses, such as a load balancer's, in every node's serving certificates.
pub const API_NAMES_MAX: usize = 16;
/// Most roots in a bundle.
pub const BUNDLE_ROOTS_MAX: usize = 16;
/// `spiffe_refresh_hint` of our bundle.
pub const BUNDLE_REFRESH_HINT: Millis = Millis::from_secs(300);
/// Most certificates that a peer may present; ours present one.
pub const PEER_CHAIN_MAX: usize = 8;
/// Largest file of keys, certificates or certificate requests. A system's CA bundle in UTF-16 has about 450 KiB.
pub const PKI_FILE_BYTES_MAX: usize = 2 * 1_024 * 1_024;
/// Largest certificate signing request.
pub const CSR_BYTES_MAX: usize = 4_096;

/// Request ids remembered over all principals; when full, whoever holds the most makes room and its horizon moves up.
pub const REQUEST_IDS_MAX: usize = 100_000;
/// A request id may be this far ahead of state time.
pub const REQUEST_ID_FUTURE_MAX: Millis = Millis::from_secs(300);
/// A request id may be this far behind state time; what is remembered under older ones is forgotten.
pub const REQUEST_ID_PAST_MAX: Millis = Millis::from_hours(24);
/// How long a decision binds.
pub const DECISION_VALID: Millis = Millis::from_secs(60);
/// How often the leader decides again before it answers `Aborted`.
pub const DECISIONS_MAX: u32 = 3;

/// A node whose clock is so far off says so.
pub const CLOCK_OFF_ALARM: Millis = Millis::from_secs(5);
/// A node whose clock is further off signs nothing: half of [`SVID_BACKDATE`].
pub const CLOCK_OFF_MAX: Millis = Millis(SVID_BACKDATE.0 / 2);

/// Length of a node's lease to serve and sign, unless the cluster has another.
pub const NODE_LEASE_DEFAULT: Millis = Millis::from_secs(30);
/// Shortest lease: a few elections must fit in, or losing a leader stops everything.
pub const NODE_LEASE_MIN: Millis = Millis::from_secs(5);
/// Longest lease, for whoever would rather serve an old state than none (break-glass).
pub const NODE_LEASE_MAX: Millis = Millis::from_hours(24);
/// State time that moves on by more in one step is held: nothing is destroyed, rotated or cleaned up by it.
pub const TIME_STEP_MAX: Millis = Millis::from_hours(1);
/// A member whose clock is within this of state time agrees with it; also the most that one report counts for agreement.
pub const TIME_AGREES: Millis = Millis::from_secs(60);
/// Held time is believed once a majority has agreed with it for so long.
pub const TIME_AGREED_FOR: Millis = Millis::from_secs(600);
/// How often a node reports its audit head and clock.
pub const NODE_REPORT_INTERVAL: Millis = Millis::from_secs(1);

/// Largest gRPC message in either direction.
pub const MESSAGE_BYTES_MAX: usize = 4 * 1_024 * 1_024;
/// Connections one listener holds at once.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Connections to the peer port: two from each other node, and room for reconnects and unauthenticated handshakes.
pub const PEER_CONNECTIONS_MAX: usize = 8 * NODES_MAX;
/// Connections to the health port, and to the admin socket.
pub const LOCAL_CONNECTIONS_MAX: usize = 256;
/// An idle gRPC connection is closed after this time.
pub const CONNECTION_IDLE_TIMEOUT: Millis = Millis::from_secs(300);
/// An idle connection to the health or web port is closed after this time.
pub const HTTP_IDLE_TIMEOUT: Millis = Millis::from_secs(10);
/// A node does not start if `RLIMIT_NOFILE` is lower.
pub const NODE_OPEN_FILES_MIN: usize = 512;
/// Open files that a node reserves for storage and outbound connections, at least.
pub const NODE_RESERVED_FILES_MIN: usize = 256;
/// A node does not start if it cannot lock this much memory for keys.
pub const NODE_LOCKED_BYTES_MIN: usize = 1_024 * 1_024;
/// A TLS handshake must end within this time.
pub const HANDSHAKE_TIMEOUT: Millis = Millis::from_secs(5);
/// A unary call must end within this time when its caller sets none.
pub const CALL_TIMEOUT: Millis = Millis::from_secs(10);
/// Streams that a caller may open and reset before a node has looked at them (CVE-2023-44487); past it the connection ends.
pub const RAPID_RESETS_MAX: usize = 64;
/// Memory for requests that have begun to arrive at a port and are not whole; past it a call that would have to wait for its rest is refused.
pub const ARRIVING_BYTES_MAX: usize = 1_024 * 1_024 * 1_024;
/// While more than this is taken, only callers who are recognised get any.
pub const ARRIVING_BYTES_OF_STRANGERS_MAX: usize = 128 * 1_024 * 1_024;
/// Largest request of health and reflection, which anybody may ask: it holds one name.
pub const OPEN_REQUEST_BYTES_MAX: usize = 4_096;
/// A node gives a call up after this time, body and all, whatever its caller asked for; streams count until they begin.
pub const REQUEST_TIMEOUT: Millis = Millis::from_secs(60);
/// Largest request that a node reads: three times the largest legal one, a ReEncrypt of 64 KiB with both contexts full.
pub const REQUEST_BYTES_MAX: usize = 768 * 1_024;
/// Connections that one address may hold at once to a node's API.
pub const CONNECTIONS_PER_ADDRESS_MAX: usize = 2_000;
/// Concurrent streams of one HTTP/2 connection.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// Items on a page of a list when none is asked for.
pub const PAGE_SIZE_DEFAULT: usize = 100;
/// Most items on a page of a list.
pub const PAGE_SIZE_MAX: usize = 1_000;

/// Longest filter of a list.
pub const FILTER_BYTES_MAX: usize = 2_048;
/// Most comparisons in one.
pub const FILTER_COMPARISONS_MAX: usize = 32;
/// How deep it is nested.
pub const FILTER_DEPTH_MAX: usize = 16;
/// Items that a list call with a filter looks at; past it the page ends early with a token.
pub const FILTER_LOOKED_AT_MAX: usize = 10_000;

/// An audit leaf stays below this size (C2SP tlog-tiles: entries are u16-prefixed).
pub const AUDIT_LEAF_BYTES_MAX: usize = 65_535;
/// Longest text in an audit record: a SPIFFE ID fits.
pub const AUDIT_TEXT_BYTES_MAX: usize = SPIFFE_ID_BYTES_MAX;
/// Most facts in the detail of one audit record; with the longest texts a leaf still stays below its bound.
pub const AUDIT_FACTS_MAX: usize = 24;
/// An audit log file is closed and the next one begun when it has grown past this size.
pub const AUDIT_SEGMENT_BYTES: u64 = 64 * 1_024 * 1_024;
/// Audit records that wait for a sync at most; past it callers wait for room.
pub const AUDIT_QUEUE_MAX: usize = 8_192;
/// Most records that one sync makes durable.
pub const AUDIT_BATCH_MAX: usize = 4_096;
/// Bytes after which a batch of audit records is written without waiting for more.
pub const AUDIT_BATCH_BYTES: usize = 4 * 1_024 * 1_024;
/// Records summarised by one entry of the audit search index.
pub const AUDIT_INDEX_BLOCK: u64 = 256;
/// Most records one search call looks at; past it the page ends early with a token.
pub const AUDIT_SEARCH_RECORDS_MAX: u64 = 65_536;
/// Most index entries one search call looks at; past it the page ends early with a token.
pub const AUDIT_SEARCH_BLOCKS_MAX: u64 = 65_536;
/// Preallocated room for audit records on a full disk.
pub const AUDIT_RESERVE_BYTES: u64 = 256 * 1_024 * 1_024;
/// Page cache of the rebuildable search index.
pub const AUDIT_INDEX_CACHE_BYTES: u64 = 32 * 1_024 * 1_024;

/// How long a change may wait for approvals, and for being carried out.
pub const APPROVAL_TTL: Millis = Millis::from_hours(24);
/// Changes that wait for approvals at once.
pub const APPROVALS_MAX: usize = 1_000;
/// Those that one operator has asked for.
pub const APPROVALS_OF_ONE_MAX: usize = 50;
/// The longest request that can wait for approvals.
pub const APPROVAL_REQUEST_BYTES_MAX: usize = 16 * 1_024;

/// Free space on the log's disk below which a leader takes no changes and hands over to a member that has more.
pub const DISK_LOW_BYTES: u64 = 64 * 1_024 * 1_024;
/// Free space from which changes are taken again.
pub const DISK_ENOUGH_BYTES: u64 = 96 * 1_024 * 1_024;
/// Free space below which no log file is begun: past the one that is being written, a member takes no entries.
pub const DISK_NONE_BYTES: u64 = 16 * 1_024 * 1_024;
/// How often the free space is looked at: at this pace the log cannot outrun the mark.
pub const DISK_LOOK_INTERVAL: Millis = Millis(200);

/// Log growth that triggers a snapshot, at least (ADR 0008).
pub const SNAPSHOT_LOG_BYTES_MIN: u64 = 4 * 1_024 * 1_024;
/// Bytes in one chunk of a snapshot, on disk and on the wire.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1_024 * 1_024;
/// Closed log chunks kept in memory.
pub const LOG_CACHE_BYTES: usize = 64 * 1_024 * 1_024;

/// Items in one page of a list, which ends early past it.
pub const LIST_PAGE_BYTES: usize = 2 * 1_024 * 1_024;
/// Entries in one message to an agent; a state with more of them comes in several messages.
pub const WATCH_PART_BYTES: usize = 1_024 * 1_024;
/// Workload connections that one agent holds at once.
pub const WORKLOAD_CONNECTIONS_MAX: usize = 4_096;
/// Workload connections of one uid, so that one user cannot shut the others out.
pub const WORKLOAD_CONNECTIONS_PER_UID_MAX: usize = 1_024;
/// An agent does not start if `RLIMIT_NOFILE` is lower.
pub const AGENT_OPEN_FILES_MIN: usize = 256;
/// Open files that an agent reserves for its own files and its connections to the cluster.
pub const AGENT_RESERVED_FILES: usize = 128;
/// Concurrent calls on one workload connection.
pub const WORKLOAD_STREAMS_MAX: u32 = 32;
/// Largest request that a workload may send: requests hold an audience at most.
pub const WORKLOAD_REQUEST_BYTES_MAX: usize = 64 * 1_024;
/// Executables larger than this get no hash, so no selector on one matches.
pub const EXECUTABLE_BYTES_MAX: u64 = 2 * 1_024 * 1_024 * 1_024;
/// Executables whose hash an agent remembers.
pub const EXECUTABLE_HASHES_MAX: usize = 1_024;
/// Processes whose executable path an agent remembers, in case the file is replaced while they run.
pub const PROCESS_PATHS_MAX: usize = 4_096;
/// Distinct unmatched callers that an agent logs within [`MISMATCH_LOG_WINDOW`].
pub const MISMATCH_LOGS_MAX: usize = 32;
/// How long an agent waits before it logs the same unmatched caller again.
pub const MISMATCH_LOG_WINDOW: Millis = Millis::from_secs(60);
/// Executables that an agent hashes at once, each for another user.
pub const EXECUTABLE_HASHING_MAX: usize = 2;
/// Calls for tokens that one user has under way at an agent; more of them wait.
pub const TOKEN_CALLS_PER_UID_MAX: usize = 16;
/// Largest file in which an agent keeps what it knows for its next start.
pub const AGENT_CACHE_BYTES_MAX: u64 = 256 * 1_024 * 1_024;
/// Largest list of pods that an agent reads.
pub const PODS_BYTES_MAX: usize = 64 * 1_024 * 1_024;
/// Largest request of an Envoy: it names what it wants and what it has.
pub const SDS_REQUEST_BYTES_MAX: usize = 1_024 * 1_024;
/// Certificates that an agent asks for at once.
pub const ISSUANCES_MAX: usize = 16;
/// How long a workload's stream may leave a pushed message unread before it is ended.
pub const PUSH_TIMEOUT: Millis = Millis::from_secs(30);
/// Identities of one process; past it the oldest ones are delivered, so that nobody loses those it had.
pub const IDENTITIES_PER_PROCESS_MAX: usize = 128;
