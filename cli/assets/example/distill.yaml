# A larger model is told to be brief. A smaller one learns from its answers, and needs no telling.
name: distill
stages:
  teacher:
    recipe:
      task: generate
      model_name_or_path: HuggingFaceTB/SmolLM2-360M-Instruct
      dataset_name: things.csv
      system_prompt: Answer in one short sentence.
      max_completion_length: 48
      stop: ["."]
  student:
    recipe:
      model_name_or_path: HuggingFaceTB/SmolLM2-135M-Instruct
      dataset_name: job:teacher
      max_length: 128
      lora_alpha: 16
      learning_rate: 2e-3
      num_train_epochs: 1
  # An answer is right if it is one whole sentence.
  score: {eval: things_test.csv, of: student}
