//! The topic variables of a connection, such as `{base}`, which address its downlinks.

/// Maximum number of session variables of a profile.
pub const SESSION_VARIABLES_MAX: usize = 8;
const VALUE_BYTES_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bindings {
    values: Vec<BoundVariable>,
    is_changed: bool,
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

    pub(crate) fn bind(&mut self, name: &str, value: &str, source: BindingSource) {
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
