"""A streaming client that leaves the cores to the server: it parses an answer only after its end."""

import http.client
import json
import time
from dataclasses import dataclass

# Seconds that a server may be silent.
SILENCE_MAX = 600


class BenchmarkError(Exception):
    """A server did not do the work that it was asked for."""


@dataclass(frozen=True)
class Answer:
    text: str
    prompt_tokens: int
    tokens: int
    seconds_to_first_token: float
    seconds_to_last_token: float


def complete(port: int, prompt: str, tokens: int, fields: dict[str, object]) -> Answer:
    """Asks for exactly `tokens` greedy tokens. `fields` select the adapter."""
    body = {"prompt": prompt, "max_tokens": tokens, "temperature": 0, "ignore_eos": True, **fields}
    body |= {"stream": True, "stream_options": {"include_usage": True}}
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=SILENCE_MAX)
    try:
        begun = time.perf_counter()
        connection.request("POST", "/v1/completions", json.dumps(body).encode(), {"content-type": "application/json"})
        response = connection.getresponse()
        if response.status != 200:
            raise BenchmarkError(f"status {response.status}: {response.read().decode()}")
        arrivals = [(time.perf_counter() - begun, data) for data in iter(response.read1, b"")]
    finally:
        connection.close()
    pieces, usage, rest = [], None, b""
    for seconds, data in arrivals:
        *lines, rest = (rest + data).split(b"\n")
        for event in (json.loads(line[5:]) for line in lines if line.startswith(b"data: {")):
            if "error" in event:
                raise BenchmarkError(f"the stream ended with {event['error']}")
            usage = event.get("usage") or usage
            pieces += [(seconds, it["text"]) for it in event["choices"] if it["text"] or it["finish_reason"]]
    if usage is None or usage["completion_tokens"] != tokens:
        raise BenchmarkError(f"expected {tokens} tokens, the server counted {usage}")
    return Answer("".join(text for _, text in pieces), usage["prompt_tokens"], tokens, pieces[0][0], pieces[-1][0])
