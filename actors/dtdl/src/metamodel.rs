//! The DTDL metamodel as tables: the element classes and the properties that each class may have.

use ElementClass::*;
use PropertySyntax::*;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ElementClass {
    Interface,
    Telemetry,
    Property,
    Command,
    Component,
    Relationship,
    CommandPayload,
    CommandRequest,
    CommandResponse,
    Array,
    Enum,
    EnumValue,
    Map,
    MapKey,
    MapValue,
    Object,
    Field,
    /// A predefined schema, such as `double` or `point`.
    #[default]
    StandardSchema,
}

/// The values that a property accepts. Pairs hold the limits of DTDL v2 and v3.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PropertySyntax {
    Name,
    Comment,
    /// Text in several languages, with a maximum number of characters.
    Localized([usize; 2]),
    Boolean,
    /// An integer with a minimum and a maximum.
    Integer(i64, [i64; 2]),
    EnumLiteral,
    Identifier,
    /// One of several terms, which may also be written as DTMIs with the given prefix.
    Term(&'static str, &'static [&'static str]),
    /// Inline or referenced elements of the given classes, with a maximum count.
    Elements(&'static [ElementClass], [usize; 2]),
}

/// A property's name, its syntax, and the last DTDL version that requires it.
pub(crate) type PropertyRule = (&'static str, PropertySyntax, u8);

pub(crate) const SCHEMA_PREFIX: &str = "dtmi:dtdl:instance:Schema:";
pub(crate) const V2_CONTENTS_MAX: usize = 300;
/// The properties of v3 elements that do not accept v2 elements.
pub(crate) const SAME_VERSION_PROPERTIES: [&str; 5] = ["enumValues", "fields", "mapKey", "mapValue", "schemas"];

const OPTIONAL: u8 = 0;
const REQUIRED_IN_V2: u8 = 2;
const REQUIRED: u8 = 3;
const ONE: [usize; 2] = [1, 1];
const ANY: usize = usize::MAX;
const CONTENTS: &[ElementClass] = &[Telemetry, Property, Command, Component, Relationship];
const ANY_SCHEMA: PropertySyntax = Elements(&[Array, Enum, Map, Object, StandardSchema], ONE);
const NAME: PropertyRule = ("name", Name, REQUIRED);
const SCHEMA: PropertyRule = ("schema", ANY_SCHEMA, REQUIRED);
const WRITABLE: PropertyRule = ("writable", Boolean, OPTIONAL);
const COMMON: &[PropertyRule] = &[
    ("comment", Comment, OPTIONAL),
    ("description", Localized([512, 512]), OPTIONAL),
    ("displayName", Localized([64, 512]), OPTIONAL),
];
const CLASSES: &[(&str, ElementClass, &[PropertyRule])] = &[
    (
        "Interface",
        Interface,
        &[
            ("extends", Elements(&[Interface], [2, ANY]), OPTIONAL),
            ("contents", Elements(CONTENTS, [V2_CONTENTS_MAX, ANY]), OPTIONAL),
            ("schemas", Elements(&[Array, Enum, Map, Object], [ANY, ANY]), OPTIONAL),
        ],
    ),
    ("Telemetry", Telemetry, &[NAME, SCHEMA]),
    ("Property", Property, &[NAME, SCHEMA, WRITABLE]),
    (
        "Command",
        Command,
        &[
            NAME,
            (
                "commandType",
                Term("dtmi:dtdl:instance:CommandType:", &["synchronous", "asynchronous"]),
                OPTIONAL,
            ),
            ("request", Elements(&[CommandRequest, CommandPayload], ONE), OPTIONAL),
            ("response", Elements(&[CommandResponse, CommandPayload], ONE), OPTIONAL),
        ],
    ),
    (
        "Component",
        Component,
        &[NAME, ("schema", Elements(&[Interface], ONE), REQUIRED)],
    ),
    (
        "Relationship",
        Relationship,
        &[
            NAME,
            WRITABLE,
            ("minMultiplicity", Integer(0, [0, 0]), OPTIONAL),
            ("maxMultiplicity", Integer(1, [500, i32::MAX as i64]), OPTIONAL),
            ("properties", Elements(&[Property], [300, ANY]), OPTIONAL),
            ("target", Identifier, OPTIONAL),
        ],
    ),
    ("CommandPayload", CommandPayload, &[NAME, SCHEMA]),
    ("CommandRequest", CommandRequest, &[NAME, SCHEMA]),
    ("CommandResponse", CommandResponse, &[NAME, SCHEMA]),
    ("Array", Array, &[("elementSchema", ANY_SCHEMA, REQUIRED)]),
    (
        "Enum",
        Enum,
        &[
            ("enumValues", Elements(&[EnumValue], [100, ANY]), REQUIRED_IN_V2),
            ("valueSchema", Term(SCHEMA_PREFIX, &["integer", "string"]), REQUIRED),
        ],
    ),
    ("EnumValue", EnumValue, &[NAME, ("enumValue", EnumLiteral, REQUIRED)]),
    (
        "Map",
        Map,
        &[
            ("mapKey", Elements(&[MapKey], ONE), REQUIRED),
            ("mapValue", Elements(&[MapValue], ONE), REQUIRED),
        ],
    ),
    (
        "MapKey",
        MapKey,
        &[NAME, ("schema", Term(SCHEMA_PREFIX, &["string"]), REQUIRED)],
    ),
    ("MapValue", MapValue, &[NAME, SCHEMA]),
    (
        "Object",
        Object,
        &[("fields", Elements(&[Field], [30, ANY]), REQUIRED_IN_V2)],
    ),
    ("Field", Field, &[NAME, SCHEMA]),
];

impl ElementClass {
    pub fn parse(text: &str, version: u8) -> Option<Self> {
        let name = term(text, "dtmi:dtdl:class:", version);
        CLASSES.iter().find(|row| row.0 == name).map(|row| row.1)
    }

    pub fn rules(self) -> impl Iterator<Item = &'static PropertyRule> {
        CLASSES
            .iter()
            .filter(move |row| row.1 == self)
            .flat_map(|row| row.2)
            .chain(COMMON)
    }

    pub fn is_definable_in(self, version: u8) -> bool {
        match self {
            CommandPayload => version == 2,
            CommandRequest | CommandResponse => version > 2,
            other => other != StandardSchema,
        }
    }

    /// Whether `@type` may be omitted.
    pub fn is_inferable(self) -> bool {
        matches!(
            self,
            CommandPayload | CommandRequest | CommandResponse | EnumValue | MapKey | MapValue | Field
        )
    }

    /// Whether the element describes a value, which may have a unit and a range.
    pub fn has_value(self) -> bool {
        matches!(
            self,
            Telemetry | Property | CommandPayload | CommandRequest | CommandResponse | MapValue | Field
        )
    }

    /// Formats alternatives for an error message.
    pub fn list(classes: &[Self], version: u8) -> String {
        let classes = classes.iter().filter(|class| class.is_definable_in(version));
        classes
            .map(|class| format!("{class:?}"))
            .collect::<Vec<_>>()
            .join(" or ")
    }
}

/// Shortens `{prefix}{term};{version}` to its term. Returns any other text unchanged.
pub(crate) fn term<'a>(text: &'a str, prefix: &str, version: u8) -> &'a str {
    match text.strip_prefix(prefix).and_then(|rest| rest.split_once(';')) {
        Some((name, suffix)) if suffix.as_bytes() == [b'0' + version] => name,
        _ => text,
    }
}
