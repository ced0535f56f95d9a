//! Sizes of decoders for the memory that they may use.

use fleetune_estimate::run_plan::estimate_undivided;
use fleetune_estimate::task_decoder::TaskDecoder;
use fleetune_estimate::{EvalSizing, RunDecoders, ServerSizing, estimate_training, known_config};
use fleetune_shared::{ByteSize, DecodeLimits, Device, ModelSpec, Recipe};

const GIB: u64 = 1 << 30;

fn model(name: &str) -> ModelSpec {
    ModelSpec::from_hf_config(&known_config(name).unwrap()).unwrap()
}

fn sizes(limits: DecodeLimits) -> [usize; 3] {
    [limits.cache_tokens, limits.batch_tokens, limits.sequences]
}

#[test]
#[ignore = "slow"]
fn a_server_grows_with_its_memory_until_its_answers_have_all_they_can_use() {
    let sizing = ServerSizing::default();
    for (name, pass) in [
        ("llama-3.1-8b", 512),
        ("qwen2.5-0.5b", 2048),
        ("qwen3.5-4b", 768),
        ("gemma-4-e4b", 768),
        ("gpt-oss-20b", 2048),
    ] {
        let model = model(name);
        let (least, usual) =
            (sizing.on_gpu(&model, ByteSize(0)), sizing.usual(&model, Device::Cuda));
        let mut before = least;
        for memory in (1..=48).map(|step| step * step * GIB / 16) {
            let limits = sizing.on_gpu(&model, ByteSize(memory));
            let has_grown = limits.cache_tokens > usual.cache_tokens;
            let allowed = if has_grown { memory / 10 * 9 } else { memory };
            assert!(limits == least || sizing.need(&model, &limits).0 <= allowed, "{name}");
            assert!(sizes(before).iter().zip(sizes(limits)).all(|(a, b)| *a <= b), "{name}");
            before = limits;
        }
        assert_eq!(sizes(before), [64 * (8192 + 16), pass, 64], "{name}");
    }
}

#[test]
fn recurrent_states_follow_the_memory() {
    let (sizing, model) = (ServerSizing::default(), model("qwen3.5-4b"));
    let answers = |gib| sizing.on_gpu(&model, ByteSize(gib * GIB)).sequences;
    assert_eq!([8, 16, 24].map(answers), [4, 64, 64]);
    assert!((21..64).contains(&answers(14)));
    assert_eq!(sizes(sizing.usual(&model, Device::Cpu)), [8192, 128, 20]);
}

#[test]
fn given_limits_stay_and_the_others_follow_them() {
    let model = model("qwen3.5-4b");
    let of = |gib, [context, cache, batch, sequences]: [Option<usize>; 4]| {
        let mut sizing = ServerSizing::default();
        (sizing.context_tokens, sizing.cache_tokens) = (context, cache);
        (sizing.batch_tokens, sizing.sequences) = (batch, sequences);
        let limits = sizing.on_gpu(&model, ByteSize(gib * GIB));
        (limits.context_tokens, sizes(limits))
    };
    for gib in [0, 10, 80] {
        assert_eq!(of(gib, [100, 99_999, 7, 33].map(Some)), (100, [99_999, 7, 33]));
    }
    assert_eq!(of(24, [None, Some(1000), None, None]), (1000, [1000, 768, 64]));
    assert_eq!(of(24, [Some(512), None, None, Some(2)]), (512, [2 * 528, 768, 2]));
    assert_eq!(of(0, [Some(100_000), None, None, None]), (100_000, [100_000, 512, 4]));
    assert_eq!(of(24, [None, None, None, Some(1 << 30)]).1, [8192, 512, 1 << 30]);
}

#[test]
fn an_evaluation_takes_only_what_its_answers_can_use() {
    let model = model("llama-3.2-3b");
    let of = |answers| {
        EvalSizing::new(&model, None, Device::Cuda, answers, 1024).limits(Some(ByteSize(24 * GIB)))
    };
    assert_eq!([0, 3, 500].map(|answers| of(answers).cache_tokens), [1040, 3 * 1040, 64 * 1040]);
}

