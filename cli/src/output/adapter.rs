//! Adapters: the list of the fleet's results, and the details of one adapter.

use std::collections::BTreeMap;

use fleetune_shared::peft::{Lint, Reader};
use fleetune_shared::recipe::{PeftType, Prompting, TargetModules};
use fleetune_shared::result_filter::ResultKind;
use fleetune_shared::view::JobSummary;
use fleetune_shared::{
    AdapterConfig, Annotation, Artifact, ByteSize, JobId, Lineage, RewardProgress,
};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::jobs::{listed_names, listed_values, short_name, tags};
use super::measure::MeasureColumns;
use super::table::Field;
use super::{
    Colour, Section, Show, Style, Table, iso, local_time, sanitize_line, shortened, to_json,
    yaml_line,
};

/// Parts of the names of the modules that only images reach.
const VISION_PARTS: [&str; 7] = [
    "connector",
    "embed_vision",
    "multi_modal_projector",
    "vision_embedder",
    "vision_model",
    "vision_tower",
    "visual",
];

/// Results of succeeded jobs.
pub(crate) struct AdapterList<'a>(pub(crate) &'a [JobSummary]);

fn kind(job: &JobSummary) -> Option<&'static str> {
    job.result_kind().map(ResultKind::as_str)
}

/// Returns a cell with a user's text, or with a dash for none.
fn text_cell(text: &str, width_max: usize) -> Field {
    if text.is_empty() { "–".into() } else { shortened(&sanitize_line(text), width_max).into() }
}

impl Show for AdapterList<'_> {
    fn table(&self, style: Style) -> String {
        let measures = MeasureColumns::of(self.0);
        let has_users = self.0.iter().any(|job| job.user != self.0[0].user);
        let has_tags = self.0.iter().any(|job| !job.annotation.tags.is_empty());
        let has_values = self.0.iter().any(|job| !job.sweep_keys.is_empty());
        // Reports and rows have few measures, and must not crowd out what the results were made from.
        let headings = Vec::from_iter(measures.headings().map(|it| format!("~{it}")));
        let mut columns = vec!["job"];
        columns.extend(has_users.then_some("user"));
        columns.extend(["name", "kind", "??>step"]);
        columns.extend(headings.iter().map(String::as_str));
        columns.extend(has_tags.then_some("~?tags"));
        columns.extend(has_values.then_some("~?values"));
        columns.extend(["??>size", "?base", "?data", "?ended"]);
        let mut table = Table::new(style, &columns);
        let labels = listed_names(self.0, style).into_iter().zip(listed_values(self.0, style));
        for (job, (name, values)) in self.0.iter().zip(labels) {
            let Some(artifact) = &job.artifact else { continue };
            // A merge has no recipe that names its inputs.
            let parents = job.lineage.iter().flat_map(|lineage| &lineage.parents);
            let base = job.model_name.as_deref().map(short_name);
            let base = base.or_else(|| parents.last().map(|parent| format!("of job {parent}")));
            let data: Vec<String> = job.data_names.iter().map(|name| short_name(name)).collect();
            let mut row: Vec<Field> = vec![job.id.to_string().into()];
            row.extend(has_users.then(|| text_cell(&job.user, 20)));
            row.extend([
                name.into(),
                kind(job).unwrap_or("–").into(),
                artifact.step.to_string().into(),
            ]);
            // The training loss is that of the last step, which the result may precede.
            let mut kept = job.clone();
            kept.loss = job.loss.filter(|_| job.steps <= Some(artifact.step));
            row.extend(measures.cells(&kept).into_iter().map(Field::from));
            row.extend(has_tags.then(|| text_cell(&tags(job), 30)));
            row.extend(has_values.then(|| text_cell(&values, usize::MAX)));
            row.extend([
                artifact.bytes().to_string().into(),
                base.unwrap_or_else(|| "–".into()).into(),
                if data.is_empty() { "–".into() } else { shortened(&data.join(", "), 40).into() },
                job.ended_ms.map_or_else(String::new, local_time).into(),
            ]);
            table.row_of(row);
        }
        table.text("no adapters yet; a job that succeeds leaves one")
    }

    fn json(&self) -> Value {
        let rows = self.0.iter().map(|job| ResultJson {
            job: job.id,
            name: &job.name,
            artifact: job.artifact.as_ref(),
            bytes: job.artifact.as_ref().map(|it| it.bytes().0),
            loss: job.loss,
            eval_loss: job.eval_loss,
            model_name: job.model_name.as_deref(),
            data_names: &job.data_names,
            stopped: job.was_stopped(),
            lineage: job.lineage.as_ref(),
            ended: job.ended_ms.map(iso),
            result_kind: kind(job),
            user: &job.user,
            annotation: &job.annotation,
            sweep: job.sweep.as_deref(),
            sweep_keys: &job.sweep_keys,
            rewards: job.rewards,
        });
        to_json(&Vec::from_iter(rows))
    }

    fn quiet(&self) -> String {
        self.0.iter().map(|job| job.id.to_string()).collect::<Vec<_>>().join("\n")
    }
}

