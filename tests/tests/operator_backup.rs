//! Backups from outside: what is acknowledged can soon be restored, damage is named, and a depot that is away loses
//! nothing; with a directory and with a real S3-compatible store.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // tests run in real time

use std::path::{Path, PathBuf};
use std::process::Command;

use holdfast_tests::clients::dev::{binary, free_ports, Cluster};
use holdfast_tests::clients::eventually;
use holdfast_tests::clients::http::Http;
use holdfast_tests::clients::lab;
use holdfast_tests::clients::store::{Store, KEY_ID, SECRET};
use rand::rngs::StdRng;
use rand::{RngCore, SeedableRng};
use serde_json::Value;

struct Ended {
    code: i32,
    out: String,
    err: String,
}

impl Ended {
    #[track_caller]
    fn json(&self) -> Value {
        assert_eq!(self.code, 0, "{}{}", self.out, self.err);
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {}", self.out))
    }
}

fn holdfast(args: &[&str], variables: &[(&str, String)]) -> Ended {
    let mut command = Command::new(binary());
    command
        .args(args)
        .envs(variables.iter().map(|(name, value)| (*name, value)));
    let ended = command.output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    Ended {
        code: ended.status.code().unwrap_or(-1),
        out: text(&ended.stdout),
        err: text(&ended.stderr),
    }
}

/// A cluster that writes what is new every second.
fn cluster(nodes: u16, depot: &str, store: &[(&str, String)]) -> Cluster {
    let mut variables = vec![("HOLDFAST_BACKUP_DEPOT", depot), ("HOLDFAST_BACKUP_INTERVAL", "1s")];
    variables.extend(store.iter().map(|(name, value)| (*name, value.as_str())));
    Cluster::up_with(nodes, &variables)
}

/// Waits until everything until now can be restored.
fn backed_up(cluster: &Cluster) -> String {
    let http = cluster.http(1);
    let since = http.send("PUT", "/api/v1/devices/clock", &[], "").json()["updated_at"]
        .as_str()
        .unwrap()
        .to_owned();
    eventually("this moment can be restored", || {
        let backup = http.get("/api/v1/backups").expect(200).json();
        let restorable = backup["restorable"].as_str()?.to_owned();
        (restorable > since).then_some(restorable)
    })
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => found.push(path),
        }
    }
    found.sort();
    found
}

#[test]
fn what_is_acknowledged_can_soon_be_restored_and_damage_is_named() {
    let depot = tempfile::tempdir().unwrap();
    let place = depot.path().to_str().unwrap();
    let cluster = cluster(3, place, &[]);
    let dir = cluster.path().to_str().unwrap().to_owned();
    let http = cluster.http(1);
    http.send("PUT", "/api/v1/devices/lamp-1", &[], "").expect(201);
    let newest = backed_up(&cluster);

    let made = holdfast(&["backup", "create", "--dir", &dir, "--output", "json"], &[]).json();
    assert_eq!(made["depot"], place);
    assert!(made["restorable"].as_str().unwrap() > newest.as_str(), "{made}");

    let listed = holdfast(&["backup", "list", "--from", place, "--output", "json"], &[]).json();
    let backups = listed["backups"].as_array().unwrap();
    assert_eq!((backups.len(), &backups[0]["name"]), (1, &made["name"]), "{listed}");
    let moments = backups[0]["moments"].as_array().unwrap();
    assert_eq!(moments.len(), 1, "without a gap: {listed}");
    assert!(moments[0]["to"].as_str() >= made["restorable"].as_str(), "{listed}");
    // Without a depot the command takes that of the cluster.
    let own = holdfast(
        &["backup", "list", "--dir", &dir],
        &[("HOLDFAST_BACKUP_DEPOT", place.to_owned())],
    );
    assert!(
        own.code == 0 && own.out.contains(made["name"].as_str().unwrap()),
        "{}{}",
        own.out,
        own.err
    );

    let (code, status) = cluster.run(&["status"]);
    assert!(code == 0 && status.contains("backup: restorable until 2"), "{status}");
    let age = http.metric("holdfast_backup_restorable_age_seconds");
    assert!(age < 60.0, "{age}");

    let whole = holdfast(&["backup", "verify", "--depot", place], &[]);
    assert_eq!(whole.code, 0, "{}{}", whole.out, whole.err);
    assert!(
        whole.out.contains("keep it elsewhere") && !whole.out.contains("PROBLEM"),
        "{}",
        whole.out
    );

    let bases: Vec<PathBuf> = files(depot.path())
        .into_iter()
        .filter(|file| file.extension().is_some_and(|end| end == "rows"))
        .collect();
    let damaged = &bases[0];
    let mut bytes = std::fs::read(damaged).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(damaged, bytes).unwrap();
    let found = holdfast(&["backup", "verify", "--from", place], &[]);
    let name = damaged.strip_prefix(depot.path()).unwrap().to_str().unwrap();
    assert_eq!(found.code, 1, "{}{}", found.out, found.err);
    assert!(
        found.out.contains(&format!("PROBLEM {name} is damaged")),
        "{}",
        found.out
    );
    cluster.assert_no_panic();
}

