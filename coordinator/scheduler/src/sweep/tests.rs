//! Helpers that read the search spaces of Optuna's fixtures.

use serde_json::Value;

use super::space::{Domain, Point};

pub(super) fn domains(space: &Value) -> Vec<Domain> {
    let domain = |domain: &Value| match domain["choices"].as_array() {
        Some(choices) => Domain::Choice { count: choices.len() },
        None => Domain::Number {
            low: domain["low"].as_f64().unwrap(),
            high: domain["high"].as_f64().unwrap(),
            log: domain["log"] == true,
            step: domain["step"].as_f64(),
        },
    };
    space.as_object().unwrap().values().map(domain).collect()
}

pub(super) fn point(space: &Value, params: &Value) -> Point {
    let value = |(name, domain): (&String, &Value)| {
        let value = params.get(name)?;
        match domain["choices"].as_array() {
            Some(choices) => choices.iter().position(|it| it == value).map(|i| i as f64),
            None => value.as_f64(),
        }
    };
    space.as_object().unwrap().iter().map(value).collect()
}
