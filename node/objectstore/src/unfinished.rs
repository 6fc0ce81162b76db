//! Deletes the temporary files that interrupted uploads leave in a directory store.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Temporary files older than this cannot belong to a running upload.
const STALE_AGE: Duration = Duration::from_secs(24 * 3600);

/// # Errors
/// Fails on a disk error; some files may already be deleted.
pub fn delete(directory: &Path, suffixes: &[&str]) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if entry.file_type()?.is_dir() {
            delete(&entry.path(), suffixes)?;
        } else if is_unfinished(&name.to_string_lossy(), suffixes) {
            let age = entry.metadata()?.modified()?.elapsed();
            if age.is_ok_and(|age| age > STALE_AGE) {
                fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
}

/// Temporary files are named after the object, followed by `#` and a number.
fn is_unfinished(name: &str, suffixes: &[&str]) -> bool {
    let has_suffix = |object: &str| suffixes.iter().any(|end| object.ends_with(end));
    let parts = name.rsplit_once('#');
    parts.is_some_and(|(object, number)| has_suffix(object) && number.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_stale_temporary_files_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("plant/base");
        fs::create_dir_all(&folder).unwrap();
        let names = ["old.rows#1", "young.rows#1", "whole.rows", "unrelated#1"];
        for name in names {
            let file = fs::File::create(folder.join(name)).unwrap();
            if name != "young.rows#1" {
                file.set_modified(SystemTime::now() - 2 * STALE_AGE).unwrap();
            }
        }
        delete(dir.path(), &[".rows"]).unwrap();
        let left = names.map(|name| folder.join(name).exists());
        assert_eq!(left, [false, true, true, true]);
    }
}
