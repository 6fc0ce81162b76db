//! What is known to be damaged in a data directory, in one small file beside the data, so that no
//! restart forgets it.
//!
//! Decides nothing about repair: it keeps the note, and sets a damaged store aside.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use actors::time::Timestamp;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::file;

/// Name of the file.
pub const FILE: &str = "damage";
/// Times that something of one directory was damaged within [`WINDOW_MS`], before the disk itself is blamed.
const SET_ASIDE_MAX: usize = 3;
const WINDOW_MS: u64 = 60 * 60 * 1000;
/// A process that begins anew reads the note so soon.
const RECENT_MS: u64 = 60 * 1000;
/// Characters of a reason that are kept.
const REASON_CHARS_MAX: usize = 2_000;

/// One thing that was found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorruptionFinding {
    pub reason: String,
    pub at: Timestamp,
}

impl CorruptionFinding {
    pub fn new(reason: impl std::fmt::Display, at: Timestamp) -> Self {
        Self {
            reason: reason.to_string().chars().take(REASON_CHARS_MAX).collect(),
            at,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorruptionMarker {
    /// Votes or entries are lost, or it cannot be known that they are not: nothing in this
    /// directory may vote again under its node id.
    pub quarantined: Option<CorruptionFinding>,
    /// Only applied state is damaged: it is set aside at the next start and rebuilt from peers.
    pub state: Option<CorruptionFinding>,
    /// When state was set aside or the log could not be read, oldest first.
    set_aside: Vec<Timestamp>,
    /// What was last set aside, and where it lies.
    last_aside: Option<(CorruptionFinding, PathBuf)>,
}

impl CorruptionMarker {
    /// Reads the note; there is none in a directory that is whole.
    ///
    /// # Errors
    /// The disk failed. A note that cannot be understood is itself a reason for quarantine.
    pub fn read(dir: &Path, now: Timestamp) -> io::Result<Self> {
        let unreadable = |error: &dyn std::fmt::Display| Self {
            quarantined: Some(CorruptionFinding::new(
                format!(
                    "the note of earlier damage, {}, is itself damaged: {error}",
                    dir.join(FILE).display()
                ),
                now,
            )),
            ..Self::default()
        };
        match file::read(&dir.join(FILE)) {
            Ok(Some(body)) => Ok(codec::decode(&body).unwrap_or_else(|error| unreadable(&error))),
            Ok(None) => Ok(Self::default()),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(unreadable(&error)),
            Err(error) => Err(error),
        }
    }

    /// # Errors
    /// The disk failed; the note is as it was.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        file::replace(&dir.join(FILE), &codec::encode(self))
    }

    /// Whether the disk has damaged state so often lately that rebuilding it again is pointless.
    fn is_disk_faulty(&self, now: Timestamp) -> bool {
        let recent = self.set_aside.iter().filter(|at| at.plus_millis(WINDOW_MS) >= now);
        recent.count() >= SET_ASIDE_MAX
    }

    /// The disk refused to read something that is checked whenever the directory is opened: the next start
    /// sees whether it is lost. A disk that refuses again and again is given up.
    pub fn record_read_error(&mut self, finding: &CorruptionFinding, now: Timestamp) {
        self.set_aside.retain(|at| at.plus_millis(WINDOW_MS) >= now);
        match self.is_disk_faulty(now) {
            true => {
                let reason = format!(
                    "the disk refused to read what it holds more than {SET_ASIDE_MAX} times within an hour; at last: {}",
                    finding.reason
                );
                self.quarantined = Some(CorruptionFinding::new(reason, now));
            }
            false => self.set_aside.push(now),
        }
    }

    /// Whether damage was noted a moment ago, by the process that this one replaces.
    pub fn is_recent(&self, now: Timestamp) -> bool {
        let last = self.set_aside.last();
        last.is_some_and(|at| at.plus_millis(RECENT_MS) >= now)
    }

    /// Moves the damaged state store out of the way, for a person to look at, and says so in the
    /// note. Only the last one is kept.
    ///
    /// # Errors
    /// The disk failed; calling it again goes on where it stopped.
    pub fn set_state_aside(
        &mut self,
        dir: &Path,
        finding: &CorruptionFinding,
        now: Timestamp,
    ) -> io::Result<Option<PathBuf>> {
        if self.is_disk_faulty(now) {
            let reason = format!(
                "state was damaged {SET_ASIDE_MAX} times within an hour, the disk itself must be broken; at last: {}",
                finding.reason
            );
            self.quarantined = Some(CorruptionFinding::new(reason, now));
            self.write(dir)?;
            return Ok(None);
        }
        let aside = move_aside(dir, "state")?;
        self.set_aside.retain(|at| at.plus_millis(WINDOW_MS) >= now);
        self.set_aside.push(now);
        if let Some(to) = &aside {
            self.last_aside = Some((finding.clone(), to.clone()));
        }
        self.state = None;
        self.write(dir)?;
        Ok(aside)
    }
}

impl CorruptionMarker {
    /// What a person should still hear of state that was set aside and is whole again: until the
    /// damaged copy is removed.
    pub fn repair_summary(&self) -> Option<String> {
        let (finding, to) = self.last_aside.as_ref().filter(|(_, to)| to.exists())?;
        Some(format!(
            "applied state was damaged ({}) and was had again from other replicas and the log; the damaged copy is {}",
            finding.reason,
            to.display()
        ))
    }
}

/// Renames `dir/name` to `dir/name.damaged-<n>` and removes what an earlier damage left under such
/// a name. `None`: there is nothing to move.
///
/// # Errors
/// The disk failed.
pub fn move_aside(dir: &Path, name: &str) -> io::Result<Option<PathBuf>> {
    let from = dir.join(name);
    if fs::symlink_metadata(&from).is_err() {
        return Ok(None);
    }
    let prefix = format!("{name}.damaged-");
    let mut earlier = Vec::new();
    for entry in dir.read_dir()? {
        let entry = entry?;
        let file_name = entry.file_name();
        let number = file_name
            .to_str()
            .and_then(|n| n.strip_prefix(&prefix)?.parse::<u64>().ok());
        earlier.extend(number.map(|number| (number, entry.path())));
    }
    let next = earlier.iter().map(|(number, _)| number + 1).max().unwrap_or(1);
    let to = dir.join(format!("{prefix}{next}"));
    fs::rename(&from, &to)?;
    file::sync_dir(dir)?;
    for (_, path) in earlier {
        let removed = if path.is_dir() {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        if let Err(error) = removed {
            tracing::warn!(path = %path.display(), %error, "an earlier damaged copy could not be removed");
        }
    }
    Ok(Some(to))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000);

    #[test]
    fn marker_persists_and_corrupt_marker_quarantines() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            CorruptionMarker::read(dir.path(), NOW).unwrap(),
            CorruptionMarker::default()
        );
        let written = CorruptionMarker {
            quarantined: Some(CorruptionFinding::new("votes are gone", NOW)),
            ..CorruptionMarker::default()
        };
        written.write(dir.path()).unwrap();
        assert_eq!(CorruptionMarker::read(dir.path(), NOW).unwrap(), written);
        fs::write(dir.path().join(FILE), b"nonsense").unwrap();
        let read = CorruptionMarker::read(dir.path(), NOW).unwrap();
        assert!(read.quarantined.unwrap().reason.contains("itself damaged"));
    }

