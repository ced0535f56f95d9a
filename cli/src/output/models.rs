//! Registered models, their versions and aliases.

use std::collections::BTreeMap;

use fleetune_card::figures::figure;
use fleetune_shared::main_score::MainScore;
use fleetune_shared::provenance::Provenance;
use fleetune_shared::registry::{
    Alias, GateTest, ModelLine, ModelName, ModelView, Promotion, TestScores, VersionLine,
};
use fleetune_shared::{ArtifactKind, JobId};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;

use super::jobs::short_name;
use super::limits::user_label;
use super::provenance::provenance_facts;
use super::{Section, Show, Style, Table, iso, local_time, sanitize_line, to_json};

/// Returns the note on what a registration discloses. `access` is a text such as "can load this model".
pub(crate) fn disclosure(access: &str) -> String {
    format!(
        "every user of the fleet {access}, and read its prompt format, recipe, configuration and \
         scores, and the names and digests of its data files; rows, sample answers, logs and secrets stay private"
    )
}

/// Returns the outcome of a promotion, and a line for each of its tests.
pub(crate) fn promotion_lines(promotion: &Promotion) -> Vec<String> {
    let tests =
        promotion.tests.iter().map(|test| format!("  {}", sanitize_line(&test.to_string())));
    [promotion.summary()].into_iter().chain(tests).collect()
}

/// Table of models.
pub(crate) struct ModelList<'a>(pub(crate) &'a [ModelLine]);

/// One model: its versions, their test scores, and the changes of its aliases.
pub(crate) struct ModelTables<'a>(pub(crate) &'a ModelView);

/// The same, with what made each version, by its number.
pub(crate) struct ModelDetails<'a> {
    pub(crate) view: &'a ModelView,
    pub(crate) provenance: &'a BTreeMap<u64, Provenance>,
}

/// Models that a search has found, each with the numbers of its matching versions.
pub(crate) struct MatchingModels<'a> {
    pub(crate) models: &'a [ModelLine],
    pub(crate) numbers: &'a [Vec<u64>],
}

fn or_dash(text: String) -> String {
    if text.is_empty() { "–".into() } else { text }
}

fn joined(parts: impl Iterator<Item = String>) -> String {
    or_dash(Vec::from_iter(parts).join(", "))
}

fn score_text((name, value): (&String, &f64)) -> Option<String> {
    Some(sanitize_line(&format!("{name} {}", figure(name, *value)?)))
}

impl Show for ModelList<'_> {
    fn table(&self, style: Style) -> String {
        let columns = ["name", "?owner", ">latest", "??>versions", "?base", "??updated", "aliases"];
        let mut table = Table::new(style, &columns);
        for model in self.0 {
            table.row([
                model.name.as_str().into(),
                user_label(&model.owner).into(),
                model.latest.to_string().into(),
                model.versions.to_string().into(),
                or_dash(short_name(&model.base_name)).into(),
                local_time(model.updated_ms).into(),
                aliases_text(model).into(),
            ]);
        }
        table.text("no models; `fleetune model register JOB NAME` registers a result")
    }

    fn json(&self) -> Value {
        to_json(&Vec::from_iter(self.0.iter().map(|model| line_json(model, None))))
    }

    fn quiet(&self) -> String {
        Vec::from_iter(self.0.iter().map(|model| model.name.as_str())).join("\n")
    }
}

fn line_json<'a>(model: &'a ModelLine, matching: Option<&'a [u64]>) -> ModelLineJson<'a> {
    ModelLineJson {
        name: model.name.as_str(),
        owner: &model.owner,
        latest: model.latest,
        versions: model.versions,
        kind: model.kind,
        base: &model.base_name,
        aliases: &model.aliases,
        updated: iso(model.updated_ms),
        matching,
    }
}

impl Show for MatchingModels<'_> {
    fn table(&self, style: Style) -> String {
        let mut table = Table::new(style, &["name", "?owner", "matching versions", "aliases"]);
        for (model, numbers) in self.models.iter().zip(self.numbers) {
            table.row([
                model.name.as_str().into(),
                user_label(&model.owner).into(),
                joined(numbers.iter().map(ToString::to_string)).into(),
                aliases_text(model).into(),
            ]);
        }
        table.text("nothing matches the filters")
    }

    fn json(&self) -> Value {
        let found = self.models.iter().zip(self.numbers);
        to_json(&Vec::from_iter(found.map(|(model, it)| line_json(model, Some(it.as_slice())))))
    }

    fn quiet(&self) -> String {
        ModelList(self.models).quiet()
    }
}

