//! Limits of the files that a user brings: data, recipes, models and templates.

use fleetune_coordinator::documented_limits as coordinator;
use fleetune_data::documented_limits as data;
use fleetune_hub::documented_limits as hub;
use fleetune_model::documented_limits as model;
use fleetune_scheduler::documented_limits as scheduler;
use fleetune_shared::spec_limits as spec;
use fleetune_train::documented_limits as train;

use super::table::{Table, count, of, size, time};
use crate::limits as cli;

pub(super) fn tables() -> Vec<Table> {
    vec![
        data_files(),
        compression(),
        images(),
        tokens(),
        datasets(),
        downloads(),
        recipes(),
        sweeps(),
        models(),
        templates(),
        hardware(),
    ]
}

fn json_depth() -> String {
    format!("fewer than {}", count(spec::JSON_DEPTH_REFUSED))
}

fn data_files() -> Table {
    Table::new("Data files")
        .row("the text of a row", size(data::ROW_BYTES_MAX))
        .row(
            "a paragraph or document of `sample_by`; the rest is another row",
            size(data::PASSAGE_BYTES as u64),
        )
        .row("levels of nested lists and objects, in JSON or in a cell", json_depth())
        .row("rows of a run; a preference pair counts as two", count(data::ROWS_MAX))
        .row(
            "training prompts of a result that `eval` compares its rows with",
            count(train::TRAINED_PROMPTS_MAX),
        )
        .row("few-shot examples before a question of `eval`", count(cli::NUM_FEWSHOT_MAX))
        .row("columns of a CSV file or a sheet", count(data::COLUMNS_MAX))
        .row("the name of such a column", size(data::COLUMN_NAME_BYTES_MAX))
        .row(
            "lines at the top of a table that are searched for its header; empty ones do not count",
            count(data::HEAD_RECORDS),
        )
        .row("the part of a CSV file that is searched for its header", size(data::HEAD_BYTES))
        .row("problems that `data check` lists before it stops", count(data::PROBLEMS_MAX))
        .note("Files are read row by row, so their size has no limit.")
        .note("[Data formats](data-formats.md) says what is read.")
}

fn compression() -> Table {
    let stream = of(data::RATIO_MAX, "times the file");
    let in_memory = of(data::MEMORY_RATIO_MAX, "times the file");
    Table::new("Compressed files")
        .row(
            "decompressed size that is allowed whatever the ratio",
            size(data::UNCHECKED_BYTES_MAX),
        )
        .row("JSON, JSONL, CSV, TSV or text with gzip or zstd, decompressed", &stream)
        .row("what each row of such a file counts for beside its text", size(data::ROW_EXTRA_BYTES))
        .row(
            "a column of Parquet, decompressed",
            of(data::MEMORY_RATIO_MAX, "times its compressed size"),
        )
        .row("the batches of Arrow or Feather, decompressed", &in_memory)
        .row(
            "xlsx, decompressed",
            format!("{stream}, and at most {}", size(data::WORKBOOK_BYTES_MAX)),
        )
        .row("all rows of Parquet, Arrow, Feather or xlsx, as values in memory", &in_memory)
        .note("Parquet may use snappy, gzip, Brotli, LZ4 or zstd, but not LZO.")
        .note("Arrow and Feather may use LZ4 or zstd, and xlsx uses deflate.")
        .note(
            "A batch of an Arrow file and all texts of a workbook are in memory while their \
             rows are read.",
        )
}

fn images() -> Table {
    Table::new("Images")
        .row("the file of an image", size(spec::IMAGE_BYTES_MAX))
        .row("its pixels, before and after it is resized", count(spec::IMAGE_PIXELS_MAX))
        .row("images of a row", count(spec::ROW_IMAGES_MAX))
        .row("a captions file in COCO's format", size(data::COCO_BYTES_MAX))
}

fn tokens() -> Table {
    Table::new("Length in tokens")
        .row(
            "a row in training",
            format!("`max_length`, which can be up to {}", count(spec::LENGTH_MAX)),
        )
        .row("a text in `eval`, `generate` and `chat`", "the model's context length")
}

fn datasets() -> Table {
    Table::new("Datasets")
        .row("files in a dataset's folder", count(data::FILES_MAX))
        .row("levels of folders in it", count(data::FOLDER_DEPTH_MAX))
        .row(
            "a dataset card, or the state file of `save_to_disk`",
            size(data::DESCRIPTION_BYTES_MAX),
        )
        .row("`configs` in a dataset card", "as for a [recipe](#recipes)")
        .row("parts of a sum of splits", count(data::SPLIT_PARTS_MAX))
}

