//! Compiles a profile file, and rejects what could not work when a device connects.

use std::sync::Arc;

use toml_edit::Document;

use crate::bindings::SESSION_VARIABLES_MAX;
use crate::downlink_template::DownlinkTemplate;
use crate::expression::{BodyProjection, Expression};
use crate::pattern::TopicPattern;
use crate::payload_template::PayloadTemplate;
use crate::table::{suggestion, ProfileTable};
use crate::PublishDestination::{Ignore, MethodResponse, Presence, Reported, Telemetry, TwinGet};
use crate::{Profile, ProfileError, PublishDestination, PublishEntry, ENTRIES_MAX, SOURCE_BYTES_MAX};

const SETTINGS: [&str; 4] = ["description", "unmatched", "children", "protocol"];
const TABLES: [&str; 5] = ["publish", "messages", "desired", "methods", "twin"];
const DESCRIPTION_BYTES_MAX: usize = 256;

pub const DESTINATIONS: [(&str, PublishDestination); 6] = [
    ("telemetry", Telemetry),
    ("reported", Reported),
    ("twin-get", TwinGet),
    ("method-response", MethodResponse),
    ("presence", Presence),
    ("ignore", Ignore),
];

/// The keys of an entry, with the destinations to which each applies. An empty list means all.
const ENTRY_KEYS: [(&str, &[PublishDestination]); 12] = [
    ("topic", &[]),
    ("to", &[]),
    ("when", &[]),
    ("child", &[Telemetry, Reported, TwinGet, MethodResponse, Presence]),
    ("time", &[Telemetry]),
    ("message_id", &[Telemetry]),
    ("stream", &[Telemetry, Presence]),
    ("select", &[Reported, MethodResponse, Presence]),
    ("rid", &[Reported, TwinGet, MethodResponse]),
    ("status", &[MethodResponse]),
    ("if_version", &[Reported]),
    ("reply", &[Reported, TwinGet, Ignore]),
];

/// The variables that each kind of downlink provides: to the topic and the payload, and to the payload only.
type DownlinkVariables = (&'static [&'static str], &'static [&'static str]);
const MESSAGE: DownlinkVariables = (&["name", "message_id"], &["payload", "properties"]);
const METHOD: DownlinkVariables = (&["name", "rid"], &["payload"]);
const DESIRED: DownlinkVariables = (
    &["version"],
    &["patch", "deleted", "desired", "reported", "delta", "twin_version"],
);
const REPLY: DownlinkVariables = (
    &["rid", "status", "outcome"],
    &[
        "body",
        "error",
        "desired",
        "reported",
        "delta",
        "version",
        "twin_version",
    ],
);

/// The topic variables that belong to one message, and are never kept in the session.
const PER_MESSAGE: [&str; 3] = ["child", "stream", "rid"];

