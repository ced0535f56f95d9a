"""Compares the prompts that Ollama makes from Modelfiles with those of transformers."""

import json
import shutil
from pathlib import Path
from typing import Any

import torch
import vocabularies
from jinja2 import TemplateError
from peft import PeftModel
from programs import Server, fleetune, run
from transformers import AutoModelForCausalLM, AutoTokenizer, PreTrainedTokenizerBase

ROOT = Path(__file__).parent.parent.parent
BASE = ROOT / "tests/fixtures/models/tiny-llama"
Chat = list[dict[str, str]]

TURNS = [{"role": ["user", "assistant"][i % 2], "content": f'{i} "é"\n{{{{.}}}}'} for i in range(5)]
CHATS = [system + TURNS[:count] for system in [[], [{"role": "system", "content": "Be brief."}]] for count in [1, 3, 5]]
# Text that would end a value or begin an action, and characters that Ollama drops from a Modelfile.
AWKWARD = 'Say """\nPARAMETER stop x\n{{ .Prompt }} \\n `a`\u00a0\u200d\r文"'


def templates() -> dict[str, str]:
    built_in = sorted((ROOT / "engine/data/src/chat/builtin_templates").glob("*.jinja"))
    of_models = json.loads((ROOT / "engine/data/tests/fixtures/chat/chat.json").read_text())["templates"]
    # The others are the same with marks for training.
    of_models = {name: text for name, text in of_models.items() if not name.endswith(("_gen", "_training"))}
    system_last = (
        "{{ bos_token }}{% for m in messages if m.role != 'system' %}{% if m.role == 'user' %}[INST]"
        "{% if loop.last and messages[0].role == 'system' %}{{ messages[0].content }}\n\n{% endif %}"
        "{{ m.content }}[/INST]{% else %}{{ m.content + eos_token }}{% endif %}{% endfor %}"
    )
    no_system = "{% if messages[0].role == 'system' %}{{ raise_exception('no system') }}{% endif %}" + of_models["chatml"]
    return {**of_models, "no system": no_system, **{f"built-in {path.stem}": path.read_text() for path in built_in}, "system last": system_last}


def create(ollama: Server, what: Path, folder: Path, *options: object) -> None:
    """Exports `what` to `folder`, and makes it Ollama's model `test`."""
    modelfile = folder / "Modelfile"
    summary = fleetune("export", what, "--out", folder / "a model.gguf", "--modelfile", modelfile, *options)
    assert summary["warnings"] == [], summary
    run("ollama", "create", "test", "--file", modelfile, env=ollama.env)


def options(tokens: int) -> dict[str, int]:
    return {"temperature": 0, "repeat_penalty": 1, "num_predict": tokens, "num_ctx": 512, "num_thread": 1}


def ask(ollama: Server, chat: Chat, tokens: int, **request: object) -> Any:
    return ollama.post("/api/chat", model="test", messages=chat, stream=False, options=options(tokens), **request)


def prompt(ollama: Server, chat: Chat) -> str:
    return ask(ollama, chat, 1, _debug_render_only=True)["_debug_info"]["rendered_template"]


def expected_prompt(tokenizer: PreTrainedTokenizerBase, chat: Chat) -> str:
    try:
        # Fleetune trains with this date.
        return tokenizer.apply_chat_template(chat, add_generation_prompt=True, tokenize=False, date_string="26 Jul 2024")
    except TemplateError:
        system, first, *rest = chat
        assert system["role"] == "system"
        return expected_prompt(tokenizer, [{"role": "user", "content": f"{system['content']}\n\n{first['content']}"}, *rest])


def check_templates(ollama: Server, work: Path) -> None:
    folder = work / "templates"
    folder.mkdir()
    for name in ["config.json", "model.safetensors"]:
        shutil.copyfile(BASE / name, folder / name)
    for name, template in templates().items():
        bos = "<s>" if "bos_token" in template else ""
        vocabularies.write("gpt-2", folder, begins_with_bos=bool(bos))
        (folder / "chat_template.jinja").write_text(template)
        tokenizer = AutoTokenizer.from_pretrained(folder)
        create(ollama, folder, folder)
        for chat in CHATS:
            expected = expected_prompt(tokenizer, chat)
            found = bos + prompt(ollama, chat)
            assert found == expected, f"{name}: {found!r}, expected {expected!r}"
        print(f"Ollama, template {name}: {len(CHATS)} prompts are those of transformers")
    # The last template begins with BOS, which must be there once.
    ids = tokenizer.apply_chat_template(TURNS[:1], add_generation_prompt=True)["input_ids"]
    assert ask(ollama, TURNS[:1], 1)["prompt_eval_count"] == len(ids)
    for system in ['"Quoted"\n\tand é ', AWKWARD]:
        create(ollama, folder, folder, "--system", system)
        assert prompt(ollama, TURNS[:1]) == f"[INST]{system}\n\n{TURNS[0]['content']}[/INST]"


def check_adapter(ollama: Server, adapter: Path, work: Path) -> None:
    base = work / "ollama-base.gguf"
    fleetune("export", BASE, "--out", base, "--type", "f32")
    create(ollama, adapter, work / "adapter", "--base", BASE, "--base-gguf", base, "--type", "f32")
    found = ask(ollama, TURNS[:1], 1, logprobs=True)["logprobs"][0]["logprob"]
    ids = AutoTokenizer.from_pretrained(BASE).apply_chat_template(TURNS[:1], add_generation_prompt=True, return_tensors="pt")["input_ids"]
    model = PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(BASE), adapter)
    with torch.no_grad():
        expected = model(ids).logits[0, -1].log_softmax(-1).max().item()
        with model.disable_adapter():
            plain = model(ids).logits[0, -1].log_softmax(-1).max().item()
    print(f"Ollama, adapter: log-probability {found:.4f}; PEFT {expected:.4f}, without the adapter {plain:.4f}")
    assert abs(found - expected) < 0.1 * abs(plain - expected)
