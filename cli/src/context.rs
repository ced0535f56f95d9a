//! Context of a command: its output, the coordinator's address and the user's login.

use std::pin::Pin;
use std::time::{Duration, Instant};

use fleetune_proto::client::unreachable::OTHER_PROTOCOL;
use fleetune_proto::client::{AddressBook, host_and_port, split_addresses};
use fleetune_proto::tls::bundle::has_authority;
use fleetune_proto::tls::{Credentials, Proof, Token, TokenKind};
use fleetune_proto::waiting::Notices;
use fleetune_proto::{Client, Login, uses_tls};
use fleetune_shared::ByteSize;
use tokio::runtime::Runtime;

use crate::Failure;
use crate::fleet::{Logins, Origin, interrupted, same_server};
use crate::key_hint;
use crate::large_model::FleetForm;
use crate::output::{Mode, Output};

#[derive(Clone)]
pub(crate) struct Context {
    /// Start of the process.
    pub(crate) begun: Instant,
    pub(crate) output: Output,
    /// Address of the coordinator, or several with commas.
    pub(crate) coordinator: String,
    /// Whether the user chose the address, by a flag or a login.
    pub(crate) is_chosen: bool,
    /// Absent if the user has no login for the coordinator.
    credentials: Option<Credentials>,
    /// Writer of the login in `credentials`; absent for a token from the environment.
    pub(crate) login_origin: Option<Origin>,
    /// Step by which the admin on this machine gets in if these credentials are refused.
    way_in: Option<String>,
    /// Absent for a user without a home folder.
    book: Option<AddressBook>,
    /// Present if the command runs a model on this machine that the fleet could run.
    fleet_form: Option<FleetForm>,
}

/// Address of a coordinator that listens on loopback.
const ADDRESS_DEFAULT: &str = "http://127.0.0.1:7070";

const LOGIN_HINT: &str = "ask an admin to run `fleetune token create --user NAME --role submitter`, \
    then run the line that it prints; on the coordinator's machine, its admin runs commands as the \
    user who started it, or as root, and without --coordinator";

impl Context {
    /// Returns a context without a login, for tests.
    #[cfg(test)]
    pub(crate) fn local() -> Self {
        Self::new(Instant::now(), Output::new(Mode::Quiet), None, Logins::default())
    }

    /// Selects the coordinator: `address` if the user gave one, otherwise that of the login.
    pub(crate) fn new(
        begun: Instant,
        output: Output,
        address: Option<String>,
        logins: Logins,
    ) -> Self {
        let address = address_of_token(address.as_deref(), &logins).or(address);
        let Logins { token, logins, book } = logins;
        let is_for_address = |login: &Login| {
            let learned = book.iter().flat_map(|book| book.members_of(login.token.authority));
            let mut known = std::iter::once(login.address.clone()).chain(learned);
            address.as_ref().is_none_or(|address| known.any(|it| same_server(&it, address)))
        };
        let chosen = logins.iter().find(|(login, _)| is_for_address(login));
        let way_in = chosen.filter(|_| token.is_none()).and_then(|chosen| way_in(chosen, &logins));
        let login = chosen.map(|(login, _)| login.clone());
        let coordinator = address.or_else(|| login.as_ref().map(|login| login.address.clone()));
        let is_chosen = coordinator.is_some();
        let coordinator = coordinator.unwrap_or_else(|| ADDRESS_DEFAULT.into());
        let (credentials, login_origin) = match token {
            Some(token) if uses_tls(&coordinator) => (Some(token.into()), None),
            _ => chosen.map(|(login, origin)| (login.credentials(), origin.clone())).unzip(),
        };
        Self {
            begun,
            output,
            coordinator,
            is_chosen,
            credentials,
            login_origin,
            way_in,
            book,
            fleet_form: None,
        }
    }

    /// Returns a context that names the fleet's way before it downloads a large model.
    pub(crate) fn offering(&self, form: FleetForm) -> Self {
        Self { fleet_form: Some(form), ..self.clone() }
    }

    /// Tells the context that a model's download of this size begins.
    pub(crate) fn announce_download(&self, size: ByteSize) {
        if let Some(form) = self.fleet_form {
            form.note_download(size, &self.output);
        }
    }

