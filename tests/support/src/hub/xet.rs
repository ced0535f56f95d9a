//! The hub's side of Xet: tokens, the content-addressed store (CAS), and blocks of files ("xorbs").
//!
//! ```text
//!   hub  /api/…/xet-read-token/COMMIT   the address of the CAS, and a token for it
//!   CAS  /v2/reconstructions/HASH       the xorbs that make up a range of a file
//!   CDN  /xorbs/HASH/INDEX              a xorb, here with one uncompressed chunk
//! ```

use serde_json::{Map, json};
use sha2::{Digest, Sha256};

use super::{HubRequest, Reply, State, hex, reply};

/// Bytes of a file in each of its xorbs.
pub const XORB_BYTES: usize = 25_000;
const CHUNK_HEADER_BYTES: usize = 8;
const CAS_TOKEN: &str = "xet_token-of-a-test";

/// Returns a stand-in for a Merkle hash, which a download uses only as a name.
pub(super) fn hash(bytes: &[u8]) -> String {
    hex(&Sha256::digest(Sha256::digest(bytes)))
}

impl State {
    pub(super) fn xet_token(&self) -> Reply {
        let token = json!({"accessToken": CAS_TOKEN, "exp": u32::MAX, "casUrl": self.urls[2]});
        reply(200, String::new(), &token)
    }

    fn content(&self, file_hash: &str) -> Option<&Vec<u8>> {
        let mut all = self.revisions.values().flat_map(|(_, files)| files.values());
        all.find(|bytes| hash(bytes) == file_hash)
    }

    pub(super) fn reconstruction(&self, file_hash: &str, request: &HubRequest) -> Option<Reply> {
        if request.token.as_deref() != Some(CAS_TOKEN) {
            return Some(reply(401, String::new(), &json!({})));
        }
        let bytes = self.content(file_hash)?;
        let (first, last) = request.range.unwrap_or((0, usize::MAX));
        if first >= bytes.len() {
            return Some(reply(416, String::new(), &json!({})));
        }
        let (mut terms, mut xorbs) = (Vec::new(), Map::new());
        let chunks = bytes.chunks(XORB_BYTES).enumerate();
        for (index, chunk) in chunks.take(last / XORB_BYTES + 1).skip(first / XORB_BYTES) {
            let (name, range) = (hash(chunk), json!({"start": 0, "end": 1}));
            terms.push(json!({"hash": name, "unpacked_length": chunk.len(), "range": range}));
            let url = format!("{}/xorbs/{file_hash}/{index}", self.urls[1]);
            let stored = json!({"start": 0, "end": CHUNK_HEADER_BYTES + chunk.len() - 1});
            xorbs.insert(
                name,
                json!([{"url": url, "ranges": [{"chunks": range, "bytes": stored}]}]),
            );
        }
        let offset = first % XORB_BYTES;
        let body = json!({"offset_into_first_range": offset, "terms": terms, "xorbs": xorbs});
        Some(reply(200, String::new(), &body))
    }

    /// Returns the xorb `HASH/INDEX`.
    pub(super) fn xorb(&self, name: &str) -> Option<Reply> {
        let (file_hash, index) = name.split_once('/')?;
        let chunk = self.content(file_hash)?.chunks(XORB_BYTES).nth(index.parse().ok()?)?;
        let length = &chunk.len().to_le_bytes()[..3];
        // The version, the stored length, the compression and the unpacked length come first.
        let body = [&[0], length, &[0], length, chunk].concat();
        Some(Reply { status: 206, headers: String::new(), body, file: None })
    }
}