fn kind_of(config: &AdapterConfig) -> String {
    let AdapterConfig { r, lora_alpha, .. } = config;
    if config.peft_type == PeftType::Ia3 {
        return "IA³".into();
    }
    let divisor = if config.use_rslora { (*r as f64).sqrt() } else { *r as f64 };
    let kind = match (config.use_dora, config.use_rslora) {
        (true, _) => "DoRA",
        (false, true) => "rsLoRA",
        (false, false) => "LoRA",
    };
    format!("{kind}, rank {r}, alpha {lora_alpha}, scaling {:.3}", lora_alpha / divisor)
}

/// Details of one adapter.
pub(crate) struct AdapterCard {
    pub(crate) title: String,
    pub(crate) config: AdapterConfig,
    pub(crate) bytes: ByteSize,
    pub(crate) lineage: Option<Lineage>,
    pub(crate) prompting: Prompting,
    /// Compatibility problems with other programs.
    pub(crate) lints: Vec<Lint>,
}

/// Returns whether a module's name, or an expression of such names, has a vision tower or a projector.
pub(crate) fn names_vision(text: &str) -> bool {
    // A lookahead names what it leaves out.
    let mut parts = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    !text.contains("(?!") && parts.any(|part| VISION_PARTS.contains(&part))
}

/// Lists the kinds of layers in the expression of full names that an adapter with a vision tower gets.
/// Returns `None` for any other expression.
fn layers_in(expression: &str) -> Option<String> {
    let is_number = |text: &str| text.parse::<usize>().is_ok();
    let mut pieces = expression.split("(?:");
    let mut names = pieces.next()?.to_owned();
    for piece in pieces {
        let (blocks, rest) = piece.split_once(')')?;
        names += blocks.split('|').all(is_number).then_some("0")?;
        names += rest;
    }
    let is_plain = |c: char| c.is_alphanumeric() || matches!(c, '_' | '|');
    if !names.replace(r"\.", "").chars().all(is_plain) || !names_vision(&names) {
        return None;
    }
    let (mut of_text, mut of_images) = (Vec::new(), Vec::new());
    for name in names.replace(r"\.", ".").split('|') {
        // Gemma 4 wraps its layers, and Qwen2.5-VL numbers those of its projector.
        let mut parts = name.rsplit('.').filter(|part| *part != "linear" && !is_number(part));
        let layer = parts.next()?.to_owned();
        let layers = if names_vision(name) { &mut of_images } else { &mut of_text };
        if !layers.contains(&layer) {
            layers.push(layer);
        }
    }
    let gap = if of_text.is_empty() { "" } else { "; " };
    Some(format!("{}{gap}for images: {}", of_text.join(", "), of_images.join(", ")))
}

impl Show for AdapterCard {
    fn table(&self, style: Style) -> String {
        let config = &self.config;
        let mut modules = match &config.target_modules {
            TargetModules::Names(names) => names.clone(),
            TargetModules::Word(word) => vec![layers_in(word).unwrap_or_else(|| word.clone())],
        };
        modules.extend(config.target_parameters.iter().flatten().cloned());
        let mut lines = vec![style.paint(Colour::Strong, &sanitize_line(&self.title))];
        let mut line = |name: &str, text: String| {
            lines.push(format!("  {} {text}", style.paint(Colour::Quiet, &format!("{name:<12}"))));
        };
        line("kind", kind_of(config));
        line("modules", sanitize_line(&modules.join(", ")));
        line(
            "base",
            sanitize_line(config.base_model_name_or_path.as_deref().unwrap_or("not named")),
        );
        line("size", self.bytes.to_string());
        let prompting = to_json(&self.prompting);
        for (at, (key, value)) in prompting.as_object().into_iter().flatten().enumerate() {
            line(if at == 0 { "prompt" } else { "" }, yaml_line(key, value));
        }
        if let Some(lineage) = &self.lineage {
            let list = |hashes: &[fleetune_shared::BlobHash]| {
                hashes.iter().map(fleetune_shared::BlobHash::short).collect::<Vec<_>>().join(" ")
            };
            line("made by", format!("job {}", lineage.job));
            line("recipe", lineage.recipe.short());
            line("base files", list(&lineage.base));
            line("data files", list(&lineage.data));
            let parents: Vec<String> = lineage.parents.iter().map(ToString::to_string).collect();
            if !parents.is_empty() {
                line("parents", format!("job {}", parents.join(", job ")));
            }
        }
        let first = self.lints.first().map(|lint| &lint.message);
        if let Some(message) = first.filter(|message| self.lints == Lint::for_all(message)) {
            line("unusable", sanitize_line(message));
            return lines.join("\n");
        }
        for reader in Reader::ALL {
            let message: Vec<&Lint> =
                self.lints.iter().filter(|lint| lint.reader == reader).collect();
            if message.is_empty() {
                line(reader.name(), "loads it unchanged".into());
            }
            for lint in message {
                line(reader.name(), sanitize_line(&lint.message));
            }
        }
        lines.join("\n")
    }

