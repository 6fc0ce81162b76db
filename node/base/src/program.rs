//! Locates the running binary so that it can be executed again, even after an upgrade has replaced or removed its file.

use std::path::{Path, PathBuf};

/// Resolves to the calling process's binary even if the file was renamed or deleted.
const PROC_SELF_EXE: &str = "/proc/self/exe";

/// The path to execute. Prefers the binary's own path while it is still the same file, so that process listings show
/// its name.
pub fn current_binary() -> PathBuf {
    match std::env::current_exe() {
        Ok(program) if is_running_binary(&program) => program,
        _ => PathBuf::from(PROC_SELF_EXE),
    }
}

fn is_running_binary(program: &Path) -> bool {
    use std::os::unix::fs::MetadataExt;
    let file_id = |path: &Path| std::fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    file_id(program).is_some_and(|found| file_id(Path::new(PROC_SELF_EXE)) == Some(found))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unchanged_binary_uses_its_own_path() {
        assert_eq!(
            current_binary(),
            std::env::current_exe().expect("path of the test binary")
        );
        assert!(!is_running_binary(Path::new("/nowhere/holdfast (deleted)")));
        assert!(!is_running_binary(Path::new("/proc/self/status")), "a different file");
    }
}
