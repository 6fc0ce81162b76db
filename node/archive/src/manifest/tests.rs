//! Tests of the commit conditions and of the record format.

use super::*;

fn file(path: &str) -> DataFile {
    DataFile {
        path: path.to_owned(),
        ..DataFile::default()
    }
}

fn flush(basis: &Manifest, path: &str, offset: u64) -> FileCommit {
    let mut commit = FileCommit::replace(basis, Vec::new(), vec![file(path)]);
    let to = ShardPosition {
        offset,
        ..ShardPosition::default()
    };
    commit
        .positions
        .insert(ShardId(0), (basis.positions.get(&ShardId(0)).cloned(), to));
    commit
}

fn apply(manifest: &mut Manifest, commit: &FileCommit) -> bool {
    commit
        .records(manifest, 7)
        .and_then(|records| manifest.load(&records))
        .is_ok()
}

fn empty() -> Manifest {
    Manifest {
        header: Some(ManifestHeader::default()),
        ..Manifest::default()
    }
}

#[test]
fn only_one_flush_of_a_range_commits() {
    let mut manifest = empty();
    let (old_leader, new_leader) = (flush(&manifest, "a", 10), flush(&manifest, "b", 12));
    assert!(apply(&mut manifest, &new_leader) && !apply(&mut manifest, &old_leader));
    let merge = FileCommit::replace(&manifest, vec![file("b")], vec![file("c")]);
    assert!(apply(&mut manifest, &merge));
    assert!(
        apply(&mut manifest, &new_leader),
        "a retry reports the first attempt's success"
    );
    assert_eq!(manifest.files.keys().collect::<Vec<_>>(), ["c"]);
    assert_eq!(manifest.removed, [("b".to_owned(), 7)].into());
}

#[test]
fn a_file_is_rolled_up_once() {
    let mut manifest = empty();
    assert!(apply(&mut manifest, &flush(&empty(), "a", 10)));
    let marked = DataFile {
        rolled_up_ms: vec![1000],
        ..file("a")
    };
    let roll_up = |path| FileCommit::replace(&empty(), vec![file("a")], vec![marked.clone(), file(path)]);
    assert!(apply(&mut manifest, &roll_up("r1")) && !apply(&mut manifest, &roll_up("r2")));
    assert!(manifest.removed.is_empty());
}

#[test]
fn erasure_and_orphan_deletion_fence_earlier_work() {
    for (epoch, uploads_from_ms) in [(1, 0), (0, 1)] {
        let mut manifest = empty();
        manifest.header = Some(ManifestHeader {
            epoch,
            uploads_from_ms,
            ..ManifestHeader::default()
        });
        assert!(!apply(&mut manifest, &flush(&empty(), "a", 10)));
    }
}

#[test]
fn records_and_checkpoints_restore_the_manifest() {
    let mut manifest = empty();
    assert!(apply(&mut manifest, &flush(&empty(), "a", 10)));
    let mut loaded = Manifest {
        header: manifest.header.clone(),
        ..Manifest::default()
    };
    loaded.load(&manifest.content()).unwrap();
    assert_eq!(loaded, manifest);
    let checkpoint = serde_json::to_string(&manifest).unwrap();
    assert_eq!(serde_json::from_str::<Manifest>(&checkpoint).unwrap(), manifest);
}
