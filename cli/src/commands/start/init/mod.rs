//! `fleetune init`.
//!
//! ```text
//!   data ─▶ table, images ─▶ columns ─▶ labels, score, held_out ─▶ rows (lengths) ─▶ run ─▶ YAML
//!     └── flags ◀─ terminal ◀─ readings ◀┘                     model, target (GPUs) ──┘
//! ```

mod adapter;
mod answer;
mod as_written;
mod base_model;
mod choice;
mod column_args;
mod columns;
mod draft;
mod evaluations;
mod first_rows;
mod fit;
mod giveaway;
mod header;
mod held_out;
mod image_cells;
mod images;
mod json_recipe;
mod known;
mod labels;
mod online;
mod options;
mod question;
mod raw_data;
mod readings;
mod roles;
mod rows;
mod run;
mod running_text;
mod schedule;
mod score;
mod summary;
mod sweep;
mod table;
mod target;
mod tasks;
mod terminal;
mod test_files;
#[cfg(test)]
mod tests;
mod turns;
mod words;

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use clap::Args;
use fleetune_data::{Preview, RowPreview};
use fleetune_shared::ByteSize;
use fleetune_shared::recipe::validate::tools::ToolKeys;
use fleetune_shared::recipe::{RecipeKeys, eval_metric_name, is_task_metric};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use self::choice::Usage;
use self::column_args::ColumnArgs;
use self::draft::Draft;
use self::question::Flag;
use self::target::Target;
use self::terminal::Terminal;
use crate::Failure;
use crate::commands::check::data::Checker;
use crate::commands::check::preview::Shown;
use crate::commands::inference::eval::scorers_of_flags;
use crate::commands::options::overwrite::OverwriteArgs;
use crate::commands::options::tools::{ToolArgs, tools_of_flags};
use crate::context::{Context, block_on_to_the_end};
use crate::hub::ModelFiles;
use crate::output::{ImageSummary, Mode, Show, Style, sanitize_line, to_json};
use crate::recipe::{
    Changes, Listings, RecipeOnDisk, ResolvedRecipe, SetArgs, absolute_name, start_tools,
};

