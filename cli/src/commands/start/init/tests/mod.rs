mod idle_gpus;
mod placement;
mod questions;
mod roles;

use fleetune_estimate::known_config;
use fleetune_shared::recipe::OverLength;
use fleetune_shared::{Device, Gpu, ModelSpec, Offer, Recipe};

use super::evaluations::Validation;
use super::rows::{Rows, length_for_answers, max_length};
use super::*;
use crate::commands::check::estimate::gpu;
use crate::fleet::{MeasuredFleet, fleet_of};
use crate::recipe::Changes;

fn draft(pairs: &[&str]) -> Draft {
    let mut draft = Draft::new(Changes::parse(pairs.iter().copied()).unwrap());
    draft.put("model_name_or_path", "m", "");
    draft.put("dataset_name", "d", "");
    draft.put("test_split_size", 100, "");
    draft
}

fn qwen() -> ModelSpec {
    ModelSpec::from_hf_config(&known_config("qwen2.5-7b").unwrap()).unwrap()
}

fn gpus(gib: &[u64]) -> Vec<Gpu> {
    gib.iter().map(|gib| gpu("GPU", ByteSize(gib << 30))).collect()
}

/// Returns the text of a recipe for Qwen2.5-7B and 1,000 rows.
fn written(gpus: Vec<Gpu>, tokens: u64, pairs: &[&str]) -> Result<String, Failure> {
    written_for(&qwen(), gpus, tokens, pairs)
}

fn written_for(
    model: &ModelSpec,
    gpus: Vec<Gpu>,
    tokens: u64,
    pairs: &[&str],
) -> Result<String, Failure> {
    written_on(model, fleet_of(gpus.into_iter().map(Offer::of)), tokens, pairs)
}

fn written_on(
    model: &ModelSpec,
    fleet: MeasuredFleet,
    tokens: u64,
    pairs: &[&str],
) -> Result<String, Failure> {
    written_from(draft(pairs), model, fleet, &rows_of(tokens))
}

/// Returns 1,000 rows with short answers.
fn rows_of(tokens: u64) -> Rows {
    Rows {
        is_in_blocks: false,
        texts: None,
        trained: 1000,
        is_counted: true,
        is_measured: true,
        exceed_model: false,
        longest: tokens,
        answer_tokens: Some(8),
        reserve: 0,
        max_length: tokens,
        has_longer_tasks: false,
        classes: None,
        validation: Validation {
            rows: 10,
            tasks: 10,
            row_tokens: tokens as f64,
            answer_tokens: 8.0,
            ..Validation::default()
        },
        columns: Vec::new(),
        first: Vec::new(),
        images: None,
        vision: None,
        sampling: None,
    }
}

fn written_from(
    mut draft: Draft,
    model: &ModelSpec,
    fleet: MeasuredFleet,
    rows: &Rows,
) -> Result<String, Failure> {
    let target = Target::of_fleet(fleet, &draft.recipe()?.requirements).unwrap();
    let fitted = run::describe(&mut draft, model, &target, rows, 16)?;
    let text = draft.yaml(&fitted.summary)?;
    let recipe = Recipe::read(&text)?.fit_model(model)?;
    let asked = if text.contains("No connected agent") { target.with_any_agents() } else { target };
    let answers = asked.agents.answers(model, &recipe, ByteSize(0));
    assert!(
        answers.iter().any(|it| it.plan.is_ok_and(|it| it.vram_bytes == fitted.need)),
        "{text}"
    );
    Ok(text)
}

#[test]
fn a_given_int8_matmul_without_an_effect_gets_a_note() {
    let notes = |pairs: &[&str]| {
        let (mut draft, fleet) = (draft(pairs), fleet_of(gpus(&[24]).into_iter().map(Offer::of)));
        let target = Target::of_fleet(fleet, &draft.recipe().unwrap().requirements).unwrap();
        run::describe(&mut draft, &qwen(), &target, &rows_of(256), 16).unwrap().int8
    };
    assert!(notes(&[]).is_empty() && notes(&["int8_matmul=true"]).is_empty());
    let said = notes(&["int8_matmul=true", "load_in_8bit=true"]);
    assert_eq!(said, ["`int8_matmul` has no effect on an 8-bit base"]);
}

