"""Opens results of training on images in PEFT, transformers and llama.cpp, and asks one through the `openai` client.

    python3 run_images.py WORK

WORK is a new folder. The models are those of `fixtures/vision`. Exits 1 when keys, image settings, losses or answers differ.
"""

import base64
import json
import sys
from pathlib import Path
from typing import Any

import torch
import transformers
from peft import PeftModel, get_peft_model_state_dict
from PIL import Image
from programs import fleetune, mtmd_answer
from run_serve import served
from safetensors.torch import load_file
from transformers import AutoImageProcessor, AutoModelForImageTextToText, AutoProcessor

FIXTURES = Path(__file__).resolve().parent.parent / "fixtures/vision"
# Relative, for a loss.
TOLERANCE = 1e-4
QWEN = {"image_min_pixels": 128, "image_max_pixels": 512}
# Image settings of each family's run. Those without any have no such key, or no processor that resizes with Pillow.
SETTINGS: dict[str, dict[str, object]] = {
    "gemma3": {},
    "gemma4": {"max_soft_tokens": 140},
    "gemma4_large": {},
    "gemma4_unified": {},
    "idefics3": {"do_image_splitting": False},
    "mistral3": {},
    "qwen2_5_vl": QWEN,
    "qwen3_5": QWEN,
    "qwen3_vl": QWEN,
}
QUESTION = "Which colour?"
COLOURS = {"blue": (40, 60, 220), "yellow": (240, 220, 40)}


def train(base: Path, rows: Path, work: Path, **keys: object) -> Any:
    """Writes `adapter`, with LoRA in tower and projector, and `merged` to `work`. Returns the summary of the run."""
    recipe = {"model_name_or_path": str(base), "dataset_name": str(rows), "freeze_vision_tower": False, "freeze_multi_modal_projector": False}
    (work / "recipe.json").write_text(json.dumps(recipe | {"lr_scheduler_type": "constant", "warmup_steps": 0} | keys))
    summary = fleetune("train", work / "recipe.json", "--out", work / "adapter", "--device", "cpu")["summary"]
    fleetune("merge", work / "adapter", "--base", base, "--out", work / "merged")
    return summary


def load(folder: Path) -> torch.nn.Module:
    model, faults = AutoModelForImageTextToText.from_pretrained(folder, dtype=torch.float32, attn_implementation="eager", output_loading_info=True)
    assert not any(faults.values()), (folder, faults)
    return model


def encode(rows: Path, model: Path, settings: Path) -> list[dict[str, torch.Tensor]]:
    """Returns the rows as the processor of `model` makes them, with the image settings in the folder `settings`."""
    processor = AutoProcessor.from_pretrained(model)
    # Fleetune resizes as Pillow does.
    processor.image_processor = AutoImageProcessor.from_pretrained(settings, backend="pil")
    encoded = []
    for row in map(json.loads, rows.read_text().splitlines()):
        parts = [part for message in row["messages"] for part in message["content"] if part["type"] == "image"]
        for part, path in zip(parts, row["images"], strict=True):
            part["image"] = Image.open(rows.parent / path)
        inputs = processor.apply_chat_template(row["messages"], tokenize=True, return_dict=True, return_tensors="pt", return_assistant_tokens_mask=True)
        encoded.append(dict(inputs))
    return encoded


@torch.no_grad()
def loss_of(model: torch.nn.Module, rows: list[dict[str, torch.Tensor]]) -> float:
    """Returns the mean loss of the assistant's tokens."""
    losses = []
    for row in rows:
        inputs = {key: value for key, value in row.items() if key != "assistant_masks"}
        logits = model.eval()(**inputs, use_cache=False).logits[0, :-1]
        of_all = torch.nn.functional.cross_entropy(logits, row["input_ids"][0, 1:], reduction="none")
        losses.append(of_all[row["assistant_masks"][0, 1:].bool()])
    return torch.cat(losses).mean().item()


