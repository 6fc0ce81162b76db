//! Parses Azure device queries of the form `SELECT … FROM devices WHERE …`. The condition is an expression in the Azure
//! dialect.

use actors::expr::{Expr, ExprDialect, ExprParseError, FieldPath};
use serde_json::{Map, Value};

/// Maximum number of selected fields.
const FIELDS_MAX: usize = 64;

#[derive(Debug, PartialEq)]
pub struct AzureDeviceQuery {
    pub select: Select,
    /// Maximum number of devices to return.
    pub top: Option<u32>,
    /// The query is about modules.
    pub of_modules: bool,
    /// `None` matches all devices.
    pub filter: Option<Expr>,
}

#[derive(Debug, PartialEq)]
pub enum Select {
    /// Complete twins.
    All,
    /// Twin fields, each with its path and output name.
    Fields(Vec<(Vec<String>, String)>),
    /// Device counts grouped by these fields.
    Groups {
        by: Vec<FieldPath>,
        columns: Vec<(GroupColumn, String)>,
    },
}

/// An output column of an aggregate query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupColumn {
    Count,
    /// The value of the `GROUP BY` field with this index.
    Value(usize),
}

impl Select {
    /// Projects a twin to the selected fields. As in Azure, missing fields are omitted.
    pub fn project(&self, twin: Value) -> Value {
        let Self::Fields(fields) = self else { return twin };
        let selected = fields.iter().filter_map(|(path, name)| {
            let found = path.iter().try_fold(&twin, |value, step| value.get(step))?;
            Some((name.clone(), found.clone()))
        });
        Value::Object(selected.collect::<Map<_, _>>())
    }
}

struct QueryClauses<'a> {
    top: Option<&'a str>,
    select: &'a str,
    source: &'a str,
    /// The byte offset and text of the clause.
    condition: Option<(usize, &'a str)>,
    group: Option<(usize, &'a str)>,
}

pub fn read(query: &str) -> Result<AzureDeviceQuery, String> {
    let parts = parts(query)?;
    let source = parts.source.trim();
    let of_modules = source.eq_ignore_ascii_case("devices.modules");
    if !of_modules && !source.eq_ignore_ascii_case("devices") {
        let source: String = source.chars().take(60).collect();
        return Err(format!("only devices can be queried, but this query is FROM {source}"));
    }
    let top = match parts.top {
        None => None,
        Some(text) => match text.parse() {
            Ok(top) if top > 0 => Some(top),
            _ => return Err(format!("TOP takes a number of devices, not {text}")),
        },
    };
    let parse_error = |at: usize, error: ExprParseError| {
        let position = query[..at].chars().count() + error.position;
        format!("at position {position} of the query: {}", error.reason)
    };
    let by = match parts.group {
        None => Vec::new(),
        Some((at, text)) => FieldPath::parse_list(text, ExprDialect::Azure).map_err(|error| parse_error(at, error))?,
    };
    let select = selected(parts.select, by, parts.group.is_some())?;

    let filter = parts
        .condition
        .map(|(at, text)| Expr::parse(text, ExprDialect::Azure).map_err(|error| parse_error(at, error)));
    Ok(AzureDeviceQuery {
        select,
        top,
        of_modules,
        filter: filter.transpose()?,
    })
}

fn parts(query: &str) -> Result<QueryClauses<'_>, String> {
    let words = words(query);
    let after = |from: usize, word: &str| {
        let found = words
            .iter()
            .skip(from)
            .position(|(_, given)| given.eq_ignore_ascii_case(word));
        found.map(|at| from + at)
    };
    let unsupported = [("order", "ORDER BY"), ("distinct", "DISTINCT"), ("join", "JOIN")];
    if let Some((_, name)) = unsupported.iter().find(|(word, _)| after(0, word).is_some()) {
        return Err(format!("unsupported query: {name} is not supported"));
    }
    let (Some((0, first)), Some(from)) = (words.first(), after(0, "from")) else {
        return Err("a query must have the form SELECT … FROM devices, optionally with WHERE".into());
    };
    if !first.eq_ignore_ascii_case("select") {
        return Err(format!("a query must start with SELECT, not with {first}"));
    }
    let begins = |at: usize| words[at].0;
    let ends = |at: usize| words[at].0 + words[at].1.len();
    let top = words.get(1).filter(|(_, word)| word.eq_ignore_ascii_case("top"));
    let top = top.and(words.get(2)).filter(|_| from > 2);
    let fields = top.map_or(first.len(), |(at, word)| at + word.len());
    let condition = after(from, "where");
    let group = after(condition.unwrap_or(from), "group").filter(|at| {
        words
            .get(at + 1)
            .is_some_and(|(_, word)| word.eq_ignore_ascii_case("by"))
    });
    let end = group.map_or(query.len(), begins);
    Ok(QueryClauses {
        top: top.map(|(_, word)| *word),
        select: &query[fields..begins(from)],
        source: &query[ends(from)..condition.map_or(end, begins)],
        condition: condition.map(|at| (ends(at), &query[ends(at)..end])),
        group: group.map(|at| (ends(at + 1), &query[ends(at + 1)..])),
    })
}