    #[test]
    fn one_copy_is_retained_and_repeated_corruption_quarantines() {
        let dir = tempfile::tempdir().unwrap();
        let finding = CorruptionFinding::new("a block", NOW);
        let mut marker = CorruptionMarker::default();
        for n in 1..=SET_ASIDE_MAX {
            fs::create_dir(dir.path().join("state")).unwrap();
            let aside = marker.set_state_aside(dir.path(), &finding, NOW).unwrap().unwrap();
            assert_eq!(aside, dir.path().join(format!("state.damaged-{n}")));
            assert!(!dir.path().join("state").exists());
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "the note and one copy");
        }
        fs::create_dir(dir.path().join("state")).unwrap();
        assert_eq!(marker.set_state_aside(dir.path(), &finding, NOW).unwrap(), None);
        assert!(dir.path().join("state").exists());
        assert!(CorruptionMarker::read(dir.path(), NOW).unwrap().quarantined.is_some());
        let mut later = CorruptionMarker {
            set_aside: vec![NOW; SET_ASIDE_MAX],
            ..CorruptionMarker::default()
        };
        let now = NOW.plus_millis(WINDOW_MS + 1);
        assert!(later.set_state_aside(dir.path(), &finding, now).unwrap().is_some());
    }

    /// A disk that fails once may have meant it, or not; one that fails for ever must not be tried for ever.
    #[test]
    fn read_errors_are_retried_a_limited_number_of_times() {
        let finding = CorruptionFinding::new("a sector", NOW);
        let mut marker = CorruptionMarker::default();
        assert!(!marker.is_recent(NOW));
        for _ in 0..SET_ASIDE_MAX {
            marker.record_read_error(&finding, NOW);
            assert!(marker.is_recent(NOW) && marker.quarantined.is_none());
        }
        marker.record_read_error(&finding, NOW);
        assert!(marker.quarantined.is_some());
        assert!(!marker.is_recent(NOW.plus_millis(RECENT_MS + 1)));
    }

    #[test]
    fn moving_missing_store_is_a_no_op() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(move_aside(dir.path(), "state").unwrap(), None);
    }
}
