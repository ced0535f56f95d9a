"""Asks a server through pydantic-ai and lm-eval. The checks hold for any model, also one with random weights.

    OPENAI_BASE_URL=… OPENAI_API_KEY=… python3 with_frameworks.py MODEL

Exits 1 when a check fails.
"""

import asyncio
import json
import math
import os
import sys
import tempfile
from pathlib import Path

import openai
from with_openai import Forecast

# Without it, the clients would turn to their default host.
BASE_URL = os.environ["OPENAI_BASE_URL"]
ROWS = [{"text": "The capital of France is", "options": ["Paris", "not known"]}, {"text": "Tromsø has", "options": ["snow", "palms"]}]


async def check_pydantic_ai(model: str) -> None:
    from pydantic_ai import Agent, NativeOutput

    agent = Agent(f"openai:{model}", instructions="Be brief.", model_settings={"temperature": 0, "parallel_tool_calls": False})
    by_schema = await agent.run("Weather?", output_type=NativeOutput(Forecast))
    assert isinstance(by_schema.output, Forecast) and by_schema.response.provider_response_id.startswith("resp_"), by_schema
    async with agent.run_stream("Weather?", output_type=Forecast) as by_tool:
        assert isinstance(await by_tool.get_output(), Forecast)
    # The history has the call and its result.
    again = await agent.run("Sure?", message_history=by_tool.all_messages(), output_type=NativeOutput(Forecast))
    assert isinstance(again.output, Forecast), again


def check_lm_eval(model: str, work: Path) -> None:
    import lm_eval
    from lm_eval.models.openai_completions import LocalCompletionsAPI
    from lm_eval.tasks import TaskManager

    rows = work / "rows.jsonl"
    rows.write_text("".join(json.dumps(row) + "\n" for row in ROWS))
    common = {"dataset_path": "json", "dataset_kwargs": {"data_files": {"test": str(rows)}}, "test_split": "test", "doc_to_text": "text"}
    choose = {"task": "choose", "output_type": "multiple_choice", "doc_to_choice": "options", "doc_to_target": 0}
    write = {"task": "write", "output_type": "generate_until", "doc_to_target": "text", "generation_kwargs": {"until": ["\n\n"], "max_gen_toks": 4}}
    address = f"{BASE_URL.rstrip('/').removesuffix('/v1')}/models/{model}/v1/completions"
    asked = LocalCompletionsAPI(base_url=address, model=model, auth_token=os.environ["OPENAI_API_KEY"])
    assert asked.tokenizer_backend == "remote" and asked.decode_batch([asked.tok_encode("Tromsø")]) == ["Tromsø"]
    tasks = [common | choose, common | write]
    samples = lm_eval.simple_evaluate(asked, tasks=tasks, task_manager=TaskManager(include_defaults=False), torch_random_seed=None)["samples"]

    def complete(prompt: str, **fields: object) -> openai.types.CompletionChoice:
        return client.completions.create(model=model, prompt=prompt, temperature=0, extra_body={"add_special_tokens": False} | fields).choices[0]

    def logprob(text: str) -> float:
        return sum(complete(text, echo=True, logprobs=0, max_tokens=0).logprobs.token_logprobs[1:])

    client = openai.OpenAI()
    for row, chosen, written in zip(ROWS, samples["choose"], samples["write"], strict=True):
        for option, (found, _) in zip(row["options"], chosen["filtered_resps"], strict=True):
            assert math.isclose(found, logprob(f"{row['text']} {option}") - logprob(row["text"]), abs_tol=1e-3), chosen
        assert written["filtered_resps"] == [complete(row["text"], max_tokens=4, stop="\n\n").text], written


def main(model: str) -> None:
    with tempfile.TemporaryDirectory() as work:
        # The libraries read these when they are imported.
        os.environ.update(HF_HOME=work, HF_HUB_OFFLINE="1", HF_DATASETS_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1", USE_TORCH="0")
        os.environ.update(DO_NOT_TRACK="1", OTEL_SDK_DISABLED="true", PYDANTIC_AI_NO_BANNER="1", PYDANTIC_AI_NO_VERSION_CHECK="1")
        asyncio.run(check_pydantic_ai(model))
        check_lm_eval(model, Path(work))
    print(f"{model} at {BASE_URL}: pydantic-ai with schemas, tools and streams; lm-eval with the remote tokenizer")


if __name__ == "__main__":
    main(sys.argv[1])
