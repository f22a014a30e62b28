//! The revocation journal: a signed hash chain with one line for each revocation that a restore must not undo
//! (docs/spec/revocation-journal.md).
//!
//! This module encodes and verifies lines. It performs no I/O and does not sign. It distinguishes two kinds of damage.
//! A torn tail is an incomplete last line, left by an interrupted write that was never acknowledged. Anything else is
//! corruption, which makes the affected lines untrusted.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use types::{
    AgentName, Binding, ClusterId, EntryName, Generation, HoldName, KeyId, KeyName, Labels, NamespaceName,
    OperatorName, Principal, Profile, Revision, Role, Scope, SpkiHash, SubjectHash, Time,
};

mod access;
mod pki;

pub use access::AccessEvent;
pub use pki::PkiEvent;

/// Domain separator prepended to the body before signing, so that the signature is not valid for any other use of the
/// cluster key.
const DOMAIN_SEPARATOR: &[u8] = b"chancery ledger v1\n";

/// The event that a journal line records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JournalEvent {
    /// The first line of a journal. Holds the cluster key as a DER SubjectPublicKeyInfo.
    Start(Vec<u8>),
    /// A restore started this generation.
    Generation(Generation),
    /// Events before this line's Raft log index may be missing from the journal, because the replicated state had
    /// pruned them or never contained them.
    Gap,
    /// Key versions were destroyed.
    Destroyed {
        /// The key's namespace.
        namespace: NamespaceName,
        /// The key's name.
        key: KeyName,
        /// The key ID used in ciphertexts.
        key_id: KeyId,
        /// The destroyed versions.
        versions: Vec<u32>,
        /// Whether the entire key was destroyed.
        whole: bool,
    },
    /// A key or one of its versions was disabled.
    Disabled {
        /// The key's namespace.
        namespace: NamespaceName,
        /// The key's name.
        key: KeyName,
        /// The key ID used in ciphertexts.
        key_id: KeyId,
        /// The disabled version, or `None` for the entire key.
        version: Option<u32>,
    },
    /// The highest version number that a key has reached.
    HighestVersion {
        /// The key ID used in ciphertexts.
        key_id: KeyId,
        /// The version number.
        last: u32,
    },
    /// An operator was revoked, or its key was replaced.
    OperatorRevoked {
        /// The operator's name.
        name: OperatorName,
        /// Hash of the public key that was enrolled at the time.
        spki: SpkiHash,
    },
    /// The expiry of an operator's enrollment was moved earlier.
    OperatorExpiryShortened {
        /// The operator's name.
        name: OperatorName,
        /// Hash of the enrolled public key.
        spki: SpkiHash,
        /// The new expiry time.
        expires: Time,
    },
    /// An agent was banned.
    AgentRevoked {
        /// The agent's name.
        name: AgentName,
        /// Hash of the public key that was enrolled at the time.
        spki: SpkiHash,
    },
    /// An agent was re-enrolled with a different key.
    AgentReplaced {
        /// The agent's name.
        name: AgentName,
        /// Hash of the previous public key.
        spki: SpkiHash,
    },
    /// An agent was evicted and must join again.
    AgentEvicted {
        /// The agent's name.
        name: AgentName,
        /// Hash of the public key that the agent authenticated with.
        spki: SpkiHash,
    },
    /// An authority was tainted because its key may be compromised.
    AuthorityTainted {
        /// SHA-256 of the authority's SubjectPublicKeyInfo.
        spki: SpkiHash,
    },
    /// A role binding was revoked.
    RoleRevoked(Binding),
    /// A registration entry was deleted or changed, so its previous content is no longer valid.
    EntryWithdrawn {
        /// The entry's namespace.
        namespace: NamespaceName,
        /// The entry's name.
        entry: EntryName,
    },
    /// A DNS suffix was removed from a namespace.
    SuffixWithdrawn {
        /// The namespace that lost the suffix.
        namespace: NamespaceName,
        /// The DNS suffix.
        suffix: String,
    },
    /// The minimum usable version of a key was raised.
    MinVersionRaised {
        /// The key's namespace.
        namespace: NamespaceName,
        /// The key's name.
        key: KeyName,
        /// The key ID used in ciphertexts.
        key_id: KeyId,
        /// The lowest version that may be used.
        version: u32,
    },
    /// A namespace was destroyed or scheduled for destruction.
    NamespaceClosed {
        /// The namespace's name.
        namespace: NamespaceName,
        /// The namespace ID used in ciphertexts.
        namespace_id: KeyId,
        /// Whether the namespace's key has already been destroyed.
        destroyed: bool,
    },
    /// A selector was added to those that a namespace requires all of its workloads to match.
    SelectorRequired {
        /// The namespace's name.
        namespace: NamespaceName,
        /// The required selector.
        selector: String,
    },
    /// A namespace no longer allows the issuance of one profile (kind of certificate or JWT).
    ProfileDenied {
        /// The namespace's name.
        namespace: NamespaceName,
        /// The denied profile.
        profile: Profile,
    },
    /// SVIDs were revoked, or their identity was quarantined.
    SvidsRevoked {
        /// The namespace of the affected workloads.
        namespace: NamespaceName,
        /// The affected SVIDs: `spiffe://…`, which may contain {variables}, or `serial:…`.
        svids: String,
        /// Only SVIDs signed at or before this cluster sequence (`types::Sequence`) are affected. `None` means all of
        /// them.
        upto: Option<u64>,
    },
    /// A change to users, groups, identity providers or policies.
    Access(AccessEvent),
    /// A data subject's key was erased.
    SubjectErased(ErasedSubject),
    /// A legal hold was placed.
    HoldPlaced {
        /// The namespace's name.
        namespace: NamespaceName,
        /// The namespace's ID.
        namespace_id: KeyId,
        /// The hold's name.
        hold: HoldName,
        /// The subject, or `None` for every subject of the namespace.
        subject: Option<SubjectHash>,
    },
    /// A certificate was revoked, or a certificate profile or issuer was withdrawn.
    Pki(PkiEvent),
    /// Marks the journal as complete up to this line's Raft log index.
    Mark,
    /// A SPIFFE ID path prefix was assigned to a namespace or removed from it.
    PathPrefixChanged {
        /// The namespace.
        namespace: NamespaceName,
        /// The path prefix.
        prefix: String,
    },
    /// A compromise recovery started, so the secrets in every earlier backup are exposed.
    RecoveryStarted,
    /// The journal starts over under a new cluster key, which signs this line and the following ones. Holds that key as
    /// a DER SubjectPublicKeyInfo. The following lines repeat all events that the cluster retains, because an attacker
    /// who has the previous key may have written or removed earlier lines.
    KeyReplaced(Vec<u8>),
}