#[test]
fn an_erased_device_is_noted_in_the_depot_before_the_answer() {
    let depot = tempfile::tempdir().unwrap();
    let with_depot = cluster(1, depot.path().to_str().unwrap(), &[]);
    let http = with_depot.http(1);
    http.send("PUT", "/api/v1/devices/lamp-1", &[], "").expect(201);
    backed_up(&with_depot);
    let erased = || {
        files(depot.path())
            .iter()
            .filter(|file| file.to_str().unwrap().contains("/erased/"))
            .count()
    };
    for times in 1..=2 {
        http.send("DELETE", "/api/v1/devices/lamp-1?erase=true", &[], "")
            .expect(204);
        assert_eq!(erased(), times, "repeating it is safe");
    }
    http.get("/api/v1/devices/lamp-1").problem(404);

    let without = Cluster::up(1);
    let http = without.http(1);
    http.send("PUT", "/api/v1/devices/lamp-1", &[], "").expect(201);
    let problem = http
        .send("DELETE", "/api/v1/devices/lamp-1?erase=true", &[], "")
        .problem(409);
    assert_eq!(problem["type"], "urn:holdfast:problem:no-depot");
    http.get("/api/v1/devices/lamp-1").expect(200);
    assert_eq!(http.get("/api/v1/backups").expect(200).json()["depot"], Value::Null);
    let (_, status) = without.run(&["status"]);
    assert!(status.contains("backup: none is made"), "{status}");
}

#[test]
fn a_store_that_was_away_holds_everything_afterwards() {
    if !lab::has(lab::SEAWEEDFS) {
        return;
    }
    let mut store = Store::start();
    let place = store.depot("site-1");
    let cluster = cluster(3, &place, &store.variables());
    backed_up(&cluster);

    store.go_away();
    let http = cluster.http(1);
    for number in 0..20 {
        let path = format!("/api/v1/devices/meter-{number}");
        http.send("PUT", &path, &[], "").expect(201);
    }
    let trouble = eventually("the trouble is told", || {
        let backup = http.get("/api/v1/backups").expect(200).json();
        backup["trouble"]["error"].as_str().map(str::to_owned)
    });
    assert!(trouble.contains("cannot be reached"), "{trouble}");
    store.come_back();
    backed_up(&cluster);

    let endpoint = store.endpoint();
    let verify = ["backup", "verify", "--from", &place, "--endpoint", &endpoint];
    let whole = holdfast(&verify, &store.variables());
    assert!(
        whole.code == 0 && !whole.out.contains("PROBLEM"),
        "{}{}",
        whole.out,
        whole.err
    );

    let key = |secret: &str| {
        let names = ["HOLDFAST_BACKUP_ACCESS_KEY_ID", "HOLDFAST_BACKUP_SECRET_ACCESS_KEY"];
        [(names[0], KEY_ID.to_owned()), (names[1], secret.to_owned())]
    };
    let refused = holdfast(&verify, &key("another-one"));
    assert!(
        refused.code == 65 && refused.err.contains("refuses the credentials") && !refused.err.contains("another-one"),
        "{}: {}",
        refused.code,
        refused.err
    );

    let objects = store.objects("site-1");
    let log = objects
        .iter()
        .find(|object| object.name.ends_with(".log") && object.bytes > 100)
        .unwrap();
    let mut bytes = store.read(&log.name);
    bytes.truncate(bytes.len() - 20);
    store.write(&log.name, bytes);
    let found = holdfast(&verify, &key(SECRET));
    let name = log.name.strip_prefix("site-1/").unwrap();
    assert!(
        found.code == 1 && found.out.contains(&format!("PROBLEM {name}")),
        "{}{}",
        found.out,
        found.err
    );
    cluster.assert_no_panic();
}

