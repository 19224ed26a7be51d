//! The environment variables that configure the way to a bucket. They are those of AWS' tools.

use std::env;

/// A copy of environment variables. It has secrets, so it cannot be printed.
#[derive(Clone, Default)]
pub struct Variables(pub Vec<(String, String)>);

impl Variables {
    /// The variables of this process, without those that are not UTF-8.
    pub fn of_process() -> Self {
        let texts = env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        Self(texts.collect())
    }

    /// The value of the variable `name`. `None` if it is not set, or empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().rfind(|(variable, _)| variable == name)?;
        (!value.is_empty()).then_some(value.as_str())
    }

    /// The value of the first variable in `names` that is set and not empty.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }
}
