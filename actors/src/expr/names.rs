//! What expressions may name, in our words and in those of Azure's IoT Hub.

use super::{Literal, Node};

/// Where a value comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Root {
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
pub struct Name {
    pub root: Root,
    pub steps: Vec<String>,
}

/// Whose names, functions and quotation marks a text is read with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Words {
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
pub enum Kind {
    Unknown,
    Bool,
    Number,
    Text,
    Version,
}

impl Kind {
    pub fn told(self) -> &'static str {
        match self {
            Self::Unknown => "a value",
            Self::Bool => "true or false",
            Self::Number => "a number",
            Self::Text => "text",
            Self::Version => "a version",
        }
    }
}

impl Root {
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

    pub fn kind(self) -> Kind {
        match self {
            Self::Id | Self::Status | Self::Enrolled | Self::Gateway | Self::Model => Kind::Text,
            Self::Connected => Kind::Bool,
            Self::Tags | Self::Desired | Self::Reported | Self::Event | Self::Table | Self::Let => Kind::Unknown,
        }
    }

    pub(super) fn is_of_device(self) -> bool {
        !matches!(self, Self::Event | Self::Table | Self::Let)
    }

    pub(crate) fn is_document(self) -> bool {
        matches!(self, Self::Tags | Self::Desired | Self::Reported)
    }

    /// The steps must fit what it is.
    fn name(self, steps: &[String]) -> Result<Node, String> {
        let text = self.text();
        match (self.is_document(), steps) {
            (true, []) => Err(format!("{text} holds many values: name one, as {text}.site")),
            (false, [step, ..]) => Err(format!("{text} has no parts, and so no `{}`", shown(step))),
            (true, [step, ..]) if step.starts_with('$') => {
                Err(format!("`{}` is not part of what expressions know", shown(step)))
            }
            _ => Ok(Node::Name(Name {
                root: self,
                steps: steps.to_vec(),
            })),
        }
    }
}

impl Words {
    /// What a list may name: a value, or a whole document.
    ///
    /// # Errors
    /// As [`Self::name`].
    pub(super) fn listed(self, steps: &[String]) -> Result<Name, String> {
        let document = match (self, steps) {
            (Self::Device, [one]) => Root::ALL.into_iter().find(|root| root.text() == one),
            _ => None,
        };
        if let Some(root) = document {
            return Ok(Name {
                root,
                steps: Vec::new(),
            });
        }
        match self.name(steps)? {
            Node::Name(name) => Ok(name),
            _ => Err(format!("`{}` is the same for all devices", shown(&steps.join(".")))),
        }
    }

    /// # Errors
    /// Says what is wrong with the name, and which one may be meant.
    pub(super) fn name(self, steps: &[String]) -> Result<Node, String> {
        match self {
            Self::Device => of_device(steps),
            Self::Azure => of_azure(steps),
            Self::Event => of_event(steps),
            Self::Rule => of_rule(steps),
        }
    }

    /// A text that stands beside a name may be this service's word for what the name is here.
    pub(super) fn literal(self, beside: &Node, text: &str) -> Result<Option<Node>, String> {
        let Node::Name(Name { root, .. }) = beside else {
            return Ok(None);
        };
        match (root, self) {
            (Root::Status, _) if !["enabled", "disabled"].contains(&text) => {
                Err(format!("status is 'enabled' or 'disabled', never '{}'", shown(text)))
            }
            (Root::Connected, Self::Azure) => match text.to_ascii_lowercase().as_str() {
                "connected" => Ok(Some(Node::Literal(Literal::Bool(true)))),
                "disconnected" => Ok(Some(Node::Literal(Literal::Bool(false)))),
                _ => Err(format!(
                    "connectionState is 'Connected' or 'Disconnected', never '{}'",
                    shown(text)
                )),
            },
            _ => Ok(None),
        }
    }
}

fn of_device(steps: &[String]) -> Result<Node, String> {
    let first = steps.first().map_or("", String::as_str);
    if let Some(root) = Root::ALL.into_iter().find(|root| root.text() == first) {
        return root.name(&steps[1..]);
    }
    let known = Root::ALL.map(Root::text);
    let meant = match (of_azure(steps), first) {
        (Ok(Node::Name(name)), _) => Some(name.to_string()),
        (_, "enrollment" | "group") => Some(Root::Enrolled.text().into()),
        _ => near(first, &known).map(str::to_owned),
    };
    let hint = match meant {
        Some(meant) => format!("did you mean `{meant}`?"),
        None => format!("there are {} and their parts, as tags.site", known.join(", ")),
    };
    Err(format!("`{}` is no name of a device; {hint}", shown(&steps.join("."))))
}