fn aliases_text(model: &ModelLine) -> String {
    joined(model.aliases.iter().map(|(alias, number)| format!("{alias}={number}")))
}

impl Show for ModelDetails<'_> {
    /// Has the provenance of the first version, and of those with an alias.
    fn table(&self, style: Style) -> String {
        let mut parts = vec![ModelTables(self.view).table(style)];
        for (at, version) in self.view.versions.iter().enumerate() {
            let is_shown = at == 0 || !version.aliases.is_empty();
            let provenance = self.provenance.get(&version.number).filter(|_| is_shown);
            let mut lines = Vec::new();
            for (mut name, text) in provenance.into_iter().flat_map(provenance_facts) {
                for line in text.lines() {
                    lines.push(format!("  {:<11} {line}", std::mem::take(&mut name)));
                }
            }
            if !lines.is_empty() {
                parts.push(format!("version {}\n{}", version.number, lines.join("\n")));
            }
        }
        parts.join("\n\n")
    }

    fn json(&self) -> Value {
        ModelTables(self.view).json_with(self.provenance)
    }

    fn quiet(&self) -> String {
        ModelTables(self.view).quiet()
    }
}

impl ModelTables<'_> {
    pub(crate) fn to_json(&self) -> Value {
        self.json_with(&BTreeMap::new())
    }

    fn json_with(&self, provenance: &BTreeMap<u64, Provenance>) -> Value {
        let ModelView { name, owner, aliases, versions, history, .. } = self.0;
        let moves = history.iter().map(|it| MoveJson {
            alias: it.alias.as_str(),
            from: it.from,
            to: it.to,
            user: &it.user,
            time: iso(it.at_ms),
            tests: &it.tests,
        });
        let versions =
            versions.iter().map(|it| version_with(name, it, provenance.get(&it.number))).collect();
        to_json(&ModelJson {
            name: name.as_str(),
            owner,
            aliases,
            versions,
            history: moves.collect(),
        })
    }

    fn versions(&self, style: Style) -> String {
        let columns = [
            ">version",
            "aliases",
            "from",
            "?base",
            "?validation",
            "?author",
            "??registered",
            "note",
        ];
        let mut table = Table::new(style, &columns);
        for version in &self.0.versions {
            let validation = MainScore::sorted(version.main.as_ref(), &version.validation);
            table.row([
                version.number.to_string().into(),
                joined(version.aliases.iter().map(ToString::to_string)).into(),
                short_name(&version.origin.name).into(),
                or_dash(short_name(&version.base_name)).into(),
                joined(validation.into_iter().filter_map(score_text).take(1)).into(),
                user_label(&version.author).into(),
                local_time(version.created_ms).into(),
                sanitize_line(&version.note).into(),
            ]);
        }
        table.text("no versions")
    }

    fn tests(&self, style: Style) -> String {
        let mut table = Table::new(style, &[">version", "test rows", "?settings", "scores"]);
        for version in &self.0.versions {
            for test in version.tests.iter().rev() {
                let is_kept = !version.tests_not_kept.contains(&test.evaluation);
                table.row([
                    version.number.to_string().into(),
                    format!("{} ({})", short_name(&test.rows_name), test.rows).into(),
                    sanitize_line(&joined(test.settings.iter().cloned())).into(),
                    test_text(test, is_kept).into(),
                ]);
            }
        }
        let newest = self.0.versions.first().map_or(1, |version| version.number);
        let name = &self.0.name;
        table.text(&format!(
            "no test scores; `fleetune eval model:{name}@{newest} --fleet --data FILE` adds some"
        ))
    }

    fn history(&self, style: Style) -> Option<String> {
        let mut table = Table::new(style, &["alias", ">from", ">to", "user", "time"]);
        let number = |it: Option<u64>| or_dash(it.map(|it| it.to_string()).unwrap_or_default());
        for moved in &self.0.history {
            table.row([
                moved.alias.as_str().into(),
                number(moved.from).into(),
                number(moved.to).into(),
                user_label(&moved.user).into(),
                local_time(moved.at_ms).into(),
            ]);
        }
        let evidence = self.0.history.iter().flat_map(|moved| {
            let (alias, to) = (&moved.alias, number(moved.to));
            moved.tests.iter().map(move |test| sanitize_line(&format!("{alias} to {to}: {test}")))
        });
        let lines = Vec::from_iter([table.text("")].into_iter().chain(evidence));
        (!self.0.history.is_empty()).then(|| lines.join("\n"))
    }
}

