//! Loads time zone rules from the machine, so that an update of its `tzdata` package needs no new build or restart.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use actors::time_zone::{built_in_version, TimeZone};
use cluster::task_panics::report_panic;
use tracing::{info, warn};

const SYSTEM_DIRECTORY: &str = "/usr/share/zoneinfo";
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// `America/Argentina/Salta` has the most parts.
const DEPTH_MAX: usize = 3;
const ENTRIES_MAX: usize = 5_000;
const FILE_BYTES_MAX: u64 = 256 << 10;

/// Loads the rules now, and again whenever the files change.
pub fn watch() {
    let named = std::env::var_os("TZDIR").filter(|directory| !directory.is_empty());
    let mut source = ZoneSource {
        is_explicit: named.is_some(),
        directory: named.map_or_else(|| SYSTEM_DIRECTORY.into(), PathBuf::from),
        loaded: None,
    };
    source.refresh();
    actix_rt::spawn(report_panic("the time zone loader", async move {
        loop {
            cluster::aligned_tick::sleep(CHECK_INTERVAL).await;
            let refreshed = tokio::task::spawn_blocking(move || {
                source.refresh();
                source
            });
            source = match refreshed.await {
                Ok(refreshed) => refreshed,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Err(_) => return,
            };
        }
    }));
}

/// Zone names with the modification times of their files.
type ZoneFiles = Vec<(String, Option<SystemTime>)>;

struct ZoneSource {
    directory: PathBuf,
    /// The operator set the directory explicitly, so it is used regardless of its version.
    is_explicit: bool,
    loaded: Option<ZoneFiles>,
}

impl ZoneSource {
    /// Returns the number of zones that were loaded.
    fn refresh(&mut self) -> usize {
        let version = version(&self.directory);
        if !self.is_explicit && version.as_deref().is_none_or(|version| version <= built_in_version()) {
            return 0;
        }
        let mut files = ZoneFiles::new();
        list(&self.directory, "", &mut files);
        files.sort();
        if self.loaded.as_ref() == Some(&files) {
            return 0;
        }
        let zones = files.iter().filter(|(name, _)| self.install(name)).count();
        let directory = self.directory.display();
        match zones {
            0 => warn!(%directory, built_in = built_in_version(), "no time zone files found; rules are unchanged"),
            _ => info!(%directory, zones, version = version.as_deref().unwrap_or("unknown"), "loaded time zone rules"),
        }
        self.loaded = Some(files);
        zones
    }

    fn install(&self, name: &str) -> bool {
        let installed = match fs::read(self.directory.join(name)) {
            Ok(bytes) if !bytes.starts_with(b"TZif") => return false,
            Ok(bytes) => TimeZone::install(name, &bytes),
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = &installed {
            warn!(zone = name, %error, "failed to load a time zone; it keeps its rules");
        }
        installed.is_ok()
    }
}

/// The release, such as `2026f`. Releases sort as text.
fn version(directory: &Path) -> Option<String> {
    let text =
        fs::read_to_string(directory.join("tzdata.zi")).or_else(|_| fs::read_to_string(directory.join("+VERSION")));
    let text = text.ok()?;
    let version = text.lines().next()?.trim_start_matches("# version").trim();
    version
        .starts_with(|c: char| c.is_ascii_digit())
        .then(|| version.to_owned())
}

/// Zone names begin with a capital, unlike `posix/`, `right/`, `localtime` and the index files.
fn list(directory: &Path, prefix: &str, files: &mut ZoneFiles) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let part = entry.file_name().to_string_lossy().into_owned();
        if files.len() >= ENTRIES_MAX || !part.starts_with(|c: char| c.is_ascii_uppercase()) {
            continue;
        }
        let name = format!("{prefix}{part}");
        match fs::metadata(entry.path()) {
            Ok(found) if found.is_dir() && name.split('/').count() < DEPTH_MAX => {
                list(&entry.path(), &format!("{name}/"), files);
            }
            Ok(found) if found.is_file() && found.len() <= FILE_BYTES_MAX => files.push((name, found.modified().ok())),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A version 1 TZif file with one fixed offset.
    fn tzif(offset_secs: i32) -> Vec<u8> {
        let counts = [0_u32, 0, 0, 0, 1, 4].map(u32::to_be_bytes).concat();
        [
            b"TZif".as_slice(),
            &[0; 16],
            &counts,
            &offset_secs.to_be_bytes(),
            b"\0\0ABC\0",
        ]
        .concat()
    }

    fn source(directory: &Path, zone: &str, is_explicit: bool) -> ZoneSource {
        fs::create_dir_all(directory.join("Test")).unwrap();
        fs::write(directory.join(zone), tzif(3600)).unwrap();
        fs::write(directory.join("Test/Damaged"), b"TZif2").unwrap();
        ZoneSource {
            directory: directory.to_owned(),
            is_explicit,
            loaded: None,
        }
    }

    #[test]
    fn the_rules_of_the_machine_are_loaded_once_they_are_newer() {
        let directory = tempfile::tempdir().unwrap();
        let mut source = source(directory.path(), "Test/System", false);
        let release = |name| fs::write(directory.path().join("tzdata.zi"), format!("# version {name}\n")).unwrap();
        release("2024a");
        assert_eq!(source.refresh(), 0);
        assert!("Test/System".parse::<TimeZone>().is_err());
        release("2999a");
        assert_eq!((source.refresh(), source.refresh()), (1, 0));
        assert!("Test/System".parse::<TimeZone>().is_ok() && "Test/Damaged".parse::<TimeZone>().is_err());
        fs::write(directory.path().join("Test/Later"), tzif(0)).unwrap();
        assert_eq!(source.refresh(), 2);
    }

    #[test]
    fn a_named_directory_needs_no_version() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(source(directory.path(), "Test/Named", true).refresh(), 1);
    }
}
