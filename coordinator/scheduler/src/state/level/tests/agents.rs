//! A job goes only to agents whose version reads it.

use fleetune_shared::{
    AgentName, Artifact, ArtifactFile, ArtifactKind, BlobHash, ByteSize, Device, EvalSpec, Gpu,
    Input, InputRole, JobId, JobSpec, ModelSpec, Offer, RewardPermissions, Work,
};

use super::{assume, job, submit};
use crate::placement::{Policy, plan};
use crate::state::jobs::host_need::HostNeed;
use crate::state::{Addition, Command, Reply, State, Submitted};
use crate::{Liveness, explain};

const NEW_KEY: &str = "lora_dropout: 0.1";
const TOO_OLD: &str = "runs Fleetune 0.1.0, which cannot read `lora_dropout`; upgrade it to 0.9.0";

fn offer(device: Device, gib: u64) -> Offer {
    let vram_bytes_total = ByteSize(gib << 30);
    let gpu = Gpu { name: "GPU".into(), vram_bytes_total, compute_capability: None, device };
    Offer { trains_online: true, ..Offer::of(gpu) }
}

struct Fleet(State, Liveness);

impl Fleet {
    fn new() -> Self {
        assume(&[&["recipe.lora_dropout"]]);
        Self(State::default(), Liveness::default())
    }

    fn join(&mut self, name: &str, version: &str, gib: u64) {
        self.join_with(Device::Cpu, name, version, gib);
    }

    fn join_with(&mut self, device: Device, name: &str, version: &str, gib: u64) {
        self.join_offering(name, version, offer(device, gib));
    }

    fn join_offering(&mut self, name: &str, version: &str, offer: Offer) {
        let agent: AgentName = name.parse().unwrap();
        self.1.connected.insert(agent.clone());
        let (active, version, now_ms) = (Vec::new(), version.into(), self.0.clock_ms() + 1);
        let key_hash = [1; 32];
        let join = Command::Join { agent, key_hash, instance: 1, offer, active, version, now_ms };
        self.0.apply(join).reply.unwrap();
    }

    /// Applies one plan, and returns the agent of each job.
    fn place(&mut self) -> Vec<Option<&str>> {
        for command in plan(&self.0, &self.1, Policy { lease_ms: 1000 }, self.0.clock_ms()) {
            self.0.apply(command).reply.unwrap();
        }
        self.0.jobs().map(|job| Some(job.lease()?.agent.as_str())).collect()
    }
}

#[test]
fn a_job_waits_for_a_newer_agent_and_blocks_no_other() {
    let mut fleet = Fleet::new();
    fleet.0.apply(submit(vec![job(NEW_KEY), job("")]));
    fleet.join("old", "0.1.0", 6);
    fleet.0 = serde_json::from_str(&serde_json::to_string(&fleet.0).unwrap()).unwrap();
    let (agent, vram_bytes) = ("old".parse().unwrap(), ByteSize(1));
    let stale = Command::Assign { job: JobId(1), agent, vram_bytes, now_ms: 2 };
    assert!(fleet.0.apply(stale).reply.is_err());
    assert_eq!(fleet.place(), [None, Some("old")]);
    let why = explain::job(&fleet.0, &fleet.1, fleet.0.job(JobId(1)).unwrap()).summary;
    assert_eq!(why, format!("`old` is large enough but {TOO_OLD}"));
    fleet.join("new", "0.9.0", 6);
    assert_eq!(fleet.place(), [Some("new"), Some("old")]);
}

#[test]
fn a_partial_reference_waits_for_an_agent_that_can_add_to_it() {
    let mut fleet = Fleet::new();
    fleet.0.apply(submit(vec![job("task: dpo"), job("task: dpo")]));
    for (id, name) in [(1, "partial_reference.safetensors"), (2, "reference.safetensors")] {
        let name = name.to_owned().try_into().unwrap();
        let files = vec![ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) }];
        let checkpoint = Artifact { kind: ArtifactKind::Checkpoint, step: 1, files };
        fleet.0.change(JobId(id), |job| job.checkpoint = Some(checkpoint));
    }
    fleet.join("old", "0.5.0", 6);
    assert_eq!(fleet.place(), [None, Some("old")]);
    let why = explain::job(&fleet.0, &fleet.1, fleet.0.job(JobId(1)).unwrap()).summary;
    assert!(why.ends_with("`partial_reference.safetensors`; upgrade it to 0.6.0"), "{why}");
    fleet.join("new", "0.6.0", 6);
    assert_eq!(fleet.place(), [Some("new"), Some("old")]);
}

