//! What expressions may name, in our words and in those of Azure's IoT Hub.

use super::{ExprNode, Literal};

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameRoot {
    Id,
    Status,
    Connected,
    /// The enrollment group that vouched for the device when it registered itself.
    Enrolled,
    /// The gateway device that may act for it.
    Gateway,
    /// After which it says that it is built.
    Model,
    Tags,
    Desired,
    Reported,
    /// A live event as it is told; `steps` begin at its members.
    Event,
    /// A column of a table of a rule's tenant.
    Table,
    /// What a rule has given a name.
    Let,
}

/// A value of the subject; `steps` lead into a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldPath {
    pub root: NameRoot,
    pub steps: Vec<String>,
}

/// Whose names, functions and quotation marks a text is read with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExprDialect {
    /// Ours, of devices.
    Device,
    /// Of Azure's IoT Hub, of devices.
    Azure,
    /// Ours, of live events.
    Event,
    /// Ours, of what a rule sees: a message or another event, the device it is of, tables, and numbers over many.
    Rule,
}

/// What is known of a value before there is a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StaticType {
    Unknown,
    Bool,
    Number,
    Text,
    Version,
}

impl StaticType {
    pub fn description(self) -> &'static str {
        match self {
            Self::Unknown => "a value",
            Self::Bool => "true or false",
            Self::Number => "a number",
            Self::Text => "text",
            Self::Version => "a version",
        }
    }
}

impl NameRoot {
    const ALL: [Self; 9] = [
        Self::Id,
        Self::Status,
        Self::Connected,
        Self::Enrolled,
        Self::Gateway,
        Self::Model,
        Self::Tags,
        Self::Desired,
        Self::Reported,
    ];

    pub fn text(self) -> &'static str {
        match self {
            Self::Id => "id",
            Self::Status => "status",
            Self::Connected => "connected",
            Self::Enrolled => "enrolled",
            Self::Gateway => "gateway",
            Self::Model => "model",
            Self::Tags => "tags",
            Self::Desired => "desired",
            Self::Reported => "reported",
            Self::Event => "event",
            Self::Table => TABLE,
            Self::Let => "let",
        }
    }

    pub fn kind(self) -> StaticType {
        match self {
            Self::Id | Self::Status | Self::Enrolled | Self::Gateway | Self::Model => StaticType::Text,
            Self::Connected => StaticType::Bool,
            Self::Tags | Self::Desired | Self::Reported | Self::Event | Self::Table | Self::Let => StaticType::Unknown,
        }
    }

    pub(super) fn is_device_field(self) -> bool {
        !matches!(self, Self::Event | Self::Table | Self::Let)
    }

    pub(crate) fn is_document(self) -> bool {
        matches!(self, Self::Tags | Self::Desired | Self::Reported)
    }

    /// The steps must fit what it is.
    fn name(self, steps: &[String]) -> Result<ExprNode, String> {
        let text = self.text();
        match (self.is_document(), steps) {
            (true, []) => Err(format!("{text} holds many values: name one, as {text}.site")),
            (false, [step, ..]) => Err(format!("{text} has no parts, and so no `{}`", excerpt(step))),
            (true, [step, ..]) if step.starts_with('$') => {
                Err(format!("`{}` is not part of what expressions know", excerpt(step)))
            }
            _ => Ok(ExprNode::Name(FieldPath {
                root: self,
                steps: steps.to_vec(),
            })),
        }
    }
}

impl ExprDialect {
    /// What a list may name: a value, or a whole document.
    ///
    /// # Errors
    /// As [`Self::name`].
    pub(super) fn list_item(self, steps: &[String]) -> Result<FieldPath, String> {
        let document = match (self, steps) {
            (Self::Device, [one]) => NameRoot::ALL.into_iter().find(|root| root.text() == one),
            _ => None,
        };
        if let Some(root) = document {
            return Ok(FieldPath {
                root,
                steps: Vec::new(),
            });
        }
        match self.name(steps)? {
            ExprNode::Name(name) => Ok(name),
            _ => Err(format!("`{}` is the same for all devices", excerpt(&steps.join(".")))),
        }
    }

    /// # Errors
    /// Says what is wrong with the name, and which one may be meant.
    pub(super) fn name(self, steps: &[String]) -> Result<ExprNode, String> {
        match self {
            Self::Device => resolve_device_name(steps),
            Self::Azure => resolve_azure_name(steps),
            Self::Event => resolve_event_name(steps),
            Self::Rule => resolve_rule_name(steps),
        }
    }

    /// A text that stands beside a name may be this service's word for what the name is here.
    pub(super) fn literal(self, other_operand: &ExprNode, text: &str) -> Result<Option<ExprNode>, String> {
        let ExprNode::Name(FieldPath { root, .. }) = other_operand else {
            return Ok(None);
        };
        match (root, self) {
            (NameRoot::Status, _) if !["enabled", "disabled"].contains(&text) => {
                Err(format!("status is 'enabled' or 'disabled', never '{}'", excerpt(text)))
            }
            (NameRoot::Connected, Self::Azure) => match text.to_ascii_lowercase().as_str() {
                "connected" => Ok(Some(ExprNode::Literal(Literal::Bool(true)))),
                "disconnected" => Ok(Some(ExprNode::Literal(Literal::Bool(false)))),
                _ => Err(format!(
                    "connectionState is 'Connected' or 'Disconnected', never '{}'",
                    excerpt(text)
                )),
            },
            _ => Ok(None),
        }
    }
}

