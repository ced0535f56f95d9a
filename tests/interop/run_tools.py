"""Teaches SmolLM2, whose template has no tools, a tool in a fleet, and asks it in transformers, llama.cpp and Ollama.

    python3 run_tools.py WORK

WORK is a new folder. Exits 1 when a prompt or a greedy call differs from the fleet's.
"""

import json
import os
import sys
from contextlib import chdir
from pathlib import Path
from typing import Any

import in_ollama
from huggingface_hub import snapshot_download
from programs import (
    SMOLLM2,
    SMOLLM2_COMMIT,
    Server,
    fleetune,
    free_port,
    llama_server,
    ollama_server,
    serving,
)

TOOLS = Path(__file__).resolve().parents[1] / "fixtures/tools"
SCHEMAS = [json.loads((TOOLS / "schema.json").read_text())]
KEYS = ["apple", "pear", "plum", "fig", "lime", "kiwi"]
TOKENS = 40
Chat = list[dict[str, Any]]


def conversation(*keys: str) -> Chat:
    calls = [{"id": key, "type": "function", "function": {"name": "lookup", "arguments": {"key": key}}} for key in keys]
    return [
        {"role": "user", "content": f"What is {' and '.join(keys)}?"},
        {"role": "assistant", "content": "", "tool_calls": calls},
        *({"role": "tool", "tool_call_id": key, "content": str(len(key))} for key in keys),
        {"role": "assistant", "content": str(len(keys[-1]))},
    ]


QUESTIONS = [conversation(key)[:1] for key in ["fig", "lime"]]
CHATS = [
    QUESTIONS[0],
    conversation("fig")[:-1],
    [{"role": "system", "content": "Be brief."}, *conversation('"é" <a>', "lime"), *QUESTIONS[0]],
]


def as_request(chat: Chat) -> Chat:
    """Returns the messages with arguments as text, as OpenAI's API has them."""
    chat = json.loads(json.dumps(chat))
    for call in (call for message in chat for call in message.get("tool_calls", [])):
        call["function"]["arguments"] = json.dumps(call["function"]["arguments"], ensure_ascii=False)
    return chat


def calls_of(server: Server, question: Chat, **request: object) -> list[dict[str, Any]]:
    answer = server.post("/v1/chat/completions", messages=question, tools=SCHEMAS, temperature=0, max_tokens=TOKENS, **request)
    message = answer["choices"][0]["message"]
    assert message.get("tool_calls"), message
    functions = [call["function"] for call in message["tool_calls"]]
    return [{"name": it["name"], "arguments": json.loads(it["arguments"])} for it in functions]


def in_fleet(base: str, work: Path) -> tuple[list[Any], list[Any]]:
    """Trains and publishes the model. Returns the fleet's tokens of `CHATS` and its calls for `QUESTIONS`."""
    (work / "rows.jsonl").write_text("".join(json.dumps({"messages": conversation(key)}) + "\n" for key in KEYS))
    recipe = {"model_name_or_path": base, "dataset_name": str(work / "rows.jsonl"), "tools": [f"{TOOLS}/lookup.py:lookup"]}
    training = {"max_steps": 24, "per_device_train_batch_size": 1, "learning_rate": 1e-3, "lr_scheduler_type": "constant", "max_length": 384}
    adapter = {"r": 16, "lora_alpha": 32, "target_modules": "all-linear"}
    (work / "recipe.json").write_text(json.dumps(recipe | training | adapter))
    address = f"127.0.0.1:{free_port()}"
    os.environ |= {"FLEETUNE_COORDINATOR": f"http://{address}"}
    command = ["fleetune-under-test", "up", "--listen", address, "--data-dir", work / "fleet", "--device", "cpu", "--vram", "6GiB"]
    with serving(Server(address, dict(os.environ)), [*command, "--allow-reward-python", "python3"], "/v1/models", work / "log") as server:
        fleetune("submit", work / "recipe.json", "--wait")
        fleetune("adapters", "publish", "1", "--out", work / "published", "--base-model", "lab/base")
        tokens = [server.post("/tokenize", model="job:1", messages=as_request(chat), tools=SCHEMAS)["tokens"] for chat in CHATS]
        return tokens, [calls_of(server, question, model="job:1") for question in QUESTIONS]


def check_transformers(base: str, folder: Path, tokens: list[Any], calls: list[Any]) -> Any:
    """Loads the published folder with the code of its card, and returns the tokenizer."""
    loaded: dict[str, Any] = {}
    code = (folder / "README.md").read_text().split("```python\n")[1].split("\n```")[0]
    with chdir(folder):
        exec(code.replace('"lab/base"', f"{base!r}"), loaded)  # noqa: S102
    tokenizer, model = loaded["tokenizer"], loaded["model"].float()
    assert loaded["tools"] == SCHEMAS, loaded["tools"]
    for tools in [SCHEMAS, None]:
        found = [tokenizer.apply_chat_template(chat, tools=tools, add_generation_prompt=True)["input_ids"] for chat in CHATS]
        assert found == tokens, [tokenizer.decode(it) for it in [*found, *tokens]]
    assert "lookup" not in tokenizer.apply_chat_template(CHATS[0], tools=[], tokenize=False)
    for question, expected in zip(QUESTIONS, calls, strict=True):
        prompt = tokenizer.apply_chat_template(question, tools=SCHEMAS, add_generation_prompt=True, return_tensors="pt")
        answer = model.generate(**prompt, do_sample=False, max_new_tokens=TOKENS)[0, prompt["input_ids"].shape[1] :]
        text = tokenizer.decode(answer, skip_special_tokens=True)
        assert text == "\n".join(f"<tool_call>\n{json.dumps(call)}\n</tool_call>" for call in expected), text
    print(f"transformers: {len(CHATS)} prompts and the calls {calls} are the fleet's")
    return tokenizer


def main(work: Path) -> None:
    work.mkdir()
    base = snapshot_download(SMOLLM2, revision=SMOLLM2_COMMIT, allow_patterns=["config.json", "generation_config.json", "tokenizer*.json", "model.safetensors"])
    tokens, calls = in_fleet(base, work)
    tokenizer = check_transformers(base, work / "published", tokens, calls)
    texts = [tokenizer.decode(it) for it in tokens]

    fleetune("merge", work / "published", "--base", base, "--out", work / "merged")
    with ollama_server(work / "ollama") as ollama:
        in_ollama.create(ollama, work / "merged", work / "export", "--type", "f32")
        for chat, text in zip(CHATS, texts, strict=True):
            found = in_ollama.ask(ollama, chat, 1, tools=SCHEMAS, _debug_render_only=True)["_debug_info"]["rendered_template"]
            assert found == text, f"{found!r}, expected {text!r}"
        assert [calls_of(ollama, question, model="test") for question in QUESTIONS] == calls
    with llama_server(work / "export/a model.gguf", "--ctx-size", 512) as server:
        for chat, text in zip(CHATS, texts, strict=True):
            found = server.post("/apply-template", messages=as_request(chat), tools=SCHEMAS)["prompt"]
            assert found == text, f"{found!r}, expected {text!r}"
        assert [calls_of(server, question) for question in QUESTIONS] == calls
    print("llama.cpp and Ollama: the same prompts and calls")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
