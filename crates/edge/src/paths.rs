//! Normalizes request paths as shipped clients and proxies write them.

use http::header::UPGRADE;
use http::uri::PathAndQuery;
use http::{Request, Uri};

/// Returns the request's URI with repeated slashes in its path collapsed to one, or `None` if nothing changes. Clients
/// that join a base URL ending in a slash with a path ask for `//relay/request`. Proxies append a slash; it is removed,
/// except from the path of a WebSocket, because mailbox clients may use any path.
#[must_use]
pub fn tidy_path<B>(request: &Request<B>) -> Option<Uri> {
    let uri = request.uri();
    let path = uri.path();
    let is_longer = path.len() > 1 && path.ends_with('/') && !request.headers().contains_key(UPGRADE);
    if !path.contains("//") && !is_longer {
        return None;
    }
    let mut collapsed = String::with_capacity(path.len());
    for c in path.chars() {
        if c != '/' || !collapsed.ends_with('/') {
            collapsed.push(c);
        }
    }
    if is_longer && collapsed.len() > 1 {
        collapsed.pop();
    }
    if let Some(query) = uri.query() {
        collapsed.push('?');
        collapsed.push_str(query);
    }
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(collapsed).ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collapse(uri: &str) -> Option<String> {
        tidy_path(&Request::get(uri).body(()).unwrap()).map(|uri| uri.to_string())
    }

    #[test]
    fn repeated_slashes_become_one_and_the_rest_stays() {
        assert_eq!(collapse("//relay/request").as_deref(), Some("/relay/request"));
        assert_eq!(collapse("/relay///request//?next=//x").as_deref(), Some("/relay/request?next=//x"));
        assert_eq!(collapse("http://host//health").as_deref(), Some("http://host/health"));
        assert_eq!(collapse("/ws/").as_deref(), Some("/ws"));
        assert_eq!(collapse("//").as_deref(), Some("/"));
        assert_eq!(collapse("/relay/request?next=//x"), None);
        assert_eq!(collapse("/"), None);
        let upgrade = |uri| Request::get(uri).header(UPGRADE, "websocket").body(()).unwrap();
        assert_eq!(tidy_path(&upgrade("/ws/")), None);
        assert_eq!(tidy_path(&upgrade("//ws/")).unwrap(), "/ws/");
    }
}
