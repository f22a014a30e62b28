//! The subject that a certificate issuer asks for, such as `CN=Example Issuing CA,O=Example,C=US`.

use serde::{Deserialize, Serialize};
use types::Refusal;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::der::{self, IA5_STRING, PRINTABLE_STRING, UTF8_STRING};
use super::excerpt;
use crate::limits::ISSUER_SUBJECT_BYTES_MAX;

/// A distinguished name. As in RFC 4514, the text lists the most specific attribute first, and the
/// encoding lists it last. A backslash escapes a comma.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subject(Vec<(&'static AttributeType, String)>);

impl Subject {
    /// Parses attributes of the types CN, OU, O, L, ST, C and DC, separated by commas.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with the attribute that is wrong.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let subject = Self::parse_attributes(text, "CN=Example Issuing CA,O=Example,C=US")?;
        if !subject.has_common_name() {
            return Err(Refusal::invalid(
                "invalid subject: it has no CN; use the form `CN=Example Issuing CA,O=Example,C=US`",
            ));
        }
        Ok(subject)
    }

    /// Returns the supported attributes of a DER certificate's subject, or `None` if they are not a valid subject.
    #[must_use]
    pub fn from_certificate(der: &[u8]) -> Option<Self> {
        let (_, certificate) = X509Certificate::from_der(der).ok()?;
        let attributes = certificate.subject().iter_attributes().filter_map(|attribute| {
            let kind = ATTRIBUTE_TYPES.iter().find(|kind| kind.oid == attribute.attr_type().as_bytes())?;
            parse_attribute(&format!("{}={}", kind.name, attribute.as_str().ok()?)).ok()
        });
        let mut attributes: Vec<_> = attributes.collect();
        attributes.reverse();
        Self::parse(&Self(attributes).to_string()).ok()
    }

    /// Parses the attributes that a profile adds to each certificate's common name. The text may be empty.
    pub(super) fn parse_for_profile(text: &str) -> Result<Self, Refusal> {
        if text.is_empty() {
            return Ok(Self(Vec::new()));
        }
        let subject = Self::parse_attributes(text, "OU=Payments,O=Example")?;
        if subject.has_common_name() {
            return Err(Refusal::invalid(
                "a profile's subject cannot have a CN, which is each certificate's first DNS name",
            ));
        }
        Ok(subject)
    }

    /// Returns this subject with a common name before its attributes, unless the name is too long for one.
    pub(super) fn with_common_name(&self, name: &str) -> Option<Self> {
        let common_name = parse_attribute(&format!("CN={name}")).ok()?;
        Some(Self(std::iter::once(common_name).chain(self.0.iter().cloned()).collect()))
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn has_common_name(&self) -> bool {
        self.0.iter().any(|(kind, _)| kind.name == "CN")
    }

    fn parse_attributes(text: &str, example: &str) -> Result<Self, Refusal> {
        let refuse = |problem: &str| Refusal::invalid(format!("invalid subject: {problem}; use the form `{example}`"));
        let attributes: Result<Vec<_>, String> = split(text).iter().map(|part| parse_attribute(part)).collect();
        let subject = Self(attributes.map_err(|problem| refuse(&problem))?);
        if subject.to_string().len() > ISSUER_SUBJECT_BYTES_MAX {
            return Err(refuse(&format!("it is longer than {ISSUER_SUBJECT_BYTES_MAX} bytes")));
        }
        Ok(subject)
    }

    /// Returns the name in DER encoding.
    pub(super) fn to_der(&self) -> Vec<u8> {
        der::name(self.0.iter().rev().map(|(kind, value)| (kind.oid, kind.tag, value.as_str())))
    }
}

impl std::fmt::Display for Subject {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let escape = |value: &str| value.replace('\\', "\\\\").replace(',', "\\,");
        let parts: Vec<_> = self.0.iter().map(|(kind, value)| format!("{}={}", kind.name, escape(value))).collect();
        f.write_str(&parts.join(","))
    }
}

types::string_conversions!(Subject, Refusal);

/// An attribute type with its string type and maximum length (RFC 5280 appendix A.1).
#[derive(PartialEq, Eq, Debug)]
struct AttributeType {
    name: &'static str,
    oid: &'static [u8],
    tag: u8,
    characters_max: usize,
}

static ATTRIBUTE_TYPES: [AttributeType; 7] = [
    AttributeType { name: "CN", oid: &[0x55, 4, 3], tag: UTF8_STRING, characters_max: 64 },
    AttributeType { name: "OU", oid: &[0x55, 4, 11], tag: UTF8_STRING, characters_max: 64 },
    AttributeType { name: "O", oid: &[0x55, 4, 10], tag: UTF8_STRING, characters_max: 64 },
    AttributeType { name: "L", oid: &[0x55, 4, 7], tag: UTF8_STRING, characters_max: 128 },
    AttributeType { name: "ST", oid: &[0x55, 4, 8], tag: UTF8_STRING, characters_max: 128 },
    AttributeType { name: "C", oid: &[0x55, 4, 6], tag: PRINTABLE_STRING, characters_max: 2 },
    AttributeType { name: "DC", oid: b"\x09\x92\x26\x89\x93\xf2\x2c\x64\x01\x19", tag: IA5_STRING, characters_max: 63 },
];

/// Splits at unescaped commas. A backslash escapes a special character of RFC 4514, and is otherwise kept.
fn split(text: &str) -> Vec<String> {
    let mut parts = Vec::new();
    let mut part = String::new();
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            ',' => parts.push(std::mem::take(&mut part)),
            '\\' => part.push(characters.next_if(|next| "\\,+\"<>;=#".contains(*next)).unwrap_or('\\')),
            _ => part.push(character),
        }
    }
    parts.push(part);
    parts
}

fn parse_attribute(text: &str) -> Result<(&'static AttributeType, String), String> {
    let (name, value) = text.split_once('=').ok_or_else(|| {
        format!("`{}` is not TYPE=VALUE (write a comma inside a value as `\\,`)", excerpt(text.trim()))
    })?;
    let name = name.trim();
    let value = value.trim();
    let kind = ATTRIBUTE_TYPES.iter().find(|kind| kind.name.eq_ignore_ascii_case(name));
    let kind = kind.ok_or_else(|| format!("`{}` is not one of CN, OU, O, L, ST, C and DC", excerpt(name)))?;
    let (is_valid, expected) = match kind.tag {
        PRINTABLE_STRING => (value.len() == 2 && value.bytes().all(|b| b.is_ascii_uppercase()), "two capital letters"),
        IA5_STRING => (value.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-'), "one DNS label"),
        _ => (!value.chars().any(char::is_control), "text without control characters"),
    };
    if !is_valid {
        return Err(format!("{} must be {expected}", kind.name));
    }
    if !(1..=kind.characters_max).contains(&value.chars().count()) {
        return Err(format!("{} must have 1 to {} characters", kind.name, kind.characters_max));
    }
    Ok((kind, value.to_owned()))
}
