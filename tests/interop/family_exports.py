"""Compares exports of the models in `fixtures/families` in llama.cpp and Ollama with transformers and PEFT."""

import json
import shutil
from dataclasses import dataclass, field
from pathlib import Path

import in_ollama
import torch
import transformers
import vocabularies
from in_llama_cpp import IDS, SIX_BLOCKS, compare, log_probabilities
from peft import LoraConfig, get_peft_model
from programs import Server, fleetune, llama_server, run
from safetensors.torch import load_file
from tokenizers import Tokenizer

FIXTURES = Path(__file__).parent.parent / "fixtures/families"
PROMPT = "Ah t"
# Its cache has f16.
TOLERANCE_OLLAMA = 1e-2
EXPERTS = ["experts.gate_up_proj", "experts.down_proj"]


@dataclass
class Case:
    fixture: str
    architecture: str
    tokenizer: str
    # Keys of the text part that make it a model that llama.cpp computes, or another variant. It then gets new weights.
    keys: dict[str, object] = field(default_factory=dict)
    # Expression for the modules of an adapter, and its parameters.
    modules: str | None = None
    parameters: list[str] | None = None
    in_ollama: bool = False

    @property
    def name(self) -> str:
        return f"{self.fixture} as {self.architecture}{' with other keys' if self.keys else ''}"


YARN = {"rope_type": "yarn", "rope_theta": 150000.0, "factor": 16.0, "original_max_position_embeddings": 256, "truncate": True}
MINISTRAL = {**YARN, "original_max_position_embeddings": 2, "beta_fast": 0.1, "beta_slow": 1e-3, "mscale": 1.0, "mscale_all_dim": 1.0, "llama_4_scaling_beta": 0.3}
ATTENTION = {"layer_types": ["attention"] * 3, "position_embedding_type": "rope"}
CASES = [
    Case("gemma3", "gemma3", "gemma", {"query_pre_attn_scalar": 16, **SIX_BLOCKS}),
    Case("gemma4", "gemma4", "gemma", modules=r".*language_model.*(_proj|per_layer_input_gate|per_layer_projection)"),
    Case("gemma4_moe", "gemma4", "gemma", modules=r".*language_model.*_proj", parameters=EXPERTS, in_ollama=True),
    Case("gemma4_unified", "gemma4", "gemma", {"final_logit_softcapping": None}),
    Case("gpt2", "gpt2", "gpt-2", modules=r".*\.c_\w+"),
    Case("gpt_neox", "gptneox", "gpt-2", modules=r".*(query_key_value|dense\w*)"),
    Case("gpt_oss", "gpt-oss", "gpt-4o", {"swiglu_limit": 7.0, "rope_parameters": YARN}, r".*_proj", EXPERTS, in_ollama=True),
    Case("granite", "granite", "dbrx"),
    Case("granite_hybrid", "granitehybrid", "dbrx", modules=r".*(q_proj|k_proj|in_proj|shared_mlp\.\w+_linear)"),
    Case("granite_hybrid", "granitemoe", "dbrx", ATTENTION),
    Case("lfm2", "lfm2", "llama-bpe", modules=r".*(_proj|w\d)"),
    Case("lfm2_moe", "lfm2moe", "llama-bpe", {"routed_scaling_factor": 1.0, "vocab_size": vocabularies.SIZE}, in_ollama=True),
    Case("ministral3", "mistral3", "tekken"),
    Case("ministral3", "mistral3", "tekken", {"rope_parameters": MINISTRAL}, in_ollama=True),
    Case("nemotron_h", "nemotron_h", "tekken", {"hybrid_override_pattern": "M-*-M"}, in_ollama=True),
    Case("nemotron_h", "nemotron_h_moe", "tekken", {"hybrid_override_pattern": "ME*EM"}),
    Case("olmo2", "olmo2", "dbrx"),
    Case("olmo3", "olmo2", "dbrx"),
    Case("phi", "phi2", "gpt-2", modules=r".*(_proj|dense|fc\d)"),
    Case("qwen3_5", "qwen35", "qwen35", {"linear_value_head_dim": 8, "linear_num_value_heads": 6}, r".*language_model.*_proj\w*"),
    Case("qwen3_5_moe", "qwen35moe", "qwen35", modules=r".*language_model.*(_proj\w*|shared_expert_gate)", parameters=EXPERTS, in_ollama=True),
    Case("qwen3_moe", "qwen3moe", "qwen2", {"mlp_only_layers": []}),
    Case("smollm3", "smollm3", "llama-bpe", {"num_hidden_layers": 5, "no_rope_layer_interval": 4, "no_rope_layers": None, "layer_types": None}),
]


def save(case: Case, folder: Path) -> transformers.PreTrainedModel:
    """Writes the model of `case` to `folder`, and returns it."""
    shutil.copytree(FIXTURES / case.fixture / "model", folder)
    config = json.loads((folder / "config.json").read_text())
    kind = getattr(transformers, config["architectures"][0])
    torch.manual_seed(0)
    if case.keys:
        config.get("text_config", config).update(case.keys)
        (folder / "config.json").write_text(json.dumps(config))
        model = kind(transformers.AutoConfig.from_pretrained(folder))
        for name, tensor in model.state_dict().items():
            if "inv_freq" not in name:
                tensor += 0.1 * torch.randn_like(tensor)
        model.save_pretrained(folder)
    return kind.from_pretrained(folder, dtype=torch.float32, attn_implementation="eager")


