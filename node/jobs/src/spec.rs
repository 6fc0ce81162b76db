//! Validates a job specification and converts it to a plan, so that errors are found before any device is affected.

use actors::device::jobs::JobAction;
use actors::device::{
    check_message, check_section_write, CloudToDeviceMessage, Policy, RegistrationStatus, SectionWrite, TwinSection,
};
use actors::expr::{Expr, ExprDialect};
use actors::id::{DeviceId, ImageId, TenantId};
use actors::time::Timestamp;
use actors::wire::topic::is_method_name;
use cluster::admin::CreateJob;
use cluster::catalog::jobs::{LISTED_BYTES_MAX, LISTED_MAX};
use cluster::catalog::plan::{
    FailureThreshold, JobPlan, JobTarget, Wave, WaveAdvancePolicy, WindowPlan, PPM_SCALE, SEEN,
};
use node_api::job_spec::{
    FirmwareActionSpec, JobMessageSpec, JobMethodSpec, JobSpec, JobTwinSpec, JobWindowSpec, NextWaveSpec,
    StopCriteriaSpec, WaveSpec,
};
use node_auth::access::permission::Permission;
use serde_json::{json, Map, Value};

use super::{amounts, ImageLinkFn, ImageLinkInfo, InvalidJob};

const DAY: u64 = 86_400;
const NAME_CHARS_MAX: usize = 128;

fn invalid(detail: impl Into<String>) -> InvalidJob {
    InvalidJob::Invalid(detail.into())
}

/// Parses a device condition and returns its canonical text. Empty means all devices.
pub fn condition(text: &str) -> Result<String, InvalidJob> {
    match text.trim() {
        "" => Err(invalid(
            "the condition is empty; use where = \"true\" to select all devices",
        )),
        "true" | "TRUE" => Ok(String::new()),
        text => {
            let condition = Expr::parse(text, ExprDialect::Device).map_err(InvalidJob::Condition)?;
            if condition.names_identity_kind() {
                return Err(invalid(
                    "jobs and configurations apply only to devices; remove `identity` from the condition",
                ));
            }
            Ok(condition.to_string())
        }
    }
}

/// Validates the specification and converts it to a plan. Does not check permissions; see [`required_permission`].
pub fn plan_job(
    spec: JobSpec,
    tenant: TenantId,
    now: Timestamp,
    link: &ImageLinkFn<'_>,
) -> Result<CreateJob, InvalidJob> {
    let summary = summary(&spec);
    if !(1..=NAME_CHARS_MAX).contains(&spec.name.trim().chars().count()) {
        return Err(invalid("a job's name must have 1 to 128 characters"));
    }
    let until = amounts::until(spec.until.as_deref().unwrap_or("7d"), now).map_err(invalid)?;
    let (target, devices) = target(&spec.condition, spec.devices)?;
    let work = ActionParser { until, link }.work(spec.work)?;
    let done_when = spec.done_when.as_deref().map(|text| match text.trim() {
        SEEN => Ok(SEEN.to_owned()),
        text => condition(text).map(|read| if read.is_empty() { "true".to_owned() } else { read }),
    });
    let start = spec.start.as_deref().map(|text| amounts::until(text, now)).transpose();
    let start = start.map_err(|error| invalid(error.replace("until", "start")))?;
    if start.is_some_and(|start| start >= until) {
        return Err(invalid("the job would expire before it starts; set a later `until`"));
    }
    let silence = spec.silence.as_deref().unwrap_or("1h");
    Ok(CreateJob {
        tenant,
        name: spec.name.trim().to_owned(),
        plan: JobPlan {
            target,
            work,
            until,
            silence_secs: amounts::secs("silence", silence, 60..=30 * DAY).map_err(invalid)?,
            done_when: done_when.transpose()?,
            waves: waves(spec.waves)?,
            next: next(spec.next.as_ref())?,
            stop: spec.stop.as_ref().map(stop).transpose()?,
            window: spec.window.as_ref().map(|hours| window(hours, now)).transpose()?,
            start,
        },
        spec_json: summary,
        devices,
        configuration: None,
    })
}

/// The JSON summary shown in job details.
fn summary(spec: &JobSpec) -> String {
    let mut summary =
        json!({ "where": spec.condition, "devices": spec.devices.as_ref().map(Vec::len), "do": spec.work });
    if let Some(slo) = &spec.slo {
        summary["slo"] = slo.as_str().into();
    }
    summary.to_string()
}