/// Members of live events; what they hold depends on the kind.
const MEMBERS: [&str; 23] = [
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
fn of_rule(steps: &[String]) -> Result<Node, String> {
    let root = match steps {
        [table, _, _] if table == TABLE => return Ok(named(Root::Table, &steps[1..])),
        [table, ..] if table == TABLE => return Err("a column of a table is named as ref.TABLE.COLUMN".to_owned()),
        [first, ..] => Root::ALL.into_iter().find(|root| root.text() == first),
        [] => None,
    };
    match (root, steps) {
        (Some(root), _) => root.name(&steps[1..]),
        (None, [one]) if !MEMBERS.contains(&one.as_str()) => Ok(named(Root::Let, steps)),
        (None, _) => of_event(steps),
    }
}

fn named(root: Root, steps: &[String]) -> Node {
    Node::Name(Name {
        root,
        steps: steps.to_vec(),
    })
}

fn of_event(steps: &[String]) -> Result<Node, String> {
    let first = steps.first().map_or("", String::as_str);
    if MEMBERS.contains(&first) {
        return Ok(Node::Name(Name {
            root: Root::Event,
            steps: steps.to_vec(),
        }));
    }
    let hint = match near(first, &MEMBERS) {
        Some(meant) => format!("did you mean `{meant}`?"),
        None => format!("there are {}", MEMBERS.join(", ")),
    };
    Err(format!(
        "`{}` is no member of an event; {hint}",
        shown(&steps.join("."))
    ))
}

/// Its own names are read in any case, as that service does.
fn of_azure(steps: &[String]) -> Result<Node, String> {
    let steps = match steps {
        [first, rest @ ..] if !rest.is_empty() && first.eq_ignore_ascii_case("devices") => rest,
        all => all,
    };
    let lower: Vec<String> = steps.iter().take(2).map(|step| step.to_ascii_lowercase()).collect();
    let lower: Vec<&str> = lower.iter().map(String::as_str).collect();
    match lower.as_slice() {
        ["deviceid", ..] => Root::Id.name(&steps[1..]),
        ["status", ..] => Root::Status.name(&steps[1..]),
        ["connectionstate", ..] => Root::Connected.name(&steps[1..]),
        ["modelid", ..] => Root::Model.name(&steps[1..]),
        ["tags", ..] => Root::Tags.name(&steps[1..]),
        ["properties", "desired"] => Root::Desired.name(&steps[2..]),
        ["properties", "reported"] => Root::Reported.name(&steps[2..]),
        // No device here is one.
        ["capabilities", "iotedge"] if steps.len() == 2 => Ok(Node::Literal(Literal::Bool(false))),
        _ => Err(format!(
            "`{}` is not supported in conditions; there are deviceId, status, connectionState, modelId, \
             capabilities.iotEdge, tags.*, properties.desired.* and properties.reported.*",
            shown(&steps.join("."))
        )),
    }
}

/// The beginning of what somebody gave, for a message.
pub fn shown(text: &str) -> String {
    match text.char_indices().nth(40) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The known name that was most likely mistyped.
pub fn near<'a>(given: &str, known: &[&'a str]) -> Option<&'a str> {
    let given: Vec<char> = given.to_lowercase().chars().take(40).collect();
    let near = known.iter().map(|name| (distance(&given, name), *name)).min()?;
    let (wrong, name) = near;
    (wrong <= 2 && wrong < name.len().min(given.len())).then_some(name)
}

/// Letters to change, add or leave out.
fn distance(given: &[char], name: &str) -> usize {
    let mut row: Vec<usize> = (0..=given.len()).collect();
    for (at, letter) in name.chars().enumerate() {
        let mut before = std::mem::replace(&mut row[0], at + 1);
        for (place, other) in given.iter().enumerate() {
            let changed = before + usize::from(letter != *other);
            before = row[place + 1];
            row[place + 1] = changed.min(row[place] + 1).min(before + 1);
        }
    }
    row[given.len()]
}
