use clap::Parser;
use fleetune_estimate::{Sizer, TorchSetting};
use fleetune_shared::recipe::{Method, Quantization};
use fleetune_shared::{ByteSize, Device, Gpu, Offer, Recipe};

use super::fleet::Fleet;
use super::model::{Model, RuntimeArg};
use super::{Estimate, Path};
use crate::Failure;
use crate::context::Context;
use crate::fleet::fleet_of;
use crate::output::{Mode, Show, Style};

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    estimate: Estimate,
}

/// Returns the estimator and the recipe for the given flags.
fn sized(flags: &str) -> Result<(Sizer, Recipe), String> {
    let words = std::iter::once("estimate").chain(flags.split_whitespace());
    let estimate = Line::try_parse_from(words).map_err(|error| error.to_string())?.estimate;
    let message = |failure| match failure {
        Failure::Error(report) => report.message,
        other => format!("{other:?}"),
    };
    let (mut disk, model) = estimate.source(&Context::local()).map_err(message)?;
    let setting = estimate.setting(&[]);
    let (sizer, _) = estimate.sizer(&mut disk, model, Device::Cuda, setting).map_err(message)?;
    let recipe = estimate.recipe_of(&mut disk, &sizer).map_err(message)?;
    Ok((sizer, recipe))
}

#[test]
#[ignore = "slow"]
fn a_fleet_changes_only_the_table_and_its_own_keys() {
    let mut context = Context::local();
    context.output.mode = Mode::Json;
    for (runtime, device) in [("fleetune", Device::Cpu), ("hf", Device::Cuda)] {
        let words = ["estimate", "--model", "llama-3.2-1b", "--runtime", runtime];
        let estimate = Line::try_parse_from(words).unwrap().estimate;
        let gpu = Gpu { device, ..super::gpu("A100 of the lab", ByteSize(40 << 30)) };
        let fleet = Fleet { device, measured: fleet_of([Offer::of(gpu)]) };
        let alone = estimate.estimates(&context, |_, _| None).unwrap();
        let both = estimate.estimates(&context, |_, _| Some(fleet)).unwrap();
        assert!(both.table(Style::PLAIN).contains("A100 of the lab"));
        assert_eq!(both.quiet(), alone.quiet());
        let mut json = both.json();
        let fleet = json["fleet"].take();
        assert_eq!(json["idle_gpus"].take()["gpus"] == 1, runtime == "fleetune");
        assert_eq!(json, alone.json());
        assert_eq!(fleet["device"], serde_json::json!(device));
        assert_eq!(fleet["gpus"][0]["name"], "A100 of the lab");
    }
}

#[test]
fn a_machine_that_cannot_hold_the_streamed_blocks_is_named_with_its_memory() {
    let words = "estimate --model qwen3-32b --method qlora --set layer_offloading=true".split(' ');
    let estimate = Line::try_parse_from(words).unwrap().estimate;
    let offer = |gib: u64| Offer {
        host_memory_bytes: Some(ByteSize(gib << 30)),
        ..Offer::of(super::known_gpu("RTX 3080").unwrap())
    };
    let fleet = Fleet { device: Device::Cuda, measured: fleet_of([12, 12, 64].map(offer)) };
    let (mut disk, model) = estimate.source(&Context::local()).unwrap();
    let (sizer, _) = estimate.sizer(&mut disk, model, Device::Cuda, estimate.setting(&[])).unwrap();
    let output = Context::local().output;
    let (report, _) =
        estimate.on_fleet(&mut disk, sizer, &fleet, &mut None, ByteSize(0), &output).unwrap();
    let json = report.json();
    let [small, large] = &json["gpus"].as_array().unwrap()[..] else { panic!("{json:#}") };
    assert_eq!([&small["fits"], &large["fits"], &large["streams"]], [false, true, true]);
    let why = "has 12.00 GiB of host memory, the job needs";
    assert!(small["obstacle"].as_str().unwrap().starts_with(why), "{small:#}");
    assert!(report.table(Style::PLAIN).contains(why));
}

#[test]
fn flags_are_keys_of_a_recipe() {
    let (_, recipe) = sized(
        "--model llama-3.2-1b --method qlora --rank 32 --target q_proj,v_proj --seq 777 --micro-batch 3 \
         --optim AdamW --set gradient_accumulation_steps=4",
    )
    .unwrap();
    let Method::Lora(lora) = &recipe.method else { panic!("{:?}", recipe.method) };
    assert_eq!((lora.r, recipe.data.max_length), (32, 777));
    assert_eq!((recipe.batching.micro_batch, recipe.batching.accumulation), (3, 4));
    let Quantization::FourBit(four) = recipe.quantization else { panic!() };
    assert!(four.double && four.bfloat16);
    let refused = sized("--model llama-3.2-1b --set max_lenght=3").unwrap_err();
    assert_eq!(refused, "--set max_lenght=3: unknown key `max_lenght`, did you mean `max_length`?");
}

