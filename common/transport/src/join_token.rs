//! The text format of single-use join tokens. A token holds the cluster's addresses, its key hash and a secret.
//!
//! The format is `chy1.` followed by unpadded base64url of the postcard-encoded fields and the first four bytes of
//! their SHA-256. The checksum detects truncation and typos, not forgery. The cluster decides whether a token is still
//! valid, and stores only a hash of the secret.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::Secret;
use serde::{Deserialize, Serialize};
use types::{AgentName, ClusterId, SpkiHash, Time, TokenId};
use zeroize::{Zeroize, Zeroizing};

use crate::Address;

const PREFIX: &str = "chy1.";
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 4;
/// Maximum length of an encoded token. Fits 16 endpoints of maximum length.
const MAX_TOKEN_BYTES: usize = 8 * 1_024;
/// Maximum number of endpoints in a token: one per node.
const MAX_ENDPOINTS: usize = types::limits::NODES_MAX;

/// The kind of principal that may join with a token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TokenKind {
    /// A cluster node.
    Node,
    /// The agent with this name.
    Agent(AgentName),
}

/// A single-use join token.
#[derive(Debug)]
pub struct JoinToken {
    /// The cluster that issued the token.
    pub cluster_id: ClusterId,
    /// The kind of principal that may join.
    pub kind: TokenKind,
    /// API addresses of the cluster's nodes. Must not be empty.
    pub endpoints: Vec<Address>,
    /// SHA-256 hash of the cluster key's SubjectPublicKeyInfo. The joining party pins it before sending the secret.
    pub cluster_key_hash: SpkiHash,
    /// The ID by which the cluster looks up the token.
    pub id: TokenId,
    /// The secret. The cluster stores only its hash.
    pub secret: Secret<32>,
    /// When the token expires.
    pub expires: Time,
}

/// An error from parsing or encoding a join token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    /// The text does not start with the token prefix.
    #[error("this is not a join token: join tokens start with `chy1.`")]
    NotAToken,
    /// The token is truncated, mistyped or not canonically encoded.
    #[error(
        "the join token is damaged: copy the complete token, or create a new one with `chancery cluster token create`"
    )]
    Damaged,
}

#[derive(Serialize, Deserialize)]
struct TokenPayload {
    version: u8,
    cluster_id: ClusterId,
    kind: TokenKind,
    endpoints: Vec<Address>,
    cluster_key_hash: SpkiHash,
    id: TokenId,
    secret: [u8; 32],
    expires: Time,
}

impl Drop for TokenPayload {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

impl JoinToken {
    /// Encodes the token as text, which is zeroized on drop.
    ///
    /// # Errors
    /// Returns [`TokenError::Damaged`] if there are no endpoints, or more than the maximum number of nodes.
    pub fn encode(&self) -> Result<Zeroizing<String>, TokenError> {
        if self.endpoints.is_empty() || self.endpoints.len() > MAX_ENDPOINTS {
            return Err(TokenError::Damaged);
        }
        let fields = TokenPayload {
            version: VERSION,
            cluster_id: self.cluster_id,
            kind: self.kind.clone(),
            endpoints: self.endpoints.clone(),
            cluster_key_hash: self.cluster_key_hash,
            id: self.id,
            secret: *self.secret.expose(),
            expires: self.expires,
        };
        let mut bytes = Zeroizing::new(postcard::to_stdvec(&fields).map_err(|_| TokenError::Damaged)?);
        let checksum = compute_checksum(&bytes);
        bytes.extend_from_slice(&checksum);
        Ok(Zeroizing::new(format!("{PREFIX}{}", Zeroizing::new(URL_SAFE_NO_PAD.encode(&*bytes)).as_str())))
    }