/// The erased key of a data subject. It is identified by its creation, because its ID would link the subject to its
/// ciphertexts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ErasedSubject {
    /// The namespace's name.
    pub namespace: NamespaceName,
    /// The namespace's ID.
    pub namespace_id: KeyId,
    /// The keyed hash of the subject's ID.
    pub subject: SubjectHash,
    /// Cluster time at which the subject's first key was created.
    pub created: Time,
    /// The generation in which the key was created.
    pub generation: Generation,
    /// The log entry of that generation that created the key.
    pub revision: Revision,
}

/// One line of the journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalLine {
    /// Line number, starting at 0.
    pub number: u64,
    /// SHA-256 of the previous line.
    pub previous: [u8; 32],
    /// The cluster that wrote the line.
    pub cluster: ClusterId,
    /// The cluster generation in which the event happened. Each restore starts a new generation.
    pub generation: Generation,
    /// Raft log index of the event within that generation.
    pub index: u64,
    /// Cluster time of the event.
    pub at: Time,
    /// The recorded event.
    pub event: JournalEvent,
}

/// The position after the last line of a journal, with everything needed to chain the next line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalPosition {
    /// The number of the next line.
    pub next_line: u64,
    /// Hash of the last line, which the next line must reference.
    pub previous: [u8; 32],
    /// Cluster generation and Raft log index of the last line.
    pub last: (Generation, u64),
    /// Cluster generation and Raft log index of the last `Mark` line. The journal is complete up to that line; later
    /// lines may be from an interrupted write.
    pub last_mark: (Generation, u64),
    /// Total size of all complete lines, in bytes.
    pub bytes: u64,
}

