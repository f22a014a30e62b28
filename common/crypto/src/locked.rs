//! Secrets in memory that is never swapped, included in core dumps or inherited by child processes.
//!
//! Each page is a `memfd_secret(2)` mapping, which is also removed from the kernel's direct map. If the kernel lacks
//! that, the page is anonymous memory with `mlock(2)`, `MADV_DONTDUMP` and `MADV_DONTFORK`. Both kinds count against
//! `RLIMIT_MEMLOCK`, so a page of any size is divided into blocks of 128 slots of 32 bytes, and a secret occupies
//! consecutive slots of one block. If neither kind is available, allocation fails instead of using ordinary memory.
//!
//! Other systems, which run only clients, get `mlock(2)` alone.
//!
//! This does not protect against root, or against a debugger running as the same user.
#![expect(unsafe_code, reason = "mapping and locking pages has no safe API; each block has a SAFETY comment")]

use std::{io, ptr::NonNull};

use parking_lot::{Mutex, MutexGuard};
use zeroize::Zeroize as _;

const SLOT_BYTES: usize = 32;
/// Each slot corresponds to one bit of a `u128`.
const SLOTS_PER_BLOCK: usize = 128;
const BLOCK_BYTES: usize = SLOT_BYTES * SLOTS_PER_BLOCK;
#[cfg(target_os = "linux")]
const LOCKED_PAGE_ADVICE: &[libc::c_int] = &[libc::MADV_DONTDUMP, libc::MADV_DONTFORK];
#[cfg(not(target_os = "linux"))]
const LOCKED_PAGE_ADVICE: &[libc::c_int] = &[];

/// Secret bytes in locked memory, zeroized on drop.
pub struct LockedBytes {
    bytes: NonNull<[u8]>,
    block: usize,
    slots: u128,
}

/// A 32-byte secret in locked memory, zeroized on drop.
pub struct LockedSecret(LockedBytes);

/// No more memory can be locked.
#[derive(Debug, thiserror::Error)]
#[error("cannot lock memory for keys: {0}; raise RLIMIT_MEMLOCK (`LimitMEMLOCK=` in systemd, `ulimit -l`)")]
pub struct LockError(#[from] io::Error);

impl LockedBytes {
    /// Maximum length of a secret: one block.
    pub const BYTES_MAX: usize = BLOCK_BYTES;

    /// Copies 1 to [`Self::BYTES_MAX`] bytes into locked memory.
    ///
    /// # Errors
    /// Fails if the length is out of range, or a new page is needed and cannot be locked.
    pub fn new(bytes: &[u8]) -> Result<Self, LockError> {
        let mut arena = arena();
        let secret = arena.allocate(bytes.len())?;
        // Copy between pointers, because writing a value could leave a copy on the stack.
        // SAFETY: the slots are in a live mapping, hold `bytes.len()` bytes and need no alignment. They were just
        // allocated under the lock, so nothing else reads or writes them.
        unsafe { secret.bytes.cast().copy_from_nonoverlapping(NonNull::from(bytes).cast::<u8>(), bytes.len()) };
        Ok(secret)
    }

    /// Returns the bytes of locked memory that the secret uses: its length rounded up to 32-byte slots, or a whole
    /// block if that is more than half a block.
    #[must_use]
    pub fn footprint(&self) -> usize {
        let bytes = self.expose().len().div_ceil(SLOT_BYTES).saturating_mul(SLOT_BYTES);
        if bytes > BLOCK_BYTES / 2 { BLOCK_BYTES } else { bytes }
    }

    /// Returns the secret bytes. The caller must not copy them to memory that is not zeroized.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        // SAFETY: pages are never unmapped, `self` owns the slots until drop, and nothing writes to them while `self`
        // is borrowed.
        unsafe { self.bytes.as_ref() }
    }
}

