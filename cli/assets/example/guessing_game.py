"""Teaches a model to find a number from 1 to 7 in three guesses, by policy gradient.

    fleetune loop -- python guessing_game.py
"""

import argparse
import random
from dataclasses import dataclass, field
from statistics import mean
from typing import Any

import tinker  # type: ignore[import-not-found]

PROMPT = "Pick 1-7: "
NUMBERS = range(1, 8)
TURNS = 3
GAMES_PER_NUMBER = 5
LEARNING_RATE = 3e-4
ENTROPY_BONUS = 0.1


@dataclass
class Move:
    position: int  # index in the game's tokens
    logprob: float
    reward: float


@dataclass
class Game:
    secret: int
    tokens: list[int]
    moves: list[Move] = field(default_factory=list)
    candidates: range = NUMBERS
    won: bool = False

    def reply(self, text: str) -> tuple[str, float]:
        """Returns the reply to a guess, and its reward: the share of candidates that it eliminates in the worst case."""
        if text not in map(str, NUMBERS):
            return " invalid ", -0.5
        guess, reward = int(text), 0.0
        if guess in self.candidates:
            below, above = range(self.candidates.start, guess), range(guess + 1, self.candidates.stop)
            reward = 1 - max(len(below), len(above)) / len(self.candidates)
            self.candidates = above if self.secret > guess else below
        if guess == self.secret:
            self.won = True
            return " correct", reward
        return " higher " if self.secret > guess else " lower ", reward


def by_history(games: list[Game]) -> list[list[Game]]:
    """Groups games with equal tokens, which can share a request or a row."""
    groups: dict[tuple[int, ...], list[Game]] = {}
    for game in games:
        groups.setdefault(tuple(game.tokens), []).append(game)
    return list(groups.values())


def play(client: tinker.TrainingClient, tokenizer: Any, secrets: list[int], temperature: float) -> list[Game]:
    """Plays one game for each secret with the current weights."""
    sampler = client.save_weights_and_get_sampling_client().result()
    games = [Game(secret, tokenizer.encode(PROMPT)) for secret in secrets]
    for _ in range(TURNS):
        groups = by_history([game for game in games if not game.won])
        # Send all requests before waiting for one, so that they are decoded as a batch.
        futures = []
        for group in groups:
            params = tinker.SamplingParams(max_tokens=1, temperature=temperature, seed=random.getrandbits(31))
            futures.append(sampler.sample(tinker.ModelInput.from_ints(group[0].tokens), len(group), params))
        for group, future in zip(groups, futures):
            for game, guess in zip(group, future.result().sequences):
                reply, reward = game.reply(tokenizer.decode(guess.tokens))
                game.moves.append(Move(len(game.tokens), guess.logprobs[0], reward))
                game.tokens += guess.tokens + tokenizer.encode(reply, add_special_tokens=False)
    return games


def score(move: Move) -> float:
    """Returns the reward plus a bonus for an unlikely move, which keeps the model exploring."""
    return move.reward - ENTROPY_BONUS * move.logprob


def datum(game: Game, count: int, games: list[Game]) -> tinker.Datum:
    """Returns `count` equal games as one row. A move's baseline is the mean score of its turn in `games`."""
    tokens = game.tokens[: game.moves[-1].position + 1]
    logprobs, advantages = [0.0] * len(tokens), [0.0] * len(tokens)
    for turn, move in enumerate(game.moves):
        baseline = mean(score(other.moves[turn]) for other in games if turn < len(other.moves))
        logprobs[move.position] = move.logprob
        advantages[move.position] = count * (score(move) - baseline)
    inputs = {"target_tokens": tokens[1:], "logprobs": logprobs[1:], "advantages": advantages[1:]}
    return tinker.Datum(tinker.ModelInput.from_ints(tokens[:-1]), inputs)


def evaluate(client: tinker.TrainingClient, tokenizer: Any) -> None:
    games = play(client, tokenizer, list(NUMBERS), temperature=0.0)
    for game in games:
        print(f"secret {game.secret}: {tokenizer.decode(game.tokens)!r}")
    print(f"greedy play wins {sum(game.won for game in games)} of {len(games)}")


def train(service: tinker.ServiceClient, model: str, steps: int, seed: int) -> None:
    random.seed(seed)
    client = service.create_lora_training_client(model, rank=8, seed=seed, train_unembed=False).result()
    tokenizer = client.get_tokenizer()
    evaluate(client, tokenizer)
    for step in range(1, steps + 1):
        games = play(client, tokenizer, list(NUMBERS) * GAMES_PER_NUMBER, temperature=1.0)
        rows = [datum(group[0], len(group), games) for group in by_history(games)]
        client.forward_backward(rows, "importance_sampling").result()
        client.optim_step(tinker.AdamParams(learning_rate=LEARNING_RATE)).result()
        print(f"step {step}: won {sum(game.won for game in games)} of {len(games)}")
    evaluate(client, tokenizer)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    parser.add_argument("--steps", type=int, default=30)
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()
    with tinker.ServiceClient() as service:
        train(service, args.model, args.steps, args.seed)
