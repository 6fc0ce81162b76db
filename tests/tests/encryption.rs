//! Encryption at rest, the KMS and object store credentials. The scenarios are in `tests/python/`.

use holdfast_tests::clients::lab;
use holdfast_tests::scenarios::run_script;

#[test]
fn a_conversion_survives_a_crash_and_leaves_no_plaintext() {
    run_script("HOLDFAST_PYTHON", "encryption.py", "conversion");
}

#[test]
fn a_missing_key_is_a_refusal_to_start() {
    run_script("HOLDFAST_PYTHON", "encryption.py", "missing_keys");
}

#[test]
fn a_replacement_node_keeps_encryption_and_backups() {
    run_script("HOLDFAST_PYTHON", "encryption.py", "replacement");
}

#[test]
fn backups_open_only_with_their_root_key() {
    run_script("HOLDFAST_PYTHON", "encryption.py", "backups");
}

#[test]
fn the_buffer_of_an_edge_is_encrypted() {
    run_script("HOLDFAST_PYTHON", "encryption.py", "edge_buffer");
}

#[test]
fn only_a_starting_node_waits_for_a_sealed_vault() {
    if lab::has(lab::VAULT) {
        run_script("HOLDFAST_PYTHON", "encryption.py", "vault");
    }
}

#[test]
fn a_command_wraps_the_root_key() {
    run_script("HOLDFAST_PYTHON", "encryption.py", "kms_command");
}

#[test]
fn store_credentials_change_without_a_restart() {
    run_script("HOLDFAST_PYTHON", "store_credentials.py", "sources");
}