/// The verified lines of a revocation journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VerifiedJournal {
    /// The lines, in order. A [`JournalEvent::Gap`] with the number of the next line stands for compacted lines.
    pub lines: Vec<JournalLine>,
    /// The position after the last verified line.
    pub end: JournalPosition,
    /// Number of bytes after the last complete line, left by an interrupted write.
    pub torn_bytes: u64,
}

/// How to compact a journal: its first `replaced_bytes` are replaced by `head`. The default changes nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JournalCompaction {
    /// The line that names the cluster key, followed by a mark.
    pub head: Vec<u8>,
    /// The offset of the first byte after that mark.
    pub replaced_bytes: u64,
    /// The number of the line after that mark.
    pub next_line: u64,
}

/// An error from verifying a revocation journal.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JournalError {
    /// The journal has no complete line.
    #[error("the revocation journal is empty")]
    Empty,
    /// The line cannot be parsed.
    #[error("line {0} of the revocation journal is corrupt: invalid format")]
    Malformed(u64),
    /// The line was not signed by the cluster key.
    #[error("line {0} of the revocation journal is corrupt: not signed by the cluster key")]
    BadSignature(u64),
    /// The line does not chain to the previous one.
    #[error(
        "line {0} of the revocation journal does not follow the previous line: lines are missing, modified or reordered"
    )]
    BrokenChain(u64),
    /// The line belongs to another cluster, or starts a second journal.
    #[error("line {0} of the revocation journal belongs to a different journal")]
    ForeignLine(u64),
    /// The expected key verifies only the lines before this one, with which another key takes over.
    #[error(
        "the revocation journal is verified only before line {0}, where it continues under another cluster key: if a \
         compromise recovery replaced the key, add the new one as the last `--cluster-key`; otherwise that \
         line is forged"
    )]
    KeyReplaced(u64),
    /// The expected cluster key signed no line.
    #[error(
        "the revocation journal belongs to another cluster, or to another key of this cluster: its key is {found}, \
         expected {expected}"
    )]
    WrongClusterKey {
        /// Hash of the last key in the journal.
        found: SpkiHash,
        /// Hash of the expected cluster key.
        expected: SpkiHash,
    },
}

/// The JSON body of a line.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WireBody {
    n: u64,
    previous: String,
    cluster: String,
    generation: Generation,
    index: u64,
    time_ms: u64,
    fact: WireEvent,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum WireEvent {
    Begun {
        spki: String,
    },
    Generation {
        opened: Generation,
    },
    Since {},
    Destroyed {
        namespace: NamespaceName,
        key: KeyName,
        key_id: String,
        versions: Vec<u32>,
        whole: bool,
    },
    Disabled {
        namespace: NamespaceName,
        key: KeyName,
        key_id: String,
        version: Option<u32>,
    },
    Version {
        key_id: String,
        last: u32,
    },
    OperatorRevoked {
        name: OperatorName,
        spki: String,
    },
    OperatorLimited {
        name: OperatorName,
        spki: String,
        expires_ms: u64,
    },
    AgentRevoked {
        name: AgentName,
        spki: String,
    },
    AgentReplaced {
        name: AgentName,
        spki: String,
    },
    AgentEvicted {
        name: AgentName,
        spki: String,
    },
    AuthorityTainted {
        spki: String,
    },
    RoleRevoked {
        principal: String,
        role: String,
        namespace: Option<NamespaceName>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<KeyName>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        labels: Option<Labels>,
    },
    EntryWithdrawn {
        namespace: NamespaceName,
        entry: EntryName,
    },
    SuffixWithdrawn {
        namespace: NamespaceName,
        suffix: String,
    },
    BelowMinimum {
        namespace: NamespaceName,
        key: KeyName,
        key_id: String,
        version: u32,
    },
    NamespaceClosed {
        namespace: NamespaceName,
        namespace_id: String,
        destroyed: bool,
    },
    SelectorRequired {
        namespace: NamespaceName,
        selector: String,
    },
    ProfileDenied {
        namespace: NamespaceName,
        profile: String,
    },
    Distrusted {
        namespace: NamespaceName,
        svids: String,
        upto: Option<u64>,
    },
    Access(AccessEvent),
    SubjectErased {
        namespace: NamespaceName,
        namespace_id: String,
        subject: String,
        created_ms: u64,
        created_generation: Generation,
        created_index: u64,
    },
    HoldPlaced {
        namespace: NamespaceName,
        namespace_id: String,
        hold: HoldName,
        subject: Option<String>,
    },
    Pki(PkiEvent),
    Mark {},
    PathPrefixChanged {
        namespace: NamespaceName,
        prefix: String,
    },
    RecoveryStarted {},
    KeyReplaced {
        spki: String,
    },
}