impl Profile {
    pub fn parse(source: &str) -> Result<Self, ProfileError> {
        let source = source.strip_prefix('\u{feff}').unwrap_or(source);
        if source.len() > SOURCE_BYTES_MAX {
            let reason = format!("the profile is larger than {SOURCE_BYTES_MAX} bytes");
            return Err(ProfileError::of_file(1, reason));
        }
        let document = Document::parse(source).map_err(|error| ProfileError::of_syntax(source, &error))?;
        let root = ProfileTable::root(source, document.as_table());
        root.allow_only(&[&SETTINGS[..], &TABLES[..]].concat(), &[])?;
        if document.as_table().is_empty() {
            let reason = "the profile is empty; to store every message, write unmatched = \"store\"";
            return Err(ProfileError::of_file(1, reason.to_owned()));
        }
        let description = root.text("description")?.unwrap_or_default();
        if description.len() > DESCRIPTION_BYTES_MAX || description.contains(char::is_control) {
            let reason = format!("must be one line of at most {DESCRIPTION_BYTES_MAX} bytes");
            return Err(root.error("description", reason));
        }
        let is_sparkplug = root.choice("protocol", &[("sparkplug-b", ())])?.is_some();
        let rejects_unmatched = root.choice("unmatched", &[("store", false), ("reject", true)])? == Some(true);
        let registers_children = root.choice("children", &[("register", ())])?.is_some();

        let tables = root.tables("publish")?;
        if let Some(extra) = tables.get(ENTRIES_MAX) {
            let reason = format!("a profile may have at most {ENTRIES_MAX} entries");
            return Err(ProfileError {
                line: extra.line,
                ..root.error("publish", reason)
            });
        }
        let mut compiler = ProfileCompiler::default();
        let entries = tables.iter().map(|table| compiler.entry(table));
        let mut entries = entries.collect::<Result<Vec<_>, _>>()?;
        let twin = compiler.downlink(&root, "twin", REPLY)?.map(Arc::new);
        for (entry, table) in entries.iter_mut().zip(&tables) {
            let is_request = entry.to == TwinGet || (entry.to == Reported && entry.provides_rid());
            let own = compiler.downlink(table, "reply", REPLY)?.map(Arc::new);
            entry.reply = own.or_else(|| twin.clone().filter(|_| is_request));
            if entry.to == TwinGet && entry.reply.is_none() {
                return Err(table.error("to", "twin-get needs a [twin] table with the topic of the response"));
            }
        }
        Ok(Self {
            source: source.to_owned(),
            description: description.to_owned(),
            is_sparkplug,
            rejects_unmatched,
            registers_children,
            has_children: is_sparkplug || entries.iter().any(PublishEntry::names_child),
            entries,
            messages: compiler.downlink(&root, "messages", MESSAGE)?,
            desired: compiler.downlink(&root, "desired", DESIRED)?,
            methods: compiler.downlink(&root, "methods", METHOD)?,
            session_variables: compiler.session_variables,
        })
    }
}

impl PublishEntry {
    fn provides_rid(&self) -> bool {
        self.rid.is_some() || self.topics.iter().all(|topic| topic.has("rid"))
    }

    pub(crate) fn names_child(&self) -> bool {
        self.child.is_some() || self.topics.iter().any(|topic| topic.has("child"))
    }
}

#[derive(Default)]
struct ProfileCompiler {
    /// The variables of all entries that a downlink can use.
    topic_variables: Vec<String>,
    session_variables: Vec<String>,
}

impl ProfileCompiler {
    /// Without its reply, which can use the variables of later entries.
    fn entry(&mut self, table: &ProfileTable<'_>) -> Result<PublishEntry, ProfileError> {
        table.allow_only(&ENTRY_KEYS.map(|(key, _)| key), &SETTINGS)?;
        let topics = topics(table, TopicPattern::filter)?;
        let to = table.choice("to", &DESTINATIONS)?.ok_or_else(|| {
            let names = DESTINATIONS.map(|(name, _)| name).join(", ");
            table.error("to", format!("missing; expected one of: {names}"))
        })?;
        for (key, applies_to) in ENTRY_KEYS {
            if table.has(key) && !applies_to.is_empty() && !applies_to.contains(&to) {
                let names = DESTINATIONS.iter().filter(|(_, it)| applies_to.contains(it));
                let names: Vec<&str> = names.map(|(name, _)| *name).collect();
                return Err(table.error(key, format!("applies only if `to` is {}", names.join(" or "))));
            }
        }
        for topic in &topics {
            let kept = topic
                .variables()
                .iter()
                .filter(|name| !PER_MESSAGE.contains(&name.as_str()));
            self.topic_variables.extend(kept.cloned());
            if let Some(name) = topic.ambiguous_variable() {
                self.keep_in_session(name, table)?;
            }
        }
        let variables = topics[0].variables().iter().map(String::as_str);
        let variables: Vec<&str> = variables.filter(|name| topics.iter().all(|it| it.has(name))).collect();
        let parse = |key: &str, text: &str| {
            Expression::parse(text, &variables, key == "when").map_err(|reason| table.error(key, reason))
        };
        let expression = |key: &str| match table.integer(key).filter(|_| key == "status") {
            Some(number) => parse(key, &number.to_string()).map(Some),
            None => table.text(key)?.map(|text| parse(key, text)).transpose(),
        };
        let id_parts = table.texts("message_id")?.into_iter();
        let stream = table.text("stream")?.map(TopicPattern::template).transpose();
        let stream = stream.map_err(|reason| table.error("stream", reason))?;
        if let Some(stream) = &stream {
            check_variables(stream, &variables).map_err(|reason| table.error("stream", reason))?;
        }
        let mut entry = PublishEntry {
            line: table.line,
            to,
            when: expression("when")?,
            child: expression("child")?,
            time: expression("time")?,
            message_id: id_parts
                .map(|text| parse("message_id", text))
                .collect::<Result<_, _>>()?,
            rid: expression("rid")?,
            select: expression("select")?,
            status: expression("status")?,
            if_version: expression("if_version")?,
            stream,
            reply: None,
            projection: BodyProjection::default(),
            topics,
        };
        if to == MethodResponse && !entry.provides_rid() {
            let reason = "missing; a method response needs {rid} in its topic, or an expression such as body.id";
            return Err(table.error("rid", reason));
        }
        let (naming, reading) = (
            [&entry.when, &entry.child, &entry.time, &entry.rid],
            [&entry.select, &entry.status, &entry.if_version],
        );
        entry.projection = BodyProjection::of(naming.into_iter().chain(reading).flatten().chain(&entry.message_id));
        Ok(entry)
    }

