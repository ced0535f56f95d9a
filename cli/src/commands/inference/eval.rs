//! `fleetune eval`.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_model::generate::{Generator, Settings};
use fleetune_shared::{EvalSpec, InputRole, JobSpec, Weights, Work};
use fleetune_train::tasks::{Scores, Task, TaskFile};
use serde_json::{Value, json};

use crate::Failure;
use crate::context::{Context, block_on_to_the_end};
use crate::fleet::{FollowMode, JobWeights, Selector, follow, parse_weights, upload_and_submit};
use crate::output::{Progress, Show, Style, Table, sanitize, sanitize_line};
use crate::recipe::{BaseModel, DataSets, InputFile, adapter_path, upload};

/// Name of the model without an adapter.
const BASE: &str = "base";

/// Measures a model, with and without adapters, on the rows of a data file. The columns of a row select
/// what is measured:
///
/// text, or those of any training format: loss and perplexity. question, choices, answer: the share of rows whose most likely choice is
/// the answer. question, answer: the share of generated answers that are equal to it. question,
/// pattern: the share that match the regular expression.
#[derive(Debug, Args)]
pub(crate) struct Eval {
    /// A model folder, a GGUF file, a model of the Hugging Face hub, or job:N. An adapter stands for
    /// its base with it [default: the base of the first adapter]
    #[arg(long, value_name = "NAME", required_unless_present_any = ["job", "adapters"])]
    model: Option<PathBuf>,
    /// Evaluate the result or the checkpoint of this job, as a job of the fleet
    #[arg(long, value_name = "JOB", conflicts_with_all = ["model", "adapters", "limit"])]
    job: Option<Selector>,
    /// With --job: best or latest [default: the result, or else the latest weights]
    #[arg(long, value_name = "WHICH", value_parser = parse_weights, conflicts_with_all = ["model", "adapters"])]
    weights: Option<Weights>,
    /// With --job: wait until the evaluation has ended, and show its results
    #[arg(long, requires = "job")]
    wait: bool,
    /// With --job: priority of the evaluation [default: that of the job]
    #[arg(long, requires = "job", allow_negative_numbers = true)]
    priority: Option<i32>,
    /// An adapter's folder, or job:N; may be given several times. `base` is the model without one,
    /// and the default unless --model is an adapter [default: base]
    #[arg(long = "adapter", value_name = "NAME")]
    adapters: Vec<String>,
    /// The rows: a file, or a data set of a folder or of the hub; NAME#SPLIT names a split or a slice
    /// [default split: validation, or else test]
    #[arg(long, value_name = "NAME")]
    data: PathBuf,
    /// Use only the first rows
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Maximum number of tokens in a generated answer
    #[arg(long, default_value_t = 64)]
    max_new_tokens: usize,
}

impl Eval {
    pub(crate) fn run(mut self, context: &Context) -> Result<(), Failure> {
        self.data = DataSets::new(Path::new(""), context.output).held_out(&self.data)?;
        if let Some(job) = self.job.take() {
            return block_on_to_the_end(self.run_in_fleet(context, job));
        }
        let TaskFile { tasks, places, notes } =
            TaskFile::read(&self.data, self.limit.unwrap_or(usize::MAX))?;
        if let Some(open) = tasks.iter().position(|task| matches!(task, Task::Open { .. })) {
            let message = format!(
                "{}: a question without `answer`, `choices` or `pattern` measures nothing",
                places[open]
            );
            return Err(Failure::usage(&message).hint("`fleetune chat --compare` shows answers"));
        }
        notes.iter().for_each(|note| context.output.note(&sanitize_line(note)));
        let first = self.adapters.iter().find(|name| *name != BASE).map(Path::new);
        let BaseModel { path: model, adapter, .. } =
            BaseModel::of(context, self.model.as_deref(), first)?;
        if self.adapters.is_empty() {
            self.adapters.push(adapter.map_or_else(|| BASE.into(), |it| it.display().to_string()));
        }
        let settings = Settings { max_new_tokens: self.max_new_tokens, ..Settings::default() };
        let mut results = Vec::new();
        for name in &self.adapters {
            let adapter = match name.as_str() {
                BASE => None,
                name => Some(adapter_path(context, Path::new(name))?),
            };
            let mut generator = Generator::load(&model, adapter.as_deref())?;
            if let Some(warning) = generator.warning() {
                context.output.note(&format!("warning: {}", sanitize(warning)));
            }
            let mut progress = Progress::steps(&context.output, name);
            let mut scores = Scores::default();
            for (i, task) in tasks.iter().enumerate() {
                scores.add(&mut generator, task, &settings).map_err(|e| e.at(&places[i]))?;
                progress.at(i as u64 + 1, tasks.len() as u64, "");
            }
            progress.clear();
            let values = scores.values().into_iter().map(|(name, value)| (name.to_owned(), value));
            results.push((name.clone(), values.collect()));
        }
        context.output.show(&Evaluated { rows: tasks.len(), results })
    }
}

