//! This very program, to be started once more: also after its file was replaced or removed, as an upgrade
//! does under a process that runs.

use std::path::{Path, PathBuf};

/// What the kernel follows to the program of the process that asks, whatever became of its name.
const PROC_SELF_EXE: &str = "/proc/self/exe";

/// What to start. By its name where that is still this program, so that it is listed under it.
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
        assert_eq!(current_binary(), std::env::current_exe().expect("this test"));
        assert!(!is_running_binary(Path::new("/nowhere/holdfast (deleted)")));
        assert!(
            !is_running_binary(Path::new("/proc/self/status")),
            "another file of that name"
        );
    }
}
