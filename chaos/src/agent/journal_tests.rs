//! Tests of journal recovery and of conflicts between faults and between agents.

use super::super::recovery::{finish, pending_cleanups};
use super::*;

pub fn site() -> TargetCluster {
    TargetCluster {
        program: "/bin/true".into(),
        old_binary: None,
        ca: None,
        kubernetes: None,
        dir: None,
        env: Vec::new(),
        token: "t".into(),
        nodes: Vec::new(),
        mirror: None,
        clocks: None,
        backup_dir: None,
        disk: None,
        has_network: false,
        managed: None,
        cluster: "c".into(),
        test_run: None,
    }
}

fn begin(dir: &Path) -> FaultJournal {
    FaultJournal::create(dir, &site(), &FaultOwner::default()).unwrap()
}

fn open(cleanup: &[CleanupAction], holds: &[&str]) -> OpenFault {
    OpenFault {
        cleanup: cleanup.to_vec(),
        held_resources: holds.iter().map(|resource| (*resource).to_owned()).collect(),
        ..Default::default()
    }
}

fn append_torn_line(journal: &FaultJournal) {
    let length = journal.file.metadata().unwrap().len();
    journal.file.write_all_at(b"{\"planned\":{\"fau\n", length).unwrap();
}

/// An unhealed fault is found despite a torn line, and `finish` cleans it up.
#[test]
fn unhealed_fault_is_found_and_cleaned_up() {
    let dir = tempfile::tempdir().unwrap();
    let state = dir.path().join("state");
    let mark = dir.path().join("mark");
    fs::write(&mark, "x").unwrap();
    let mut journal = begin(&state);
    let cleanup = [CleanupAction::Remove { path: mark.clone() }];
    journal.record_planned("a", open(&cleanup, &[])).unwrap();
    append_torn_line(&journal);
    journal.record_planned("b", open(&cleanup, &[])).unwrap();
    journal.record_healed("b").unwrap();
    let found = pending_cleanups(&state).unwrap();
    assert_eq!(found.len(), 1);
    assert!(found[0].agent.is_some(), "this process wrote the journal and is alive");
    assert_eq!(found[0].open.keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(found[0].open["a"].cleanup, cleanup);
    let path = journal.path().to_owned();
    drop(journal);
    let healed = finish(&path, true).unwrap();
    assert!(healed.len() == 1 && healed[0].problem.is_none(), "{healed:?}");
    assert!(!mark.exists() && pending_cleanups(&state).unwrap().is_empty());
}

/// Recording a heal needs no new space, so it works on a full disk.
#[test]
fn recording_a_heal_does_not_grow_the_journal() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = begin(dir.path());
    journal
        .record_planned("a", open(&[CleanupAction::UndrainAll], &[]))
        .unwrap();
    journal
        .record_planned("b", open(&[CleanupAction::UndrainAll], &[]))
        .unwrap();
    let before = fs::metadata(journal.path()).unwrap().len();
    journal.record_healed("a").unwrap();
    assert_eq!(fs::metadata(journal.path()).unwrap().len(), before);
    assert_eq!(
        pending_cleanups(dir.path()).unwrap()[0].open.keys().collect::<Vec<_>>(),
        ["b"]
    );
}

/// A journal from before faults recorded their held resources.
#[test]
fn reads_older_journal_format() {
    let dir = tempfile::tempdir().unwrap();
    let started = "{\"begin\":{\"site\":{\"program\":\"/bin/true\",\"dir\":null,\"env\":[],\"token\":\"t\",\"nodes\":[],\"mirror\":null,\"disk\":null},\"warden\":[1,1]}}";
    let planned = "{\"planned\":{\"fault\":\"a\",\"undo\":[{\"undo\":\"continue\",\"pid\":1,\"started\":1}]}}";
    fs::write(dir.path().join("warden-1-1.journal"), format!("{started}\n{planned}\n")).unwrap();
    let found = pending_cleanups(dir.path()).unwrap();
    assert_eq!(found[0].open["a"].cleanup.len(), 1);
    assert!(found[0].agent.is_none() && !found[0].is_from_earlier_boot);
}

