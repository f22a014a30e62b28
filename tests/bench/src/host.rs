//! Describes the properties of this machine that affect the results. The host name is omitted because results are
//! published.

use std::path::Path;

/// Returns human-readable name-value pairs that describe the machine.
pub(crate) fn describe(dir: &Path) -> Vec<(&'static str, String)> {
    let read_field = |path: &str, key: &str| {
        let text = std::fs::read_to_string(path).unwrap_or_default();
        let line = text.lines().find_map(|line| line.strip_prefix(key));
        line.map_or_else(|| "unknown".to_owned(), |rest| rest.trim_start_matches([' ', '\t', ':']).to_owned())
    };
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    vec![
        ("processor", format!("{}, {cores} usable", read_field("/proc/cpuinfo", "model name"))),
        ("memory", read_field("/proc/meminfo", "MemTotal")),
        ("kernel", std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()),
        ("file system", file_system(dir)),
        (
            "1-minute load average at start",
            std::fs::read_to_string("/proc/loadavg").map_or_else(|_| "unknown".to_owned(), one_minute_load),
        ),
        ("date", time::OffsetDateTime::now_utc().date().to_string()),
    ]
}

/// Returns the first field of `/proc/loadavg`. Wall-clock rates are unreliable unless it is close to 0.
fn one_minute_load(loads: String) -> String {
    loads.split(' ').next().unwrap_or_default().to_owned()
}

/// Returns the file system type of the mount that contains `dir`, which is the mount with the longest matching path.
fn file_system(dir: &Path) -> String {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mount = |line: &str| {
        let mut fields = line.split(' ').skip(1).map(str::to_owned);
        Some((fields.next()?, fields.next()?))
    };
    let containing = mounts.lines().filter_map(mount).filter(|(mount_point, _)| dir.starts_with(mount_point));
    containing.max_by_key(|(mount_point, _)| mount_point.len()).map_or_else(|| "unknown".to_owned(), |(_, kind)| kind)
}
