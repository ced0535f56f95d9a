//! The reference of environment variables: those of flags, and a table of all others.

use std::collections::BTreeMap;

use clap::Command;

use super::commands::{arguments, built, commands, name, quoted};
use crate::manual::sections::slug;
use Row::{Heading, Variables};

enum Row {
    Heading(&'static str),
    /// Names, and what they mean in Markdown.
    Variables(&'static [&'static str], &'static str),
}

/// Variables that the program, its libraries and its scripts read other than through a flag.
const TABLE: &[Row] = &[
    Heading("Fleet"),
    Variables(
        &["FLEETUNE_TOKEN"],
        "A user's token, with which every command reaches the fleet without `fleetune login`, \
         as in a script.",
    ),
    Variables(&["FLEETUNE_LOG"], "How much coordinators and agents log, such as `debug`."),
    Variables(
        &["USER", "LOGNAME"],
        "The user to whom new jobs belong if you have no token, unless you give `--user`.",
    ),
    Variables(&["TZ"], "The time zone of an agent's `--available`."),
    Heading("CPU and host memory"),
    Variables(
        &["FLEETUNE_HOST_MEMORY"],
        "The host memory that an agent offers and a run may lock, such as `24GiB`. A size \
         beyond the machine's also skips the checks for available memory. A job that waits for \
         host memory keeps later jobs from that memory, but not from an idle GPU. It preempts \
         only jobs of the GPU that it will take, and ends no server.",
    ),
    Variables(
        &["RAYON_NUM_THREADS"],
        "The number of threads that compute on the CPU. The default is all cores that the \
         process may use.",
    ),
    Variables(
        &["FLEETUNE_MAX_CPU_ISA"],
        "`avx2` keeps training and serving on the CPU from using AVX-512 and AMX, as for a \
         benchmark. The default is `native`. Merging and decomposing adapters ignore it.",
    ),
    Variables(
        &[
            "SLURM_MEM_PER_NODE",
            "SLURM_MEM_PER_CPU",
            "SLURM_MEM_PER_GPU",
            "SLURM_CPUS_ON_NODE",
            "SLURM_GPUS_ON_NODE",
        ],
        "Slurm sets them. An agent offers no more host memory, and its trainers start no more \
         threads, than the allocation has.",
    ),
    Heading("GPUs"),
    Variables(
        &["CUDA_VISIBLE_DEVICES"],
        "The GPUs that local commands and agents may use. An agent without `--gpu` takes the \
         first of them.",
    ),
    Variables(
        &["CUDA_CACHE_PATH"],
        "Where NVIDIA's driver keeps the kernels that it compiled for local commands; by \
         default `~/.nv`. An agent compiles once, when it checks the GPU, into `cuda-cache/` in \
         its data folder. Each attempt gets a copy, so no job can change another's code.",
    ),
    Variables(
        &["FLEETUNE_CUBLAS"],
        "Path or name of a cuBLAS library, such as `libcublas.so.12`, to use in place of Fleetune's \
         kernels from compute capability 8.0 on. An agent's trainers cannot read home folders. If \
         it is unset, only `selftest --report` looks for a copy, to compare; `off` prevents that.",
    ),
    Variables(
        &["VIRTUAL_ENV", "CONDA_PREFIX"],
        "Python environments in which `selftest --report` looks for cuBLAS.",
    ),
    Variables(
        &["LD_LIBRARY_PATH"],
        "Further folders with libraries, such as the driver's. An agent's trainers get it too.",
    ),
    Variables(
        &["FLEETUNE_NVML"],
        "Path of NVIDIA's management library (NVML), if the default one does not apply.",
    ),
    Variables(
        &["FLEETUNE_BANNED_KERNELS"],
        "GPU kernels that are banned without a trial, with commas; an unknown name is an error. \
         `fast` replaces all fast kernels with plain ones, which makes training several times \
         slower.",
    ),
    Variables(
        &["FLEETUNE_SPOT_CHECKS"],
        "How the CPU checks the results of GPU kernels. `all` lets the CPU check every call of \
         every GPU operation, which is far slower. `off` leaves only the check when the GPU is \
         opened.",
    ),
    Heading("Hub access"),
    Variables(
        &["HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"],
        "Token for gated and private repositories of the hub. The default is that of `hf auth \
         login`.",
    ),
    Variables(
        &["HF_TOKEN_PATH"],
        "A file with that token, in place of the one that `hf auth login` writes.",
    ),
    Variables(&["HF_HUB_DISABLE_IMPLICIT_TOKEN"], "With 1, no token is sent to the hub."),
    Variables(
        &["HF_ENDPOINT"],
        "Another hub, such as a mirror. Only this host gets the token, also after a redirect. \
         If a partial mirror names a commit whose files it lacks, the download stops; choose a \
         commit that it has with `NAME@REVISION`.",
    ),
    Variables(
        &["FLEETUNE_HUB_ENDPOINT", "FLEETUNE_HUB_TOKEN"],
        "The fleet's address and your token for clients of the hub, as `fleetune env` prints \
         them. Fleetune ignores an `HF_ENDPOINT` or `HF_TOKEN` that has the same value, and so \
         keeps using the public hub.",
    ),
    Heading("Hub cache and offline use"),
    Variables(
        &["HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "HF_HOME"],
        "The hub's cache, by default `~/.cache/huggingface/hub`. It may be read-only. A cached \
         file of the wrong size is downloaded again, and a new commit costs only the files that \
         changed. Of a model, Fleetune downloads `config.json`, the tokenizer, the files of a \
         multimodal processor and the safetensors weights; `estimate` takes only the \
         configuration, and `data check` also the tokenizer. Of an adapter, it downloads the \
         configuration, the weights and any tokenizer; of a split GGUF file, all parts; and of \
         a dataset, the card and the files of the split.",
    ),
    Variables(
        &["HF_HUB_OFFLINE", "TRANSFORMERS_OFFLINE"],
        "With 1, only the cache is used. A model whose weights or tokenizer are not downloaded \
         is refused, and a failed request is never taken for a missing file or split. If Python \
         fetched single files and the hub cannot be asked, a warning names each further file \
         that may be missing.",
    ),
    Heading("Hub downloads and proxies"),
    Variables(
        &["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY", "NO_PROXY"],
        "Proxies for the hub, for HTTP rewards and for notifications, by the scheme of the URL. \
         SOCKS proxies work too.",
    ),
    Variables(
        &["SSL_CERT_FILE", "SSL_CERT_DIR"],
        "On Linux, the authorities that may sign the certificate of a mirror or a proxy, in place \
         of the system's. macOS takes them from its keychain. A server's own certificate must not \
         be an authority: `openssl req -x509` needs `-addext basicConstraints=CA:FALSE`.",
    ),
    Variables(
        &["HF_HUB_DOWNLOAD_TIMEOUT"],
        "Seconds without a byte after which a request to the hub is repeated, by default 20. A \
         value below 10 also shortens the wait for a stalled Xet transfer.",
    ),
    Variables(
        &["HF_HUB_DISABLE_XET"],
        "With 1, only plain HTTP is used. Otherwise a file comes through Xet if the hub's \
         own reply to HEAD has `X-Xet-Hash`. After a refused token, an error that Xet \
         does not retry, or 10 seconds without a block, the download continues over plain HTTP \
         with all its retries; after a wrong hash it starts again there. A note reports the \
         change, and the remaining files of the model or dataset use plain HTTP. A coordinator \
         keeps to plain HTTP until it restarts.",
    ),
    Variables(
        &["HF_XET_CACHE"],
        "Folder in which Xet's library creates empty folders, by default \
         `~/.cache/huggingface/xet`.",
    ),
    Variables(
        &["HF_HUB_DISABLE_TELEMETRY"],
        "With 1, Xet does not report the speed of transfers to the hub's Xet server.",
    ),
    Heading("Folders"),
    Variables(
        &["XDG_DATA_HOME"],
        "Coordinators and agents keep their data in `fleetune` below this folder. The default \
         is `~/.local/share`.",
    ),
    Variables(&["XDG_CACHE_HOME"], "Caches go below this folder. The default is `~/.cache`."),
    Variables(
        &["XDG_CONFIG_HOME"],
        "Your login and the addresses of your fleet's coordinators are in `fleetune` below this \
         folder. The default is `~/.config`.",
    ),
    Variables(
        &["HOME"],
        "The folder that `~` stands for, in these defaults and in the paths of a recipe. The \
         default is the home folder of your account. The three variables above count only as \
         absolute paths.",
    ),
    Variables(
        &["TMPDIR"],
        "The folder for temporary files, such as the models of `selftest --report`.",
    ),
    Heading("Terminal"),
    Variables(
        &["NO_COLOR", "TERM"],
        "Output has no colours if `NO_COLOR` has a value, or if `TERM` is `dumb`.",
    ),
    Variables(
        &["PAGER"],
        "The pager of `fleetune docs`, by default `less`. An empty value turns it off.",
    ),
    Variables(&["LESS"], "The options of `less` as that pager, by default `FRX`."),
    Heading("Python and other tools"),
    Variables(
        &["FLEETUNE_PYTHON"],
        "The interpreter with which local commands run the Python files of rewards, without a \
         sandbox. The default is `python3`.",
    ),
    Variables(
        &["WANDB_PROJECT", "WANDB_ENTITY", "WANDB_MODE"],
        "They apply as usual to `job metrics --format wandb`. The default project is \
         `fleetune`.",
    ),
    Heading("Scripts for installation and Slurm"),
    Variables(
        &["FLEETUNE_DOWNLOADS"],
        "The address of a release, from which `install.sh` downloads the archive if it is not \
         beside the script.",
    ),
    Variables(
        &["FLEETUNE_JOIN"],
        "The coordinator that the agents of `slurm-agent.sbatch` and `fleetune autoscale` join.",
    ),
    Variables(
        &["FLEETUNE_SCRATCH", "SLURM_TMPDIR"],
        "The folder on a node below which such an agent keeps its data. The first of these two, \
         `TMPDIR` and `/tmp` counts.",
    ),
];

pub(super) fn markdown(line: &Command) -> String {
    let mut blocks = vec!["## Variables in place of flags".to_owned()];
    for (variable, flags) in flags_by_variable(&built(line)) {
        blocks.push(format!("- `{variable}`: {}.", flags.join(", ")));
    }
    blocks.extend(TABLE.iter().map(|row| match row {
        Heading(heading) => format!("## {heading}"),
        Variables(names, meaning) => format!("- {}: {meaning}", quoted(*names)),
    }));
    blocks.join("\n\n")
}

/// Returns for each variable of a flag the links to the flags that it stands for.
fn flags_by_variable(line: &Command) -> BTreeMap<String, Vec<String>> {
    let mut links = Vec::new();
    for arg in arguments(line) {
        links.push((arg, format!("[`{}`](cli.md#global-options) of every command", name(arg))));
    }
    for (path, command) in commands(line) {
        for arg in arguments(command).filter(|arg| !arg.is_global_set()) {
            links.push((arg, format!("[`{path} {}`](cli.md#{})", name(arg), slug(&path))));
        }
    }
    let mut flags: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (arg, link) in links {
        if let Some(variable) = arg.get_env() {
            flags.entry(variable.to_string_lossy().into_owned()).or_default().push(link);
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ffi::OsStr;
    use std::fs;
    use std::path::Path;

    use regex::Regex;

    use super::*;
    use crate::commands::{command_line, program};
    use crate::manual::Page;

    /// Folders of the product's sources.
    const SOURCES: [&str; 7] =
        ["agent", "cli", "coordinator", "engine", "packaging", "proto", "shared"];
    /// Starts of the names that no user sets, after `FLEETUNE_`.
    const INTERNAL: [&str; 10] = [
        // From one of our processes to its child.
        "CONFINED_BY",
        "CRASHED_KERNELS",
        "EARLIER_BANS",
        "LOOP_NEW_JOB",
        "PEERS",
        // For the build and for unit tests.
        "VERSION",
        "SEEDS",
        "FREEZE",
        "TEST_CRASH_FOLDER",
        "STAND_IN_",
    ];

    /// Adds the names in the code below `path`, without that of tests and of the manual.
    fn scan(path: &Path, pattern: &Regex, names: &mut BTreeSet<String>) {
        if ["tests", "target", "manual"].iter().any(|name| path.ends_with(name)) {
            return;
        }
        let is_code = |end: &OsStr| ["rs", "py", "sh", "sbatch"].iter().any(|it| end == *it);
        if path.is_dir() {
            for entry in fs::read_dir(path).unwrap() {
                scan(&entry.unwrap().path(), pattern, names);
            }
        } else if path.extension().is_some_and(is_code) {
            let code = fs::read_to_string(path).unwrap();
            names.extend(pattern.find_iter(&code).map(|name| name.as_str().to_owned()));
        }
    }

    #[test]
    fn the_page_and_the_sources_have_the_same_variables() {
        let pattern = Regex::new("FLEETUNE_[A-Z0-9_]+").unwrap();
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let mut read = BTreeSet::new();
        for folder in SOURCES {
            scan(&root.join(folder), &pattern, &mut read);
        }
        read.retain(|name| !INTERNAL.iter().any(|it| name.starts_with(&format!("FLEETUNE_{it}"))));
        let page = Page::named("environment").unwrap().markdown(&program());
        let listed = pattern.find_iter(&page).map(|name| name.as_str().to_owned()).collect();
        let odd: Vec<_> = read.symmetric_difference(&listed).collect();
        assert!(odd.is_empty(), "add to TABLE or INTERNAL, or remove from TABLE: {odd:?}");
    }

    #[test]
    fn a_variable_links_to_its_flags() {
        let flags = flags_by_variable(&built(&command_line()));
        assert_eq!(
            flags["FLEETUNE_OUTPUT"],
            ["[`--output`](cli.md#global-options) of every command"]
        );
        assert_eq!(
            flags["FLEETUNE_API_KEY"],
            ["[`fleetune serve --api-key`](cli.md#fleetune-serve)"]
        );
    }

    #[test]
    fn no_help_prints_the_value_of_a_variable() {
        let line = built(&command_line());
        for (path, command) in commands(&line) {
            for arg in arguments(command).filter(|arg| arg.get_env().is_some()) {
                assert!(arg.is_hide_env_values_set(), "{path} {arg} needs hide_env_values");
            }
        }
    }
}
