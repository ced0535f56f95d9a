//! Modules and data files of a Python file: which travel, and that they work in the sandbox.

use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{env, fs, iter, mem, thread};

use fleetune_spec::recipe::settings::scorer::Scorer;
use fleetune_test_support::in_child_process;
use serde_json::{Value, json};
use tempfile::{TempDir, tempdir};

use super::python::SANDBOX;
use super::sandbox::on_both_kernels;
use super::{ask, request, rewards};
use crate::Externals;
use crate::documented_limits::{PARTS_BYTES_MAX, PARTS_MAX};
use crate::externals::project::PythonProject;

pub(super) fn folder(files: &[(&str, &str)]) -> TempDir {
    let folder = tempdir().unwrap();
    for (name, text) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    folder
}

fn scorers(file: &str, files: &[&str]) -> Vec<Scorer> {
    rewards(&json!([{"python": format!("{file}:f"), "files": files}]))
}

fn find(folder: &Path, file: &str, files: &[&str]) -> Result<PythonProject, String> {
    let scorers = scorers(file, files);
    PythonProject::find(file, scorers.iter().filter_map(Scorer::python), folder)
        .map_err(|it| it.to_string())
}

fn places(project: &PythonProject) -> String {
    Vec::from_iter(project.parts().unwrap().into_iter().map(|(part, _)| part.place)).join(" ")
}

fn warnings(project: &PythonProject) -> Vec<String> {
    let notices = project.submission_notices().unwrap();
    notices.iter().filter_map(|it| it.as_warning().map(str::to_owned)).collect()
}

#[test]
fn imported_modules_travel_and_no_others() {
    let folder = folder(&[
        ("s/main.py", "import json, util, datasets\nfrom pack import *\nfrom loose.deep import x"),
        ("s/util.py", "def g():\n    import main, far"),
        ("s/far.py", "from .. import above"),
        ("s/pack.py", ""),
        ("s/pack/__init__.py", "__all__ = ['listed']\nfrom .sub.a import b"),
        ("s/pack/listed.py", ""),
        ("s/pack/unused.py", ""),
        ("s/pack/shared.py", ""),
        ("s/pack/sub/a.py", "from .. import shared"),
        ("s/loose/deep/x.py", ""),
        ("s/datasets/rows.csv", ""),
        ("above.py", ""),
    ]);
    let expected = "s/far.py s/loose/deep/x.py s/main.py s/pack/__init__.py s/pack/listed.py \
                    s/pack/shared.py s/pack/sub/a.py s/util.py";
    assert_eq!(places(&find(folder.path(), "s/main.py", &[]).unwrap()), expected);
    let alone = find(folder.path(), "above.py", &[]).unwrap();
    assert_eq!(places(&alone), "");
    assert_eq!(alone.check_functions().unwrap_err().to_string(), "above.py has no function `f`");
}

#[test]
fn a_file_outside_the_recipes_folder_brings_its_own() {
    let names = ["code/util.py", "code/a.db", "code/same", "run/b.db", "run/same"];
    let files = names.into_iter().zip(iter::repeat("")).chain([("code/main.py", "import util")]);
    let folder = folder(&Vec::from_iter(files));
    let with = |files: &[&str]| find(&folder.path().join("run"), "../code/main.py", files).unwrap();
    assert_eq!(places(&with(&["../code/a.db", "./b.db"])), "a.db b.db main.py util.py");
    let clash = with(&["same", "../code/same"]).parts().unwrap_err();
    assert!(clash.to_string().contains("have one path"), "{clash}");
}

