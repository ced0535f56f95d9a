//! Python files: the same results on the user's machine, in the sandbox and as commands.

use std::path::PathBuf;
use std::sync::{LazyLock, mpsc};
use std::{env, fs};

use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use super::{ask, assert_fails, externals, request, rewards};
use crate::sandbox::parts::Parts;
use crate::{Externals, PYTHON_SCRIPT, PythonSandbox};

pub(super) static SANDBOX: LazyLock<PythonSandbox> = LazyLock::new(|| {
    let python = PathBuf::from(env::var_os("FLEETUNE_PYTHON").unwrap_or_else(|| "python3".into()));
    PythonSandbox::new(&python, PythonSandbox::MEMORY).unwrap()
});

/// Folder with the file `mine.py`.
pub(super) struct Project(pub(super) TempDir);

impl Project {
    pub(super) fn new(source: &str) -> Self {
        let folder = tempdir().unwrap();
        fs::write(folder.path().join("mine.py"), source).unwrap();
        Self(folder)
    }

    pub(super) fn own(&self, list: &Value) -> Externals {
        externals(list, self.0.path())
    }

    pub(super) fn job(&self, list: &Value, sandbox: &PythonSandbox) -> Externals {
        let folder = self.0.path();
        Externals::of_job(
            &rewards(list),
            folder,
            &|it| folder.join(it),
            &|_| Parts::new(),
            Some(sandbox),
            folder,
        )
        .unwrap()
    }
}

pub(super) fn functions(names: &[&str]) -> Value {
    names.iter().map(|name| json!({"python": format!("mine.py:{name}")})).collect()
}

const FUNCTIONS: &str = r#"
import asyncio
SEEN, READY = [], asyncio.Event()
print(end="loaded")
def first(completions, log_metric, log_extra):
    print("saw", completions[0], end="")
    SEEN.append(1)
    log_metric("a/b", 1), log_metric("a/b", 2), log_metric("none", float("nan")), log_extra("c", [])
    return [None, float("nan")]
def second(trainer_state, **rest):
    return [len(SEEN), trainer_state.epoch]
async def waits(answer):
    await READY.wait()
    return answer
async def wakes():
    print(end="waking")
    READY.set()
    return await asyncio.to_thread(lambda: [True, False])
def short(): return [1]
def endless(): return [1, float("inf")]
async def broken():
    print(end="trying")
    raise ValueError("no luck")
def needy(): import absent_package
def factory(size): return short
def ready_factory(size=3): return short
def misspelt(completion_reply, size): return [1, 1]
"#;

#[test]
#[ignore = "needs Python"]
fn one_process_runs_the_functions_of_a_file_in_order() {
    let project = Project::new(FUNCTIONS);
    fs::write(project.0.path().join("reward.py"), PYTHON_SCRIPT).unwrap();
    let names = ["waits", "first", "second", "wakes"];
    let command =
        |name| json!({"command": [SANDBOX.interpreter(), "reward.py", format!("mine.py:{name}")]});
    let [list, commands] = [functions(&names), json!(names.map(command))].map(|mut list| {
        let other = r#"while read l; do echo private >&2; echo '{"rewards": [9, 9]}'; done"#;
        list.as_array_mut().unwrap().insert(2, json!({"command": ["sh", "-c", other]}));
        list
    });
    for externals in [project.own(&list), project.job(&list, &SANDBOX), project.own(&commands)] {
        let (log, lines) = mpsc::channel();
        let mut externals = externals.logging(move |line| log.send(line).unwrap());
        externals.set_epoch(0.5);
        for call in [1.0, 2.0] {
            let scores = ask(&mut externals, &request(&["é", "b"], &json!({"answer": 7}))).unwrap();
            let expected = json!([[7.0, 7.0], [null, null], [9.0, 9.0], [call, 0.5], [1.0, 0.0]]);
            assert_eq!(json!(scores), expected);
            assert_eq!(json!(externals.metrics()), json!({"rewards/first/a_b": 1.5}));
        }
        drop(externals);
        let lines = Vec::from_iter(lines);
        assert!(lines[0].contains("'s mine.py#"), "{lines:?}");
        let printed = ["loaded", "saw é", "waking", "saw é", "waking"];
        assert_eq!(lines[1..], printed.map(|text| format!("mine.py: {text}")));
    }
}

