//! `fleetune model …`.

mod promote;
mod register;
mod remove;
mod transfer;
mod upload;

use clap::{Args, Subcommand};
use fleetune_proto::Client;
use fleetune_proto::client::registry::Models;
use fleetune_scheduler::compare::scored::model_warnings;
use fleetune_shared::registry::{Alias, AliasRequest, ModelRef, ModelView};

use crate::Failure;
use crate::commands::options::length::Length;
use crate::commands::options::provenance::MadeFrom;
use crate::commands::options::user::UserFilter;
use crate::context::{Context, block_on};
use crate::fleet::own_user;
use crate::model_card::{find_versions, provenance_of_versions};
use crate::output::{
    MatchingModels, ModelDetails, ModelList, ModelTables, quantity, sanitize_line,
};

/// Name, version and keep the models that the lab uses.
///
/// A registered model has numbered versions, which never change, and aliases such as `prod`, which
/// move between them. `model:NAME@2`, `model:NAME@prod` and `model:NAME`, the newest version, work
/// wherever a result does. Every user of the fleet can use them.
#[derive(Debug, Subcommand)]
pub(crate) enum Model {
    Register(register::Register),
    Promote(Box<promote::Promote>),
    Alias(SetAlias),
    /// List the registered models, by name.
    ///
    /// With --data or --base, it names the versions that match, or whose earlier stages do.
    List {
        #[command(flatten)]
        length: Length,
        #[command(flatten)]
        user: UserFilter,
        #[command(flatten)]
        made_from: MadeFrom,
    },
    /// Show the versions of a model with their scores and provenance, and the history of its aliases.
    Show {
        /// A model, or one of its versions as NAME@2 or NAME@prod
        #[arg(value_name = "NAME[@VERSION]")]
        model: ModelRef,
        #[command(flatten)]
        length: Length,
    },
    Transfer(transfer::Transfer),
    Remove(remove::Remove),
}

/// Move an alias to a version, or remove the alias.
///
/// The next request or job that names the alias gets that version. Requests and jobs that have begun
/// keep theirs. The model's owner and admins can do this. `model promote` tests the version first.
#[derive(Debug, Args)]
pub(crate) struct SetAlias {
    /// The version, such as qtype@2; with --remove, the model
    #[arg(value_name = "NAME@VERSION")]
    target: ModelRef,
    /// The alias, such as prod
    alias: Alias,
    /// Remove the alias
    #[arg(long)]
    remove: bool,
}

impl Model {
    pub(crate) fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Register(register) => register.run(context),
            Self::Promote(promote) => promote.run(context),
            Self::Alias(alias) => block_on(alias.run(context)),
            Self::List { length, user, made_from } => {
                block_on(list(context, length, &user, &made_from))
            }
            Self::Show { model, length } => block_on(show(context, &model, length)),
            Self::Transfer(transfer) => block_on(transfer.run(context)),
            Self::Remove(remove) => block_on(remove.run(context)),
        }
    }
}

/// Returns the user's name for a coordinator without logins, which does not know the caller.
fn named_user(client: &Client) -> String {
    if client.is_identified() { String::new() } else { own_user() }
}

/// Refuses a name without `@`, which would move an alias to whichever version is the newest.
fn require_version(ModelRef { name, choice }: &ModelRef) -> Result<(), Failure> {
    if choice.is_some() {
        return Ok(());
    }
    Err(Failure::usage(&format!("`{name}` names no version"))
        .hint(format!("write {name}@NUMBER, or {name}@latest for the newest")))
}

async fn list(
    context: &Context,
    length: Length,
    user: &UserFilter,
    made_from: &MadeFrom,
) -> Result<(), Failure> {
    let filter = made_from.filter()?;
    let (client, output) = (context.client()?, &context.output);
    let (mut models, owner) = (Models(&client).list().await?, user.name(&client).await?);
    models.retain(|model| owner.as_ref().is_none_or(|owner| model.owner == *owner));
    let limit = length.limit(output.mode).map_or(usize::MAX, |limit| limit as usize);
    let all = if filter.is_empty() {
        let shown = &models[..limit.min(models.len())];
        output.show_list(&ModelList(shown), owner.is_some() && models.is_empty())?;
        models.len()
    } else {
        let found = find_versions(&client, models, &filter).await?;
        let models = &found.models[..limit.min(found.models.len())];
        output.show(&MatchingModels { models, numbers: &found.numbers })?;
        if found.without_data > 0 {
            let versions = quantity(found.without_data as u64, "other version");
            output.note(&format!("the data files of {versions} are unknown"));
        }
        found.models.len()
    };
    if all > limit {
        output.note(&format!("{} more; `--all` lists every model", all - limit));
    }
    Ok(())
}

async fn show(context: &Context, model: &ModelRef, length: Length) -> Result<(), Failure> {
    let (client, output) = (context.client()?, &context.output);
    let mut view = Models(&client).get(&model.name).await?;
    if model.choice.is_some() {
        let number = Models(&client).version(model).await?.id.number;
        view.versions.retain(|version| version.number == number);
        view.history.retain(|moved| [moved.from, moved.to].contains(&Some(number)));
    }
    let limit = length.limit(output.mode).map_or(usize::MAX, |limit| limit as usize);
    let is_cut = view.versions.len().max(view.history.len()) > limit;
    view.versions.truncate(limit);
    view.history.truncate(limit);
    let provenance = provenance_of_versions(&client, &view).await?;
    output.show(&ModelDetails { view: &view, provenance: &provenance })?;
    for warning in model_warnings(&view) {
        output.warn(&sanitize_line(&warning));
    }
    if is_cut {
        output.note("older rows are left out; `--all` lists every version and change");
    }
    Ok(())
}

impl SetAlias {
    async fn run(self, context: &Context) -> Result<(), Failure> {
        let Self { target: version, alias, remove } = self;
        if !remove {
            require_version(&version)?;
        }
        let client = context.client()?;
        let request =
            AliasRequest { version, alias: alias.clone(), remove, user: named_user(&client) };
        let view = Models(&client).set_alias(&request).await?;
        let number = view.aliases.get(&alias).map(ToString::to_string).unwrap_or_default();
        context.output.result(&alias_line(&view, &alias), &number, || ModelTables(&view).to_json())
    }
}

/// Says what an alias stands for now, and how to undo its last change.
fn alias_line(view: &ModelView, alias: &Alias) -> String {
    let name = &view.name;
    let now = match view.aliases.get(alias) {
        Some(number) => format!("model:{name}@{alias} is version {number}"),
        None => format!("removed the alias `{alias}` of model `{name}`"),
    };
    match view.history.iter().find(|moved| moved.alias == *alias).and_then(|moved| moved.from) {
        Some(before) => format!(
            "{now}; `fleetune model alias {name}@{before} {alias}` goes back to version {before}"
        ),
        None => now,
    }
}
