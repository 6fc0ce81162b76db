//! Runs queries on the archive's files with DuckDB's Python package, as the reference for times and results.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use serde_json::Value;

use super::dataset::find_files;
use super::TimedResult;
use crate::archive::archive_client;
use crate::log_progress;

const CLEANUP_DEADLINE: Duration = Duration::from_secs(300);
/// Sums of doubles depend on the order of their terms.
const RELATIVE_TOLERANCE: f64 = 1e-9;
/// Times the second of two runs. Timestamps are read without a time zone, which DuckDB processes much faster.
const SCRIPT: &str = r#"
import duckdb, json, sys, time
db = duckdb.connect(config={"autoinstall_known_extensions": False})
db.execute("SET enable_progress_bar = false; CREATE MACRO date_bin(width, t) AS time_bucket(width, t)")
db.read_parquet(sys.argv[2:]).select("* REPLACE (make_timestamp(epoch_us(time)) AS time)").create_view("telemetry")
for _ in range(2):
    start = time.perf_counter()
    rows = db.execute(sys.argv[1]).fetchall()
print(json.dumps({"ms": (time.perf_counter() - start) * 1000, "rows": rows}))
"#;

pub struct DuckDbReference {
    files: Vec<PathBuf>,
}

impl DuckDbReference {
    /// Waits until the archive's directory contains only current files. `None` if DuckDB is not installed.
    pub fn open(cluster: &LocalCluster, interrupt: &Interrupt) -> Result<Option<Self>, HarnessError> {
        if !python("import duckdb")
            .output()
            .is_ok_and(|output| output.status.success())
        {
            return Ok(None);
        }
        log_progress("sql: waiting until replaced files are deleted");
        let (client, deadline) = (archive_client(cluster)?, Instant::now() + CLEANUP_DEADLINE);
        while Instant::now() < deadline {
            let files = find_files(cluster.dir(), "parquet");
            let status = cluster.runtime().block_on(client.archive_status());
            if status.is_ok_and(|status| status.body.files == files.len() as u64) {
                return Ok(Some(Self { files }));
            }
            interrupt.sleep(Duration::from_secs(1))?;
        }
        Err(HarnessError::Failed(
            "timed out waiting for the archive to delete replaced files".into(),
        ))
    }

    pub fn execute(&self, query: &str) -> Result<TimedResult, HarnessError> {
        let output = python(SCRIPT).arg(query).args(&self.files).output();
        let output = output.map_err(|error| HarnessError::new("failed to start DuckDB", error))?;
        serde_json::from_slice(&output.stdout)
            .map_err(|_| HarnessError::new("DuckDB failed", String::from_utf8_lossy(&output.stderr)))
    }
}

pub fn is_same_result(left: &[Vec<Value>], right: &[Vec<Value>]) -> bool {
    let mut values = left.iter().flatten().zip(right.iter().flatten());
    left.iter().map(Vec::len).eq(right.iter().map(Vec::len))
        && values.all(|(left, right)| match left.as_f64().zip(right.as_f64()) {
            Some((left, right)) => (left - right).abs() <= RELATIVE_TOLERANCE * left.abs(),
            None => left == right,
        })
}

fn python(script: &str) -> Command {
    let mut command = Command::new("python3");
    command.args(["-c", script]);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_may_differ_only_by_rounding() {
        let result = |name: &str, number: f64| [vec![Value::from(name), Value::from(number)]];
        assert!(is_same_result(&result("a", 0.3), &result("a", 0.1 + 0.2)));
        assert!(!is_same_result(&result("a", 1e7), &result("a", 1e7 + 1.0)));
        assert!(!is_same_result(&result("a", 1.0), &result("b", 1.0)));
        assert!(!is_same_result(&result("a", 1.0), &[]));
    }
}