fn downloads() -> Table {
    Table::new("Downloads from the Hugging Face hub")
        .row("each part of `ORG/NAME`", of(hub::PART_CHARS_MAX, "characters"))
        .row("pages of a repository's list of files", count(hub::PAGES_MAX))
        .row("retries of a request; the count starts again after progress", count(hub::RETRIES_MAX))
        .row("retries if no connection can be made", count(hub::UNCONNECTED_RETRIES_MAX))
        .row("the pause before a retry", format!("{}, doubled each time", time(hub::FIRST_PAUSE)))
        .row(
            "a pause that `Retry-After` or `RateLimit` asks for; a longer one fails",
            time(hub::ASKED_MAX),
        )
        .row("downloads of a file whose hash is wrong", count(hub::MISMATCHES_MAX))
        .row("files that a coordinator downloads at a time", count(coordinator::HUB_FETCHES_MAX))
        .note(
            "A request is retried after a cut connection, a timeout, or status `408`, `429`, \
             `500`, `502`, `503` or `504`.",
        )
        .note("Status `401`, `403` and `404` are not retried.")
}

fn recipes() -> Table {
    let yaml = spec::yaml_budget();
    let aliases = format!(
        "{}, in a file with {} or more aliases",
        count(yaml.alias_anchor_ratio_multiplier),
        count(yaml.alias_anchor_min_aliases)
    );
    Table::new("Recipes")
        .row("the file, or standard input", size(spec::RECIPE_BYTES_MAX))
        .row("parts of a dotted key of `--set`", count(cli::KEY_PARTS_MAX))
        .row("levels of lists and objects in JSON", json_depth())
        .row("levels of lists and mappings in YAML", count(yaml.max_depth))
        .row("keys and values in YAML, with aliases expanded", count(yaml.max_nodes))
        .row("their text", size(yaml.max_total_scalar_bytes))
        .row("YAML anchors", count(yaml.max_anchors))
        .row("YAML aliases", count(yaml.max_aliases))
        .row("aliases for each anchor", aliases)
        .row("a regular expression for modules, when compiled", size(spec::REGEX_BYTES_MAX))
        .row(
            "one with look-around or back-references, with repetitions expanded",
            of(spec::REGEX_CHARS_MAX, "characters"),
        )
        .row("its backtracking on the name of one module", of(spec::REGEX_STEPS_MAX, "steps"))
        .note(
            "The same limits hold for sweeps, pipelines, imported configs and the file of \
             `merge-models`.",
        )
        .note("[Recipe keys](recipe-keys.md) describes each key.")
}

fn sweeps() -> Table {
    Table::new("Sweeps and pipelines")
        .row("trials of a sweep", count(scheduler::TRIALS_MAX))
        .row("first trials that end a sweep if all are invalid", count(scheduler::INVALID_MIN))
        .row("input files of a sweep", count(scheduler::INPUTS_PER_SWEEP_MAX))
        .row(
            "stages of a pipeline, without the tests of `trials: all`",
            count(scheduler::STAGES_MAX),
        )
}

fn models() -> Table {
    Table::new("Models and adapters")
        .row("`config.json`", size(spec::MODEL_CONFIG_BYTES_MAX))
        .row("`adapter_config.json`", size(model::ADAPTER_CONFIG_BYTES_MAX))
        .row("`tokenizer.json`", size(data::TOKENIZER_BYTES_MAX))
        .row("`tokenizer_config.json`", size(data::TOKENIZER_CONFIG_BYTES_MAX))
        .row("`model.safetensors.index.json`", size(model::INDEX_BYTES_MAX))
        .row("the header of a safetensors file", of(spec::SAFETENSORS_HEADER_BYTES_MAX, "bytes"))
        .row("the header of a GGUF file", size(spec::GGUF_HEADER_BYTES_MAX))
        .row("keys of a GGUF file, and its tensors", of(spec::GGUF_COUNT_MAX, "each"))
        .row("items of an array in a GGUF file", count(spec::GGUF_ARRAY_MAX))
}

fn templates() -> Table {
    Table::new("Chat templates")
        .row("the template", size(data::TEMPLATE_BYTES_MAX))
        .row("code in one tag, without its strings", of(data::TAG_CHARS_MAX, "characters"))
        .row("`elif` branches", count(data::ELIFS_MAX))
        .row("levels of a value that it builds", count(data::VALUE_DEPTH_MAX))
        .row("items of such a value", count(data::VALUE_PARTS_MAX))
        .row("text of such a value", size(data::VALUE_BYTES_MAX))
        .row("text that it writes for one conversation", size(data::OUTPUT_BYTES_MAX))
        .row("steps for one conversation", count(data::TEMPLATE_FUEL))
        .row("CPU time for one conversation", time(data::TEMPLATE_TIME_MAX))
}

fn hardware() -> Table {
    Table::new("GPUs and CPUs")
        .row("GPUs of a job", "one, which must hold the model unless `layer_offloading` is set")
        .row("CPUs with vector kernels for decoding", "x86 with AVX2 or AVX-512")
        .note("[GPUs](../operate/gpus.md) lists the GPUs that work.")
        .note("Older CPUs decode in plain Rust and are much slower.")
        .note("So would a build from source for ARM, which is untested.")
}