#[test]
#[ignore = "needs Python"]
fn an_error_names_its_function() {
    let project = Project::new(FUNCTIONS);
    for (name, cause) in [
        ("short", "gave 1 scores for 2 answers"),
        ("endless", "returned Infinity"),
        ("broken", "mine.py, line 23: ValueError: no luck"),
        ("broken", "trying\nTraceback"),
        ("needy", "the packages of the agent's Python"),
        ("factory", "no column `size`; the function looks like a factory"),
        ("ready_factory", "bind `name = factory(...)`"),
        ("misspelt", "no column `size`; the function can take"),
        ("absent", "mine has no function `absent`"),
    ] {
        let mut externals = project.job(&functions(&["second", name]), &SANDBOX);
        let failed = ask(&mut externals, &request(&["a", "b"], &json!({})));
        assert_fails(failed.clone(), &format!("reward `{name}`: "));
        assert_fails(failed, cause);
    }
    let failed = ask(&mut project.own(&functions(&["needy"])), &request(&["a"], &json!({})));
    assert_fails(failed, "set FLEETUNE_PYTHON");
}

#[test]
#[ignore = "needs Python"]
fn the_error_for_a_function_of_verl_has_a_wrapper_that_works() {
    let source = "def score(data_source, solution_str, ground_truth, extra_info=None):\n    \
                  return solution_str == ground_truth\n";
    let columns = json!({"data_source": "x", "reward_model": {"ground_truth": "b"}});
    let (request, project) = (request(&["a", "b"], &columns), Project::new(source));
    let error = ask(&mut project.own(&functions(&["score"])), &request).unwrap_err();
    let wrapper = error[error.find("def reward(").unwrap()..].lines().next().unwrap();
    let project = Project::new(&format!("{source}{wrapper}"));
    let scores = ask(&mut project.own(&functions(&["reward"])), &request).unwrap();
    assert_eq!(json!(scores), json!([[0.0, 1.0]]));
}

#[test]
#[ignore = "needs Python"]
fn a_traceback_is_in_the_shown_log_or_in_the_error() {
    for (printed, is_logged) in [(1, true), (200, false)] {
        let source = format!("def broken(**_):\n    print('a\\n' * {printed})\n    1 / 0\n");
        let project = Project::new(&source);
        let (log, lines) = mpsc::channel();
        let externals = project.own(&functions(&["broken"]));
        let mut externals = externals.logging(move |line| log.send(line).unwrap()).with_shown_log();
        let error = ask(&mut externals, &request(&["a"], &json!({}))).unwrap_err();
        assert!(error.contains("line 3: ZeroDivisionError"), "{error}");
        assert_eq!(lines.try_iter().any(|it| it.contains("Traceback")), is_logged);
        assert_eq!(error.contains("Traceback"), !is_logged, "{error}");
    }
}

#[test]
fn an_earlier_script_keeps_a_process_for_each_function() {
    let project = Project::new("");
    fs::write(project.0.path().join("reward.py"), "# version 0.3").unwrap();
    let list =
        ["mine.py:a", "mine.py:b"].map(|it| json!({"command": ["python3", "reward.py", it]}));
    assert_eq!(project.own(&json!(list)).into_parts().count(), 2);
}

#[test]
fn a_jobs_file_never_runs_without_the_sandbox() {
    let project = Project::new("");
    let (rewards, folder) = (rewards(&functions(&["f"])), project.0.path());
    let refused =
        Externals::of_job(&rewards, folder, &|it| folder.join(it), &|_| Parts::new(), None, folder);
    assert_fails(refused.map_err(|it| it.to_string()), "does not allow Python rewards");
}

#[test]
#[ignore = "needs Python"]
fn a_function_gets_the_images_of_prompts_and_columns() {
    let project = Project::new(
        "def sees(images, photo):\n    \
         return [own == [one] and (isinstance(one, bytes) or one.size == (1, 1)) \
         for own, one in zip(images, photo)]",
    );
    let reference = json!({"blake3": "ab"});
    let mut request = request(&["a"], &json!({"photo": reference}));
    let url = "data:image/gif;base64,R0lGODlhAQABAIAAAAAAAAAAACwAAAAAAQABAAAIBAABBAQAOw==";
    let answer = &mut request.answers[0];
    answer.prompt = json!([{"role": "user", "content": [{"type": "image", "image": reference}]}]);
    request.images.insert("ab".into(), json!(url));
    let list = functions(&["sees"]);
    for mut externals in [project.own(&list), project.job(&list, &SANDBOX)] {
        assert_eq!(ask(&mut externals, &request).unwrap(), [[Some(1.0)]]);
    }
}

#[test]
#[ignore = "needs Python"]
fn without_images_only_a_function_that_requires_them_gets_them() {
    let project = Project::new(
        "def rest(**kwargs):\n    return ['images' not in kwargs]\n\
         def default(images=None):\n    return [images is None]\n\
         def required(images):\n    return [images == [[]]]",
    );
    let mut externals = project.own(&functions(&["rest", "default", "required"]));
    assert_eq!(ask(&mut externals, &request(&["a"], &json!({}))).unwrap(), [[Some(1.0)]; 3]);
}