    fn downlink(
        &mut self,
        parent: &ProfileTable<'_>,
        key: &str,
        (provided, for_payload): DownlinkVariables,
    ) -> Result<Option<DownlinkTemplate>, ProfileError> {
        let Some(table) = parent.table(key)? else {
            return Ok(None);
        };
        table.allow_only(&["topic", "payload"], &SETTINGS)?;
        let mut bound = self.topic_variables.clone();
        bound.retain(|name| !provided.contains(&name.as_str()));
        bound.sort();
        bound.dedup();
        let mut known = [&["device", "child"][..], provided].concat();
        known.extend(bound.iter().map(String::as_str));
        let topics = topics(&table, |text| {
            let topic = TopicPattern::template(text)?;
            check_variables(&topic, &known).map(|()| topic)
        })?;
        known.extend(for_payload.iter().chain(&["timestamp"]).copied());
        let payload = table.text("payload")?.map(|text| PayloadTemplate::parse(text, &known));
        let payload = payload.transpose().map_err(|reason| table.error("payload", reason))?;
        for name in &bound {
            if topics.iter().any(|topic| topic.has(name)) || payload.as_ref().is_some_and(|it| it.uses(name)) {
                self.keep_in_session(name, &table)?;
            }
        }
        Ok(Some(DownlinkTemplate { topics, payload }))
    }

    fn keep_in_session(&mut self, name: &str, table: &ProfileTable<'_>) -> Result<(), ProfileError> {
        if !PER_MESSAGE.contains(&name) && !self.session_variables.iter().any(|known| known == name) {
            self.session_variables.push(name.to_owned());
        }
        if self.session_variables.len() > SESSION_VARIABLES_MAX {
            let reason = format!("a profile may keep at most {SESSION_VARIABLES_MAX} variables in the session");
            return Err(table.error("topic", reason));
        }
        Ok(())
    }
}

/// Returns at least one pattern.
fn topics(
    table: &ProfileTable<'_>,
    parse: impl Fn(&str) -> Result<TopicPattern, String>,
) -> Result<Vec<TopicPattern>, ProfileError> {
    let texts = table.texts("topic")?;
    if texts.is_empty() {
        return Err(table.error("topic", "missing"));
    }
    let topics: Result<Vec<_>, String> = texts.into_iter().map(parse).collect();
    topics.map_err(|reason| table.error("topic", reason))
}

fn check_variables(pattern: &TopicPattern, known: &[&str]) -> Result<(), String> {
    match pattern.variables().iter().find(|name| !known.contains(&name.as_str())) {
        Some(name) if known.is_empty() => Err(format!("the topic has no variable {{{name}}}")),
        Some(name) => Err(format!(
            "no [[publish]] topic binds the variable {{{name}}}; {}",
            suggestion(name, known)
        )),
        None => Ok(()),
    }
}
