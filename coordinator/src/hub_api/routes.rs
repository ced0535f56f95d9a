//! Routes of the hub and their handlers. Every route needs a rule in `gate/routes.rs`.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, Method, Uri, header};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router, middleware};
use fleetune_loopback::names_loopback;
use fleetune_proto::tls::acceptor::Channel;
use fleetune_scheduler::registry::repo::ModelRepo;
use fleetune_scheduler::repos::{self, Commit, RepoError, Revision, Source};
use fleetune_scheduler::state::registry::Registry;
use fleetune_scheduler::state::{self, Job, Refusal};
use serde::Deserialize;
use serde_json::{Value, json};

use super::archive;
use super::card::{Described, VersionFiles};
use super::commits::{Commits, keep_on_others, read};
use super::download::Downloads;
use super::error::HubApiError;
use super::listing::{self, Origin};
use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::requests::Caller;
use crate::web::add_security_headers;

type Reply<T = Json<Value>> = Result<T, HubApiError>;

/// Shared data of all requests.
struct Hub {
    coordinator: Arc<Coordinator>,
    commits: Commits,
    downloads: Downloads,
}

/// Returns the routes of the hub.
pub(crate) fn router(coordinator: Arc<Coordinator>) -> Router {
    let downloads = Downloads::new(Arc::clone(&coordinator));
    Router::new()
        .route("/api/whoami-v2", get(whoami))
        .route("/api/models", get(list))
        .route("/api/models/{owner}/{repo}", get(info))
        .route("/api/models/{owner}/{repo}/revision/{revision}", get(info))
        .route("/api/models/{owner}/{repo}/tree/{revision}", get(tree))
        .route("/api/models/{owner}/{repo}/tree/{revision}/{*path}", get(tree))
        .route("/api/models/{owner}/{repo}/archive/{revision}", get(whole))
        .route("/{owner}/{repo}/resolve/{revision}/{*path}", get(resolve))
        .layer(middleware::from_fn(add_security_headers))
        .with_state(Arc::new(Hub { coordinator, commits: Commits::default(), downloads }))
}

/// Returns whether a path or a route's pattern is one of the hub, also one that a fleet lacks.
pub(crate) fn is_path(path: &str) -> bool {
    let below_api = path.strip_prefix("/api/").and_then(|rest| rest.split('/').next());
    matches!(below_api, Some("models" | "datasets" | "repos" | "whoami-v2"))
        || path.contains("/resolve/")
}

/// Parameters in the path of a request about one repository.
#[derive(Clone, Deserialize)]
struct Place {
    owner: String,
    repo: String,
    revision: Option<String>,
    /// File or folder; empty for the root.
    #[serde(default)]
    path: String,
}

/// Files of a repository before their card is added.
enum Found {
    OfJob(Arc<Commit>),
    OfVersion(Box<VersionFiles>),
}

impl Hub {
    /// Finds the commit of a request, and its origin.
    async fn find(self: &Arc<Self>, caller: Caller, place: &Place) -> Reply<(Origin, Described)> {
        let (hub, reader, asked) = (Arc::clone(self), caller.clone(), place.clone());
        let find = move |_: &Coordinator, state: &state::State| hub.find_in(state, &reader, &asked);
        let (origin, found) = read(&self.coordinator, find).await??;
        let (coordinator, path) = (&self.coordinator, &place.path);
        let described = match found {
            Found::OfJob(commit) => Described::new(coordinator, &caller, &commit, path).await?,
            Found::OfVersion(files) => Described::of_version(coordinator, *files, path).await?,
        };
        Ok((origin, described))
    }

    fn find_in(
        &self,
        state: &state::State,
        caller: &Caller,
        place: &Place,
    ) -> Reply<(Origin, Found)> {
        let revision = place.revision.as_deref().unwrap_or("main");
        // A job whose `model_name_or_path` is the folder `models/NAME` keeps that name.
        let of_job = self.find_job(state, caller, (place, &revision.into()));
        let (Err(of_job), Some(repo)) = (&of_job, ModelRepo::parse(&place.owner, &place.repo))
        else {
            return of_job;
        };
        let (id, version, commit) = match repo.find(Registry::of(state), revision) {
            Err(RepoError::NoRepo(_)) if !of_job.is_unknown_repo() => return Err(of_job.clone()),
            found => found?,
        };
        caller.set_subject(&id);
        let files = Box::new(VersionFiles::new(commit, version));
        Ok((Origin::of_version(&id, version), Found::OfVersion(files)))
    }

