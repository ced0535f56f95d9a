//! Output of Slurm's commands, and the options of `sbatch` that the autoscaler cannot allow.
//!
//! The formats and states are those of the manual pages `squeue(1)` and `sbatch(1)`.

use fleetune_shared::ByteSize;

use super::policy::{Answer, Listing, Phase};

/// Format for `squeue`. Fields without a width are never cut. The name is last, as it may hold `|`.
pub(super) const FORMAT: &str = "--format=%i|%T|%N|%r|%j";
/// Heading that `squeue` prints for it. It tells an empty list from a program that printed something else.
const HEADING: &str = "JOBID|STATE|NODELIST|REASON|NAME";
/// Number of hexadecimal digits at the end of an allocation's name.
pub(super) const SUFFIX_DIGITS: usize = 8;

/// Long and short name of each refused option, and the reason.
const REFUSED: [(&str, Option<&str>, &str); 3] = [
    ("--array", Some("-a"), "each submission must be one allocation, so that --max holds"),
    ("--wait", Some("-W"), "`sbatch` must return at once"),
    ("--wrap", None, "the allocation must run the script"),
];

/// Variables that replace the lines of a script, with their options.
pub(super) const VARIABLES: [(&str, &str); 7] = [
    ("SBATCH_GPUS", "--gpus"),
    ("SBATCH_GPUS_PER_NODE", "--gpus-per-node"),
    ("SBATCH_GPUS_PER_TASK", "--gpus-per-task"),
    ("SBATCH_MEM_PER_NODE", "--mem"),
    ("SBATCH_MEM_PER_CPU", "--mem-per-cpu"),
    ("SBATCH_MEM_PER_GPU", "--mem-per-gpu"),
    ("SBATCH_CPUS_PER_GPU", "--cpus-per-gpu"),
];

/// Returns the allocations in the output of `squeue` whose names are `prefix` and a suffix.
pub(super) fn listings(output: &str, prefix: &str) -> Result<Vec<Listing>, String> {
    if !output.lines().any(|line| line.trim() == HEADING) {
        let first = output.lines().next().unwrap_or_default();
        return Err(format!("`squeue` printed `{first}`, expected the heading {HEADING}"));
    }
    let is_own = |name: &str| {
        name.strip_prefix(prefix).is_some_and(|suffix| {
            suffix.len() == SUFFIX_DIGITS && suffix.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
    };
    let mut listings = Vec::new();
    for line in output.lines().map(str::trim) {
        // Other lines are jobs of the user, names of clusters, or the site's messages.
        let Some((start, name)) = line.rsplit_once('|').filter(|(_, name)| is_own(name)) else {
            continue;
        };
        let [id, state, node, reason] = start.splitn(4, '|').collect::<Vec<_>>()[..] else {
            return Err(format!("`squeue` printed `{line}`, expected {HEADING}"));
        };
        let phase = phase(state, reason);
        let (id, name, reason) = (id.to_owned(), name.to_owned(), reason.to_owned());
        listings.push(Listing { id, name, phase, reason, node: node.to_owned() });
    }
    Ok(listings)
}

/// Returns the phase of a state. One that a later version adds counts as running, so that the
/// allocation counts towards the maximum and is never cancelled.
fn phase(state: &str, reason: &str) -> Phase {
    // A manual `scontrol hold` has other reasons, and counts as pending until it is released.
    let is_held =
        reason.replace('_', " ").ends_with("requeued held") || reason == "JobHoldMaxRequeue";
    match state {
        "PENDING" if is_held => Phase::Held,
        "PENDING" | "REQUEUED" | "REQUEUE_FED" => Phase::Pending,
        "REQUEUE_HOLD" | "RESV_DEL_HOLD" | "SPECIAL_EXIT" => Phase::Held,
        "COMPLETING" | "STAGE_OUT" => Phase::Ending,
        "BOOT_FAIL" | "FAILED" | "NODE_FAIL" | "OUT_OF_MEMORY" => Phase::Failed,
        "CANCELLED" | "COMPLETED" | "DEADLINE" | "PREEMPTED" | "REVOKED" | "TIMEOUT" => {
            Phase::Ended
        }
        _ => Phase::Running,
    }
}

/// Reads the output of a successful `sbatch --parsable`: `ID` or `ID;CLUSTER`, on a line of its own.
pub(super) fn answer(output: &str) -> Answer {
    let accepted = |line: &str| {
        let mut parts = line.trim().splitn(2, ';');
        let id: u64 = parts.next()?.parse().ok()?;
        let cluster = parts.next().filter(|name| !name.is_empty()).map(str::to_owned);
        Some(Answer::Accepted { id: id.to_string(), cluster })
    };
    output.lines().rev().find_map(accepted).unwrap_or_else(|| {
        Answer::Unclear(format!("`sbatch` printed `{}`, expected a job's number", output.trim()))
    })
}

/// Returns whether a word is a long option, also abbreviated or with a value.
pub(super) fn is_option(word: &str, long: &str) -> bool {
    let name = word.split('=').next().unwrap_or(word);
    name.len() > 3 && long.starts_with(name)
}

/// Returns why the autoscaler cannot submit with this word among the options.
pub(super) fn refusal(word: &str) -> Option<String> {
    let (long, _, why) = REFUSED.iter().find(|(long, short, _)| {
        is_option(word, long) || short.is_some_and(|short| word.starts_with(short))
    })?;
    Some(format!("`{long}` is not possible: {why}"))
}

/// Returns the words of a script's `#SBATCH` lines, which end at its first command.
pub(super) fn directives(script: &str) -> impl Iterator<Item = &str> {
    let lines = script.lines().map(str::trim);
    let head = lines.take_while(|line| line.is_empty() || line.starts_with('#'));
    let options = head.filter_map(|line| line.strip_prefix("#SBATCH")?.split(" #").next());
    options.flat_map(str::split_whitespace)
}

/// Returns the value of the last use of an option.
pub(super) fn last_value<'a>(
    words: &[&'a str],
    long: &str,
    short: Option<&str>,
) -> Option<&'a str> {
    words.iter().copied().enumerate().rev().find_map(|(at, word)| {
        if word == long || Some(word) == short {
            return words.get(at + 1).copied();
        }
        let value = word.strip_prefix(long).and_then(|rest| rest.strip_prefix('='));
        value.or_else(|| word.strip_prefix(short?))
    })
}

/// Resource for which the built-in script has a default.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Resource {
    Gpus,
    Cpus,
    Memory,
    Time,
}