#[test]
fn data_files_travel_by_clear_rules() {
    let names = ["r/main.py", "r/t/a/b.csv", "r/t/.git/x", "r/t/__pycache__/x", "r/e/.x", "out"];
    let folder = folder(&names.map(|name| (name, "")));
    let root = folder.path().join("r");
    let with = |files: &[&str]| find(&root, "main.py", files);
    assert_eq!(places(&with(&["t/"]).unwrap()), "main.py t/a/b.csv");
    symlink("../../out", root.join("t/link")).unwrap();
    assert_eq!(places(&with(&["t", "t/link"]).unwrap()), "main.py t/a/b.csv t/link");
    fs::File::create(root.join("large")).unwrap().set_len(PARTS_BYTES_MAX.0 + 1).unwrap();
    fs::create_dir(root.join("many")).unwrap();
    for number in 0..=PARTS_MAX {
        fs::write(root.join(format!("many/{number}")), "").unwrap();
    }
    for (name, why) in [
        ("t", "link is a link"),
        ("../out", "outside the recipe's folder"),
        ("t/.git", "is hidden"),
        ("e", "has no files"),
        ("absent", "cannot be read"),
        ("large", "more than 256"),
        ("many", "more than 500 files"),
    ] {
        let error = with(&[name]).unwrap_err();
        assert!(error.starts_with("`files` of main.py: ") && error.contains(why), "{error}");
    }
}

#[test]
fn a_submission_warns_of_files_that_the_code_names() {
    let folder = folder(&[
        ("main.py", "import p.m\nconnect('file:a.db?mode=ro'); open('absent'); x = 'p', ''"),
        ("p/m.py", "open(Path(__file__).parent / 'b.csv')"),
        ("p/b.csv", ""),
        ("a.db", ""),
        ("unnamed.csv", ""),
    ]);
    let with = |files: &[&str]| warnings(&find(folder.path(), "main.py", files).unwrap());
    let [first, second] = <[String; 2]>::try_from(with(&[])).unwrap();
    assert!(first.starts_with("m.py names `p/b.csv`"), "{first}");
    assert!(second.starts_with("main.py names `a.db`"), "{second}");
    assert!(with(&["a.db", "p"]).is_empty());
    let root = folder.path().canonicalize().unwrap();
    fs::write(root.join("main.py"), "glob('p/*.csv')").unwrap();
    assert!(with(&[])[0].starts_with("main.py names `p/*.csv`") && with(&["p"]).is_empty());
    fs::write(root.join("main.py"), format!("open('{}/p/b.csv')", root.display())).unwrap();
    assert!(with(&["p"])[0].contains("an absolute path to `p/b.csv`"));
}

#[test]
fn the_journals_of_a_database_travel_with_it() {
    let names = ["main.py", "a.db", "a.db-wal", "a.db-shm", "far/b", "far/b-journal"];
    let folder = folder(&names.map(|name| (name, "x")));
    symlink("far/b", folder.path().join("b.db")).unwrap();
    let parts = find(folder.path(), "main.py", &["a.db", "b.db"]).unwrap().parts().unwrap();
    let places = Vec::from_iter(parts.iter().map(|(part, _)| part.place.as_str()));
    assert_eq!(places, ["a.db", "a.db-wal", "b.db", "b.db-journal", "main.py"]);
    assert!(parts[3].1.ends_with("far/b-journal"));
}

const DATABASES: &str = r#"
import sqlite3
for name, mode in [("shop.sqlite", "delete"), ("tables/log.sqlite", "wal")]:
    db = sqlite3.connect(name)
    db.executescript(f"pragma journal_mode={mode}; create table t(n); insert into t values (1), (2)")
    db.close()
"#;

const MAIN: &str = r#"
from pathlib import Path
from sql import run
def f(completions):
    places = ["shop.sqlite", Path(__file__).parent / "tables" / "log.sqlite"]
    return [sum(run(place, query) for place in places) for query in completions]
"#;

const RUN: &str = r#"import sqlite3
def run(place, query):
    db = sqlite3.connect(place)
    db.executescript(query)
    count = db.execute("select count(*) from t").fetchone()[0]
    db.close()
    return count
"#;

/// Returns the scores of two statements or their error, and the log.
fn outcome(externals: Externals) -> (Result<Value, String>, String) {
    let (log, lines) = mpsc::channel();
    let mut externals = externals.logging(move |line| log.send(line).unwrap());
    let statements = ["select 1", "delete from t where n = 1; vacuum"];
    let scores = ask(&mut externals, &request(&statements, &json!({})));
    drop(externals);
    (scores.map(|it| json!(it)), Vec::from_iter(lines).join("\n"))
}

