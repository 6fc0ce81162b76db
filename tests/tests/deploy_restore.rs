#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // tests run in real time
#![allow(clippy::unwrap_used, clippy::panic)] // a failed step fails the test
//! Tests backups of production deployments: the guide's commands under the systemd unit, drills next to a live node,
//! and node-by-node restores.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use chaos::process::{ChildGuard, ProcessHandle};
use holdfast_tests::clients::dev::{binary, exit_and_output, free_ports};
use holdfast_tests::clients::http::TestHttpClient;
use holdfast_tests::clients::{deploy, eventually, wait_until};
use nix::sys::signal::{kill, Signal};
use nix::unistd::Pid;

const DATA_DIR: &str = "HOLDFAST_NODE_DATA_DIR";
const DEVICE: &str = "/api/v1/devices/lamp-1";
/// The time in the guide's examples.
const GUIDE_TIME: &str = "2026-12-23T11:55:00Z";

/// The files of `cluster init --production`, for nodes on 127.0.0.N.
struct ProductionDeployment {
    dir: PathBuf,
    port: u16,
}

impl ProductionDeployment {
    fn init(dir: PathBuf, nodes: u8, backup_dir: &Path) -> Self {
        let port = free_ports(10);
        let mut init = holdfast("cluster init --production --shards 2");
        init.args(["--base-port", &port.to_string(), "--dir"]).arg(&dir);
        for id in 1..=nodes {
            init.args(["--node", &format!("127.0.0.{id}")]);
        }
        expect(&mut init, 0, "");
        let deployment = Self { dir, port };
        (1..=nodes).for_each(|id| deployment.add_backup(id, backup_dir));
        deployment
    }

    fn add_backup(&self, id: u8, backup_dir: &Path) {
        let text = fs::read_to_string(self.config(id)).unwrap();
        let section = format!("[backup]\ndepot = {backup_dir:?}\ninterval = \"1s\"\n");
        fs::write(self.config(id), text + &section).unwrap();
    }

    fn config(&self, id: u8) -> PathBuf {
        self.dir.join(format!("node-{id}/node.toml"))
    }

    fn data(&self, id: u8) -> PathBuf {
        self.config(id).with_file_name("data")
    }

    fn command(&self, id: u8, words: &str) -> Command {
        let mut command = holdfast(words);
        command.arg("--config").arg(self.config(id));
        command
    }

    fn start(&self, id: u8) -> ChildGuard {
        spawn(&mut self.command(id, "node"))
    }

    /// Waits until the node is ready.
    fn ready(&self, id: u8) -> TestHttpClient {
        let token = fs::read_to_string(self.dir.join("token")).unwrap();
        let http = TestHttpClient::new(([127, 0, 0, id], self.port + 1).into(), &token);
        http.wait_ready();
        http
    }
}

