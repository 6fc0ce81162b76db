//! Removes the code that ran only during startup from the resident set of a node. The kernel maps 64 KiB around every
//! page that is executed, so argument parsing and initialization leave much of the binary mapped.
//!
//! This frees no memory by itself: the pages stay in the page cache until the kernel reclaims them.

/// Pages that are needed again are mapped from the page cache.
#[allow(unsafe_code)]
pub fn release() {
    let (Ok(maps), Ok(binary)) = (std::fs::read_to_string("/proc/self/maps"), std::env::current_exe()) else {
        return;
    };
    let own = maps.lines().filter(|line| line.ends_with(&*binary.to_string_lossy()));
    // The first segment has constants and the relocation table. Later read-only segments were written by the loader.
    let unmodified = own.filter_map(|line| {
        let (start, end) = line
            .split_once(" r-xp ")
            .or_else(|| line.split_once(" r--p 00000000 "))?
            .0
            .split_once('-')?;
        Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
    });
    for range in unmodified {
        // SAFETY: the range is a read-only mapping of the executable, so its pages return with the same content.
        unsafe { nix::libc::madvise(range.start as *mut _, range.len(), nix::libc::MADV_DONTNEED) };
    }
}