#[test]
fn a_report_names_the_rank_that_it_assumes() {
    for (flags, rank) in [("", Some("8")), ("--rank 16", Some("16")), ("--method full", None)] {
        let (sizer, recipe) = sized(&format!("--model llama-3.2-1b {flags}")).unwrap();
        let about = super::describe(&sizer, &recipe);
        assert_eq!(about.split("; rank ").nth(1), rank, "{about}");
    }
}

#[test]
fn a_continued_adapter_counts_with_its_own_rank_and_layers() {
    let folder = tempfile::tempdir().unwrap();
    let report = |flags: &str| {
        let line = format!("estimate --model llama-3.2-1b --gpu 3080 {flags}");
        let estimate = Line::try_parse_from(line.split_whitespace()).unwrap().estimate;
        let report = estimate.estimates(&Context::local(), |_, _| None).unwrap().report;
        (report.need.total(), report.about.contains("rank"))
    };
    let continued = format!("--set init_adapter={}", folder.path().display());
    assert_eq!(report(&continued), (report("").0, false));
    let config = r#"{"peft_type": "LORA", "r": 256, "lora_alpha": 8,
        "target_modules": ["q_proj", "up_proj"], "modules_to_save": ["classifier", "score"]}"#;
    std::fs::write(folder.path().join("adapter_config.json"), config).unwrap();
    assert_eq!(report(&continued), report("--rank 256 --target q_proj,up_proj"));
}

#[test]
fn tasks_that_generate_answers_need_no_further_flags() {
    for (flags, answers) in [
        ("grpo", 8),
        ("grpo --micro-batch 6", 8),
        ("grpo --micro-batch 6 --set max_num_seqs=64", 24),
        ("rloo", 2),
        ("online_dpo", 2),
        ("ppo --micro-batch 4", 4),
    ] {
        let (sizer, recipe) = sized(&format!("--model llama-3.2-1b --task {flags}")).unwrap();
        assert_eq!(sizer.phases(&recipe).unwrap().0.sequences, answers, "{flags}");
    }
}

#[test]
fn full_tuning_in_transformers_defaults_to_f32() {
    let how = |flags| sized(flags).unwrap().1.quantization;
    assert_eq!(how("--model llama-3.2-1b --method full --runtime hf"), Quantization::Float32);
    assert_eq!(how("--model llama-3.2-1b --method full"), Quantization::Bfloat16);
    let half = "--model llama-3.2-1b --method full --runtime hf --dtype bfloat16";
    assert_eq!(how(half), Quantization::Bfloat16);
}

#[test]
fn a_model_the_engine_does_not_train_is_sized_as_transformers_would() {
    assert!(matches!(sized("--model llama-3.2-1b").unwrap().0, Sizer::Fleetune { .. }));
    let read = || Model::read("falcon-7b", Path::new("falcon-7b")).unwrap();
    let (sizer, note) = read().sizer(None, Device::Cuda, TorchSetting::default()).unwrap();
    assert!(matches!(sizer, Sizer::Torch { .. }));
    assert!(note.unwrap().contains("does not train `falcon` yet"));
    let ours = Some(RuntimeArg::Fleetune);
    assert!(read().sizer(ours, Device::Cuda, TorchSetting::default()).is_err());
    let refused = sized("--model no-such-model").unwrap_err();
    assert!(refused.contains("no model is known as `no-such-model`"), "{refused}");
}

#[test]
fn runs_of_newly_trained_families_are_still_sized_if_the_engine_refuses_them() {
    let folder = tempfile::tempdir().unwrap();
    let [config, recipe] = ["config.json", "recipe.yaml"].map(|name| folder.path().join(name));
    let variant = r#"{"model_type": "gpt2", "activation_function": "relu", "n_embd": 64,
        "n_layer": 2, "n_head": 4, "vocab_size": 512}"#;
    std::fs::write(&config, variant).unwrap();
    std::fs::write(&recipe, "model_name_or_path: gpt2\ndataset_name: d").unwrap();
    for flags in ["--model phi-2", recipe.to_str().unwrap()] {
        assert!(matches!(sized(flags).unwrap().0, Sizer::Fleetune { .. }), "{flags}");
    }
    for flags in [
        config.to_str().unwrap(),
        "gpt2 --seq 2048",
        "pythia-410m --target q_proj",
        "phi-2 --quantization gptq",
    ] {
        let (sizer, _) = sized(&format!("--model {flags}")).unwrap();
        assert!(matches!(sizer, Sizer::Torch { .. }), "{flags}");
        assert!(sized(&format!("--model {flags} --runtime fleetune")).is_err(), "{flags}");
    }
    let (_, full) = sized("--model gpt2 --seq 2048 --method full").unwrap();
    assert_eq!(full.quantization, Quantization::Float32);
}

