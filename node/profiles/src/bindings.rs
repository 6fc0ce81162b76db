//! The topic variables of a connection, such as `{base}`, which address its downlinks.

use actors::id::DeviceId;

/// Maximum number of session variables of a profile.
pub const SESSION_VARIABLES_MAX: usize = 8;
const VALUE_BYTES_MAX: usize = 256;
/// The topic variable that names a twin, like the thing name of an AWS shadow.
pub const THING: &str = "thing";
/// Keeps the thing name of the device's own twin across connections. No topic can have a variable with this name.
const OWN_THING: &str = "own-thing";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bindings {
    values: Vec<BoundVariable>,
    is_changed: bool,
    /// The connected device.
    device: Option<DeviceId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct BoundVariable {
    name: String,
    value: String,
    source: BindingSource,
}

/// Where a value comes from, in ascending order of trust. The first value of the most trusted source is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BindingSource {
    /// An earlier connection. The owner may have changed the device's topic since.
    Stored,
    /// Devices also subscribe to group topics.
    Subscription,
    /// A publish or the will.
    Publish,
}

impl Bindings {
    pub fn of_device(device: &DeviceId) -> Self {
        Self {
            device: Some(device.clone()),
            ..Self::default()
        }
    }

    /// Adds the values of an earlier connection for the variables that are not bound.
    pub fn restore(&mut self, stored: &[(String, String)]) {
        let was_changed = self.is_changed;
        for (name, value) in stored {
            self.bind(name, value, BindingSource::Stored);
        }
        self.is_changed = was_changed;
    }

    pub fn to_pairs(&self) -> Vec<(String, String)> {
        let pair = |bound: &BoundVariable| (bound.name.clone(), bound.value.clone());
        self.values.iter().map(pair).collect()
    }

    /// Whether a value has changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    /// The value, if its source is at least as trusted as `source`.
    pub(crate) fn get(&self, name: &str, source: BindingSource) -> Option<&str> {
        let bound = self.values.iter().find(|bound| bound.name == name)?;
        (bound.source >= source).then_some(bound.value.as_str())
    }

    /// Whether `thing` names the device's own twin. The first name that is used for the twin does, until the device
    /// uses its ID.
    pub(crate) fn claim_thing(&mut self, thing: &str) -> bool {
        let device = self.device.as_ref().map(DeviceId::as_str);
        let own = self.get(OWN_THING, BindingSource::Stored);
        if own == Some(thing) {
            return true;
        }
        let has_used_id = device.is_some() && self.get(THING, BindingSource::Stored) == device;
        if device != Some(thing) && (own.is_some() || has_used_id) {
            return false;
        }
        self.values.retain(|it| it.name != THING && it.name != OWN_THING);
        self.bind(OWN_THING, thing, BindingSource::Publish);
        self.bind(THING, thing, BindingSource::Publish);
        self.get(OWN_THING, BindingSource::Stored).is_some()
    }

    pub(crate) fn bind(&mut self, name: &str, value: &str, source: BindingSource) {
        // The downlinks of the twin must not go to the topics of another thing.
        let own = || self.get(OWN_THING, BindingSource::Stored);
        if name == THING && own().is_some_and(|own| own != value) {
            return;
        }
        if self.get(name, source).is_some() || value.len() > VALUE_BYTES_MAX || value.contains(['+', '#']) {
            return;
        }
        self.is_changed |= self.get(name, BindingSource::Stored) != Some(value);
        self.values.retain(|bound| bound.name != name);
        if self.values.len() == SESSION_VARIABLES_MAX {
            // The oldest variable belongs to an earlier version of the profile.
            self.values.remove(0);
        }
        self.values.push(BoundVariable {
            name: name.to_owned(),
            value: value.to_owned(),
            source,
        });
    }
}
