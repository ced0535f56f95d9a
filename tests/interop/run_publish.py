"""Publishes results with `hf upload` to a mock of the hub on loopback, and runs the code of their cards.

    python3 run_publish.py WORK
"""

import base64
import json
import os
import re
import subprocess
import sys
import threading
from contextlib import chdir
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from programs import fleetune, run

BASE = Path(__file__).resolve().parents[2] / "cli/assets/demo/model"
# The form that the hub's error messages demand of a dataset's id.
REPO_ID = re.compile(r"([\w-]+/)?[\w.-]+", re.ASCII)
NAME = 'no: "1e3" | <b>'
SYSTEM = "Say yes or no.\n---\n```"


class Hub(BaseHTTPRequestHandler):
    """The routes of an upload without LFS. Files arrive in `hub/NAME`, and git applies `.gitignore`."""

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        url, answer = f"{os.environ['HF_ENDPOINT']}/lab", {}
        match self.path.split("?")[0].split("/")[2:]:
            case ["repos", "create"]:
                answer = {"url": f"{url}/{json.loads(body)['name']}"}
            case ["models", _, _, "preupload", _]:
                request = json.loads(body)
                paths = [file["path"] for file in request["files"]]
                Path("rules/.gitignore").write_text(request.get("gitIgnore", ""))
                ignored = subprocess.run(["git", "-C", "rules", "check-ignore", *paths], capture_output=True, text=True, check=False)
                answer = {"files": [{"path": it, "uploadMode": "regular", "shouldIgnore": it in ignored.stdout.split()} for it in paths]}
            case ["models", _, name, "commit", _]:
                for file in (line["value"] for line in map(json.loads, body.splitlines()) if line["key"] == "file"):
                    path = Path("hub", name, file["path"])
                    path.parent.mkdir(parents=True, exist_ok=True)
                    path.write_bytes(base64.b64decode(file["content"]))
                answer = {"commitUrl": f"{url}/{name}/commit/{'0' * 40}", "commitOid": "0" * 40}
            case other:
                assert other == ["validate-yaml"], self.path
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    def log_message(self, *_: object) -> None:
        pass


def upload(name: str, subfolder: str) -> Path:
    """Uploads a folder, checks what has arrived, and returns where it is."""
    run(Path(sys.executable).with_name("hf"), "upload", f"lab/{name}", name, subfolder)
    arrived = Path("hub", name, subfolder)
    private = [b"PRIVATE", bytes(Path.cwd()), bytes(BASE.parent)]
    for path in arrived.iterdir():
        assert path.is_file() and not any(text in path.read_bytes() for text in private), path
    assert list(arrived.glob("*.safetensors")) and not (arrived / "trained_prompts.hashes").exists()
    return arrived


def publish(result: str, private: set[str]) -> Any:
    """Uploads a result into a subfolder, where no `.gitignore` applies, and returns the metadata of its card."""
    from huggingface_hub import ModelCard

    name = f"public-{result}"
    published = fleetune("adapters", "publish", result, "--out", name, "--base-model", "lab/base")
    assert private <= set(published["left_out"]), published
    arrived = upload(name, "v2")
    assert sorted(path.name for path in arrived.iterdir()) == published["files"], published
    with chdir(arrived):
        card = ModelCard.load("README.md")
        # The base's name then needs no download.
        Path("lab").mkdir()
        Path("lab/base").symlink_to(BASE)
        loaded: dict[str, Any] = {}
        exec(card.text.split("```python\n")[1].split("\n```")[0], loaded)  # noqa: S102
        prompt = loaded["tokenizer"].apply_chat_template([{"role": "user", "content": "<new>"}], tokenize=False)
        assert SYSTEM in prompt, prompt
        loaded["model"](loaded["tokenizer"](prompt, return_tensors="pt").input_ids)
    ids = card.data.base_model + [result.dataset_type for result in card.data.eval_results or []]
    assert all(map(REPO_ID.fullmatch, ids)), ids
    return card.data


def main(work: Path) -> None:
    work.mkdir()
    os.chdir(work)
    run("git", "init", "rules")
    server = HTTPServer(("127.0.0.1", 0), Hub)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    for name in [name for name in os.environ if name.startswith(("HF_", "HUGGING", "XDG_")) or name.lower().endswith("_proxy")]:
        del os.environ[name]
    url = f"http://127.0.0.1:{server.server_port}"
    os.environ.update(HOME=str(work), HF_ENDPOINT=url, HF_TOKEN="mock", FLEETUNE_COORDINATOR=url)
    os.environ.update({f"HF_HUB_DISABLE_{it}": "1" for it in ["TELEMETRY", "UPDATE_CHECK", "XET", "PROGRESS_BARS"]})

    Path("rows.csv").write_text("instruction,output\n" + "".join(f"PRIVATE {it},{['yes', 'no'][it % 2]}\n" for it in range(16)))
    recipe = {"name": NAME, "model_name_or_path": str(BASE), "dataset_name": str(work / "rows.csv"), "system_prompt": SYSTEM}
    evaluation = {"test_split_size": 6, "eval_strategy": "steps", "eval_steps": 2, "predict_with_generate": True, "eval_max_new_tokens": 8}
    Path("recipe.json").write_text(json.dumps(recipe | evaluation | {"max_steps": 2}))
    fleetune("train", "recipe.json", "--out", "adapter", "--set", "r=2")
    scores = fleetune("train", "recipe.json", "--out", "adapter", "--set", "save_steps=1")["scores"]["metrics"]
    assert all(Path("adapter", it).exists() for it in [".earlier", "checkpoint-1", "eval_answers.jsonl", "trained_prompts.hashes"])
    fleetune("train", "recipe.json", "--out", "tokens", "--set", "add_tokens=[<new>]")
    fleetune("merge", "adapter", "--base", BASE, "--out", "merged")

    Path("adapter/scan.png").write_text("PRIVATE")
    data = publish("adapter", {".earlier/", "checkpoint-1/", "eval_answers.jsonl", "report.json", "scan.png"})
    assert (data.model_name, data.library_name, data.base_model_relation) == (NAME, "peft", "adapter"), data
    assert {f"eval_{it.metric_type}": it.metric_value for it in data.eval_results} == {it: round(scores[it], 6) for it in scores}
    assert publish("tokens", {"trained_prompts.hashes"}).library_name == "peft"
    assert publish("merged", {"origin.json"}).library_name == "transformers"

    # At the root of a repository, `.gitignore` protects Fleetune's own files.
    Path("adapter/scan.png").unlink()
    fleetune("adapters", "card", "adapter", "--base-model", "lab/base")
    upload("adapter", ".")


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
