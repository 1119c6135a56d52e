//! The GIF search of Dusk: requests from peers (`/dusk/gif/1.0.0`, CBOR), responses from a provider (JSON, as in klipy
//! v2), and the responses to peers made from them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::cbor;

/// Largest request, in bytes.
pub const MAX_REQUEST_BYTES: usize = 2 << 10;

/// Longest search text, in bytes. Longer ones are cut.
pub const MAX_QUERY_BYTES: usize = 256;

/// Most GIFs in one response.
pub const MAX_RESULTS: u64 = 50;
/// Number of GIFs in a response if the peer sends no limit.
pub const DEFAULT_RESULTS: u64 = 20;

/// Longest id, title and URL of a GIF. A GIF with a longer id or URL is left out; a longer title is cut.
const MAX_ID_BYTES: usize = 128;
const MAX_TITLE_BYTES: usize = 256;
const MAX_URL_BYTES: usize = 2048;

/// Size of a preview if the provider gives none.
const DEFAULT_SIZE: [u32; 2] = [220, 165];

/// Largest width and height that are accepted from the provider.
const MAX_SIZE: u64 = 1 << 16;

/// A request for GIFs. Equal requests have equal responses, so these can be cached.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct GifQuery {
    /// The search text in lower case; `None` asks for GIFs that are popular now.
    pub query: Option<String>,
    /// Most GIFs to return.
    pub limit: u64,
}

/// A GIF found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gif {
    /// The provider's id.
    pub id: String,
    /// The description.
    pub title: String,
    /// The `https` URL of the GIF.
    pub url: String,
    /// The `https` URL of a small preview.
    pub preview: String,
    /// Width and height of the preview.
    pub dims: [u32; 2],
}

/// The provider's response cannot be parsed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is no answer of a provider of GIFs")]
pub struct ResponseError;

