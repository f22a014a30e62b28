//! Translates SPIRE's selectors. A translation must not match any process that the original does not match.

use super::Problem;
use super::export::SpireSelector;

/// Returns the equivalent selector. The cluster validates its value.
pub(super) fn translate(SpireSelector { plugin, value }: &SpireSelector) -> Result<String, Problem> {
    let problem = |reason: &str, fix: &str| Err(Problem::new(format!("selector `{plugin}:{value}` {reason}"), fix));
    let (kind, argument) = value.split_once(':').unwrap_or((value.as_str(), ""));
    let prefix = match (plugin.as_str(), kind) {
        ("unix", "uid") => "unix:uid",
        ("unix", "path") => "unix:path",
        // Chancery ignores the case of a hash, but SPIRE does not.
        ("unix", "sha256") if argument.bytes().any(|byte| byte.is_ascii_uppercase()) => {
            return problem("never matches in SPIRE", "write the hash in lowercase");
        }
        ("unix", "sha256") => "unix:sha256",
        ("systemd", "id") => "systemd:unit",
        ("k8s", "ns") => "k8s:ns",
        ("k8s", "sa") => "k8s:sa",
        ("k8s", "pod-name") => "k8s:pod",
        ("k8s", "container-name") => "k8s:container",
        ("k8s", "pod-label") => "k8s:label",
        ("unix", "gid" | "supplementary_gid" | "group" | "supplementary_group") => {
            return problem(
                "has no exact equivalent: Chancery's `unix:gid` matches the primary and the supplementary groups",
                "if that is acceptable, create the entry with `--selector unix:gid:GID`",
            );
        }
        ("unix", "user") => return problem("names a user", "replace it with the user's `unix:uid`"),
        ("systemd", "fragment_path") => return problem("names a unit file", "replace it with the unit's `systemd:id`"),
        ("k8s", "pod-uid") => {
            return problem("names one pod by its UID", "register the workload by `k8s:ns` and `k8s:sa` instead");
        }
        ("k8s", "node-name") => {
            return problem("names a node", "remove it, and map the entry's parent to that node's agent");
        }
        ("docker", _) => {
            return problem(
                "has no equivalent: the agent does not query Docker",
                "create the entry with `unix:uid`, `unix:sha256` or `container:id` selectors",
            );
        }
        _ => return problem("has no equivalent", "create the entry with the selectors of `chancery entry create -h`"),
    };
    if argument.contains(['{', '}']) {
        return problem("has a brace, which starts a variable in Chancery", "use another selector");
    }
    Ok(format!("{prefix}:{argument}"))
}
