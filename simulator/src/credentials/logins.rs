//! User names and passwords of devices, from a CSV file or from the environment. Errors never quote a cell.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{env, fmt};

use node_formats::csv::{words, CsvColumnSpec, CsvTable, CsvTableError, CsvTableRow};
use serde::{Deserialize, Serialize};

use super::{FleetCredentials, KEYS_MAX};
use crate::plan::names;
use crate::scenario::check::KeyedError;
use crate::scenario::{LoadScenario, ScenarioFleet};

const PASSWORD: CsvColumnSpec = CsvColumnSpec {
    name: "password",
    aliases: &[
        "pass",
        "passwd",
        "pwd",
        "secret",
        "token",
        "accesstoken",
        "mqttpassword",
    ],
};
const USERNAME: CsvColumnSpec = CsvColumnSpec {
    name: "username",
    aliases: &["user", "login", "mqttuser", "mqttusername"],
};
const CLIENT_ID: CsvColumnSpec = CsvColumnSpec {
    name: "clientid",
    aliases: &["client", "clientidentifier", "mqttclientid"],
};
const DEVICE: CsvColumnSpec = CsvColumnSpec {
    name: "device",
    aliases: &["deviceid", "devicename"],
};

/// What a device sends in its CONNECT. The `Debug` output is redacted.
#[derive(Clone, Serialize, Deserialize)]
pub struct DeviceLogin {
    pub client_id: Option<String>,
    pub username: Option<String>,
    /// `None` if the user name is the secret.
    pub password: Option<String>,
}

impl fmt::Debug for DeviceLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login(…)")
    }
}

#[derive(Debug)]
pub(super) enum FleetLogins {
    /// One login for all devices, in which `${device}` is substituted.
    Shared(DeviceLogin),
    ByDevice(BTreeMap<String, DeviceLogin>),
    /// Device number N gets row N, so that fleets can share a file by setting `first`.
    InOrder {
        rows: Vec<DeviceLogin>,
        skipped: usize,
    },
}

struct LoginRow {
    line: u64,
    device: Option<String>,
    login: DeviceLogin,
}

/// Selects a cell that can identify a row.
type LoginCell = fn(&LoginRow) -> &Option<String>;

impl FleetLogins {
    /// `at` is the device's index in its fleet.
    pub fn get(&self, device: &str, at: u32) -> Option<DeviceLogin> {
        match self {
            Self::Shared(login) => Some(DeviceLogin {
                client_id: None,
                username: login.username.as_ref().map(|name| name.replace("${device}", device)),
                password: login.password.as_ref().map(|text| text.replace("${device}", device)),
            }),
            Self::ByDevice(logins) => logins.get(device).cloned(),
            Self::InOrder { rows, skipped } => rows.get(skipped + at as usize).cloned(),
        }
    }

    /// Returns the key and the reason if a variable is not set.
    pub fn from_env(password: Option<&str>, username: Option<&str>) -> Result<Self, (&'static str, String)> {
        let read = |key, name: &str| {
            let value = env::var(name).ok().filter(|value| !value.is_empty());
            // A name that no shell accepts is probably the secret itself.
            let is_name = name
                .bytes()
                .all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_');
            let shown = if is_name { name } else { "of this name" };
            value.ok_or_else(|| (key, format!("the environment variable {shown} is not set or is empty")))
        };
        Ok(Self::Shared(DeviceLogin {
            client_id: None,
            username: username.map(|name| read(".username_env", name)).transpose()?,
            password: password.map(|name| read(".password_env", name)).transpose()?,
        }))
    }