/// Write a recipe for a model and data that fits the fleet's GPUs.
///
/// The recipe is short and has a validation set. Without a fleet, it fits this machine. The command
/// reads the model's configuration and tokenizer, but no weights. It refuses to replace a file
/// without --overwrite. It lists every column of the data with its role and the reason, and shows the
/// first row as the model sees it.
///
/// If the data can be read in several ways, a command that you type at a terminal asks which is right.
/// It fails instead, and lists the complete command for each way, in a script, with redirected
/// input or output, with JSON or quiet output, after Esc, if other input waits, or if
/// nobody presses Enter within 30 seconds.
///
/// `max_length` is measured on the first 5,000 rows, and also covers the questions and answers of
/// `--set eval_tasks=FILE`. Plain text that can be longer is cut into blocks. Other rows that
/// are too long get a shorter prompt or are left out, and no answer is cut.
/// `eval_steps` keeps evaluations near a tenth of the time of training, but
/// gives at least three, unless streamed blocks slow their answers. LoRA is preferred, and QLoRA is chosen if it more than doubles the number of
/// GPUs that can run the job. A micro-batch has several rows only if it leaves a margin on every GPU
/// that one row fits. The recipe gets `activation_offloading` if more GPUs then take it, and
/// `layer_offloading` if none does otherwise. Rows are shortened only if no GPU holds them even so,
/// and then leave 4 GiB of a whole machine to its other programs if they can. The recipe gets
/// `use_idle_gpus` if the fleet's GPUs are predicted to make a step at least 1.3 times as fast.
///
/// With `--set task=grpo` or `rloo`, the rows are prompts, and their answers decide the reward. See
/// `fleetune docs reinforcement-learning`.
///
/// Images need a model with a vision tower. If an image has more than 512 tokens, the recipe gets
/// the key that shrinks them. See `fleetune docs images`.
#[derive(Debug, Args)]
pub(crate) struct Init {
    /// A model folder, a GGUF file, a model of the Hugging Face hub, or job:N; an adapter is continued
    model: String,
    /// The rows: a file, a folder, or a data set of the hub; NAME#SPLIT names a split
    data: String,
    /// File for the recipe, or - to print it
    #[arg(long, value_name = "FILE", default_value = OUT_DEFAULT)]
    out: PathBuf,
    /// Replace the file if it exists
    #[arg(long = "overwrite", alias = "force")]
    force: bool,
    /// Fit this GPU instead of the fleet's, such as "RTX 3080"
    #[arg(long, value_name = "NAME")]
    gpu: Option<String>,
    /// Fit a GPU with this memory size instead of the fleet's, such as 10GiB
    #[arg(long, value_name = "SIZE")]
    vram: Option<ByteSize>,
    /// Add a sweep of four to eight trials, spread evenly over a range of learning rates
    ///
    /// There is one trial for each GPU that fits the recipe, up to your limit of GPUs. The trials are
    /// stratified. Eight range from a tenth of the recipe's learning rate to ten times it, and four
    /// from about a third to three times. If the recipe gains by `use_idle_gpus`, only the best trial
    /// continues after a third of the steps, unless the answers are labels.
    #[arg(long)]
    sweep: bool,
    /// With --sweep: begin with only three rates, and add more while an outer one wins
    ///
    /// The rates are a factor of three apart, and at most five are added, one after another.
    #[arg(long, requires = "sweep")]
    grow: bool,
    #[command(flatten)]
    columns: ColumnArgs,
    /// Score the validation answers: a kind such as rougeL, FILE.py:FUNCTION, or an entry of `scorers`
    /// in YAML; may be given several times [default: by the kind of answer]
    ///
    /// The first score chooses the best weights and ranks a sweep. The default is `label_f1` for
    /// several labels, `json_fields` for JSON, `normalized_match` and `token_f1` for answers of up
    /// to five words, `chrf` and `bleu` for translations, `chrf` and `exact_match` for code, and
    /// `rougeL` for other text. Up to 200 rows are then held out. Conversations and instruction
    /// rows get no score without this flag, nor do long answers of a model whose streamed blocks would
    /// make one evaluation take over a quarter of the training. `--set scorers=null` leaves only the loss.
    #[arg(long, value_name = "ENTRY")]
    score: Vec<String>,
    #[command(flatten)]
    tools: ToolArgs,
    #[command(flatten)]
    set: SetArgs,
    /// Values of `--set` that answers to questions have added.
    #[arg(skip)]
    answered_keys: Vec<String>,
}

const OUT_DEFAULT: &str = "recipe.yaml";
/// Characters that are shown of each end of a long prompt or answer.
const END_CHARS: usize = 300;
/// The same at a terminal.
const BRIEF_END_CHARS: usize = 60;

