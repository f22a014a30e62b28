//! Reads the memory of a running process through `/proc`, as a debugger running as root would.

use std::fs::File;
use std::io::Error;
use std::os::unix::fs::FileExt as _;

const PAGE_BYTES: usize = 4_096;

/// One memory mapping of a process, with a copy of its contents.
pub(crate) struct Mapping {
    /// The mapping's line in `/proc/PID/maps`.
    pub(crate) name: String,
    /// The mapping's kernel flags (`VmFlags` in proc(5)).
    flags: Vec<String>,
    /// The mapping's contents, with one page for each run of zeroed pages, because the allocator reserves far more than
    /// it uses. Empty for `memfd_secret` pages, which no other process can read.
    pub(crate) bytes: Vec<u8>,
}

impl Mapping {
    /// Returns whether the mapping is suitable for secrets: never swapped, excluded from core dumps, and not inherited
    /// by child processes.
    pub(crate) fn is_locked(&self) -> bool {
        let has_flag = |expected: &str| self.flags.iter().any(|flag| flag == expected);
        // `memfd_secret` pages are never swapped, but Linux 7.3 no longer reports the `lo` flag for them.
        (has_flag("lo") || self.name.ends_with(" /secretmem (deleted)")) && has_flag("dd") && has_flag("dc")
    }
}

/// Returns every writable mapping of the process. Fails if the caller is not permitted to read its memory.
pub(crate) fn read_mappings(pid: u32) -> Result<Vec<Mapping>, Error> {
    let memory = File::open(format!("/proc/{pid}/mem"))?;
    let smaps = std::fs::read_to_string(format!("/proc/{pid}/smaps"))?;
    let mut mappings: Vec<(std::ops::Range<u64>, Mapping)> = Vec::new();
    for line in smaps.lines() {
        if let Some(flags) = line.strip_prefix("VmFlags:") {
            if let Some((_, mapping)) = mappings.last_mut() {
                mapping.flags = flags.split_whitespace().map(str::to_owned).collect();
            }
        } else if let Some(range) = range(line) {
            mappings.push((range, Mapping { name: line.to_owned(), flags: Vec::new(), bytes: Vec::new() }));
        }
    }
    mappings.retain(|(_, mapping)| mapping.flags.iter().any(|flag| flag == "wr"));
    for (range, mapping) in &mut mappings {
        let mut page = [0; PAGE_BYTES];
        let mut follows_zeros = false;
        for address in range.clone().step_by(PAGE_BYTES) {
            // Treat a mapping as empty if it was unmapped in the meantime or is inaccessible to debuggers.
            if memory.read_exact_at(&mut page, address).is_err() {
                mapping.bytes.clear();
                break;
            }
            let is_zeros = page == [0; PAGE_BYTES];
            if !(is_zeros && follows_zeros) {
                mapping.bytes.extend_from_slice(&page);
            }
            follows_zeros = is_zeros;
        }
    }
    Ok(mappings.into_iter().map(|(_, mapping)| mapping).collect())
}

fn range(line: &str) -> Option<std::ops::Range<u64>> {
    let (start, end) = line.split_whitespace().next()?.split_once('-')?;
    Some(u64::from_str_radix(start, 16).ok()?..u64::from_str_radix(end, 16).ok()?)
}
