//! Tries a rule over stored telemetry: which devices would have had alarms, how many, and what it costs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix_web::{web, HttpResponse};
use actors::device::{DeviceView, Section, Status};
use actors::id::DeviceKey;
use actors::rules::{group_id, GroupTrial, On, Rule, Rules, Trial, Tried};
use actors::time::Timestamp;
use cluster::api::{DeviceQuery, FoundDevice, TelemetryQuery, TelemetryRow};
use cluster::catalog::DefinitionKind;
use node_base::clock::now;
use node_base::stamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::body::Body;
use super::context::{params, Context};
use super::problem::{Ask, Kind, Problem};
use super::series::moment;
use super::unevaluated::{self, UnevaluatedView};

/// Devices, messages and alarms of one answer.
const DEVICES_MAX: usize = 10_000;
const MESSAGES_MAX: u64 = 1_000_000;
const ITEMS_MAX: usize = 1_000;
const PAGE_ROWS: u32 = 1_000;
const PERIOD_DEFAULT: u64 = 24 * 3_600_000;
/// What is left of the deadline when the answer is made.
const REST: Duration = Duration::from_millis(500);

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TrialParams {
    /// RFC 3339, or so long ago, as `-7d`. Default: `-24h`.
    from: Option<String>,
    /// Likewise. Default: now.
    to: Option<String>,
    /// Deadline in milliseconds, 100..=60000.
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct TrialView {
    pub from: String,
    pub to: String,
    /// Devices that the rule concerns, as they are now.
    pub devices: u64,
    /// Their groups, if the rule has `per`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<u64>,
    pub messages: u64,
    pub alarms: u64,
    /// Processor time of a message.
    pub cost_us: f64,
    /// Values that no message had: perhaps a name is misspelt.
    pub never_seen: Vec<String>,
    /// Readings that could not be evaluated, by reason.
    pub unevaluated: Vec<UnevaluatedView>,
    /// `false`: there was more than could be looked at in time; what is told is of the first devices.
    pub is_complete: bool,
    /// At most 1,000, in the order of the devices or groups.
    pub items: Vec<TriedView>,
}

/// An alarm that would have been.
#[derive(Debug, Serialize, ToSchema)]
pub struct TriedView {
    pub device: String,
    /// The value of `per`, where the alarm is a group's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// When the condition became true.
    pub since: String,
    pub raised_at: String,
    /// Null: it would be open still.
    pub ended_at: Option<String>,
    #[schema(value_type = Value)]
    pub values: Option<Box<RawValue>>,
}

#[utoipa::path(post, path = "/api/v1/rules/{name}/test", tag = "alarms", operation_id = "testRule",
    params(("name" = String, Path, description = "Any name, or that of a rule if there is no body"), TrialParams),
    request_body = Option<Value>,
    responses((status = 200, description = "What the rule would have done. Nobody is told, and nothing is done", body = TrialView)))]
