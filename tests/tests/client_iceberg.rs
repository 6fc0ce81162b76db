//! Other engines read the archive through the Iceberg catalog. The checks are in `tests/python/iceberg_readers.py`.

use holdfast_tests::clients::lab;
use holdfast_tests::clients::store::TestObjectStore;
use holdfast_tests::scenarios::run_script_with;

const TRINO: &str = "trino";

/// Reads with PyIceberg, checks access control, and then reads with `engine`.
fn check(engine: &str, store: Option<&TestObjectStore>) {
    let trino = lab::cache().join(TRINO).display().to_string();
    let mut env = vec![("AWS_REGION", "us-east-1".to_owned()), ("TRINO_PREFIX", trino)];
    env.extend(store.into_iter().flat_map(TestObjectStore::archive_variables));
    run_script_with("HOLDFAST_PYTHON", "iceberg_readers.py", engine, &env);
}

#[test]
fn pyiceberg_and_clickhouse_read_a_directory() {
    check("clickhouse", None);
}

#[test]
fn pyiceberg_and_clickhouse_read_an_object_store() {
    if lab::has(lab::SEAWEEDFS) {
        check("clickhouse", Some(&TestObjectStore::start()));
    }
}

#[test]
#[ignore = "part of make soak"]
fn trino_reads_an_object_store() {
    if lab::has(lab::SEAWEEDFS) && lab::has(TRINO) {
        check(TRINO, Some(&TestObjectStore::start()));
    }
}