    /// Reads a passwords file. Options may still change the number of devices, so rows may be missing.
    pub fn read(path: &Path, fleet: &ScenarioFleet) -> Result<Self, CsvTableError> {
        let rows = read_rows(path)?;
        let cells: [(&str, LoginCell); 3] = [
            ("device", |row| &row.device),
            ("client_id", |row| &row.login.client_id),
            ("username", |row| &row.login.username),
        ];
        let ids: BTreeSet<String> = device_ids(fleet).collect();
        if fleet.username.is_some() && rows[0].login.username.is_some() {
            return Err(CsvTableError::new(
                "has a column username; remove it, or the fleet's username",
            ));
        }
        let has_ids = |cell: LoginCell| {
            rows[0].device.is_some()
                || rows
                    .iter()
                    .filter_map(|row| cell(row).as_ref())
                    .any(|it| ids.contains(it))
        };
        index(&rows, cells[1])?;
        let Some(key) = cells.into_iter().find(|(_, cell)| has_ids(*cell)) else {
            return Ok(Self::InOrder {
                rows: rows.into_iter().map(|row| row.login).collect(),
                skipped: fleet.first.saturating_sub(1) as usize,
            });
        };
        let by_device = index(&rows, key)?.into_iter();
        let logins = by_device.map(|(id, row)| (id.to_owned(), row.login.clone()));
        Ok(Self::ByDevice(logins.collect()))
    }

    /// Describes the first device of the fleet that has no row.
    fn missing_row(&self, fleet: &ScenarioFleet) -> Option<String> {
        match self {
            Self::Shared(_) => None,
            Self::ByDevice(logins) => device_ids(fleet).find(|id| !logins.contains_key(id)).map(|id| {
                format!(
                    "has no row for {id}; add it, or change the fleet's id or count. Rows are assigned in order only \
                     if no column is named device or contains the fleet's IDs"
                )
            }),
            Self::InOrder { rows, skipped } => {
                let (found, first, last) = (rows.len(), skipped + 1, skipped + fleet.count as usize);
                (found < last).then(|| format!("has {found} rows, but the fleet needs rows {first} to {last}"))
            }
        }
    }
}

/// Checks that the passwords files give every device a row, and no two devices the same client ID.
pub(crate) fn login_problems(
    scenario: &LoadScenario,
    credentials: &BTreeMap<usize, FleetCredentials>,
) -> Vec<KeyedError> {
    let (mut found, mut owners) = (Vec::new(), BTreeMap::new());
    for (at, credentials) in credentials {
        let fleet = &scenario.fleet[*at];
        let file = fleet.credentials.as_ref().and_then(|with| with.passwords_file.as_ref());
        let (Some(file), Some(logins)) = (file, &credentials.logins) else {
            continue;
        };
        let reason = logins.missing_row(fleet).or_else(|| {
            let other: &ScenarioFleet = (0..).zip(device_ids(fleet)).find_map(|(index, id)| {
                owners.insert((scenario.tenant(fleet), logins.get(&id, index)?.client_id?), fleet)
            })?;
            Some(format!(
                "gives devices of this fleet and of {:?} the same client ID; to use later rows, set first = {}",
                other.name,
                other.first.saturating_add(other.count)
            ))
        });
        let key = format!("fleet[{at}].credentials.passwords_file");
        found.extend(reason.map(|reason| (key, format!("{file}: {reason}"))));
    }
    found
}

fn device_ids(fleet: &ScenarioFleet) -> impl Iterator<Item = String> + '_ {
    let count = fleet.count.min(KEYS_MAX as u32);
    (0..count).map(|at| names::device(fleet, fleet.first.saturating_add(at)))
}

/// Maps the values of a column to their rows. Fails if a value is repeated.
fn index<'a>(
    rows: &'a [LoginRow],
    (name, cell): (&str, LoginCell),
) -> Result<BTreeMap<&'a str, &'a LoginRow>, CsvTableError> {
    let mut found = BTreeMap::new();
    for row in rows {
        if let Some(earlier) = cell(row).as_deref().and_then(|value| found.insert(value, row)) {
            return Err(CsvTableError::at(
                row.line,
                format!("has the same {name} as line {}", earlier.line),
            ));
        }
    }
    Ok(found)
}

