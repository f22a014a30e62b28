//! Selectors: attested properties of a process. They come from the kernel, from the service or container manager, or
//! from the attestation of the host's agent.
//!
//! This module only defines and parses selectors. The agent performs the attestation.

use serde::{Deserialize, Serialize};
use types::{GroupName, Refusal};

use crate::limits::SELECTOR_BYTES_MAX;
use crate::template::{is_valid_value, is_variable_name};

/// One attested property of a process. Each selector has exactly one canonical text form.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Selector {
    /// `unix:uid:1000`: the effective user ID.
    UnixUid(u32),
    /// `unix:gid:1000`: the effective group ID, or a supplementary one.
    UnixGid(u32),
    /// `unix:path:/usr/bin/app`: the absolute path of the executable.
    UnixPath(String),
    /// `unix:sha256:{64 hex digits}`: the SHA-256 of the executable.
    UnixSha256([u8; 32]),
    /// Any other property of a process, such as `systemd:unit:nginx.service`, `unix:user:nginx` or `k8s:ns:pay`, or the
    /// group of its agent. Holds the full selector text.
    Managed(String),
    /// `node:zone:eu-1`: a value that an attestor verified when the host's agent enrolled.
    Node {
        /// The name of the attestor's variable.
        variable: String,
        /// The value bound to the variable.
        value: String,
    },
}

/// A kind of `Selector::Managed`.
struct ManagedKind {
    prefix: &'static str,
    /// Whether a process has at most one value, or one for each label key, so that a variable can stand for it.
    is_single: bool,
    is_valid: fn(&str) -> bool,
    /// The expected format, for error messages.
    format: &'static str,
}

const fn single(prefix: &'static str, is_valid: fn(&str) -> bool, format: &'static str) -> ManagedKind {
    ManagedKind { prefix, is_single: true, is_valid, format }
}

const fn multiple(prefix: &'static str, is_valid: fn(&str) -> bool, format: &'static str) -> ManagedKind {
    ManagedKind { prefix, is_single: false, is_valid, format }
}

static MANAGED_KINDS: [ManagedKind; 23] = [
    single("systemd:unit:", is_service_name, "a systemd service, such as `nginx.service`"),
    single("container:id:", is_container_id, "a container ID of 64 hexadecimal digits"),
    single("k8s:ns:", is_valid_value, "a Kubernetes namespace"),
    single("k8s:sa:", is_valid_value, "a service account"),
    single("k8s:pod:", is_valid_value, "a pod name"),
    single("k8s:container:", is_valid_value, "a container name"),
    single("k8s:label:", is_label, "a pod label in the form `KEY:VALUE`"),
    single("k8s:pod-uid:", is_valid_value, "a pod's UID"),
    single("k8s:node-name:", is_valid_value, "a node name"),
    multiple("k8s:container-image:", is_text, "an image name or ID"),
    multiple("k8s:pod-image:", is_text, "an image name or ID"),
    multiple("k8s:pod-init-image:", is_text, "an image name or ID"),
    multiple("k8s:pod-owner:", is_pair, "`KIND:NAME`"),
    multiple("k8s:pod-owner-uid:", is_pair, "`KIND:UID`"),
    single("docker:label:", is_pair, "a container label in the form `KEY:VALUE`"),
    multiple("docker:env:", is_text, "an environment variable in the form `NAME=VALUE`"),
    single("docker:image_id:", is_text, "the image name that the container was created from"),
    single("unix:user:", is_text, "a user name"),
    single("unix:group:", is_text, "a group name"),
    single("unix:primary_gid:", is_number, "a decimal number"),
    multiple("unix:supplementary_group:", is_text, "a group name"),
    multiple("unix:supplementary_gid:", is_number, "a decimal number"),
    multiple(AGENT_GROUP_PREFIX, is_group_name, "the name of a group of agents"),
];