impl LockedSecret {
    /// Copies the bytes into locked memory.
    ///
    /// # Errors
    /// Fails if a new page is needed and cannot be locked.
    pub fn new(bytes: &[u8; SLOT_BYTES]) -> Result<Self, LockError> {
        LockedBytes::new(bytes).map(Self)
    }

    /// Returns the secret bytes. The caller must not copy them to memory that is not zeroized.
    #[must_use]
    #[expect(clippy::expect_used, reason = "the constructor takes exactly this many bytes")]
    pub fn expose(&self) -> &[u8; SLOT_BYTES] {
        self.0.expose().try_into().expect("the secret fills exactly one slot")
    }
}

impl Drop for LockedBytes {
    fn drop(&mut self) {
        let mut arena = arena();
        // SAFETY: as in `expose`, and `&mut self` makes this the only reference. `zeroize` writes are not optimized
        // away.
        unsafe { self.bytes.as_mut() }.zeroize();
        arena.release(self.block, self.slots);
    }
}

// SAFETY: the slots belong to exactly one `LockedBytes`, are read only through `&self`, and are written only by `new`
// and `drop`. Nothing is tied to the allocating thread.
unsafe impl Send for LockedBytes {}
// SAFETY: as above; shared references only read.
unsafe impl Sync for LockedBytes {}

impl std::fmt::Debug for LockedBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LockedBytes({} bytes, redacted)", self.expose().len())
    }
}

impl std::fmt::Debug for LockedSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LockedSecret(redacted)")
    }
}

/// Checks that `bytes` of memory can be locked in addition to what is locked now. The memory is released again.
///
/// # Errors
/// If the kernel refuses. This asks the kernel instead of reading `RLIMIT_MEMLOCK`, which `CAP_IPC_LOCK` overrides.
pub fn check_lockable(bytes: usize) -> Result<(), LockError> {
    // Hold the arena lock, so that concurrent checks do not use up each other's share of `RLIMIT_MEMLOCK`.
    let _arena = arena();
    let mut pages = Vec::new();
    let locked = (0..bytes.div_ceil(page_bytes())).try_for_each(|_| map_locked().map(|page| pages.push(page)));
    pages.into_iter().for_each(unmap);
    Ok(locked?)
}

/// All locked blocks of the process. The arena is global because `RLIMIT_MEMLOCK` is, and because a block must outlive
/// every secret in it.
struct Arena {
    blocks: Vec<Block>,
}

struct Block {
    base: NonNull<[u8; SLOT_BYTES]>,
    used: u128,
}

// SAFETY: `base` points to a process-wide mapping that is not tied to a thread.
unsafe impl Send for Block {}

static ARENA: Mutex<Arena> = Mutex::new(Arena { blocks: Vec::new() });

fn arena() -> MutexGuard<'static, Arena> {
    ARENA.lock()
}

