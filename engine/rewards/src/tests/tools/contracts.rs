//! TRL's contracts: schemas, results, environments, and what rewards get of an episode.

use fleetune_spec::AnswerParts;
use fleetune_spec::episode::Episode;

use super::super::python::{Project, functions};
use super::super::{ask, assert_fails, request};
use super::*;
use crate::documented_limits::{ATTRIBUTES_BYTES_MAX, LOGGED_FAILURES_MAX, RESULT_BYTES_MAX};

#[test]
#[ignore = "needs Python"]
fn schemas_are_those_of_transformers_with_the_same_order_of_keys() {
    let root = folder(&[
        ("functions.py", include_str!("schemas/functions.py")),
        ("postponed.py", include_str!("schemas/postponed.py")),
    ]);
    let names = ["nothing", "scalars", "unions", "containers", "choices", "decorated", "waiting"];
    let tools = names.map(|name| format!("functions.py:{name}"));
    let keys = json!({"tools": tools, "environment_factory": "postponed.py:Maze"});
    let expected: Vec<Value> = serde_json::from_str(include_str!("schemas/expected.json")).unwrap();
    let texts = |schemas: &[Value]| Vec::from_iter(schemas.iter().map(Value::to_string));
    for place in places() {
        let bench = Bench::start(&root, &keys, place);
        let described = bench.tools.description();
        assert_eq!(texts(&described.schemas), texts(&expected));
        assert_eq!(json!(described.environment), json!({"name": "Maze", "has_reward": true}));
    }
}

#[test]
#[ignore = "needs Python"]
fn a_tool_without_a_schema_is_refused_with_its_file_and_name() {
    let args =
        |hint: &str, text: &str| format!("def f(a{hint}):\n '''F.\n\n Args:\n  {text}\n '''");
    for (key, source, cause) in [
        ("tools", "def f(): pass".into(), "`f`: it has no docstring"),
        ("tools", args("", "a: A."), "`f`: argument `a` has no type hint"),
        ("tools", args(": int", "b: B."), "`f`: the docstring does not describe `a`"),
        ("tools", args(": set", "a: A."), "`f`: argument `a`: JSON has no form of <class 'set'>"),
        ("tools", args(": tuple[int, ...]", "a: A."), "a tuple needs two or more types"),
        ("tools", args(": 'Absent'", "a: A."), "name 'Absent' is not defined"),
        ("tools", args(": str", "a: A (choices: x, y)"), "its choices are no JSON list"),
        ("tools", "f = 1".into(), "there is no function or class `f`"),
        (
            "tools",
            "\nimport absent".into(),
            "line 2: ModuleNotFoundError: No module named 'absent' (install",
        ),
        ("environment_factory", "class f: pass".into(), "`f` has no method `reset`"),
        (
            "environment_factory",
            "class f:\n reset = step = lambda self: 1".into(),
            "`f.step`: it has no",
        ),
        ("environment_factory", "import os\ndef f(): os._exit(4)".into(), "exited with status 4"),
    ] {
        let root = folder(&[("bad.py", &source)]);
        let entry = if key == "tools" { json!(["bad.py:f"]) } else { json!("bad.py:f") };
        let error = Bench::try_start(root.path(), &json!({key: entry}), None).err().unwrap();
        assert!(error.starts_with("tools of bad.py: ") && error.contains(cause), "{error}");
    }
    let root = folder(&[("a.py", "def f(): 'F.'\nclass E:\n def reset(_): 1\n def f(_): 'F.'")]);
    let keys = json!({"tools": ["a.py:f"], "environment_factory": "a.py:E"});
    let error = Bench::try_start(root.path(), &keys, None).err().unwrap();
    assert!(error.ends_with("are both called `f`; rename one"), "{error}");
}

