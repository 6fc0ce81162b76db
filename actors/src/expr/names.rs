//! The names that expressions can refer to, in Holdfast's dialects and in Azure IoT Hub's.

use super::{ExprNode, Literal};

/// The source of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameRoot {
    Id,
    Status,
    Connected,
    /// The enrollment group through which the device registered itself.
    Enrolled,
    /// The gateway device that may act on its behalf.
    Gateway,
    /// The model ID that the device announced.
    Model,
    Tags,
    Desired,
    Reported,
    /// A live event in its JSON form; `steps` start at its top-level members.
    Event,
    /// A column of a lookup table of the rule's tenant.
    Table,
    /// A named subexpression defined by the rule.
    Let,
    /// Days until the newest issued certificate expires.
    CertificateDaysLeft,
    /// The name of the [`crate::id::IdentityKind`]. A search finds only devices, unless it names this field.
    IdentityKind,
    Module,
    /// The name of the [`crate::device::CredentialsKind`].
    Credentials,
    /// Counted since yesterday at 00:00 UTC, as are the next two.
    UsageMessages,
    UsageBytes,
    UsageConnects,
    /// Seconds since the last message, or since the registration if there was none.
    SilentSeconds,
    /// The name of the device's profile. In a rule, a named subexpression takes precedence.
    Profile,
}

/// A reference to a value of the subject. `steps` is the path within a document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldPath {
    pub root: NameRoot,
    pub steps: Vec<String>,
}

/// The dialect of an expression, which determines its names, functions and quoting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExprDialect {
    /// Holdfast's dialect for device queries.
    Device,
    /// Azure IoT Hub's dialect for device queries.
    Azure,
    /// Holdfast's dialect for live event filters.
    Event,
    /// Holdfast's dialect for rules: the message or other event, its device, lookup tables and aggregates.
    Rule,
}

/// The static type of an expression, known before evaluation.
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
    /// In rules, these names may be variables, and only `profile` is available.
    pub(super) const SEARCH_ONLY: [Self; 9] = [
        Self::Profile,
        Self::UsageMessages,
        Self::UsageBytes,
        Self::UsageConnects,
        Self::SilentSeconds,
        Self::Credentials,
        Self::CertificateDaysLeft,
        Self::IdentityKind,
        Self::Module,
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
            Self::CertificateDaysLeft => "certificate.days_left",
            Self::IdentityKind => "identity",
            Self::Module => "module",
            Self::UsageMessages => "usage.messages",
            Self::UsageBytes => "usage.bytes",
            Self::UsageConnects => "usage.connects",
            Self::SilentSeconds => "usage.silent_seconds",
            Self::Credentials => "credentials",
            Self::Profile => "profile",
        }
    }

    pub fn kind(self) -> StaticType {
        match self {
            Self::Id | Self::Status | Self::Enrolled | Self::Gateway | Self::Model => StaticType::Text,
            Self::Connected => StaticType::Bool,
            Self::IdentityKind | Self::Credentials | Self::Module | Self::Profile => StaticType::Text,
            Self::UsageMessages
            | Self::UsageBytes
            | Self::UsageConnects
            | Self::SilentSeconds
            | Self::CertificateDaysLeft => StaticType::Number,
            Self::Tags | Self::Desired | Self::Reported | Self::Event | Self::Table | Self::Let => StaticType::Unknown,
        }
    }

    pub(super) fn is_device_field(self) -> bool {
        !matches!(self, Self::Event | Self::Table | Self::Let)
    }

    pub(crate) fn is_document(self) -> bool {
        matches!(self, Self::Tags | Self::Desired | Self::Reported)
    }

    /// Builds a name, checking that `steps` is valid for this root.
    fn name(self, steps: &[String]) -> Result<ExprNode, String> {
        let text = self.text();
        match (self.is_document(), steps) {
            (true, []) => Err(format!(
                "{text} is a document; name one of its fields, such as {text}.site"
            )),
            (false, [step, ..]) => Err(format!("{text} has no fields, so `{}` does not exist", excerpt(step))),
            (true, [step, ..])
                if step.starts_with('$') && (self, step.as_str()) != (Self::Reported, crate::device::ASSIGNED) =>
            {
                Err(format!(
                    "`{}` is reserved and not available in expressions",
                    excerpt(step)
                ))
            }
            _ => Ok(ExprNode::Name(FieldPath {
                root: self,
                steps: steps.to_vec(),
            })),
        }
    }
}

impl ExprDialect {
    /// Resolves an item of a name list: a value or an entire twin section.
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

    /// Resolves a name in this dialect.
    pub(super) fn name(self, steps: &[String]) -> Result<ExprNode, String> {
        match self {
            Self::Device => resolve_device_name(steps),
            Self::Azure => resolve_azure_name(steps),
            Self::Event => resolve_event_name(steps),
            Self::Rule => resolve_rule_name(steps),
        }
    }