#[test]
fn a_refusal_names_the_key_and_the_agent() {
    let mut fleet = Fleet::new();
    for (name, version, gib) in [("old", "0.1.0", 6), ("small", "0.9.0", 2)] {
        fleet.join(name, version, gib);
        let reply = fleet.0.clone().apply(submit(vec![job(NEW_KEY), job("")])).reply;
        let Ok(Reply::Submitted(outcomes)) = reply else { panic!("{reply:?}") };
        let [Submitted::Refused(why), Submitted::Accepted(_)] = &outcomes[..] else {
            panic!("{outcomes:?}")
        };
        let expected = format!("no agent can run `job`: `old` is large enough but {TOO_OLD}");
        assert_eq!(why.summary, expected);
    }
}

#[test]
fn an_agent_that_returns_with_an_older_version_loses_its_assignment() {
    let mut fleet = Fleet::new();
    fleet.join("one", "0.9.0", 6);
    fleet.0.apply(submit(vec![job(NEW_KEY)]));
    for (version, agent) in [("0.9.0", Some("one")), ("0.1.0", None), ("0.9.0", Some("one"))] {
        fleet.join("one", version, 6);
        assert_eq!(fleet.place(), [agent]);
        assert_eq!(fleet.place(), [agent]);
    }
}

#[test]
fn versions_compare_by_their_numbers() {
    assume(&[&["recipe.lora_dropout"]]);
    let key = Addition::in_job(&job(NEW_KEY)).unwrap();
    assert!(["0.9.0", "0.10.0", "1.0.0+lab"].iter().all(|version| key.is_read_by(version)));
    assert!(!["", "test", "1", "0.1.0", "0.8.11"].iter().any(|version| key.is_read_by(version)));
}

#[test]
fn layers_of_other_families_need_an_agent_that_passes_over_them() {
    let mut fleet = Fleet::new();
    let jobs = ["target_modules: [q_proj, in_proj]", "target_modules: [q_proj]"].map(job);
    fleet.0.apply(submit(jobs.into()));
    fleet.join("old", "0.1.0", 6);
    assert_eq!(fleet.place(), [None, Some("old")]);
    fleet.join("new", "0.4.0", 6);
    assert_eq!(fleet.place(), [Some("new"), Some("old")]);
}

#[test]
fn online_rl_gives_older_agents_only_the_estimate_of_whole_micro_batches() {
    let config = fleetune_estimate::known_config("qwen3-8b").unwrap();
    let keys = "task: grpo\nrewards: [{expression: '1'}]\nload_in_4bit: true\ndtype: bfloat16\n\
        per_device_train_batch_size: 32\nmax_prompt_length: 64\nmax_completion_length: 512";
    let grpo = JobSpec { model: ModelSpec::from_hf_config(&config).unwrap(), ..job(keys) };
    let mut fleet = Fleet::new();
    fleet.join_with(Device::Cuda, "new", "0.8.0", 10);
    fleet.join_with(Device::Cuda, "small", "0.7.0", 12);
    fleet.join_with(Device::Cuda, "old", "0.7.0", 24);
    let divided = fleet.0.with_defaults(grpo.clone()).unwrap();
    // Now more GPUs hold whole micro-batches than can divide them.
    fleet.join_with(Device::Cuda, "old-too", "0.7.0", 32);
    let undivided = fleet.0.with_defaults(grpo).unwrap();
    let gib = |spec: &JobSpec| spec.vram_bytes_needed(Device::Cuda).unwrap().0 >> 30;
    assert_eq!([&divided, &undivided].map(gib), [8, 18]);

    fleet.0.apply(submit(vec![divided.clone(), divided, undivided])).reply.unwrap();
    assert_eq!(fleet.place(), [Some("new"), None, Some("old")]);
}