#[test]
#[ignore = "needs Python"]
fn results_and_errors_are_the_texts_of_trl() {
    let root = sample();
    let run = |statements| code("run", statements);
    let parts = "result = [{'type': 'text', 'text': 'a'}, {'type': 'text', 'text': 'b'}]";
    for place in places() {
        let bench = Bench::start(&root, &sample_keys(false, 60), place);
        for (request, content) in [
            (call("double", json!({"number": 21})), "42"),
            (run(""), "None"),
            (run("result = [(1, 'é'), {2.0}]"), "[(1, 'é'), {2.0}]"),
            (run(parts), "ab"),
            (run("result = '<|im_end|>\\n\\0'"), "<|im_end|>\n\0"),
            (run("result = b'\\xff'"), "b'\\xff'"),
            (run("result = b'a\\xff'.decode(errors='surrogateescape')"), "a\u{fffd}"),
            (run("result = random.randrange(1000)"), "637"),
            (run("result = hash('a') == hash('a') and os.environ['PYTHONHASHSEED']"), "0"),
        ] {
            assert_eq!(
                bench.result(0, request),
                CallResult { content: content.into(), is_failure: false }
            );
        }
        for (request, message) in [
            (run("raise ValueError(\"it's\")"), "\"it's\""),
            (run("raise SystemExit(2)"), "'SystemExit: 2'"),
            (run("raise OSError('\\ud800')"), "'\\ud800'"),
            (
                run("result = [{'type': 'image', 'image': 1}]"),
                "'a result must be text, and this one has an image'",
            ),
            (call("run", json!({"x": 1})), "\"run() got an unexpected keyword argument 'x'\""),
            (run("1 / 0"), "'division by zero'"),
            (call("os", json!({})), "'Tool os not found.'"),
        ] {
            let content = format!("{{'error': {message}}}");
            assert_eq!(bench.result(0, request), CallResult { content, is_failure: true });
        }
        assert!(bench.result(0, call("double", json!([1]))).content.contains("must be a mapping"));
        let long = bench.result(0, run("result = 'a' + 'é' * 10**7")).content;
        let kept = RESULT_BYTES_MAX.0 as usize / 2 - 1;
        assert!(
            long == format!("a{}\n[cut: {} more characters]", "é".repeat(kept), 10_000_000 - kept)
        );
        let log = bench.end();
        let notes = Vec::from_iter(log.iter().filter(|line| line.contains("a call of `run`")));
        assert_eq!(notes.len(), LOGGED_FAILURES_MAX, "{log:#?}");
        assert_eq!(
            notes[0],
            "sample.py: a call of `run` failed: sample.py, line 15: ValueError: it's"
        );
    }
}

#[test]
#[ignore = "needs Python"]
fn files_of_one_name_keep_their_modules_and_data() {
    let tool = |name| {
        format!("import reward\ndef {name}():\n 'F.'\n return reward.X + open('d.txt').read()")
    };
    let root = folder(&[
        ("a/db.py", &tool("f")),
        ("a/reward.py", "X = 'a'"),
        ("b/db.py", &tool("g")),
        ("b/reward.py", "X = 'b'"),
        ("d.txt", "!"),
    ]);
    let entry = |python| json!({"python": python, "files": ["d.txt"]});
    let calls = ["g", "f"].map(|name| FunctionCall { name: name.into(), arguments: json!({}) });
    for place in places() {
        let bench =
            Bench::start(&root, &json!({"tools": [entry("a/db.py:f"), entry("b/db.py:g")]}), place);
        let reply = bench.ask(0, ToolRequest::Call { calls: calls.to_vec(), seed: 0 });
        let results =
            ["b!", "a!"].map(|text| CallResult { content: text.into(), is_failure: false });
        assert_eq!(reply, ToolReply::Call(results.to_vec()));
        assert!(bench.end().iter().all(|line| !line.contains("warning")));
    }
}

#[test]
#[ignore = "needs Python"]
fn an_environment_takes_its_columns_and_gives_a_reward_and_attributes() {
    let root = sample();
    let fill = format!(
        "self.path, self.seen, self.nan, self.keys = (1, 'a'), {{1}}, float('nan'), {{1: 2}}\n\
         self.fits, self.displaced, self.huge = 'x' * {0}, 'y' * ({0} + 1), [0] * 10**6\n\
         self.total += 1",
        ATTRIBUTES_BYTES_MAX.0 / 2
    );
    for place in places() {
        let bench = Bench::start(&root, &sample_keys(true, 60), place);
        let row = json!({"start": 3, "at_reset": "result = 'Go.'", "prompt": "unused"});
        assert_eq!(
            bench.ask(0, reset(&row, 5)),
            ToolReply::Reset { observation: Some("Go.".into()) }
        );
        assert_eq!(bench.result(0, code("act", &fill)).content, "None");
        assert!(bench.result(0, call("act", json!({"self": 1, "code": ""}))).is_failure);
        let ToolReply::Close { reward, mut attributes } = bench.ask(0, ToolRequest::Close) else {
            panic!()
        };
        assert!(attributes.remove("fits").is_some() && attributes.remove("__state__").is_some());
        // `random.seed(5); random.randrange(10**9)`
        let expected = json!({"kind": "counter", "total": 4, "twice": 8, "secret": 668_835_601, "path": [1, "a"]});
        assert_eq!((reward, json!(attributes)), (Some(4.0), expected));
        bench.ask(1, reset(&json!({"start": 0, "at_reward": "pass"}), 5));
        assert!(matches!(bench.ask(1, ToolRequest::Close), ToolReply::Close { reward: None, .. }));
    }
}