impl JournalLine {
    /// Returns the JSON body and the message that the cluster key must sign for it.
    #[must_use]
    pub fn to_body(&self) -> (String, Vec<u8>) {
        let body = WireBody {
            n: self.number,
            previous: hex::encode(self.previous),
            cluster: self.cluster.to_hex(),
            generation: self.generation,
            index: self.index,
            time_ms: self.at.0,
            fact: to_wire_event(&self.event),
        };
        // Serializing strings, numbers and lists cannot fail.
        let body = serde_json::to_string(&body).unwrap_or_default();
        let signed = [DOMAIN_SEPARATOR, body.as_bytes()].concat();
        (body, signed)
    }

    /// Formats a line from its body and signature, without the trailing newline.
    #[must_use]
    pub fn format_line(body: &str, signature: &[u8]) -> String {
        format!("{} {body}", STANDARD.encode(signature))
    }
}

impl JournalPosition {
    /// The position before the first line.
    pub const START: Self = Self {
        next_line: 0,
        previous: [0; 32],
        last: (Generation::NONE, 0),
        last_mark: (Generation::NONE, 0),
        bytes: 0,
    };

    /// Returns the position after appending `line`, whose encoding without the newline is `text`.
    #[must_use]
    pub fn advance(self, line: &JournalLine, text: &str) -> Self {
        Self {
            next_line: self.next_line.saturating_add(1),
            previous: crypto::hash::sha256(text.as_bytes()),
            last: (line.generation, line.index),
            last_mark: match line.event {
                JournalEvent::Mark => (line.generation, line.index),
                JournalEvent::KeyReplaced(_) => Self::START.last_mark,
                _ => self.last_mark,
            },
            bytes: self.bytes.saturating_add(text.len() as u64).saturating_add(1),
        }
    }
}

impl VerifiedJournal {
    /// Returns the lines that replaced cluster keys signed, and the lines that the last key signed.
    #[must_use]
    pub fn split_at_last_key(&self) -> (&[JournalLine], &[JournalLine]) {
        let start = self.lines.iter().rposition(|line| matches!(line.event, JournalEvent::KeyReplaced(_)));
        self.lines.split_at(start.unwrap_or(0))
    }
}

/// Parses and verifies a revocation journal.
///
/// If `expected` is given, it must be the hash of the journal's last cluster key. That key's lines also authenticate
/// those of earlier keys, through the hash chain. Otherwise the keys that the journal names are trusted.
///
/// # Errors
/// Returns the error for the first invalid line. A last line without a newline is not an error; see
/// [`VerifiedJournal::torn_bytes`].
pub fn verify_journal(bytes: &[u8], expected: Option<SpkiHash>) -> Result<VerifiedJournal, JournalError> {
    match salvage_journal(bytes, expected)? {
        (journal, None) => Ok(journal),
        (_, Some(error)) => Err(error),
    }
}

/// Returns the longest valid prefix of a journal, and the error for the first invalid line, if any. The lines before an
/// invalid one can still be trusted.
///
/// # Errors
/// Fails like [`verify_journal`] if no valid line is signed by the expected key.
pub fn salvage_journal(
    bytes: &[u8],
    expected: Option<SpkiHash>,
) -> Result<(VerifiedJournal, Option<JournalError>), JournalError> {
    let mut reader = JournalReader { key: None, end: JournalPosition::START, expected, has_read_one_line: false };
    let (journal, error) = reader.read(bytes);
    match (reader.key_hash(), expected) {
        (None, _) => Err(error.unwrap_or(JournalError::Empty)),
        (Some(found), Some(expected)) if found != expected => {
            Err(error.unwrap_or(JournalError::WrongClusterKey { found, expected }))
        }
        _ => Ok((journal, error)),
    }
}