    fn find_job(
        &self,
        state: &state::State,
        caller: &Caller,
        (place, revision): (&Place, &Revision),
    ) -> Reply<(Origin, Found)> {
        let repo = repos::resolve(state, caller, (&place.owner, &place.repo), revision)?;
        let commit = self.commits.find(&self.coordinator, state, caller, (&repo, revision))?;
        if commit.source == Source::Checkpoint {
            keep_on_others(&self.coordinator, &commit);
        }
        let job = state.job(commit.job).ok_or(Error::Refused(Refusal::UnknownJob(commit.job)))?;
        Ok((Origin::of_job(job), Found::OfJob(commit)))
    }
}

async fn whoami(Extension(caller): Extension<Caller>) -> Json<Value> {
    let name = caller.user().map_or_else(|| caller.to_string(), ToString::to_string);
    Json(json!({"name": name, "type": "user", "orgs": []}))
}

async fn list(
    State(hub): State<Arc<Hub>>,
    Extension(caller): Extension<Caller>,
    Extension(channel): Extension<Channel>,
    Query(query): Query<Vec<(String, String)>>,
    uri: Uri,
    headers: HeaderMap,
) -> Reply<Response> {
    let asked = listing::read_query(query)?;
    let (models, next) = read(&hub.coordinator, move |_, state| {
        let page = repos::list(state, &caller, &asked);
        let model = |(job, commit): &(&Job, Commit)| {
            listing::summary(&format!("jobs/{}", job.id), &Origin::of_job(job), commit)
        };
        (page.results.iter().map(model).collect::<Value>(), page.next)
    })
    .await?;
    let host = uri.authority().map(|authority| authority.as_str());
    let host = host.or_else(|| headers.get(header::HOST)?.to_str().ok());
    let host = host.ok_or_else(|| Error::Invalid("the request lacks the header Host".into()))?;
    // Under any other name, a proxy has taken the request by TLS.
    let scheme = if channel != Channel::Tls && names_loopback(host) { "http" } else { "https" };
    let link =
        |cursor| (header::LINK, listing::next_link(&format!("{scheme}://{host}"), &uri, cursor));
    Ok((AppendHeaders(next.map(link)), Json(models)).into_response())
}

async fn info(
    State(hub): State<Arc<Hub>>,
    Extension(caller): Extension<Caller>,
    Path(place): Path<Place>,
) -> Reply {
    let id = format!("{}/{}", place.owner, place.repo);
    let (origin, Described { commit, .. }) = hub.find(caller, &place).await?;
    Ok(Json(listing::info(&id, &origin, &commit)))
}

#[derive(Deserialize)]
struct TreeQuery {
    #[serde(default)]
    recursive: String,
}

async fn tree(
    State(hub): State<Arc<Hub>>,
    Extension(caller): Extension<Caller>,
    Path(place): Path<Place>,
    Query(query): Query<TreeQuery>,
) -> Reply {
    let (_, Described { commit, .. }) = hub.find(caller, &place).await?;
    let is_recursive = matches!(query.recursive.as_str(), "true" | "True" | "1");
    let folder = place.path.trim_end_matches('/');
    let entries = commit.tree(folder, is_recursive);
    let entries = entries.ok_or_else(|| HubApiError::no_entry(&commit, &format!("{folder}/")))?;
    Ok(Json(entries.iter().map(listing::entry).collect()))
}

async fn resolve(
    State(hub): State<Arc<Hub>>,
    Extension(caller): Extension<Caller>,
    Path(place): Path<Place>,
    method: Method,
    headers: HeaderMap,
) -> Reply<Response> {
    let (_, commit) = hub.find(caller, &place).await?;
    hub.downloads.reply(&commit, &place.path, &method, &headers).await
}

async fn whole(
    State(hub): State<Arc<Hub>>,
    Extension(caller): Extension<Caller>,
    Path(place): Path<Place>,
) -> Reply<Response> {
    let (_, files) = hub.find(caller, &place).await?;
    let mut words = vec![place.owner.as_str(), &place.repo];
    words.extend(place.revision.as_deref().filter(|it| *it != "main"));
    Ok(archive::reply(hub.downloads.clone(), &files, &words, hub.coordinator.clock.now_ms())?)
}