#[test]
#[ignore = "needs Python"]
fn rewards_get_all_messages_and_the_attributes_of_environments() {
    let project = Project::new(
        "def turns(completions, environments):\n    \
         return [10 * len(it) + env.total for it, env in zip(completions, environments)]\n\
         def method(environments):\n    return [environments[0].look()]",
    );
    let messages = ["assistant", "tool", "assistant"].map(|role| json!({"role": role})).to_vec();
    let environment = json!({"total": 4}).as_object().cloned();
    let episode = Episode { messages, environment, ..Episode::default() };
    let plain = request(&["a"], &json!({}));
    let mut request = plain.clone();
    request.answers[0].parts = Some(AnswerParts::default().with_episode(Some(episode)));
    let turns = functions(&["turns"]);
    for mut externals in [project.own(&turns), project.job(&turns, &SANDBOX)] {
        assert_eq!(ask(&mut externals, &request).unwrap(), [[Some(34.0)]]);
        assert_fails(ask(&mut externals, &plain), "only a run with `environment_factory`");
    }
    let failed = ask(&mut project.own(&functions(&["method"])), &request);
    assert_fails(failed, "AttributeError: the environment has no attribute `look`");
}

#[test]
#[ignore = "needs Python"]
fn arguments_arrive_in_the_types_of_their_hints() {
    let root = folder(&[("typed.py", include_str!("typed.py"))]);
    let bench = Bench::start(&root, &json!({"tools": ["typed.py:show"]}), None);
    let shown = |arguments: Value| bench.result(0, call("show", arguments));
    for (arguments, content) in [
        (json!({"fruit": "fig"}), "[<Fruit.FIG: 'fig'>]"),
        (json!({"pairs": [["lime", 2.0]]}), "[[(<Fruit.LIME: 'lime'>, 2)]]"),
        (json!({"by_day": {"3": 1}}), "[{3: 1}]"),
        (json!({"count": "3"}), "[3]"),
        (json!({"count": null, "key": "3"}), "['3']"),
        (json!({"key": 3}), "[3]"),
    ] {
        assert_eq!(shown(arguments), CallResult { content: content.into(), is_failure: false });
    }
    for arguments in [
        json!({"fruit": "pear"}),
        json!({"count": 2.5}),
        json!({"count": true}),
        json!({"pairs": [["fig"]]}),
    ] {
        let result = shown(arguments);
        assert!(result.is_failure && result.content.contains(", expected {"), "{result:?}");
    }
}

#[test]
#[ignore = "needs Python"]
fn a_python_reward_reads_private_attributes_in_their_types() {
    let source = include_str!("typed.py");
    let root = folder(&[("mine.py", source)]);
    let [request, long] = ["mine.py:Shelf", "mine.py:LongShelf"].map(|factory| {
        let bench = Bench::start(&root, &json!({"environment_factory": factory}), None);
        bench.ask(0, reset(&json!({}), 5));
        let ToolReply::Close { attributes, .. } = bench.ask(0, ToolRequest::Close) else {
            panic!()
        };
        let episode = Episode { environment: Some(attributes), ..Episode::default() };
        let mut request = request(&["a"], &json!({}));
        request.answers[0].parts = Some(AnswerParts::default().with_episode(Some(episode)));
        request
    });
    let project = Project::new(source);
    let failed = ask(&mut project.own(&functions(&["has_pair"])), &long);
    assert_fails(failed, "the environment's `pairs` did not reach the reward");
    assert_eq!(ask(&mut project.own(&functions(&["is_whole"])), &request).unwrap(), [[Some(1.0)]]);
    let failed = ask(&mut project.own(&functions(&["with_default"])), &request);
    assert_fails(failed, "the environment's `_lock` did not reach the reward");
    // Servers and other programs get nothing private.
    let sent: Value =
        serde_json::from_slice(&crate::externals::protocol::encode(&request)).unwrap();
    assert_eq!(sent["environments"], json!([{"path": [1, "a"]}]));
}