#[derive(Deserialize)]
struct Request {
    kind: String,
    #[serde(default)]
    query: String,
    limit: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Response {
    results: Vec<Gif>,
}

#[derive(Deserialize)]
struct ProviderResponse {
    results: Vec<Value>,
}

/// Reads a request from a peer.
///
/// # Errors
/// [`cbor::CborError`] if the bytes are not a request.
pub fn read(request: &[u8]) -> Result<GifQuery, cbor::CborError> {
    let Request { kind, query, limit } = cbor::read(request)?;
    let mut query = query.trim().to_lowercase();
    query.truncate(query.floor_char_boundary(MAX_QUERY_BYTES));
    let is_search = kind == "search" && !query.is_empty();
    Ok(GifQuery { query: is_search.then_some(query), limit: limit.unwrap_or(DEFAULT_RESULTS).clamp(1, MAX_RESULTS) })
}

/// Encodes the response to a peer.
#[must_use]
pub fn write_response(gifs: Vec<Gif>) -> Bytes {
    cbor::write(&Response { results: gifs }).into()
}

/// Reads at most `limit` GIFs from a provider's response. GIFs that lack a member, or have one that is unsafe for
/// clients, are left out.
///
/// # Errors
/// [`ResponseError`] if the response cannot be parsed.
pub fn read_provider_response(json: &[u8], limit: u64) -> Result<Vec<Gif>, ResponseError> {
    let ProviderResponse { results } = serde_json::from_slice(json).map_err(|_| ResponseError)?;
    Ok(results.iter().filter_map(gif).take(usize::try_from(limit).unwrap_or(usize::MAX)).collect())
}

fn gif(of: &Value) -> Option<Gif> {
    let id = match &of["id"] {
        Value::String(id) => id.clone(),
        Value::Number(id) => id.to_string(),
        _ => return None,
    };
    let text = |name: &str| of[name].as_str().map(str::trim).filter(|text| !text.is_empty());
    let mut title = text("content_description").or_else(|| text("title")).unwrap_or_default().to_owned();
    title.truncate(title.floor_char_boundary(MAX_TITLE_BYTES));
    let large = &of["media_formats"]["gif"];
    let small = &of["media_formats"]["tinygif"];
    let (url, preview) = (url(&large["url"])?, url(&small["url"])?);
    (id.len() <= MAX_ID_BYTES).then(|| Gif { id, title, url, preview, dims: size(&small["dims"]) })
}

fn url(of: &Value) -> Option<String> {
    let url =
        of.as_str().filter(|url| url.len() <= MAX_URL_BYTES && url.bytes().all(|byte| byte.is_ascii_graphic()))?;
    url.strip_prefix("https://")
        .filter(|rest| rest.starts_with(|c: char| c.is_ascii_alphanumeric()))
        .map(|_| url.to_owned())
}

fn size(of: &Value) -> [u32; 2] {
    let side =
        |at: usize| of[at].as_u64().filter(|side| (1..=MAX_SIZE).contains(side)).and_then(|side| side.try_into().ok());
    match (side(0), side(1)) {
        (Some(width), Some(height)) => [width, height],
        _ => DEFAULT_SIZE,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[derive(Serialize)]
    struct TestRequest<'a> {
        kind: &'a str,
        query: &'a str,
        limit: u64,
    }

    fn parsed(kind: &str, query: &str, limit: u64) -> GifQuery {
        read(&cbor::write(&TestRequest { kind, query, limit })).unwrap()
    }

    fn entry() -> Value {
        json!({
            "id": "7",
            "title": "a cat",
            "content_description": "A cat ",
            "media_formats": {
                "gif": {"url": "https://g.example/7.gif", "dims": [440, 330], "size": 7},
                "tinygif": {"url": "https://g.example/7s.gif", "dims": [200, 150]},
                "mp4": {"url": "https://g.example/7.mp4"},
            },
        })
    }

    fn read_one(entry: Value) -> Vec<Gif> {
        read_provider_response(json!({"results": [entry], "next": "x"}).to_string().as_bytes(), 50).unwrap()
    }

    #[test]
    fn a_query_is_normalized() {
        let search = |query: &str, limit| GifQuery { query: Some(query.to_owned()), limit };
        assert_eq!(parsed("search", "  Big CAT ", 20), search("big cat", 20));
        assert_eq!(parsed("search", "x", 99), search("x", 50));
        let popular = |limit| GifQuery { query: None, limit };
        assert_eq!([parsed("search", " ", 0), parsed("trending", "cat", 7)], [popular(1), popular(7)]);
        let long = parsed("search", &"ä".repeat(300), 1).query.unwrap();
        assert_eq!(long.len(), MAX_QUERY_BYTES);
        for bad in [&b""[..], b"\xa0", b"\xa1\x64kind\x01", b"\x66search"] {
            assert_eq!(read(bad), Err(cbor::CborError), "{bad:x?}");
        }
    }

    #[test]
    fn a_response_has_the_form_that_clients_read() {
        assert_eq!(write_response(Vec::new())[..], [&[0xa1, 0x67][..], b"results", &[0x80]].concat());
        let gif = &read_one(entry())[0];
        let expected = Gif {
            id: "7".into(),
            title: "A cat".into(),
            url: "https://g.example/7.gif".into(),
            preview: "https://g.example/7s.gif".into(),
            dims: [200, 150],
        };
        assert_eq!(*gif, expected);
        let response: Response = cbor::read(&write_response(vec![expected.clone()])).unwrap();
        assert_eq!(response.results, [expected]);
        let first = write_response(vec![gif.clone()]);
        assert_eq!(first[..14], [&[0xa1, 0x67][..], b"results", &[0x81, 0xa5, 0x62, b'i', b'd']].concat());
    }

    #[test]
    fn unsafe_gifs_are_left_out() {
        let with = |path: &str, value: Value| {
            let mut entry = entry();
            *entry.pointer_mut(path).unwrap() = value;
            read_one(entry)
        };
        for bad in [json!("http://g.example/7.gif"), json!("https://"), json!("https://a b"), json!(7), Value::Null] {
            assert!(with("/media_formats/gif/url", bad.clone()).is_empty(), "{bad}");
            assert!(with("/media_formats/tinygif/url", bad.clone()).is_empty(), "{bad}");
        }
        assert!(with("/media_formats/gif/url", json!(format!("https://g/{}", "x".repeat(MAX_URL_BYTES)))).is_empty());
        assert!(with("/id", json!("i".repeat(129))).is_empty() && with("/id", Value::Null).is_empty());
        assert_eq!(with("/id", json!(42))[0].id, "42");
        assert_eq!(with("/content_description", Value::Null)[0].title, "a cat");
        assert_eq!(with("/title", json!("t".repeat(999)))[0].title, "A cat");
        assert_eq!(with("/content_description", json!("é".repeat(999)))[0].title.len(), MAX_TITLE_BYTES);
        for odd in [json!([1]), json!([0, 5]), json!([1.5, 2]), json!("x"), json!([70_000, 1])] {
            assert_eq!(with("/media_formats/tinygif/dims", odd)[0].dims, DEFAULT_SIZE);
        }
        let mixed = json!({"results": [entry(), 1, {}, entry(), entry()]}).to_string();
        assert_eq!(read_provider_response(mixed.as_bytes(), 2).unwrap().len(), 2);
        for bad in ["", "[]", "{}", "{\"results\": 1}", "{\"results\": []} x"] {
            assert_eq!(read_provider_response(bad.as_bytes(), 2), Err(ResponseError), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_read_or_rejected(bytes: Vec<u8>, most: u64) {
            let _any = (read(&bytes), read_provider_response(&bytes, most));
        }
    }
}
