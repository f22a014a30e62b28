//! Derives the systemd unit, or the container ID and pod UID, of a process from its control group (cgroups(7)). See
//! `docs/spec/workload-api.md`.

use ca::Selector;

/// Returns the selector for the process's topmost cgroup, skipping the root and grouping cgroups such as slices.
///
/// Cgroups nested below that one are ignored, because its processes can create them under any name. A system container
/// (`lxc.payload.c1`, `machine-c1.scope`) yields no selector, and neither do the cgroups inside it.
pub(crate) fn parse_selector(cgroup: &str) -> Option<Selector> {
    let group_name = unified_path(cgroup)?.split('/').find(|group| !is_grouping_cgroup(group))?;
    unit_selector(group_name).or_else(|| container_selector(group_name))
}

/// Returns the UID of the Kubernetes pod whose cgroup is the parent of the one that [`parse_selector`] uses. The
/// kubelet names it `pod{uid}`, or `kubepods-…-pod{uid}.slice` with `_` in place of `-`.
#[must_use]
pub fn parse_pod_uid(cgroup: &str) -> Option<String> {
    let parent = unified_path(cgroup)?.split('/').take_while(|group| is_grouping_cgroup(group)).last()?;
    let uid = match parent.strip_suffix(".slice") {
        Some(slice) => slice.rsplit_once("-pod")?.1.replace('_', "-"),
        None => parent.strip_prefix("pod")?.to_owned(),
    };
    let is_uid = !uid.is_empty() && uid.chars().all(|c| c.is_ascii_hexdigit() || c == '-');
    is_uid.then_some(uid)
}

/// Returns the path in the cgroup v2 hierarchy. The v1 hierarchies are not used, because they can disagree.
fn unified_path(cgroup: &str) -> Option<&str> {
    cgroup.lines().find_map(|line| line.strip_prefix("0::"))
}

/// Returns whether the cgroup only groups others: a systemd slice, or its equivalent where the runtime creates cgroups
/// itself (`/docker/{id}`, `/kubepods/burstable/pod{uid}/{id}`).
fn is_grouping_cgroup(group: &str) -> bool {
    let is_pod = group.starts_with("pod") && !group.contains('.');
    is_pod
        || group.ends_with(".slice")
        || matches!(group, "" | ".." | "docker" | "kubepods" | "burstable" | "besteffort")
}

fn unit_selector(group: &str) -> Option<Selector> {
    Selector::parse(&format!("systemd:unit:{group}")).ok()
}

/// Parses a container ID from a cgroup name. Runtimes use the bare ID, or add a prefix and `.scope`, as in
/// `cri-containerd-{id}.scope`.
fn container_selector(group: &str) -> Option<Selector> {
    let name = group.strip_suffix(".scope").unwrap_or(group);
    let id = name.rsplit(['-', ':']).next()?;
    Selector::parse(&format!("container:id:{id}")).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selector_text(cgroup: &str) -> Option<String> {
        parse_selector(cgroup).map(|selector| selector.to_string())
    }

    #[test]
    fn detects_systemd_units_and_containers() {
        let id = "0f".repeat(32);
        let expected = Some(format!("container:id:{id}"));
        assert_eq!(selector_text("0::/system.slice/nginx.service\n").as_deref(), Some("systemd:unit:nginx.service"));
        assert_eq!(selector_text(&format!("0::/system.slice/docker-{id}.scope\n")), expected);
        assert_eq!(selector_text(&format!("0::/docker/{id}\n")), expected);
        assert_eq!(selector_text(&format!("0::/kubepods/burstable/pod1a-2b/{id}\n")), expected);
        let pod = "kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod1a_2b.slice";
        assert_eq!(selector_text(&format!("0::/{pod}/cri-containerd-{id}.scope\n")), expected);
        assert_eq!(
            selector_text(&format!("0::/../{pod}/crio-{id}.scope/init\n")),
            expected,
            "path as seen from another cgroup namespace"
        );
    }

    #[test]
    fn pod_uid_comes_only_from_the_parent_of_the_container() {
        let id = "0f".repeat(32);
        for (path, expected) in [
            (format!("kubepods/burstable/pod1a-2b/{id}"), Some("1a-2b")),
            (format!("../../pod1a-2b/{id}"), Some("1a-2b")),
            (format!("kubepods.slice/kubepods-pod1a_2b.slice/cri-containerd-{id}.scope"), Some("1a-2b")),
            (format!("kubepods/pod1a-2b/{id}/pod3c-4d/{id}"), Some("1a-2b")),
            (format!("docker/{id}/kubepods/pod3c-4d/{id}"), None),
            (format!("user.slice/user@1000.service/kubepods-pod3c_4d.slice/{id}"), None),
            (format!("podman/{id}"), None),
        ] {
            assert_eq!(parse_pod_uid(&format!("0::/{path}\n")).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn ignores_nested_cgroup_names() {
        let id = "0f".repeat(32);
        let forged = format!("0::/user.slice/user-1000.slice/user@1000.service/docker-{id}.scope/nginx.service\n");
        assert_eq!(selector_text(&forged).as_deref(), Some("systemd:unit:user@1000.service"));
        for system in ["lxc.payload.c1", "lxc/c1", "machine.slice/machine-c1.scope/payload"] {
            for forged in [format!("system.slice/docker-{id}.scope"), "system.slice/nginx.service".to_owned()] {
                assert_eq!(selector_text(&format!("0::/{system}/{forged}\n")), None, "{system}");
            }
        }
        for unmanaged in ["", "0::/\n", "0::/user.slice/session-1.scope\n", "3:pids:/system.slice/nginx.service\n"] {
            assert_eq!(selector_text(unmanaged), None, "{unmanaged}");
        }
    }
}