#[test]
fn a_set_of_labels_needs_an_agent_that_has_the_filter() {
    let rules = super::super::table::FOR_AGENTS;
    let is_new = |source: &str| {
        let job = job(&format!("completion_template: '{source}'"));
        rules.iter().any(|rule| rule.level == 3 && (rule.applies)(&job))
    };
    assert_eq!(["{{ tags | labels }}", "{{ labels }}"].map(is_new), [true, false]);
}

#[test]
fn new_families_need_their_level_as_bases_and_as_reward_models() {
    let of_4 = ["gpt2", "gpt_neox", "olmo2", "phi"].map(|it| (it, 4));
    let others = [("phi3", 2), ("gpt_neox_sequential", 5), ("qwen4_text", 5)];
    for (family, level) in of_4.into_iter().chain(others) {
        let mut base = job("");
        base.model.model_type = family.into();
        let rewards = serde_json::json!([{"model": "r", "config": base.model}]);
        for spec in [base, job(&format!("task: grpo\nrewards: {rewards}"))] {
            // Any whole reward model needs level 2.
            assert_eq!(Addition::level_of(Addition::in_job(&spec)).max(2), level, "{family}");
        }
    }
}

#[test]
fn python_as_a_program_keeps_its_level() {
    let is_new = |it| Addition::in_job(&job(&format!("task: grpo\nrewards: [{it}]"))).is_some();
    assert_eq!(["{python: 'a.py:f'}", "{command: [python, a.py]}"].map(is_new), [true, false]);
}

#[test]
fn text_scores_as_rewards_have_level_3_in_any_spelling() {
    for entry in ["ROUGE-L", "sacrebleu", "{rougelsum: gold, weight: 2}", "normalised_match"] {
        let spec = job(&format!("task: grpo\nrewards: [{entry}]"));
        assert_eq!(Addition::level_of(Addition::in_job(&spec)), 3, "{entry}");
    }
}

#[test]
fn modules_and_files_of_a_python_function_need_an_agent_of_level_3() {
    let with = |entry: &str| job(&format!("task: grpo\nrewards: [{{python: 'a.py:f', {entry}}}]"));
    let name = "python/0a/file/util.py".to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
    let inputs = vec![Input { role: InputRole::Reward, file }];
    let imports = JobSpec { inputs, ..with("name: f") };
    let specs = [with("name: files"), with("files: [a.db]"), imports];
    assert_eq!(specs.map(|it| Addition::level_of(Addition::in_job(&it))), [2, 3, 3]);
}

#[test]
fn encoders_need_an_agent_of_level_4_and_host_memory() {
    let level = |spec: &JobSpec| Addition::level_of(Addition::in_job(spec));
    for list in ["task: grpo\nrewards", "test_split_size: 2\nscorers"] {
        let entries = ["model: a, label: b", "similarity: a", "chrf: label, name: similarity"];
        assert_eq!(entries.map(|it| level(&job(&format!("{list}: [{{{it}}}]")))), [4, 4, 3]);
    }
    let name = "0a/encoder/model.safetensors".to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(100 << 20) };
    let inputs = vec![Input { role: InputRole::Reward, file }];
    let spec = JobSpec { work: Work::Eval(EvalSpec::default()), inputs, ..job("") };
    assert_eq!(level(&spec), 4);
    assert_eq!(HostNeed::of(&spec).on(Device::Cuda, None), ByteSize(456 << 20));
}

#[test]
fn scorers_need_an_agent_of_level_3() {
    let trains = job("test_split_size: 2\nscorers: [json]");
    let name = "eval_scorers.json".to_owned().try_into().unwrap();
    let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
    let (work, inputs) =
        (Work::Eval(EvalSpec::default()), vec![Input { role: InputRole::Data, file }]);
    for spec in [trains, JobSpec { work, inputs, ..job("") }] {
        let addition = Addition::in_job(&spec).unwrap();
        assert!(addition.is_read_by("0.5.0") && !addition.is_read_by("0.4.0"), "{addition}");
    }
}