/// A cluster without a depot is copied by the command, and restored from that.
#[test]
fn a_cluster_without_a_depot_is_copied_by_the_command() {
    let (depot, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let place = depot.path().to_str().unwrap();
    let cluster = Cluster::up(3);
    let dir = cluster.path().to_str().unwrap();
    let http = cluster.http(1);
    for number in 0..20 {
        let path = format!("/api/v1/devices/meter-{number}");
        http.send("PUT", &path, &[], "").expect(201);
    }
    let none = holdfast(&["backup", "create", "--dir", dir], &[]);
    assert!(none.code == 65 && none.err.contains("--to DEPOT"), "{}", none.err);
    let made = holdfast(
        &["backup", "create", "--dir", dir, "--to", place, "--output", "json"],
        &[],
    )
    .json();
    assert_eq!(made["depot"], place);
    let whole = holdfast(&["backup", "verify", "--from", place], &[]);
    assert!(
        whole.code == 0 && !whole.out.contains("PROBLEM"),
        "{}{}",
        whole.out,
        whole.err
    );
    let restored = [
        "backup", "restore", "--from", place, "--nodes", "1", "--output", "json", "--dir",
    ];
    let restored = [&restored[..], &[new.path().to_str().unwrap()]].concat();
    assert_eq!(holdfast(&restored, &[]).json()["devices"], 20);
}

/// The leader of a shard ends while its base is on the way: nothing half is taken for a backup, and the next leader
/// writes a whole one.
#[test]
fn a_node_that_is_killed_while_it_uploads_leaves_a_whole_backup() {
    if !lab::has(lab::SEAWEEDFS) {
        return;
    }
    let store = Store::start();
    let place = store.depot("site-1");
    let slow = [("HOLDFAST_BACKUP_RATE_BYTES", (512 << 10).to_string())];
    let variables = [&store.variables()[..], &slow].concat();
    let cluster = cluster(3, &place, &variables);
    backed_up(&cluster);
    let http = cluster.http(1);
    let shard = http.send("PUT", "/api/v1/devices/camera", &[], "").json()["shard"].clone();
    let mut chance = StdRng::seed_from_u64(7);
    for _ in 0..48 {
        // Nothing that could be compressed.
        let mut body = vec![0; 240 << 10];
        chance.fill_bytes(&mut body);
        let kind = [("content-type", "application/octet-stream")];
        http.send("POST", "/api/v1/devices/camera/telemetry", &kind, body)
            .expect(201);
    }
    http.send("POST", "/api/v1/backups", &[], "").expect(202);
    eventually("a large object is on the way", || {
        (!store.objects(".uploads").is_empty()).then_some(())
    });
    let status = http.get("/api/v1/cluster").json();
    let led = status["shards"]
        .as_array()
        .unwrap()
        .iter()
        .find(|found| found["id"] == shard);
    let leader = usize::try_from(led.unwrap()["leader"].as_u64().unwrap()).unwrap();
    cluster.kill(leader);
    let dir = cluster.path().to_str().unwrap();
    let mut all = variables.to_vec();
    all.extend([
        ("HOLDFAST_BACKUP_DEPOT", place.clone()),
        ("HOLDFAST_BACKUP_INTERVAL", "1s".to_owned()),
    ]);
    let started = holdfast(&["cluster", "start", &leader.to_string(), "--dir", dir], &all);
    assert_eq!(started.code, 0, "{}", started.err);

    let made = holdfast(&["backup", "create", "--dir", dir, "--output", "json"], &[]).json();
    assert_eq!(made["depot"], place.as_str());
    let endpoint = store.endpoint();
    let verify = ["backup", "verify", "--from", &place, "--endpoint", &endpoint];
    let whole = holdfast(&verify, &store.variables());
    assert!(
        whole.code == 0 && !whole.out.contains("PROBLEM"),
        "{}{}",
        whole.out,
        whole.err
    );
    cluster.assert_no_panic();
}

/// Runs `holdfast backup restore` of one node into a new directory.
fn restore(place: &str, more: &[&str]) -> (tempfile::TempDir, Ended) {
    let dir = tempfile::Builder::new().prefix("holdfast-client-").tempdir().unwrap();
    let (to, port) = (dir.path().to_str().unwrap(), free_ports(10).to_string());
    let args = [
        "backup",
        "restore",
        "--from",
        place,
        "--nodes",
        "1",
        "--base-port",
        &port,
        "--dir",
        to,
    ];
    let ended = holdfast(&[&args[..], &["--output", "json"], more].concat(), &[]);
    (dir, ended)
}

#[test]
fn a_restore_falls_back_past_damaged_objects_and_says_so() {
    let depot = tempfile::tempdir().unwrap();
    let place = depot.path().to_str().unwrap();
    let lost = cluster(1, place, &[]);
    backed_up(&lost);
    let http = lost.http(1);
    http.send("PUT", "/api/v1/devices/private-1", &[], "").expect(201);
    let create = [
        "backup",
        "create",
        "--dir",
        lost.path().to_str().unwrap(),
        "--output",
        "json",
    ];
    holdfast(&create, &[]).json();
    let lamp = http.send("PUT", "/api/v1/devices/lamp-1", &[], "").expect(201).json();
    let before_erasure = eventually("a restore point after all new full backups", || {
        let restorable = http.get("/api/v1/backups").json()["restorable"].as_str()?.to_owned();
        (Some(restorable.as_str()) > lamp["updated_at"].as_str()).then_some(restorable)
    });
    http.send("DELETE", "/api/v1/devices/private-1?erase=true", &[], "")
        .expect(204);
    lost.kill(1);

    let all = files(depot.path());
    let last_in = |folder: &str| {
        all.iter()
            .rfind(|file| file.to_str().unwrap().contains(folder))
            .unwrap()
    };
    for folder in ["/base/00000/", "/base/catalog/", "/erased/"] {
        let mut bytes = std::fs::read(last_in(folder)).unwrap();
        bytes[0] ^= 1;
        std::fs::write(last_in(folder), bytes).unwrap();
    }
    let drill = holdfast(&["backup", "drill", "--from", place], &[]);
    assert!(
        drill.code == 1 && drill.err.contains("older full backup"),
        "{}",
        drill.err
    );
    let (_dir, ended) = restore(place, &["--to", &before_erasure]);
    assert_eq!(ended.json()["devices"], 2, "the clock and the lamp");
    assert_eq!(ended.err.matches("older full backup").count(), 2, "{}", ended.err);
    assert!(ended.err.contains("the erasure was applied"), "{}", ended.err);

    std::fs::write(last_in("/reached/"), "").unwrap();
    let (_dir, ended) = restore(place, &[]);
    assert_eq!(ended.json()["devices"], 2);
    assert!(ended.err.contains("progress file"), "{}", ended.err);
}

#[test]
fn an_erasure_in_a_restored_cluster_covers_the_backup_that_it_came_from() {
    let depot = tempfile::tempdir().unwrap();
    let place = depot.path().to_str().unwrap();
    let lost = cluster(1, place, &[]);
    lost.http(1)
        .send("PUT", "/api/v1/devices/private-1", &[], "")
        .expect(201);
    backed_up(&lost);
    let name = lost.http(1).get("/api/v1/backups").json()["name"]
        .as_str()
        .unwrap()
        .to_owned();
    lost.kill(1);

    let (dir, ended) = restore(place, &[]);
    assert_eq!(ended.json()["devices"], 2);
    let successor = Cluster::start_in(
        dir,
        &[("HOLDFAST_BACKUP_DEPOT", place), ("HOLDFAST_BACKUP_INTERVAL", "1s")],
    );
    let http = successor.http(1);
    eventually("the successor writes its backup", || {
        http.get("/api/v1/backups").json()["restorable"].as_str().map(|_| ())
    });
    http.send("DELETE", "/api/v1/devices/private-1?erase=true", &[], "")
        .expect(204);
    assert_eq!(restore(place, &["--name", &name]).1.json()["devices"], 1);
}

#[test]
fn the_time_selects_among_the_backups_of_one_lineage() {
    let depot = tempfile::tempdir().unwrap();
    let place = depot.path().to_str().unwrap();
    let lost = cluster(1, place, &[]);
    let before = backed_up(&lost);
    lost.kill(1);
    let variables = [("HOLDFAST_BACKUP_DEPOT", place), ("HOLDFAST_BACKUP_INTERVAL", "1s")];
    let successor = Cluster::start_in(restore(place, &[]).0, &variables);
    backed_up(&successor);
    let backup = successor.http(1).get("/api/v1/backups").json();
    let manifest = depot
        .path()
        .join(backup["name"].as_str().unwrap())
        .join("manifest.json");
    eventually("the lineage is recorded", || manifest.exists().then_some(()));

    let dir = successor.path().to_str().unwrap();
    let device = ["backup", "restore", "--from", place, "--dir", dir, "--device", "clock"];
    for time in [&["--to", before.as_str()][..], &[]] {
        let ended = holdfast(&[&device[..], time].concat(), &[]);
        assert_eq!(ended.code, 0, "{time:?}: {}", ended.err);
    }
    assert_eq!(restore(place, &["--to", &before]).1.json()["devices"], 1);
    assert_eq!(restore(place, &[]).1.code, 64, "without a time, both backups fit");
}

#[test]
fn a_moment_before_a_rotation_needs_only_the_old_root_key() {
    const NEW_KEY: &str = "vpZORt6HnO8jBAmIhFuInJ2Gqlrrf94sBSb71RnogAg=";
    let depot = tempfile::tempdir().unwrap();
    let place = depot.path().to_str().unwrap();
    let living = cluster(1, place, &[]);
    let announced = |count: usize| {
        eventually("the root key is announced", || {
            (living.log(1).matches("new keys are wrapped by this root key").count() == count).then_some(())
        });
    };
    announced(1);
    let before = backed_up(&living);

    let (keys, saved) = (living.path().join("root_key"), living.path().join("old_key"));
    let old_key = std::fs::read_to_string(&keys).unwrap();
    std::fs::write(&saved, &old_key).unwrap();
    std::fs::write(&keys, format!("{NEW_KEY}\n{old_key}")).unwrap();
    assert_eq!(living.run(&["down"]).0, 0);
    let variables = [
        ("HOLDFAST_BACKUP_DEPOT", place.to_owned()),
        ("HOLDFAST_BACKUP_INTERVAL", "1s".to_owned()),
    ];
    let dir = living.path().to_str().unwrap();
    let up = holdfast(&["cluster", "up", "--detach", "--dir", dir], &variables);
    assert_eq!(up.code, 0, "{}", up.err);
    announced(2);
    living
        .http(1)
        .send("DELETE", "/api/v1/devices/clock", &[], "")
        .expect(204);
    backed_up(&living);

    let saved = saved.to_str().unwrap();
    let (_dir, ended) = restore(place, &["--root-key-file", saved, "--to", &before]);
    assert_eq!(ended.json()["devices"], 1);
    let (_dir, ended) = restore(place, &["--root-key-file", saved]);
    assert!(ended.code == 65 && ended.err.contains("is missing"), "{}", ended.err);
}

#[test]
fn reading_a_directory_that_does_not_exist_creates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let typo = dir.path().join("typo");
    for command in ["list", "verify"] {
        let ended = holdfast(&["backup", command, "--from", typo.to_str().unwrap()], &[]);
        assert!(ended.code == 65 && ended.err.contains("No such file"), "{}", ended.err);
        assert!(!typo.exists());
    }
}

