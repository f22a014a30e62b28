//! Writes `inventory.cdx.json`: the cluster's keys and certificates as a CycloneDX 1.6 cryptography bill of materials.

use std::collections::BTreeSet;
use std::io::{self, Write};

use serde_json::{Value, json};
use types::{Time, named_enum};

use super::{Algorithm, DISCLAIMER, Report, VERSION, remove_empty};

/// An item of the inventory. No field can hold key material.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Asset {
    /// A key, or all subject keys of a namespace.
    Key(KeyAsset),
    /// A CA certificate.
    Certificate(CertificateAsset),
}

/// A key of the inventory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyAsset {
    /// The resource name, which must be unique in the inventory.
    pub name: String,
    /// The algorithm.
    pub algorithm: &'static Algorithm,
    /// The key size in bits, if it is known.
    pub bits: Option<usize>,
    /// The lifecycle state.
    pub state: KeyState,
    /// When the key was created.
    pub create_time: Option<Time>,
    /// When the key's current material came into use.
    pub activate_time: Option<Time>,
    /// Further attributes. The inventory prefixes their names with `chancery:`.
    pub properties: Vec<(&'static str, String)>,
}

named_enum! {
    /// The states of NIST SP 800-57 part 1, section 7.
    pub enum KeyState {
        /// The key is not in use yet.
        PreActivation = "pre-activation",
        /// The key is in use.
        Active = "active",
        /// The key cannot be used, but can become active again.
        Suspended = "suspended",
        /// The key no longer signs or encrypts.
        Deactivated = "deactivated",
        /// The key may be known to an attacker.
        Compromised = "compromised",
        /// The key material is gone.
        Destroyed = "destroyed",
    }
}

/// A self-signed CA certificate of the inventory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateAsset {
    /// The resource name, which must be unique in the inventory.
    pub name: String,
    /// The distinguished name of the subject and the issuer.
    pub subject: String,
    /// The SHA-256 of the certificate in DER.
    pub sha256: [u8; 32],
    /// The period from NotBefore to NotAfter.
    pub validity: std::ops::Range<Time>,
    /// The signature algorithm.
    pub algorithm: &'static Algorithm,
    /// The state of the CA's private key.
    pub state: KeyState,
}

impl KeyAsset {
    /// Describes an active key of the algorithm's usual size, without dates or properties.
    #[must_use]
    pub const fn new(name: String, algorithm: &'static Algorithm) -> Self {
        let bits = Some(algorithm.key_bits);
        let state = KeyState::Active;
        Self { name, algorithm, bits, state, create_time: None, activate_time: None, properties: Vec::new() }
    }

    fn component(&self) -> Value {
        let kind = if self.algorithm.is_symmetric() { "secret-key" } else { "private-key" };
        let properties: Vec<Value> = self.properties.iter().map(|(name, value)| property(name, value)).collect();
        json!({
            "type": "cryptographic-asset",
            "bom-ref": self.name,
            "name": self.name,
            "cryptoProperties": {
                "assetType": "related-crypto-material",
                "relatedCryptoMaterialProperties": {
                    "type": kind,
                    "state": self.state.as_str(),
                    "algorithmRef": self.algorithm.reference(),
                    "size": self.bits,
                    "creationDate": self.create_time.map(Time::to_rfc3339),
                    "activationDate": self.activate_time.map(Time::to_rfc3339),
                },
            },
            "properties": properties,
        })
    }
}

impl CertificateAsset {
    fn component(&self) -> Value {
        json!({
            "type": "cryptographic-asset",
            "bom-ref": self.name,
            "name": self.name,
            "hashes": [{ "alg": "SHA-256", "content": hex::encode(self.sha256) }],
            "cryptoProperties": {
                "assetType": "certificate",
                "certificateProperties": {
                    "subjectName": self.subject,
                    "issuerName": self.subject,
                    "notValidBefore": self.validity.start.to_rfc3339(),
                    "notValidAfter": self.validity.end.to_rfc3339(),
                    "signatureAlgorithmRef": self.algorithm.reference(),
                    "certificateFormat": "X.509",
                },
            },
            "properties": [property("state", self.state.as_str())],
        })
    }
}

/// Writes the document with one component per line: the assets, and then the algorithms that they use.
pub(super) fn write(report: &Report, assets: impl Iterator<Item = Asset>, out: &mut dyn Write) -> io::Result<()> {
    let metadata = json!({
        "timestamp": report.assessment.time.to_rfc3339(),
        "lifecycles": [{ "phase": "operations" }],
        "tools": { "components": [{ "type": "application", "name": "Chancery", "version": VERSION }] },
        "component": {
            "type": "platform",
            "bom-ref": "cluster",
            "name": format!("Chancery cluster {}", report.cluster),
            "description": DISCLAIMER,
        },
        "properties": [
            property("trust-domain", &report.trust_domain),
            property("node", &report.node.to_string()),
            property("index", &report.index.to_string()),
        ],
    });
    // The components are streamed, so the enclosing object is written by hand.
    let serial = report.uuid("inventory");
    writeln!(out, r#"{{"bomFormat":"CycloneDX","specVersion":"1.6","serialNumber":"urn:uuid:{serial}","version":1,"#)?;
    write!(out, "\"metadata\":{metadata},\n\"components\":[")?;
    let mut separator = "\n";
    let mut write_component = |mut component: Value| -> io::Result<()> {
        remove_empty(&mut component);
        out.write_all(std::mem::replace(&mut separator, ",\n").as_bytes())?;
        out.write_all(&serde_json::to_vec(&component)?)
    };
    let mut algorithms = BTreeSet::new();
    for asset in assets {
        let (algorithm, component) = match &asset {
            Asset::Key(key) => (key.algorithm, key.component()),
            Asset::Certificate(certificate) => (certificate.algorithm, certificate.component()),
        };
        algorithms.insert(algorithm);
        write_component(component)?;
    }
    for algorithm in algorithms {
        write_component(algorithm.component())?;
    }
    out.write_all(b"\n]}\n")
}

fn property(name: &str, value: &str) -> Value {
    json!({ "name": format!("chancery:{name}"), "value": value })
}