/// Returns at least one row.
fn read_rows(path: &Path) -> Result<Vec<LoginRow>, CsvTableError> {
    let open = |other| CsvTable::open(path, &[other, PASSWORD]);
    let table = open(USERNAME).or_else(|error| {
        let other = open(DEVICE).or_else(|_| open(CLIENT_ID)).ok();
        other.or_else(|| without_passwords(path)).ok_or(error)
    })?;
    let (device, client_id, username) = (
        column(&table, DEVICE)?,
        column(&table, CLIENT_ID)?,
        column(&table, USERNAME)?,
    );
    let (mut rows, mut row, mut found) = (table.rows()?, CsvTableRow::default(), Vec::new());
    while rows.next(&mut row)? {
        table.check_width(&row)?;
        let cell = |at: usize| {
            let text = row.cell(at).unwrap_or_default();
            match cell_problem(text) {
                Some(problem) => Err(CsvTableError::at(
                    row.line,
                    format!("the column {:?} {problem}", table.names[at]),
                )),
                None => Ok(text.to_owned()),
            }
        };
        found.push(LoginRow {
            line: row.line,
            device: device.map(cell).transpose()?,
            login: DeviceLogin {
                client_id: client_id.map(cell).transpose()?,
                username: username.map(cell).transpose()?,
                password: table.columns.get(1).copied().map(cell).transpose()?,
            },
        });
        if found.len() > KEYS_MAX {
            return Err(CsvTableError::new(format!("has more than {KEYS_MAX} rows")));
        }
    }
    if found.is_empty() {
        return Err(CsvTableError::new("has no rows after the header"));
    }
    Ok(found)
}

/// Opens a file of user names. An unknown column is not accepted, because it may hold the passwords.
fn without_passwords(path: &Path) -> Option<CsvTable> {
    let table = CsvTable::open(path, &[USERNAME]).ok()?;
    let known = [USERNAME, DEVICE, CLIENT_ID].map(|spec| column(&table, spec).ok().flatten());
    (known.iter().flatten().count() == table.names.len()).then_some(table)
}

fn cell_problem(text: &str) -> Option<&'static str> {
    let is_rounded = text.split_once("E+").is_some_and(|(mantissa, exponent)| {
        mantissa.replace(',', ".").parse::<f64>().is_ok() && exponent.parse::<u8>().is_ok()
    });
    if text.is_empty() {
        Some("is empty")
    } else if text.len() > usize::from(u16::MAX) || text.contains(char::is_control) {
        Some("has a line break or another control character, or is longer than 65535 bytes")
    } else if is_rounded || ["#NAME?", "#VALUE!", "#REF!", "#N/A"].contains(&text) {
        Some("was changed by a spreadsheet, which read it as a number or a formula; format the column as text")
    } else {
        None
    }
}