#[test]
fn a_generation_reserves_memory_for_an_adapter_only_if_it_has_one() {
    let model = model("llama-3.1-8b");
    let [without, with, scored] = ["", "init_adapter: a", "rewards: [{model: r}]"].map(|key| {
        let text = format!("model_name_or_path: m\ndataset_name: d\ntask: generate\n{key}");
        estimate_training(&model, &Recipe::read(&text).unwrap(), Device::Cuda)
    });
    assert_eq!([without.adapter, with.adapter], [ByteSize(0), ByteSize(896 << 20)]);
    assert_eq!(with.total().0 - without.total().0, with.adapter.0);
    assert!(scored.adapter > with.adapter);
}

#[test]
fn the_decoders_of_a_run_depend_on_memory_only_below_its_undivided_estimate() {
    let text = "model_name_or_path: m\ndataset_name: d\ntask: grpo\nrewards: [{expression: '1'}]\n\
        dtype: bfloat16\nmax_prompt_length: 768\nmax_completion_length: 256\n\
        gradient_accumulation_steps: 64\nper_device_eval_batch_size: 32";
    for name in ["qwen2.5-0.5b", "llama-2-7b", "qwen3.5-4b"] {
        let model = model(name);
        let recipe = Recipe::read(text).unwrap().fit_model(&model).unwrap();
        let generation = recipe.objective.online().unwrap().generation;
        let whole = generation.cache_tokens(768, model.shares_prefixes());
        let estimate = estimate_undivided(&model, &recipe, Device::Cuda).total();
        let run = |device, memory| RunDecoders::new(&model, &recipe, device, memory);
        let of = |memory| {
            let run = run(Device::Cuda, memory);
            [run.rollout(&generation, 768), run.tasks(100, 1024)]
        };
        let need = |limits| run(Device::Cuda, None).estimate(&limits).total();
        let [rollout, tasks] = of(None);
        assert_eq!([estimate, ByteSize(80 * GIB)].map(|it| of(Some(it))), [[rollout, tasks]; 2]);
        assert!(rollout.sequences == 64 && rollout.cache_tokens >= whole, "{name}");
        assert!(tasks.cache_tokens > 4096 && need(tasks).max(need(rollout)) <= estimate, "{name}");

        let short = ByteSize(need(DecodeLimits { cache_tokens: whole, ..rollout }).0 - GIB / 8);
        let [smaller, _] = of(Some(short));
        assert!(need(smaller) <= short && (2..64).contains(&smaller.sequences), "{name}");
        let on_cpu = run(Device::Cpu, Some(ByteSize(0))).rollout(&generation, 768);
        assert_eq!(sizes(on_cpu), [whole, 512, 64]);
    }
}

#[test]
fn the_decoders_of_a_run_do_not_depend_on_where_it_keeps_activations() {
    let text = "model_name_or_path: m\ndataset_name: d\ntask: grpo\nrewards: [{expression: '1'}]\n\
        load_in_4bit: true\nmax_prompt_length: 3840\nmax_completion_length: 256\n\
        gradient_accumulation_steps: 64\nmax_num_seqs: 16\nper_device_eval_batch_size: 32";
    for model in ["qwen2.5-0.5b", "llama-3.1-8b"].map(model) {
        let limits = [
            "",
            "activation_offloading: true",
            "gradient_checkpointing: none",
            "gradient_checkpointing: block\nactivation_offloading: false",
        ]
        .map(|keys| {
            let recipe = Recipe::read(&format!("{text}\n{keys}")).unwrap();
            let generation = recipe.objective.online().unwrap().generation;
            let estimate = estimate_undivided(&model, &recipe, Device::Cuda).total();
            let run = RunDecoders::new(&model, &recipe, Device::Cuda, Some(estimate));
            let limits = [run.rollout(&generation, 3840), run.tasks(100, 4096)];
            assert!(limits.iter().all(|it| run.estimate(it).total() <= estimate), "{keys}");
            limits
        });
        assert_eq!(limits, [limits[0]; 4]);
    }
}

