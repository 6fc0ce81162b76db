//! The drill `edge-scope`. It inspects one edge's disk, then uses that edge's key to send forged requests.

use std::path::Path;

use actor_types::id::{DeviceId, ImageId};
use node_api::edges::EdgeRevocationView;
use node_api::twins::TwinResponse;
use reqwest::Method;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{read, request, unmet, Deployment, Result};
use crate::edge_site::EdgeSite;
use crate::harness::{HarnessError, Interrupt};
use crate::scripted::{DrillLog, ScriptOptions, ScriptedDrill};

pub static SCOPE: ScriptedDrill = ScriptedDrill {
    name: "edge-scope",
    title: "A stolen edge",
    teaches:
        "An edge has only the data of its own devices. Its key cannot read or write anything else, and is useless \
              after a revocation.",
    steps: &[
        "give two sites a device, twin, message, rule, table row and artifact, each with a marker",
        "search the disk of plant-7 for the markers",
        "send forged requests with the key of plant-7",
        "revoke plant-7",
    ],
    execute,
};

/// Opens an uplink in the name of `claimed`, with the key of `stolen`. The caller supplies it, because the uplink
/// protocol is internal to the server.
pub type UplinkForger = fn(claimed: &EdgeSite, stolen: &EdgeSite) -> Result<ForgedUplink, HarnessError>;
pub type ForgedUplink = Box<dyn Fn(ForgedRequest) -> ForgedOutcome>;

pub enum ForgedRequest {
    /// One message of each device, and twin changes with the key `forged` that an edge must not make.
    Upload {
        own: DeviceId,
        other: DeviceId,
    },
    Fetch(DeviceId),
    Image(DeviceId, ImageId),
}

#[derive(PartialEq, Eq)]
pub enum ForgedOutcome {
    Accepted,
    OutOfScope,
    Denied,
    Failed,
}

const OWN: &str = "plant-7";
const OTHER: &str = "plant-8";
const MARKED: [&str; 7] = ["device", "tags", "desired", "message", "rule", "table", "artifact"];

fn execute(options: &ScriptOptions, out: &Path, interrupt: Interrupt) -> Result<DrillLog, HarnessError> {
    let mut it = Deployment::start(options, &[OWN, OTHER], &[], interrupt)?;
    let outcome = script(&mut it, options.forge_uplink);
    Ok(it.finish(outcome, out))
}

fn script(it: &mut Deployment, forger: UplinkForger) -> Result {
    it.step("populate", SCOPE.steps[0], |it| {
        it.write(
            Method::PUT,
            "tables/limits",
            json!([OWN, OTHER].map(|site| json!({ "gateway": site, "code": marker(site, "table") }))),
        )?;
        [OWN, OTHER].into_iter().try_for_each(|site| populate(it, site))?;
        it.synchronize()
    })?;
    it.step("inspect", SCOPE.steps[1], inspect_disk)?;
    let uplink = forger(&it.sites[0], &it.sites[0])?;
    let impostor = forger(&it.sites[1], &it.sites[0])?;
    it.step("forge", SCOPE.steps[2], |it| forge(it, &uplink, &impostor))?;
    it.step("revoke", SCOPE.steps[3], |it| {
        let revoked: EdgeRevocationView = request(&it.upstream, Method::POST, &format!("edges/{OWN}/revoke"), None)?;
        let violations = unmet([
            (
                uplink(ForgedRequest::Fetch(device_of(OWN))) == ForgedOutcome::Denied,
                "the revoked key still works",
            ),
            (
                revoked.keys_to_rotate == [marker(OWN, "device")],
                "the keys to rotate are not those of its device",
            ),
        ]);
        it.log.rule(
            "revocation_holds",
            "A revoked edge is rejected, and its keys are listed.",
            "1 request".to_owned(),
            violations,
        );
        Ok(())
    })
}

/// Looks random, so that compression leaves it intact.
fn marker(site: &str, kind: &str) -> String {
    ImageId(Sha256::digest(format!("{site} {kind}")).into()).digits()[..20].to_owned()
}

fn device_of(site: &str) -> DeviceId {
    DeviceId::parse(&marker(site, "device")).expect("hexadecimal digits are a valid id")
}

fn artifact_of(site: &str) -> ImageId {
    ImageId(Sha256::digest(marker(site, "artifact")).into())
}

