//! HTTP client of the GIF provider: klipy, or any server with the same API.

use std::time::Duration;

use http::{Request, header};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use waystation_config::{GifConfig, Secret};
use waystation_outbound::{Outbound, OutboundClient, OutboundError};
use waystation_wire::p2p::gif::{Gif, GifQuery, ResponseError, read_provider_response};

/// Largest answer that is read: several times the longest that is expected.
const MAX_RESPONSE_BYTES: usize = 512 << 10;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Characters that are percent-encoded in a URL: all but the unreserved ones (RFC 3986, section 2.3).
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

pub struct Provider {
    url: String,
    content_filter: String,
    key: Secret,
    client: OutboundClient,
}

impl Provider {
    /// `key` is the API key.
    ///
    /// # Errors
    /// If the TLS client cannot be set up. No setting of an operator can cause this.
    pub fn new(config: &GifConfig, key: Secret, outbound: &Outbound) -> Result<Self, rustls::Error> {
        let url = config.url.to_string().trim_end_matches('/').to_owned();
        let client = outbound.client(CONNECT_TIMEOUT)?;
        Ok(Self { url, content_filter: config.content_filter.clone(), key, client })
    }

    /// Asks the provider for GIFs. Errors contain neither the API key nor the search text.
    pub async fn search(&self, query: &GifQuery) -> Result<Vec<Gif>, OutboundError> {
        let failed = |reason| move |error: &(dyn std::error::Error + 'static)| OutboundError::new(reason, error);
        let request = Request::get(self.url_for(query))
            .header(header::ACCEPT, "application/json")
            .body(Full::default())
            .map_err(|error| failed("unbuildable")(&error))?;
        let response = self.client.request(request).await.map_err(|error| failed("failed")(&error))?;
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await.map_err(|error| {
            let reason = if error.is::<LengthLimitError>() { "oversized" } else { "failed" };
            failed(reason)(&*error)
        })?;
        if status != http::StatusCode::OK {
            return Err(OutboundError { reason: "refused", cause: status.to_string() });
        }
        read_provider_response(&body.to_bytes(), query.limit)
            .map_err(|error: ResponseError| failed("malformed")(&error))
    }

    fn url_for(&self, query: &GifQuery) -> String {
        let search = match &query.query {
            Some(text) => format!("search?q={}&", percent_encode(text.as_bytes(), ENCODED)),
            None => "featured?".to_owned(),
        };
        let secret = self.key.current();
        let key = percent_encode(secret.expose(), ENCODED);
        let filter = &self.content_filter;
        let options = format!("key={key}&contentfilter={filter}&media_filter=tinygif,gif&limit={}", query.limit);
        format!("{}/{search}{options}", self.url)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use waystation_config::Config;

    #[test]
    fn a_query_cannot_change_the_url() {
        rustls::crypto::aws_lc_rs::default_provider().install_default().ok();
        let config = GifConfig {
            url: "https://p.example/v2/".parse().unwrap(),
            content_filter: "high".to_owned(),
            ..Config::from_pairs([]).unwrap().gif
        };
        let provider = Provider::new(&config, Secret::new(b"k&y"), &Outbound::direct(rustls::RootCertStore::empty()));
        let url = |query: Option<&str>| {
            provider.as_ref().unwrap().url_for(&GifQuery { query: query.map(str::to_owned), limit: 7 })
        };
        assert_eq!(
            url(None),
            "https://p.example/v2/featured?key=k%26y&contentfilter=high&media_filter=tinygif,gif&limit=7"
        );
        assert_eq!(
            url(Some("a b&key=ü#")),
            "https://p.example/v2/search?q=a%20b%26key%3D%C3%BC%23&key=k%26y&contentfilter=high&media_filter=tinygif,gif&limit=7"
        );
    }
}