#[test]
fn the_tasks_of_8b_fill_an_rtx_3080_unless_the_recipe_has_a_size() {
    let (model, memory) = (model("llama-3.1-8b"), ByteSize(9 * GIB + GIB / 4));
    let recipe = |keys: &str| {
        let common = "model_name_or_path: m\ndataset_name: d\nr: 16\nload_in_4bit: true\n\
            bnb_4bit_use_double_quant: true\ndtype: bfloat16\nmax_length: 1024\n\
            per_device_train_batch_size: 1\npredict_with_generate: true";
        Recipe::read(&format!("{common}\n{keys}")).unwrap()
    };
    let open = recipe("test_split_size: 100");
    let decoder = TaskDecoder::of(&model, &open, Device::Cuda, 100, 1000).unwrap();
    let need = |it| RunDecoders::new(&model, &open, Device::Cuda, None).estimate(&it).total();
    let limits = decoder.limits(memory, None);
    assert!(limits.sequences == 64 && limits.cache_tokens >= 12 * 1000, "{limits:?}");
    assert!(need(limits) <= memory);
    assert_eq!(sizes(decoder.limits(ByteSize(80 * GIB), None)), [64 * 1024, 512, 64]);
    assert_eq!(decoder.limits(ByteSize(80 * GIB), Some(limits)), limits);
    let least = estimate_training(&model, &open, Device::Cuda).total();
    assert!(need(decoder.limits(least, Some(limits))) <= least);

    let few = recipe("test_split_size: 10");
    let largest = TaskDecoder::largest(&model, &few, Device::Cuda).unwrap();
    assert_eq!(sizes(largest.limits(ByteSize(80 * GIB), None)), [10 * 1040, 512, 10]);

    let given = recipe("test_split_size: 100\nper_device_eval_batch_size: 8");
    assert!(TaskDecoder::of(&model, &given, Device::Cuda, 100, 1000).is_none());
    assert!(TaskDecoder::of(&model, &open, Device::Cpu, 100, 1000).is_none());
}

#[test]
fn a_loop_needs_the_larger_of_a_pass_and_a_decoder_with_two_snapshots() {
    let model = model("llama-3.1-8b");
    let need = |keys: &str| {
        let common =
            "model_name_or_path: m\nr: 32\nmax_length: 2048\nload_in_4bit: true\ndtype: bfloat16";
        let recipe = Recipe::read(&format!("{common}\n{keys}")).unwrap();
        estimate_training(&model, &recipe, Device::Cuda)
    };
    let sft =
        need("dataset_name: d\nper_device_train_batch_size: 1\ngradient_accumulation_steps: 2");
    let training = need("task: loop\nmax_num_seqs: 1");
    assert!(training.total().0.abs_diff(sft.total().0) < GIB / 100, "{training:?} {sft:?}");
    assert!(need("task: loop").total().0 < 10 * GIB);

    let sampling = need("task: loop\nmax_num_seqs: 512");
    // The cache has 128 tokens for each answer, of 128 KiB each.
    assert_eq!(sampling.activations.0 / GIB, 8);
    // Adapter and gradients are f32, and each snapshot is bf16.
    assert_eq!((sampling.adapter.0, sampling.gradients), (2 * sft.adapter.0, sft.adapter));
}

#[test]
fn feed_forward_targets_are_told_from_those_of_any_mixer() {
    for name in ["llama-3.1-8b", "qwen3.5-4b", "gemma-4-e4b"] {
        let (mut mlp, mixer) = model(name).feed_forward_and_mixer_targets();
        mlp.sort();
        assert_eq!(mlp, ["down_proj", "gate_proj", "up_proj"], "{name}");
        assert!(mixer.contains(&"q_proj".into()), "{name}");
    }
}

#[test]
fn adapters_get_what_the_tensors_of_a_server_leave() {
    let sizing = ServerSizing { adapter_bytes: ByteSize(30), ..ServerSizing::default() };
    let share = |served, free| {
        sizing.adapter_memory(ByteSize(100), ByteSize(served), ByteSize(free)).map(|it| it.0)
    };
    assert_eq!([share(0, 99), share(0, 100), share(0, 200)], [None, Some(0), Some(30)]);
    assert_eq!([share(10, 109), share(10, 110)], [None, Some(10)]);
}