/// Plans the removal of the lines that a backup of `cluster` does not need. `backup_end` is the backup's generation and
/// last log index. The keys that the journal names are trusted.
///
/// # Errors
/// Returns the error for the first invalid line, or [`JournalError::ForeignLine`] for another cluster's journal.
pub fn plan_compaction(
    bytes: &[u8],
    cluster: ClusterId,
    backup_end: (Generation, u64),
) -> Result<JournalCompaction, JournalError> {
    let mut reader = JournalReader { key: None, end: JournalPosition::START, expected: None, has_read_one_line: false };
    let (mut key_line, mut plan): (&[u8], _) = (&[], JournalCompaction::default());
    for text in bytes.split_inclusive(|byte| *byte == b'\n') {
        let Some(line) = text.strip_suffix(b"\n").map(|text| reader.verify_line(text)).transpose()? else { break };
        match line.event {
            _ if line.cluster != cluster => return Err(JournalError::ForeignLine(line.number)),
            JournalEvent::Start(_) | JournalEvent::KeyReplaced(_) => key_line = text,
            JournalEvent::Mark if (line.generation, line.index) <= backup_end => {
                let JournalPosition { bytes: replaced_bytes, next_line, .. } = reader.end;
                plan = JournalCompaction { head: [key_line, text].concat(), replaced_bytes, next_line };
            }
            _ => {}
        }
    }
    Ok(plan)
}

impl JournalCompaction {
    /// Returns by how many bytes the journal shrinks.
    #[must_use]
    pub fn removed_bytes(&self) -> u64 {
        self.replaced_bytes.saturating_sub(self.head.len() as u64)
    }
}

/// Verifies a journal incrementally, so that a writer need not reread it from the start before each append.
///
/// The expected key may take over at any line. Until [`JournalReader::key_hash`] returns it, the lines that were read
/// are consistent but not authenticated.
#[derive(Clone, Debug)]
pub struct JournalReader {
    /// The cluster key that signed the last line, and the cluster ID.
    key: Option<(Vec<u8>, ClusterId)>,
    end: JournalPosition,
    expected: Option<SpkiHash>,
    /// Whether only the first line was read. Compacted lines can be missing only after it.
    has_read_one_line: bool,
}

impl JournalReader {
    /// Creates a reader at the start of a journal that must not continue under another key after the key `expected`.
    #[must_use]
    pub const fn new(expected: SpkiHash) -> Self {
        Self { key: None, end: JournalPosition::START, expected: Some(expected), has_read_one_line: false }
    }

    /// Creates a reader that continues after the line `text`, without the lines before it. Returns `None` unless the
    /// line is a mark signed by `cluster_key`, a DER SubjectPublicKeyInfo. `offset` is where the line starts.
    #[must_use]
    pub fn after_mark(text: &[u8], offset: u64, cluster_key: &[u8]) -> Option<(Self, JournalLine)> {
        let (_, body) = std::str::from_utf8(text).ok()?.split_once(' ')?;
        let mark = parse_body(body).filter(|line| line.event == JournalEvent::Mark)?;
        let mut reader = Self::new(SpkiHash(crypto::hash::sha256(cluster_key)));
        reader.key = Some((cluster_key.to_vec(), mark.cluster));
        (reader.end.next_line, reader.end.previous, reader.end.bytes) = (mark.number, mark.previous, offset);
        let line = reader.verify_line(text).ok()?;
        Some((reader, line))
    }

    /// Changes the expected key, after the cluster key was replaced.
    pub const fn set_expected(&mut self, expected: SpkiHash) {
        self.expected = Some(expected);
    }

    /// Returns the hash of the key that signed the last verified line.
    #[must_use]
    pub fn key_hash(&self) -> Option<SpkiHash> {
        self.key.as_ref().map(|(spki, _)| SpkiHash(crypto::hash::sha256(spki)))
    }

    /// Returns the position after the last verified line.
    #[must_use]
    pub const fn end(&self) -> JournalPosition {
        self.end
    }