impl Arena {
    fn allocate(&mut self, len: usize) -> Result<LockedBytes, LockError> {
        let slot_count = len.div_ceil(SLOT_BYTES);
        if !(1..=SLOTS_PER_BLOCK).contains(&slot_count) {
            let text = format!("cannot lock a secret of {len} bytes: the length must be 1 to {BLOCK_BYTES}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text).into());
        }
        if self.blocks.iter().all(|block| first_free_run(block.used, slot_count).is_none()) {
            self.grow()?;
        }
        let find_free = |(block_index, block): (usize, &mut Block)| {
            first_free_run(block.used, slot_count).map(|slot| (block_index, slot))
        };
        let location = self.blocks.iter_mut().enumerate().find_map(find_free);
        let (block_index, slot) = location.ok_or_else(|| io::Error::from(io::ErrorKind::OutOfMemory))?;
        let block = self.blocks.get_mut(block_index).ok_or_else(|| io::Error::from(io::ErrorKind::OutOfMemory))?;
        let slots = slot_mask(slot_count) << slot;
        block.used |= slots;
        // SAFETY: `first_free_run` found `slot_count` free slots starting at `slot`, so `slot + slot_count` ≤ 128 and
        // the `len` bytes are inside the block.
        let start = unsafe { block.base.add(slot as usize) }.cast::<u8>();
        Ok(LockedBytes { bytes: NonNull::slice_from_raw_parts(start, len), block: block_index, slots })
    }

    fn release(&mut self, block: usize, slots: u128) {
        if let Some(block) = self.blocks.get_mut(block) {
            block.used &= !slots;
        }
    }

    /// Maps one more page. Pages are never unmapped, because they are reused and unmapping would race with `expose`.
    fn grow(&mut self) -> Result<(), LockError> {
        let base = map_secret().or_else(|_| map_locked())?;
        self.blocks.extend(blocks_of(base.cast(), page_bytes()));
        Ok(())
    }
}

/// Divides the page of `len` bytes at `page` into empty blocks.
fn blocks_of(page: NonNull<u8>, len: usize) -> impl Iterator<Item = Block> {
    (0..len / BLOCK_BYTES).map(move |index| {
        let base = page.map_addr(|address| address.saturating_add(index * BLOCK_BYTES));
        Block { base: base.cast(), used: 0 }
    })
}

/// Returns the size of a page, which is the unit in which the kernel locks memory. On arm64 it can be 16 or 64 KiB.
fn page_bytes() -> usize {
    // SAFETY: the call takes no pointers, and only reads a constant of the system.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(bytes).unwrap_or(BLOCK_BYTES)
}

/// Returns a mask with the lowest `slots` bits set. `slots` must be 1 to 128.
const fn slot_mask(slots: usize) -> u128 {
    u128::MAX >> (SLOTS_PER_BLOCK - slots)
}

/// Returns the index of the first run of `slots` consecutive zero bits in `used`.
fn first_free_run(used: u128, slots: usize) -> Option<u32> {
    // Invariant: a bit of `starts` is set if a run of `width` free slots starts there.
    let mut starts = !used;
    let mut width = 1;
    while width < slots && starts != 0 {
        let step = width.min(slots - width);
        starts &= starts >> step;
        width += step;
    }
    (starts != 0).then(|| starts.trailing_zeros())
}

/// Maps a `memfd_secret(2)` page (Linux 5.14, enabled by default since 6.5). Such pages are always locked and never
/// dumped.
#[cfg(target_os = "linux")]
fn map_secret() -> io::Result<NonNull<libc::c_void>> {
    // SAFETY: the call takes only flags, and returns a new descriptor or −1.
    let fd = unsafe { libc::syscall(libc::SYS_memfd_secret, libc::O_CLOEXEC) };
    let fd = libc::c_int::try_from(fd).ok().filter(|fd| *fd >= 0).ok_or_else(io::Error::last_os_error)?;
    // SAFETY: this function owns `fd`, which is open. The mapping keeps the memory alive after `close`.
    let truncate_result = unsafe { libc::ftruncate(fd, page_bytes() as libc::off_t) };
    let mapped = if truncate_result == 0 { map(libc::MAP_SHARED, fd) } else { Err(io::Error::last_os_error()) };
    // SAFETY: this function owns `fd` and closes it exactly once.
    unsafe { libc::close(fd) };
    populate(apply_advice(mapped?, &[libc::MADV_DONTFORK])?)
}

#[cfg(not(target_os = "linux"))]
fn map_secret() -> io::Result<NonNull<libc::c_void>> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Makes the kernel allocate a `memfd_secret` page now, by writing to it with a system call.
///
/// Recent kernels charge the page to `RLIMIT_MEMLOCK` at the first write, not in `mmap`, and count all processes of the
/// user together. Past the limit, a write from user space would raise SIGBUS, whereas a system call fails with
/// `EFAULT`.
#[cfg(target_os = "linux")]
fn populate(base: NonNull<libc::c_void>) -> io::Result<NonNull<libc::c_void>> {
    // The raw system call, because the C library may implement `getrandom` in user space.
    // SAFETY: writes one byte to the start of a new mapping that nothing else points to.
    if unsafe { libc::syscall(libc::SYS_getrandom, base.as_ptr(), 1_usize, 0_usize) } != 1 {
        let error = io::Error::last_os_error();
        unmap(base);
        return Err(error);
    }
    Ok(base)
}

/// Maps an anonymous page that is locked and excluded from core dumps and child processes.
fn map_locked() -> io::Result<NonNull<libc::c_void>> {
    let base = map(libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1)?;
    // SAFETY: the range is the mapping created above.
    if unsafe { libc::mlock(base.as_ptr(), page_bytes()) } != 0 {
        let error = io::Error::last_os_error();
        unmap(base);
        return Err(error);
    }
    apply_advice(base, LOCKED_PAGE_ADVICE)
}

fn map(flags: libc::c_int, fd: libc::c_int) -> io::Result<NonNull<libc::c_void>> {
    // SAFETY: a new mapping at an address chosen by the kernel does not affect existing memory.
    let base =
        unsafe { libc::mmap(std::ptr::null_mut(), page_bytes(), libc::PROT_READ | libc::PROT_WRITE, flags, fd, 0) };
    NonNull::new(base).filter(|base| base.as_ptr() != libc::MAP_FAILED).ok_or_else(io::Error::last_os_error)
}

fn apply_advice(base: NonNull<libc::c_void>, advice: &[libc::c_int]) -> io::Result<NonNull<libc::c_void>> {
    for advice in advice {
        // SAFETY: this module owns the mapping, and neither advice changes its contents.
        if unsafe { libc::madvise(base.as_ptr(), page_bytes(), *advice) } != 0 {
            let error = io::Error::last_os_error();
            unmap(base);
            return Err(error);
        }
    }
    Ok(base)
}

fn unmap(base: NonNull<libc::c_void>) {
    // SAFETY: only called for a mapping that was never added to the arena, so nothing points to it.
    unsafe { libc::munmap(base.as_ptr(), page_bytes()) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_exclusive_and_reused() {
        let pattern = |n: usize| [u8::try_from(n % 251).expect("small"); 32];
        let mut secrets: Vec<_> = (0..1_000).map(|n| (n, LockedSecret::new(&pattern(n)).expect("locks"))).collect();
        secrets.retain(|(n, _)| n % 3 != 0);
        secrets.extend((2_000..2_200).map(|n| (n, LockedSecret::new(&pattern(n)).expect("locks"))));
        for (n, secret) in &secrets {
            assert_eq!(secret.expose(), &pattern(*n));
        }
        assert_eq!(format!("{:?}", secrets[0].1), "LockedSecret(redacted)");
    }

    #[test]
    fn variable_length_secrets_do_not_overlap() {
        let lens = [1, 31, 32, 33, 138, 1_218, 2_375, 4_095, BLOCK_BYTES];
        let pattern = |len: usize, round: usize| vec![u8::try_from((len + round) % 251).expect("small"); len];
        let mut secrets = Vec::new();
        for round in 0..20 {
            for len in lens {
                secrets.push((LockedBytes::new(&pattern(len, round)).expect("locks"), pattern(len, round)));
            }
            let mut at = 0;
            secrets.retain(|_| {
                at += 1;
                at % 3 != 0
            });
        }
        assert!(secrets.iter().all(|(secret, bytes)| secret.expose() == bytes.as_slice()));
        assert_eq!(format!("{:?}", secrets[0].0), "LockedBytes(1 bytes, redacted)");
        assert!(LockedBytes::new(&[]).is_err() && LockedBytes::new(&[0; BLOCK_BYTES + 1]).is_err());
    }

    #[test]
    fn blocks_cover_a_page_of_any_size() {
        for len in [4_096, 16_384, 65_536, page_bytes()] {
            let page = NonNull::<u8>::dangling();
            let offsets = blocks_of(page, len).map(|block| block.base.addr().get() - page.addr().get());
            assert!(offsets.eq((0..len).step_by(BLOCK_BYTES)), "{len}");
        }
    }

    #[test]
    fn first_free_run_matches_linear_search() {
        let reference = |used: u128, slots: usize| {
            (0..=SLOTS_PER_BLOCK - slots).find(|at| used & (slot_mask(slots) << at) == 0).map(|at| at as u32)
        };
        let mut used = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c834_u128;
        for round in 0..200_u32 {
            used = used.rotate_left(round).wrapping_mul(3) & used.rotate_right(7 * round % 128);
            for slots in [1, 2, 3, 5, 8, 39, 75, 127, 128] {
                assert_eq!(first_free_run(used, slots), reference(used, slots), "{used:x}, {slots}");
                assert_eq!(first_free_run(used & (u128::MAX << 80), slots), reference(used & (u128::MAX << 80), slots));
            }
        }
        assert_eq!(
            (first_free_run(0, 128), first_free_run(1, 128), first_free_run(u128::MAX, 1)),
            (Some(0), None, None)
        );
    }

    #[test]
    fn concurrent_allocation_and_drop_are_safe() {
        std::thread::scope(|scope| {
            for thread in 0..4_u8 {
                scope.spawn(move || {
                    for n in 0..500_u16 {
                        let mut bytes = [thread; 32];
                        bytes[..2].copy_from_slice(&n.to_be_bytes());
                        let secret = LockedSecret::new(&bytes).expect("locks");
                        assert_eq!(secret.expose(), &bytes);
                    }
                });
            }
        });
    }

    #[test]
    fn dropped_secret_is_zeroized() {
        let secret = LockedBytes::new(&[0x5a; 100]).expect("locks");
        let slots = secret.bytes;
        drop(secret);
        let _arena = arena();
        // SAFETY: pages are never unmapped, and holding the arena lock excludes all writers.
        let remaining = unsafe { slots.as_ref() };
        assert_ne!(&remaining[64..], [0x5a; 36], "all slots must be zeroized");
    }

    #[test]
    fn kernel_reports_flags_of_locked_pages() {
        check_page_flags(map_locked().expect("locks"), ["dd", "dc", "lo"]);
    }

    /// These pages are never swapped, but Linux 7.3 no longer reports `lo` for them.
    #[test]
    #[ignore = "needs a kernel with memfd_secret"]
    fn kernel_reports_flags_of_secret_pages() {
        check_page_flags(map_secret().expect("maps"), ["dd", "dc", "/secretmem"]);
    }

    /// Checks the VmFlags from proc(5): `dd` (not dumped), `dc` (not copied on fork) and `lo` (locked).
    fn check_page_flags(base: NonNull<libc::c_void>, expected_flags: [&str; 3]) {
        let flags = name_and_flags(base.as_ptr() as usize);
        for flag in expected_flags {
            assert!(flags.split_whitespace().any(|f| f == flag), "{flag} is missing in {flags}");
        }
        unmap(base);
    }

    fn name_and_flags(address: usize) -> String {
        let maps = std::fs::read_to_string("/proc/self/smaps").expect("reads");
        let mut mapping = None;
        for line in maps.lines() {
            if let Some((from, to)) = line.split_whitespace().next().and_then(|range| range.split_once('-'))
                && let (Ok(from), Ok(to)) = (usize::from_str_radix(from, 16), usize::from_str_radix(to, 16))
            {
                mapping = (from..to).contains(&address).then_some(line);
            }
            if let Some((name, flags)) = mapping.zip(line.strip_prefix("VmFlags:")) {
                return format!("{name}{flags}");
            }
        }
        panic!("no mapping at {address:x}");
    }

    #[test]
    fn uses_strongest_available_protection() {
        let is_available = map_secret().map(unmap).is_ok();
        let secret = LockedSecret::new(&[7; 32]).expect("locks");
        assert_eq!(name_and_flags(secret.expose().as_ptr() as usize).contains("/secretmem"), is_available);
    }
}
