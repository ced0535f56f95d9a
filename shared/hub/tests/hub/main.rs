//! Downloads and the cache, against a hub that fails in the ways of the real one.

mod tls;
mod without_locks;
mod xet;

use std::fs;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::time::Duration;

use fleetune_hub::model::download_model;
use fleetune_hub::{
    Access, Hub, HubError, HubErrorKind, HubModel, Kind, ModelFiles, Name, Observer, Settings,
};
use fleetune_test_support::{FakeHub, HUB_TOKEN, HubFault, HubFiles, HubRequest};
use tempfile::TempDir;

const WEIGHTS: &str = "model.safetensors";
const BYTES: usize = 100_000;
const STALL: HubFault = HubFault::Stall(Duration::from_secs(3600));

fn files(entries: &[(&str, &str)]) -> HubFiles {
    entries.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec())).collect()
}

fn model_files() -> HubFiles {
    let mut files = files(&[
        ("README.md", "a model"),
        ("config.json", "{}"),
        ("consolidated.safetensors", "a copy"),
        ("tokenizer.json", "{ }"),
        ("tokenizer_config.json", "{  }"),
        ("../../escape.jinja", "x"),
    ]);
    files.insert(WEIGHTS.into(), (0..BYTES).map(|i| (i % 251) as u8).collect());
    files
}

fn is_weights(request: &HubRequest) -> bool {
    request.is_get && request.path.starts_with("/cdn/") && request.path.ends_with(WEIGHTS)
}

struct Lab {
    hub: FakeHub,
    cache: TempDir,
    settings: Settings,
    commit: String,
}

impl Lab {
    fn new() -> Self {
        let (hub, cache) = (FakeHub::start(), tempfile::tempdir().unwrap());
        let commit = hub.put("lab/tiny", &model_files());
        let access = Access::anonymous(&hub.url());
        let settings = Settings { access, cache: cache.path().to_owned(), offline: false };
        Self { hub, cache, settings, commit }
    }

    fn noted(
        &self,
        name: &str,
        files: ModelFiles,
        notes: &mut Vec<String>,
    ) -> Result<HubModel, HubError> {
        let name = Name::parse(Kind::Model, name).unwrap();
        Hub::new(self.settings.clone())?.model(&name, files, &|_| Ok(()), notes)
    }

    fn get(&self, name: &str, files: ModelFiles) -> Result<HubModel, HubError> {
        self.noted(name, files, &mut Vec::new())
    }

    /// Gets the model, and checks its weights.
    fn weights(&self, name: &str) -> PathBuf {
        let path = self.get(name, ModelFiles::All).unwrap().path.join(WEIGHTS);
        assert!(fs::read(&path).unwrap() == model_files()[WEIGHTS]);
        path
    }

    /// Spoils the first `count` answers with the weights.
    fn fail_weights(&self, mut count: u32, fault: HubFault) {
        self.hub.fail(move |request| {
            let is_hit = is_weights(request) && count > 0;
            count -= u32::from(is_hit);
            is_hit.then(|| fault.clone())
        });
    }
}

#[test]
fn a_download_is_announced_before_it_begins() {
    let lab = Lab::new();
    let (hub, name) =
        (Hub::new(lab.settings.clone()).unwrap(), Name::parse(Kind::Model, "lab/tiny"));
    let announced = std::cell::RefCell::new(Vec::new());
    let announce =
        |bytes| announced.borrow_mut().push((bytes, lab.hub.requests().iter().any(is_weights)));
    for _ in 0..2 {
        let name = name.as_ref().unwrap();
        download_model(&hub, name, ModelFiles::All, &|_| Ok(()), &announce, &mut Vec::new())
            .unwrap();
    }
    // The tokenizer's two files have 7 bytes, and the configuration has been read.
    assert_eq!(announced.into_inner(), [(BYTES as u64 + 7, false), (0, true)]);
}