def problems(family: str, work: Path) -> list[str]:
    """Returns the ways in which PEFT and transformers differ from Fleetune after one step on a family's rows."""
    base, rows = FIXTURES / family / "model", FIXTURES / family / "rows.jsonl"
    adapter, merged = work / "adapter", work / "merged"
    work.mkdir()
    keys = {"eval_dataset": str(rows), "max_steps": 1, "per_device_train_batch_size": 6, "learning_rate": 0.02, "r": 2, "lora_alpha": 4}
    # Gemma 3's projector has no linear layer.
    keys["freeze_multi_modal_projector"] = family == "gemma3"
    ours = train(base, rows, work, **keys, **SETTINGS[family])["eval_loss_last"]

    model, inputs = PeftModel.from_pretrained(load(base), adapter), encode(rows, base, adapter)
    created = set(get_peft_model_state_dict(model, save_embedding_layers=False))
    saved = set(load_file(adapter / "adapter_model.safetensors"))
    in_peft = abs(loss_of(model, inputs) / ours - 1)
    in_merged = abs(loss_of(load(merged), encode(rows, merged, merged)) / ours - 1)
    for name, value in model.named_parameters():
        if "lora_B" in name and "language_model" not in name and "text_model" not in name:
            value.data.zero_()
    by_tower = abs(loss_of(model, inputs) / ours - 1)
    tokens, untrained = (sum(row["input_ids"].numel() for row in it) for it in (inputs, encode(rows, base, base)))
    print(f"{family}: {len(saved)} tensors; the loss differs by {in_peft:.1e} in PEFT and {in_merged:.1e} merged; the tower's LoRA moves it by {by_tower:.1e}")
    checks = [
        (created <= saved, f"missing {sorted(created - saved)}"),
        (saved <= created, f"unexpected {sorted(saved - created)}"),
        (in_peft <= TOLERANCE, f"the loss in PEFT differs by {in_peft:.1e}"),
        (in_merged <= TOLERANCE, f"the merged model's loss differs by {in_merged:.1e}"),
        (by_tower > 5 * TOLERANCE, "the tower's LoRA changes nothing"),
        ((tokens != untrained) == bool(SETTINGS[family]), f"the saved settings give {tokens} tokens, and those of the base {untrained}"),
    ]
    return [f"{family}: {why}" for holds, why in checks if not holds]


def check_answers(work: Path) -> None:
    """Teaches two answers to one question, which only the image tells apart."""
    base, rows = FIXTURES / "qwen3_vl/model", work / "rows.jsonl"
    work.mkdir()
    with rows.open("w") as file:
        for colour, value in COLOURS.items():
            Image.new("RGB", (40, 40), value).save(work / f"{colour}.png")
            messages = [{"role": "user", "content": QUESTION}, {"role": "assistant", "content": colour}]
            print(json.dumps({"messages": messages, "image": f"{colour}.png"}), file=file)
    # The image has the size of the table of positions, which llama.cpp interpolates in another way.
    summary = train(base, rows, work, max_steps=60, per_device_train_batch_size=2, learning_rate=0.005, image_max_pixels=1600)

    with served(base, "--adapters", work) as client:
        for colour in COLOURS:
            url = "data:image/png;base64," + base64.b64encode((work / f"{colour}.png").read_bytes()).decode()
            content = [{"type": "image_url", "image_url": {"url": url}}, {"type": "text", "text": QUESTION}]
            reply = client.chat.completions.create(model="adapter", messages=[{"role": "user", "content": content}], temperature=0, max_tokens=8)
            assert reply.choices[0].message.content == colour, (reply, summary)
    print("openai: both answers follow the image")

    mmproj = fleetune("export", work / "merged", "--out", work / "model.gguf", "--type", "f32")["mmproj"]
    files = ["--model", work / "model.gguf", "--mmproj", mmproj["path"], *mmproj["flags"]]
    small = ["--threads", 1, "--ctx-size", 256, "--no-warmup", "--fit", "off", "--offline", "--jinja", "--temp", 0, "--predict", 8]
    for colour in COLOURS:
        answer = mtmd_answer(*files, *small, "--image", work / f"{colour}.png", "--prompt", f"<__media__>{QUESTION}")
        assert answer == colour, answer
    print("llama-mtmd-cli: both answers follow the image")


def main(work: Path) -> None:
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    work.mkdir()
    assert set(SETTINGS) == {path.parent.name for path in FIXTURES.glob("*/model")}
    if found := [why for family in SETTINGS for why in problems(family, work / family)]:
        sys.exit("\n".join(found))
    check_answers(work / "colours")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
