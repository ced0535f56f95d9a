# SFT, then DPO on the model's own queries. README.md has the command that writes the first recipe.
name: sql
stages:
  sft:
    sweep: recipe.yaml
    set:
      num_train_epochs: 2
      eval_steps: 20
      sweep: {parameters: {learning_rate: [3e-4, 1e-3]}}
  samples:
    recipe:
      task: generate
      init_adapter: job:sft
      dataset_name: train.csv
      max_samples: 32
      num_generations: 4
      max_completion_length: 32
      rewards: &score [{python: "score.py:execution", files: [shop.sql]}]
      keep: pairs
      include_expected: true
  dpo:
    recipe:
      task: dpo
      init_adapter: job:sft
      dataset_name: job:samples
      max_length: 256
      learning_rate: 5e-5
      num_train_epochs: 1
      per_device_train_batch_size: 4
      test_split_size: 0.2
      scorers: *score
      eval_max_new_tokens: 32
  test: {eval: test.csv, of: dpo}