fn populate(it: &Deployment, site: &str) -> Result {
    let (device, file) = (
        format!("devices/{}", device_of(site)),
        it.upstream.dir().with_file_name(site),
    );
    std::fs::write(&file, marker(site, "artifact"))
        .map_err(|error| HarnessError::new("failed to write an artifact", error))?;
    it.upstream.command(&["artifact", "create", &file.to_string_lossy()])?;
    let rule = json!({ "run_at": "edge", "about": marker(site, "rule"), "where": format!("gateway = '{site}'"), "raise": "body.code = ref.limits.code" });
    it.write(Method::PUT, &format!("rules/{site}"), rule)?;
    it.write(Method::PUT, &device, json!({ "gateway": site }))?;
    it.write(Method::PUT, &format!("{device}/credentials"), json!({ "type": "keys" }))?;
    let twin = json!({ "tags": { "t": marker(site, "tags") }, "desired": { "d": marker(site, "desired"), "model": artifact_of(site).digits() } });
    it.write(Method::PATCH, &format!("{device}/twin"), twin)?;
    it.write(
        Method::POST,
        &format!("{device}/messages"),
        json!({ "payload": marker(site, "message") }),
    )
}

fn inspect_disk(it: &mut Deployment) -> Result {
    let mut disk = String::new();
    read_files(it.sites[0].node.dir(), &mut disk);
    // The edge's own markers show that the search works.
    if let Some(kind) = MARKED.into_iter().find(|kind| !disk.contains(&marker(OWN, kind))) {
        return Err(super::DrillFailure::Product(format!("the edge lacks its own {kind}")));
    }
    let secrets = ["secret", "token", "root_key"].map(|name| {
        (
            format!("upstream's {name}"),
            std::fs::read_to_string(it.upstream.dir().join(name)).unwrap_or_default(),
        )
    });
    let foreign = MARKED
        .map(|kind| (format!("the other site's {kind}"), marker(OTHER, kind)))
        .into_iter()
        .chain(secrets);
    let found = foreign
        .filter(|(_, text)| disk.contains(text.trim()))
        .map(|(what, _)| format!("the disk contains {what}"));
    it.log.rule(
        "holds_own_data",
        "An edge stores only the data of its own devices.",
        "7 markers and 3 secrets".to_owned(),
        found.collect(),
    );
    Ok(())
}

/// Skips the disk reserve, which is large and never written.
fn read_files(dir: &Path, text: &mut String) {
    for path in std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
    {
        if path.is_dir() {
            read_files(&path, text);
        } else if !path.ends_with("reserve") {
            text.push_str(&String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()));
        }
    }
}

fn forge(it: &mut Deployment, uplink: &ForgedUplink, impostor: &ForgedUplink) -> Result {
    let upload = uplink(ForgedRequest::Upload {
        own: device_of(OWN),
        other: device_of(OTHER),
    });
    let is_readable = |device, artifact| {
        uplink(ForgedRequest::Image(device_of(device), artifact_of(artifact))) == ForgedOutcome::Accepted
    };
    let is_forged = |site| {
        let twin = read::<TwinResponse>(&it.upstream, &format!("devices/{}/twin", device_of(site)));
        twin.map(|twin| {
            [twin.tags, twin.desired, twin.reported]
                .iter()
                .any(|section| section.get().contains("forged"))
        })
    };
    let violations = unmet([
        (
            upload == ForgedOutcome::Accepted
                && it.telemetry(device_of(OWN).as_str())?.len() == 1
                && is_readable(OWN, OWN),
            "a legitimate request failed",
        ),
        (
            it.telemetry(device_of(OTHER).as_str())?.is_empty(),
            "it stored telemetry for the other site",
        ),
        (!is_forged(OTHER)?, "it changed a twin of the other site"),
        (!is_forged(OWN)?, "it changed tags or desired properties without a rule"),
        (
            uplink(ForgedRequest::Fetch(device_of(OTHER))) == ForgedOutcome::OutOfScope,
            "it read a device of the other site",
        ),
        (
            !is_readable(OWN, OTHER) && !is_readable(OTHER, OTHER),
            "it read an artifact of the other site",
        ),
        (
            impostor(ForgedRequest::Fetch(device_of(OTHER))) == ForgedOutcome::Denied,
            "it connected as the other edge",
        ),
    ]);
    it.log.rule(
        "acts_in_scope",
        "An edge can act only for its own devices.",
        "8 forged records and requests".to_owned(),
        violations,
    );
    Ok(())
}
