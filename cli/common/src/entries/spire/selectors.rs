//! Translates SPIRE's selectors. A translation must not match any process that the original does not match.

use super::Problem;
use super::export::SpireSelector;

/// Returns the equivalent selector.
pub(super) fn translate(SpireSelector { plugin, value }: &SpireSelector) -> Result<String, Problem> {
    let problem = |reason: &str, fix: &str| Err(Problem::new(format!("selector `{plugin}:{value}` {reason}"), fix));
    let (kind, argument) = value.split_once(':').unwrap_or((value.as_str(), ""));
    let prefix = match (plugin.as_str(), kind) {
        // Chancery's `unix:gid` also matches the supplementary groups.
        ("unix", "gid") => "unix:primary_gid",
        // Chancery ignores the case of a hash, but SPIRE does not.
        ("unix", "sha256") if argument.bytes().any(|byte| byte.is_ascii_uppercase()) => {
            return problem("never matches in SPIRE", "write the hash in lowercase");
        }
        ("unix", "uid" | "user" | "group" | "supplementary_gid" | "supplementary_group" | "path" | "sha256")
        | ("k8s", "ns" | "sa" | "pod-uid" | "node-name" | "pod-owner" | "pod-owner-uid")
        | ("k8s", "container-image" | "pod-image" | "pod-init-image")
        | ("docker", "label" | "env" | "image_id") => &format!("{plugin}:{kind}"),
        ("systemd", "id") => "systemd:unit",
        ("k8s", "pod-name") => "k8s:pod",
        ("k8s", "container-name") => "k8s:container",
        ("k8s", "pod-label") => "k8s:label",
        ("systemd", "fragment_path") => return problem("names a unit file", "replace it with the unit's `systemd:id`"),
        _ => return problem("has no equivalent", "create the entry with the selectors of `chancery entry create -h`"),
    };
    if argument.contains(['{', '}']) {
        return problem("has a brace, which starts a variable in Chancery", "use another selector");
    }
    let selector = format!("{prefix}:{argument}");
    match ca::Selector::parse(&selector) {
        Ok(_) => Ok(selector),
        Err(refusal) => Err(Problem::new(refusal.message, "use another selector")),
    }
}
