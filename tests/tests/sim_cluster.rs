#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time
//! Runs the simulator against real clusters while nodes are killed, and checks that the verdict, report and history
//! agree.

use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::Duration;

use holdfast_tests::harness::{count, TestCluster};
use holdfast_tests::sim::{assert_passed, count_succeeded, drive, drive_and, evaluate, operations};
use simulator::audit::{
    audit, AuditFindings, AuditInput, AuditInvariant, AuditSource, AuditedDevice, AuditedRegistration, FinalSection,
    FinalTwin, HttpAuditSource, ReadBackMessage,
};
use simulator::drive::Endpoints;
use simulator::history::SimOpKind;
use simulator::plan::LoadPlan;
use simulator::run::api::{runtime, SimApiError};
use simulator::scenario;

/// Builds a scenario with a fleet for each kind of device, sized by `scale`.
fn mixed(cluster: &Path, scale: u64, seconds: u64) -> String {
    let fleets = [
        (
            "thermostats",
            "thermostat",
            4,
            "interval = \"1s\"\nprotocols = { mqtt5 = 2, mqtt311 = 1 }",
        ),
        ("meters", "smart-meter", 3, "interval = \"4s\""),
        ("cars", "vehicle", 4, "interval = \"1s\""),
        ("sensors", "vibration-sensor", 1, "interval = \"1s\""),
        (
            "lifts",
            "elevator",
            3,
            "interval = \"2s\"\nprotocols = { mqtt5-ws = 1 }",
        ),
        ("hubs", "gateway", 1, "interval = \"2s\""),
        ("updaters", "firmware-updater", 2, ""),
        ("bad", "bad-citizen", 1, ""),
        ("posts", "constant", 1, "protocols = { http = 1 }\ninterval = \"1s\""),
    ];
    let mut text = format!(
        "name = \"mixed\"\nseed = 11\n[target]\ncluster = \"{}\"\n[run]\nack_timeout = \"5s\"\nbackoff_max = \"2s\"\n\
         drain = \"30s\"\n[operator]\ndesired_rate = 5\nread_rate = 5\nmethod_rate = 2\nfirmware_share = 0.5\n\
         [audit]\nsample_interval = \"5s\"\n",
        cluster.display()
    );
    for (name, profile, share, more) in fleets {
        text += &format!(
            "[[fleet]]\nname = \"{name}\"\nprofile = \"{profile}\"\ncount = {}\n{more}\n",
            share * scale
        );
    }
    text + &format!(
        "[[phase]]\nkind = \"ramp\"\nduration = \"{}s\"\n[[phase]]\nkind = \"steady\"\nduration = \"{}s\"\n",
        seconds / 5,
        seconds - seconds / 5
    )
}

/// A mixed fleet runs on three nodes while one is killed. No acknowledged message is lost, and the report matches the
/// history.
#[test]
fn a_mixed_fleet_survives_a_killed_node_and_all_numbers_agree() {
    let (scale, seconds) = (count("SIM_SCALE", 3, 50), count("SIM_SECONDS", 30, 600));
    let mut cluster = TestCluster::up(3);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let text = mixed(cluster.dir(), scale, seconds);
    let victim = cluster.busiest_leader();
    let file = drive_and(&text, &out, Duration::from_secs(seconds / 2), "node killed", || {
        cluster.kill(victim);
    });
    cluster.start(victim);
    assert_eq!(file.incomplete, None);
    let report = evaluate(&out);
    let audit = report.audit.as_ref().unwrap();
    assert!(audit.is_clean(), "{:#?}", audit.violations);
    assert_passed(&report);
    let acked: usize = operations(&out)
        .values()
        .map(|ops| count_succeeded(ops, SimOpKind::Telemetry))
        .sum();
    assert_eq!(
        (report.counts.acked, report.acked_latency_ms.count),
        (acked as u64, acked as u64)
    );
    // The audit checked every acknowledged message in the history, and read back at least as many.
    assert_eq!(audit.acked, report.counts.acked, "{:?}", audit.remarks);
    assert!(audit.stored >= audit.acked);
    assert!(
        report.counts.reports_acked > 0 && report.counts.desired_seen > 0,
        "{:?}",
        report.counts
    );
    assert!(
        report.counts.lost > 0,
        "no device lost its connection when the node was killed"
    );
    assert!(report.run.notes.iter().any(|note| note.text == "node killed"));
    for name in ["report.html", "report.json", "junit.xml"] {
        assert!(out.join(name).metadata().unwrap().len() > 500, "{name}");
    }
}

/// A fault injected into the data that is read back.
#[derive(Clone, Copy, Debug)]
enum ReadBackFault {
    Delete,
    Duplicate,
    Swap,
    LostDesired,
}

/// A read-back source that falsifies one device's data.
struct TamperedSource {
    inner: HttpAuditSource,
    device: String,
    fault: ReadBackFault,
}

