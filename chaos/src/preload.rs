//! Compiles on demand the libraries that are preloaded into the nodes of a drill's own cluster.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

pub const VARIABLE: &str = "LD_PRELOAD";

#[derive(Debug, thiserror::Error)]
pub enum PreloadError {
    #[error("failed to run cc ({0}); install gcc: apt-get install -y gcc libc6-dev")]
    NoCompiler(io::Error),
    #[error("failed to compile the preload library:\n{0}")]
    Compile(String),
    #[error("{0}")]
    Disk(#[from] io::Error),
}

/// Compiles `source` into a shared library in `dir` and returns its path.
pub fn compile(source: &str, dir: &Path, name: &str) -> Result<PathBuf, PreloadError> {
    let (file, library) = (dir.join(format!("{name}.c")), dir.join(format!("{name}.so")));
    fs::write(&file, source)?;
    let output = Command::new("cc")
        .args(["-std=gnu11", "-O2", "-Wall", "-shared", "-fPIC", "-o"])
        .arg(&library)
        .arg(&file)
        .args(["-ldl", "-lpthread"])
        .output()
        .map_err(PreloadError::NoCompiler)?;
    if output.status.success() {
        Ok(library)
    } else {
        Err(PreloadError::Compile(
            String::from_utf8_lossy(&output.stderr).into_owned(),
        ))
    }
}

/// Adds variables to the nodes' environment. Multiple `LD_PRELOAD` values are joined.
pub fn add(env: &mut Vec<(String, String)>, more: Vec<(String, String)>) {
    for (name, value) in more {
        match env.iter_mut().find(|(known, _)| *known == name) {
            Some((_, libraries)) if name == VARIABLE => *libraries = format!("{libraries}:{value}"),
            _ => env.push((name, value)),
        }
    }
}