    /// Continues reading from the current position. Returns the lines up to the first invalid one, and the error for
    /// that line.
    pub fn read(&mut self, bytes: &[u8]) -> (VerifiedJournal, Option<JournalError>) {
        let complete_len = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let (complete, torn) = bytes.split_at(complete_len);
        let (mut lines, mut error) = (Vec::new(), None);
        for text in complete.split_terminator_lines() {
            let number = self.end.next_line;
            match self.verify_line(text) {
                Ok(mark) if mark.event == JournalEvent::Mark && mark.number > number => {
                    lines.extend([JournalLine { event: JournalEvent::Gap, ..mark.clone() }, mark]);
                }
                Ok(line) => lines.push(line),
                Err(line_error) => {
                    error = Some(line_error);
                    break;
                }
            }
        }
        (VerifiedJournal { lines, end: self.end, torn_bytes: torn.len() as u64 }, error)
    }

    fn verify_line(&mut self, text: &[u8]) -> Result<JournalLine, JournalError> {
        let number = self.end.next_line;
        let text = std::str::from_utf8(text).map_err(|_| JournalError::Malformed(number))?;
        let (signature, body) = text.split_once(' ').ok_or(JournalError::Malformed(number))?;
        let line = parse_body(body).ok_or(JournalError::Malformed(number))?;
        let spki = match (&self.key, &line.event) {
            (None, JournalEvent::Start(spki) | JournalEvent::KeyReplaced(spki)) => spki.clone(),
            (None, _) => return Err(JournalError::BrokenChain(number)),
            (Some(_), JournalEvent::Start(_)) => return Err(JournalError::ForeignLine(number)),
            (Some((_, cluster)), _) if line.cluster != *cluster => return Err(JournalError::ForeignLine(number)),
            (Some(_), JournalEvent::KeyReplaced(spki)) | (Some((spki, _)), _) => spki.clone(),
        };
        let signature = STANDARD.decode(signature).map_err(|_| JournalError::Malformed(number))?;
        let signed = [DOMAIN_SEPARATOR, body.as_bytes()].concat();
        crypto::sign::verify_p256_spki(&spki, &signed, &signature).map_err(|_| JournalError::BadSignature(number))?;
        let (is_first, starts_over) = (self.key.is_none(), matches!(line.event, JournalEvent::KeyReplaced(_)));
        let is_compacted = (is_first && starts_over)
            || (self.has_read_one_line && line.event == JournalEvent::Mark && line.number > number);
        let follows = is_compacted || (line.number == number && line.previous == self.end.previous);
        if !follows || (!starts_over && (line.generation, line.index) < self.end.last) {
            return Err(JournalError::BrokenChain(number));
        }
        // Anyone can sign such a line, so trust in a key never passes to its successor.
        if starts_over && !is_first && self.key_hash() == self.expected {
            return Err(JournalError::KeyReplaced(number));
        }
        self.key = Some((spki, line.cluster));
        (self.end.next_line, self.has_read_one_line) = (line.number, is_first);
        self.end = self.end.advance(&line, text);
        Ok(line)
    }
}

/// Splits lines at `\n` only. A carriage return is an ordinary byte, so that a file has exactly one interpretation.
trait SplitLines {
    fn split_terminator_lines(&self) -> impl Iterator<Item = &[u8]>;
}

impl SplitLines for [u8] {
    fn split_terminator_lines(&self) -> impl Iterator<Item = &[u8]> {
        self.strip_suffix(b"\n").into_iter().flat_map(|body| body.split(|byte| *byte == b'\n'))
    }
}