/// Returns the unquoted words with their byte offsets. A dotted name is one word.
fn words(query: &str) -> Vec<(usize, &str)> {
    let is_of_name = |c: char| c.is_alphanumeric() || "_$.".contains(c);
    let (mut found, mut quote, mut start) = (Vec::new(), None, None);
    for (at, c) in query.char_indices().chain([(query.len(), ' ')]) {
        match quote {
            Some(open) if c == open => quote = None,
            Some(_) => {}
            None if is_of_name(c) => start = start.or(Some(at)),
            None => {
                found.extend(start.take().map(|start| (start, &query[start..at])));
                quote = Some(c).filter(|c| "'\"".contains(*c));
            }
        }
    }
    found
}

fn selected(text: &str, by: Vec<FieldPath>, is_grouped: bool) -> Result<Select, String> {
    if text.trim() == "*" && !is_grouped {
        return Ok(Select::All);
    }
    let mut items = Vec::new();
    for item in text.split(',') {
        let words: Vec<&str> = item.split_whitespace().collect();
        match words.as_slice() {
            [item_text] => items.push((*item_text, None)),
            [item_text, r#as, name] if r#as.eq_ignore_ascii_case("as") => {
                items.push((*item_text, Some((*name).to_owned())))
            }
            _ => {
                return Err(format!(
                    "`{}` cannot be selected: expected a field, such as deviceId AS id",
                    item.trim()
                ))
            }
        }
    }
    if items.len() > FIELDS_MAX {
        return Err(format!("at most {FIELDS_MAX} fields can be selected"));
    }
    let counts = items.iter().filter(|(item_text, _)| is_count(item_text)).count();
    if !is_grouped && counts == 0 {
        let fields = items.into_iter().map(|(item_text, name)| field(item_text, name));
        return fields.collect::<Result<_, _>>().map(Select::Fields);
    }
    let columns = items.into_iter().map(|(item_text, name)| column(item_text, name, &by));
    Ok(Select::Groups {
        columns: columns.collect::<Result<_, _>>()?,
        by,
    })
}

fn is_count(item_text: &str) -> bool {
    item_text.eq_ignore_ascii_case("count()") || item_text.eq_ignore_ascii_case("count(*)")
}

fn column(item_text: &str, name: Option<String>, by: &[FieldPath]) -> Result<(GroupColumn, String), String> {
    if is_count(item_text) {
        return Ok((GroupColumn::Count, name.unwrap_or_else(|| "$1".to_owned())));
    }
    let (_, last) = field(item_text, name)?;
    let index = match FieldPath::parse_list(item_text, ExprDialect::Azure).as_deref() {
        Ok([parsed]) => by.iter().position(|name| name == parsed),
        _ => None,
    };
    match index {
        Some(index) => Ok((GroupColumn::Value(index), last)),
        None => Err(format!(
            "`{item_text}` is selected with COUNT(), but there is no GROUP BY {item_text}"
        )),
    }
}