impl Eval {
    /// Submits the evaluation of a job's weights.
    async fn run_in_fleet(&self, context: &Context, selector: Selector) -> Result<(), Failure> {
        let (client, output) = (context.client()?, &context.output);
        let task_tokens = Some(Task::tokens_of_longest(&Task::read_file(&self.data, usize::MAX)?));
        let id = selector.resolve_one(&client).await?;
        let weights = JobWeights::of(&client, id, self.weights).await?;
        weights.announce(output);
        let (job, checkpoint) = (&weights.job, weights.of_checkpoint());
        let inputs = weights.files().as_inputs(&job.inputs);
        let rows = [InputFile::new(InputRole::Data, self.data.clone(), None)?];
        let max_new_tokens = u32::try_from(self.max_new_tokens).unwrap_or(u32::MAX);
        let work = Work::Eval(EvalSpec {
            max_new_tokens,
            task_tokens,
            result_of: Some(id),
            quantization: None,
        });
        let submitted = upload_and_submit(&client, async |client| {
            let rows = upload(client, &rows, &mut HashMap::new(), output).await?;
            Ok(vec![JobSpec {
                name: weights.name_of_work("evaluation"),
                priority: self.priority.unwrap_or(job.priority),
                user: String::new(),
                sweep: None,
                sweep_keys: BTreeMap::new(),
                estimates: fleetune_estimate::estimate_work(&work, &job.model),
                work: work.clone(),
                inputs: inputs.iter().cloned().chain(rows).collect(),
                model: job.model.clone(),
            }])
        })
        .await?;
        submitted.refusal(output.style_notes())?;
        if !self.wait {
            return output.show(&submitted);
        }
        let evaluation = submitted.ids()[0];
        let (job, _) = follow(&client, evaluation, FollowMode::Progress, output).await?;
        crate::commands::training::submit::require_success(&job)?;
        let summary = job.summary.unwrap_or_default();
        let name = checkpoint.map_or_else(|| format!("job:{id}"), |it| format!("job:{id}@{it}"));
        let results = vec![(name, summary.results.into_iter().collect())];
        output.show(&Evaluated { rows: summary.rows as usize, results })
    }
}

struct Evaluated {
    rows: usize,
    results: Vec<(String, Vec<(String, f64)>)>,
}

impl Show for Evaluated {
    fn table(&self, style: Style) -> String {
        let names = self.results.first().map(|(_, values)| values.as_slice()).unwrap_or_default();
        let headings: Vec<String> = names.iter().map(|(name, _)| format!(">{name}")).collect();
        let columns = std::iter::once("adapter").chain(headings.iter().map(String::as_str));
        let mut table = Table::new(style, &columns.collect::<Vec<_>>());
        for (adapter, values) in &self.results {
            let values = values.iter().map(|(_, value)| format!("{value:.4}").into());
            table.row_of(std::iter::once(adapter.as_str().into()).chain(values).collect());
        }
        format!("{}\n{} rows", table.text("nothing measured"), self.rows)
    }

    fn json(&self) -> Value {
        let one = |(adapter, values): &(String, Vec<(String, f64)>)| {
            let mut result = json!({"adapter": adapter, "rows": self.rows});
            for (name, value) in values {
                result[name] = json!(value);
            }
            result
        };
        self.results.iter().map(one).collect()
    }

    fn quiet(&self) -> String {
        let first = |(_, values): &(String, Vec<(String, f64)>)| {
            values.first().map(|(_, value)| value.to_string()).unwrap_or_default()
        };
        self.results.iter().map(first).collect::<Vec<_>>().join("\n")
    }
}
