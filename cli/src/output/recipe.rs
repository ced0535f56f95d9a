//! Recipes as YAML.

use fleetune_card::yaml_line;
use fleetune_shared::JobId;
use serde_json::{Value, json};

use super::{Show, Style};

/// Recipe that comes from a job.
pub(crate) struct JobRecipe {
    pub(crate) job: JobId,
    pub(crate) recipe: Value,
}

impl Show for JobRecipe {
    fn table(&self, _style: Style) -> String {
        let keys = self.recipe.as_object().into_iter().flatten();
        let lines: Vec<String> = keys.map(|(key, value)| yaml_line(key, value)).collect();
        format!("# job {}\n{}", self.job, lines.join("\n"))
    }

    fn json(&self) -> Value {
        json!({"job": self.job, "recipe": self.recipe})
    }

    fn quiet(&self) -> String {
        self.job.to_string()
    }
}

#[cfg(test)]
mod tests {
    use fleetune_shared::recipe::read_values;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::output::sanitize;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn any_text_is_read_as_it_was_written(
            own in "no|null|\\.inf|1e3|[a-z./]{1,3}|[ -~\n\u{1b}\u{7f}\u{85}\u{2028}\u{202e}é🦀]{0,12}"
        ) {
            let value = json!([own, {own.as_str(): own}, 1e-7, 3]);
            let line = yaml_line("key", &value);
            prop_assert_eq!(&sanitize(&line), &line);
            prop_assert_eq!(&read_values(&line).unwrap()["key"], &value);
        }
    }
}
