//! Which job fits which GPU: the table of `docs/train/memory.md`, as this engine would train on CUDA.

use fleetune_estimate::{
    Change, EstimateInterval, Fit, Headroom, Sizer, SizingSpec, TorchSetting, changed,
    changes_to_fit, known_config, longest_length, most_rows,
};
use fleetune_estimate::{Headroom::Comfortable, Headroom::No, Headroom::Tight};
use fleetune_shared::recipe::RecipeKeys;
use fleetune_shared::{ByteSize, Device, Gpu, KV_BLOCK_TOKENS, ModelSpec, Recipe};
use serde_json::{Map, Value};

fn gpu(name: &str, gib: u64) -> Gpu {
    Gpu {
        name: name.into(),
        vram_bytes_total: ByteSize(gib << 30),
        compute_capability: None,
        device: Device::Cuda,
    }
}

fn gpu_of_mib(mib: u64) -> Gpu {
    Gpu { vram_bytes_total: ByteSize(mib << 20), ..gpu("a GPU", 0) }
}

fn recipe(model: &str, keys: &str) -> Recipe {
    let mut all = Map::new();
    let base = ["model_name_or_path", "dataset_name"];
    all.extend(base.map(|key| (key.to_owned(), Value::from(model))));
    for pair in keys.split_whitespace() {
        let (key, value) = pair.split_once('=').unwrap();
        all.insert(key.into(), serde_json::from_str(value).unwrap_or_else(|_| value.into()));
    }
    RecipeKeys::from_value(Value::Object(all)).unwrap().try_into().unwrap()
}

fn ours(model: &str) -> Sizer {
    let model = ModelSpec::from_hf_config(&known_config(model).unwrap()).unwrap();
    Sizer::Fleetune { model: Box::new(model), device: Device::Cuda }
}

fn torch(model: &str) -> Sizer {
    let shape = SizingSpec::from_hf_config(&known_config(model).unwrap()).unwrap();
    Sizer::Torch { shape: Box::new(shape), setting: TorchSetting::default() }
}

fn prepared(sizer: &Sizer, model: &str, keys: &str) -> (Recipe, EstimateInterval) {
    let recipe = sizer.prepare(recipe(model, keys)).unwrap();
    let need = sizer.size(&recipe);
    (recipe, need)
}

const FULL: &str = "use_peft=false dtype=bfloat16";
const QLORA: &str = "load_in_4bit=true bnb_4bit_use_double_quant=true dtype=bfloat16 r=16";

