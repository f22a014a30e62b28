//! Derives the systemd unit or container ID of a process from its control group (cgroups(7)). See
//! `docs/spec/workload-api.md`.

use ca::Selector;

/// Returns the selector for the process's topmost cgroup, skipping the root and grouping cgroups such as slices.
///
/// Cgroups nested below that one are ignored, because its processes can create them under any name. A system container
/// (`lxc.payload.c1`, `machine-c1.scope`) yields no selector, and neither do the cgroups inside it.
pub(crate) fn parse_selector(cgroup: &str) -> Option<Selector> {
    // Use only the unified cgroup v2 hierarchy, because v1 hierarchies can disagree with each other.
    let path = cgroup.lines().find_map(|line| line.strip_prefix("0::"))?;
    let group_name = path.split('/').find(|group| !is_grouping_cgroup(group))?;
    unit_selector(group_name).or_else(|| container_selector(group_name))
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
