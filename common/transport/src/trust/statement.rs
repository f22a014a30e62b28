//! The parsed content of a trust document.

use prost::Message as _;
use proto::cluster::v1 as wire;
use types::limits::{BUNDLE_ROOTS_MAX, NODES_MAX};
use types::{ClusterId, NodeId, SpkiHash, TrustDomain};

use super::TrustError;
use crate::Address;

/// A node listed in the trust document.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrustedNode {
    /// The node's ID.
    pub node: NodeId,
    /// The hash of the node's identity key.
    pub spki: SpkiHash,
    /// The node's API address.
    pub api_address: Address,
    /// The node's site. Empty until the node has recorded it.
    pub site: String,
}

/// The content that the cluster key signs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrustStatement {
    /// The cluster's ID.
    pub cluster_id: ClusterId,
    /// Increases with every restore.
    pub generation: u64,
    /// Increases whenever one of the following fields changes.
    pub sequence: u64,
    /// The cluster's nodes.
    pub nodes: Vec<TrustedNode>,
    /// The cluster's SPIFFE trust domain.
    pub trust_domain: TrustDomain,
    /// The DER certificates of the bundle's X.509 authorities.
    pub x509_authorities: Vec<Vec<u8>>,
}

impl TrustStatement {
    /// Returns `(generation, sequence)`, which orders statements from older to newer.
    #[must_use]
    pub fn version(&self) -> (u64, u64) {
        (self.generation, self.sequence)
    }

    /// Returns whether a node of `site` advertises `address`.
    #[must_use]
    pub fn is_in_site(&self, address: &Address, site: &str) -> bool {
        self.nodes.iter().any(|node| node.site == site && node.api_address == *address)
    }

    /// Checks that a client that calls `addresses` can prefer the nodes of `site`.
    ///
    /// # Errors
    /// Returns a warning if no node is in the site, or if the client has a choice of addresses and none is in it.
    pub fn check_site(&self, site: &str, addresses: &[Address]) -> Result<(), String> {
        let Some(node) = self.nodes.iter().find(|node| node.site == site) else {
            return Err(format!(
                "no node is in site `{site}`, so any node is used: name a site that `chancery status` shows"
            ));
        };
        if addresses.len() > 1 && !addresses.iter().any(|address| self.is_in_site(address, site)) {
            return Err(format!(
                "no configured address is in site `{site}`, so any node is used: add the address that one of its nodes \
                 advertises, such as {}",
                node.api_address
            ));
        }
        Ok(())
    }

    /// Encodes the statement into the bytes that are signed.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let nodes = self.nodes.iter().map(|node| wire::TrustedNode {
            node: node.node.0,
            spki_sha256: node.spki.0.to_vec(),
            api_address: node.api_address.to_string(),
            site: node.site.clone(),
        });
        let statement = wire::TrustStatement {
            cluster_id: self.cluster_id.to_hex(),
            generation: self.generation,
            sequence: self.sequence,
            nodes: nodes.collect(),
            trust_domain: self.trust_domain.to_string(),
            x509_authorities: self.x509_authorities.clone(),
        };
        statement.encode_to_vec()
    }

    /// Decodes the output of [`TrustStatement::encode`].
    ///
    /// # Errors
    /// Returns [`TrustError::Malformed`] if the statement is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, TrustError> {
        let malformed = |reason: &str| TrustError::Malformed(reason.to_owned());
        let wire = wire::TrustStatement::decode(bytes).map_err(|error| malformed(&error.to_string()))?;
        if wire.nodes.is_empty() || wire.nodes.len() > NODES_MAX {
            return Err(malformed("it lists no nodes, or more than a cluster can have"));
        }
        if wire.x509_authorities.len() > BUNDLE_ROOTS_MAX {
            return Err(malformed("it lists more authorities than a bundle can hold"));
        }
        Ok(Self {
            cluster_id: ClusterId::from_hex(&wire.cluster_id).ok_or_else(|| malformed("invalid cluster ID"))?,
            generation: wire.generation,
            sequence: wire.sequence,
            nodes: wire.nodes.into_iter().map(node).collect::<Result<_, _>>()?,
            trust_domain: TrustDomain::parse(&wire.trust_domain).map_err(|error| malformed(&error.to_string()))?,
            x509_authorities: wire.x509_authorities,
        })
    }
}

fn node(wire: wire::TrustedNode) -> Result<TrustedNode, TrustError> {
    let spki = <[u8; 32]>::try_from(wire.spki_sha256)
        .map_err(|_| TrustError::Malformed("a node's key hash is not 32 bytes long".to_owned()))?;
    let api_address = Address::parse(&wire.api_address).map_err(|error| TrustError::Malformed(error.to_string()))?;
    Ok(TrustedNode { node: NodeId(wire.node), spki: SpkiHash(spki), api_address, site: wire.site })
}
