//! `init` and `estimate` beside the scheduler, on real sizes.

use fleetune_estimate::Sizer;
use fleetune_scheduler::explain;
use fleetune_scheduler::state::{ClockReading, Command};
use fleetune_shared::host_link::HostLink;
use fleetune_shared::view::Verdict;
use fleetune_shared::{JobSpec, Requirements, Work};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::commands::check::estimate::{Targets, known_gpu, report_of};
use crate::fleet::state_of;

fn model(name: &str) -> ModelSpec {
    ModelSpec::from_hf_config(&known_config(name).unwrap()).unwrap()
}

fn agent(card: &str, host_gib: u64) -> Offer {
    Offer {
        host_memory_bytes: Some(ByteSize(host_gib << 30)),
        ..Offer::of(known_gpu(card).unwrap())
    }
}

/// Returns desktops with an RTX 3080 and an RTX 4000 Ada, whose other programs use some GiB.
fn desktops(host_gib: u64, programs_gib: u64) -> MeasuredFleet {
    on_whole_machines(
        fleet_of(["RTX 3080", "RTX 4000 Ada"].map(|card| agent(card, host_gib))),
        programs_gib,
    )
}

fn on_whole_machines(mut fleet: MeasuredFleet, programs_gib: u64) -> MeasuredFleet {
    let programs_bytes = Some(ByteSize(programs_gib << 30));
    let link = HostLink { whole_machine: true, programs_bytes, ..HostLink::default() };
    fleet.host_links.values_mut().for_each(|it| *it = link);
    fleet
}

/// Returns the keys and the text of a recipe for an RTX 3080 and an RTX 4000 Ada.
fn for_two_cards(name: &str, tokens: u64, host_gib: u64, pairs: &[&str]) -> (RecipeKeys, String) {
    let fleet = fleet_of(["RTX 3080", "RTX 4000 Ada"].map(|card| agent(card, host_gib)));
    let text = written_on(&model(name), fleet, tokens, pairs).unwrap();
    (RecipeKeys::read(&text).unwrap(), text)
}

#[test]
fn rows_that_a_card_holds_by_offloading_are_not_cut() {
    let (file, text) = for_two_cards("llama-3.1-8b", 32_000, 32, &[]);
    assert_eq!((file.max_length, file.over_length), (Some(32_000), None), "{text}");
    assert!(text.contains("On RTX 4000 Ada (19.52 GiB) it offloads activations"), "{text}");
}

#[test]
#[ignore = "slow"]
fn rows_that_are_cut_for_host_memory_leave_some_to_the_programs_of_a_desktop() {
    let model = model("llama-3.1-8b");
    let needed_gib = |text: &str| {
        let recipe = Recipe::read(text).unwrap().fit_model(&model).unwrap();
        fleetune_estimate::estimate_host(&model, &recipe, Device::Cuda).needed().0 >> 30
    };
    let on_desktops = written_on(&model, desktops(16, 2), 30_000, &[]).unwrap();
    let (_, under_limits) = for_two_cards("llama-3.1-8b", 30_000, 16, &[]);
    assert!(
        needed_gib(&on_desktops) < 12 && on_desktops.contains("max_length: 18"),
        "{on_desktops}"
    );
    assert_eq!(needed_gib(&under_limits), 15, "{under_limits}");
}

#[test]
fn a_machine_whose_programs_leave_too_little_is_named() {
    let target = Target::of_fleet(desktops(24, 6), &Requirements::default()).unwrap();
    let fitted = fit::choose(&mut draft(&[]), &model("qwen3-32b"), &target, &rows_of(1_024), 16);
    let wait = fitted.unwrap().wait.unwrap();
    assert!(wait.contains("on 1 of the GPUs that fit (2 in all)"), "{wait}");
}

#[test]
fn equal_desktops_have_one_row_in_an_estimate() {
    let offers = [24, 32].map(|gib| agent("RTX 3080", gib));
    let model = model("qwen3-32b");
    let keys = "model_name_or_path: m\ndataset_name: d\nload_in_4bit: true\ndtype: bfloat16\n\
        per_device_train_batch_size: 1\nlayer_offloading: true";
    let recipe = Recipe::read(keys).unwrap().fit_model(&model).unwrap();
    let fleet = on_whole_machines(fleet_of(offers), 6);
    assert_eq!(takers_in_estimate(&fleet, &model, &recipe).len(), 1);
}