#[test]
fn a_deleted_erasure_record_is_rewritten_and_a_restore_does_not_depend_on_it() {
    let depot = tempfile::tempdir().unwrap();
    let place = depot.path().to_str().unwrap();
    let lost = cluster(1, place, &[]);
    let http = lost.http(1);
    http.send("PUT", "/api/v1/devices/private-1", &[], "").expect(201);
    let before_erasure = backed_up(&lost);
    http.send("DELETE", "/api/v1/devices/private-1?erase=true", &[], "")
        .expect(204);
    let name = http.get("/api/v1/backups").json()["name"].as_str().unwrap().to_owned();
    let record = files(&depot.path().join(name).join("erased")).remove(0);
    std::fs::remove_file(&record).unwrap();
    eventually("the record is rewritten", || record.exists().then_some(()));
    assert!(http.metric("holdfast_backup_repairs_total") >= 1.0);

    let marker = http.send("PUT", "/api/v1/devices/marker", &[], "").expect(201).json();
    eventually("the erasure is in the backup's catalog", || {
        let backup = http.get("/api/v1/backups").json();
        (backup["restorable"].as_str() > marker["updated_at"].as_str()).then_some(())
    });
    lost.kill(1);
    std::fs::remove_file(&record).unwrap();
    let (_dir, ended) = restore(place, &["--to", &before_erasure]);
    assert_eq!(ended.json()["devices"], 1, "only the clock");
    assert!(ended.err.contains("erasure records are missing"), "{}", ended.err);
}