#[test]
fn the_base_is_quantised_only_if_most_gpus_need_that() {
    for (gib, is_quantised, fits) in [
        (&[10][..], true, "the fleet's GPU, GPU (10.00 GiB)"),
        (&[24], false, "the fleet's GPU, GPU (24.00 GiB)"),
        (&[24, 10], false, "1 of the fleet's 2 GPUs"),
        (&[10, 24, 10, 2], true, "3 of the fleet's 4 GPUs, from GPU (10.00 GiB) up"),
    ] {
        let text = written(gpus(gib), 1024, &[]).unwrap();
        let file = RecipeKeys::read(&text).unwrap();
        assert_eq!(file.load_in_4bit.is_some(), is_quantised, "{text}");
        assert!(text.contains(fits) && file.names_dtype(), "{text}");
        let step = file.per_device_train_batch_size.unwrap()
            * file.gradient_accumulation_steps.unwrap_or(1);
        assert_eq!((step, file.max_length, file.eval_steps), (16, Some(1024), Some(10)), "{text}");
    }
}

/// Returns the keys for Llama-8B on six GPUs of 10 GiB and two of 20, and the text.
fn for_mixed_fleet(tokens: u64, pairs: &[&str]) -> (RecipeKeys, String) {
    let model = ModelSpec::from_hf_config(&known_config("llama-3.1-8b").unwrap()).unwrap();
    let text = written_for(&model, gpus(&[10, 10, 10, 10, 10, 10, 20, 20]), tokens, pairs).unwrap();
    (RecipeKeys::read(&text).unwrap(), text)
}

#[test]
fn no_gpu_is_given_up_for_a_larger_micro_batch() {
    for (task, tokens) in [("task=sft", 2048), ("task=dpo", 1024), ("task=sft", 256)] {
        let (file, text) = for_mixed_fleet(tokens, &[task]);
        assert!(text.contains("It fits 8 of the fleet's 8 GPUs"), "{text}");
        assert_eq!(file.per_device_train_batch_size == Some(1), tokens > 256, "{text}");
    }
}

#[test]
fn the_run_sizes_its_evaluations_unless_its_loss_compares_rows() {
    let (answered, text) = for_mixed_fleet(1024, &["predict_with_generate=true"]);
    assert_eq!(answered.per_device_eval_batch_size, None, "{text}");
    let (orpo, text) = for_mixed_fleet(1024, &["task=orpo"]);
    assert_eq!(orpo.per_device_eval_batch_size, Some(1), "{text}");
}

#[test]
fn rows_are_shortened_last_and_a_model_that_cannot_fit_is_refused() {
    let file = RecipeKeys::read(&written(gpus(&[8]), 32_768, &[]).unwrap()).unwrap();
    assert!(
        file.max_length < Some(32_768) && file.over_length == Some(OverLength::Drop),
        "{file:?}"
    );
    assert_eq!(file.shorten_prompts_to, file.max_length.map(|length| length - 8));
    for (gib, keys) in [(4, &["layer_offloading=false"][..]), (2, &[])] {
        let refused = format!("{:?}", written(gpus(&[gib]), 1024, keys));
        let expected = format!("does not fit GPU ({gib}.00 GiB): QLoRA with rows of 256");
        assert!(refused.contains(&expected), "{refused}");
    }
}

#[test]
fn blocks_stream_only_if_nothing_else_fits() {
    let model = ModelSpec::from_hf_config(&known_config("qwen3-32b").unwrap()).unwrap();
    for (gib, streams) in [(&[10][..], true), (&[10, 24], false)] {
        let text = written_for(&model, gpus(gib), 1024, &[]).unwrap();
        let file = RecipeKeys::read(&text).unwrap();
        assert_eq!(file.layer_offloading, streams.then_some(true), "{text}");
        assert_eq!(text.contains("of 64 blocks, locks"), streams, "{text}");
        assert_eq!((file.load_in_4bit, file.max_length), (Some(true), Some(1024)), "{text}");
    }
}

