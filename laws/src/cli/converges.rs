//! The specification of `--commands`.

use std::fmt::Debug;

use fastrand::Rng;

use crate::spec::Spec;

/// Any JSON commands, after which replicas need only converge.
#[derive(Clone, Debug)]
pub(super) struct Converges(pub(super) Vec<serde_json::Value>);

impl Spec for Converges {
    type Command = Json;
    type Value = serde_json::Value;

    const NAME: &'static str = "converges";

    fn generate(&self, random: &mut Rng) -> Json {
        Json(random.choice(&self.0).cloned().unwrap_or_default())
    }

    fn shrink(&self, command: &Json) -> Vec<Json> {
        self.0.iter().take_while(|other| **other != command.0).cloned().map(Json).collect()
    }
}

/// A command of [`Converges`].
#[derive(Clone, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
pub(super) struct Json(serde_json::Value);

impl Debug for Json {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}