impl Init {
    pub(crate) fn run(mut self, context: &Context) -> Result<(), Failure> {
        let output = &context.output;
        let path = self.out.clone();
        let out = Some(path.as_path()).filter(|out| *out != Path::new("-"));
        let overwrite = OverwriteArgs { overwrite: self.force };
        let file = out.map(|out| overwrite.new_file("--out", out, [&self.model, &self.data]));
        let file = file.transpose()?;
        let mut draft = self.draft(out)?;
        // An error of the unfinished draft is reported below, where its rows and its model are known.
        let asked = draft.recipe().map(|it| it.requirements).unwrap_or_default();
        let target = Target::find(context, self.gpu.as_deref(), self.vram, &asked)?;
        let tools = tools_of_flags(&ToolKeys::of(&draft.written()?))?;
        let toolbox = start_tools(tools.as_ref(), Path::new("."), output)?;
        let tools = toolbox.as_ref();
        let mut terminal = Terminal::of(output);
        let mut answers: Vec<Flag> = Vec::new();
        let listings = Listings::default();
        let continued = adapter::named_as_model(context, &draft)?;
        // The check of a recipe with scores tokenises all rows of files up to 16 MiB.
        let _progress = Checker::new(output);
        // Each answer starts over with its flags, so those flags alone give the same recipe.
        let (mut disk, planned, mut rows) = loop {
            if let Some(name) = &continued {
                adapter::continue_from(&mut draft, name);
            }
            let mut disk = RecipeOnDisk::in_memory(draft.written()?);
            block_on_to_the_end(disk.fetch(context, ModelFiles::Tokenizer))?;
            disk.data.listings = listings.clone();
            if !draft.is_given(&["image_folder"]) && disk.needs_image_folder()? {
                draft.put("image_folder", ".", "the images are the rows, and not the text files");
                disk.file.image_folder = Some(".".into());
            }
            rows::check_files(&disk, output).map_err(raw_data::with_remedy)?;
            let planned = ResolvedRecipe::new(&disk, disk.recipe()?)?;
            adapter::describe(&mut draft, &planned, target.device())?;
            let source =
                rows::Source { data: Path::new(&self.data), columns: &self.columns, tools };
            let described = rows::describe(&mut draft, &mut disk, &planned, source, output);
            match described.map_err(raw_data::with_remedy)? {
                ControlFlow::Continue(rows) => break (disk, planned, rows),
                ControlFlow::Break(question) => {
                    let Some(flags) = terminal.ask(&question, output)? else {
                        return Err(raw_data::with_remedy(
                            question.refusal(&arguments(), &answers),
                        ));
                    };
                    flags.iter().cloned().for_each(|flag| self.add(flag));
                    answers.extend(flags);
                    output.note(&sanitize_line(&format!(
                        "your answers as flags: {}",
                        question::typed(&answers)
                    )));
                    draft = self.draft(out)?;
                }
            }
        };
        planned.python_warnings().iter().for_each(|notice| output.notice(notice));
        // Only the rows tell the task, and so whether its lengths lack the schemas of earlier tools.
        disk.file = draft.written()?;
        block_on_to_the_end(disk.inherit_tools(context, false))?;
        let fit = |draft: &mut Draft, rows: &rows::Rows| {
            let rows_per_step = schedule::rows_per_step(rows.trained / schedule::pace(rows));
            run::describe(draft, &planned.spec, &target, rows, rows_per_step)
        };
        let unfitted = draft.clone();
        let mut fitted = fit(&mut draft, &rows)?;
        // Only now is it known how many tokens the GPUs hold.
        let length = draft.recipe()?.data.max_length as u64;
        if let Some(texts) = rows.texts.filter(|_| rows.may_exceed(length)) {
            draft = unfitted;
            rows = rows.into_blocks((&mut draft, &mut disk), texts, length, output)?;
            fitted = fit(&mut draft, &rows)?;
        }
        fitted.wait.iter().chain(&fitted.int8).for_each(|note| output.note(note));
        let pruning =
            if self.sweep { sweep::complete(&mut draft, self.grow, &fitted, &rows)? } else { None };
        disk.file = draft.written()?;
        rows::confirm(&draft, &disk, &mut rows, tools, output)?;
        tasks::check(&disk, &mut tasks::preflight_with(tools))?;
        if let Some(notice) = test_files::leak_notice(&disk)? {
            output.notice(&notice);
        }
        // The draft is no whole recipe once it leaves the base to its adapter.
        let recipe = draft.recipe()?;
        if continued.is_some() {
            adapter::locate_base(&mut draft, &disk)?;
            disk.file = draft.written()?;
        }
        let images = rows.images.map(ImageSummary);
        if let Some(warning) = images.and_then(|it| it.warning()) {
            output.warn(&warning);
        }
        let mut lines = vec![fitted.summary.clone()];
        lines.extend(pruning.map(String::from));
        lines.extend(images.map(|it| it.text()));
        lines.extend(rows.sampling.and_then(|it| it.summary));
        let summary = lines.join("\n");
        let text = draft.yaml(&summary)?;
        if let Some((out, file)) = out.zip(file) {
            let write = || fs::write(out, format!("{text}\n")).map_err(|it| Failure::io(out, &it));
            file.write_in_place(output, write)?;
        } else {
            output.note(&choice::listing(&rows.columns, output.style_notes()));
        }
        let first = abridged(rows.first, END_CHARS);
        if out.is_none() || output.mode == Mode::Json {
            output.note(&first.table(output.style_notes()));
        }
        let is_for_fleet = target.is_fleet;
        let columns = rows.columns;
        let fitted = fit::Fitted { summary, ..fitted };
        output.show(&Written {
            out,
            text,
            recipe: json_recipe::with_eval_batch_size(disk.file, &recipe),
            columns,
            first,
            images,
            fitted,
            is_for_fleet,
        })
    }

