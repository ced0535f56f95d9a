//! Metrics of the evaluated models, as they are shown.

use fleetune_train::tasks::TaskSet;
use serde_json::{Value, json};

use crate::output::{Show, Style, Table};

pub(super) struct Evaluated {
    results: Vec<Measured>,
    /// Metrics that quiet output passes over.
    secondary: Vec<&'static str>,
}

struct Measured {
    adapter: String,
    rows: usize,
    values: Vec<(String, f64)>,
}

impl Measured {
    fn get(&self, metric: &str) -> Option<f64> {
        self.values.iter().find(|(name, _)| name == metric).map(|(_, value)| *value)
    }
}

impl Evaluated {
    pub(super) fn new(tasks: &TaskSet) -> Self {
        Self { results: Vec::new(), secondary: tasks.secondary_metrics() }
    }

    pub(super) fn add(&mut self, adapter: &str, rows: usize, values: Vec<(String, f64)>) {
        self.results.push(Measured { adapter: adapter.into(), rows, values });
    }

    /// Returns the metrics of all models, which differ if they read the rows differently.
    fn metrics(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for (name, _) in self.results.iter().flat_map(|result| &result.values) {
            if !names.contains(&name.as_str()) {
                names.push(name.as_str());
            }
        }
        names
    }
}

impl Show for Evaluated {
    fn table(&self, style: Style) -> String {
        let names = self.metrics();
        let headings: Vec<String> = names.iter().map(|name| format!(">{name}")).collect();
        let columns = std::iter::once("adapter").chain(headings.iter().map(String::as_str));
        let mut table = Table::new(style, &columns.collect::<Vec<_>>());
        for result in &self.results {
            let cell = |name| result.get(name).map_or_else(|| "–".into(), |it| format!("{it:.4}"));
            let cells = names.iter().map(|name| cell(name).into());
            table.row_of(std::iter::once(result.adapter.as_str().into()).chain(cells).collect());
        }
        let mut rows = Vec::from_iter(self.results.iter().map(|result| result.rows.to_string()));
        rows.dedup();
        format!("{}\n{} rows", table.text("nothing measured"), rows.join(" and "))
    }

    fn json(&self) -> Value {
        let one = |Measured { adapter, rows, values }: &Measured| {
            let mut result = json!({"adapter": adapter, "rows": rows});
            for (name, value) in values {
                result[name] = json!(value);
            }
            result
        };
        self.results.iter().map(one).collect()
    }

    fn quiet(&self) -> String {
        let rank = |name: &&str| (*name != "reward", self.secondary.contains(name));
        let metric = self.metrics().into_iter().min_by_key(rank).unwrap_or_default();
        let value = |it: &Measured| it.get(metric).map(|it| it.to_string()).unwrap_or_default();
        self.results.iter().map(value).collect::<Vec<_>>().join("\n")
    }
}
