//! Additions to the help of common commands: the flags that `-h` shows, examples, and a page of the
//! manual.
//!
//! `tests/tests/e2e/help_examples.rs` runs every example, on the files that `fleetune example` writes.

use clap::{Arg, Command};

/// Additions to the help of one command.
struct Lesson {
    /// Words of the command, without the program's name.
    command: &'static str,
    /// Long flags that `-h` shows, in this order. `--help` shows the others after them.
    flags: &'static str,
    /// Lines for a shell: comments and commands.
    examples: &'static [&'static str],
    /// Topic of `fleetune docs`.
    topic: &'static str,
}

const LESSONS: &[Lesson] = &[
    Lesson {
        command: "example",
        flags: "name",
        examples: &[
            "# Write captain.yaml and its data, which the examples of other commands use",
            "fleetune example",
            "# Write data for each training method, and a pipeline",
            "fleetune example --name methods",
        ],
        topic: "first-model",
    },
    Lesson {
        command: "docs",
        flags: "search",
        examples: &[
            "# List the pages, and read one",
            "fleetune docs",
            "fleetune docs faq",
            "# Search all pages",
            "fleetune docs out of memory",
        ],
        topic: "faq",
    },
    Lesson {
        command: "up",
        flags: "device vram gpu-name gpu listen data-dir",
        examples: &[
            "# Run a fleet on this machine's NVIDIA GPU, until Ctrl-C",
            "fleetune up",
            "# Without a GPU, let the CPU stand in for one",
            "fleetune up --device cpu --vram 10GiB",
        ],
        topic: "set-up",
    },
    Lesson {
        command: "init",
        flags: "out gpu vram sweep label-column text-column set overwrite",
        examples: &[
            "# Write recipe.yaml for the GPUs of the fleet",
            "fleetune init HuggingFaceTB/SmolLM2-135M-Instruct captain.jsonl",
            "# Print a recipe for a GPU with 8 GiB",
            "fleetune init HuggingFaceTB/SmolLM2-135M-Instruct captain.jsonl --vram 8GiB --out -",
        ],
        topic: "recipes",
    },
    Lesson {
        command: "import",
        flags: "out allow-differences task",
        examples: &[
            "# Print your config as a recipe, with what differs",
            "fleetune import axolotl.yml",
            "# Write the recipe to a file",
            "fleetune import axolotl.yml --out imported.yaml",
        ],
        topic: "migrate",
    },
    Lesson {
        command: "data check",
        flags: "model rows set",
        examples: &[
            "# Check the data of a recipe",
            "fleetune data check captain.yaml",
            "# Check a file before you have a recipe",
            "fleetune data check captain.jsonl --model HuggingFaceTB/SmolLM2-135M-Instruct",
        ],
        topic: "data",
    },
    Lesson {
        command: "estimate",
        flags: "model method task seq micro-batch rank gpu vram set",
        examples: &[
            "# Show the memory that a recipe needs",
            "fleetune estimate captain.yaml",
            "# Check whether a model fits a GPU, without a recipe or a download",
            r#"fleetune estimate --model llama-3.1-8b --method qlora --seq 1024 --gpu "RTX 3080""#,
        ],
        topic: "memory",
    },
    Lesson {
        command: "submit",
        flags: "follow wait set dry-run name gpu priority",
        examples: &[
            "# Check a recipe, and see where it would run",
            "fleetune submit captain.yaml --dry-run",
            "# Train it, and watch the steps",
            "fleetune submit captain.yaml --follow",
            "# Queue it with another learning rate",
            "fleetune submit captain.yaml --set learning_rate=3e-4 --name slower",
        ],
        topic: "jobs",
    },
    Lesson {
        command: "train",
        flags: "out set device resume preview",
        examples: &[
            "# See two rows as the model will see them",
            "fleetune train captain.yaml --preview 2",
            "# Train into the folder `run`",
            "fleetune train captain.yaml --out run",
            "# Continue after an interruption",
            "fleetune train captain.yaml --out run --resume latest",
        ],
        topic: "recipes",
    },
    Lesson {
        command: "sweep",
        flags: "wait follow set sweep-file dry-run name",
        examples: &[
            "# Try two LoRA ranks; `sweep` in the recipe can list the values too",
            "fleetune sweep captain.yaml --set 'r=[4, 16]' --name ranks --wait",
            "# Show the trials, and the recipe with the best values",
            "fleetune sweep show ranks",
            "fleetune sweep best ranks",
            "# Add a third rank",
            "fleetune sweep extend ranks --set r=8 --wait",
        ],
        topic: "sweeps",
    },
    Lesson {
        command: "pipeline",
        flags: "wait follow set dry-run name",
        examples: &[
            "# Check all stages; `fleetune example --name methods` writes this file",
            "fleetune pipeline pipeline.yaml --dry-run",
            "# Try them with two steps each",
            "fleetune pipeline pipeline.yaml --set max_steps=2 --wait",
            "fleetune pipeline show last",
        ],
        topic: "pipelines",
    },
    Lesson {
        command: "job list",
        flags: "watch phase mine user since agent sweep name tag all",
        examples: &[
            "# List the newest jobs",
            "fleetune job list",
            "# List those that wait or run",
            "fleetune job list --phase queued --phase running",
        ],
        topic: "jobs",
    },
    Lesson {
        command: "job show",
        flags: "sweep list",
        examples: &[
            "# Show your newest job",
            "fleetune job show last",
            "# Print job 1 for a script",
            "fleetune job show 1 --json",
        ],
        topic: "jobs",
    },
    Lesson {
        command: "job logs",
        flags: "follow tail no-steps exit-status",
        examples: &[
            "# Follow your newest job to its end",
            "fleetune job logs last --follow",
            "# Read the messages of job 1 without its steps",
            "fleetune job logs 1 --no-steps",
        ],
        topic: "jobs",
    },
    Lesson {
        command: "job wait",
        flags: "timeout",
        examples: &[
            "# Wait for your newest job, for at most two hours",
            "fleetune job wait last --timeout 2h",
        ],
        topic: "jobs",
    },
    Lesson {
        command: "job clone",
        flags: "set wait follow print dry-run name",
        examples: &[
            "# Repeat job 1 with another LoRA rank",
            "fleetune job clone 1 --set r=16 --wait",
            "# Save its recipe",
            "fleetune job clone 1 --print > job-1.yaml",
        ],
        topic: "jobs",
    },
    Lesson {
        command: "job plot",
        flags: "out sweep",
        examples: &["# Plot the losses of three jobs", "fleetune job plot 1-3 --out loss.svg"],
        topic: "evaluate",
    },
    Lesson {
        command: "job explain",
        flags: "",
        examples: &["# See why your newest job has not started", "fleetune job explain last"],
        topic: "jobs",
    },
    Lesson {
        command: "job cancel",
        flags: "mine phase sweep yes",
        examples: &[
            "# Cancel your newest job",
            "fleetune job cancel last",
            "# Cancel all your jobs that wait",
            "fleetune job cancel --mine --phase queued",
        ],
        topic: "jobs",
    },
    Lesson {
        command: "compare",
        flags: "sweep metric sort csv all",
        examples: &[
            "# Rank three jobs, with the keys in which they differ",
            "fleetune compare 1-3",
            "# Save the trials of a sweep as a table",
            "fleetune compare --sweep ranks --csv ranks.csv",
        ],
        topic: "compare",
    },
    Lesson {
        command: "generate",
        flags: "image system max-new-tokens temperature device data out fleet",
        examples: &[
            "# Ask the result of job 1",
            r#"fleetune generate 1 "What is the capital of France?""#,
            "# Write a completion for each row of a file",
            "fleetune generate 1 --data captain_questions.jsonl --out completions.jsonl",
        ],
        topic: "batch-inference",
    },
    Lesson {
        command: "chat",
        flags: "compare fleet system temperature device",
        examples: &["# Chat with the result of job 1", "fleetune chat 1"],
        topic: "evaluate",
    },
    Lesson {
        command: "eval",
        flags: "data fleet limit max-new-tokens device wait",
        examples: &[
            "# Score the result of job 1 and its base model on this machine",
            "fleetune eval 1 --data captain_questions.jsonl",
            "# Score it on a GPU of the fleet, and list the rows that it got wrong",
            "fleetune eval 1 --fleet --data captain_questions.jsonl --wait",
            "fleetune answers last",
        ],
        topic: "evaluate",
    },
    Lesson {
        command: "serve",
        flags: "listen adapters api-key-file device quantization max-model-len",
        examples: &[
            "# Serve the result of job 1 to OpenAI's clients, until Ctrl-C",
            "fleetune serve 1 --listen 127.0.0.1:8000",
        ],
        topic: "serve",
    },
    Lesson {
        command: "adapters pull",
        flags: "out overwrite",
        examples: &[
            "# Download the result of job 1",
            "fleetune adapters pull 1 --out captain-adapter",
            "# Download the best trial of a sweep",
            "fleetune adapters pull sweep:ranks --out best-adapter",
        ],
        topic: "merge-and-export",
    },
    Lesson {
        command: "merge",
        flags: "out base onto fleet wait",
        examples: &[
            "# Merge the result of job 1 into its base model, on this machine",
            "fleetune merge 1 --out merged",
            "# Merge in the fleet, which stores the model",
            "fleetune merge 1 --fleet --wait",
        ],
        topic: "merge-and-export",
    },
    Lesson {
        command: "export",
        flags: "out type modelfile base",
        examples: &[
            "# Write a merged model for llama.cpp, with a Modelfile for Ollama",
            "fleetune export merged --out captain.gguf --type q8_0 --modelfile Modelfile",
            "# Write only the adapter of job 1",
            "fleetune export 1 --out adapter.gguf",
        ],
        topic: "merge-and-export",
    },
    Lesson {
        command: "doctor",
        flags: "strict timeout",
        examples: &[
            "# Check this machine and its fleet",
            "fleetune doctor",
            "# Save the findings for a bug report",
            "fleetune doctor --json > doctor.json",
        ],
        topic: "faq",
    },
    Lesson {
        command: "coordinator",
        flags: "listen data-dir keep-pruned keep-results notify",
        examples: &[
            "# Accept agents and users of other machines, with TLS and tokens",
            "fleetune coordinator --listen 0.0.0.0:7070",
        ],
        topic: "set-up",
    },
    Lesson {
        command: "token create",
        flags: "agent user role uses valid",
        examples: &[
            "# Print the command with which a machine joins",
            "fleetune token create --agent",
            "# Print the command with which Ann logs in",
            "fleetune token create --user ann",
        ],
        topic: "set-up",
    },
    Lesson {
        command: "agent",
        flags: "join token gpu device vram available name label data-dir",
        examples: &[
            "# Join a fleet; `fleetune token create --agent` prints the token",
            "fleetune agent --join gpu-box:7070 --token TOKEN",
            "# Later starts need no token; this one lends the GPU outside office hours",
            r#"fleetune agent --join gpu-box:7070 --available "Mon-Fri 19:00-08:00, Sat-Sun""#,
        ],
        topic: "set-up",
    },
    Lesson {
        command: "login",
        flags: "token",
        examples: &[
            "# Log in; an admin's `fleetune token create --user NAME` prints the token",
            "fleetune login gpu-box:7070 --token TOKEN",
            "fleetune whoami",
        ],
        topic: "set-up",
    },
];