    fn add(&mut self, flag: Flag) {
        match flag {
            Flag::Prompt(name) => self.columns.prompt_column.push(name),
            Flag::Answer(name) => self.columns.answer_column.push(name),
            Flag::Score(entry) => self.score.push(entry),
            Flag::Set(pair) => self.answered_keys.push(pair),
        }
    }

    /// Begins the recipe. In another folder than the current one, it gets absolute paths.
    fn draft(&self, out: Option<&Path>) -> Result<Draft, Failure> {
        let folder = out.and_then(Path::parent).unwrap_or(Path::new(""));
        let answered = Changes::parse(self.answered_keys.iter().map(String::as_str))?;
        let tools = json!(self.tools.keys()).as_object().cloned().unwrap_or_default();
        let tools = Changes::of_keys("the flags of tools", &tools)?;
        let mut changes = tools.then(self.set.changes()?).then(answered);
        let mut names = [&self.model, &self.data].map(String::clone);
        let is_elsewhere = !["", "."].map(Path::new).contains(&folder);
        if is_elsewhere {
            let here = std::env::current_dir().map_err(|it| Failure::io(Path::new("."), &it))?;
            names = names.map(|name| absolute_name(&here, &name));
            changes = changes.with_absolute_paths()?;
        }
        let mut draft = Draft::new(changes);
        // A recipe without a name has that of its file.
        if out.is_none_or(|out| out == Path::new(OUT_DEFAULT)) {
            let stem = Path::new(&self.data).file_stem().unwrap_or_default().to_string_lossy();
            let is_plain = |c: &char| c.is_alphanumeric() || "-_".contains(*c);
            let name: String = stem.chars().take_while(is_plain).take(60).collect();
            if !name.is_empty() {
                draft.put("name", name, "");
            }
        }
        let [model, data] = names;
        draft.put("model_name_or_path", model, "");
        draft.put("dataset_name", data, "");
        // Placeholders, without which `--set eval_tasks=…` or `sweep.seed=…` would be refused.
        if !draft.is_given(&held_out::KEYS) {
            draft.put("test_split_size", 1, "");
        }
        draft.put("check_result", true, "compare the result and its answers with the base");
        if self.sweep {
            sweep::describe(&mut draft, 1.0, self.grow);
        }
        online::begin(&mut draft)?;
        if !self.score.is_empty() {
            let scorers =
                scorers_of_flags(&self.score, if is_elsewhere { folder } else { Path::new("") })?;
            draft.put("scorers", scorers.entries().to_vec(), "the first chooses the best weights");
        }
        let given = draft.written()?;
        let has_scorers = given.has_scorers();
        let metric = eval_metric_name(&given.metric_for_best_model.unwrap_or_default());
        if given.eval_tasks.is_none()
            && !has_scorers
            && (is_task_metric(&metric) || given.eval_max_new_tokens.is_some())
        {
            draft.put("predict_with_generate", true, "");
        }
        Ok(draft)
    }
}

/// Returns the words of this command after the program's name.
fn arguments() -> Vec<String> {
    std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned()).collect()
}

/// Returns a row or a pair without the middle of its long texts.
fn abridged(mut rows: Vec<RowPreview>, end_chars: usize) -> Shown {
    for text in rows.iter_mut().flat_map(|row| &mut row.segments).map(|it| &mut it.text) {
        let starts = Vec::from_iter(text.char_indices().map(|(at, _)| at));
        if starts.len() > 3 * end_chars {
            text.replace_range(starts[end_chars]..starts[starts.len() - end_chars], " […] ");
        }
    }
    Shown { preview: Preview { sequences: vec![rows], notes: Vec::new() }, may_pack: false }
}