/// The prefixes that a label's key and value follow.
pub(crate) const LABEL_PREFIXES: [&str; 2] = ["k8s:label:", "docker:label:"];
const AGENT_GROUP_PREFIX: &str = "agent:group:";

impl Selector {
    /// Parses the text form.
    ///
    /// # Errors
    /// Returns `InvalidArgument` with a description of the accepted format.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(invalid_selector(text, "it is too long"));
        }
        // Hexadecimal is case-insensitive, and some tools print it in uppercase.
        let is_hexadecimal = text.starts_with("unix:sha256:") || text.starts_with("container:id:");
        let lowercase = is_hexadecimal.then(|| text.to_ascii_lowercase());
        let text = lowercase.as_deref().unwrap_or(text);
        if let Some(node_selector) = text.strip_prefix("node:") {
            let parts = node_selector
                .split_once(':')
                .filter(|(variable, value)| is_variable_name(variable) && is_valid_value(value));
            let node =
                |(variable, value): (&str, &str)| Self::Node { variable: variable.to_owned(), value: value.to_owned() };
            return parts.map(node).ok_or_else(|| {
                invalid_selector(text, "use `node:VARIABLE:VALUE`, with a variable of the agent's attestor")
            });
        }
        if let Some(ManagedKind { prefix, is_valid, format, .. }) = managed_kind(text) {
            let value = text.strip_prefix(prefix).filter(|value| is_valid(value));
            return value
                .map(|_| Self::Managed(text.to_owned()))
                .ok_or_else(|| invalid_selector(text, &format!("`{prefix}` must be followed by {format}")));
        }
        let (kind, value) = text.strip_prefix("unix:").and_then(|rest| rest.split_once(':')).ok_or_else(|| {
            invalid_selector(
                text,
                "use one that docs/spec/identities.md lists, such as `unix:uid:N`, `unix:user:NAME`, `unix:path:/…`, \
                 `systemd:unit:…`, `k8s:sa:…` or `docker:label:KEY:VALUE`",
            )
        })?;
        match kind {
            "uid" => parse_number(value)
                .map(Self::UnixUid)
                .ok_or_else(|| invalid_selector(text, "the UID must be a decimal number")),
            "gid" => parse_number(value)
                .map(Self::UnixGid)
                .ok_or_else(|| invalid_selector(text, "the GID must be a decimal number")),
            "path" if is_canonical_path(value) => Ok(Self::UnixPath(value.to_owned())),
            "path" => Err(invalid_selector(text, "the path must be absolute and have no empty, `.` or `..` segments")),
            "sha256" => types::SpkiHash::from_hex(value)
                .map(|hash| Self::UnixSha256(hash.0))
                .ok_or_else(|| invalid_selector(text, "the SHA-256 hash must be 64 hexadecimal digits")),
            _ => Err(invalid_selector(
                text,
                "`unix:` must be followed by a property such as `uid`, `user`, `gid`, `path` or `sha256`",
            )),
        }
    }

    /// Returns the property without its value, such as `unix:uid`, `k8s:label:app` or `node:zone`.
    #[must_use]
    pub fn kind(&self) -> String {
        let text = self.to_string();
        let segments = if LABEL_PREFIXES.iter().any(|prefix| text.starts_with(prefix)) { 3 } else { 2 };
        text.split(':').take(segments).collect::<Vec<_>>().join(":")
    }

    /// Returns whether this is a `Managed` selector of which a process can have several, such as an image.
    #[must_use]
    pub fn is_multivalued(&self) -> bool {
        matches!(self, Self::Managed(text) if !allows_variable(text))
    }

    /// Returns the selector that every process has on the agents in a group.
    #[must_use]
    pub fn for_agent_group(group: &GroupName) -> Self {
        Self::Managed(format!("{AGENT_GROUP_PREFIX}{group}"))
    }

    /// Returns the group whose agents this selects, if it is an `agent:group` selector.
    #[must_use]
    pub fn agent_group(&self) -> Option<GroupName> {
        let Self::Managed(text) = self else { return None };
        GroupName::parse(text.strip_prefix(AGENT_GROUP_PREFIX)?).ok()
    }
}