#[test]
fn an_inherited_prompt_format_needs_an_agent_that_reads_it() {
    for (role, name, agent) in [
        (InputRole::Model, "prompt_format.json", None),
        (InputRole::Adapter, "prompt_format.json", None),
        (InputRole::Adapter, "recipe_template.jinja", None),
        (InputRole::Data, "prompt_format.json", Some("old")),
        (InputRole::Reward, "template-added/=t.jinja", Some("old")),
    ] {
        let (mut fleet, name) = (Fleet::new(), name.to_owned().try_into().unwrap());
        let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
        fleet.0.apply(submit(vec![JobSpec { inputs: vec![Input { role, file }], ..job("") }]));
        fleet.join("old", "0.1.0", 6);
        assert_eq!(fleet.place(), [agent], "{role:?}");
        fleet.join("new", "0.4.0", 6);
        assert_eq!(fleet.place(), [agent.or(Some("new"))]);
    }
}

#[test]
fn rows_in_markdown_need_an_agent_of_level_6() {
    let level = |(role, name): (InputRole, &str)| {
        let name = name.to_owned().try_into().unwrap();
        let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
        let spec = JobSpec { inputs: vec![Input { role, file }], ..job("") };
        Addition::level_of(Addition::in_job(&spec))
    };
    let (data, model) = (InputRole::Data, InputRole::Model);
    assert_eq!([(data, "0/0/a.MD"), (data, "0/0/a.txt"), (model, "a.md")].map(level), [6, 1, 1]);
    assert_eq!([(data, "a.md.zst"), (data, "a.md/b.gz")].map(level), [6, 1]);
}

#[test]
fn options_for_plain_text_and_tools_need_an_agent_of_level_6() {
    use serde_json::json;
    let level = |options| {
        let input = |(name, _): (&str, _)| {
            let name = name.to_owned().try_into().unwrap();
            let file = ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) };
            Input { role: InputRole::Data, file }
        };
        let files = fleetune_shared::eval_files::eval_setting_files(Some(options), &[], false);
        let inputs = files.into_iter().map(input).collect();
        let spec = JobSpec { work: Work::Eval(EvalSpec::default()), inputs, ..job("") };
        let evaluation = fleetune_shared::job_evaluation::JobEvaluation::of_spec(&spec).unwrap();
        assert_eq!((evaluation.setting_files().count(), evaluation.rows().count()), (1, 0));
        Addition::level_of(Addition::in_job(&spec))
    };
    let options = [json!({"limit": 1}), json!({"sample_by": "line"}), json!({"block_tokens": 9})];
    assert_eq!(options.map(level), [2, 6, 6]);
    assert_eq!(level(json!({"tools": {"tools": ["db.py:query"]}})), 6);
}

#[test]
fn a_job_with_tools_goes_only_to_an_agent_of_level_6_that_allows_python() {
    for keys in ["tools: ['db.py:query']", "task: grpo\nenvironment_factory: env.py:Game"] {
        let mut fleet = Fleet(State::default(), Liveness::default());
        fleet.0.apply(submit(vec![job(keys)]));
        for (name, version, python) in [("old", "0.7.0", true), ("closed", "0.8.0", false)] {
            fleet.join_offering(
                name,
                version,
                Offer { allowed_rewards: allowing(python), ..offer(Device::Cpu, 6) },
            );
            assert_eq!(fleet.place(), [None], "{name}");
        }
        fleet.join_offering(
            "open",
            "0.8.0",
            Offer { allowed_rewards: allowing(true), ..offer(Device::Cpu, 6) },
        );
        assert_eq!(fleet.place(), [Some("open")]);
    }
}

fn allowing(python: bool) -> RewardPermissions {
    RewardPermissions { python, ..RewardPermissions::default() }
}

