//! References in a config, in the syntax of OmegaConf: `${output_dir}/logs`, `${.lora_rank}`,
//! `${oc.env:DATA,rows}`.

use serde_json::Value;

/// Maximum number of references that one value may follow. It also ends cycles.
const REFERENCES_MAX: usize = 64;

/// Config with the environment that its references read.
pub(super) struct References<'a> {
    pub(super) config: &'a Value,
    pub(super) variable: &'a dyn Fn(&str) -> Option<String>,
}

impl References<'_> {
    /// Returns the value at `path` without references, or why one of them has no value.
    pub(super) fn resolve(&self, path: &[&str]) -> Result<Value, String> {
        self.follow(path, &mut 0)
    }

    fn follow(&self, path: &[&str], followed: &mut usize) -> Result<Value, String> {
        let found = path.iter().try_fold(self.config, |value, key| match value {
            Value::Array(items) => items.get(key.parse::<usize>().ok()?),
            other => other.get(key),
        });
        let name = path.join(".");
        let mut child = |key: &str| self.follow(&[path, &[key]].concat(), followed);
        match found.ok_or_else(|| format!("`{name}` is not in the config"))? {
            Value::Object(keys) => keys.keys().map(|key| Ok((key.clone(), child(key)?))).collect(),
            Value::Array(items) => (0..items.len()).map(|at| child(&at.to_string())).collect(),
            Value::String(text) if text == "???" => {
                Err(format!("`{name}` is `???`; write its value into the config"))
            }
            Value::String(text) => self.text(text, path, followed),
            other => Ok(other.clone()),
        }
    }

    /// Resolves the text at `path`. A text that is one reference keeps the type of its target.
    fn text(&self, text: &str, path: &[&str], followed: &mut usize) -> Result<Value, String> {
        let (mut resolved, mut rest) = (String::new(), text);
        while let Some((before, after)) = rest.split_once("${") {
            if let Some(before) = before.strip_suffix('\\') {
                resolved.extend([before, "${"]);
                rest = after;
                continue;
            }
            let (reference, after) =
                after.split_once('}').ok_or_else(|| format!("`{text}` lacks a closing brace"))?;
            let value = self.target(reference.trim(), path, followed)?;
            if rest.len() == text.len() && before.is_empty() && after.is_empty() {
                return Ok(value);
            }
            resolved += before;
            resolved += &value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            rest = after;
        }
        Ok(Value::String(resolved + rest))
    }

    fn target(
        &self,
        reference: &str,
        from: &[&str],
        followed: &mut usize,
    ) -> Result<Value, String> {
        *followed += 1;
        if *followed > REFERENCES_MAX {
            return Err(format!("more than {REFERENCES_MAX} references; does one lead to itself?"));
        }
        if reference.contains("${") {
            return Err("a reference inside a reference is not supported; write its value".into());
        }
        if let Some(arguments) = reference.strip_prefix("oc.env:") {
            let mut arguments = arguments.splitn(2, ',').map(str::trim);
            let name = arguments.next().unwrap_or_default();
            let default = arguments.next().map(|text| match text {
                "null" => Value::Null,
                text => text.trim_matches(['\'', '"']).into(),
            });
            let value = (self.variable)(name).map(Value::String).or(default);
            return value.ok_or_else(|| format!("the environment has no variable {name}"));
        }
        if let Some((resolver, _)) = reference.split_once(':') {
            return Err(format!("the resolver `{resolver}` is not supported; write its value"));
        }
        let keys = reference.trim_start_matches('.');
        let start = match reference.len() - keys.len() {
            0 => 0,
            up => from.len().checked_sub(up).ok_or("a reference leads above the config")?,
        };
        let keys = keys.split(['.', '[', ']']).filter(|key| !key.is_empty());
        self.follow(&from[..start].iter().copied().chain(keys).collect::<Vec<_>>(), followed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use super::*;

    fn resolved(text: &str) -> Result<Value, String> {
        let config = json!({
            "root": "/data", "sizes": [2, 4], "again": "${again}${again}", "open": "???",
            "model": {"rank": 8, "dir": "${root}/m", "value": text},
        });
        let variable = |name: &str| (name == "SET").then(|| "yes".to_owned());
        References { config: &config, variable: &variable }.resolve(&["model", "value"])
    }

    #[test]
    fn references_have_the_values_that_omegaconf_gives_them() {
        for (text, expected) in [
            ("${model.rank}", json!(8)),
            ("${.rank}", json!(8)),
            ("${..sizes[1]}", json!(4)),
            ("${sizes}", json!([2, 4])),
            ("${model.dir}/r${ .rank }", json!("/data/m/r8")),
            ("\\${root}", json!("${root}")),
            ("${oc.env:SET,no}", json!("yes")),
            ("${oc.env:UNSET, 'a,b'}", json!("a,b")),
        ] {
            assert_eq!(resolved(text), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_reference_without_a_value_is_named() {
        for (text, expected) in [
            ("${model.ranks}", "`model.ranks` is not in the config"),
            ("${again}", "lead to itself"),
            ("${model}", "lead to itself"),
            ("${open}", "`open` is `???`"),
            ("${root", "closing brace"),
            ("${...root}", "above the config"),
            ("${oc.env:UNSET}", "no variable UNSET"),
            ("${eval:1+1}", "resolver `eval`"),
            ("${model.${root}}", "inside a reference"),
        ] {
            let error = resolved(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn text_around_references_stays(parts in prop::collection::vec("[a-zü/.{} ]{0,5}", 1..6)) {
            prop_assert_eq!(resolved(&parts.join("${root}")), Ok(json!(parts.join("/data"))));
        }

        #[test]
        fn no_reference_is_left(text in r"(\$\{|\}|\.|\[|\]|:|ü|0|model|value|sizes|root){0,8}") {
            if let Ok(value) = resolved(&text) {
                prop_assert!(!value.to_string().contains("${"), "{}", value);
            }
        }
    }
}