/// Each row has the resource that the other fault holds, and whether the cleanup is deferred to it.
#[test]
fn conflicting_cleanup_is_deferred() {
    for (held, is_deferred) in [
        ("process of node 2", true),
        ("process of node 3", false),
        ("drain of *", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = begin(dir.path());
        let start = CleanupAction::Start { node: 2 };
        journal
            .record_planned("short", open(std::slice::from_ref(&start), &["process of node 2"]))
            .unwrap();
        journal.record_planned("long", open(&[], &[held])).unwrap();
        let now = journal.release("short", true);
        assert_eq!(now.is_empty(), is_deferred, "{held}");
        journal.record_healed("short").unwrap();
        let left = &pending_cleanups(dir.path()).unwrap()[0].open;
        assert_eq!(left["long"].cleanup.contains(&start), is_deferred, "{held}");
        // Deferred cleanup runs even if the other fault itself changed nothing.
        assert_eq!(journal.release("long", false).contains(&start), is_deferred);
        journal.record_healed("long").unwrap();
        assert!(pending_cleanups(dir.path()).unwrap()[0].open.is_empty());
    }
}

/// Two faults that are healed concurrently do not defer the cleanup to each other.
#[test]
fn last_of_concurrent_faults_runs_the_cleanup() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = begin(dir.path());
    let start = CleanupAction::Start { node: 2 };
    for name in ["a", "b"] {
        journal
            .record_planned(name, open(std::slice::from_ref(&start), &["process of node 2"]))
            .unwrap();
    }
    assert_eq!(journal.release("a", true), []);
    assert_eq!(journal.release("b", true), [start]);
}

/// Each row has whether the first and the second agent are exclusive, the second one's cluster, and whether it may
/// start. The first journal is renamed, because a process has only one.
#[test]
fn drill_has_exclusive_use_of_cluster() {
    for (first, second, other, is_free) in [
        (true, true, "c", false),
        (true, false, "c", false),
        (false, true, "c", false),
        (false, false, "c", true),
        (true, true, "another", true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let owner = |alone| FaultOwner::current("drill t".into(), alone);
        let journal = FaultJournal::create(dir.path(), &site(), &owner(first)).unwrap();
        fs::rename(journal.path(), dir.path().join("warden-0-0.journal")).unwrap();
        let site = TargetCluster {
            cluster: other.into(),
            ..site()
        };
        let started = FaultJournal::create(dir.path(), &site, &owner(second));
        assert_eq!(started.is_ok(), is_free, "{first} {second} {other}");
        if let Err(error) = started {
            assert!(error.to_string().contains("drill t (pid "), "{error}");
        }
    }
}

/// Two agents must not hold the same resource, because healing one fault would end the other.
#[test]
fn agents_cannot_hold_the_same_resource() {
    let dir = tempfile::tempdir().unwrap();
    let mut other = begin(dir.path());
    let pause = |node: u64| {
        open(
            &[CleanupAction::ContinueNode { node }],
            &[&format!("process of node {node}")],
        )
    };
    other.record_planned("a", pause(2)).unwrap();
    fs::rename(other.path(), dir.path().join("warden-0-0.journal")).unwrap();
    let mut journal = begin(dir.path());
    let refused = journal.record_planned("b", pause(2)).unwrap_err();
    assert!(refused.to_string().contains("already"), "{refused}");
    journal.record_planned("b", pause(3)).unwrap();
}

/// A failed cleanup stays in the journal. PID-based cleanup does not apply after a reboot.
#[test]
fn failed_cleanup_stays_in_journal() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = begin(dir.path());
    let path = dir.path().join("no directory/file");
    fs::write(dir.path().join("no directory"), "").unwrap();
    journal
        .record_planned("a", open(&[CleanupAction::Remove { path }], &[]))
        .unwrap();
    let (file, path) = (journal.path().to_owned(), journal.path().to_owned());
    drop(journal);
    assert!(finish(&file, true).unwrap()[0].problem.is_some());
    assert!(path.exists());
    assert!(
        !CleanupAction::ContinueNode { node: 1 }.is_needed_after_reboot()
            && CleanupAction::Repair { node: 1 }.is_needed_after_reboot()
    );
}

#[test]
fn healed_faults_do_not_accumulate() {
    let dir = tempfile::tempdir().unwrap();
    let mut journal = begin(dir.path());
    let entry = || open(&[CleanupAction::UndrainAll], &[]);
    journal.record_planned("environment", entry()).unwrap();
    journal.site(&site()).unwrap();
    let before = fs::read(journal.path()).unwrap();
    for [first, second] in [["a", "b"], ["b", "a"]] {
        journal.record_planned("a", entry()).unwrap();
        journal.record_planned("b", entry()).unwrap();
        journal.record_healed(first).unwrap();
        assert!(pending_cleanups(dir.path()).unwrap()[0]
            .open
            .keys()
            .eq([second, "environment"]));
        journal.record_healed(second).unwrap();
        assert_eq!(fs::read(journal.path()).unwrap(), before);
    }
}