/// Returns the path of a twin field and its output name.
fn field(item_text: &str, name: Option<String>) -> Result<(Vec<String>, String), String> {
    let path = match item_text.get(..8) {
        Some(start) if start.eq_ignore_ascii_case("devices.") => &item_text[8..],
        _ => item_text,
    };
    let steps: Vec<String> = path.split('.').map(str::to_owned).collect();
    let is_name = |step: &String| !step.is_empty() && step.chars().all(|c| c.is_alphanumeric() || "_$-".contains(c));
    if !steps.iter().all(is_name) {
        return Err(format!(
            "`{item_text}` cannot be selected: only twin fields, * and COUNT() are supported"
        ));
    }
    let last = steps.last().cloned().unwrap_or_default();
    Ok((normalize_path(steps), name.unwrap_or(last)))
}

/// Normalizes the case and aliases of built-in twin fields, which are case-insensitive in queries.
fn normalize_path(mut steps: Vec<String>) -> Vec<String> {
    const TOP_LEVEL: [&str; 14] = [
        "deviceId",
        "etag",
        "deviceEtag",
        "status",
        "statusUpdateTime",
        "connectionState",
        "lastActivityTime",
        "cloudToDeviceMessageCount",
        "modelId",
        "authenticationType",
        "version",
        "tags",
        "properties",
        "capabilities",
    ];
    const NESTED: [&str; 3] = ["desired", "reported", "iotEdge"];
    let canonical = |known: &[&str], step: &str| {
        let step = if step.eq_ignore_ascii_case("statusUpdatedTime") {
            "statusUpdateTime"
        } else {
            step
        };
        let found = known.iter().find(|known| known.eq_ignore_ascii_case(step));
        found.map_or_else(|| step.to_owned(), |known| (*known).to_owned())
    };
    steps[0] = canonical(&TOP_LEVEL, &steps[0]);
    if steps.len() > 1 && ["properties", "capabilities"].contains(&steps[0].as_str()) {
        steps[1] = canonical(&NESTED, &steps[1]);
    }
    steps
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parses_queries_of_common_tools() {
        for (query, filter) in [
            ("select * from devices", ""),
            (
                "SELECT *  FROM devices WHERE status = 'enabled' AND connectionState='Connected'",
                "status = 'enabled' AND connected = true",
            ),
            (
                "SELECT * FROM devices WHERE STARTSWITH(devices.deviceId, 'a from b')",
                "starts_with(id, 'a from b')",
            ),
            (
                "SELECT * FROM devices\nWHERE tags.where IN ['from', 'x'] OR tags.from = 1",
                "tags.where IN ('from', 'x') OR tags.from = 1",
            ),
            (
                "select * from devices where (capabilities.iotEdge=true)",
                "false = true",
            ),
        ] {
            let read = read(query).unwrap();
            let rendered = read.filter.map(|filter| filter.to_string()).unwrap_or_default();
            assert_eq!((read.select, rendered.as_str()), (Select::All, filter), "{query}");
        }
    }

    #[test]
    fn members_are_selected_by_name() {
        let twin =
            json!({"deviceId": "a", "statusUpdateTime": "t", "tags": {"site": 1}, "capabilities": {"iotEdge": false}});
        let select = |fields: &str| read(&format!("SELECT {fields} FROM devices")).unwrap().select;
        let all =
            "deviceId as DeviceId,\n statusUpdatedTime as At, capabilities.iotEdge AS IotEdge, tags.site, tags.none";
        let expected = json!({"DeviceId": "a", "At": "t", "IotEdge": false, "site": 1});
        assert_eq!(select(all).project(twin), expected);
        let any_case = "DeviceID, Properties.Reported.x, LastActivityTime as t";
        let twin = json!({"deviceId": "a", "properties": {"reported": {"x": 1}}, "lastActivityTime": "t"});
        assert_eq!(
            select(any_case).project(twin),
            json!({"DeviceID": "a", "x": 1, "t": "t"})
        );
    }

    /// Each row holds a query, its grouping fields and its columns.
    #[test]
    fn parses_aggregate_queries() {
        for (query, names, rendered) in [
            ("SELECT COUNT() AS n FROM devices", "", "n"),
            ("select count(*) from devices where tags.group = 1", "", "$1"),
            (
                "SELECT properties.reported.telemetryConfig.status AS status,\n    COUNT() AS numberOfDevices\n  FROM \
                 devices\n  GROUP BY properties.reported.telemetryConfig.status",
                "reported.telemetryConfig.status",
                "0:status numberOfDevices",
            ),
            (
                "SELECT COUNT() AS n, connectionState, tags.site FROM devices WHERE status = 'enabled' group by \
                 tags.site, connectionState",
                "tags.site connected",
                "n 1:connectionState 0:site",
            ),
            (
                "SELECT tags.site FROM devices GROUP BY tags.site",
                "tags.site",
                "0:site",
            ),
        ] {
            let Select::Groups { by, columns } = read(query).expect(query).select else {
                panic!("{query}");
            };
            let by: Vec<String> = by.iter().map(ToString::to_string).collect();
            let columns = columns.iter().map(|(column, name)| match column {
                GroupColumn::Count => name.clone(),
                GroupColumn::Value(index) => format!("{index}:{name}"),
            });
            assert_eq!(
                (by.join(" "), columns.collect::<Vec<_>>().join(" ")),
                (names.into(), rendered.into()),
                "{query}"
            );
        }
    }

    #[test]
    fn parses_top_and_module_queries() {
        let query = read("SELECT TOP 3 deviceId FROM devices WHERE tags.top = 1").unwrap();
        assert_eq!((query.top, query.of_modules), (Some(3), false));
        assert_eq!(query.select.project(json!({"deviceId": "a"})), json!({"deviceId": "a"}));
        let query =
            read("select * from devices.modules where devices.deviceId = 'a' and moduleId = '$edgeAgent'").unwrap();
        assert_eq!(
            (query.of_modules, query.filter.unwrap().to_string().contains("module")),
            (true, true)
        );
    }

    /// No unsupported syntax is silently ignored.
    #[test]
    fn unsupported_queries_fail_with_reason() {
        for (query, part) in [
            ("", "SELECT … FROM devices"),
            ("SELECT", "SELECT … FROM devices"),
            ("DELETE FROM devices", "not with DELETE"),
            (
                "SELECT * FROM devices.jobs WHERE status = 'enabled'",
                "FROM devices.jobs",
            ),
            ("SELECT * FROM devices WHERE", "found the end"),
            (
                "SELECT * FROM devices WHERE status = 'on'",
                "position 38 of the query: status must be 'enabled'",
            ),
            ("SELECT * FROM devices WHERE lastActivityTime > 'x'", "lastActivityTime"),
            ("SELECT * FROM devices ORDER BY deviceId", "ORDER BY"),
            ("SELECT * FROM devices GROUP BY tags.site", "`*` cannot be selected"),
            (
                "SELECT tags.x, COUNT() FROM devices GROUP BY tags.site",
                "no GROUP BY tags.x",
            ),
            (
                "SELECT tags.site FROM devices GROUP BY tgas.site",
                "position 40 of the query",
            ),
            ("SELECT COUNT() AS n, deviceId FROM devices", "no GROUP BY deviceId"),
            ("SELECT TOP x * FROM devices", "not x"),
            ("SELECT SUM(tags.x) FROM devices", "SUM(tags.x)"),
        ] {
            let error = read(query).expect_err(query);
            assert!(error.contains(part), "{query}: {error}");
        }
    }
}
