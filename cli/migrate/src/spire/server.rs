//! A client for the admin socket of a SPIRE server. The messages have only the fields that a migration uses, with the
//! numbers that they have in the packages `spire.api.types` and `spire.api.server`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cli_common::entries::spire::{SpireEntry, SpireId, SpireSelector};
use cli_common::output::printable;
use cli_common::{Exit, Failure};
use prost::Message;
use tonic::transport::Channel;

const PAGE_SIZE: i32 = 200;

/// A connection to a SPIRE server, which reconnects by itself.
pub(super) struct SpireServer {
    channel: Channel,
    socket: PathBuf,
    timeout: Duration,
}

#[derive(Message, Clone)]
pub(super) struct Bundle {
    #[prost(string, tag = 1)]
    pub(super) trust_domain: String,
    #[prost(message, repeated, tag = 2)]
    pub(super) roots: Vec<Root>,
    #[prost(message, repeated, tag = 3)]
    pub(super) jwt_keys: Vec<JwtKey>,
}

#[derive(Message, Clone)]
pub(super) struct Root {
    #[prost(bytes = "vec", tag = 1)]
    pub(super) der: Vec<u8>,
}

#[derive(Message, Clone)]
pub(super) struct JwtKey {
    /// A SubjectPublicKeyInfo in DER.
    #[prost(bytes = "vec", tag = 1)]
    pub(super) public_key: Vec<u8>,
    #[prost(string, tag = 2)]
    pub(super) key_id: String,
    /// Seconds since the Unix epoch. SPIRE soon removes a key that has none.
    #[prost(uint64, tag = 3)]
    pub(super) expires_at: u64,
}

/// The request of `AppendBundle`.
#[derive(Message)]
pub(super) struct Authorities {
    #[prost(message, repeated, tag = 1)]
    pub(super) roots: Vec<Root>,
    #[prost(message, repeated, tag = 2)]
    pub(super) jwt_keys: Vec<JwtKey>,
}

#[derive(Message)]
pub(super) struct Agent {
    #[prost(message, required, tag = 1)]
    pub(super) id: SpireId,
    /// When the agent's own SVID expires, in seconds since the Unix epoch.
    #[prost(uint64, tag = 4)]
    pub(super) expires_at: u64,
    #[prost(message, repeated, tag = 5)]
    pub(super) selectors: Vec<SpireSelector>,
    #[prost(bool, tag = 6)]
    pub(super) is_banned: bool,
}

#[derive(Message)]
pub(super) struct Relationship {
    #[prost(string, tag = 1)]
    pub(super) trust_domain: String,
    #[prost(string, tag = 2)]
    pub(super) url: String,
    /// Absent for the profile `https_web`.
    #[prost(message, optional, tag = 4)]
    pub(super) https_spiffe: Option<SpiffeProfile>,
}

#[derive(Message)]
pub(super) struct SpiffeProfile {
    #[prost(string, tag = 1)]
    pub(super) endpoint_id: String,
}

/// Has every field, so that one from a later version of SPIRE is noticed.
#[derive(Message)]
struct Entry {
    #[prost(string, tag = 1)]
    id: String,
    #[prost(message, required, tag = 2)]
    spiffe_id: SpireId,
    #[prost(message, required, tag = 3)]
    parent_id: SpireId,
    #[prost(message, repeated, tag = 4)]
    selectors: Vec<SpireSelector>,
    #[prost(uint32, tag = 5)]
    x509_svid_ttl: u32,
    #[prost(string, repeated, tag = 6)]
    federates_with: Vec<String>,
    #[prost(bool, tag = 7)]
    admin: bool,
    #[prost(bool, tag = 8)]
    downstream: bool,
    #[prost(uint64, tag = 9)]
    expires_at: u64,
    #[prost(string, repeated, tag = 10)]
    dns_names: Vec<String>,
    #[prost(uint64, tag = 11)]
    revision_number: u64,
    #[prost(bool, tag = 12)]
    store_svid: bool,
    #[prost(uint32, tag = 13)]
    jwt_svid_ttl: u32,
    #[prost(string, tag = 14)]
    hint: String,
    #[prost(uint64, tag = 15)]
    created_at: u64,
    #[prost(message, optional, tag = 16)]
    attributes: Option<Attributes>,
}

#[derive(Message)]
struct Attributes {
    #[prost(bool, tag = 1)]
    disable_x509_svid_prefetch: bool,
    #[prost(bool, tag = 2)]
    jwt_svid_include_jti: bool,
}

/// The response of every list call.
#[derive(Message)]
struct Page {
    #[prost(bytes = "vec", repeated, tag = 1)]
    items: Vec<Vec<u8>>,
    #[prost(string, tag = 2)]
    next_page_token: String,
}

impl SpireServer {
    pub(super) async fn connect(socket: &Path, timeout: Duration) -> Result<Self, Failure> {
        let channel = transport::tls::unix_channel(socket).await.map_err(|error| {
            Failure::new(Exit::Unavailable, format!("cannot connect to SPIRE at `{}`: {error}", socket.display()))
                .hint("run this on a SPIRE server's host, as a user that can open the server's `socket_path`")
        })?;
        Ok(Self { channel, socket: socket.to_owned(), timeout })
    }