#[test]
fn an_unreadable_quantisation_is_refused_with_its_original_and_without_its_weights() {
    let (lab, mut all) = (Lab::new(), model_files());
    let config = r#"{"model_type": "llama", "hidden_size": 64, "intermediate_size": 64, "vocab_size": 8,
        "num_hidden_layers": 1, "num_attention_heads": 4, "max_position_embeddings": 8, "rms_norm_eps": 1e-5,
        "quantization_config": {"quant_method": "gptq", "bits": 6}}"#;
    all.extend(files(&[
        ("config.json", config),
        ("README.md", "---\nbase_model: lab/tiny\n---\n"),
    ]));
    lab.hub.put("lab/6bit", &all);
    let accept = |text: &str| {
        fleetune_spec::ModelSpec::from_hf_config(text).map(drop).map_err(|why| why.to_string())
    };
    let (hub, name) =
        (Hub::new(lab.settings.clone()).unwrap(), Name::parse(Kind::Model, "lab/6bit"));
    let error = hub.model(&name.unwrap(), ModelFiles::All, &accept, &mut Vec::new()).unwrap_err();
    assert!(error.message.contains("`quantization_config.bits` is 6"), "{error}");
    assert_eq!(error.hint.unwrap(), "the model card names lab/tiny as the original model");
    assert!(!lab.hub.requests().iter().any(is_weights));
    let present = |name| lab.get(name, ModelFiles::Configuration).unwrap().present;
    assert_eq!(present("lab/6bit"), ["config.json", "README.md"]);
    assert_eq!(present("lab/tiny"), ["config.json"]);
}

/// Collects the notes, and ends the download of the weights as it begins.
#[derive(Default)]
struct UntilWeights(Vec<String>);

impl Observer for UntilWeights {
    fn note(&mut self, text: &str) {
        self.0.push(text.to_owned());
    }

