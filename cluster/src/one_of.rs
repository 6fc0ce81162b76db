//! A macro for enums whose variants each wrap a distinct type.

/// Defines an enum with `From` and `TryFrom` conversions for each wrapped type.
macro_rules! one_of {
    ($(#[$about:meta])* $name:ident { $($variant:ident($type:ty),)* }) => {
        $(#[$about])*
        #[derive(Clone, Debug, Serialize, Deserialize)]
        pub enum $name {
            $($variant($type),)*
        }

        $(
            impl From<$type> for $name {
                fn from(value: $type) -> Self {
                    Self::$variant(value)
                }
            }

            impl TryFrom<$name> for $type {
                /// The value is a different variant: from a newer peer, or corrupt.
                type Error = $name;

                fn try_from(value: $name) -> Result<Self, $name> {
                    match value {
                        $name::$variant(value) => Ok(value),
                        other => Err(other),
                    }
                }
            }
        )*
    };
}

pub(crate) use one_of;