/// Returns the scores of an evaluation, the first with that of the base.
fn test_text(test: &TestScores, is_kept: bool) -> String {
    let sorted = test.sorted();
    let mut scores = Vec::from_iter(sorted.iter().copied().filter_map(score_text));
    let of_base = sorted.first().and_then(|(name, _)| figure(name, *test.base_values.get(*name)?));
    if let Some((first, of_base)) = scores.first_mut().zip(of_base) {
        *first += &format!(" (base {of_base})");
    }
    let mark = test.mark.as_ref().map(|it| format!(" ({})", sanitize_line(it))).unwrap_or_default();
    let private =
        (!is_kept).then(|| format!("; only the readers of job {} see these", test.evaluation));
    scores.join(", ") + &mark + &private.unwrap_or_default()
}

impl Show for ModelTables<'_> {
    fn table(&self, style: Style) -> String {
        let title = format!("model {}, owned by {}", self.0.name, user_label(&self.0.owner));
        let parts = [title, self.versions(style), self.tests(style)];
        Vec::from_iter(parts.into_iter().chain(self.history(style))).join("\n\n")
    }

    fn json(&self) -> Value {
        self.to_json()
    }

    fn quiet(&self) -> String {
        let reference = |it: &VersionLine| format!("model:{}@{}", self.0.name, it.number);
        Vec::from_iter(self.0.versions.iter().map(reference)).join("\n")
    }
}

/// Returns the JSON of a version of the model `name`.
pub(crate) fn version_json(name: &ModelName, it: &VersionLine) -> Value {
    version_with(name, it, None)
}

fn version_with(name: &ModelName, it: &VersionLine, provenance: Option<&Provenance>) -> Value {
    let tests = it.tests.iter().map(|test| TestJson {
        job: test.evaluation,
        data: &test.rows_name,
        rows: test.rows,
        settings: &test.settings,
        scores: &test.values,
        base: &test.base_values,
        main_score: test.main.as_ref(),
        mark: test.mark.as_deref(),
        kept: !it.tests_not_kept.contains(&test.evaluation),
    });
    to_json(&VersionJson {
        name: name.as_str(),
        version: it.number,
        reference: format!("model:{name}@{}", it.number),
        aliases: it.aliases.iter().map(Alias::as_str).collect(),
        author: &it.author,
        registered: iso(it.created_ms),
        note: &it.note,
        from: &it.origin.name,
        job: it.origin.job,
        kind: it.kind,
        base: &it.base_name,
        bytes: it.bytes.0,
        validation: &it.validation,
        main_score: it.main.as_ref(),
        warnings: &it.warnings,
        provenance,
        tests: tests.collect(),
    })
}

pub(super) const JSON_SECTIONS: &[Section] = &[
    Section::of::<ModelLineJson<'_>>("## Registered models"),
    Section::of::<ModelJson<'_>>("### One model"),
    Section::of::<VersionJson<'_>>("### A version"),
    Section::of::<PromotionJson<'_>>("### A promotion"),
    Section::of::<TransferredModel<'_>>("### A transferred model"),
    Section::of::<RemovedVersions<'_>>("### Removed versions"),
];

/// `model list` prints a list of these objects.
#[derive(Serialize, JsonSchema)]
struct ModelLineJson<'a> {
    /// `name`, `owner`: The model, and the user who may change it.
    name: &'a str,
    owner: &'a str,
    /// `latest`, `versions`: Number of the newest version, and how many versions there are.
    latest: u64,
    versions: u64,
    /// `kind`, `base`: Whether the newest version is an `adapter` or a `model`, and what it was
    /// trained from.
    #[schemars(with = "Value")]
    kind: ArtifactKind,
    base: &'a str,
    /// `aliases.NAME`: Number of the version of each alias.
    #[schemars(with = "Value")]
    aliases: &'a BTreeMap<Alias, u64>,
    /// Time of the last registration or change of an alias.
    updated: String,
    /// Numbers of the versions that `--data` and `--base` have found, only with these flags.
    #[serde(skip_serializing_if = "Option::is_none")]
    matching: Option<&'a [u64]>,
}