def last_logits(model: torch.nn.Module, ids: list[int]) -> torch.Tensor:
    return model(input_ids=torch.tensor([ids]), use_cache=False).logits[0, -1]


def check_in_ollama(case: Case, ollama: Server, folder: Path, model: transformers.PreTrainedModel) -> None:
    """Checks the most likely token after a short prompt. Ollama's sliding windows have one token more."""
    (folder / "chat_template.jinja").write_text("{{ bos_token }}{% for m in messages %}{{ m.content }}.{% endfor %}")
    fleetune("export", folder, "--out", folder / "ollama.gguf", "--type", "f32", "--modelfile", folder / "Modelfile")
    run("ollama", "create", "test", "--file", folder / "Modelfile", env=ollama.env)
    # The format makes the first token a whole character, without which Ollama reports nothing.
    answer = ollama.post("/api/generate", model="test", prompt=PROMPT, raw=True, format="json", logprobs=True, top_logprobs=1, stream=False, options=in_ollama.options(1))
    ids = Tokenizer.from_file(str(folder / "tokenizer.json")).encode(PROMPT).ids
    difference = abs(answer["logprobs"][0]["top_logprobs"][0]["logprob"] - last_logits(model, ids).log_softmax(-1).max().item())
    print(f"Ollama, {case.name}: difference of a log-probability {difference:.1e} (allowed {TOLERANCE_OLLAMA:.0e})")
    assert answer["prompt_eval_count"] == len(ids) and difference <= TOLERANCE_OLLAMA, case.name


@torch.no_grad()
def check(case: Case, ollama: Server, work: Path) -> None:
    name, folder = case.name, work / case.name
    model = save(case, folder)
    tokenizer = vocabularies.write(case.tokenizer, folder, begins_with_bos=case.tokenizer in ["gemma", "tekken", "llama-bpe"])
    summary = fleetune("export", folder, "--out", folder / "model.gguf", "--type", "f32")
    assert (summary["architecture"], summary["warnings"]) == (case.architecture, []), summary
    if case.in_ollama:
        check_in_ollama(case, ollama, folder, model)
    expected = [last_logits(model, IDS)]
    options: list[object] = []
    if case.modules:
        adapted = get_peft_model(model, LoraConfig(r=2, lora_alpha=1, init_lora_weights=False, target_modules=case.modules, target_parameters=case.parameters))
        adapted.save_pretrained(folder / "adapter")
        summary = fleetune("export", folder / "adapter", "--base", folder, "--out", folder / "adapter.gguf", "--type", "f32")
        assert any("experts.down_proj" in it for it in summary["warnings"]) == (case.fixture == "gemma4_moe"), summary
        expected.append(last_logits(adapted, IDS))
        options = ["--lora", folder / "adapter.gguf"]
    with llama_server(folder / "model.gguf", *options) as server:
        for text in vocabularies.texts(case.tokenizer):
            found = server.post("/tokenize", content=text, add_special=True)["tokens"]
            assert found == tokenizer.encode(text).ids, f"{name}: {text!r} is {found}"
        scales = [[{"id": 0, "scale": scale}] if case.modules else [] for scale in [0, 1]]
        for logits, lora, suffix in zip(expected, scales, ["", " with an adapter"], strict=False):
            compare(name + suffix, server, IDS, logits, lora=lora)
        if not case.keys:
            reference = load_file(FIXTURES / case.fixture / "reference.safetensors")
            prompt, greedy = (reference[key].flatten().tolist() for key in ["prompt_ids", "greedy_ids"])
            for count, token in enumerate(greedy):
                assert log_probabilities(server, prompt + greedy[:count], 1, lora=scales[0])[0]["id"] == token, f"{name}: greedy token {count}"


@torch.no_grad()
def check_ramp_of_gpt_oss(folder: Path) -> None:
    """Checks that with the published YaRN, llama.cpp differs from transformers only by rounding the ends of the ramp."""
    shutil.copytree(FIXTURES / "gpt_oss/model", folder)
    config, logits = json.loads((folder / "config.json").read_text()), []
    for truncate in [True, False]:
        rope = {**YARN, "factor": 32.0, "original_max_position_embeddings": 4096, "truncate": truncate}
        (folder / "config.json").write_text(json.dumps({**config, "swiglu_limit": 7.0, "max_position_embeddings": 131072, "rope_parameters": rope}))
        logits.append(last_logits(transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32, attn_implementation="eager"), IDS))
    assert (logits[0] - logits[1]).abs().max() > 1e-3
    vocabularies.write("gpt-4o", folder, begins_with_bos=False)
    assert "YaRN" in fleetune("export", folder, "--out", folder / "model.gguf", "--type", "f32")["warnings"][0]
    with llama_server(folder / "model.gguf") as server:
        compare("gpt-oss with the published ramp, rounded", server, IDS, logits[0])


def check_all(ollama: Server, work: Path) -> None:
    check_ramp_of_gpt_oss(work / "ramp")
    for case in CASES:
        check(case, ollama, work)
