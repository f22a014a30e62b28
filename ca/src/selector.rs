//! Selectors: what the kernel says about a process, whoever manages it there, and the cluster about the agent on its host. Attesting is the agent's
//! work; this is only the vocabulary.

use serde::{Deserialize, Serialize};
use types::limits::SELECTOR_BYTES_MAX;
use types::{Reason, Refusal};

use crate::template::{is_value, is_variable};

/// One attested property of a process. The text form is canonical: one property has one spelling.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Selector {
    /// `unix:uid:1000`: the effective user id.
    UnixUid(u32),
    /// `unix:gid:1000`: the effective group id.
    UnixGid(u32),
    /// `unix:path:/usr/bin/app`: the absolute path of the executable.
    UnixPath(String),
    /// `unix:sha256:{64 hex digits}`: the hash of the executable's bytes.
    UnixSha256([u8; 32]),
    /// `systemd:unit:nginx.service`, `container:id:…`, `k8s:ns:pay` and the like: what manages the process says it. The whole text.
    Managed(String),
    /// `node:zone:eu-1`: what an attestor found out when the agent on this host joined.
    Node {
        /// The variable of the attestor.
        variable: String,
        /// What it stood for.
        value: String,
    },
}

/// What a value is, with its name for whoever wrote another.
type Shape = (fn(&str) -> bool, &'static str);

/// Each that a manager of processes can say, and what follows it. Of one process each is said once, labels once for each key.
const MANAGED: [(&str, Shape); 7] = [
    ("systemd:unit:", (is_unit, "a service of systemd, such as `nginx.service`")),
    ("container:id:", (is_container, "a container's id: 64 hexadecimal digits")),
    ("k8s:ns:", (is_value, "a namespace of Kubernetes")),
    ("k8s:sa:", (is_value, "a service account")),
    ("k8s:pod:", (is_value, "the name of a pod")),
    ("k8s:container:", (is_value, "the name of a container in its pod")),
    (LABEL, (is_label, "a label of the pod: `KEY:VALUE`")),
];

/// Before a label of a pod.
pub(crate) const LABEL: &str = "k8s:label:";

impl Selector {
    /// Parses the text form.
    ///
    /// # Errors
    /// `InvalidArgument`, saying what would be accepted.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(refused(text, "it is too long"));
        }
        // Hexadecimal is case-insensitive, and some tools print it in uppercase.
        let is_hexadecimal = text.starts_with("unix:sha256:") || text.starts_with("container:id:");
        let lowercase = is_hexadecimal.then(|| text.to_ascii_lowercase());
        let text = lowercase.as_deref().unwrap_or(text);
        if let Some(of_node) = text.strip_prefix("node:") {
            let found = of_node.split_once(':').filter(|(variable, value)| is_variable(variable) && is_value(value));
            let node =
                |(variable, value): (&str, &str)| Self::Node { variable: variable.to_owned(), value: value.to_owned() };
            return found
                .map(node)
                .ok_or_else(|| refused(text, "use `node:VARIABLE:VALUE`, of the attestor of its agent"));
        }
        if let Some((kind, (is_one, hint))) = MANAGED.iter().find(|(kind, _)| text.starts_with(kind)) {
            let value = text.strip_prefix(kind).filter(|value| is_one(value));
            return value
                .map(|_| Self::Managed(text.to_owned()))
                .ok_or_else(|| refused(text, &format!("after `{kind}` comes {hint}")));
        }
        let (kind, value) = text.strip_prefix("unix:").and_then(|rest| rest.split_once(':')).ok_or_else(|| {
            refused(
                text,
                "use `unix:uid:N`, `unix:gid:N`, `unix:path:/…`, `unix:sha256:…`, `systemd:unit:…`, `container:id:…`, `k8s:…` \
                 or `node:VARIABLE:VALUE`",
            )
        })?;
        match kind {
            "uid" => number(value).map(Self::UnixUid).ok_or_else(|| refused(text, "a uid is a number")),
            "gid" => number(value).map(Self::UnixGid).ok_or_else(|| refused(text, "a gid is a number")),
            "path" if is_absolute(value) => Ok(Self::UnixPath(value.to_owned())),
            "path" => Err(refused(text, "a path is absolute and has no empty, `.` or `..` part")),
            "sha256" => types::SpkiHash::from_hex(value)
                .map(|hash| Self::UnixSha256(hash.0))
                .ok_or_else(|| refused(text, "a sha256 is 64 hexadecimal digits")),
            _ => Err(refused(text, "the kinds are `uid`, `gid`, `path` and `sha256`")),
        }
    }
}

/// As systemd names services; a brace would be a variable.
fn is_unit(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":-_.\\@".contains(&byte);
    text.strip_suffix(".service").is_some_and(|name| !name.is_empty() && name.bytes().all(is_plain))
}

