//! Access control on a coordinator with TLS and tokens.

mod annotations;
mod answers;
mod bookings;
mod compare;
mod endings;
mod hub_api;
mod job_list;
mod judges;
mod limits;
mod loopback;
mod models;
mod new_job;
mod nginx;
mod results;
mod routes;
mod visibility;

use std::time::Duration;

use axum::http::{HeaderMap, Request, header};
use fleetune_proto::protocol::set_own_version;
use fleetune_proto::tls::{Credentials, Proof, Token, hash_secret};
use fleetune_proto::{Client, ClientError};
use fleetune_shared::Role;
use http_body_util::{BodyExt, Full};
use tonic::body::Body;
use tonic::codegen::Bytes;
use tower::ServiceExt;

use crate::rig::Rig;

/// Key of an agent's data folder.
const KEY: &str = "00000000-0000-4000-8000-000000000001";

/// Sender of raw requests.
#[derive(Clone)]
struct Sender {
    client: Client,
    secret: Option<String>,
}

impl Sender {
    fn with(rig: &Rig, proof: Proof) -> Self {
        let login = rig.login().unwrap();
        let secret = if let Proof::Secret(secret) = &proof { Some(secret.clone()) } else { None };
        let credentials = Credentials { authority: login.token.authority, proof };
        Self { client: Client::connect_with(&login.address, credentials).unwrap(), secret }
    }

    async fn user(rig: &Rig, name: &str, role: Role) -> Self {
        let token = rig.client().create_user(&name.parse().unwrap(), role).await.unwrap();
        Self::with(rig, Proof::Secret(token.secret))
    }

    /// Joins or renews as today's agents do.
    async fn enroll(
        rig: &Rig,
        name: &str,
        key: &str,
        token: &Token,
        joins: bool,
    ) -> Result<Self, ClientError> {
        let (client, name) = (Self::with(rig, Proof::None).client, name.parse().unwrap());
        let secret = joins.then_some(token.secret.as_str());
        let it =
            client.enroll_with_token_hash(&name, key, secret, hash_secret(&token.secret)).await?;
        Ok(Self::with(rig, Proof::Certificate { chain: it.chain, key: it.key }))
    }

    async fn agent(rig: &Rig, name: &str, key: &str) -> Self {
        Self::enroll(rig, name, key, &join_token(rig, 1).await, true).await.unwrap()
    }

    /// Sends a request. `route` is a gRPC method, or an HTTP method and a path.
    async fn send(&self, route: &str, body: &[u8], headers: &[(&str, &str)]) -> Reply {
        let (request, body) = match route.split_once(' ') {
            Some((method, path)) => {
                let request = Request::builder().method(method).uri(path);
                (request.header(header::CONTENT_TYPE, "application/json"), body.to_vec())
            }
            None => {
                let request = Request::post(format!("/fleetune.v1.{route}"));
                let frame = [&[0][..], &(body.len() as u32).to_be_bytes(), body].concat();
                (request.header(header::CONTENT_TYPE, "application/grpc"), frame)
            }
        };
        let bearer = self.secret.as_ref().map(|secret| format!("Bearer {secret}"));
        let headers =
            headers.iter().copied().chain(bearer.as_deref().map(|it| ("authorization", it)));
        let request = headers.fold(request, |request, (name, value)| request.header(name, value));
        let mut request = request.body(Body::new(Full::new(Bytes::from(body)))).unwrap();
        if !route.contains(' ') {
            set_own_version(request.headers_mut());
        }
        let (parts, body) = self.client.channel().oneshot(request).await.unwrap().into_parts();
        Reply { status: parts.status.as_u16(), headers: parts.headers, body }
    }
}

async fn join_token(rig: &Rig, uses: u32) -> Token {
    rig.client().create_join_token(uses, None).await.unwrap().0
}

struct Reply {
    status: u16,
    /// With the trailers that were read.
    headers: HeaderMap,
    body: Body,
}

impl Reply {
    fn is_refusal(&self) -> bool {
        let code = tonic::Status::from_header_map(&self.headers).map(|status| status.code());
        matches!(self.status, 401 | 403)
            || matches!(code, Some(tonic::Code::Unauthenticated | tonic::Code::PermissionDenied))
    }

    /// Returns the next part of the body; `None` after its end, also a sudden one.
    async fn next(&mut self) -> Option<Bytes> {
        let frame = tokio::time::timeout(Duration::from_secs(60), self.body.frame()).await;
        let frame = frame.expect("the stream continues or ends")?.ok()?;
        frame.into_data().map_err(|frame| self.headers.extend(frame.into_trailers().unwrap())).ok()
    }

    /// Reads until the end, for at most 60 parts.
    async fn rest(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..60 {
            let Some(part) = self.next().await else { return bytes };
            bytes.extend(part);
        }
        panic!("the stream does not end");
    }
}