/// What, of which model, with which keys, on 10 GB, on 20 GB.
type Row = (&'static str, &'static str, &'static str, Headroom, Headroom);

fn table() -> Vec<(String, &'static str, String, Headroom, Headroom)> {
    let rows: [Row; 10] = [
        (
            "1B full, paged 8-bit AdamW",
            "llama-3.2-1b",
            "FULL optim=paged_adamw_8bit per_device_train_batch_size=4 gradient_accumulation_steps=4 max_length=1024",
            Tight,
            Comfortable,
        ),
        (
            "3B full, paged 8-bit AdamW, checkpointing",
            "qwen2.5-3b",
            "FULL optim=paged_adamw_8bit gradient_checkpointing=true per_device_train_batch_size=1 max_length=512",
            No,
            Tight,
        ),
        (
            "7B full, paged 8-bit AdamW",
            "llama-2-7b",
            "FULL optim=paged_adamw_8bit gradient_checkpointing=true per_device_train_batch_size=1 max_length=512",
            No,
            No,
        ),
        (
            "1B QLoRA",
            "llama-3.2-1b",
            "QLORA per_device_train_batch_size=4 max_length=1024",
            Comfortable,
            Comfortable,
        ),
        (
            "3B QLoRA",
            "llama-3.2-3b",
            "QLORA per_device_train_batch_size=4 max_length=1024",
            Comfortable,
            Comfortable,
        ),
        (
            "7B QLoRA",
            "llama-2-7b",
            "QLORA per_device_train_batch_size=5 max_length=1024",
            Tight,
            Comfortable,
        ),
        (
            "8B QLoRA",
            "llama-3.1-8b",
            "QLORA per_device_train_batch_size=2 max_length=2048",
            Tight,
            Comfortable,
        ),
        (
            "13B QLoRA",
            "llama-2-13b",
            "QLORA per_device_train_batch_size=4 max_length=2048",
            No,
            Tight,
        ),
        (
            "7B LoRA on bf16",
            "llama-2-7b",
            "r=16 dtype=bfloat16 gradient_checkpointing=false per_device_train_batch_size=2 max_length=1024",
            No,
            No,
        ),
        (
            "DPO on 7B QLoRA",
            "llama-2-7b",
            "QLORA task=dpo per_device_train_batch_size=5 max_length=512",
            Tight,
            Comfortable,
        ),
    ];
    let spelled = |keys: &str| keys.replace("FULL", FULL).replace("QLORA", QLORA);
    rows.into_iter()
        .map(|(what, model, keys, ten, twenty)| {
            (what.to_owned(), model, spelled(keys), ten, twenty)
        })
        .collect()
}

#[test]
fn headroom_matches_the_table() {
    // CUDA's totals of an RTX 3080 and an RTX 4000 Ada.
    let gpus = [9_875, 19_988].map(gpu_of_mib);
    let mut wrong = Vec::new();
    for (what, model, keys, ten, twenty) in table() {
        let (_, need) = prepared(&ours(model), model, &keys);
        let found = gpus.each_ref().map(|gpu| Headroom::of(&need, gpu));
        let words = found.map(Headroom::as_str);
        eprintln!(
            "| {what} | {} | {} to {} | {} | {} |",
            need.total(),
            need.low,
            need.high,
            words[0],
            words[1]
        );
        eprintln!("    {:?}", need.estimate.parts().map(|(name, bytes)| format!("{name} {bytes}")));
        if found != [ten, twenty] {
            wrong.push(what);
        }
    }
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn plain_full_tuning_takes_sixteen_bytes_a_parameter() {
    for (model, gigabytes) in
        [("llama-3.2-1b", 16.0), ("llama-3.2-3b", 48.0), ("llama-2-7b", 112.0)]
    {
        let keys = "use_peft=false gradient_checkpointing=false per_device_train_batch_size=1";
        let shape = SizingSpec::from_hf_config(&known_config(model).unwrap()).unwrap();
        // What stays: in f32 here, and under autocast there.
        for sizer in [ours(model), torch(model)] {
            let (_, need) = prepared(&sizer, model, &format!("{keys} max_length=64"));
            let parts = need.estimate;
            let held = parts.weights.0 + parts.gradients.0 + parts.optimizer.0;
            let per_parameter = held as f64 / shape.parameters() as f64;
            assert!((15.5..16.1).contains(&per_parameter), "{model}: {per_parameter}");
            // A "1B" has 1.24 billion, a "7B" 6.74.
            let rule = held as f64 / (gigabytes * 1e9);
            assert!((0.95..1.25).contains(&rule), "{model}: {rule} of {gigabytes} GB");
        }
    }
}

#[test]
fn a_longer_row_or_one_more_does_not_fit() {
    for sizer in [ours("llama-3.2-3b"), torch("llama-3.2-3b")] {
        let (recipe_, _) =
            prepared(&sizer, "llama-3.2-3b", &format!("{QLORA} per_device_train_batch_size=1"));
        let space = gpu("RTX 3080", 10).usable();
        let length = longest_length(&sizer, &recipe_, space).unwrap();
        let rows = most_rows(&sizer, &recipe_, space).unwrap();
        let need =
            |keys: &str| prepared(&sizer, "llama-3.2-3b", &format!("{QLORA} {keys}")).1.total();
        let one = "per_device_train_batch_size=1";
        assert!(need(&format!("{one} max_length={length}")) <= space);
        assert!(need(&format!("{one} max_length={}", length + 64)) > space);
        assert!(need(&format!("per_device_train_batch_size={rows}")) <= space);
        assert!(need(&format!("per_device_train_batch_size={}", rows + 1)) > space);
        assert!(longest_length(&sizer, &recipe_, ByteSize(1 << 30)).is_none());
    }
}

#[test]
fn the_most_rows_leave_free_memory_for_accumulated_gradients() {
    let sizer = ours("llama-3.1-8b");
    let [plain, accumulating] = [1, 8].map(|steps| {
        let keys = "per_device_train_batch_size=2 max_length=2048 gradient_accumulation_steps";
        prepared(&sizer, "m", &format!("{QLORA} {keys}={steps}"))
    });
    assert_eq!(most_rows(&sizer, &plain.0, plain.1.total()), Some(2));
    assert_eq!(most_rows(&sizer, &accumulating.0, plain.1.total()), Some(1));
    assert_eq!(most_rows(&sizer, &accumulating.0, accumulating.1.total()), Some(2));
}

#[test]
fn the_cheapest_change_that_helps_is_found() {
    let changes = |sizer: &Sizer, model, keys: &str, gib| {
        let recipe = sizer.prepare(recipe(model, keys)).unwrap();
        let space = gpu("a GPU", gib).usable();
        let found = changes_to_fit(sizer, &recipe, space, &|recipe| sizer.size(recipe).total());
        let fit = Fit::of(sizer, &recipe, &sizer.size(&recipe), gpu("a GPU", gib));
        assert_eq!((fit.headroom, &fit.changes), (No, &found));
        found.map(|changes| changes.into_iter().map(Change::keys).collect::<Vec<_>>())
    };
    let three = ours("llama-3.2-3b");
    let keys = |rows: u64, more: &str| {
        format!(
            "dtype=bfloat16 gradient_checkpointing=false per_device_train_batch_size={rows} max_length=1024 {more}"
        )
    };
    let found = changes(&three, "llama-3.2-3b", &keys(8, ""), 16);
    assert_eq!(found, Some(vec!["gradient_checkpointing: true".to_owned()]));
    let found = changes(&three, "llama-3.2-3b", &keys(8, "gradient_checkpointing=true"), 10);
    assert_eq!(found.unwrap(), ["per_device_train_batch_size: 4, gradient_accumulation_steps: 2"]);
    let full = "use_peft=false dtype=bfloat16 per_device_train_batch_size=1 max_length=256";
    let found = changes(&three, "llama-3.2-3b", full, 24);
    assert_eq!(found.unwrap(), ["optim: paged_adamw_8bit"]);
    let found = changes(&three, "llama-3.2-3b", full, 16);
    let both = ["optim: adamw_8bit", "optimizer_in_backward: true, max_grad_norm: 0"];
    assert_eq!(found.unwrap(), both);
    let seven = ours("llama-2-7b");
    let found = changes(&seven, "llama-2-7b", "dtype=bfloat16 per_device_train_batch_size=1", 10);
    assert_eq!(found.unwrap(), ["load_in_4bit: true"]);
    assert_eq!(changes(&seven, "llama-2-7b", full, 10), None);
    // One upon the other, under transformers.
    let seven = torch("llama-2-7b");
    let keys =
        "dtype=bfloat16 gradient_checkpointing=false per_device_train_batch_size=8 max_length=2048";
    let found = changes(&seven, "llama-2-7b", keys, 12).unwrap();
    assert!(found.len() > 1 && found[0] == "gradient_checkpointing: true", "{found:?}");
    // What the others do without is not asked for: states of an adapter are small.
    assert!(!found.iter().any(|change| change.starts_with("optim")), "{found:?}");
}

#[test]
fn rows_are_cut_last_and_no_further_than_needed() {
    let (sizer, space) = (ours("llama-3.1-8b"), gpu("RTX 3080", 10).usable());
    let advice = |keys: &str| {
        let recipe = prepared(&sizer, "m", &format!("{QLORA} {keys}")).0;
        changes_to_fit(&sizer, &recipe, space, &|recipe| sizer.size(recipe).total()).unwrap()
    };
    for level in ["false", "selective"] {
        let keys = "per_device_train_batch_size=8 max_length=2048 gradient_checkpointing";
        let found = advice(&format!("{keys}={level}"));
        let is_whole =
            matches!(found[..], [Change::GradientCheckpointing, Change::MicroBatch { .. }]);
        assert!(is_whole, "{found:?}");
    }
    let [one, eight] = [1, 8].map(|rows| {
        let keys = "max_length=65536 gradient_accumulation_steps=2 per_device_train_batch_size";
        advice(&format!("{keys}={rows}")).pop().unwrap()
    });
    assert!(matches!(one, Change::Length(_)) && one == eight, "{one:?}, {eight:?}");
}

#[test]
fn a_cut_takes_the_changes_that_keep_rows_long() {
    let advice = |sizer: &Sizer, keys: &str, fitting: &str| {
        let space = prepared(sizer, "m", &format!("{keys} {fitting}")).1.total();
        let recipe = prepared(sizer, "m", keys).0;
        changes_to_fit(sizer, &recipe, space, &|recipe| sizer.size(recipe).total()).unwrap()
    };
    let short = "per_device_train_batch_size=1 gradient_accumulation_steps=8 max_length=512";
    let found = advice(&ours("llama-3.1-8b"), "dtype=bfloat16 max_length=131072", short);
    assert!(matches!(found[..], [.., Change::FourBit, Change::Length(20_000..)]), "{found:?}");

    // With long rows, a CPU computes one at a time anyway.
    let Sizer::Fleetune { model, .. } = ours("llama-3.2-1b") else { unreachable!() };
    let cpu = Sizer::Fleetune { model, device: fleetune_shared::Device::Cpu };
    let found = advice(&cpu, "load_in_4bit=true optim=adafactor max_length=4096", short);
    assert!(
        matches!(found[..], [Change::MicroBatch { rows: 1, .. }, Change::Length(512..)]),
        "{found:?}"
    );
}

#[test]
fn advice_keeps_what_it_can() {
    let advice = |model, keys: &str, gib| {
        let sizer = ours(model);
        let keys = format!("dtype=bfloat16 per_device_train_batch_size={keys}");
        let (recipe, need) = prepared(&sizer, "m", &keys);
        Fit::of(&sizer, &recipe, &need, gpu("a GPU", gib)).changes.unwrap()
    };
    let found = advice("qwen2.5-3b", "8 max_length=2048 use_peft=false", 10);
    assert!(found.contains(&Change::OptimizerInBackward), "{found:?}");
    assert!(matches!(found[..], [.., Change::Length(1216..)]), "{found:?}");
    for (loss, rows) in [("kto", 3), ("apo_zero_unpaired", 1)] {
        let keys = format!("9 max_length=65536 task=kto loss_type={loss}");
        assert_eq!(
            advice("llama-3.1-8b", &keys, 10)[0],
            Change::MicroBatch { rows, accumulation: 9 / rows }
        );
    }
    let found = advice("llama-3.1-8b", "4 max_length=65536 task=kto", 10);
    assert!(found.contains(&Change::MicroBatch { rows: 2, accumulation: 2 }), "{found:?}");
    assert!(!found.iter().any(|it| matches!(it, Change::Optimizer(_))), "{found:?}");
    let found = advice("llama-3.2-3b", "7 max_length=1536", 10);
    assert_eq!(found, [Change::MicroBatch { rows: 1, accumulation: 7 }]);
    let keys = format!(
        "8 {GRPO} gradient_accumulation_steps=4 max_length=8192 max_completion_length=4096"
    );
    let found = advice("qwen3-4b", &keys, 9);
    assert!(matches!(found[..], [.., Change::Sequences(4..), Change::FourBit]), "{found:?}");
}

/// GRPO with answers of 512 tokens to prompts of 512.
const GRPO: &str = r#"task=grpo rewards=[{"expression":"1"}]"#;
const REWARD_MODEL: &str = r#"rewards=[{"model":"r"}]"#;

/// Returns a prepared recipe of QLoRA on Llama-2-7B.
fn online(keys: &str) -> (Sizer, Recipe) {
    let sizer = ours("llama-2-7b");
    let recipe = prepared(&sizer, "m", &format!("{QLORA} {GRPO} {keys}")).0;
    (sizer, recipe)
}

/// Returns the recipe of [`online`] with whole micro-batches and rollouts.
fn undivided(keys: &str) -> (Sizer, Recipe) {
    online(&format!("gradient_checkpointing=true {keys}"))
}

#[test]
fn the_larger_of_rollout_and_step_is_the_peak() {
    let of = |keys: &str| {
        let (sizer, recipe) = undivided(keys);
        let (rollout, step) = sizer.phases(&recipe).unwrap();
        assert_eq!(sizer.size(&recipe).total(), rollout.estimate.total().max(step), "{keys}");
        (rollout, step)
    };
    let (rollout, step) = of("per_device_train_batch_size=1 gradient_accumulation_steps=64");
    // A token takes 512 KiB. Eight prompts are held once each, and an answer has two spare blocks.
    let tokens = 8 * 512 + 64 * (512 + 2 * KV_BLOCK_TOKENS as u64);
    assert_eq!(rollout.cache, ByteSize(tokens << 19));
    assert!(rollout.estimate.total() > step);
    let (rollout, step) = of("per_device_train_batch_size=8 max_num_seqs=1");
    assert!(rollout.estimate.total() < step);

    // Eight answers to one prompt are 4,615 tokens.
    let supervised = |tokens: u64| {
        let keys = format!(
            "{QLORA} per_device_train_batch_size=5 gradient_accumulation_steps=2 max_length={tokens}"
        );
        prepared(&ours("llama-2-7b"), "m", &keys).1.total()
    };
    assert_eq!(step, supervised(923));
}

#[test]
fn other_models_are_adapters_unless_the_policy_changes_its_base() {
    let of = |keys: &str| {
        let (sizer, recipe) = online(keys);
        sizer.phases(&recipe).unwrap().0.estimate
    };
    let plain = of("");
    // Rank 16 on all linear layers.
    let adapter = 4 * 39_976_960;
    let more = |keys: &str| (of(keys).adapter.0 - plain.adapter.0) as f64 / adapter as f64;
    assert_eq!([more("beta=0.1"), more("init_adapter=a")], [0.0; 2]);
    assert_eq!([more("beta=0.1 init_adapter=a"), more(REWARD_MODEL)], [1.0; 2]);
    assert_eq!([more("task=ppo"), more(&format!("task=ppo {REWARD_MODEL}"))], [1.0, 2.0]);
    assert_eq!(of("task=ppo").optimizer.0, 2 * plain.optimizer.0);
    for (rank, reward) in [(4, adapter), (64, 4 * adapter)] {
        let [with, without] = [REWARD_MODEL, ""].map(|keys| of(&format!("r={rank} {keys}")));
        assert_eq!(with.adapter.0 - without.adapter.0, reward);
    }
    assert_eq!(of("beta=0.1").weights, plain.weights);

    let full = |keys: &str| {
        let sizer = ours("llama-3.2-1b");
        prepared(&sizer, "m", &format!("{FULL} {GRPO} {keys}")).1.estimate.weights.0
    };
    assert_eq!(full("beta=0.1"), 2 * full(""));
}

#[test]
fn advice_shrinks_rollout_and_step() {
    let advice = |keys: &str, gib| {
        let (sizer, recipe) = undivided(keys);
        let fit = Fit::of(&sizer, &recipe, &sizer.size(&recipe), gpu("a GPU", gib));
        let changes = fit.changes.unwrap();
        let after = sizer.size(&changed(&sizer, &recipe, &changes).unwrap());
        assert!(after.total() <= fit.gpu.usable(), "{keys}");
        changes.into_iter().map(Change::keys).collect::<Vec<_>>()
    };
    let single = "per_device_train_batch_size=1 gradient_accumulation_steps";
    assert_eq!(advice(&format!("{single}=64"), 10), ["max_num_seqs: 8"]);
    let smaller =
        "per_device_train_batch_size: 8, gradient_accumulation_steps: 4, steps_per_generation: 8";
    let mut both = advice("per_device_train_batch_size=32 steps_per_generation=2", 10);
    both.sort();
    assert_eq!(both, ["max_num_seqs: 8", smaller]);
    for (keys, key) in [("", "max_completion_length"), ("task=ppo", "response_length")] {
        let keys = format!("{keys} {single}=8 max_num_seqs=1 {key}=3584");
        assert_eq!(advice(&keys, 7)[0], "activation_offloading: true");
        let found = advice(&format!("{keys} activation_offloading=false"), 7);
        assert!(found.last().unwrap().starts_with(key), "{found:?}");
    }
}

#[test]
fn the_most_rows_of_a_divided_run_are_those_of_one_pass() {
    let rows = |(sizer, recipe): (Sizer, Recipe)| {
        most_rows(&sizer, &recipe, gpu("a GPU", 10).usable()).unwrap()
    };
    let keys = "per_device_train_batch_size=8 max_num_seqs=2 max_prompt_length=512";
    assert_eq!(rows(online(keys)), rows(undivided(keys)));
}

#[test]
fn limits_keep_groups_whole_and_answers_as_long() {
    let (sizer, recipe) =
        undivided("per_device_train_batch_size=8 max_num_seqs=2 max_prompt_length=512");
    let rows = |gib| most_rows(&sizer, &recipe, gpu("a GPU", gib).usable());
    assert_eq!([rows(4), rows(7), rows(10)], [None, Some(4), Some(8)]);
    let space = gpu("a GPU", 10).usable();
    let length = longest_length(&sizer, &recipe, space).unwrap();
    let need = |length| {
        let (sizer, recipe) = undivided(&format!("max_num_seqs=2 max_length={length}"));
        sizer.size(&recipe).total()
    };
    assert!(need(length) <= space && space < need(length + 64), "{length}");
}

#[test]
fn rollouts_under_torch_are_refused() {
    let refused = torch("llama-2-7b").prepare(recipe("m", GRPO)).unwrap_err().to_string();
    assert!(refused.contains("`task` is `grpo`"), "{refused}");
}

#[test]
fn huge_runs_are_refused_and_huge_sizes_saturate() {
    let sizer = torch("llama-2-70b");
    let monstrous = recipe("llama-2-70b", "per_device_train_batch_size=65536 max_length=65536");
    let refused = sizer.prepare(monstrous).unwrap_err().to_string();
    assert!(refused.contains("tokens at a time"), "{refused}");
    let refused = sizer.prepare(recipe("m", "target_modules=[\"q_prj\"]")).unwrap_err().to_string();
    assert!(refused.contains("`target_modules` is `q_prj`"), "{refused}");
    let mut need = sizer.size(&sizer.prepare(recipe("m", "max_length=64")).unwrap());
    need.estimate.logits = ByteSize(u64::MAX);
    assert_eq!(need.total(), ByteSize(u64::MAX));
}

#[test]
fn offloading_is_advised_before_shorter_rows() {
    let sizer = ours("llama-3.1-8b");
    let advice = |keys: &str| {
        let (recipe, need) = prepared(&sizer, "m", &format!("{QLORA} max_length=16384 {keys}"));
        Fit::of(&sizer, &recipe, &need, gpu("a GPU", 12)).changes.unwrap()
    };
    assert_eq!(advice("per_device_train_batch_size=1"), [Change::ActivationOffloading]);
    let one_row = Change::MicroBatch { rows: 1, accumulation: 2 };
    assert_eq!(
        advice("per_device_train_batch_size=2 gradient_checkpointing=false"),
        [Change::GradientCheckpointing, one_row, Change::ActivationOffloading]
    );
    let found = advice("activation_offloading=false");
    assert!(
        matches!(found[..], [Change::MicroBatch { rows: 1, .. }, Change::Length(_)]),
        "{found:?}"
    );
}

#[test]
fn host_memory_has_inputs_embedding_and_paged_states() {
    let host = |model, keys: &str| {
        let keys = format!("{QLORA} per_device_train_batch_size=1 max_length=1000 {keys}");
        let host = ours(model).host(&recipe("m", &keys));
        [host.activations.0, host.embedding.0, host.optimizer.0]
    };
    let (on, input) = ("activation_offloading=true", 1000 * 4096 * 4);
    assert_eq!(host("llama-3.1-8b", ""), [0; 3]);
    assert_eq!(host("llama-3.1-8b", on), [32 * input, 128_256 * 4096 * 2, 0]);
    assert_eq!(
        host("llama-3.1-8b", &format!("{on} task=dpo layers_to_transform=[30]"))[0],
        4 * input
    );
    assert_eq!(host("llama-3.1-8b", "optim=paged_adamw_32bit"), [0, 0, 8 * 41_943_040]);
    assert_eq!(host("llama-3.2-1b", on)[1], 0, "the head reads a tied embedding");
}

#[test]
fn offloaded_rows_are_longer_than_those_in_unsloths_table() {
    let sizer = ours("llama-3.1-8b");
    let keys = "r=32 optim=adamw_8bit per_device_train_batch_size=1 activation_offloading=true";
    let recipe = prepared(&sizer, "m", &format!("{QLORA} {keys}")).0;
    // CUDA's totals of an RTX 3070, 5070, 5080 and 4090.
    for (mib, tokens) in [(7_827, 4_000), (11_746, 24_000), (15_842, 41_000), (24_084, 80_000)] {
        let longest = longest_length(&sizer, &recipe, gpu_of_mib(mib).usable());
        assert!(longest >= Some(tokens), "{longest:?} in {mib} MiB");
    }
}