    /// Parses an encoded token, ignoring surrounding whitespace.
    ///
    /// # Errors
    /// Fails unless the text is exactly what [`JoinToken::encode`] produces.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let text = text.trim();
        let encoded = text.strip_prefix(PREFIX).ok_or(TokenError::NotAToken)?;
        if text.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::Damaged);
        }
        let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(encoded).map_err(|_| TokenError::Damaged)?);
        let (bytes, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(TokenError::Damaged)?;
        if compute_checksum(bytes) != *checksum {
            return Err(TokenError::Damaged);
        }
        let (fields, rest) = postcard::take_from_bytes::<TokenPayload>(bytes).map_err(|_| TokenError::Damaged)?;
        let supported = fields.version == VERSION && rest.is_empty();
        if !supported || fields.endpoints.is_empty() || fields.endpoints.len() > MAX_ENDPOINTS {
            return Err(TokenError::Damaged);
        }
        let token = Self {
            cluster_id: fields.cluster_id,
            kind: fields.kind.clone(),
            endpoints: fields.endpoints.clone(),
            cluster_key_hash: fields.cluster_key_hash,
            id: fields.id,
            secret: Secret::from_bytes(fields.secret),
            expires: fields.expires,
        };
        // Postcard integers and addresses have multiple valid encodings, so re-encode to accept only the canonical one.
        if token.encode()?.as_str() == text { Ok(token) } else { Err(TokenError::Damaged) }
    }
}

fn compute_checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, ..] = crypto::hash::sha256(bytes);
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            cluster_id: ClusterId([1; 16]),
            kind: TokenKind::Agent(AgentName::parse("dev").expect("valid agent name")),
            endpoints: vec![Address::parse("127.0.0.1:7443").expect("valid address")],
            cluster_key_hash: SpkiHash([2; 32]),
            id: TokenId([3; 16]),
            secret: Secret::from_bytes([4; 32]),
            expires: Time(1_795_358_000_000),
        }
    }

    #[test]
    fn token_round_trips_through_text() {
        let text = token().encode().expect("encodes");
        let parsed = JoinToken::parse(&format!(" {}\n", text.as_str())).expect("parses");
        assert_eq!(parsed.cluster_id, ClusterId([1; 16]));
        assert_eq!(parsed.kind, token().kind);
        assert_eq!(parsed.endpoints, token().endpoints);
        assert_eq!(parsed.cluster_key_hash, SpkiHash([2; 32]));
        assert_eq!(parsed.id, TokenId([3; 16]));
        assert_eq!(parsed.secret.expose(), &[4; 32]);
        assert_eq!(parsed.expires, token().expires);
        assert_eq!(parsed.encode().expect("encodes"), text);
    }

    #[test]
    fn non_canonical_encodings_are_rejected() {
        let text = token().encode().expect("encodes");
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX).expect("token prefix")).expect("decodes");
        let (fields, _) = bytes.split_last_chunk::<CHECKSUM_BYTES>().expect("checksum suffix");
        let parse_with_checksum = |fields: &[u8]| {
            let payload = [fields, compute_checksum(fields).as_slice()].concat();
            JoinToken::parse(&format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(payload))).err()
        };
        assert_eq!(parse_with_checksum(fields), None);
        // Non-canonical forms: a two-byte endpoint count, and a port with a leading zero.
        let offset = fields.windows(14).position(|part| part == b"127.0.0.1:7443").expect("address in encoded fields");
        let overlong_count = [&fields[..offset - 2], &[0x81, 0x00], &fields[offset - 1..]].concat();
        let padded_port = [&fields[..offset - 1], b"\x0f127.0.0.1:07443", &fields[offset + 14..]].concat();
        assert_eq!(parse_with_checksum(&overlong_count), Some(TokenError::Damaged));
        assert_eq!(parse_with_checksum(&padded_port), Some(TokenError::Damaged));
    }

    #[test]
    fn modified_or_truncated_token_is_rejected() {
        let text = token().encode().expect("encodes");
        for offset in 0..text.len() {
            let mut modified = text.as_bytes().to_vec();
            modified[offset] = if modified[offset] == b'A' { b'B' } else { b'A' };
            let modified = String::from_utf8(modified).expect("ASCII");
            assert!(JoinToken::parse(&modified).is_err(), "character {offset}");
            assert!(JoinToken::parse(&text[..offset]).is_err(), "truncated at {offset}");
        }
        assert_eq!(JoinToken::parse(&format!("{}A", text.as_str())).err(), Some(TokenError::Damaged));
        assert_eq!(JoinToken::parse("hello").err(), Some(TokenError::NotAToken));
    }

    #[test]
    fn debug_output_hides_secret() {
        assert!(!format!("{:?}", token()).contains("4, 4, 4"));
    }

    #[test]
    fn encoding_requires_at_least_one_endpoint() {
        assert!(JoinToken { endpoints: Vec::new(), ..token() }.encode().is_err());
    }
}