    /// Returns a context whose clients write no file and print no note.
    pub(crate) fn observer(&self) -> Self {
        let book = self.book.clone().map(AddressBook::read_only);
        Self { output: self.output.silent(), book, ..self.clone() }
    }

    /// Returns whether a command may be meant for the coordinators at `address`: the user chose one
    /// of their fleet, or none.
    pub(crate) fn may_mean(&self, address: &str) -> bool {
        let server = |address: &str| host_and_port(address).replace("localhost", "127.0.0.1");
        let learned = self.client().map(|client| client.addresses()).unwrap_or_default();
        let chosen = split_addresses(&self.coordinator).chain(learned.iter().map(String::as_str));
        let chosen: Vec<_> = chosen.map(server).collect();
        !self.is_chosen || split_addresses(address).any(|it| chosen.contains(&server(it)))
    }

    /// Adds the way in to a refusal that has no hint. For people, it also names a missing login and
    /// links recipe keys; scripts get the plain texts.
    pub(crate) fn explain(&self, failure: Failure) -> Failure {
        match (&failure, &self.way_in) {
            (Failure::Error(report), Some(way))
                if report.code == "denied" && report.hint.is_none() =>
            {
                failure.hint(way)
            }
            _ if self.output.mode != Mode::Table => failure,
            (Failure::Error(report), _) if self.lacks_login(&report.message) => {
                let message = format!(
                    "there is no login for {}, where a coordinator expects TLS or another program \
                     listens",
                    host_and_port(&self.coordinator)
                );
                failure.reworded(|_| message).hint(LOGIN_HINT)
            }
            _ => key_hint::added_to(failure),
        }
    }

    /// Returns whether an error suggests a secured coordinator on this machine. Without a login, a
    /// client tries a loopback address without TLS.
    fn lacks_login(&self, message: &str) -> bool {
        let server = host_and_port(&self.coordinator);
        self.credentials.is_none()
            && !uses_tls(server)
            && message.contains(server)
            && message.contains(OTHER_PROTOCOL)
    }

    /// Returns the user's token for the coordinator, if there is one.
    pub(crate) fn token(&self) -> Option<Token> {
        let Credentials { authority, proof: Proof::Secret(secret) } = self.credentials.clone()?
        else {
            return None;
        };
        Some(Token { kind: TokenKind::User, authority, secret })
    }

    /// Lets a client use the addresses that earlier commands have learned, and keep its own. It says
    /// on stderr why a request waits.
    pub(crate) fn remembering(&self, client: Client) -> Client {
        let output = self.output;
        let notices = Notices::lines(move |line| output.interject(line));
        let client = client.telling(notices.clone());
        match &self.book {
            Some(book) => client.remembering(book.clone()).noting_changes(book.clone(), notices),
            None => client,
        }
    }

    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let address = &self.coordinator;
        match &self.credentials {
            Some(credentials) => {
                Ok(self.remembering(Client::connect_with(address, credentials.clone())?))
            }
            None if uses_tls(address) => {
                let message = format!("there is no login for the coordinator at {address}");
                Err(Failure::new("denied", message).hint(LOGIN_HINT))
            }
            None => Ok(self.remembering(Client::connect(address)?)),
        }
    }
}

/// Returns the address with TLS of a coordinator on loopback, if the user has a token of it. A token
/// of another fleet, as in a shell's profile, leaves the user their own `fleetune up`.
fn address_of_token(address: Option<&str>, logins: &Logins) -> Option<String> {
    let plain = address.or(logins.logins.is_empty().then_some(ADDRESS_DEFAULT));
    let plain = split_addresses(plain.filter(|plain| !uses_tls(plain))?);
    let urls = Vec::from_iter(plain.map(|it| format!("https://{}", host_and_port(it))));
    let secured = urls.join(",");
    let login = logins.logins.iter().find(|(login, _)| same_server(&login.address, &secured));
    let token = logins.token.as_ref().or(login.map(|(login, _)| &login.token));
    let authority = token.filter(|token| token.kind == TokenKind::User)?.authority;
    let find = async {
        for url in &urls {
            if has_authority(url, authority).await {
                return Ok(Some(secured));
            }
        }
        Ok(None)
    };
    // Without a runtime, the command's own start fails with the cause.
    block_on_one_thread(find).ok()?
}

