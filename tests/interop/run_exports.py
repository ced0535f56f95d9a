"""Runs the files of `fleetune export` in llama.cpp and Ollama.

    python3 run_exports.py PEFT WORK

PEFT is the folder that `make_in_peft.py` wrote, WORK a new folder. Exits 1 when tokens, prompts, log-probabilities or
greedy answers differ from those of transformers.
"""

import sys
from pathlib import Path

import family_exports
import in_llama_cpp
import in_ollama
import transformers
import vocabularies
from huggingface_hub import snapshot_download
from programs import (
    SMOLLM2,
    SMOLLM2_COMMIT,
    Server,
    fleetune,
    llama_server,
    ollama_server,
)
from transformers import AutoModelForCausalLM, AutoTokenizer

QUESTION = [{"role": "user", "content": "What is the capital of France?"}]
ANSWER_TOKENS_MAX = 40


def check_smollm2(ollama: Server, work: Path) -> None:
    folder = Path(snapshot_download(SMOLLM2, revision=SMOLLM2_COMMIT, allow_patterns=["config.json", "generation_config.json", "tokenizer*.json", "model.safetensors"]))
    tokenizer = AutoTokenizer.from_pretrained(folder)
    prompt = tokenizer.apply_chat_template(QUESTION, add_generation_prompt=True, return_tensors="pt")
    length = prompt["input_ids"].shape[1]
    ids = AutoModelForCausalLM.from_pretrained(folder, dtype="float32").generate(**prompt, do_sample=False, max_new_tokens=ANSWER_TOKENS_MAX)
    expected = tokenizer.decode(ids[0, length:], skip_special_tokens=True)
    assert "Paris" in expected, expected

    in_ollama.create(ollama, folder, work / "smollm2", "--type", "q8_0")
    answer = in_ollama.ask(ollama, QUESTION, ANSWER_TOKENS_MAX)
    found = (answer["prompt_eval_count"], answer["message"]["content"], answer["done_reason"])
    assert found == (length, expected, "stop"), found
    print(f"Ollama, SmolLM2 as q8_0: {expected}")

    file = work / "smollm2/q4_k_m.gguf"
    fleetune("export", folder, "--out", file, "--type", "q4_k_m")
    with llama_server(file) as server:
        for text in vocabularies.TEXTS:
            assert server.post("/tokenize", content=text, add_special=True)["tokens"] == tokenizer.encode(text), text
        answer = server.post("/v1/chat/completions", messages=QUESTION, temperature=0, max_tokens=ANSWER_TOKENS_MAX)
    found = (answer["usage"]["prompt_tokens"], answer["choices"][0]["message"]["content"], answer["choices"][0]["finish_reason"])
    assert found == (length, expected, "stop"), found
    print(f"llama.cpp, SmolLM2 as q4_k_m: {expected}")


def main(peft: Path, work: Path) -> None:
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    work.mkdir()
    in_llama_cpp.check_families(work)
    in_llama_cpp.check_adapters(peft, work)
    with ollama_server(work / "ollama") as ollama:
        in_ollama.check_templates(ollama, work)
        in_ollama.check_adapter(ollama, peft / "lora/adapter", work)
        family_exports.check_all(ollama, work)
        check_smollm2(ollama, work)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