    fn json(&self) -> Value {
        to_json(&AdapterJson {
            config: self.config.to_json(),
            bytes: self.bytes.0,
            lineage: self.lineage.as_ref(),
            prompt_format: &self.prompting,
            lints: &self.lints,
        })
    }

    fn quiet(&self) -> String {
        self.title.clone()
    }
}

pub(crate) const RESULTS: Section = Section::of::<ResultJson<'_>>("## Adapters and models");
pub(crate) const ADAPTER: Section = Section::of::<AdapterJson<'_>>("### One adapter");

/// `adapters` prints a list of results.
#[derive(Serialize, JsonSchema)]
struct ResultJson<'a> {
    /// `job`, `name`, `ended`, `stopped`: The job, the time of its end, and whether it was stopped
    /// early.
    job: JobId,
    name: &'a str,
    /// `artifact`, `lineage`, `bytes`:
    /// [The files and what they were made from](#files-and-lineage), and their size.
    artifact: Option<&'a Artifact>,
    bytes: Option<u64>,
    /// `user`, `tags`, `note`, `sweep`, `sweep_keys`, `loss`, `eval_loss`, `rewards`, `model_name`,
    /// `data_names`: The same as in [the job](#jobs).
    loss: Option<f64>,
    eval_loss: Option<f64>,
    model_name: Option<&'a str>,
    data_names: &'a [String],
    stopped: bool,
    lineage: Option<&'a Lineage>,
    ended: Option<String>,
    /// `adapter`, `model`, `report` or `rows`.
    result_kind: Option<&'a str>,
    user: &'a str,
    #[serde(flatten)]
    annotation: &'a Annotation,
    sweep: Option<&'a str>,
    sweep_keys: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rewards: Option<RewardProgress>,
}

/// `adapters show` prints one object.
#[derive(Serialize, JsonSchema)]
struct AdapterJson<'a> {
    /// `config`, `bytes`: The adapter's configuration for PEFT, and its size.
    config: Value,
    bytes: u64,
    /// [What it was made from](#files-and-lineage).
    lineage: Option<&'a Lineage>,
    /// How it is prompted.
    #[schemars(with = "Value")]
    prompt_format: &'a Prompting,
    /// What other programs cannot do with it, each with `reader` and `message`.
    #[schemars(with = "Value")]
    lints: &'a [Lint],
}

#[cfg(test)]
mod tests {
    use fleetune_shared::peft::tower::exact_expression;

    use super::layers_in;

    #[test]
    fn the_expression_of_a_tower_is_shown_as_its_layers() {
        let names = [
            "model.language_model.layers.0.self_attn.q_proj",
            "model.language_model.layers.11.self_attn.q_proj",
            "model.language_model.layers.0.mlp.up_proj",
            "model.embed_vision.embedding_projection",
            "model.vision_tower.encoder.layers.0.self_attn.q_proj.linear",
            "model.vision_tower.encoder.layers.1.self_attn.q_proj.linear",
        ];
        let shown = layers_in(&exact_expression(&names.map(String::from)));
        assert_eq!(shown.unwrap(), "q_proj, up_proj; for images: embedding_projection, q_proj");
        for other in ["all-linear", r".*visual.*\.(?:qkv|proj)", r"model\.layers\.(?:0|1)\.q_proj"]
        {
            assert_eq!(layers_in(other), None, "{other}");
        }
    }
}