fn target(
    condition_spec: &Option<Value>,
    devices: Option<Vec<String>>,
) -> Result<(JobTarget, Vec<DeviceId>), InvalidJob> {
    match (condition_spec, devices) {
        (Some(Value::Bool(true)), None) => Ok((JobTarget::Where(String::new()), Vec::new())),
        (Some(Value::String(text)), None) => Ok((JobTarget::Where(condition(text)?), Vec::new())),
        (None, Some(spec)) => {
            if spec.is_empty() || spec.len() > LISTED_MAX {
                let detail = format!("devices lists {} IDs; 1 to {LISTED_MAX} are allowed", spec.len());
                return Err(invalid(detail));
            }
            if spec.iter().map(String::len).sum::<usize>() > LISTED_BYTES_MAX {
                let mib = LISTED_BYTES_MAX >> 20;
                return Err(invalid(format!(
                    "the IDs in devices total more than {mib} MiB; split the list, or select with `where`"
                )));
            }
            let read = spec.iter().map(|id| {
                let id = DeviceId::parse(id.trim());
                id.map_err(|error| InvalidJob::DeviceId(error.to_string()))
            });
            let mut devices = read.collect::<Result<Vec<_>, _>>()?;
            devices.sort();
            devices.dedup();
            Ok((
                JobTarget::Devices(u32::try_from(devices.len()).unwrap_or(u32::MAX)),
                devices,
            ))
        }
        (Some(_), Some(_)) => Err(invalid("set either `devices` or `where`, not both")),
        _ => Err(invalid(
            "the job has no target; set where = \"tags.site = 'north'\" or devices = [\"pump-1\"]",
        )),
    }
}

pub fn waves(spec: Option<Vec<WaveSpec>>) -> Result<Vec<Wave>, InvalidJob> {
    let read = spec.unwrap_or_default().into_iter().map(|wave| {
        let rate = wave.rate.as_deref().map(amounts::rate).transpose();
        Ok(Wave {
            share: amounts::fraction_ppm(&wave.share)?,
            min: wave.min,
            rate: rate?,
        })
    });
    let mut waves = read.collect::<Result<Vec<_>, String>>().map_err(invalid)?;
    if waves.len() > 20 || !waves.windows(2).all(|pair| pair[0].share < pair[1].share) {
        return Err(invalid(
            "at most 20 waves are allowed, each with a larger share than the one before, such as 1%, 10%, 100%",
        ));
    }
    if waves.last().is_none_or(|last| last.share < PPM_SCALE) {
        let rate = waves.last().and_then(|last| last.rate);
        waves.push(Wave {
            share: PPM_SCALE,
            min: 0,
            rate,
        });
    }
    Ok(waves)
}

fn next(spec: Option<&NextWaveSpec>) -> Result<WaveAdvancePolicy, InvalidJob> {
    let done = spec.and_then(|next| next.done.as_ref()).map(amounts::fraction_ppm);
    let soak = spec.and_then(|next| next.soak.as_deref());
    let soak = soak.map(|soak| amounts::secs("next.soak", soak, 0..=30 * DAY));
    Ok(WaveAdvancePolicy {
        done: done.transpose().map_err(invalid)?.unwrap_or(PPM_SCALE),
        soak_secs: soak.transpose().map_err(invalid)?.unwrap_or(0),
    })
}

fn stop(spec: &StopCriteriaSpec) -> Result<FailureThreshold, InvalidJob> {
    Ok(FailureThreshold {
        bad: amounts::fraction_ppm(&spec.bad).map_err(invalid)?,
        at_least: spec.at_least.unwrap_or(1),
    })
}

fn window(spec: &JobWindowSpec, now: Timestamp) -> Result<WindowPlan, InvalidJob> {
    let window = WindowPlan {
        cron: spec.cron.trim().to_owned(),
        for_secs: amounts::secs("window.for", &spec.lasts, 60..=7 * DAY).map_err(invalid)?,
        zone: spec.zone.as_deref().unwrap_or("UTC").trim().to_owned(),
    };
    window.read().and_then(|read| read.check_opens(now)).map_err(invalid)?;
    Ok(window)
}

/// Creating or controlling a job requires the same permission as performing its action directly.
pub fn required_permission(work: &JobAction) -> Permission {
    match work {
        JobAction::Twin { .. } | JobAction::Firmware { .. } | JobAction::Configure => Permission::TwinsWrite,
        JobAction::Method { .. } => Permission::MethodsInvoke,
        JobAction::Message { .. } => Permission::MessagesWrite,
        JobAction::Status(_) | JobAction::Delete => Permission::DevicesWrite,
    }
}

struct ActionParser<'a> {
    until: Timestamp,
    link: &'a ImageLinkFn<'a>,
}

const KNOWN_ACTIONS: &str = "twin, method, message, status, delete or firmware";