/// Adds the [`LESSONS`] to the commands of the program.
pub(super) fn with_lessons(line: Command) -> Command {
    below(line, "")
}

/// Adds their lessons to the commands below `parent`, whose words are `path`.
fn below(parent: Command, path: &str) -> Command {
    parent.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        let command = below(command, &path);
        match LESSONS.iter().find(|lesson| lesson.command == path.trim_start()) {
            Some(lesson) => command.mut_args(|arg| lesson.placed(arg)).after_help(lesson.text()),
            None => command,
        }
    })
}

impl Lesson {
    /// Gives a flag its place in the help.
    fn placed(&self, arg: Arg) -> Arg {
        let Some(long) = arg.get_long() else { return arg };
        let flags = Vec::from_iter(self.flags.split_whitespace());
        match flags.iter().position(|flag| *flag == long) {
            Some(place) => arg.display_order(place),
            None => {
                let place = flags.len() + arg.get_display_order();
                arg.display_order(place).hide_short_help(true)
            }
        }
    }

    /// Returns the end of the help.
    fn text(&self) -> String {
        let examples = self.examples.join("\n  ");
        format!("Examples:\n  {examples}\n\nManual: `fleetune docs {}`", self.topic)
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::Cli;
    use crate::manual::Page;

    const TOKEN: &str =
        "fleetune-user-00112233445566778899aabbccddeeff-00112233445566778899aabbccddeeff";

    /// Returns the command line with the global options in each command.
    fn built() -> Command {
        let mut line = with_lessons(Cli::command());
        line.build();
        line
    }

    /// Returns a command whose help does not depend on the terminal.
    fn find(line: &Command, path: &str) -> Command {
        let inner = |command, word| Command::find_subcommand(command, word).expect(path);
        path.split(' ').fold(line, inner).clone().term_width(100)
    }

    /// Returns the arguments that a shell makes of a line.
    fn words(line: &str) -> Vec<&str> {
        let command = line.split(" > ").next().unwrap();
        let parts = command.split(['"', '\'']).enumerate();
        let words = parts.flat_map(|(at, part)| match at % 2 {
            0 => part.split_whitespace().collect(),
            _ => vec![part],
        });
        words.map(|word| if word == "TOKEN" { TOKEN } else { word }).collect()
    }

    /// Returns the long flags that a help page lists, in their order.
    fn listed(help: &str) -> Vec<&str> {
        let rows = help.lines().filter(|it| it.starts_with("  -") || it.starts_with("      --"));
        rows.filter_map(|row| row.split_once("--")?.1.split([' ', '[']).next()).collect()
    }

    #[test]
    fn every_example_parses() {
        let mut line = with_lessons(Cli::command());
        for example in LESSONS.iter().flat_map(|lesson| lesson.examples) {
            assert!(example.len() <= 98, "the help would wrap `{example}`");
            if !example.starts_with("# ") {
                assert!(example.starts_with("fleetune "), "{example}");
                let parsed = line.try_get_matches_from_mut(words(example));
                assert!(parsed.is_ok(), "{example}: {}", parsed.unwrap_err());
            }
        }
    }

    #[test]
    fn every_topic_is_a_page() {
        for lesson in LESSONS {
            assert!(Page::named(lesson.topic).is_some(), "{}: {}", lesson.command, lesson.topic);
        }
    }

    #[test]
    fn short_help_has_the_named_flags_and_long_help_has_all() {
        let line = built();
        for lesson in LESSONS {
            let mut command = find(&line, lesson.command);
            let short = command.render_help().to_string();
            let long = command.render_long_help().to_string();
            let named = Vec::from_iter(lesson.flags.split_whitespace());
            assert!(named.iter().all(|flag| listed(&short).contains(flag)), "{named:?}\n{short}");
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                let Some(flag) = arg.get_long() else { continue };
                assert!(listed(&long).contains(&flag), "--{flag}\n{long}");
                assert!(named.contains(&flag) || !arg.is_required_set(), "--{flag}\n{short}");
            }
            for help in [short, long] {
                assert!(help.trim_end().ends_with(&lesson.text()), "{help}");
            }
        }
    }

    #[test]
    fn up_leads_with_the_device() {
        let mut up = find(&built(), "up");
        let short = up.render_help().to_string();
        let long = up.render_long_help().to_string();
        assert_eq!([listed(&short)[0], listed(&long)[0]], ["device"; 2]);
        for rare in ["join", "tls-cert"] {
            assert!(!listed(&short).contains(&rare) && listed(&long).contains(&rare), "{rare}");
        }
    }
}