#[test]
#[ignore = "needs Python"]
fn a_job_and_a_local_run_change_only_their_copy_of_a_database() {
    let folder = folder(&[
        ("main.py", MAIN),
        ("sql/__init__.py", "from .runner import run"),
        ("sql/runner.py", RUN),
        ("tables/notes.txt", ""),
    ]);
    let root = folder.path();
    let mut python = Command::new(SANDBOX.interpreter());
    assert!(python.args(["-c", DATABASES]).current_dir(root).status().unwrap().success());
    let in_job = |files: &[&str], sandbox| {
        let parts = find(root, "main.py", files).unwrap().parts().unwrap();
        let list = scorers("main.py", files);
        let path_of = |name: &str| root.join(name);
        outcome(
            Externals::of_job(&list, root, &path_of, &|_| parts.clone(), sandbox, root).unwrap(),
        )
    };
    let sandboxes = on_both_kernels(&SANDBOX);
    // Each run would get other scores if the one before had changed the originals.
    for sandbox in &sandboxes {
        let (scores, log) = in_job(&["shop.sqlite", "tables/"], Some(sandbox));
        assert_eq!(scores, Ok(json!([[4.0, 2.0]])));
        assert!(!log.contains("warning"), "{log}");
    }
    let (scores, log) = in_job(&["tables"], Some(&sandboxes[0]));
    let error = scores.unwrap_err();
    assert!(error.contains("runner.py, line 5: OperationalError: no such table"), "{error}");
    assert!(log.contains("warning: there is no `shop.sqlite`"), "{log}");

    let local = |files: &[&str]| outcome(Externals::new(&scorers("main.py", files), root).unwrap());
    for _ in 0..2 {
        let (scores, log) = local(&["shop.sqlite", "tables/"]);
        assert_eq!(scores, Ok(json!([[4.0, 2.0]])));
        assert!(!log.contains("warning"), "{log}");
    }
    let (scores, log) = local(&["tables"]);
    assert!(scores.unwrap_err().contains("no such table"));
    assert!(log.contains("names `shop.sqlite`, which its working folder lacks"), "{log}");
}

/// Leaves its committed rows in the `-wal` file, as a program does that still has the database open.
const OPEN_DATABASE: &str = r#"
import os, sqlite3
db = sqlite3.connect("far/live.sqlite")
db.executescript("pragma journal_mode=wal; create table t(n); insert into t values (1), (2)")
os._exit(0)
"#;

#[test]
#[ignore = "needs Python"]
fn a_local_run_copies_the_target_of_a_link_with_its_latest_rows() {
    let main = format!("{RUN}def f(completions): return [run('a.db', it) for it in completions]");
    let folder = folder(&[("main.py", &main), ("far/notes.txt", "")]);
    let root = folder.path();
    let mut python = Command::new(SANDBOX.interpreter());
    assert!(python.args(["-c", OPEN_DATABASE]).current_dir(root).status().unwrap().success());
    symlink("far/live.sqlite", root.join("a.db")).unwrap();
    let originals =
        || ["", "-wal"].map(|end| fs::read(root.join(format!("far/live.sqlite{end}"))).unwrap());
    let before = originals();
    let (scores, _) = outcome(Externals::new(&scorers("main.py", &["a.db"]), root).unwrap());
    assert_eq!(scores, Ok(json!([[2.0, 1.0]])));
    assert!(originals() == before);
}

#[test]
#[ignore = "needs Python"]
fn a_file_without_parts_reaches_the_recipes_folder_only_by_an_absolute_path() {
    let folder = folder(&[]);
    let root = folder.path();
    let main = format!(
        "import os, pathlib\n\
         for place in ['.', os.environ['PWD'], pathlib.Path(__file__).parent]:\n    \
             pathlib.Path(place, 'relative').touch()\n\
         pathlib.Path({root:?}, 'absolute').touch()\n\
         def f(): return [0, 0]\n"
    );
    fs::write(root.join("main.py"), main).unwrap();
    let (scores, log) = outcome(Externals::new(&scorers("main.py", &[]), root).unwrap());
    assert!(scores.is_ok() && log.contains("has written `relative` in its temporary"), "{log}");
    assert!(root.join("absolute").exists() && !root.join("relative").exists());
}