#[test]
fn a_cpu_counts_only_in_a_fleet_without_gpus() {
    let cpu = Gpu { device: Device::Cpu, ..gpu("CPU", ByteSize(64 << 30)) };
    let text = written([vec![cpu.clone()], gpus(&[10])].concat(), 512, &[]).unwrap();
    assert!(text.contains("QLoRA"), "{text}");
    let text = written(vec![cpu], 512, &[]).unwrap();
    assert!(text.contains("a CPU stands in") && !text.contains("dtype"), "{text}");
}

#[test]
fn a_label_of_a_cpu_chooses_that_device() {
    let cpu = Offer::of(Gpu { device: Device::Cpu, ..gpu("CPU", ByteSize(64 << 30)) });
    let offers = [Offer { labels: ["cpu".into()].into(), ..cpu }, Offer::of(gpus(&[10]).remove(0))];
    let text = written_on(&qwen(), fleet_of(offers), 512, &["labels=[cpu]"]).unwrap();
    assert!(text.contains("a CPU stands in") && !text.contains("No connected"), "{text}");
}

#[test]
fn keys_that_the_user_sets_stay_and_the_others_follow_them() {
    let pairs = ["per_device_train_batch_size=2", "max_steps=500", "task=orpo", "seed=1"];
    let file = RecipeKeys::read(&written(gpus(&[24]), 512, &pairs).unwrap()).unwrap();
    assert_eq!((file.gradient_accumulation_steps, file.num_train_epochs), (Some(8), None));
    assert_eq!((file.eval_steps, file.learning_rate, file.seed), (Some(50), Some(1e-5), Some(1)));
}

#[test]
fn a_gpu_that_is_away_does_not_count() {
    let mut agents = fleet_of(gpus(&[10, 24]).into_iter().map(Offer::of)).agents;
    agents[1].connected = false;
    let fleet = MeasuredFleet::of(agents, Err(String::new()));
    assert_eq!(fleet.away.len(), 1);
    let text = written_on(&qwen(), fleet, 1024, &[]).unwrap();
    assert!(text.contains("QLoRA") && text.contains("the fleet's GPU, GPU (10.00 GiB)"), "{text}");
}

#[test]
fn one_very_long_row_does_not_decide_the_length() {
    let lengths = [vec![100; 999], vec![9000]].concat();
    assert_eq!(max_length(&lengths, Some(9000), 0), 256);
    assert_eq!(max_length(&[10, 20, 300], Some(300), 0), 320);
    assert_eq!(max_length(&[10, 20, 300], Some(300), 40), 384);
    assert_eq!(max_length(&[10, 20, 300], None, 0), 640);
}

#[test]
fn a_rare_long_answer_is_kept_if_that_costs_little_and_is_never_cut() {
    let with = |usual: usize, rare: &[usize]| [&vec![usual; 999][..], rare].concat();
    assert_eq!(length_for_answers(&with(40, &[630]), &with(10, &[600]), 0), 640);
    assert_eq!(length_for_answers(&with(40, &[630, 9030]), &with(10, &[600, 9000]), 0), 640);
    // A long prompt is shortened instead.
    assert_eq!(length_for_answers(&with(40, &[630]), &with(10, &[10]), 0), 64);
    let rows = Rows { longest: 9030, ..rows_of(640) };
    for (pairs, expected) in
        [(&[][..], OverLength::Drop), (&["truncation_mode=keep_end"], OverLength::Truncate)]
    {
        let mut draft = draft(pairs);
        rows.describe_length(&mut draft, 640);
        assert_eq!(draft.written().unwrap().over_length, Some(expected));
    }
}

#[test]
fn little_data_gets_smaller_steps() {
    assert_eq!([1, 2, 54, 200, 1 << 20].map(schedule::rows_per_step), [2, 2, 2, 8, 16]);
}