impl ActionParser<'_> {
    fn work(&self, mut spec: Map<String, Value>) -> Result<JobAction, InvalidJob> {
        // `desired` and `tags` are shorthand for a `twin` action.
        if spec.contains_key("desired") || spec.contains_key("tags") {
            let sections = ["desired", "tags"].into_iter();
            let twin = sections.filter_map(|name| Some((name.to_owned(), spec.remove(name)?)));
            let twin = Value::Object(twin.collect());
            spec.insert("twin".into(), twin);
        }
        let mut all = spec.into_iter();
        let (Some((name, value)), None) = (all.next(), all.next()) else {
            return Err(invalid(format!("do must contain exactly one action: {KNOWN_ACTIONS}")));
        };
        match name.as_str() {
            "twin" => twin(&parse_action("twin", value)?),
            "method" => method(parse_action("method", value)?),
            "message" => message(parse_action("message", value)?),
            "status" => match value.as_str() {
                Some("enabled") => Ok(JobAction::Status(RegistrationStatus::Enabled)),
                Some("disabled") => Ok(JobAction::Status(RegistrationStatus::Disabled)),
                _ => Err(invalid("do.status must be \"enabled\" or \"disabled\"")),
            },
            "delete" if value == Value::Bool(true) => Ok(JobAction::Delete),
            "delete" => Err(invalid("do.delete must be true or omitted")),
            "firmware" => self.firmware(parse_action("firmware", value)?),
            other => Err(invalid(format!("unknown job action {other:?}; use {KNOWN_ACTIONS}"))),
        }
    }

    fn firmware(&self, spec: FirmwareActionSpec) -> Result<JobAction, InvalidJob> {
        let id = ImageId::parse(&spec.artifact.trim().to_ascii_lowercase());
        let id = id.ok_or_else(|| {
            invalid(
                "do.firmware.artifact must be sha256: followed by 64 hex digits, as shown by `holdfast artifact list`",
            )
        })?;
        if spec.version.trim().is_empty() || spec.version.len() > 128 {
            return Err(invalid(
                "do.firmware.version must have 1 to 128 characters; it is the version that devices report after the \
                 update",
            ));
        }
        let (url, size) = match (spec.url, spec.size) {
            (Some(url), size) => (url, size),
            (None, _) => {
                let ImageLinkInfo { url, size } = (self.link)(id, self.until)?;
                (url, Some(size))
            }
        };
        let mut settings = json!({ "version": spec.version.trim(),  "url": url, "sha256": id.digits() });
        let more = [("size", json!(size)), ("signature", json!(spec.signature))];
        for (name, value) in more.into_iter().filter(|(_, value)| !value.is_null()) {
            settings[name] = value;
        }
        let soak = spec.soak.as_deref().unwrap_or("5m");
        Ok(JobAction::Firmware {
            version: spec.version.trim().to_owned(),
            settings: settings.to_string(),
            soak_secs: amounts::secs("do.firmware.soak", soak, 0..=30 * DAY).map_err(invalid)?,
        })
    }
}

fn parse_action<T: serde::de::DeserializeOwned>(name: &str, value: Value) -> Result<T, InvalidJob> {
    serde_json::from_value(value).map_err(|error| invalid(format!("do.{name}: {error}")))
}

fn twin(spec: &JobTwinSpec) -> Result<JobAction, InvalidJob> {
    let section = |section: TwinSection, value: &Option<Value>| -> Result<Option<String>, InvalidJob> {
        let Some(value) = value else { return Ok(None) };
        let write = SectionWrite::merge(section, value.to_string());
        let checked = check_section_write(&write, &Policy::default());
        checked.map_err(|refusal| invalid(refusal.to_string()))?;
        Ok(Some(write.json))
    };
    let work = JobAction::Twin {
        tags: section(TwinSection::Tags, &spec.tags)?,
        desired: section(TwinSection::Desired, &spec.desired)?,
    };
    if spec.tags.is_none() && spec.desired.is_none() {
        Err(invalid("do.twin must contain tags, desired or both"))
    } else {
        Ok(work)
    }
}

fn method(spec: JobMethodSpec) -> Result<JobAction, InvalidJob> {
    if !is_method_name(&spec.name) {
        let detail = "do.method.name must have 1 to 128 characters that are valid in device IDs, and must not be `res`";
        return Err(InvalidJob::MethodName(detail.to_owned()));
    }
    let payload = spec.payload.unwrap_or_default().to_string();
    if payload.len() > 16 * 1024 {
        return Err(invalid("do.method.payload is larger than 16 KiB"));
    }
    let timeout = spec.timeout.as_deref().unwrap_or("30s");
    Ok(JobAction::Method {
        name: spec.name,
        payload,
        timeout_secs: amounts::secs("do.method.timeout", timeout, 1..=300).map_err(invalid)?,
    })
}

fn message(spec: JobMessageSpec) -> Result<JobAction, InvalidJob> {
    let (body, content_type) = match spec.body {
        Value::String(text) => (text.into_bytes(), spec.content_type),
        json => {
            let content_type = spec.content_type.or_else(|| Some("application/json".into()));
            (json.to_string().into_bytes(), content_type)
        }
    };
    let message = CloudToDeviceMessage {
        id: "job".into(),
        content_type,
        properties: spec.properties.into_iter().collect(),
        body,
    };
    let ttl = spec
        .ttl
        .as_deref()
        .map(|ttl| amounts::secs("do.message.ttl", ttl, 1..=30 * DAY));
    let ttl_secs = ttl.transpose().map_err(invalid)?;
    let policy = Policy {
        message_ttl_secs_max: u32::MAX,
        ..Policy::default()
    };
    check_message(&message, ttl_secs, &policy).map_err(|refusal| invalid(refusal.to_string()))?;
    Ok(JobAction::Message { message, ttl_secs })
}