    /// Validates a text literal that is compared with a name, and translates dialect-specific values such as Azure's
    /// `'Connected'`.
    pub(super) fn literal(self, other_operand: &ExprNode, text: &str) -> Result<Option<ExprNode>, String> {
        let ExprNode::Name(FieldPath { root, .. }) = other_operand else {
            return Ok(None);
        };
        match (root, self) {
            (NameRoot::Status, _) if !["enabled", "disabled"].contains(&text) => Err(format!(
                "status must be 'enabled' or 'disabled', not '{}'",
                excerpt(text)
            )),
            (NameRoot::Connected, Self::Azure) => match text.to_ascii_lowercase().as_str() {
                "connected" => Ok(Some(ExprNode::Literal(Literal::Bool(true)))),
                "disconnected" => Ok(Some(ExprNode::Literal(Literal::Bool(false)))),
                _ => Err(format!(
                    "connectionState must be 'Connected' or 'Disconnected', not '{}'",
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
    if let Some(root) = NameRoot::SEARCH_ONLY
        .into_iter()
        .find(|root| root.text().split('.').eq(steps))
    {
        return root.name(&[]);
    }
    let known = NameRoot::ALL.map(NameRoot::text);
    let suggestion = match (resolve_azure_name(steps), first) {
        (Ok(ExprNode::Name(name)), _) => Some(name.to_string()),
        (_, "usage") => Some(NameRoot::UsageMessages.text().into()),
        (_, "certificate") => Some(NameRoot::CertificateDaysLeft.text().into()),
        (_, "enrollment" | "group") => Some(NameRoot::Enrolled.text().into()),
        _ => closest_match(first, &known).map(str::to_owned),
    };
    let hint = match suggestion {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!(
            "available fields: {} and their subfields, such as tags.site",
            known.join(", ")
        ),
    };
    Err(format!("unknown device field `{}`; {hint}", excerpt(&steps.join("."))))
}

/// The top-level fields of live events. Their content depends on the event kind.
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

/// A single word that is not a built-in name is treated as a subexpression defined by the rule.
fn resolve_rule_name(steps: &[String]) -> Result<ExprNode, String> {
    let root = match steps {
        [table, _, _] if table == TABLE => return Ok(name_node(NameRoot::Table, &steps[1..])),
        [table, ..] if table == TABLE => return Err("a table column must be written as ref.TABLE.COLUMN".to_owned()),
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
    // `component` is not reserved like the others, because a rule's `let` can define that name.
    if EVENT_FIELDS.contains(&first) || steps == [super::COMPONENT] {
        return Ok(ExprNode::Name(FieldPath {
            root: NameRoot::Event,
            steps: steps.to_vec(),
        }));
    }
    let hint = match closest_match(first, &EVENT_FIELDS) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("available fields: {}", EVENT_FIELDS.join(", ")),
    };
    Err(format!("unknown event field `{}`; {hint}", excerpt(&steps.join("."))))
}

/// Built-in names are case-insensitive, as in Azure IoT Hub.
fn resolve_azure_name(steps: &[String]) -> Result<ExprNode, String> {
    let steps = match steps {
        [first, second, rest @ ..]
            if !rest.is_empty() && first.eq_ignore_ascii_case("devices") && second.eq_ignore_ascii_case("modules") =>
        {
            rest
        }
        [first, rest @ ..] if !rest.is_empty() && first.eq_ignore_ascii_case("devices") => rest,
        all => all,
    };
    let lower: Vec<String> = steps.iter().take(2).map(|step| step.to_ascii_lowercase()).collect();
    let lower: Vec<&str> = lower.iter().map(String::as_str).collect();
    match lower.as_slice() {
        ["deviceid", ..] => NameRoot::Id.name(&steps[1..]),
        ["moduleid", ..] => NameRoot::Module.name(&steps[1..]),
        ["status", ..] => NameRoot::Status.name(&steps[1..]),
        ["connectionstate", ..] => NameRoot::Connected.name(&steps[1..]),
        ["modelid", ..] => NameRoot::Model.name(&steps[1..]),
        ["tags", ..] => NameRoot::Tags.name(&steps[1..]),
        ["properties", "desired"] => NameRoot::Desired.name(&steps[2..]),
        ["properties", "reported"] => NameRoot::Reported.name(&steps[2..]),
        // Holdfast has no IoT Edge devices.
        ["capabilities", "iotedge"] if steps.len() == 2 => Ok(ExprNode::Literal(Literal::Bool(false))),
        _ => Err(format!(
            "`{}` is not supported in conditions; use deviceId, status, connectionState, modelId, \
             capabilities.iotEdge, tags.*, properties.desired.* or properties.reported.*",
            excerpt(&steps.join("."))
        )),
    }
}

/// The first 40 characters of user input, for error messages.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The known name closest to a misspelled one, if any is close enough.
pub fn closest_match<'a>(input: &str, known: &[&'a str]) -> Option<&'a str> {
    let input: Vec<char> = input.to_lowercase().chars().take(40).collect();
    let best = known.iter().map(|name| (distance(&input, name), *name)).min()?;
    let (edits, name) = best;
    (edits <= 2 && edits < name.len().min(input.len())).then_some(name)
}

/// The Levenshtein distance.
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