#[test]
#[ignore = "slow"]
fn the_loss_ranks_if_streamed_blocks_make_the_proposed_score_slow() {
    for (name, answer_tokens, pairs, is_scored) in [
        ("qwen3-32b", 150, &[][..], false),
        ("qwen3-32b", 150, &["predict_with_generate=true"], true),
        ("qwen3-32b", 150, &["scorers=[rougeL]"], true),
        ("qwen3-32b", 150, &["greater_is_better=true"], true),
        ("qwen3-32b", 4, &[], true),
        ("llama-3.1-8b", 150, &[], true),
    ] {
        let mut draft = draft(pairs);
        score::describe(&mut draft, &answer::Kind::Long).unwrap();
        score::limit_answers(&mut draft, 4 * answer_tokens, 8_192).unwrap();
        let answer_tokens = answer_tokens as f64;
        let validation = Validation {
            rows: 100,
            tasks: 100,
            row_tokens: 240.0,
            answer_tokens,
            ..Validation::default()
        };
        let rows = Rows { validation, ..rows_of(1_024) };
        let text = written_from(draft, &model(name), desktops(32, 4), &rows).unwrap();
        assert_eq!(RecipeKeys::read(&text).unwrap().has_scorers(), is_scored, "{text}");
        assert_eq!(text.contains("`--score rougeL` scores them anyway"), !is_scored, "{text}");
        assert!(is_scored || text.contains("about 3 evaluations"), "{text}");
    }
}

#[test]
fn no_gpu_is_given_up_to_spare_it_offloading() {
    let (file, text) = for_two_cards("llama-3.1-8b", 15_000, 32, &[]);
    assert_eq!(file.activation_offloading, Some(true), "{text}");
    assert!(
        text.contains("It fits 2 of the fleet's 2 GPUs") && !text.contains("streams"),
        "{text}"
    );
}