    fn progress(&mut self, file: &str, _: u64, _: u64) -> ControlFlow<()> {
        if file.contains(WEIGHTS) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

#[test]
fn a_download_beyond_the_reported_free_space_begins_with_a_warning() {
    let (lab, mut observer) = (Lab::new(), UntilWeights::default());
    lab.hub.list_with_size(1 << 50);
    let hub = Hub::new(lab.settings.clone()).unwrap();
    let name = Name::parse(Kind::Model, "lab/tiny").unwrap();
    hub.model(&name, ModelFiles::Tokenizer, &|_| Ok(()), &mut observer).unwrap();
    assert!(observer.0.is_empty(), "{:?}", observer.0);
    let ended = hub.model(&name, ModelFiles::All, &|_| Ok(()), &mut observer).unwrap_err();
    assert_eq!(ended.kind, HubErrorKind::Stopped, "{ended}");
    assert!(observer.0[0].contains("its disk reports only"), "{:?}", observer.0);
    assert!(lab.hub.requests().iter().any(is_weights));
}

#[test]
fn a_model_is_stored_as_python_stores_it() {
    let lab = Lab::new();
    let model = lab.get("lab/tiny", ModelFiles::All).unwrap();
    assert_eq!(model.present, ["config.json", "tokenizer.json", "tokenizer_config.json", WEIGHTS]);
    let folder = lab.cache.path().join("models--lab--tiny");
    assert_eq!(model.path, folder.join("snapshots").join(&lab.commit));
    assert_eq!(fs::read_to_string(folder.join("refs/main")).unwrap(), lab.commit);
    // `git hash-object` of the text.
    let link = fs::read_link(model.path.join("config.json")).unwrap();
    assert_eq!(link.to_str().unwrap(), "../../blobs/9e26dfeeb6e641a33dae4961196235bdb965b21b");
    assert_eq!(fs::read_link(model.path.join(WEIGHTS)).unwrap().file_name().unwrap().len(), 64);
    assert!(folder.join("trees").join(format!("{}.json", lab.commit)).is_file());
    assert!(lab.hub.requests().iter().all(|request| request.token.is_none()));
}

#[test]
fn a_processor_is_downloaded_and_copies_of_the_weights_are_not() {
    let lab = Lab::new();
    let wanted =
        ["config.json", "chat_template.json", "preprocessor_config.json", "processor_config.json"];
    let (index, shard) = ("model.safetensors.index.json", "model-00000-of-00001.safetensors");
    let copies = [
        "consolidated.safetensors",
        "metal/model.bin",
        "original/model.safetensors",
        "original/config.json",
    ];
    let mut all =
        files(&[(index, &format!(r#"{{"weight_map": {{"a": "{shard}"}}}}"#)), (shard, "weights")]);
    all.extend(wanted.iter().chain(&copies).map(|name| ((*name).to_owned(), b"{}".to_vec())));
    lab.hub.put("lab/copies", &all);
    let model = lab.get("lab/copies", ModelFiles::All).unwrap();
    assert_eq!(model.present, [&wanted[..], &[index, shard]].concat());
    assert!(!copies.iter().any(|name| model.path.join(name).exists()));
}

#[test]
fn downloads_at_once_fetch_each_byte_once() {
    let lab = Lab::new();
    lab.fail_weights(1, HubFault::Stall(Duration::from_millis(500)));
    std::thread::scope(|scope| (0..8).for_each(|_| _ = scope.spawn(|| lab.weights("lab/tiny"))));
    assert_eq!(lab.hub.bytes_sent(WEIGHTS), BYTES);
}

#[test]
fn cuts_do_not_end_a_download_that_makes_progress() {
    let lab = Lab::new();
    lab.fail_weights(7, HubFault::Cut(BYTES / 10));
    lab.weights("lab/tiny");
    assert_eq!(lab.hub.bytes_sent(WEIGHTS), BYTES);
}

#[test]
fn a_stalled_body_is_asked_for_again() {
    let mut lab = Lab::new();
    lab.settings.access.silence_max = Duration::from_secs(1);
    // On a busy machine, a request can time out before its body begins.
    lab.hub.fail(|request| (is_weights(request) && request.range.is_none()).then_some(STALL));
    lab.weights("lab/tiny");
    let last = lab.hub.requests().into_iter().rfind(is_weights).unwrap();
    assert_eq!(last.range.unwrap().0, BYTES / 2);
}

#[test]
fn damaged_bytes_never_reach_the_cache() {
    let lab = Lab::new();
    lab.fail_weights(3, HubFault::Damage);
    let error = lab.get("lab/tiny", ModelFiles::All).unwrap_err();
    assert!(error.message.contains("size and hash"), "{error}");
    assert!(!lab.get("lab/tiny", ModelFiles::Tokenizer).unwrap().path.join(WEIGHTS).exists());
    lab.weights("lab/tiny");
}

#[test]
fn leftovers_of_other_downloads_are_finished_or_replaced() {
    let lab = Lab::new();
    let link = lab.weights("lab/tiny");
    let (blob, right) = (fs::canonicalize(&link).unwrap(), &model_files()[WEIGHTS]);
    for (part, fault, bytes_needed) in [
        (right.clone(), None, Some(0)),
        (right[..1000].to_vec(), None, Some(BYTES - 1000)),
        (right[..1000].to_vec(), Some(HubFault::NoRanges), None),
        (vec![7; 1000], None, None),
        (right.repeat(2), None, Some(BYTES)),
    ] {
        fs::remove_file(&blob).unwrap();
        fs::write(blob.with_extension("incomplete"), part).unwrap();
        lab.hub.fail(move |_| fault.clone());
        let before = lab.hub.bytes_sent(WEIGHTS);
        lab.weights("lab/tiny");
        assert!(bytes_needed.is_none_or(|bytes| lab.hub.bytes_sent(WEIGHTS) - before == bytes));
    }
    // Two downloads of a release could leave a file that is too long in the snapshot.
    fs::remove_file(&link).unwrap();
    fs::write(&link, right.repeat(2)).unwrap();
    lab.weights("lab/tiny");
}

#[test]
fn a_busy_hub_costs_the_pause_that_it_asks_for() {
    let limit = |route: &'static str, mut left: i32, headers| {
        let (lab, mut notes) = (Lab::new(), Vec::new());
        lab.hub.fail(move |request| {
            left -= i32::from(request.path.contains(route));
            (request.path.contains(route) && left >= 0).then_some(HubFault::Status(429, headers))
        });
        lab.noted("lab/tiny", ModelFiles::All, &mut notes).unwrap();
        assert!(notes[0].ends_with("answers 429; trying again in 2 s"), "{notes:?}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| limit("/revision/", 1, "ratelimit: \"api\";r=0;t=2\r\n"));
        scope.spawn(|| limit("/revision/", 1, "retry-after: 2\r\n"));
        scope.spawn(|| limit("/tree/", 1, "ratelimit: \"api\";r=0;t=2\r\n"));
        scope.spawn(|| limit(WEIGHTS, 1, "retry-after: 2\r\n"));
    });
}

#[test]
fn the_cache_serves_while_the_hub_fails_or_refuses() {
    let lab = Lab::new();
    lab.weights("lab/tiny");
    for (status, why) in
        [(503, "503"), (401, "401"), (403, "403"), (404, "nor a model"), (200, "no commit")]
    {
        let mut notes = Vec::new();
        lab.hub.fail(move |_| Some(HubFault::Status(status, "")));
        lab.noted("lab/tiny", ModelFiles::All, &mut notes).unwrap();
        let note = notes.last().unwrap();
        assert!(
            note.contains(why) && note.starts_with("warning: using the downloaded files"),
            "{notes:?}"
        );
    }
    // A commit needs no request.
    lab.weights(&format!("lab/tiny@{}", lab.commit));
}

#[test]
fn a_refusal_has_the_reason_of_the_hub_and_never_the_token() {
    let mut lab = Lab::new();
    lab.settings.access.token = Some("hf_secret".into());
    let said = "x-error-message: The request of hf_secret is awaiting a review.\r\n";
    for status in [402, 403] {
        lab.hub.fail(move |_| Some(HubFault::Status(status, said)));
        let error = lab.get("lab/tiny", ModelFiles::All).unwrap_err();
        assert!(error.message.ends_with("says: The request of … is awaiting a review."), "{error}");
    }
}

#[test]
fn gpt2_is_found_in_the_folder_that_python_gives_it() {
    let mut lab = Lab::new();
    lab.hub.put("openai-community/gpt2", &model_files());
    lab.weights("gpt2");
    let [full, short] = ["models--openai-community--gpt2", "models--gpt2"];
    fs::rename(lab.cache.path().join(full), lab.cache.path().join(short)).unwrap();
    for offline in [true, false] {
        lab.settings.offline = offline;
        assert!(lab.weights("gpt2").starts_with(lab.cache.path().join(short)));
    }
    // Another owner's model of that name is not in this folder.
    lab.settings.offline = true;
    assert_eq!(lab.get("lab/gpt2", ModelFiles::All).unwrap_err().kind, HubErrorKind::NotCached);
}

#[test]
fn a_commit_without_its_files_is_no_unknown_model() {
    for route in ["tree", "resolve"] {
        let lab = Lab::new();
        let mut newer = model_files();
        newer.insert("README.md".into(), b"newer".to_vec());
        let absent = format!("/{route}/{}", lab.hub.put("lab/tiny", &newer));
        lab.hub.fail(move |it| it.path.contains(&absent).then_some(HubFault::Status(404, "")));
        let error = lab.get("lab/tiny", ModelFiles::All).unwrap_err();
        assert_eq!(error.kind, HubErrorKind::NotFound);
        assert!(error.message.ends_with("answers 404 for the files of this revision"), "{error}");
        assert!(error.hint.unwrap().ends_with("lab/tiny@REVISION"));
        lab.weights(&format!("lab/tiny@{}", lab.commit));

        lab.hub.fail(|_| Some(HubFault::Status(404, "")));
        for (name, noun) in
            [("lab/tiny", "nor a model"), ("lab/tiny@v9", "nor a revision of a model")]
        {
            assert!(lab.get(name, ModelFiles::All).unwrap_err().message.contains(noun));
        }
    }
}

#[test]
fn offline_an_incomplete_model_is_refused() {
    let mut lab = Lab::new();
    lab.get("lab/tiny", ModelFiles::Tokenizer).unwrap();
    lab.settings.offline = true;
    let requests = lab.hub.requests().len();
    for _with_and_without_tree in 0..2 {
        lab.get("lab/tiny", ModelFiles::Tokenizer).unwrap();
        let error = lab.get("lab/tiny", ModelFiles::All).unwrap_err();
        assert_eq!(error.message, "lab/tiny: model.safetensors is not downloaded");
        let _ = fs::remove_dir_all(lab.cache.path().join("models--lab--tiny/trees"));
    }
    assert_eq!(lab.hub.requests().len(), requests);
}

/// `hf_hub_download` fetches single files, and leaves no listing.
#[test]
fn without_a_listing_a_missing_file_is_not_taken_for_one_that_does_not_exist() {
    let (mut lab, mut notes) = (Lab::new(), Vec::new());
    let config = lab.weights("lab/tiny").with_file_name("tokenizer_config.json");
    let folder = lab.cache.path().join("models--lab--tiny");
    fs::remove_dir_all(folder.join("trees")).unwrap();
    let absent = folder.join(".no_exist").join(&lab.commit);
    fs::create_dir_all(&absent).unwrap();
    fs::write(absent.join("generation_config.json"), "").unwrap();
    lab.settings.offline = true;
    lab.noted("lab/tiny", ModelFiles::All, &mut notes).unwrap();
    assert!(notes.len() == 1 && notes[0].contains("chat_template.jinja is not"), "{notes:?}");
    fs::remove_file(config).unwrap();
    let error = lab.get("lab/tiny", ModelFiles::All).unwrap_err();
    assert_eq!(error.message, "lab/tiny: tokenizer_config.json is not downloaded");
}

#[test]
fn a_new_commit_costs_only_its_changes_and_a_glance_at_it_keeps_the_offline_use() {
    let mut lab = Lab::new();
    lab.weights("lab/tiny");
    let mut next = model_files();
    next.insert("README.md".into(), b"better words".into());
    let commit = lab.hub.put("lab/tiny", &next);
    assert_eq!(lab.get("lab/tiny", ModelFiles::Configuration).unwrap().commit, commit);
    next.insert(WEIGHTS.into(), b"other weights".into());
    lab.hub.put("lab/tiny", &next);
    lab.get("lab/tiny", ModelFiles::Configuration).unwrap();
    lab.settings.offline = true;
    assert!(lab.weights("lab/tiny").to_string_lossy().contains(&commit));
    assert_eq!(lab.hub.bytes_sent(WEIGHTS), BYTES);
}

#[test]
fn a_token_follows_a_rename_and_stays_away_from_other_servers() {
    let mut lab = Lab::new();
    lab.hub.put("lab/gated@refs/pr/1", &model_files());
    let error = lab.get("old/gated@refs/pr/1", ModelFiles::All).unwrap_err();
    assert!(error.kind == HubErrorKind::Denied && error.hint.unwrap().contains("HF_TOKEN"));
    lab.settings.access.token = Some(HUB_TOKEN.into());
    lab.weights("old/gated@refs/pr/1");
    assert!(
        lab.hub.requests().iter().all(|it| it.token.is_none() || !it.path.starts_with("/cdn/"))
    );
}

#[test]
fn shards_adapters_and_gguf_files_are_found() {
    let lab = Lab::new();
    let index = r#"{"weight_map": {"a": "w.safetensors-1.safetensors", "b": "w 2.safetensors"}}"#;
    let mut sharded = files(&[
        ("config.json", "{}"),
        ("model.safetensors.index.json", index),
        ("w.safetensors-1.safetensors", "a"),
        ("w 2.safetensors", "b"),
    ]);
    lab.hub.put("lab/shards", &sharded);
    let listed = lab.get("lab/shards", ModelFiles::ListedWeights).unwrap();
    assert_eq!((listed.present.len(), listed.weights.len(), lab.hub.bytes_sent("w")), (1, 3, 0));
    assert_eq!(lab.get("lab/shards", ModelFiles::All).unwrap().present.len(), 4);
    sharded.remove("w 2.safetensors");
    lab.hub.put("lab/torn", &sharded);
    assert!(lab.get("lab/torn", ModelFiles::All).unwrap_err().message.contains("no file w 2"));

    let adapter =
        [("adapter_config.json", "{}"), ("adapter_model.safetensors", "a"), ("config.json", "{}")];
    lab.hub.put("lab/adapter", &files(&adapter));
    for wanted in [ModelFiles::Adapter, ModelFiles::Either] {
        assert!(lab.get("lab/adapter", wanted).unwrap().path.join(adapter[1].0).is_file());
    }
    assert!(
        lab.get("lab/adapter", ModelFiles::All).unwrap_err().hint.unwrap().contains("an adapter")
    );

    let parts =
        [("q4/m-00001-of-00002.gguf", "1"), ("q4/m-00002-of-00002.gguf", "2"), ("q8.gguf", "8")];
    lab.hub.put("lab/quants", &files(&parts));
    let hint = lab.get("lab/quants", ModelFiles::Configuration).unwrap_err().hint.unwrap();
    assert!(hint.contains("lab/quants/q4/m-00001-of-00002.gguf"), "{hint}");
    assert!(!lab.cache.path().join("models--lab--quants").exists());
    let first = lab.get("lab/quants/q4/m-00001-of-00002.gguf", ModelFiles::All).unwrap().path;
    assert_eq!(fs::read(first.with_file_name("m-00002-of-00002.gguf")).unwrap(), b"2");
    assert_eq!(lab.hub.bytes_sent("q8"), 0);
}

#[test]
fn a_data_set_works_offline_as_far_as_it_was_read() {
    let mut lab = Lab::new();
    lab.hub
        .put("datasets/lab/rows", &files(&[("a.parquet", "a"), ("b.parquet", "b"), ("empty", "")]));
    let name = Name::parse(Kind::DataSet, "lab/rows").unwrap();
    let read = |settings: &Settings, file| {
        Hub::new(settings.clone())?.read(&name, &mut Vec::new(), |snapshot| snapshot.file(file))
    };
    let path = read(&lab.settings, "a.parquet").unwrap();
    assert_eq!(fs::read(read(&lab.settings, "empty").unwrap()).unwrap(), b"");
    lab.settings.offline = true;
    assert_eq!(read(&lab.settings, "a.parquet").unwrap(), path);
    assert_eq!(read(&lab.settings, "b.parquet").unwrap_err().kind, HubErrorKind::NotCached);
}
