# A model learns from those of its own answers that are one whole sentence.
name: rejection
stages:
  samples:
    recipe:
      task: generate
      model_name_or_path: HuggingFaceTB/SmolLM2-135M-Instruct
      dataset_name: things.csv
      system_prompt: Answer in one short sentence.
      max_completion_length: 32
      num_generations: 4
      temperature: 0.7
      rewards: [{regex: '^[^.]+\.$'}]
      keep: best
      min_reward: 1
  student:
    recipe:
      model_name_or_path: HuggingFaceTB/SmolLM2-135M-Instruct
      dataset_name: job:samples
      max_length: 128
      lora_alpha: 16
      learning_rate: 2e-3
      max_steps: 12
  score: {eval: things_test.csv, of: student}
