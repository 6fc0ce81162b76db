//! Chooses and fills the topic of a downlink, and gives its payload template the variables that all downlinks have.

use actors::wire::topic::TOPIC_LEN_MAX;
use serde_json::{json, Map, Value as Json};

use crate::bindings::BindingSource;
use crate::pattern::{FillError, TopicPattern};
use crate::payload_template::PayloadTemplate;
use crate::{child_name, DownlinkContext, DownlinkError, NAME_PROPERTY};

/// `[messages]`, `[desired]`, `[methods]`, `[twin]`, or the `reply` of an entry.
#[derive(Debug, PartialEq, Eq)]
pub struct DownlinkTemplate {
    /// The first one whose variables all have a value is used.
    pub topics: Vec<TopicPattern>,
    pub payload: Option<PayloadTemplate>,
}

pub type TemplateVariables = Map<String, Json>;

impl DownlinkTemplate {
    /// A downlink for a child must name it, in the topic or in the payload.
    pub fn addresses(&self, topic: &TopicPattern, to_child: bool) -> bool {
        topic.has("child") == to_child || (to_child && self.payload.as_ref().is_some_and(|it| it.uses("child")))
    }

    /// `own` are the variables of this downlink. Without `must_address`, a topic need not name the child.
    pub fn topic(
        &self,
        context: DownlinkContext<'_>,
        own: &[(&str, &str)],
        must_address: bool,
    ) -> Result<String, DownlinkError> {
        let child = context.child.map(child_name);
        let (mut unbound, mut lacking) = (None::<&str>, None);
        for source in [
            BindingSource::Publish,
            BindingSource::Subscription,
            BindingSource::Stored,
        ] {
            let value_of = |name: &str| match (own.iter().find(|(key, _)| *key == name), name) {
                (Some((_, value)), _) => Some(*value),
                (None, "child") => child.as_deref(),
                (None, "device") => context.bindings.get(name, source).or(Some(context.device.as_str())),
                (None, _) => context.bindings.get(name, source),
            };
            let is_usable = |topic: &&TopicPattern| !must_address || self.addresses(topic, child.is_some());
            unbound = None;
            for pattern in self.topics.iter().filter(is_usable) {
                let lacks = |name: &&str| pattern.has(name) && value_of(name).is_none();
                if let Some(name) = ["name", "rid", "child"].into_iter().find(lacks) {
                    lacking = lacking.or(Some((pattern, name)));
                    continue;
                }
                // A topic without session variables is a fallback, if an earlier topic needs one.
                let is_bound = |name: &String| context.bindings.get(name, source).is_some();
                if unbound.is_some() && source != BindingSource::Stored && !pattern.variables().iter().any(is_bound) {
                    continue;
                }
                match pattern.fill(value_of) {
                    Ok(topic) if topic.len() <= TOPIC_LEN_MAX => return Ok(topic),
                    Ok(_) => return Err(invalid(pattern, &format!("exceeds {TOPIC_LEN_MAX} bytes"))),
                    Err(FillError::Missing(name)) => unbound = unbound.or(Some(name)),
                    Err(FillError::Invalid(name)) => {
                        let reason = format!("cannot take this {name}: it is empty, or contains + or # or /");
                        return Err(invalid(pattern, &reason));
                    }
                }
            }
        }
        Err(match (unbound, lacking) {
            (None, Some((pattern, "name"))) => {
                invalid(pattern, &format!("needs --name or the property {NAME_PROPERTY}"))
            }
            (None, Some((pattern, name))) => invalid(pattern, &format!("needs a value for {{{name}}}")),
            (name, _) => DownlinkError::Unbound(name.unwrap_or_default().to_owned()),
        })
    }

    /// Returns `None` without a template. `variables` returns an object.
    pub fn payload(
        &self,
        context: DownlinkContext<'_>,
        own: &[(&str, &str)],
        variables: impl FnOnce() -> Json,
    ) -> Result<Option<Vec<u8>>, DownlinkError> {
        let Some(template) = &self.payload else { return Ok(None) };
        let mut all = TemplateVariables::new();
        all.insert("device".to_owned(), json!(context.device.as_str()));
        all.extend(
            context
                .bindings
                .to_pairs()
                .into_iter()
                .map(|(name, value)| (name, json!(value))),
        );
        all.insert("child".to_owned(), json!(context.child.map(child_name)));
        all.insert("timestamp".to_owned(), json!(context.now.0 / 1000));
        all.extend(own.iter().rev().map(|(name, value)| ((*name).to_owned(), json!(value))));
        if let Json::Object(variables) = variables() {
            all.extend(variables);
        }
        match template.render(&all) {
            Ok(text) => Ok(Some(text.into_bytes())),
            Err(reason) => Err(DownlinkError::Invalid(format!("the payload template failed: {reason}"))),
        }
    }
}

fn invalid(topic: &TopicPattern, reason: &str) -> DownlinkError {
    DownlinkError::Invalid(format!("the profile's topic {} {reason}", topic.text()))
}
