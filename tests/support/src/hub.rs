//! A model hub on loopback, with the routes and headers that `huggingface_hub` relies on.
//!
//! Like the real one, it pages its trees, names the SHA-256 of large files `lfs.oid`, lists gated
//! repositories to everybody, and redirects large files to a second server that refuses tokens.
//! The listing names their Xet hash, as does the redirect on request, and a third server is the CAS.

mod xet;

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fs, thread};

use serde_json::{Value, json};
use sha1::Sha1;
use sha2::{Digest, Sha256};

pub use xet::XORB_BYTES;

/// Token that opens repositories whose name contains `gated`.
pub const HUB_TOKEN: &str = "hf_token-of-a-test";
const PAGE: usize = 3;

/// Files of a repository by their paths.
pub type HubFiles = BTreeMap<String, Vec<u8>>;

/// A request as the hub saw it.
#[derive(Clone, Debug)]
pub struct HubRequest {
    pub is_get: bool,
    /// Path and query. Those of large files begin with `/cdn/`, and end with the file's name.
    pub path: String,
    pub token: Option<String>,
    /// First and last byte that are asked for.
    pub range: Option<(usize, usize)>,
}

/// What goes wrong with an answer.
#[derive(Clone, Debug)]
pub enum HubFault {
    /// This status, with these lines of headers.
    Status(u16, &'static str),
    /// The connection closes after this many bytes of the body.
    Cut(usize),
    /// Half of the body comes, and the rest after a pause.
    Stall(Duration),
    /// The last byte of the body is another.
    Damage,
    /// The whole file comes, whatever range is asked for.
    NoRanges,
}

type Faults = Box<dyn FnMut(&HubRequest) -> Option<HubFault> + Send>;

#[derive(Default)]
struct State {
    /// Files by repository and revision. A commit is a revision too.
    revisions: BTreeMap<(String, String), (String, HubFiles)>,
    faults: Option<Faults>,
    requests: Vec<HubRequest>,
    /// Name and number of the bytes of each body of a file.
    sent: Vec<(String, usize)>,
    /// Addresses of the hub, of the second server and of the CAS.
    urls: [String; 3],
    offers_xet: bool,
    /// Size that listings give every large file, in place of its own.
    listed_size: Option<usize>,
}

/// A hub that serves until the process ends. A repository `old/NAME` is renamed to `lab/NAME`.
#[derive(Clone)]
pub struct FakeHub(Arc<Mutex<State>>);

struct Reply {
    status: u16,
    headers: String,
    body: Vec<u8>,
    /// Name of the file that the body is a part of.
    file: Option<String>,
}

fn reply(status: u16, headers: String, body: &Value) -> Reply {
    Reply { status, headers, body: body.to_string().into_bytes(), file: None }
}

fn refusal(request: &HubRequest) -> Reply {
    let status = if request.token.is_some() { 403 } else { 401 };
    reply(status, "x-error-code: GatedRepo\r\n".into(), &json!({}))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn git_id(bytes: &[u8]) -> String {
    hex(&Sha1::digest([format!("blob {}\0", bytes.len()).as_bytes(), bytes].concat()))
}

fn is_large(name: &str) -> bool {
    [".safetensors", ".gguf", ".parquet"].iter().any(|ending| name.contains(ending))
}

/// Returns the files of a folder, without subfolders.
///
/// # Panics
/// If it cannot be read.
#[must_use]
pub fn hub_files(folder: &Path) -> HubFiles {
    let paths =
        fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let file = |path: std::path::PathBuf| {
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        (name, fs::read(path).expect("a file"))
    };
    paths.filter(|path| path.is_file()).map(file).collect()
}

impl FakeHub {
    /// Starts all servers.
    ///
    /// # Panics
    /// If no port is free.
    #[must_use]
    pub fn start() -> Self {
        let hub = Self(Arc::default());
        for index in 0..3 {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
            hub.state().urls[index] =
                format!("http://{}", listener.local_addr().expect("its address"));
            let hub = hub.clone();
            thread::spawn(move || {
                for stream in listener.incoming().flatten() {
                    let hub = hub.clone();
                    // A client can close the connection at any time.
                    thread::spawn(move || hub.serve(stream).ok());
                }
            });
        }
        hub
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no panic")
    }

    /// Returns the endpoint.
    #[must_use]
    pub fn url(&self) -> String {
        self.state().urls[0].clone()
    }

    /// Commits files to `ORG/NAME[@REVISION]` or `datasets/ORG/NAME`, and returns the commit.
    pub fn put(&self, name: &str, files: &HubFiles) -> String {
        let (repo, revision) = name.split_once('@').unwrap_or((name, "main"));
        let ids: String = files.iter().map(|(name, bytes)| name.clone() + &git_id(bytes)).collect();
        let commit = git_id(ids.as_bytes());
        for revision in [revision.replace('/', "%2F"), commit.clone()] {
            self.state()
                .revisions
                .insert((repo.to_owned(), revision), (commit.clone(), files.clone()));
        }
        commit
    }

    /// Names the Xet hash of a large file on its redirect, as the public hub does. The second server
    /// never names it.
    pub fn offer_xet(&self) {
        self.state().offers_xet = true;
    }

    /// Lists every large file with this size.
    pub fn list_with_size(&self, bytes: usize) {
        self.state().listed_size = Some(bytes);
    }

    /// Sends clients to another CAS.
    pub fn set_cas_url(&self, url: String) {
        self.state().urls[2] = url;
    }

    /// Lets `faults` spoil the answers from now on.
    pub fn fail(&self, faults: impl FnMut(&HubRequest) -> Option<HubFault> + Send + 'static) {
        self.state().faults = Some(Box::new(faults));
    }

    /// Returns all requests so far.
    #[must_use]
    pub fn requests(&self) -> Vec<HubRequest> {
        self.state().requests.clone()
    }

    /// Returns the number of bytes that were sent of files whose names contain `part`.
    #[must_use]
    pub fn bytes_sent(&self, part: &str) -> usize {
        self.state()
            .sent
            .iter()
            .filter(|(name, _)| name.contains(part))
            .map(|(_, bytes)| bytes)
            .sum()
    }

    fn serve(&self, mut stream: TcpStream) -> io::Result<()> {
        let mut request = read_request(&stream)?;
        let mut state = self.state();
        state.requests.push(request.clone());
        let fault = state.faults.as_mut().and_then(|faults| faults(&request));
        if matches!(fault, Some(HubFault::NoRanges)) {
            request.range = None;
        }
        let Reply { status, headers, mut body, file } = match fault {
            Some(HubFault::Status(status, headers)) => reply(status, headers.into(), &json!({})),
            _ => state.answer(&request).unwrap_or_else(|| reply(404, String::new(), &json!({}))),
        };
        let length = body.len();
        match fault {
            _ if !request.is_get => body.clear(),
            Some(HubFault::Cut(bytes)) => body.truncate(bytes),
            Some(HubFault::Damage) => body[length - 1] ^= 1,
            _ => {}
        }
        state.sent.extend(file.map(|name| (name, body.len())));
        drop(state);
        write!(
            stream,
            "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n"
        )?;
        let (front, back) = body.split_at(body.len() / 2);
        stream.write_all(front)?;
        if let Some(HubFault::Stall(pause)) = fault.filter(|_| request.is_get) {
            thread::sleep(pause);
        }
        stream.write_all(back)
    }
}

fn read_request(stream: &TcpStream) -> io::Result<HubRequest> {
    let lines = BufReader::new(stream).lines();
    let lines = lines.take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let lines = lines.collect::<io::Result<Vec<_>>>()?;
    let header = |name: &str| {
        let mut pairs = lines.iter().filter_map(|line| line.split_once(": "));
        pairs.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    };
    let range = || {
        let (first, last) = header("range")?.strip_prefix("bytes=")?.split_once('-')?;
        Some((first.parse().ok()?, last.parse().unwrap_or(usize::MAX)))
    };
    let first = lines.first().ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(HubRequest {
        is_get: first.starts_with("GET"),
        path: first.split(' ').nth(1).unwrap_or_default().to_owned(),
        token: header("authorization").map(|it| it.trim_start_matches("Bearer ").to_owned()),
        range: range(),
    })
}

impl State {
    fn answer(&self, request: &HubRequest) -> Option<Reply> {
        // A proxy gets the whole address.
        let own = request.path.strip_prefix("http://").and_then(|it| Some(&it[it.find('/')?..]));
        let target = own.unwrap_or(&request.path);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        if path.contains("/old/") {
            let location = format!("location: {}\r\n", target.replacen("/old/", "/lab/", 1));
            return Some(reply(307, location, &json!({})));
        }
        if let Some(hash) = path.strip_prefix("/v2/reconstructions/") {
            return self.reconstruction(hash, request);
        }
        if let Some(name) = path.strip_prefix("/xorbs/") {
            return self.xorb(name);
        }
        let is_denied = path.contains("gated") && request.token.as_deref() != Some(HUB_TOKEN);
        if let Some(api) = path.strip_prefix("/api/") {
            let api = api.strip_prefix("models/").unwrap_or(api);
            let (rest, revision) = api.rsplit_once('/')?;
            let (repo, route) = rest.rsplit_once('/')?;
            let (commit, files) = self.revisions.get(&(repo.to_owned(), revision.to_owned()))?;
            return Some(match route {
                "tree" => self.page(files, path, query, is_denied),
                "xet-read-token" if is_denied => refusal(request),
                "xet-read-token" => self.xet_token(),
                _ => reply(200, String::new(), &json!({"id": repo, "sha": commit})),
            });
        }
        let on_cdn = path.strip_prefix("/cdn");
        let (repo, rest) = on_cdn.unwrap_or(path)[1..].split_once("/resolve/")?;
        let (revision, name) = rest.split_once('/')?;
        let (commit, files) = self.revisions.get(&(repo.to_owned(), revision.to_owned()))?;
        let bytes = files.get(&name.replace("%20", " "))?;
        if on_cdn.map_or(is_denied, |_| request.token.is_some()) {
            return Some(refusal(request));
        }
        if is_large(name) && on_cdn.is_none() {
            let (cdn, size, hash) = (&self.urls[1], bytes.len(), hex(&Sha256::digest(bytes)));
            let about = format!(
                "x-repo-commit: {commit}\r\nx-linked-etag: \"{hash}\"\r\nx-linked-size: {size}"
            );
            let mut headers = format!("location: {cdn}/cdn{path}\r\n{about}\r\n");
            if self.offers_xet {
                headers.push_str(&format!("x-xet-hash: {}\r\n", xet::hash(bytes)));
            }
            return Some(reply(302, headers, &json!({})));
        }
        let headers = match on_cdn {
            Some(_) => String::new(),
            None => format!("x-repo-commit: {commit}\r\netag: \"{}\"\r\n", git_id(bytes)),
        };
        let (status, body) = match request.range {
            Some((first, _)) if first >= bytes.len() => (416, &[][..]),
            Some((first, last)) => (206, &bytes[first..=last.min(bytes.len() - 1)]),
            None => (200, &bytes[..]),
        };
        Some(Reply { status, headers, body: body.to_vec(), file: Some(name.to_owned()) })
    }

    fn page(&self, files: &HubFiles, path: &str, query: &str, hides_hashes: bool) -> Reply {
        let from = query.rsplit_once("cursor=").map_or(0, |(_, at)| at.parse().expect("a number"));
        let entry = |(name, bytes): (&String, &Vec<u8>)| {
            let mut entry =
                json!({"type": "file", "oid": git_id(bytes), "size": bytes.len(), "path": name});
            if is_large(name) {
                let shown = |hash| if hides_hashes { "*".repeat(64) } else { hash };
                let oid = shown(hex(&Sha256::digest(bytes)));
                entry["xetHash"] = shown(xet::hash(bytes)).into();
                entry["oid"] = git_id(oid.as_bytes()).into();
                entry["size"] = self.listed_size.unwrap_or(bytes.len()).into();
                entry["lfs"] = json!({"oid": oid, "size": entry["size"], "pointerSize": 134});
            }
            entry
        };
        let (url, next) = (&self.urls[0], from + PAGE);
        let link = format!("link: <{url}{path}?recursive=true&cursor={next}>; rel=\"next\"\r\n");
        let link = if next < files.len() { link } else { String::new() };
        reply(200, link, &files.iter().skip(from).take(PAGE).map(entry).collect())
    }
}
