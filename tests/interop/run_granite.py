"""Trains the published ibm-granite/granite-4.0-350m through a fleet and serves it, beside transformers and PEFT.

    python3 run_granite.py WORK

WORK is a new folder. The model comes from the Hugging Face hub.
"""

import json
import os
import sys
from pathlib import Path

import torch
from huggingface_hub import snapshot_download
from peft import PeftModel
from programs import Server, fleetune, free_port, serving
from transformers import AutoModelForCausalLM, AutoTokenizer

MODEL = "ibm-granite/granite-4.0-350m"
QUESTION = [{"role": "user", "content": "Name a river."}]
CONVERSATION = [*QUESTION, {"role": "assistant", "content": "Arr, the Amazon, matey!"}]
TOKENS = 6


def check_answer(name, choice, model, tokenizer):
    """Compares the greedy tokens of the server and their log-probabilities with those of `model`."""
    prompt = tokenizer.apply_chat_template(QUESTION, add_generation_prompt=True, return_tensors="pt", return_dict=True)
    out = model.generate(**prompt, max_new_tokens=TOKENS, do_sample=False, output_logits=True, return_dict_in_generate=True)
    text = tokenizer.decode(out.sequences[0, prompt["input_ids"].shape[1] :], skip_special_tokens=True)
    assert choice["message"]["content"] == text, f"{name}: {choice['message']}, expected {text!r}"
    pairs = zip(choice["logprobs"]["content"], out.logits, strict=False)
    error = max(abs(token["logprob"] - logits.log_softmax(-1).max().item()) for token, logits in pairs)
    assert error < 1e-3, f"{name}: log-probabilities are off by {error}"
    print(f"{name} answers {text!r}; log-probabilities within {error:.0e}")


def main(work):
    work.mkdir()
    folder = snapshot_download(MODEL)
    tokenizer, model = AutoTokenizer.from_pretrained(folder), AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    ids = tokenizer.apply_chat_template(CONVERSATION, return_tensors="pt", return_dict=True)["input_ids"]
    (work / "rows.jsonl").write_text(json.dumps({"input_ids": ids[0].tolist(), "labels": ids[0].tolist()}) + "\n")
    recipe = {"model_name_or_path": MODEL, "dataset_name": str(work / "rows.jsonl"), "max_steps": 2, "max_length": 64, "learning_rate": 1e-3}
    (work / "recipe.json").write_text(json.dumps(recipe | {"per_device_train_batch_size": 1, "lr_scheduler_type": "constant"}))

    address = f"127.0.0.1:{free_port()}"
    os.environ |= {"FLEETUNE_COORDINATOR": f"http://{address}"}
    command = ["fleetune-under-test", "up", "--listen", address, "--data-dir", work / "fleet", "--device", "cpu", "--vram", "6GiB"]
    with serving(Server(address, dict(os.environ)), command, "/v1/models", work / "log") as server:
        fleetune("submit", work / "recipe.json", "--wait")
        fleetune("adapters", "pull", "1", "--out", work / "adapter")
        answer = server.post("/v1/chat/completions", model="job:1", messages=QUESTION, max_tokens=TOKENS, temperature=0, logprobs=True)

    first, second = (json.loads(line)["loss"] for line in (work / "adapter/metrics.jsonl").read_text().splitlines())
    with torch.no_grad():
        expected = model(input_ids=ids, labels=ids).loss.item()
        assert abs(first / expected - 1) < 1e-4 and second < first, f"losses {first} and {second}, expected {expected} and less"
        print(f"granite: first loss {first:.6f}, in transformers {expected:.6f}")
        check_answer("granite", answer["choices"][0], PeftModel.from_pretrained(model, work / "adapter"), tokenizer)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