fn spawn(command: &mut Command) -> ChildGuard {
    ChildGuard(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

fn holdfast(words: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(words.split(' '));
    command
}

#[track_caller]
fn expect(command: &mut Command, code: i32, part: &str) -> String {
    let (found, output) = exit_and_output(&command.output().unwrap());
    assert!(found == code && output.contains(part), "{command:?}: {found}: {output}");
    output
}

/// Writes the device, and returns a time to which it can be restored.
fn back_up_device(http: &TestHttpClient) -> String {
    let device = eventually("the device is written", || {
        let response = http.put(DEVICE, "{}");
        (response.status < 300).then(|| response.json())
    });
    eventually("the device is in the backup", || {
        let backup = http.get("/api/v1/backups").json();
        let restorable = backup["restorable"].as_str()?;
        (restorable > device["updated_at"].as_str()?).then(|| restorable.to_owned())
    })
}

fn has_exited(pid: i32) -> Option<()> {
    let process = ProcessHandle::from_pid(u32::try_from(pid).unwrap());
    (!process.is_ok_and(|process| process.is_alive())).then_some(())
}

/// The shell block of the backup guide that contains `part`.
fn guide(part: &str) -> String {
    let page = deploy::text("docs/operate/backup.md");
    let mut blocks = page
        .split("```sh\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next());
    let block = blocks.find(|block| block.contains(part));
    block.unwrap_or_else(|| panic!("no commands with {part:?}")).to_owned()
}

/// A host with the package installed, simulated by `tests/systemd`.
struct SystemdHost {
    root: PathBuf,
    mnt: PathBuf,
}

impl SystemdHost {
    fn install(root: PathBuf, mnt: &Path, deployment: &ProductionDeployment) -> Self {
        let machine = Self {
            root,
            mnt: mnt.to_owned(),
        };
        let files = deployment.dir.join("node-1");
        let copy =
            format!("cp {files:?}/* /etc/holdfast; chown root:holdfast /etc/holdfast/*; chmod 640 /etc/holdfast/*");
        expect(&mut machine.shell(&copy), 0, "");
        expect(&mut machine.shell(&guide("ReadWritePaths")), 0, "");
        machine
    }

    fn shell(&self, commands: &str) -> Command {
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "sh"])
            .arg(deploy::file("tests/systemd/machine.sh"))
            .args([&self.root, &self.mnt, &binary()])
            .arg(deploy::file("deploy/systemd/holdfast.service"))
            .arg(commands);
        command
    }

    fn kill_service(&self) {
        let file = self.root.join("var-lib/service.pid");
        let Ok(pid) = fs::read_to_string(&file) else { return };
        let pid = pid.trim().parse().unwrap();
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        eventually("the service has exited", || has_exited(pid));
        fs::remove_file(file).unwrap();
    }
}

impl Drop for SystemdHost {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{:?}", fs::read_to_string(self.root.join("var-lib/service.log")));
        }
        self.kill_service();
    }
}

#[test]
fn the_guide_restores_a_cluster_under_the_systemd_unit() {
    let probe = "mount -t tmpfs tmpfs /mnt && command -v runuser && setpriv --reuid 10001 true";
    let probed = Command::new("unshare").args(["--mount", "sh", "-c", probe]).output();
    if !probed.is_ok_and(|output| output.status.success()) {
        eprintln!("not tested: the unit's sandbox needs root, a mount namespace, runuser and setpriv");
        return;
    }
    let work = tempfile::tempdir().unwrap();
    let (work, backup_dir) = (work.path(), Path::new("/mnt/backup"));
    let mnt = work.join("mnt");
    fs::create_dir(&mnt).unwrap();
    fs::set_permissions(&mnt, fs::Permissions::from_mode(0o755)).unwrap();
    let drill = "systemctl sandbox holdfast backup drill --config /etc/holdfast/node.toml";

    let old = ProductionDeployment::init(work.join("plant-7"), 1, backup_dir);
    let lost = SystemdHost::install(work.join("lost"), &mnt, &old);
    expect(&mut lost.shell("systemctl enable --now holdfast"), 0, "");
    let time = back_up_device(&old.ready(1));
    expect(&mut lost.shell(drill), 0, "passed");
    assert!(!lost.root.join("var-lib/holdfast/data/.restoring").exists());
    drop(lost);

    let new = ProductionDeployment {
        dir: work.join("plant-7-new"),
        port: free_ports(10),
    };
    let init = guide("--for-restore")
        .replacen("holdfast", &format!("{:?}", binary()), 1)
        .replace("--shards 64", &format!("--shards 2 --base-port {}", new.port))
        .replace(
            "node-1.example --node node-2.example --node node-3.example",
            "127.0.0.1",
        );
    expect(Command::new("sh").args(["-ec", &init]).current_dir(work), 0, "");
    new.add_backup(1, backup_dir);
    let machine = SystemdHost::install(work.join("new"), &mnt, &new);
    expect(&mut machine.shell("systemctl sandbox"), 65, "backup restore");
    expect(&mut machine.shell(&guide("runuser").replace(GUIDE_TIME, &time)), 0, "");
    new.ready(1).get(DEVICE).expect(200);
    back_up_device(&new.ready(1));
    expect(&mut machine.shell(drill), 0, "passed");
    machine.kill_service();

    // Run the restore as root, without switching the user or setting the variable.
    let as_root = format!(
        "rm -r /var/lib/holdfast/data
         holdfast backup restore --config /etc/holdfast/node.toml --this-node --to {time}
         systemctl enable --now holdfast"
    );
    expect(&mut machine.shell(&as_root), 0, "into /var/lib/holdfast/data");
    new.ready(1).get(DEVICE).expect(200);
}