/// Returns whether a pattern of a `Selector::Managed` may have a variable.
pub(crate) fn allows_variable(pattern: &str) -> bool {
    managed_kind(pattern).is_some_and(|kind| kind.is_single)
}

fn managed_kind(text: &str) -> Option<&'static ManagedKind> {
    MANAGED_KINDS.iter().find(|kind| text.starts_with(kind.prefix))
}

/// Returns true for any printable text without braces, which mark variables.
fn is_text(text: &str) -> bool {
    !text.is_empty() && !text.chars().any(|c| c.is_control() || matches!(c, '{' | '}'))
}

/// Returns true for `KEY:VALUE`. The value may be empty.
fn is_pair(text: &str) -> bool {
    is_text(text) && text.split_once(':').is_some_and(|(key, _)| !key.is_empty())
}

fn is_number(text: &str) -> bool {
    parse_number(text).is_some()
}

fn is_group_name(text: &str) -> bool {
    GroupName::parse(text).is_ok()
}

/// Returns true for a valid systemd service name. Braces are excluded because they mark variables.
fn is_service_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":-_.\\@".contains(&byte);
    text.strip_suffix(".service").is_some_and(|name| !name.is_empty() && name.bytes().all(is_plain))
}

fn is_container_id(text: &str) -> bool {
    types::SpkiHash::from_hex(text).is_some()
}

/// Returns true for a valid `KEY:VALUE` label. Kubernetes allows a prefix in the key, as in
/// `app.kubernetes.io/name:api`.
fn is_label(text: &str) -> bool {
    let is_key = |key: &str| key.split('/').all(is_valid_value) && key.split('/').count() <= 2;
    text.split_once(':').is_some_and(|(key, value)| is_key(key) && is_valid_value(value))
}

fn invalid_selector(text: &str, hint: &str) -> Refusal {
    let excerpt: String = text.chars().take(120).collect();
    Refusal::invalid(format!("invalid selector `{excerpt}`: {hint}"))
}

/// Parses a decimal number in canonical form, without a sign or leading zeros.
fn parse_number(text: &str) -> Option<u32> {
    let value: u32 = text.parse().ok()?;
    (value.to_string() == text).then_some(value)
}

/// Returns true if the kernel could report this path for an executable. Such a path has no empty, `.` or `..` segments,
/// so an entry that had them would silently match nothing.
fn is_canonical_path(path: &str) -> bool {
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

types::string_conversions!(Selector, Refusal);

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use types::Reason;

    use super::*;

    #[test]
    fn selectors_have_canonical_form() {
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
            "unix:user:svc$",
            "docker:label:com.example.empty:",
            "k8s:container-image:registry.example/api@sha256:0f",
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
            "unix:user:",
            "unix:supplementary_gid:01",
            "docker:label:app",
            "agent:group:Web",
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
        fn selector_round_trips_through_text(text in "((unix:(uid|gid|path|sha256)|k8s:(ns|label)|systemd:unit):)?[ -~]{0,70}") {
            if let Ok(selector) = Selector::parse(&text) {
                prop_assert_eq!(selector.to_string(), text);
            }
        }

        #[test]
        fn selectors_round_trip_through_postcard(uid: u32, hash: [u8; 32], path in "(/[a-z]{1,8}){1,4}") {
            let set: BTreeSet<_> =
                [Selector::UnixUid(uid), Selector::UnixSha256(hash), Selector::UnixPath(path)].into();
            let bytes = postcard::to_stdvec(&set).expect("encodes");
            prop_assert_eq!(postcard::from_bytes::<BTreeSet<Selector>>(&bytes).expect("decodes"), set);
        }
    }
}
