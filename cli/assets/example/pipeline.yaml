# From examples and preferences to PPO.
name: captain-ppo
stages:
  sft:    {recipe: sft.yaml}
  reward: {recipe: reward.yaml}
  ppo:    {recipe: ppo.yaml}
  before: {eval: captain_questions.jsonl, of: sft}
  after:  {eval: captain_questions.jsonl, of: ppo}