#[test]
fn no_command_touches_the_data_of_a_node_that_has_run() {
    let work = tempfile::tempdir().unwrap();
    let deployment = ProductionDeployment::init(work.path().join("plant"), 1, &work.path().join("backup"));
    let (data, node) = (deployment.data(1), deployment.start(1));
    let time = back_up_device(&deployment.ready(1));
    let restore = || deployment.command(1, &format!("backup restore --this-node --to {time}"));
    let marker = data.join(".restoring");

    expect(deployment.command(1, "backup drill").env(DATA_DIR, &data), 0, "passed");
    assert!(!marker.exists());
    let local = work.path().join("local");
    let in_local = |words: &str| {
        let mut command = holdfast(words);
        command.arg("--dir").arg(&local).env(DATA_DIR, &data);
        command
    };
    let words = format!("backup restore --nodes 1 --base-port {}", free_ports(10));
    expect(
        in_local(&words).arg("--config").arg(deployment.config(1)),
        0,
        "development defaults",
    );
    let started = exit_and_output(&in_local("cluster up --detach").output().unwrap());
    expect(&mut in_local("cluster down"), 0, "");
    assert_eq!(started.0, 0, "{}", started.1);

    // Recreate the marker that the drill of release 85a7ab0b left behind.
    fs::create_dir(&marker).unwrap();
    expect(&mut restore(), 65, "in use");
    drop(node);
    expect(&mut restore(), 65, "already contains data");
    expect(
        deployment.command(1, "backup restore").arg("--dir").arg(&data),
        65,
        "never overwrites",
    );
    let node = deployment.start(1);
    deployment.ready(1).get(DEVICE).expect(200);
    assert!(!marker.exists());
    drop(node);

    fs::remove_dir_all(&data).unwrap();
    expect(
        &mut deployment.command(1, "node"),
        65,
        "shows that this node has had data",
    );

    // The node refuses to start after an interrupted restore, and the restore can be repeated.
    expect(&mut restore(), 0, "");
    fs::create_dir(&marker).unwrap();
    expect(&mut deployment.command(1, "node"), 74, "unfinished restore");
    expect(&mut restore(), 0, "");
    let elsewhere = work.path().join("elsewhere");
    expect(
        deployment.command(1, "node").env(DATA_DIR, elsewhere),
        65,
        "holds this node's data",
    );
    let _node = deployment.start(1);
    deployment.ready(1).get(DEVICE).expect(200);
}

#[test]
fn drills_test_their_own_cluster_and_report_failures() {
    let work = tempfile::tempdir().unwrap();
    let backup_dir = work.path().join("backup");
    let [deployment, other] =
        ["plant", "other"].map(|name| ProductionDeployment::init(work.path().join(name), 1, &backup_dir));
    let _nodes = [deployment.start(1), other.start(1)];
    let http = deployment.ready(1);
    back_up_device(&http);
    back_up_device(&other.ready(1));
    let name = http.get("/api/v1/backups").json()["name"].as_str().unwrap().to_owned();
    let drill = |scratch: &Path| {
        let mut command = deployment.command(1, "backup drill");
        command.arg("--scratch").arg(scratch);
        command
    };
    let await_metric = |value: f64| {
        wait_until("the metric shows the last drill", || {
            http.metric("holdfast_backup_drill_failed") == value
        });
    };

    // A file blocks the report directory, so the report cannot be stored.
    let scratch = work.path().join("scratch");
    let reports = backup_dir.join(&name).join("drills");
    fs::write(&reports, "").unwrap();
    let verdict = expect(&mut drill(&scratch), 0, "failed to record");
    assert!(verdict.contains("passed") && verdict.contains(&name), "{verdict}");
    fs::remove_file(reports).unwrap();

    expect(&mut drill(&deployment.config(1)), 1, "scratch directory");
    await_metric(1.0);
    let token = fs::read_to_string(deployment.dir.join("token")).unwrap();
    let status = format!(
        "cluster status --url http://127.0.0.1:{} --token {token}",
        deployment.port + 1
    );
    let (code, status) = exit_and_output(&holdfast(&status).output().unwrap());
    assert!(
        code == 69 && status.contains("failed to create the scratch directory"),
        "{code}: {status}"
    );

    let killed = spawn(&mut drill(&scratch));
    let scratch_node: i32 = eventually("the scratch node runs", || {
        let dir = fs::read_dir(&scratch).ok()?.next()?.ok()?.path();
        fs::read_to_string(dir.join("cluster/node-1/data/node.pid"))
            .ok()?
            .trim()
            .parse()
            .ok()
    });
    drop(killed);
    eventually("the scratch node exits with the drill", || has_exited(scratch_node));
    expect(&mut drill(&scratch), 0, "passed");
    assert_eq!(fs::read_dir(&scratch).unwrap().count(), 0);
    await_metric(0.0);
    expect(
        &mut deployment.command(1, "backup list --endpoint http://127.0.0.1:1"),
        64,
        "apply to a bucket",
    );
}