/// `model show` and `model alias` print this object.
#[derive(Serialize, JsonSchema)]
struct ModelJson<'a> {
    /// `name`, `owner`: The model, and the user who may change it.
    name: &'a str,
    owner: &'a str,
    /// `aliases.NAME`: Number of the version of each alias.
    #[schemars(with = "Value")]
    aliases: &'a BTreeMap<Alias, u64>,
    /// Its [versions](#a-version), newest first.
    versions: Vec<Value>,
    history: Vec<MoveJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct MoveJson<'a> {
    /// `alias`, `user`, `time`: Each change of an alias, newest first.
    alias: &'a str,
    /// `from`, `to`: Its version before and after; `null` if the alias was new or was removed.
    from: Option<u64>,
    to: Option<u64>,
    user: &'a str,
    time: String,
    /// [The evidence](#a-promotion) of a move through a gate.
    tests: &'a [GateTest],
}

/// `model promote` prints this object, also when its exit status is 3.
#[derive(Serialize, JsonSchema)]
pub(crate) struct PromotionJson<'a> {
    #[serde(flatten)]
    pub(crate) promotion: &'a Promotion,
}

/// `model register` prints this object.
#[derive(Serialize, JsonSchema)]
struct VersionJson<'a> {
    /// `name`, `version`, `reference`: The model, the number, and both as `model:NAME@2`.
    name: &'a str,
    version: u64,
    reference: String,
    /// Aliases that stand for the version now.
    aliases: Vec<&'a str>,
    /// `author`, `registered`, `note`: Who registered the version, when, and with which note.
    author: &'a str,
    registered: String,
    note: &'a str,
    /// `from`, `job`: Origin of the weights, and the job that made them, if any.
    from: &'a str,
    job: Option<JobId>,
    /// `kind`, `base`, `bytes`: `adapter` or `model`, what it was trained from, and its size
    /// without a base.
    #[schemars(with = "Value")]
    kind: ArtifactKind,
    base: &'a str,
    bytes: u64,
    /// `validation`, `main_score`: Validation scores by name, and the name of the one that chose
    /// the weights.
    validation: &'a BTreeMap<String, f64>,
    #[schemars(with = "Value")]
    main_score: Option<&'a MainScore>,
    /// Faults that [the check of the result](evaluation.md#the-check-of-a-result) found in the
    /// training.
    warnings: &'a [String],
    /// [What made the version](#provenance), only in `model show`.
    #[serde(skip_serializing_if = "Option::is_none")]
    provenance: Option<&'a Provenance>,
    tests: Vec<TestJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct TestJson<'a> {
    /// `job`, `data`, `rows`, `settings`: Each evaluation, its file, its number of rows, and its
    /// options.
    job: JobId,
    data: &'a str,
    rows: u64,
    settings: &'a [String],
    /// `scores`, `base`, `main_score`: Scores of the version and of its base by name, and the name
    /// of the main one.
    scores: &'a BTreeMap<String, f64>,
    base: &'a BTreeMap<String, f64>,
    #[schemars(with = "Value")]
    main_score: Option<&'a MainScore>,
    /// Clause about rows that were trained on, left out or spoiled, or `null`.
    mark: Option<&'a str>,
    /// Whether the version keeps these scores. Otherwise only the readers of that job see them.
    kept: bool,
}

/// `model transfer` prints this object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct TransferredModel<'a> {
    /// The model.
    pub(crate) name: &'a str,
    /// Its new owner.
    pub(crate) owner: &'a str,
}

/// `model remove` prints this object.
#[derive(Serialize, JsonSchema)]
pub(crate) struct RemovedVersions<'a> {
    /// Their references.
    pub(crate) versions: &'a [String],
    /// Size of the files that nothing else needs.
    pub(crate) bytes_freed: u64,
    /// Whether nothing was removed.
    pub(crate) dry_run: bool,
}
