# From examples and preferences to PPO. See docs/how-to/teach-a-model-with-rewards.md.
name: captain-ppo
stages:
  sft:    {recipe: sft.yaml}
  reward: {recipe: reward.yaml}
  ppo:    {recipe: ppo.yaml}
  before: {eval: ../../../tests/fixtures/captain_questions.jsonl, of: sft}
  after:  {eval: ../../../tests/fixtures/captain_questions.jsonl, of: ppo}