#[test]
fn a_drill_that_cannot_reach_the_store_fails_the_status_until_one_passes() {
    let depot = tempfile::tempdir().unwrap();
    let place = depot.path().to_str().unwrap();
    let cluster = cluster(1, place, &[]);
    backed_up(&cluster);
    let dir = cluster.path().to_str().unwrap();
    let unmounted = format!("{place}-unmounted");
    let status_becomes = |expected: i32| {
        eventually("the exit code of `cluster status` changes", || {
            Some(cluster.run(&["status"])).filter(|(code, _)| *code == expected)
        })
    };

    let elsewhere = holdfast(&["backup", "drill", "--dir", dir, "--from", &unmounted], &[]);
    assert!(elsewhere.err.contains("not recorded"), "{}", elsewhere.err);
    let drill = |place: &str| {
        holdfast(
            &["backup", "drill", "--dir", dir],
            &[("HOLDFAST_BACKUP_DEPOT", place.to_owned())],
        )
    };
    let failed = drill(&unmounted);
    assert!(
        failed.code != 0 && failed.err.contains("recorded on this node"),
        "{}",
        failed.err
    );
    let (_, status) = status_becomes(69);
    assert!(status.contains("the restore drill of"), "{status}");
    let pending = cluster.node(1).dir.join("data/.drill-report.json");
    eventually("the report is moved to the store", || (!pending.exists()).then_some(()));
    let name = cluster.http(1).get("/api/v1/backups").json()["name"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(files(&depot.path().join(name).join("drills")).len(), 1);

    let passed = drill(place);
    assert_eq!(passed.code, 0, "{}{}", passed.out, passed.err);
    status_becomes(0);
}

/// Node 1 gives the backup its name, so it is the one to replace.
#[test]
fn replacing_a_node_under_load_leaves_one_backup_without_a_gap() {
    let depot = tempfile::tempdir().unwrap();
    let place = depot.path().to_str().unwrap();
    let variables = [("HOLDFAST_BACKUP_DEPOT", place), ("HOLDFAST_BACKUP_INTERVAL", "1s")];
    let cluster = Cluster::up_with_spare_ports((3, 1), &["--shards", "4"], &variables);
    backed_up(&cluster);
    let http = cluster.http(2);
    let name = http.get("/api/v1/backups").json()["name"].clone();

    cluster.kill(1);
    let mut repair = Command::new(binary());
    repair
        .args(["cluster", "repair", "1", "--replace", "--dir"])
        .arg(cluster.path());
    repair.envs(variables);
    let mut acknowledged = Vec::new();
    let repaired = std::thread::scope(|scope| {
        let running = scope.spawn(|| repair.output().unwrap());
        let mut number = 0;
        while !running.is_finished() {
            number += 1;
            let path = format!("/api/v1/devices/meter-{number}");
            if http.send("PUT", &path, &[], "").status == 201 {
                acknowledged.push(path);
            }
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        running.join().unwrap()
    });
    assert!(
        repaired.status.success(),
        "{}",
        String::from_utf8_lossy(&repaired.stderr)
    );
    assert!(!acknowledged.is_empty());

    let marker = http.send("PUT", "/api/v1/devices/marker", &[], "").expect(201).json();
    let new_node = Http::new(cluster.file().nodes.last().unwrap().http, &cluster.file().token);
    eventually("the new node reports a restore point after the replacement", || {
        let backup = new_node.get("/api/v1/backups").json();
        let is_healthy = backup["name"] == name && backup["problems"] == serde_json::json!([]);
        (is_healthy && backup["restorable"].as_str() > marker["updated_at"].as_str()).then_some(())
    });
    let verified = holdfast(&["backup", "verify", "--from", place], &[]);
    assert_eq!(verified.code, 0, "{}{}", verified.out, verified.err);
    let listed = holdfast(&["backup", "list", "--from", place, "--output", "json"], &[]).json();
    let backups = listed["backups"].as_array().unwrap();
    assert!(
        backups.len() == 1 && backups[0]["moments"].as_array().unwrap().len() == 1,
        "{listed}"
    );
    let (dir, ended) = restore(place, &[]);
    assert_eq!(ended.code, 0, "{}", ended.err);
    let restored = Cluster::start_in(dir, &[]);
    let http = restored.http(1);
    for path in &acknowledged {
        http.get(path).expect(200);
    }
}