impl Resource {
    /// Returns the resource that an option asks for.
    fn of(word: &str) -> Option<Self> {
        let name = if word.starts_with("--") { word.split('=').next()? } else { word.get(..2)? };
        match name.split("-per-").next()? {
            "--gres" | "--gpus" | "-G" => Some(Self::Gpus),
            "--cpus" | "-c" => Some(Self::Cpus),
            "--mem" => Some(Self::Memory),
            "--time" | "-t" => Some(Self::Time),
            _ => None,
        }
    }

    /// Returns the resource of an item of `--tres-per-task`, such as `cpu=4` or `gres/gpu:1`.
    fn of_item(item: &str) -> Option<Self> {
        match item.split([':', '=']).next()? {
            "gres/gpu" => Some(Self::Gpus),
            "cpu" => Some(Self::Cpus),
            _ => None,
        }
    }
}

/// Returns a script without its lines for the resources that these options ask for. Slurm refuses
/// some pairs of options for one resource, and combines others.
pub(super) fn yielding_to(options: &[String], script: &str) -> String {
    let words = Vec::from_iter(options.iter().map(String::as_str));
    let items = last_value(&words, "--tres-per-task", None).unwrap_or_default().split(',');
    let named = words.iter().copied().filter_map(Resource::of);
    let asked = Vec::from_iter(named.chain(items.filter_map(Resource::of_item)));
    let yields =
        |line: &str| directives(line).filter_map(Resource::of).any(|it| asked.contains(&it));
    script.split_inclusive('\n').filter(|line| !yields(line)).collect()
}

/// Describes why an allocation is pending, with a remedy if its time limit keeps it so.
pub(super) fn pending_note(reason: &str) -> String {
    let is_too_long = reason == "PartitionTimeLimit" || reason.contains("MaxWallDuration");
    let remedy = if is_too_long { ", so give a shorter --time in --sbatch" } else { "" };
    format!("Slurm's reason is {reason}{remedy}")
}

