# The sentiment experiment of the DPO paper (arXiv 2305.18290), at a size for a CPU.
name: sentiment
stages:
  sft:
    recipe:
      model_name_or_path: distilbert/distilgpt2
      dataset_name: &reviews reviews.jsonl   # stanfordnlp/imdb for the paper's reviews
      dataset_format: text
      max_length: 128
      over_length: truncate
      target_modules: all-linear
      r: 16
      lora_alpha: 32
      learning_rate: 1e-3
      num_train_epochs: 3
      per_device_train_batch_size: 8
  samples:
    recipe:
      task: generate
      init_adapter: job:sft
      dataset_name: *reviews
      dataset_format: text
      prefix_tokens: [2, 8]
      prompt_style: plain
      num_generations: 4
      temperature: 1
      max_completion_length: &tokens 40
      rewards: &sentiment
        - model: distilbert/distilbert-base-uncased-finetuned-sst-2-english
          label: POSITIVE
          with_prompt: true
          name: sentiment
      keep: pairs
  dpo:
    sweep:
      task: dpo
      init_adapter: job:sft
      dataset_name: job:samples
      prompt_style: plain
      r: 16
      max_length: 128
      learning_rate: 3e-4
      num_train_epochs: 1
      per_device_train_batch_size: 8
      test_split_size: 64
      scorers: *sentiment
      eval_strategy: steps
      eval_steps: 8
      eval_do_sample: true
      eval_max_new_tokens: *tokens
      sweep: {parameters: {beta: [0.05, 0.5, 5]}}
