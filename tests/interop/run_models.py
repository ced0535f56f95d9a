"""Loads a registered model by alias and by number in PEFT, and asks it with the official `openai` client.

    python3 run_models.py WORK

WORK is a new folder. One user registers two versions and removes their jobs; another one uses them. Exits 1 when a check fails.
"""

import json
import sys
from pathlib import Path

from programs import run
from secured import PROGRAM, admin_of, fleetune, secured_fleet
from with_hub import aim_at, error_of, logits

BASE = Path(__file__).resolve().parents[2] / "cli/assets/demo/model"
QUESTION = [{"role": "user", "content": "Ahoy"}]
ANSWERS = {1: "A ship.", 2: "The sea."}


def register(ann: dict[str, str], work: Path) -> None:
    """Registers a version of `tone` for each answer, and pulls its job into the folder with its number."""
    for number, answer in ANSWERS.items():
        rows, recipe = work / "rows.jsonl", work / "recipe.json"
        rows.write_text(json.dumps({"messages": [*QUESTION, {"role": "assistant", "content": answer}]}))
        keys = {"max_length": 64, "max_steps": 20, "learning_rate": 0.005, "per_device_train_batch_size": 1}
        recipe.write_text(json.dumps({"model_name_or_path": str(BASE), "dataset_name": str(rows), **keys}))
        run(PROGRAM, "submit", recipe, "--wait", env=ann)
        run(PROGRAM, "adapters", "pull", number, "--out", work / str(number), env=ann)
        run(PROGRAM, "model", "register", number, "tone", "--alias", "prod", env=ann)
    run(PROGRAM, "job", "remove", *ANSWERS, env=ann)


def use(ann: dict[str, str], bob: dict[str, str], work: Path) -> None:
    """Checks that each client of `bob` follows the alias that `ann` moves. Runs in a process that `aim_at` has prepared."""
    from huggingface_hub import HfApi
    from huggingface_hub.errors import RevisionNotFoundError
    from openai import OpenAI
    from peft import PeftModel
    from transformers import AutoModelForCausalLM, AutoTokenizer

    def adapted(base: str | Path, adapter: str | Path, **revision: str) -> PeftModel:
        return PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(base, dtype="float32"), adapter, **revision)

    variables = fleetune(bob, "env")
    client = OpenAI(base_url=variables["OPENAI_BASE_URL"], api_key=variables["OPENAI_API_KEY"], max_retries=0)
    ids = AutoTokenizer.from_pretrained("model-bases/tone")(QUESTION[0]["content"], return_tensors="pt").input_ids
    expected = {number: logits(adapted(BASE, work / str(number)), ids) for number in ANSWERS}
    assert not expected[1].equal(expected[2])
    for number, answer in ANSWERS.items():
        run(PROGRAM, "model", "alias", f"tone@{number}", "prod", env=ann)
        for revision in ("prod", str(number)):
            assert logits(adapted("model-bases/tone", "models/tone", revision=revision), ids).equal(expected[number]), revision
        reply = client.chat.completions.create(model="model:tone@prod", messages=QUESTION, temperature=0, max_tokens=8)
        assert (reply.model, reply.choices[0].message.content) == (f"model:tone@{number}", answer), reply
        chunks = client.chat.completions.create(model="model:tone@prod", messages=QUESTION, max_tokens=2, stream=True)
        assert {chunk.model for chunk in chunks} == {reply.model}
    assert logits(adapted("model-bases/tone", "models/tone"), ids).equal(expected[2]), "the default is the newest version"
    assert [model.id for model in client.models.list()] == ["model:tone", "model:tone@prod"]
    assert "has no alias" in error_of(RevisionNotFoundError, lambda: HfApi().model_info("models/tone", revision="none"))


def main(work: Path) -> None:
    work.mkdir()
    with secured_fleet(work) as ann:
        register(ann, work)
        bob = ann | {"FLEETUNE_TOKEN": fleetune(admin_of(ann), "token", "create", "--user", "bob")["token"]}
        aim_at(bob, work / "cache")
        use(ann, bob, work)
    print("models: PEFT and OpenAI's client follow an alias, after the jobs of its versions are removed")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
