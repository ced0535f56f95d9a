"""Rows that everyone in a comparison reads: instruction files as conversations, preference files as pairs."""

import itertools
import json
from pathlib import Path

ROLES = {"human": "user", "gpt": "assistant", "system": "system"}


def records(path):
    text = Path(path).read_text()
    if text.lstrip().startswith("["):
        return json.loads(text)
    return [json.loads(line) for line in text.splitlines() if line.strip()]


def conversation(record):
    """A row of alpaca's columns, or one that is a conversation already."""
    if "messages" in record:
        return {"messages": [{"role": m["role"], "content": m["content"]} for m in record["messages"]]}
    question = "\n".join(filter(None, [record["instruction"], record.get("input")]))
    return {"messages": [{"role": "user", "content": question}, {"role": "assistant", "content": record["output"]}]}


def pair(record):
    """A prompt in messages with two answers, or LLaMA-Factory's ranking layout."""
    if "prompt" in record:
        return {key: record[key] for key in ("prompt", "chosen", "rejected")}
    prompt = [{"role": ROLES[turn["from"]], "content": turn["value"]} for turn in record["conversations"]]
    answer = lambda key: [{"role": "assistant", "content": record[key]["value"]}]
    return {"prompt": prompt, "chosen": answer("chosen"), "rejected": answer("rejected")}


def bare_text(record: dict) -> dict[str, str]:
    """Returns a conversation as bare text, for a model without a chat template."""
    return {"text": "\n".join(message["content"] for message in record["messages"])}


def write_long(source: Path, path: Path, count: int, tokens: int) -> None:
    """Writes `count` conversations of more than `tokens` tokens, each joined from consecutive ones of `source`."""
    turns = itertools.cycle(conversation(record)["messages"] for record in records(source))
    with open(path, "w") as out:
        for _ in range(count):
            messages: list[dict[str, str]] = []
            # A word has at least one token.
            while sum(len(message["content"].split()) for message in messages) <= tokens:
                messages += [message for message in next(turns) if message["role"] != "system"]
            print(json.dumps({"messages": messages}), file=out)


def write(source, kind, path):
    """Writes the file `source` as JSON lines of `kind`: `conversations`, `pairs` or `texts`."""
    one = {"conversations": conversation, "pairs": pair, "texts": bare_text}[kind]
    Path(path).write_text("".join(json.dumps(one(record)) + "\n" for record in records(source)))