fn resolve_device_name(steps: &[String]) -> Result<ExprNode, String> {
    let first = steps.first().map_or("", String::as_str);
    if let Some(root) = NameRoot::ALL.into_iter().find(|root| root.text() == first) {
        return root.name(&steps[1..]);
    }
    let known = NameRoot::ALL.map(NameRoot::text);
    let suggestion = match (resolve_azure_name(steps), first) {
        (Ok(ExprNode::Name(name)), _) => Some(name.to_string()),
        (_, "enrollment" | "group") => Some(NameRoot::Enrolled.text().into()),
        _ => closest_match(first, &known).map(str::to_owned),
    };
    let hint = match suggestion {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("there are {} and their parts, as tags.site", known.join(", ")),
    };
    Err(format!(
        "`{}` is no name of a device; {hint}",
        excerpt(&steps.join("."))
    ))
}

/// Members of live events; what they hold depends on the kind.
const EVENT_FIELDS: [&str; 23] = [
    "device",
    "kind",
    "time",
    "version",
    "shard",
    "seq",
    "stream",
    "properties",
    "content_type",
    "body",
    "section",
    "change",
    "status",
    "automatic",
    "cause",
    "generation",
    "node",
    "protocol",
    "message_id",
    "rule",
    "severity",
    "state",
    "values",
];

const TABLE: &str = "ref";

/// One word that is nothing else may have been given a meaning by the rule.
fn resolve_rule_name(steps: &[String]) -> Result<ExprNode, String> {
    let root = match steps {
        [table, _, _] if table == TABLE => return Ok(name_node(NameRoot::Table, &steps[1..])),
        [table, ..] if table == TABLE => return Err("a column of a table is named as ref.TABLE.COLUMN".to_owned()),
        [first, ..] => NameRoot::ALL.into_iter().find(|root| root.text() == first),
        [] => None,
    };
    match (root, steps) {
        (Some(root), _) => root.name(&steps[1..]),
        (None, [one]) if !EVENT_FIELDS.contains(&one.as_str()) => Ok(name_node(NameRoot::Let, steps)),
        (None, _) => resolve_event_name(steps),
    }
}

fn name_node(root: NameRoot, steps: &[String]) -> ExprNode {
    ExprNode::Name(FieldPath {
        root,
        steps: steps.to_vec(),
    })
}

fn resolve_event_name(steps: &[String]) -> Result<ExprNode, String> {
    let first = steps.first().map_or("", String::as_str);
    if EVENT_FIELDS.contains(&first) {
        return Ok(ExprNode::Name(FieldPath {
            root: NameRoot::Event,
            steps: steps.to_vec(),
        }));
    }
    let hint = match closest_match(first, &EVENT_FIELDS) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("there are {}", EVENT_FIELDS.join(", ")),
    };
    Err(format!(
        "`{}` is no member of an event; {hint}",
        excerpt(&steps.join("."))
    ))
}

/// Its own names are read in any case, as that service does.
fn resolve_azure_name(steps: &[String]) -> Result<ExprNode, String> {
    let steps = match steps {
        [first, rest @ ..] if !rest.is_empty() && first.eq_ignore_ascii_case("devices") => rest,
        all => all,
    };
    let lower: Vec<String> = steps.iter().take(2).map(|step| step.to_ascii_lowercase()).collect();
    let lower: Vec<&str> = lower.iter().map(String::as_str).collect();
    match lower.as_slice() {
        ["deviceid", ..] => NameRoot::Id.name(&steps[1..]),
        ["status", ..] => NameRoot::Status.name(&steps[1..]),
        ["connectionstate", ..] => NameRoot::Connected.name(&steps[1..]),
        ["modelid", ..] => NameRoot::Model.name(&steps[1..]),
        ["tags", ..] => NameRoot::Tags.name(&steps[1..]),
        ["properties", "desired"] => NameRoot::Desired.name(&steps[2..]),
        ["properties", "reported"] => NameRoot::Reported.name(&steps[2..]),
        // No device here is one.
        ["capabilities", "iotedge"] if steps.len() == 2 => Ok(ExprNode::Literal(Literal::Bool(false))),
        _ => Err(format!(
            "`{}` is not supported in conditions; there are deviceId, status, connectionState, modelId, \
             capabilities.iotEdge, tags.*, properties.desired.* and properties.reported.*",
            excerpt(&steps.join("."))
        )),
    }
}

/// The beginning of what somebody gave, for a message.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The known name that was most likely mistyped.
pub fn closest_match<'a>(input: &str, known: &[&'a str]) -> Option<&'a str> {
    let input: Vec<char> = input.to_lowercase().chars().take(40).collect();
    let best = known.iter().map(|name| (distance(&input, name), *name)).min()?;
    let (edits, name) = best;
    (edits <= 2 && edits < name.len().min(input.len())).then_some(name)
}

/// Letters to change, add or leave out.
fn distance(input: &[char], name: &str) -> usize {
    let mut row: Vec<usize> = (0..=input.len()).collect();
    for (at, letter) in name.chars().enumerate() {
        let mut before = std::mem::replace(&mut row[0], at + 1);
        for (column, other) in input.iter().enumerate() {
            let changed = before + usize::from(letter != *other);
            before = row[column + 1];
            row[column + 1] = changed.min(row[column] + 1).min(before + 1);
        }
    }
    row[input.len()]
}