/// Returns the memory of the last `--mem` among options, whose default unit is MiB. `None` if there is
/// none, a later option asks by CPU or GPU, or it is 0 for the whole node.
pub(super) fn node_memory(words: &[&str]) -> Option<ByteSize> {
    let is_memory = |word: &&str| {
        *word == "--mem" || word.starts_with("--mem=") || word.starts_with("--mem-per-")
    };
    let at = words.iter().rposition(is_memory)?;
    let size = match words[at] {
        "--mem" => *words.get(at + 1)?,
        word => word.strip_prefix("--mem=")?,
    };
    let (number, unit) = size.split_at(size.bytes().take_while(u8::is_ascii_digit).count());
    let bits = match unit.to_ascii_uppercase().trim_end_matches('B') {
        "K" => 10,
        "" | "M" => 20,
        "G" => 30,
        "T" => 40,
        _ => return None,
    };
    let number = number.parse::<u64>().ok().filter(|number| *number > 0)?;
    number.checked_mul(1_u64 << bits).map(ByteSize)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const PREFIX: &str = "fleetune-auto-";

    fn phases(output: &str) -> Vec<(String, Phase)> {
        listings(output, PREFIX).unwrap().into_iter().map(|it| (it.id, it.phase)).collect()
    }

    #[test]
    fn own_allocations_are_found_in_the_output_of_slurm_22_05() {
        let output = "\
JOBID|STATE|NODELIST|REASON|NAME
2|CANCELLED||Resources|fleetune-auto-0000000b
3|PENDING||BeginTime|fleetune-auto-0000000c
1|COMPLETING|n1|None|fleetune-auto-0000000a
4_1|PENDING||JobHeldUser|my|other job
4_2|PENDING||JobHeldUser|my|other job
";
        let expected = [("2", Phase::Ended), ("3", Phase::Pending), ("1", Phase::Ending)];
        assert_eq!(phases(output), expected.map(|(id, phase)| (id.to_owned(), phase)));
        assert!(phases("JOBID|STATE|NODELIST|REASON|NAME\n").is_empty());
    }

    #[test]
    fn clusters_arrays_and_new_states_count_and_other_names_do_not() {
        let output = "\
CLUSTER: north
JOBID|STATE|NODELIST|REASON|NAME
7_1|A_NEW_STATE|n1|None|fleetune-auto-0123abcd
7_2|PENDING||ReqNodeNotAvail, UnavailableNodes:n[1-2]|fleetune-auto-0123abcd
8|RUNNING|n1|None|fleetune-agent
9|RUNNING|n1|None|fleetune-large-0123abcd
10|RUNNING|n1|None|fleetune-auto-notes
";
        let expected = [("7_1", Phase::Running), ("7_2", Phase::Pending)];
        assert_eq!(phases(output), expected.map(|(id, phase)| (id.to_owned(), phase)));
    }

    #[test]
    fn a_hold_after_a_failure_differs_from_that_of_a_person() {
        for (state, reason, expected) in [
            ("PENDING", "launch failed requeued held", Phase::Held),
            ("PENDING", "JobHoldMaxRequeue", Phase::Held),
            ("RESV_DEL_HOLD", "ReservationDeleted", Phase::Held),
            ("PENDING", "JobHeldAdmin", Phase::Pending),
            ("CANCELLED", "launch failed requeued held", Phase::Ended),
        ] {
            assert_eq!(phase(state, reason), expected, "{state} {reason}");
        }
    }

    #[test]
    fn other_output_is_no_empty_list() {
        for output in [
            "",
            "JOBID PARTITION NAME USER ST\n1 test fleetune ann R\n",
            "JOBID|STATE|NODELIST|REASON|NAME\nRUNNING|fleetune-auto-0123abcd\n",
        ] {
            assert!(listings(output, PREFIX).is_err(), "{output}");
        }
    }

    #[test]
    fn an_answer_has_a_number_and_may_have_a_cluster() {
        let accepted = |cluster: Option<&str>| Answer::Accepted {
            id: "12".into(),
            cluster: cluster.map(str::to_owned),
        };
        assert_eq!(answer("12\n"), accepted(None));
        assert_eq!(answer("3 hours are left in your account\n12;north\n"), accepted(Some("north")));
        assert!(matches!(answer(""), Answer::Unclear(_)));
    }

    #[test]
    fn arrays_and_waits_are_refused_in_any_spelling() {
        for word in ["--array=1-8", "--arr", "-a1-8", "-a", "--wait", "-W", "--wrap=true"] {
            assert!(refusal(word).is_some(), "{word}");
        }
        for word in ["--account=lab", "-A", "--wait-all-nodes=1", "-w", "gpu", "--"] {
            assert_eq!(refusal(word), None, "{word}");
        }
        let script = "#!/bin/sh\n##SBATCH -a 1\n\n#SBATCH -p gpu # no -a\nrun\n#SBATCH -a 2\n";
        assert_eq!(Vec::from_iter(directives(script)), ["-p", "gpu"]);
    }

    #[test]
    fn the_value_of_an_option_is_found_in_each_spelling() {
        for line in ["-x n1", "-xn1", "--exclude n1", "-x n0 --exclude=n1 --exclusive"] {
            let words = Vec::from_iter(line.split(' '));
            assert_eq!(last_value(&words, "--exclude", Some("-x")), Some("n1"), "{line}");
        }
    }

    #[test]
    fn the_last_option_for_memory_counts() {
        for (line, mib) in [
            ("--mem=32G --mem-bind=local", Some(32_768_u64)),
            ("--mem=32G --mem 512", Some(512)),
            ("--mem=2gb", Some(2_048)),
            ("--mem=32G --mem=0", None),
            ("--mem=32G --mem-per-cpu=1G", None),
            ("-p gpu --mem", None),
        ] {
            let expected = mib.map(|mib| ByteSize(mib << 20));
            assert_eq!(node_memory(&Vec::from_iter(line.split(' '))), expected, "{line}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            cases: 64,
            rng_seed: RngSeed::Fixed(71),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn no_name_of_another_job_hides_an_allocation(name in "[a-c|;é \n-]{0,30}") {
            let own = "2|RUNNING|n1|None|fleetune-auto-0123abcd";
            let output = format!("{HEADING}\n1|RUNNING|n1|None|{name}\n{own}\n");
            prop_assert_eq!(phases(&output), vec![("2".to_owned(), Phase::Running)]);
        }
    }
}
