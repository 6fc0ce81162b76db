//! Jinja templates for notifications, routes and device profiles: checked when they are stored, and bounded in cost.

pub mod check;
pub mod json;

use minijinja::{Environment, UndefinedBehavior};

/// Maximum execution steps per template.
const FUEL: u64 = 200_000;

pub fn environment() -> Environment<'static> {
    let mut environment = Environment::new();
    environment.set_fuel(Some(FUEL));
    environment.set_undefined_behavior(UndefinedBehavior::Chainable);
    environment
}
