//! Determines at compile time which commit a binary is built from.
//!
//! This is a macro rather than a build script, so a new commit recompiles only the file that uses it, not every crate.
//! It reads only files at the repository root, runs no commands, and embeds nothing but the commit, so builds stay
//! reproducible.

use std::fs;
use std::path::{Path, PathBuf};

use proc_macro::TokenStream;

/// Overrides the detected commit, for builds without a repository.
const VARIABLE: &str = "HOLDFAST_COMMIT";

/// Expands to the full hash as `Option<&'static str>`, or `None` if it is unknown.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let root = std::env::var_os("CARGO_MANIFEST_DIR").map(|node| Path::new(&node).join(".."));
    let root = root.and_then(|root| root.canonicalize().ok()).unwrap_or_default();
    let explicit = std::env::var(VARIABLE)
        .ok()
        .filter(|explicit| !explicit.trim().is_empty());
    let (commit, sources) = match &explicit {
        Some(explicit) => (hash(explicit), Vec::new()),
        None => detect(&root),
    };
    if explicit.is_some() && commit.is_none() {
        let error = format!("compile_error!(\"{VARIABLE} is not a commit hash: expected 7 to 64 hexadecimal digits\")");
        return error.parse().expect("a valid macro call");
    }
    // Including these files triggers a rebuild when they change. Their contents are not embedded.
    let sources = sources.iter().filter_map(|source| source.to_str());
    let watched: String = sources
        .map(|source| format!("const _: &[u8] = include_bytes!({source:?});"))
        .collect();
    let code = format!("{{ const _: Option<&str> = option_env!({VARIABLE:?}); {watched} {commit:?} }}");
    code.parse().expect("constants and an option")
}

/// Returns the commit of the checkout or source archive, and the files it was read from.
fn detect(root: &Path) -> (Option<String>, Vec<PathBuf>) {
    let archived = root.join("node/commit/archived");
    let Some(git) = repository(root) else {
        let commit = fs::read_to_string(&archived).ok().and_then(|text| hash(&text));
        return (commit, vec![archived]);
    };
    let head = git.join("HEAD");
    // The reflog grows with every commit and checkout, even if references are packed.
    let sources = [head.clone(), git.join("logs/HEAD")];
    let commit = fs::read_to_string(head)
        .ok()
        .and_then(|head| resolve(&git, head.trim()));
    (commit, sources.into_iter().filter(|source| source.is_file()).collect())
}

/// The git directory of the repository or worktree.
fn repository(root: &Path) -> Option<PathBuf> {
    let git = root.join(".git");
    if git.is_dir() {
        return Some(git);
    }
    let text = fs::read_to_string(git).ok()?;
    Some(root.join(text.strip_prefix("gitdir:")?.trim()))
}

fn resolve(git: &Path, head: &str) -> Option<String> {
    let Some(name) = head.strip_prefix("ref:").map(str::trim) else {
        return hash(head);
    };
    let common = fs::read_to_string(git.join("commondir"));
    let common = common.map_or_else(|_| git.to_owned(), |common| git.join(common.trim()));
    if let Ok(text) = fs::read_to_string(common.join(name)) {
        return hash(&text);
    }
    let packed = fs::read_to_string(common.join("packed-refs")).ok()?;
    let line = packed
        .lines()
        .find_map(|line| line.strip_suffix(name)?.strip_suffix(' '));
    hash(line?)
}

fn hash(text: &str) -> Option<String> {
    let text = text.trim();
    let is_valid = (7..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| text.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: &str = "0123456789abcdef0123456789abcdef01234567";
    const TWO: &str = "76543210fedcba9876543210fedcba9876543210";

    #[test]
    fn commit_is_detected_in_every_checkout_layout() {
        let root = std::env::temp_dir().join(format!("holdfast-commit-{}", std::process::id()));
        let put = |name: &str, text: &str| {
            let file = root.join(name);
            fs::create_dir_all(file.parent().expect("a directory")).expect("made");
            fs::write(file, text).expect("written");
        };
        let commit = || detect(&root).0;
        put("node/commit/archived", "$Format:%H$\n");
        assert_eq!(commit(), None, "neither a repository nor an archive");
        put("node/commit/archived", &format!("{TWO}\n"));
        assert_eq!(commit().as_deref(), Some(TWO), "an archive");
        put(".git/HEAD", "ref: refs/heads/main\n");
        put(
            ".git/packed-refs",
            &format!("# pack-refs\n{ONE} refs/heads/main\n{TWO} refs/heads/not-main\n"),
        );
        assert_eq!(commit().as_deref(), Some(ONE), "a packed branch");
        put(".git/refs/heads/main", &format!("{TWO}\n"));
        assert_eq!(commit().as_deref(), Some(TWO), "a branch");
        put(".git/HEAD", &format!("{ONE}\n"));
        assert_eq!(commit().as_deref(), Some(ONE), "no branch");
        put("common/refs/heads/side", TWO);
        put("common/worktrees/side/HEAD", "ref: refs/heads/side\n");
        put("common/worktrees/side/commondir", "../..\n");
        fs::remove_dir_all(root.join(".git")).expect("removed");
        put(".git", "gitdir: common/worktrees/side\n");
        assert_eq!(commit().as_deref(), Some(TWO), "a worktree");
        fs::remove_dir_all(&root).expect("removed");
    }
}
