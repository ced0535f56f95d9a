//! Limits of users.

use fleetune_shared::{JobId, JobLimit, Limits, LimitsView, UserLimits, format_duration};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::{Colour, Field, Section, Show, Style, Table, sanitize_line, to_json};

/// Default limits, and those in force for each user with own limits or with GPUs.
pub(crate) struct LimitList<'a>(pub(crate) &'a LimitsView);

/// Keys of the limits in JSON, in the order of [`values`].
const KEYS: [&str; 3] = ["max_priority", "max_gpus", "max_hours"];

/// Returns priority, GPUs and hours; a missing limit is null.
pub(super) fn values(limits: Limits) -> [Value; 3] {
    let hours = limits.job_ms_max.map(|ms| ms as f64 / 3.6e6);
    [json!(limits.priority_max), json!(limits.gpus_max), json!(hours)]
}

pub(super) fn json(limits: Limits) -> Value {
    KEYS.into_iter().zip(values(limits)).collect()
}

/// Formats one of [`values`], with at most four decimals.
pub(super) fn text(value: &Value) -> String {
    value.as_f64().map_or_else(|| "unlimited".into(), |it| ((it * 1e4).round() / 1e4).to_string())
}

/// Returns the name of a user for a table.
pub(super) fn user_label(name: &str) -> String {
    if name.is_empty() { "(no user)".into() } else { sanitize_line(name) }
}

/// Returns a warning if a limit keeps a job from running to its end.
pub(crate) fn limit_warning(limit: &JobLimit) -> Option<String> {
    match limit {
        JobLimit::Gpus { max: 0, .. } => {
            Some("the job waits until an admin raises its user's limit of 0 GPUs".into())
        }
        _ => limit.ends_job_early().then(|| {
            format!("{limit}; it keeps its weights, and `fleetune job resume` continues from them")
        }),
    }
}

/// Does the same for a loop. Its end cannot be predicted, so any time limit gets a warning.
pub(crate) fn loop_limit_warning(job: JobId, limit: &JobLimit) -> Option<String> {
    let JobLimit::Time { max_ms, .. } = limit else { return limit_warning(limit) };
    Some(format!(
        "job {job} will be stopped after {} on GPUs, which includes its waits for the script; a \
         script can then resume from tinker://{job}/weights/interrupted",
        format_duration(*max_ms)
    ))
}

impl LimitList<'_> {
    fn default_limits(&self) -> Limits {
        Limits::default().in_force(self.0.default)
    }
}

impl Show for LimitList<'_> {
    fn table(&self, style: Style) -> String {
        let LimitsView { default, users } = self.0;
        if default.is_empty() && users.iter().all(|row| row.own.is_empty()) {
            return "no limits; an admin sets them with `fleetune limits set`".into();
        }
        let columns = ["user", ">max priority", ">max GPUs", ">max hours", ">GPUs in use"];
        let mut table = Table::new(style, &columns);
        let [priority, gpus, hours] = values(self.default_limits()).map(|it| text(&it).into());
        table.row(["(default)".into(), priority, gpus, hours, "".into()]);
        for UserLimits { user, own, gpus_in_use } in users {
            let (in_force, own) = (values(own.in_force(*default)), values(*own));
            let [priority, gpus, hours] = [0, 1, 2].map(|at| match own[at] {
                Value::Null => Field::new("default", Colour::Quiet),
                _ => text(&in_force[at]).into(),
            });
            table.row([
                user_label(user).into(),
                priority,
                gpus,
                hours,
                gpus_in_use.to_string().into(),
            ]);
        }
        table.text("")
    }

    fn json(&self) -> Value {
        let users = self.0.users.iter().map(|row| {
            let own = KEYS.into_iter().zip(values(row.own)).filter(|(_, value)| !value.is_null());
            UserJson {
                user: &row.user,
                limits: json(row.own.in_force(self.0.default)),
                own: own.map(|(key, _)| key).collect(),
                gpus_in_use: row.gpus_in_use,
            }
        });
        to_json(&LimitsJson { default: json(self.default_limits()), users: users.collect() })
    }

    fn quiet(&self) -> String {
        let limited = self.0.users.iter().filter(|row| !row.own.is_empty());
        limited.map(|row| sanitize_line(&row.user)).collect::<Vec<_>>().join("\n")
    }
}

pub(crate) const LIMITS: Section = Section::of::<LimitsJson<'_>>("## Limits and usage");

/// `limits` prints one object.
#[derive(Serialize, JsonSchema)]
struct LimitsJson<'a> {
    /// `default.max_priority`, `default.max_gpus`, `default.max_hours`: The default limits, with
    /// `null` for no limit.
    default: Value,
    users: Vec<UserJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct UserJson<'a> {
    /// `user`, `limits`: Each user, and the limits in force with the same three keys.
    user: &'a str,
    limits: Value,
    /// The keys that override the default.
    own: Vec<&'static str>,
    /// The GPUs that the user has now.
    gpus_in_use: u32,
}
