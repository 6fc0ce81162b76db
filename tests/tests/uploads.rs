//! Slow file uploads, and the erasure and replication of uploaded files. The scenarios are in `tests/python/uploads.py`.

use holdfast_tests::clients::lab;
use holdfast_tests::clients::store::{TestObjectStore, KEY_ID, SECRET};
use holdfast_tests::scenarios::{run_script, run_script_with};

#[test]
fn slow_devices_block_no_other_upload() {
    run_script("HOLDFAST_PYTHON", "uploads.py", "slow_devices");
}

#[test]
fn an_erasure_deletes_files_blocks_and_uploads_in_progress() {
    run_script("HOLDFAST_PYTHON", "uploads.py", "erasure");
}

#[test]
fn an_erasure_deletes_uploads_in_a_bucket() {
    if lab::has(lab::SEAWEEDFS) {
        let store = TestObjectStore::start();
        let variables = [
            ("HOLDFAST_UPLOADS_URL", store.backup_url("uploads")),
            ("HOLDFAST_UPLOADS_ENDPOINT", store.endpoint()),
            ("HOLDFAST_UPLOADS_ACCESS_KEY_ID", KEY_ID.to_owned()),
            ("HOLDFAST_UPLOADS_SECRET_ACCESS_KEY", SECRET.to_owned()),
        ];
        run_script_with("HOLDFAST_PYTHON", "uploads.py", "erasure", &variables);
    }
}

#[test]
fn an_erasure_waits_for_an_unmounted_store() {
    run_script("HOLDFAST_PYTHON", "uploads.py", "unmounted_store");
}

#[test]
fn a_restored_standby_deletes_the_files_of_an_erased_device_whose_id_is_reused() {
    run_script("HOLDFAST_PYTHON", "uploads.py", "restored_standby");
}

#[test]
fn a_restored_stamp_keeps_and_reports_its_unreplicated_files() {
    run_script("HOLDFAST_PYTHON", "uploads.py", "restored_active");
}

#[test]
fn uploaded_files_follow_their_tenant_and_deleted_ones_do_not_return() {
    run_script("HOLDFAST_PYTHON", "uploads.py", "two_stamps");
}