/// Returns how the owner of a coordinator's data folder becomes its admin again.
fn way_in((login, origin): &(Login, Origin), all: &[(Login, Origin)]) -> Option<String> {
    if let Origin::Coordinator(folder) = origin {
        return Some(format!(
            "this is the admin's login in {}; restart the coordinator, which writes a new one, or \
             if that coordinator was removed from the fleet, run `fleetune login`",
            folder.display()
        ));
    }
    let is_admin = |(other, origin): &(Login, Origin)| {
        *origin != Origin::User && other.token.authority == login.token.authority
    };
    let hint =
        "`fleetune logout` ends this login; commands then use that of the coordinator's admin";
    all.iter().any(is_admin).then(|| hint.into())
}

/// A command whose type is erased, so that tokio's runtime is not compiled again for each.
type BoxedCommand<'a, T> = Pin<Box<dyn Future<Output = Result<T, Failure>> + 'a>>;

/// Runs a command that contacts the fleet. Ctrl-C ends it with the usual exit status.
pub(crate) fn block_on<F>(future: F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    block_until_ctrl_c(Box::pin(future))
}

fn block_until_ctrl_c(future: BoxedCommand<'_, ()>) -> Result<(), Failure> {
    let runtime = build(tokio::runtime::Builder::new_multi_thread())?;
    let command: BoxedCommand<'_, ()> = Box::pin(async {
        // A command that downloads or reads files blocks this thread, and sees no signal.
        tokio::spawn(async {
            if tokio::signal::ctrl_c().await.is_ok() {
                tokio::time::sleep(Duration::from_secs(1)).await;
                std::process::exit(130);
            }
        });
        tokio::select! {
            // A command that has ended keeps its result.
            biased;
            result = future => result,
            _ = tokio::signal::ctrl_c() => Err(interrupted()),
        }
    });
    let outcome = runtime.block_on(command);
    if matches!(outcome, Err(Failure::Interrupted(_))) {
        // Dropping the runtime would wait for its threads, one of which may hash a large file.
        runtime.shutdown_background();
    }
    outcome
}

/// Runs a command that handles Ctrl-C itself, or a part of one that leaves the signal its default
/// action.
pub(crate) fn block_on_to_the_end<F, T>(future: F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    block_on_boxed(tokio::runtime::Builder::new_multi_thread(), Box::pin(future))
}

/// Like [`block_on_to_the_end`], but on the current thread. This avoids thread switches in a
/// command that mostly waits.
pub(crate) fn block_on_one_thread<F, T>(future: F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    block_on_boxed(tokio::runtime::Builder::new_current_thread(), Box::pin(future))
}

fn block_on_boxed<T>(
    builder: tokio::runtime::Builder,
    future: BoxedCommand<'_, T>,
) -> Result<T, Failure> {
    build(builder)?.block_on(future)
}

pub(crate) fn build(mut builder: tokio::runtime::Builder) -> Result<Runtime, Failure> {
    let failed = |error| Failure::new("io", format!("starting threads: {error}"));
    builder.enable_all().build().map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_secured_coordinator_on_this_machine_asks_for_a_login() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            while let Ok((mut stream, _)) = listener.accept() {
                let _ = stream.read(&mut [0; 1024]);
                // The alert of a TLS server that gets plain text.
                let _ = stream.write_all(b"\x15\x03\x01\x00\x02\x02\x46");
            }
        });
        for (mode, start) in [(Mode::Table, "there is no login"), (Mode::Json, "no coordinator")] {
            let output = Output::new(mode);
            let context = Context { output, coordinator: address.clone(), ..Context::local() };
            let asked = block_on_to_the_end(async { Ok(context.client()?.agents().await?) });
            let Failure::Error(report) = context.explain(asked.unwrap_err()) else { panic!() };
            assert!(report.message.starts_with(start), "{report:?}");
            assert_eq!(report.hint.as_deref() == Some(LOGIN_HINT), mode == Mode::Table);
        }
    }
}