#[test]
fn the_format_of_a_newer_result_needs_an_agent_of_its_level() {
    let hashes = fleetune_shared::result_files::TRAINED_PROMPTS_FILE;
    let level = |role: InputRole, names: &[&str]| {
        let input = |name: &&str| {
            let name = (*name).to_owned().try_into().unwrap();
            Input { role, file: ArtifactFile { name, blob: BlobHash([1; 32]), bytes: ByteSize(1) } }
        };
        let spec = JobSpec { inputs: names.iter().map(input).collect(), ..job("") };
        Addition::level_of(Addition::in_job(&spec))
    };
    for role in [InputRole::Model, InputRole::Adapter] {
        assert_eq!(level(role, &["prompt_format.json", hashes]), 3);
        assert_eq!(level(role, &["prompt_format.json"]), 2);
        assert_eq!(level(role, &[hashes]), 1);
    }
}

#[test]
fn the_usual_format_of_a_chat_model_needs_no_newer_agent() {
    use InputRole::{Adapter, Model};
    use fleetune_shared::MergeSpec;
    const CHAT: &str = "{\n  \"style\": \"chat\",\n  \"dataset_format\": \"auto\",\n  \
        \"assistant_only_loss\": true,\n  \"completion_only_loss\": true\n}\n";
    const OF_RECIPE: &str =
        r#"{"dataset_format":"auto","assistant_only_loss":true,"completion_only_loss":true}"#;
    let input = |role, name: &str, text: &str| {
        let (name, blob) = (name.to_owned().try_into().unwrap(), blake3::hash(text.as_bytes()));
        Input { role, file: ArtifactFile { name, blob: BlobHash(blob.into()), bytes: ByteSize(1) } }
    };
    let works = [
        job("").work,
        Work::Eval(EvalSpec::default()),
        Work::Merge(MergeSpec { adapter_of: None }),
    ];
    for (format, name, text, expected) in [
        (CHAT, "chat_template.jinja", "base", [false; 3]),
        (&CHAT.replace("\n}", ",\n  \"plain_prompts\": false\n}"), "README.md", "", [false; 3]),
        (OF_RECIPE, "adapter_config.json", "", [false; 3]),
        (CHAT, "recipe_template.jinja", "base", [false; 3]),
        (CHAT, "chat_template.jinja", "own", [true, false, false]),
        (CHAT, "tokenizer.json", "own", [true; 3]),
        (&CHAT.replace("chat", "plain"), "chat_template.jinja", "base", [true; 3]),
    ] {
        let inputs = [
            input(Model, "chat_template.jinja", "base"),
            input(Adapter, "prompt_format.json", format),
            input(Adapter, name, text),
        ];
        let jobs = works.clone().map(|work| JobSpec { work, inputs: inputs.to_vec(), ..job("") });
        assert_eq!(
            jobs.each_ref().map(super::super::format::is_missed),
            expected,
            "{format} {name}"
        );
    }
}

#[test]
fn a_packed_checkpoint_needs_agents_and_coordinators_of_level_6() {
    let with_base = |quantization: &str| {
        let mut config = job("").model.to_hf_config();
        config["quantization_config"] = serde_json::from_str(quantization).unwrap();
        JobSpec { model: ModelSpec::from_hf_config(&config.to_string()).unwrap(), ..job("") }
    };
    let levels = |spec: JobSpec| {
        let in_job = Addition::in_job(&spec);
        let in_entry = Addition::in_entry(&serde_json::to_string(&submit(vec![spec])).unwrap());
        [in_job, in_entry].map(Addition::level_of)
    };
    let fp8 = r#"{"quant_method": "compressed-tensors", "format": "float-quantized",
        "config_groups": {"g": {"targets": ["Linear"], "weights": {"type": "float", "num_bits": 8}}}}"#;
    for quantization in [r#"{"quant_method": "awq"}"#, r#"{"quant_method": "gptq"}"#, fp8] {
        let name = Addition::in_job(&with_base(quantization)).unwrap().to_string();
        assert!(name.contains("a checkpoint of AWQ, GPTQ or compressed-tensors"), "{name}");
        assert_eq!(levels(with_base(quantization)), [6, 6]);
    }
    let skipping = r#"{"load_in_4bit": true, "llm_int8_skip_modules": ["embed_tokens", "mlp"]}"#;
    assert_eq!(levels(with_base(skipping)), [1, 1]);
}