impl AuditSource for TamperedSource {
    async fn registration(&self, device: AuditedDevice<'_>) -> Result<Option<AuditedRegistration>, SimApiError> {
        self.inner.registration(device).await
    }

    async fn telemetry(&self, device: AuditedDevice<'_>, after: u64) -> Result<Vec<ReadBackMessage>, SimApiError> {
        let mut page = self.inner.telemetry(device, after).await?;
        if device.id == self.device && after == 0 {
            match self.fault {
                ReadBackFault::Delete => drop(page.remove(2)),
                ReadBackFault::Duplicate => {
                    let seq = page.last().unwrap().seq + 1;
                    page.push(ReadBackMessage { seq, ..page[2].clone() });
                }
                ReadBackFault::Swap => {
                    page.swap(2, 3);
                    (page[2].seq, page[3].seq) = (page[3].seq, page[2].seq);
                }
                ReadBackFault::LostDesired => {}
            }
        }
        Ok(page)
    }

    async fn twins(&self, device: AuditedDevice<'_>) -> Result<Option<FinalTwin>, SimApiError> {
        let mut twins = self.inner.twins(device).await?;
        if let (ReadBackFault::LostDesired, Some(twins), true) = (self.fault, &mut twins, device.id == self.device) {
            twins.desired = FinalSection {
                version: twins.desired.version - 1,
                mark: None,
            };
        }
        Ok(twins)
    }
}

/// Each fault injected into a real cluster's data is detected and attributed to its device, with no false positives.
#[test]
fn planted_faults_in_a_real_cluster_are_found() {
    let cluster = TestCluster::up(1);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let text = format!(
        "name = \"planted\"\n[target]\ncluster = \"{}\"\n[run]\nconnect_rate = 1000\n[operator]\ndesired_rate = 20\n\
         read_rate = 10\n[[fleet]]\nname = \"t\"\nprofile = \"thermostat\"\ncount = 5\ninterval = \"200ms\"\n\
         [[phase]]\nkind = \"steady\"\nduration = \"6s\"\n",
        cluster.dir().display()
    );
    drive(&text, &out);
    let report = evaluate(&out);
    assert_passed(&report);
    let found = |fault| -> AuditFindings {
        let loaded = scenario::load(&out.join("scenario.toml")).unwrap();
        let endpoints = Endpoints::resolve(&loaded).unwrap();
        let plan = LoadPlan::new(Arc::new(loaded));
        let source = TamperedSource {
            inner: HttpAuditSource::new(&endpoints, Duration::from_secs(10)).unwrap(),
            device: "t-3".into(),
            fault,
        };
        let claims = AuditInput {
            plan: &plan,
            history: &out.join("history"),
            runs: &report.run.runs,
            sending_ended_us: report.run.sending_ended_us.unwrap(),
            restored: &[],
            scratch: out.join("scratch"),
            read: &AtomicU64::new(0),
        };
        runtime().unwrap().block_on(audit(&claims, &source)).unwrap()
    };
    for (fault, fact) in [
        (ReadBackFault::Delete, AuditInvariant::AckedSurvive),
        (ReadBackFault::Duplicate, AuditInvariant::StoredOnce),
        (ReadBackFault::Swap, AuditInvariant::InOrder),
        (ReadBackFault::LostDesired, AuditInvariant::TwinWritesSurvive),
    ] {
        let findings = found(fault);
        assert_eq!(findings.count(fact), 1, "{fault:?}: {:?}", findings.violations);
        assert!(
            findings.violations.iter().all(|violation| violation.device == "t-3"),
            "{fault:?}"
        );
        let matching = findings
            .violations
            .iter()
            .find(|violation| violation.fact == fact)
            .unwrap();
        assert!(
            matches!(fault, ReadBackFault::LostDesired) || matching.receipt.is_some(),
            "{matching}"
        );
    }
}

/// The whole cluster is killed and restarted. Devices reconnect and resend their buffered messages, and nothing is
/// lost.
#[test]
fn full_cluster_outage_loses_nothing() {
    let mut cluster = TestCluster::up(3);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let text = format!(
        "name = \"gone\"\n[target]\ncluster = \"{}\"\n[run]\nconnect_rate = 1000\nbackoff_max = \"1s\"\n\
         drain = \"60s\"\n[[fleet]]\nname = \"g\"\nprofile = \"constant\"\ncount = 30\nrate = 150\n[[phase]]\n\
         kind = \"steady\"\nduration = \"24s\"\n",
        cluster.dir().display()
    );
    drive_and(&text, &out, Duration::from_secs(6), "all killed", || {
        cluster.kill_all();
        cluster.start_all();
    });
    let report = evaluate(&out);
    assert_passed(&report);
    assert!(
        report.counts.lost >= 30 && report.counts.resent > 0,
        "{:?}",
        report.counts
    );
    assert_eq!((report.counts.unknown, report.counts.dropped), (0, 0));
    assert_eq!(report.counts.acked, report.counts.sent);
}
