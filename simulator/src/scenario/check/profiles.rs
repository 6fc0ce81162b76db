//! Validates profiles: variables, streams and behaviors.

use actor_types::wire::topic::is_stream_name;

use super::{KeyedError, ScenarioValidator};
use crate::payloads::PayloadTemplate;
use crate::profiles::DeviceProfile;
use crate::scenario::limits::{CHILDREN_MAX, OFFLINE_QUEUE_MAX, PAYLOAD_BYTES_MAX, STREAMS_MAX, VARIABLES_MAX};

/// Returns a profile's validation errors, with keys relative to the profile.
pub fn profile_problems(profile: &DeviceProfile) -> Vec<KeyedError> {
    let mut validator = ScenarioValidator::default();
    if profile.model.as_deref().is_some_and(|id| !dtdl::is_model_id(id)) {
        validator.reject("model", "is not a valid model ID: use the form dtmi:acme:Pump;1");
    }
    let receives = profile.twin.is_some() || profile.methods.is_some() || profile.firmware.is_some();
    if profile.mqtt_profile.is_some() && (receives || profile.messages || profile.misbehave.is_some()) {
        let reason =
            "cannot be combined with twin, methods, messages, firmware or misbehave, which use Holdfast's topics";
        validator.reject("mqtt_profile", reason);
    }
    if profile.qos > 2 {
        validator.reject("qos", "must be 0, 1 or 2");
    }
    validator.range(
        "offline_queue",
        f64::from(profile.offline_queue),
        0.0,
        f64::from(OFFLINE_QUEUE_MAX),
    );
    if profile.stream.len() > STREAMS_MAX {
        validator.reject(
            "stream",
            format!("has {} entries, but must have 0 to {STREAMS_MAX}", profile.stream.len()),
        );
    }
    if profile.variables.len() > VARIABLES_MAX {
        validator.reject(
            "var",
            format!(
                "has {} entries, but must have 0 to {VARIABLES_MAX}",
                profile.variables.len()
            ),
        );
    }
    for (name, variable) in &profile.variables {
        for (key, reason) in variable.problems() {
            validator.reject(format!("var.{name}.{key}"), reason);
        }
    }
    validator.streams(profile);
    validator.behaviors(profile);
    validator.errors
}

impl ScenarioValidator {
    fn streams(&mut self, profile: &DeviceProfile) {
        for (at, stream) in profile.stream.iter().enumerate() {
            let key = format!("stream[{at}]");
            self.range(
                format!("{key}.interval"),
                stream.interval.as_secs_f64(),
                0.0001,
                31_536_000.0,
            );
            self.range(format!("{key}.jitter"), stream.jitter, 0.0, 1.0);
            self.publication(&key, stream.topic.as_deref(), stream.content_type.as_deref());
            let format = stream.format.unwrap_or_default();
            if let Err(error) = PayloadTemplate::parse_as(format, &stream.payload, &profile.variables) {
                self.reject(format!("{key}.payload"), error.to_string());
            }
            if stream.payload.len() > PAYLOAD_BYTES_MAX as usize {
                let reason = format!(
                    "has {} bytes, but the maximum is {PAYLOAD_BYTES_MAX}",
                    stream.payload.len()
                );
                self.reject(format!("{key}.payload"), reason);
            }
            if let Some(reason) = stream.size.as_ref().and_then(|size| size.validation_error()) {
                self.reject(format!("{key}.size"), reason);
            }
            if stream.intervals.iter().any(|interval| interval.as_secs_f64() < 0.0001) {
                self.reject(format!("{key}.intervals"), "contains an interval below 100us");
            }
            if !stream.name.is_empty() && !is_stream_name(&stream.name) {
                self.reject(
                    format!("{key}.name"),
                    "is not a valid stream name: use up to 256 bytes, without +, # and control characters",
                );
            }
            let Some(by) = &stream.by else { continue };
            let Some(variable) = profile.variables.get(&by.variable) else {
                self.reject(
                    format!("{key}.by.variable"),
                    format!("unknown variable {:?}", by.variable),
                );
                continue;
            };
            for state in by.intervals.keys() {
                if !variable.texts().contains(state) {
                    self.reject(
                        format!("{key}.by.intervals.{state}"),
                        format!("is not a state of {:?}", by.variable),
                    );
                }
            }
            if by.intervals.values().any(|interval| interval.as_secs_f64() < 0.0001) {
                self.reject(format!("{key}.by.intervals"), "contains an interval below 100us");
            }
        }
    }

    fn behaviors(&mut self, profile: &DeviceProfile) {
        if let Some(connectivity) = &profile.connectivity {
            for (key, dist) in [
                ("connectivity.online_secs", &connectivity.online_secs),
                ("connectivity.offline_secs", &connectivity.offline_secs),
            ] {
                match dist.validation_error() {
                    Some(reason) => self.reject(key, reason),
                    None if dist.mean() <= 0.0 => self.reject(key, "must have a mean above 0"),
                    None => {}
                }
            }
        }
        if let Some(interval) = profile.twin.as_ref().and_then(|twin| twin.report_interval) {
            self.range("twin.report_interval", interval.as_secs_f64(), 0.001, 31_536_000.0);
        }
        if let Some(methods) = &profile.methods {
            self.range("methods.fail_share", methods.fail_share, 0.0, 1.0);
            self.range("methods.silent_share", methods.silent_share, 0.0, 1.0);
            if let Some(reason) = methods.delay_secs.validation_error() {
                self.reject("methods.delay_secs", reason);
            }
        }
        if let Some(firmware) = &profile.firmware {
            let shares = [
                ("download", firmware.fail_download),
                ("verify", firmware.fail_verify),
                ("install", firmware.fail_install),
                ("rollback", firmware.fail_rollback),
                ("brick", firmware.fail_brick),
            ];
            for (step, share) in shares {
                self.range(format!("firmware.fail_{step}"), share, 0.0, 1.0);
            }
            if shares.iter().map(|(_, share)| share).sum::<f64>() > 1.0 {
                self.reject("firmware", "the failure fractions add up to more than 1");
            }
            self.range(
                "firmware.download_bytes",
                f64::from(firmware.download_bytes),
                0.0,
                1_048_576.0,
            );
            if profile.twin.is_none() {
                self.reject(
                    "firmware",
                    "needs [twin], which carries the desired and reported versions",
                );
            }
        }
        if let Some(gateway) = &profile.gateway {
            self.range(
                "gateway.children",
                f64::from(gateway.children),
                1.0,
                f64::from(CHILDREN_MAX),
            );
        }
        if let Some(misbehave) = &profile.misbehave {
            for (key, share, needs) in [
                ("flapping", misbehave.flapping, Some(misbehave.flap_every)),
                ("wrong_clock", misbehave.wrong_clock, None),
                ("duplicate_id", misbehave.duplicate_id, None),
                ("never_acks", misbehave.never_acks, None),
                ("slow_reader", misbehave.slow_reader, Some(misbehave.slow_for)),
                ("malformed", misbehave.malformed, Some(misbehave.malformed_every)),
                ("gone", misbehave.gone, Some(misbehave.gone_after)),
            ] {
                self.range(format!("misbehave.{key}"), share, 0.0, 1.0);
                if share > 0.0 && needs.is_some_and(|span| span.is_none_or(|span| span.as_secs_f64() < 0.01)) {
                    self.reject(
                        format!("misbehave.{key}"),
                        "needs its duration setting, which must be at least 10ms",
                    );
                }
            }
        }
    }
}
