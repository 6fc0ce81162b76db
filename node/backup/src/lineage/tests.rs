//! Erasure and retention across the backups of restored, rehearsed and unrelated clusters in one store.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use cluster::services::backup::RaftPosition;
use node_objectstore::BlobStoreSettings;

use super::*;
use crate::erasure::{erase, erasures, Erasure};
use crate::retention::delete_expired;
use crate::testing::FlakyStore;

const HOUR_MS: u64 = 3600 * 1000;

fn hours_ago(hours: u64) -> Timestamp {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    Timestamp(u64::try_from(now).unwrap() - hours * HOUR_MS)
}

fn device() -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap())
}

/// Writes the backup of a cluster that ran between two times, in hours before now. Without `retention_hours` it has no
/// manifest.
async fn backup(
    store: &BlobStore,
    name: &str,
    ancestors: &[&str],
    (from, to): (u64, u64),
    retention_hours: Option<u64>,
) -> Lineage {
    let history = BackupHistory::named(name);
    let lineage = Lineage {
        started: hours_ago(from),
        ancestors: ancestors.iter().map(ToString::to_string).collect(),
    };
    let term = 1 + ancestors.len() as u64 * RESTORED_TERM_MIN;
    let base = FullBackupName {
        shard: ShardId::CATALOG,
        position: RaftPosition { term, index: 1 },
        at: lineage.started,
    };
    store.put(&history.base(&base), vec!["rows".into()]).await.unwrap();
    let progress = NodeBackupProgress {
        written: hours_ago(to),
        ..NodeBackupProgress::default()
    };
    store.put_json(&history.progress_file(1), &progress).await.unwrap();
    let Some(retention_hours) = retention_hours else {
        return Lineage::default();
    };
    let manifest = Manifest {
        keep_seconds: retention_hours * 3600,
        lineage: lineage.clone(),
        ..Manifest::default()
    };
    store.put_json(&history.manifest(), &manifest).await.unwrap();
    lineage
}

async fn is_erased_in(store: &BlobStore, name: &str) -> bool {
    let found = erasures(store, &BackupHistory::named(name)).await.unwrap();
    found.erased_at(&device()).is_some()
}

#[tokio::test]
async fn an_erasure_covers_the_backups_that_its_cluster_has_replaced() {
    let original = "plant-0000000a";
    for (case, name, ancestors, original_ran_until, retention, covered) in [
        (
            "restored under another id",
            "new-0000000b",
            &[original][..],
            60,
            Some(1),
            true,
        ),
        (
            "restored twice",
            "new-0000000b",
            &["gone-0000000c", original],
            60,
            Some(1),
            true,
        ),
        (
            "original stopped later, days ago",
            "new-0000000b",
            &[original],
            30,
            Some(1),
            true,
        ),
        ("rehearsal", "plant-0000000b", &[original], 0, Some(1), false),
        ("unrelated, same id", "plant-0000000b", &[], 60, Some(1), false),
        (
            "restored without a manifest",
            "plant-0000000b",
            &[original],
            60,
            None,
            true,
        ),
        (
            "rehearsal without a manifest",
            "plant-0000000b",
            &[original],
            0,
            None,
            false,
        ),
        ("unrelated without a manifest", "plant-0000000b", &[], 60, None, false),
    ] {
        let store = Arc::new(FlakyStore::default()).blob_store();
        backup(&store, original, &[], (100, original_ran_until), retention).await;
        let erasure = Erasure {
            device: device(),
            at: hours_ago(1),
            lineage: backup(&store, name, ancestors, (50, 0), retention).await,
        };
        erase(&store, &BackupHistory::named(name), &erasure).await.unwrap();
        assert!(is_erased_in(&store, name).await, "{case}");
        assert_eq!(is_erased_in(&store, original).await, covered, "{case}");
    }
}

#[tokio::test]
async fn an_erasure_survives_a_corrupt_record_or_manifest() {
    let (original, restored) = ("plant-0000000a", BackupHistory::named("new-0000000b"));
    for damages_record in [true, false] {
        let store = Arc::new(FlakyStore::default()).blob_store();
        backup(&store, original, &[], (100, 60), Some(1)).await;
        let erasure = Erasure {
            device: device(),
            at: hours_ago(1),
            lineage: backup(&store, &restored.folder, &[original], (50, 0), Some(1)).await,
        };
        erase(&store, &restored, &erasure).await.unwrap();
        let object = if damages_record {
            format!("{}/{}", restored.erasure_folder(), erasure.file())
        } else {
            restored.manifest()
        };
        store.put(&object, Vec::new()).await.unwrap();
        assert!(is_erased_in(&store, original).await, "{object}");
    }
}

fn set_modified(path: &Path, time: SystemTime) {
    match path.read_dir() {
        Ok(entries) => entries.for_each(|entry| set_modified(&entry.unwrap().path(), time)),
        Err(_) => std::fs::File::open(path).unwrap().set_modified(time).unwrap(),
    }
}

#[tokio::test]
async fn only_related_backups_expire_and_not_before_their_own_retention_period() {
    let original = "plant-0000000a";
    for (case, ancestors, retention_hours, expires) in [
        ("ancestor", &[original][..], Some(24), true),
        ("ancestor with a longer period", &[original], Some(100), false),
        ("ancestor without a manifest", &[original], None, false),
        ("unrelated, same id", &[], Some(1), false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let settings = BlobStoreSettings {
            location: dir.path().display().to_string(),
            ..BlobStoreSettings::default()
        };
        let store = BlobStore::open(&settings).unwrap();
        backup(&store, original, &[], (100, 60), retention_hours).await;
        set_modified(dir.path(), UNIX_EPOCH + Duration::from_millis(hours_ago(60).0));
        let current = BackupHistory::named("plant-0000000b");
        backup(&store, &current.folder, ancestors, (50, 0), Some(1)).await;
        delete_expired(&store, &current, Duration::from_secs(3600), hours_ago(0))
            .await
            .unwrap();
        assert_eq!(store.list(original).await.unwrap().is_empty(), expires, "{case}");
    }
}

#[test]
fn a_restore_records_its_source_and_the_ancestors_of_the_source() {
    let dir = tempfile::tempdir().unwrap();
    assert!(read_ancestors(dir.path()).is_empty());
    let source_lineage = Lineage {
        ancestors: vec!["first".to_owned()],
        ..Lineage::default()
    };
    write_ancestors(dir.path(), &BackupHistory::named("second"), &source_lineage).unwrap();
    assert_eq!(read_ancestors(dir.path()), ["second", "first"]);
}