#[test]
fn a_path_is_one_word_of_the_next_commands() {
    let words = ["a/b.yaml", "it's $x.yaml", "-r.yaml"].map(|path| shell_word(Path::new(path)));
    assert_eq!(words, ["a/b.yaml", r"'it'\''s $x.yaml'", "./-r.yaml"]);
}

#[test]
fn a_small_set_of_pairs_keeps_nine_tenths_for_training() {
    let most = held_out::rows_max(None);
    assert_eq!(held_out::of_training(&mut draft(&["task=dpo"]), 160, true, None, most), 16);
}

#[test]
fn the_classes_decide_the_held_out_rows_and_the_metric() {
    for (sizes, rows, metric) in [
        (vec![130; 77], 500, "exact_match"),
        (vec![20; 77], 231, "exact_match"),
        (vec![2; 77], 77, "exact_match"),
        (vec![900, 99, 1], 100, "macro_f1"),
        (vec![144, 16], 32, "macro_f1"),
        (vec![1, 1], 1, "exact_match"),
    ] {
        let (mut table, mut draft) = (table::Table::default(), draft(&[]));
        for (class, size) in sizes.iter().enumerate() {
            (0..*size).for_each(|_| table.add(table::Row::from_iter([("y".into(), json!(class))])));
        }
        let label = &table.columns[0];
        let most = held_out::rows_max(Some(label));
        assert_eq!(held_out::of_training(&mut draft, table.rows, true, Some(label), most), rows);
        labels::describe_metric(&mut draft, label, Some(rows)).unwrap();
        assert_eq!(draft.recipe().unwrap().evaluation.best.metric, metric);
        assert_eq!(labels::has_few_of_small_classes(label, rows), rows <= 32);
    }
}

#[test]
fn a_number_with_a_point_is_taught_in_one_spelling() {
    let mut table = table::Table::default();
    for name in ["1.0", "0.0", "1", "0", "NaN"] {
        table.add(table::Row::from_iter([("label".into(), json!(name))]));
    }
    let label = &table.columns[0];
    let mut draft = draft(&[]);
    labels::describe(&mut draft, &answer::Answer::of(label, true), None, None).unwrap();
    let file = RecipeKeys::read(&draft.yaml("").unwrap()).unwrap();
    assert_eq!(json!(file.id2label), json!({"0": "0", "1": "1"}));
    assert_eq!((label.counts.len(), labels::labelled_rows(&draft, label).unwrap()), (2, 4));
}

#[test]
fn a_long_list_of_labels_needs_rows_that_share_it() {
    // Each class takes 32 bytes of the list.
    let is_listed = |classes: usize, pairs: &[&str]| {
        let mut table = table::Table::default();
        for n in 0..8 * classes {
            let name = format!("class_{:024}", n % classes);
            table.add(table::Row::from_iter([("label".into(), json!(name))]));
        }
        let (mut draft, labelled) = (draft(pairs), answer::Answer::of(&table.columns[0], true));
        labels::describe(&mut draft, &labelled, None, Some(&qwen())).unwrap();
        draft.yaml("").unwrap().contains("Answer with one of")
    };
    assert_eq!([64, 65].map(|classes| is_listed(classes, &[])), [true, false]);
    assert!(is_listed(64, &["lora_dropout=0"]));
    for pair in [
        "lora_dropout=0.1",
        "neftune_noise_alpha=5",
        "completion_only_loss=false",
        "max_length=512",
    ] {
        assert_eq!([7, 8].map(|classes| is_listed(classes, &[pair])), [true, false], "{pair}");
    }
}

#[test]
fn two_spellings_of_a_class_get_a_warning() {
    let mut table = table::Table::default();
    for name in ["Lost card", "lost_card", "fee"].repeat(2) {
        table.add(table::Row::from_iter([("label".into(), json!(name))]));
    }
    let labelled = answer::Answer::of(&table.columns[0], true);
    let notes = labels::describe(&mut draft(&[]), &labelled, None, None).unwrap();
    let warning = notes[0].as_warning().unwrap();
    assert!(warning.contains("`Lost card` and `lost_card` are learned as two"), "{notes:?}");
}