/// The script of the StatefulSet's init container, for this node.
fn init_container(deployment: &ProductionDeployment, id: u8, time: &str) -> Command {
    let manifest = deploy::text("deploy/kubernetes/holdfast.yaml");
    let (_, rest) = manifest.split_once("initContainers:").unwrap();
    let (script, _) = rest.split_once("- |\n").unwrap().1.split_once("env:").unwrap();
    let script = script
        .replace("exec holdfast", &format!("exec {:?}", binary()))
        .replace("/etc/holdfast/node.toml", deployment.config(id).to_str().unwrap())
        .replace("/var/lib/holdfast/data", deployment.data(id).to_str().unwrap());
    let mut command = Command::new("sh");
    command.args(["-c", &script]);
    command
        .env("POD_NAME", format!("holdfast-{}", id - 1))
        .env("RESTORE_TO", time);
    command
}

#[test]
fn machines_that_are_restored_or_invited_later_join() {
    let work = tempfile::tempdir().unwrap();
    let backup_dir = work.path().join("backup");
    let old = ProductionDeployment::init(work.path().join("old"), 1, &backup_dir);
    let lost = old.start(1);
    let time = back_up_device(&old.ready(1));
    old.ready(1).put("/api/v1/devices/lamp-2", "{}").expect(201);
    let other_time = eventually("a later restore point", || {
        Some(back_up_device(&old.ready(1))).filter(|later| *later > time)
    });
    drop(lost);

    let new = ProductionDeployment::init(work.path().join("new"), 3, &backup_dir);
    for id in 1..=3 {
        let root_key = |deployment: &ProductionDeployment, id| deployment.config(id).with_file_name("root_key");
        fs::copy(root_key(&old, 1), root_key(&new, id)).unwrap();
    }
    let mut nodes = Vec::new();
    for id in [1, 2] {
        expect(&mut init_container(&new, id, &time), 0, "restored backup");
    }
    expect(&mut init_container(&new, 3, &other_time), 0, "restored backup");
    nodes.extend([new.start(1), new.start(2)]);
    back_up_device(&new.ready(1));

    // A disk from another restore quarantines only its own node.
    let wrong = new.start(3);
    let is_quarantined = |id| new.data(id).join("damage").exists();
    wait_until("node 3 is quarantined", || is_quarantined(3));
    new.ready(2).get(DEVICE).expect(200);
    assert!(!is_quarantined(1) && !is_quarantined(2));
    drop(wrong);
    fs::remove_dir_all(new.data(3)).unwrap();

    expect(&mut init_container(&new, 3, &time), 0, "joins the nodes");
    nodes.push(new.start(3));
    new.ready(3).get(DEVICE).expect(200);
    assert_eq!(
        expect(&mut init_container(&new, 3, &time), 0, ""),
        "",
        "a restarted pod keeps its data"
    );

    expect(holdfast("cluster invite --dir").arg(&new.dir), 64, "--node HOST");
    expect(
        holdfast("cluster invite --node 127.0.0.4 --dir").arg(&new.dir),
        0,
        "node 4 may join",
    );
    nodes.push(new.start(4));
    new.ready(4).get(DEVICE).expect(200);
}