#[test]
fn a_streamed_model_decodes_many_answers_at_a_time_and_names_a_machine_that_is_too_small() {
    let (file, text) = for_two_cards("qwen3-32b", 1_024, 16, &["predict_with_generate=true"]);
    assert_eq!(
        (file.layer_offloading, file.per_device_eval_batch_size),
        (Some(true), None),
        "{text}"
    );
    for part in ["1 of the fleet's 2 GPUs", "has 16.00 GiB of host memory", "generated answers: "] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_label_or_a_permission_that_no_agent_has_yet_is_named() {
    for (pair, why) in [
        ("labels=[large]", "lacks the label large"),
        ("scorers=[{command: [sh, score.sh]}]", "does not allow the job's rewards"),
    ] {
        let (_, text) = for_two_cards("llama-3.2-1b", 512, 32, &[pair]);
        assert!(text.contains("No connected agent can run it yet") && text.contains(why), "{text}");
    }
}

#[test]
fn equal_gpus_are_counted_where_the_agent_of_one_is_left_out() {
    let mut offers = [agent("RTX 3080", 32), agent("RTX 3080", 32)];
    offers[0].labels.extend(["large".to_owned()]);
    let text = written_on(&model("llama-3.2-1b"), fleet_of(offers), 512, &["labels=[large]"]);
    let text = text.unwrap();
    assert!(text.contains("On 1 of the 2 GPUs of type RTX 3080"), "{text}");
}

/// Returns the names of the GPUs on which a dry run would start a recipe.
fn takers_in_dry_run(offers: &[Offer], model: &ModelSpec, recipe: &Recipe) -> Vec<String> {
    let (mut state, liveness) = state_of(offers.iter().cloned());
    // A leader times its entries.
    let entry = state.decide(Command::Clock { now_ms: 0 }).timed(Some(ClockReading::new(1, 0, 0)));
    state.apply_entry(entry).reply.unwrap();
    let work = Work::Train { recipe: Box::new(recipe.clone()) };
    let spec = state.with_defaults(JobSpec::new("job".into(), work, Vec::new(), model.clone()));
    let gpus = explain::plan(&state, &liveness, spec.unwrap(), 0).gpus.into_iter();
    let mut names =
        Vec::from_iter(gpus.filter(|it| it.verdict == Verdict::Fits).map(|it| it.gpu.name));
    names.sort();
    names
}

fn takers_in_estimate(fleet: &MeasuredFleet, model: &ModelSpec, recipe: &Recipe) -> Vec<String> {
    let sizer = Sizer::Fleetune { model: Box::new(model.clone()), device: Device::Cuda };
    let targets = Targets::Fleet(Box::new(fleet.idle()));
    let json = report_of(&sizer, recipe, &targets, ByteSize(0)).json();
    let fitting = json["gpus"].as_array().unwrap().iter().filter(|it| it["fits"] == true);
    let mut names = Vec::from_iter(fitting.map(|it| it["name"].as_str().unwrap().to_owned()));
    names.sort();
    names
}

/// Returns 1,000 prompts of up to 200 tokens, whose completions have up to 1,024.
fn prompts(draft: &mut Draft) -> Rows {
    online::begin(draft).unwrap();
    draft.put("max_completion_length", 1_024, "");
    let sampling =
        online::Sampling { completion_tokens: 1_024, summary: None, notices: Vec::new() };
    Rows { sampling: Some(sampling), reserve: 1_024, max_length: 1_280, ..rows_of(200) }
}

#[test]
fn grpo_of_8b_gets_a_recipe_that_an_rtx_3080_runs() {
    let (model, offers) = (model("llama-3.1-8b"), [agent("RTX 3080", 32)]);
    let mut draft = draft(&["task=grpo"]);
    let rows = prompts(&mut draft);
    let text = written_from(draft, &model, fleet_of(offers.clone()), &rows).unwrap();
    let file = RecipeKeys::read(&text).unwrap();
    let lengths = (file.max_prompt_length, file.max_completion_length, file.over_length);
    assert_eq!(
        (file.load_in_4bit, lengths),
        (Some(true), (Some(256), Some(1_024), None)),
        "{text}"
    );
    assert!(text.contains("about 125 steps") && file.learning_rate == Some(2e-5), "{text}");
    let recipe = Recipe::read(&text).unwrap().fit_model(&model).unwrap();
    // The run divides the step by its memory, so a larger GPU takes larger passes.
    assert_eq!((recipe.batching.micro_batch, recipe.batching.accumulation), (64, 1), "{text}");
    assert_eq!(takers_in_dry_run(&offers, &model, &recipe), ["RTX 3080"], "{text}");
    assert_eq!(takers_in_estimate(&fleet_of(offers), &model, &recipe), ["RTX 3080"], "{text}");
}

#[test]
fn a_step_has_whole_groups_whichever_sizes_the_user_sets() {
    for (pairs, completions) in [
        (&["task=rloo"][..], 64),
        (&["task=grpo", "num_generations=7"], 56),
        (&["task=grpo", "per_device_train_batch_size=3"], 72),
        (&["task=grpo", "generation_batch_size=24"], 24),
        (&["task=grpo", "gradient_accumulation_steps=1", "per_device_train_batch_size=8"], 8),
    ] {
        let mut draft = draft(pairs);
        let rows = prompts(&mut draft);
        let fleet = fleet_of([agent("RTX 3080", 32)]);
        let text = written_from(draft, &model("llama-3.2-1b"), fleet, &rows).unwrap();
        let generation = Recipe::read(&text).unwrap().objective.online().unwrap().generation;
        assert_eq!([generation.step_answers, generation.batch], [completions; 2], "{text}");
    }
}

fn pick<T: Copy>(rng: &mut ChaCha8Rng, values: &[T]) -> T {
    values[rng.random_range(0..values.len())]
}

#[test]
#[ignore = "slow"]
fn init_estimate_and_the_dry_run_name_the_same_gpus() {
    let mut written = 0;
    for seed in 0..40 {
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut offers =
            ["RTX 4060", "RTX 3080", "RTX 4000 Ada"].map(|it| agent(it, pick(rng, &[12, 16, 32])));
        offers[rng.random_range(0..3)].labels.insert("lab".into());
        let model = model(pick(rng, &["llama-3.2-1b", "llama-3.1-8b", "qwen3-14b", "qwen3-32b"]));
        let pairs = [
            pick(rng, &["task=sft", "task=dpo", "predict_with_generate=true"]),
            pick(rng, &["seed=1", "seed=1", "labels=[lab]", "layer_offloading=false"]),
        ];
        let tokens = pick(rng, &[512, 4_096, 15_000, 30_000]);
        let Ok(text) = written_on(&model, fleet_of(offers.clone()), tokens, &pairs) else {
            continue;
        };
        let recipe = Recipe::read(&text).unwrap().fit_model(&model).unwrap();
        let takers = takers_in_dry_run(&offers, &model, &recipe);
        let said = match takers.len() {
            0 => "No connected agent can run it yet".into(),
            count => format!("It fits {count} of"),
        };
        assert!(text.contains(&said), "{seed}: {takers:?}\n{text}");
        assert_eq!(
            takers_in_estimate(&fleet_of(offers), &model, &recipe),
            takers,
            "{seed}: {text}"
        );
        written += 1;
    }
    assert!(written >= 26, "{written}");
}
