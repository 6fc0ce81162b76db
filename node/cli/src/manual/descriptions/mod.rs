//! The long description of each command, for `--help` and the man pages.

mod data;
mod devices;
mod operations;
mod sites;
mod testing;

/// Long descriptions by command path. A command that declares its own keeps it.
pub fn all() -> impl Iterator<Item = &'static (&'static str, &'static str)> {
    [
        data::PROSE,
        devices::PROSE,
        operations::PROSE,
        sites::PROSE,
        testing::PROSE,
    ]
    .into_iter()
    .flatten()
}