/// Parses a line's body. Returns `None` unless it is canonically encoded.
fn parse_body(text: &str) -> Option<JournalLine> {
    let body: WireBody = serde_json::from_str(text).ok()?;
    let fact = match body.fact {
        WireEvent::Begun { spki } => JournalEvent::Start(hex::decode(spki).ok()?),
        WireEvent::Generation { opened } => JournalEvent::Generation(opened),
        WireEvent::Since {} => JournalEvent::Gap,
        WireEvent::Destroyed { namespace, key, key_id, versions, whole } => {
            JournalEvent::Destroyed { namespace, key, key_id: KeyId::from_hex(&key_id)?, versions, whole }
        }
        WireEvent::Disabled { namespace, key, key_id, version } => {
            JournalEvent::Disabled { namespace, key, key_id: KeyId::from_hex(&key_id)?, version }
        }
        WireEvent::Version { key_id, last } => JournalEvent::HighestVersion { key_id: KeyId::from_hex(&key_id)?, last },
        WireEvent::OperatorRevoked { name, spki } => {
            JournalEvent::OperatorRevoked { name, spki: SpkiHash::from_hex(&spki)? }
        }
        WireEvent::OperatorLimited { name, spki, expires_ms } => {
            JournalEvent::OperatorExpiryShortened { name, spki: SpkiHash::from_hex(&spki)?, expires: Time(expires_ms) }
        }
        WireEvent::AgentRevoked { name, spki } => JournalEvent::AgentRevoked { name, spki: SpkiHash::from_hex(&spki)? },
        WireEvent::AgentReplaced { name, spki } => {
            JournalEvent::AgentReplaced { name, spki: SpkiHash::from_hex(&spki)? }
        }
        WireEvent::AgentEvicted { name, spki } => JournalEvent::AgentEvicted { name, spki: SpkiHash::from_hex(&spki)? },
        WireEvent::AuthorityTainted { spki } => JournalEvent::AuthorityTainted { spki: SpkiHash::from_hex(&spki)? },
        WireEvent::RoleRevoked { principal, role, namespace, key, labels } => JournalEvent::RoleRevoked(Binding {
            principal: Principal::parse(&principal)?,
            role: Role::parse(&role)?,
            scope: match (namespace, key, labels) {
                (None, None, None) => Scope::Cluster,
                (Some(namespace), None, None) => Scope::Namespace(namespace),
                (Some(namespace), Some(key), None) => Scope::Key(namespace, key),
                (Some(namespace), None, Some(labels)) => Scope::Labels(namespace, labels),
                _ => return None,
            },
        }),
        WireEvent::EntryWithdrawn { namespace, entry } => JournalEvent::EntryWithdrawn { namespace, entry },
        WireEvent::PathPrefixChanged { namespace, prefix } => JournalEvent::PathPrefixChanged { namespace, prefix },
        WireEvent::SuffixWithdrawn { namespace, suffix } => JournalEvent::SuffixWithdrawn { namespace, suffix },
        WireEvent::BelowMinimum { namespace, key, key_id, version } => {
            JournalEvent::MinVersionRaised { namespace, key, key_id: KeyId::from_hex(&key_id)?, version }
        }
        WireEvent::NamespaceClosed { namespace, namespace_id, destroyed } => {
            JournalEvent::NamespaceClosed { namespace, namespace_id: KeyId::from_hex(&namespace_id)?, destroyed }
        }
        WireEvent::SelectorRequired { namespace, selector } => JournalEvent::SelectorRequired { namespace, selector },
        WireEvent::ProfileDenied { namespace, profile } => {
            JournalEvent::ProfileDenied { namespace, profile: Profile::parse(&profile)? }
        }
        WireEvent::Distrusted { namespace, svids, upto } => JournalEvent::SvidsRevoked { namespace, svids, upto },
        WireEvent::Access(event) => JournalEvent::Access(event),
        WireEvent::Pki(event) => JournalEvent::Pki(event),
        WireEvent::SubjectErased {
            namespace,
            namespace_id,
            subject,
            created_ms,
            created_generation,
            created_index,
        } => JournalEvent::SubjectErased(ErasedSubject {
            namespace,
            namespace_id: KeyId::from_hex(&namespace_id)?,
            subject: SubjectHash::from_hex(&subject)?,
            created: Time(created_ms),
            generation: created_generation,
            revision: Revision(created_index),
        }),
        WireEvent::HoldPlaced { namespace, namespace_id, hold, subject } => {
            let subject = match subject {
                Some(subject) => Some(SubjectHash::from_hex(&subject)?),
                None => None,
            };
            JournalEvent::HoldPlaced { namespace, namespace_id: KeyId::from_hex(&namespace_id)?, hold, subject }
        }
        WireEvent::Mark {} => JournalEvent::Mark,
        WireEvent::RecoveryStarted {} => JournalEvent::RecoveryStarted,
        WireEvent::KeyReplaced { spki } => JournalEvent::KeyReplaced(hex::decode(spki).ok()?),
    };
    let line = JournalLine {
        number: body.n,
        previous: hex::decode(body.previous).ok()?.try_into().ok()?,
        cluster: ClusterId::from_hex(&body.cluster)?,
        generation: body.generation,
        index: body.index,
        at: Time(body.time_ms),
        event: fact,
    };
    (line.to_body().0 == text).then_some(line)
}