fn is_container(text: &str) -> bool {
    types::SpkiHash::from_hex(text).is_some()
}

/// Kubernetes allows a prefix before the name of a label: `app.kubernetes.io/name:api`.
fn is_label(text: &str) -> bool {
    let is_key = |key: &str| key.split('/').all(is_value) && key.split('/').count() <= 2;
    text.split_once(':').is_some_and(|(key, value)| is_key(key) && is_value(value))
}

fn refused(text: &str, hint: &str) -> Refusal {
    let shown: String = text.chars().take(120).collect();
    Refusal::new(Reason::InvalidArgument, format!("`{shown}` is not a selector: {hint}"))
}

/// A decimal number in its one canonical spelling.
fn number(text: &str) -> Option<u32> {
    let number: u32 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

/// A path as the kernel reports it for an executable: it never holds an empty or dotted part, so an entry that does
/// would silently match nothing.
fn is_absolute(path: &str) -> bool {
    path.strip_prefix('/').is_some_and(|rest| rest.split('/').all(|part| !matches!(part, "" | "." | "..")))
        && !path.chars().any(char::is_control)
}

impl std::fmt::Display for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::UnixUid(uid) => write!(f, "unix:uid:{uid}"),
            Self::UnixGid(gid) => write!(f, "unix:gid:{gid}"),
            Self::UnixPath(path) => write!(f, "unix:path:{path}"),
            Self::UnixSha256(hash) => write!(f, "unix:sha256:{}", types::SpkiHash(*hash)),
            Self::Managed(text) => f.write_str(text),
            Self::Node { variable, value } => write!(f, "node:{variable}:{value}"),
        }
    }
}

impl std::fmt::Debug for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

impl std::str::FromStr for Selector {
    type Err = Refusal;
    fn from_str(text: &str) -> Result<Self, Refusal> {
        Self::parse(text)
    }
}

impl TryFrom<String> for Selector {
    type Error = Refusal;
    fn try_from(text: String) -> Result<Self, Refusal> {
        Self::parse(&text)
    }
}

impl From<Selector> for String {
    fn from(selector: Selector) -> Self {
        selector.to_string()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn one_property_has_one_spelling() {
        let hash = format!("unix:sha256:{}", "0f".repeat(32));
        let container = format!("container:id:{}", "0f".repeat(32));
        for good in [
            "unix:uid:0",
            "unix:gid:4294967295",
            "unix:path:/usr/bin/x",
            "unix:path:/a b/ä",
            &hash,
            &container,
            "systemd:unit:app@blue.service",
            "k8s:ns:pay",
            "k8s:label:app.kubernetes.io/name:api",
        ] {
            assert_eq!(Selector::parse(good).expect(good).to_string(), good);
        }
        for bad in [
            "",
            "unix",
            "unix:uid",
            "unix:uid:",
            "unix:uid:01",
            "unix:uid:+1",
            "unix:uid:-1",
            "unix:uid:4294967296",
            "unix:uid: 1",
            "UNIX:uid:1",
            "unix:user:bob",
            "k8s:ns:",
            "k8s:ns:a/b",
            "k8s:node:a",
            "k8s:label:app",
            "k8s:label:a/b/c:d",
            "systemd:unit:nginx",
            "systemd:unit:.service",
            "systemd:unit:a/b.service",
            "container:id:0f",
            "unix:path:bin/x",
            "unix:path:",
            "unix:path:/",
            "unix:path:/a//b",
            "unix:path:/a/../b",
            "unix:path:/a/",
            "unix:path:/./a",
            "unix:path:/a\n",
            "unix:path:/a\0",
            "unix:sha256:00",
            &hash.to_uppercase(),
            &format!("unix:sha256:{}", "0G".repeat(32)),
            &format!("unix:path:/{}", "a".repeat(SELECTOR_BYTES_MAX)),
        ] {
            assert_eq!(Selector::parse(bad).expect_err(bad).reason, Reason::InvalidArgument, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn what_parses_prints_the_same(text in "((unix:(uid|gid|path|sha256)|k8s:(ns|label)|systemd:unit):)?[ -~]{0,70}") {
            if let Ok(selector) = Selector::parse(&text) {
                prop_assert_eq!(selector.to_string(), text);
            }
        }

        #[test]
        fn stored_selectors_come_back(uid: u32, hash: [u8; 32], path in "(/[a-z]{1,8}){1,4}") {
            let set: BTreeSet<_> =
                [Selector::UnixUid(uid), Selector::UnixSha256(hash), Selector::UnixPath(path)].into();
            let bytes = postcard::to_stdvec(&set).expect("encodes");
            prop_assert_eq!(postcard::from_bytes::<BTreeSet<Selector>>(&bytes).expect("decodes"), set);
        }
    }
}