pub async fn post(context: Context, name: web::Path<String>, body: Body) -> Result<HttpResponse, Problem> {
    let name = name.into_inner();
    let rule = read(&context, &name, &body)?;
    if rule.on != On::Telemetry {
        let detail = "only rules on telemetry can be tried: nothing else is kept for long";
        return Err(Problem::new(Kind::InvalidBody, detail));
    }
    let (from, to) = period(&context)?;
    context.page_room().await?;
    let tables = context
        .app
        .backend
        .rules()
        .of(context.tenant)
        .map(|rules| rules.tables.clone());
    let of = rule.of.clone();
    super::devices::check_level(&context, of.as_ref().map(actors::expr::Expr::level))?;
    let rule = Arc::new(rule);
    let rules = Arc::new(Rules::new(1, vec![rule.clone()], tables.unwrap_or_default()));
    let mut looking = Looking {
        groups: GroupTrial::new(context.tenant, &rules),
        rule,
        rules,
        period: (from, to),
        spent: Duration::ZERO,
        asked: BTreeMap::new(),
        view: TrialView {
            from: stamp::text(from),
            to: stamp::text(to),
            devices: 0,
            groups: None,
            messages: 0,
            alarms: 0,
            cost_us: 0.0,
            never_seen: Vec::new(),
            unevaluated: Vec::new(),
            is_complete: true,
            items: Vec::new(),
        },
    };
    let mut after = None;
    'pages: loop {
        let query = DeviceQuery {
            tenant: context.tenant,
            after: after.take(),
            limit: 200,
            filter: of.clone(),
        };
        let page = context.app.backend.find_devices(query, true, context.left());
        let page = context.finish(page, Ask::Read).await?;
        for device in page.devices {
            if looking.is_over(&context) {
                looking.view.is_complete = false;
                break 'pages;
            }
            looking.look(&context, device).await?;
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(HttpResponse::Ok().json(looking.told()))
}

fn read(context: &Context, name: &str, body: &Body) -> Result<Rule, Problem> {
    let text = match body.bytes.is_empty() {
        false => super::rules::given(body)?,
        true => {
            let at = (context.tenant, DefinitionKind::Rule, name.to_owned());
            let definitions = context.app.backend.definitions();
            let known = definitions.get(&at).map(|definition| definition.text.clone());
            known.ok_or_else(|| {
                let detail = format!("there is no rule {name:?}; send the one that shall be tried");
                Problem::new(Kind::RuleNotFound, detail)
            })?
        }
    };
    let rule = super::rules::read(name, &text)?;
    let mut rule = rule.ok_or_else(|| Problem::new(Kind::InvalidBody, "the rule is off: mode = \"off\""))?;
    // Reminders raise no alarms, and would use up the backtest's steps.
    rule.remind_ms = None;
    Ok(rule)
}

fn period(context: &Context) -> Result<(Timestamp, Timestamp), Problem> {
    let params: TrialParams = params(&context.request)?;
    let now = now();
    let time = |name: &str, text: Option<&String>, default| text.map_or(Ok(default), |text| moment(name, text, now));
    let to = time("to", params.to.as_ref(), now)?;
    let from = time("from", params.from.as_ref(), to.minus_millis(PERIOD_DEFAULT))?;
    match from < to {
        true => Ok((from, to)),
        false => Err(Problem::new(Kind::BadParameter, "from does not lie before to").with("parameter", "from")),
    }
}

/// Evaluates and removes the rows of one commit.
fn evaluate_batch(trial: &mut Trial, batch: &mut Vec<TelemetryRow>) {
    if let Some(at) = batch.first().map(|row| row.enqueued_at) {
        trial.tell_batch(batch.drain(..).map(|row| row.telemetry), at);
    }
}

struct Looking {
    rule: Arc<Rule>,
    rules: Arc<Rules>,
    groups: Option<GroupTrial>,
    period: (Timestamp, Timestamp),
    spent: Duration,
    /// Values that were asked for, and whether a message had one.
    asked: BTreeMap<String, bool>,
    view: TrialView,
}

impl Looking {
    fn is_over(&self, context: &Context) -> bool {
        let view = &self.view;
        let is_full = self.groups.as_ref().is_some_and(GroupTrial::is_full);
        is_full || context.left() < REST || view.devices >= DEVICES_MAX as u64 || view.messages >= MESSAGES_MAX
    }

    async fn look(&mut self, context: &Context, found: FoundDevice) -> Result<(), Problem> {
        let (from, to) = self.period;
        let FoundDevice { view, twin } = found;
        let DeviceView {
            id, status, created_at, ..
        } = view;
        if created_at >= to {
            return Ok(());
        }
        // Nobody misses a device that is disabled.
        if status == Status::Disabled && self.rule.silent_ms.is_some() {
            return Ok(());
        }
        let key = DeviceKey::new(context.tenant, id);
        let documents = Section::ALL.map(|section| {
            let twin = twin.as_ref()?;
            Some(twin.sections[section as usize].json.clone())
        });
        let mut trial = Trial::new(key.clone(), documents, self.rules.clone(), from.max(created_at));
        let (mut after_seq, mut batch) = (0, Vec::<TelemetryRow>::new());
        loop {
            let query = TelemetryQuery {
                after_seq,
                limit: PAGE_ROWS,
                from: Some(from),
                to: Some(to),
            };
            let page = context.app.backend.telemetry(&key, query, context.left());
            let page = context.finish(page, Ask::Read).await?;
            let begun = Instant::now();
            self.view.messages += page.rows.len() as u64;
            for row in page.rows {
                let commit = |row: &TelemetryRow| (row.receipt.index, row.enqueued_at);
                if batch.last().is_some_and(|last| commit(last) != commit(&row)) {
                    evaluate_batch(&mut trial, &mut batch);
                }
                batch.push(row);
            }
            self.spent += begun.elapsed();
            match page.next {
                Some(next) if !self.is_over(context) => after_seq = next,
                Some(_) => {
                    self.view.is_complete = false;
                    break;
                }
                None => break,
            }
        }
        let begun = Instant::now();
        evaluate_batch(&mut trial, &mut batch);
        self.spent += begun.elapsed();
        trial.wait(to);
        self.view.devices += 1;
        if let Some(groups) = &mut self.groups {
            groups.add(&mut trial);
        }
        for (name, has) in trial.asked {
            *self.asked.entry(name.to_string()).or_default() |= has;
        }
        self.note((key.device.as_str(), None), trial.alarms);
        Ok(())
    }

    fn note(&mut self, (device, group): (&str, Option<&str>), alarms: Vec<Tried>) {
        self.view.alarms += alarms.len() as u64;
        let room = ITEMS_MAX.saturating_sub(self.view.items.len());
        let tried = alarms.into_iter().take(room).map(|tried| TriedView {
            device: device.to_owned(),
            group: group.map(str::to_owned),
            since: stamp::text(tried.since),
            raised_at: stamp::text(tried.raised_at),
            ended_at: tried.ended_at.map(stamp::text),
            values: RawValue::from_string(tried.values).ok(),
        });
        self.view.items.extend(tried);
    }

    fn told(mut self) -> TrialView {
        if let Some(groups) = self.groups.take() {
            let mut count = 0;
            for (group, alarms) in groups.alarms(self.period.1) {
                count += 1;
                self.note((group_id(&self.rule.name, group).as_str(), Some(group)), alarms);
            }
            self.view.groups = Some(count);
        }
        if self.view.messages > 0 {
            self.view.cost_us = self.spent.as_secs_f64() * 1e6 / self.view.messages as f64;
            let unseen = self.asked.into_iter().filter(|(_, has)| !has);
            self.view.never_seen = unseen.map(|(name, _)| name).collect();
        }
        self.view.unevaluated = unevaluated::views(self.rule.unevaluated.counts());
        self.view
    }
}