/// Finds an optional column.
fn column(table: &CsvTable, spec: CsvColumnSpec) -> Result<Option<usize>, CsvTableError> {
    let named = |names: &[&str]| -> Vec<usize> {
        let is_match = |at: &usize| names.contains(&words(&table.names[*at]).concat().as_str());
        (0..table.names.len()).filter(is_match).collect()
    };
    let found = Some(named(&[spec.name])).filter(|exact| !exact.is_empty());
    match found.unwrap_or_else(|| named(spec.aliases))[..] {
        [] => Ok(None),
        [only] => Ok(Some(only)),
        _ => Err(CsvTableError::new(format!(
            "has several columns for the {}; keep one",
            spec.name
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the login of `lamp-2` as `client/user/password`, or the error.
    fn second_login(text: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        let fleet = toml::from_str("name = 'lamp'\nprofile = 'p'\ncount = 2").unwrap();
        match FleetLogins::read(file.path(), &fleet) {
            Ok(logins) => logins.missing_row(&fleet).unwrap_or_else(|| {
                let it = logins.get("lamp-2", 1).unwrap();
                [it.client_id, it.username, it.password]
                    .map(Option::unwrap_or_default)
                    .join("/")
            }),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn rows_are_assigned_by_id_or_in_order() {
        for (text, expected) in [
            ("username,password\na,x\nb,007\n", "/b/007"),
            (
                "\u{feff}Passwords;\r\n\r\nUser Name;Password\r\na;x\r\nb;\" y;\"\"z\"\r\n;\r\n",
                "/b/ y;\"z",
            ),
            ("password\tDevice ID\ny\tlamp-2\nx\tlamp-1\n", "//y"),
            ("user,pwd\nlamp-2,y\nlamp-1,x\n", "/lamp-2/y"),
            ("client_id,username,password,note\nA7,u,x,\nB3,u,y,spare\n", "B3/u/y"),
            ("username\nt1\nt2\n", "/t2/"),
            ("Device;User\nlamp-2;t2\nlamp-1;t1\n", "/t2/"),
        ] {
            assert_eq!(second_login(text), expected, "{text}");
        }
    }

    #[test]
    fn fleets_that_share_a_file_never_share_a_row() {
        use crate::capacity::{CapacityDimension, StepScenario};
        let file = tempfile::NamedTempFile::new().unwrap();
        let rows = Vec::from_iter((1..=40).map(|n| format!("c{n},x\n")));
        std::fs::write(file.path(), format!("client_id,password\n{}", rows.concat())).unwrap();
        let load = |first: u32, devices: u32| {
            let keys = format!(
                "profile = 'constant', count = 50, credentials.passwords_file = '{}'",
                file.path().display()
            );
            let text = format!(
                "name = 't'\nphase = [{{ kind = 'steady', for = '9s' }}]\n\
                 fleet = [{{ name = 'a', {keys} }}, {{ name = 'b', first = {first}, {keys} }}]"
            );
            let overrides = crate::scenario::ScenarioOverrides {
                devices: Some(devices),
                ..Default::default()
            };
            let loaded = overrides.apply(crate::scenario::parse("t.toml".as_ref(), text).unwrap());
            loaded.map_err(|error| error.to_string())
        };
        assert!(load(1, 10).unwrap_err().contains("the same client ID"));
        assert!(load(6, 100).unwrap_err().contains("has 40 rows"));
        let steps = StepScenario::new(load(6, 10).unwrap(), CapacityDimension::Devices, None).unwrap();
        let largest = steps.at(steps.factor_max()).unwrap().scenario;
        assert_eq!((largest.devices(), largest.fleet[1].first), (40, 21));
    }

    #[test]
    fn errors_name_the_line_and_the_cause_but_no_secret() {
        for (text, expected) in [
            ("a,s3cret\nb,s3cret\n", "line 1: has no column username, password"),
            (
                "username,password\na,s3cret\n",
                "has 1 rows, but the fleet needs rows 1 to 2",
            ),
            (
                "username,password\na,s3cret\nb,\n",
                "line 3: the column \"password\" is empty",
            ),
            ("username,password\na,s3cret,s3cret\nb,x\n", "line 2: has 3 cells"),
            ("username,password\na,\"s3cret\nb,x\n", "line 2: a quote is opened"),
            (
                "username,password\na,1.23457E+11\nb,x\n",
                "line 2: the column \"password\" was changed",
            ),
            (
                "client_id,password\na,s3cret\na,s3cret\n",
                "line 3: has the same client_id as line 2",
            ),
            ("device,password\nlamp-1,s3cret\nlamp-3,x\n", "has no row for lamp-2"),
            ("user,pwd\nlamp-2,s3cret\nlamp-3,x\n", "has no row for lamp-1"),
            ("username,kennwort\na,s3cret\nb,x\n", "line 1: has no column password"),
            ("username,password\n", "has no rows"),
        ] {
            let error = second_login(text);
            assert!(error.starts_with(expected) && !error.contains("s3cret"), "{error}");
        }
    }
}