/// Recipe that was written to `out`, or is to be printed.
struct Written<'a> {
    out: Option<&'a Path>,
    text: String,
    recipe: RecipeKeys,
    columns: Vec<Usage>,
    first: Shown,
    images: Option<ImageSummary>,
    fitted: fit::Fitted,
    is_for_fleet: bool,
}

/// Returns a path as one word of a shell's command, which is no option.
fn shell_word(path: &Path) -> String {
    let text = sanitize_line(&path.to_string_lossy());
    let text = if text.starts_with('-') { format!("./{text}") } else { text };
    if text.chars().all(|c| c.is_alphanumeric() || "-_./".contains(c)) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

impl Written<'_> {
    /// Returns the command that runs the recipe in `file`, and its effect.
    fn start(&self, file: &str) -> (String, &'static str) {
        match self.is_for_fleet {
            _ if self.recipe.sweep.is_some() => {
                (format!("sweep {file} --wait"), "runs its trials in the fleet")
            }
            true => (format!("submit {file} --wait"), "trains it in the fleet"),
            false => (format!("train {file} --out adapter"), "trains it on this machine"),
        }
    }

    /// Returns the first row with shorter texts, whose line breaks are written as `\n`.
    fn brief_first(&self) -> Shown {
        let mut rows = self.first.preview.sequences.concat();
        for segment in rows.iter_mut().flat_map(|row| &mut row.segments) {
            segment.text = segment.text.replace('\n', "\\n");
        }
        abridged(rows, BRIEF_END_CHARS)
    }
}

/// `init` prints one object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct WrittenJson<'a> {
    /// `path`, `recipe`, `text`: The written file, the recipe as an object, and its YAML. With a
    /// micro-batch below 8, the object also has the default of `per_device_eval_batch_size`. Submit
    /// the file or the text, which let a GPU choose the size.
    path: Option<String>,
    #[schemars(with = "Value")]
    recipe: &'a RecipeKeys,
    text: &'a str,
    columns: &'a [Usage],
    /// `summary`, `vram_bytes_needed`: The chosen method and GPUs in words, and the estimated
    /// memory.
    summary: &'a str,
    vram_bytes_needed: u64,
    /// Only with images, [their numbers and sizes](#images-of-a-dataset) in the measured rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    images: Option<Value>,
}

impl Show for Written<'_> {
    fn brief(&self, style: Style) -> String {
        let Some(file) = self.out.map(shell_word) else { return self.text.clone() };
        let (start, effect) = self.start(&file);
        format!(
            "wrote {file}\n{}\n\n{}\n\n{}\n\nNext: `fleetune {start}` {effect}",
            self.fitted.summary,
            choice::listing(&self.columns, style),
            self.brief_first().table(style)
        )
    }

    fn table(&self, style: Style) -> String {
        let Some(file) = self.out.map(shell_word) else { return self.text.clone() };
        let next = [
            (format!("data check {file}"), "shows the rows as the model sees them"),
            (format!("estimate {file}"), "lists the parts of its memory"),
            self.start(&file),
        ];
        let width = next.iter().map(|(line, _)| line.chars().count()).max().unwrap_or(0);
        let next = next.map(|(line, effect)| format!("  fleetune {line:width$}  # {effect}"));
        let change =
            if self.recipe.sweep.is_some() { "sweep.max_trials=12" } else { "learning_rate=1e-4" };
        format!(
            "{}\n\n{}\n\nwrote {file}\n{}\n\nNext:\n{}\n\n`--set {change}` changes a key for one run.",
            choice::listing(&self.columns, style),
            self.first.table(style),
            self.fitted.summary,
            next.join("\n")
        )
    }

    fn json(&self) -> Value {
        to_json(&WrittenJson {
            path: self.out.map(|out| out.to_string_lossy().into_owned()),
            recipe: &self.recipe,
            text: &self.text,
            columns: &self.columns,
            summary: &self.fitted.summary,
            vram_bytes_needed: self.fitted.need.0,
            images: self.images.as_ref().map(ImageSummary::json),
        })
    }

    fn quiet(&self) -> String {
        self.out.map_or_else(|| self.text.clone(), |out| out.display().to_string())
    }
}