    pub(super) async fn bundle(&self) -> Result<Bundle, Failure> {
        self.call("/spire.api.server.bundle.v1.Bundle/GetBundle", Vec::new()).await
    }

    /// Adds authorities to SPIRE's bundle. They cannot be removed, and SPIRE prunes them a day after they expire.
    pub(super) async fn append_bundle(&self, authorities: &Authorities) -> Result<(), Failure> {
        self.call("/spire.api.server.bundle.v1.Bundle/AppendBundle", authorities.encode_to_vec()).await
    }

    /// Returns the entries, ordered by ID.
    pub(super) async fn entries(&self) -> Result<Vec<SpireEntry>, Failure> {
        let mut entries = self.list("/spire.api.server.entry.v1.Entry/ListEntries", 3, parse_entry).await?;
        entries.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(entries)
    }

    pub(super) async fn agents(&self) -> Result<Vec<Agent>, Failure> {
        self.list("/spire.api.server.agent.v1.Agent/ListAgents", 3, |bytes| Agent::decode(bytes)).await
    }

    pub(super) async fn federated_bundles(&self) -> Result<Vec<Bundle>, Failure> {
        self.list("/spire.api.server.bundle.v1.Bundle/ListFederatedBundles", 2, |bytes| Bundle::decode(bytes)).await
    }

    /// Returns the relationships in SPIRE's database, which lacks those in its configuration file.
    pub(super) async fn relationships(&self) -> Result<Vec<Relationship>, Failure> {
        let path = "/spire.api.server.trustdomain.v1.TrustDomain/ListFederationRelationships";
        self.list(path, 2, |bytes| Relationship::decode(bytes)).await
    }

    /// Fetches all pages. The request has the page size in the field `size_tag`, and the page token in the next.
    async fn list<T>(
        &self,
        path: &'static str,
        size_tag: u32,
        parse: fn(&[u8]) -> Result<T, prost::DecodeError>,
    ) -> Result<Vec<T>, Failure> {
        let mut items = Vec::new();
        let mut token = String::new();
        loop {
            let mut request = Vec::new();
            prost::encoding::int32::encode(size_tag, &PAGE_SIZE, &mut request);
            prost::encoding::string::encode(size_tag + 1, &token, &mut request);
            let page: Page = self.call(path, request).await?;
            for item in &page.items {
                items.push(parse(item).map_err(|error| self.failure(path, &error.to_string()))?);
            }
            if page.next_page_token.is_empty() || page.next_page_token == token {
                return Ok(items);
            }
            token = page.next_page_token;
        }
    }

    async fn call<T: Message + Default>(&self, path: &'static str, request: Vec<u8>) -> Result<T, Failure> {
        let call = proto::rpc::call_encoded(self.channel.clone(), path, tonic::Request::new(request.into()));
        let response = tokio::time::timeout(self.timeout, call).await.map_err(|_| self.failure(path, "timed out"))?;
        let message = response.and_then(|response| proto::rpc::decode(response.into_inner()));
        message.map_err(|status| self.failure(path, status.message()))
    }

    fn failure(&self, path: &str, reason: &str) -> Failure {
        let socket = self.socket.display();
        let method = path.rsplit('/').next().unwrap_or(path);
        Failure::new(Exit::Unavailable, format!("SPIRE at `{socket}` failed {method}: {}", printable(reason)))
            .hint("check that the server is running, and that `--socket` is its socket and not an agent's")
    }
}

fn parse_entry(bytes: &[u8]) -> Result<SpireEntry, prost::DecodeError> {
    let entry = Entry::decode(bytes)?;
    let other = [
        ("(added in a later version of SPIRE)", entry.encoded_len() != bytes.len()),
        ("jwt_svid_include_jti", entry.attributes.as_ref().is_some_and(|attributes| attributes.jwt_svid_include_jti)),
    ];
    Ok(SpireEntry {
        id: entry.id,
        spiffe_id: entry.spiffe_id,
        parent_id: entry.parent_id,
        selectors: entry.selectors,
        x509_svid_ttl: entry.x509_svid_ttl,
        jwt_svid_ttl: entry.jwt_svid_ttl,
        federates_with: entry.federates_with,
        dns_names: entry.dns_names,
        hint: entry.hint,
        expires_at: entry.expires_at,
        admin: entry.admin,
        downstream: entry.downstream,
        store_svid: entry.store_svid,
        other: other.into_iter().map(|(name, is_set)| (name.to_owned(), is_set.into())).collect(),
        ..SpireEntry::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_field_of_an_entry_is_noticed() {
        let mut bytes = Entry { id: "a".to_owned(), revision_number: 3, ..Entry::default() }.encode_to_vec();
        let unknown_fields = |bytes: &[u8]| parse_entry(bytes).expect("decodes").other_fields().count();
        assert_eq!(unknown_fields(&bytes), 0);
        prost::encoding::bool::encode(99, &true, &mut bytes);
        assert_eq!(unknown_fields(&bytes), 1);
    }
}