#[test]
fn no_note_repeats_the_warning_about_learned_positions() {
    for (name, has_note) in [("gpt2", false), ("pythia-410m", true)] {
        let words = ["estimate", "--model", name, "--seq", "4096"];
        let estimate = Line::try_parse_from(words).unwrap().estimate;
        let (mut disk, model) = estimate.source(&Context::local()).unwrap();
        let setting = estimate.setting(&[]);
        let (_, note) = estimate.sizer(&mut disk, model, Device::Cuda, setting).unwrap();
        assert_eq!(note.is_some(), has_note, "{name}");
    }
}

#[test]
fn rows_beyond_learned_positions_get_a_warning() {
    let warning = |flags: &str| {
        let (sizer, recipe) = sized(flags).unwrap();
        super::length_warning(&sizer, &recipe)
    };
    assert!(warning("--model gpt2 --seq 2048").unwrap().ends_with("its 1024 positions"));
    assert_eq!(warning("--model gpt2 --seq 1024 --runtime hf"), None);
    assert_eq!(warning("--model pythia-410m --seq 4096"), None);
}

#[test]
fn a_model_in_place_of_the_recipe_leads_to_its_flag() {
    for (name, is_model) in [("gpt2", true), ("llama-3.2-1b", true), ("absent.yaml", false)] {
        let Err(Failure::Error(report)) = super::read_recipe(Path::new(name)) else {
            panic!("{name} was read")
        };
        assert_eq!(report.hint.unwrap().contains("--model"), is_model, "{name}");
    }
}

#[test]
fn an_estimate_for_transformers_says_what_it_simplifies() {
    let note = |runtime| {
        let model = Model::read("qwen3.5-4b", Path::new("qwen3.5-4b")).unwrap();
        model.sizer(runtime, Device::Cuda, TorchSetting::default()).unwrap().1
    };
    assert!(note(Some(RuntimeArg::Hf)).unwrap().contains("counts the delta rule as attention"));
    assert_eq!(note(None), None);
}

#[test]
fn a_folder_or_its_config_is_read_without_weights() {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("config.json");
    std::fs::write(&config, fleetune_estimate::known_config("llama-3.2-1b").unwrap()).unwrap();
    for path in [folder.path(), &config] {
        let (sizer, _) = sized(&format!("--model {}", path.display())).unwrap();
        let Sizer::Fleetune { model, .. } = sizer else { panic!() };
        assert_eq!(model.hidden_size, 2048);
    }
    std::fs::write(&config, r#"{"model_type":"falcon","hidden_size":4544}"#).unwrap();
    let refused = sized(&format!("--model {}", config.display())).unwrap_err();
    assert!(refused.contains("`num_hidden_layers`"), "{refused}");
}

#[test]
fn images_count_by_the_flag_a_key_or_the_rows() {
    let has_images = |flags: &str| sized(flags).unwrap().1.vision().is_some();
    assert!(!has_images("--model qwen3.5-4b"));
    assert!(has_images("--model qwen3.5-4b --images"));
    assert!(has_images("--model qwen3-vl-8b --set freeze_vision_tower=false"));
    assert!(sized("--model llama-3.2-1b --images").unwrap_err().contains("no vision tower"));

    let fixture = format!("{}/../tests/fixtures/vision/qwen3_5", env!("CARGO_MANIFEST_DIR"));
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("text.jsonl"), r#"{"text": "Calm."}"#).unwrap();
    let recipe = folder.path().join("recipe.yaml");
    for (rows, expected) in [(format!("{fixture}/rows.jsonl"), true), ("text.jsonl".into(), false)]
    {
        let keys = format!("model_name_or_path: {fixture}/model\ndataset_name: {rows}");
        std::fs::write(&recipe, keys).unwrap();
        assert_eq!(has_images(recipe.to_str().unwrap()), expected, "{rows}");
    }
}

#[test]
fn a_packed_checkpoint_is_sized_as_stored_and_an_unreadable_one_names_its_original() {
    let folder = tempfile::tempdir().unwrap();
    let write = |bits: u32| {
        let keys =
            format!(r#"{{"quantization_config": {{"quant_method": "awq", "bits": {bits}}},"#);
        let config =
            fleetune_estimate::known_config("llama-3.2-1b").unwrap().replacen('{', &keys, 1);
        std::fs::write(folder.path().join("config.json"), config).unwrap();
    };
    write(4);
    for flags in ["", "--method qlora", "--set load_in_8bit=true"] {
        let (_, recipe) = sized(&format!("--model {} {flags}", folder.path().display())).unwrap();
        assert_eq!(recipe.quantization, Quantization::AsStored { bfloat16: true }, "{flags}");
    }
    write(3);
    std::fs::write(folder.path().join("README.md"), "---\nbase_model: lab/whole\n---").unwrap();
    let model = Model::read("", folder.path()).unwrap();
    let Err(Failure::Error(report)) = model.sizer(None, Device::Cuda, TorchSetting::default())
    else {
        panic!("three bits are sized");
    };
    assert_eq!(report.hint.unwrap(), "the model card names lab/whole as the original model");
}