fn to_wire_event(event: &JournalEvent) -> WireEvent {
    use JournalEvent as F;
    match event.clone() {
        F::Start(spki) => WireEvent::Begun { spki: hex::encode(spki) },
        F::Generation(opened) => WireEvent::Generation { opened },
        F::Gap => WireEvent::Since {},
        F::Destroyed { namespace, key, key_id, versions, whole } => {
            WireEvent::Destroyed { namespace, key, key_id: key_id.to_hex(), versions, whole }
        }
        F::Disabled { namespace, key, key_id, version } => {
            WireEvent::Disabled { namespace, key, key_id: key_id.to_hex(), version }
        }
        F::HighestVersion { key_id, last } => WireEvent::Version { key_id: key_id.to_hex(), last },
        F::OperatorRevoked { name, spki } => WireEvent::OperatorRevoked { name, spki: spki.to_hex() },
        F::OperatorExpiryShortened { name, spki, expires } => {
            WireEvent::OperatorLimited { name, spki: spki.to_hex(), expires_ms: expires.0 }
        }
        F::AgentRevoked { name, spki } => WireEvent::AgentRevoked { name, spki: spki.to_hex() },
        F::AgentReplaced { name, spki } => WireEvent::AgentReplaced { name, spki: spki.to_hex() },
        F::AgentEvicted { name, spki } => WireEvent::AgentEvicted { name, spki: spki.to_hex() },
        F::AuthorityTainted { spki } => WireEvent::AuthorityTainted { spki: spki.to_hex() },
        F::RoleRevoked(Binding { principal, role, scope }) => WireEvent::RoleRevoked {
            principal: principal.to_string(),
            role: role.as_str().to_owned(),
            namespace: scope.namespace().cloned(),
            key: if let Scope::Key(_, key) = &scope { Some(key.clone()) } else { None },
            labels: if let Scope::Labels(_, labels) = scope { Some(labels) } else { None },
        },
        F::EntryWithdrawn { namespace, entry } => WireEvent::EntryWithdrawn { namespace, entry },
        F::PathPrefixChanged { namespace, prefix } => WireEvent::PathPrefixChanged { namespace, prefix },
        F::SuffixWithdrawn { namespace, suffix } => WireEvent::SuffixWithdrawn { namespace, suffix },
        F::MinVersionRaised { namespace, key, key_id, version } => {
            WireEvent::BelowMinimum { namespace, key, key_id: key_id.to_hex(), version }
        }
        F::NamespaceClosed { namespace, namespace_id, destroyed } => {
            WireEvent::NamespaceClosed { namespace, namespace_id: namespace_id.to_hex(), destroyed }
        }
        F::SelectorRequired { namespace, selector } => WireEvent::SelectorRequired { namespace, selector },
        F::ProfileDenied { namespace, profile } => WireEvent::ProfileDenied { namespace, profile: profile.to_string() },
        F::SvidsRevoked { namespace, svids, upto } => WireEvent::Distrusted { namespace, svids, upto },
        F::Access(event) => WireEvent::Access(event),
        F::Pki(event) => WireEvent::Pki(event),
        F::SubjectErased(event) => WireEvent::SubjectErased {
            namespace: event.namespace,
            namespace_id: event.namespace_id.to_hex(),
            subject: event.subject.to_hex(),
            created_ms: event.created.0,
            created_generation: event.generation,
            created_index: event.revision.0,
        },
        F::HoldPlaced { namespace, namespace_id, hold, subject } => WireEvent::HoldPlaced {
            namespace,
            namespace_id: namespace_id.to_hex(),
            hold,
            subject: subject.map(SubjectHash::to_hex),
        },
        F::Mark => WireEvent::Mark {},
        F::RecoveryStarted => WireEvent::RecoveryStarted {},
        F::KeyReplaced(spki) => WireEvent::KeyReplaced { spki: hex::encode(spki) },
    }
}

#[cfg(test)]
mod tests;