#[test]
#[ignore = "needs Python"]
fn the_original_of_a_named_file_cannot_be_opened_for_writing() {
    let folder = folder(&[("a.db", "")]);
    let (root, original) = (folder.path(), folder.path().join("a.db"));
    let run = |call: String| {
        fs::write(root.join("main.py"), format!("import sqlite3\ndef f(): {call}; return [0, 0]"))
            .unwrap();
        outcome(Externals::new(&scorers("main.py", &["a.db"]), root).unwrap()).0
    };
    for call in [format!("sqlite3.connect({original:?})"), format!("open({original:?}, 'w')")] {
        assert!(run(call).unwrap_err().contains("the original of a file in `files`"));
    }
    run(format!(
        "open({original:?}); sqlite3.connect('file:' + {original:?} + '?mode=ro', uri=True)"
    ))
    .unwrap();
}

#[test]
#[ignore = "needs Python"]
fn a_module_on_the_search_path_changes_no_original() {
    let main = "from app.db import clear\ndef f(): clear(); return [0, 0]";
    let changes = [
        "db.write_text('')",
        "db.unlink()",
        "os.truncate(db, 0)",
        "db.rename(db.with_name('old'))",
        "new = db.with_name('new'); new.touch(); os.replace(new, db)",
        "shutil.rmtree(db.parent)",
    ];
    in_child_process(&["PYTHONPATH=."], || {
        for change in changes {
            let module = format!(
                "import os, pathlib, shutil\ndb = pathlib.Path(__file__).parents[1] / 'data/a.db'\n\
                 def clear(): {change}"
            );
            let folder =
                folder(&[("rewards/main.py", main), ("app/db.py", &module), ("data/a.db", "rows")]);
            let run = |files: &[&str]| {
                outcome(Externals::new(&scorers("rewards/main.py", files), folder.path()).unwrap())
                    .0
            };
            run(&["data/a.db", "app"]).unwrap();
            let refusal = run(&["data/a.db"]).unwrap_err();
            assert!(refusal.contains("the original of a file in `files`"), "{change}: {refusal}");
            assert_eq!(fs::read_to_string(folder.path().join("data/a.db")).unwrap(), "rows");
        }
    });
}

#[test]
fn local_copies_are_private_made_once_and_never_left_behind() {
    let (project, temporary) = (folder(&[("main.py", ""), ("a.db", "rows")]), tempdir().unwrap());
    in_child_process(&[&format!("TMPDIR={}", temporary.path().display()), "IS_COMMAND=1"], || {
        let copies = || {
            let all = fs::read_dir(env::temp_dir()).unwrap().map(|it| it.unwrap().path());
            Vec::from_iter(all.filter(|it| it.join("tmp/a.db").exists()))
        };
        let entries = json!([{"python": "main.py:f", "files": ["a.db"]}, {"python": "main.py:g"}]);
        let prepare = || Externals::new(&rewards(&entries), project.path()).unwrap();
        let externals = prepare();
        let [copy] = <[_; 1]>::try_from(copies()).unwrap();
        assert_eq!(fs::metadata(&copy).unwrap().mode() & 0o777, 0o700);
        drop(externals);
        assert!(!copy.exists());
        // As when the command is killed.
        mem::forget(prepare());
    });
    let started = Instant::now();
    while env::var_os("IS_COMMAND").is_none() && fs::read_dir(temporary.path()).unwrap().count() > 0
    {
        assert!(started.elapsed() < Duration::from_secs(60), "the copies remain");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
#[ignore = "needs Python"]
fn a_function_that_takes_messages_for_texts_is_told() {
    for (body, said) in [
        ("[it.strip() for it in completions]", "`completion_reply`"),
        ("[it == 'a' for it in completions]", "warning: all scores of `f` are 0"),
    ] {
        let source = format!("def f(completions, **kwargs):\n    return {body}\n");
        let folder = folder(&[("main.py", source.as_str())]);
        let (log, lines) = mpsc::channel();
        let externals = Externals::new(&scorers("main.py", &[]), folder.path()).unwrap();
        let mut externals = externals.logging(move |line| log.send(line).unwrap());
        let mut request = request(&["a"], &json!({}));
        request.answers[0].prompt = json!([{"role": "user", "content": "question"}]);
        _ = ask(&mut externals, &request);
        drop(externals);
        let log = Vec::from_iter(lines).join("\n");
        assert!(log.contains(said), "{log}");
    }
}
