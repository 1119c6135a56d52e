//! Describes failed calls to operators.

use std::error::Error;
use std::iter::successors;

use tonic::{Code, Status};

use super::args::Target;
use waystation_admin::names::label;
use waystation_domain::text::shown_url;

/// Replaces a gRPC status by the sentence that the node has written for operators. If it has written none, returns the
/// likely reason, with the option that helps.
pub fn describe(error: anyhow::Error, target: &Target) -> anyhow::Error {
    let Some(status) = error.downcast_ref::<Status>() else { return error };
    let reason = match status.source() {
        None if status.code() == Code::Unauthenticated && target.token_file.is_none() => {
            Some("asks for the token of its RELAY_ADMIN_TOKEN_FILE, or a named one: give it with --token-file")
        }
        None if status.code() == Code::Unauthenticated => {
            let address = shown_url(&target.addr);
            return anyhow::anyhow!("{address} does not accept the token in --token-file: {}", status.message());
        }
        None if !status.message().is_empty() => return anyhow::Error::msg(status.message().to_owned()),
        None if status.code() == Code::Unimplemented => {
            Some("does not know this command: the node runs another version, or this is not its admin port")
        }
        source => source.and_then(|source| connection_error(source, target)),
    };
    match reason {
        Some(reason) => anyhow::anyhow!("{} {reason}", shown_url(&target.addr)),
        None => anyhow::anyhow!("{}: {}", label(&format!("{:?}", status.code()), ""), status.message()),
    }
}

/// Describes the end of the connection. Its error is a transport error only if the node had not answered the call.
fn connection_error(error: &(dyn Error + 'static), target: &Target) -> Option<&'static str> {
    if !error.is::<tonic::transport::Error>() {
        return Some("has broken off its answer: see whether the node still runs");
    }
    let mut causes = successors(Some(error), |&cause| cause.source());
    let cause = causes.find_map(|cause| cause.downcast_ref::<hyper::Error>())?;
    Some(match cause.is_timeout() {
        true => "accepts connections and does not answer: see whether the node hangs",
        false => likely_reason(target),
    })
}

/// With TLS 1.3, a node refuses certificates only after the client has finished its handshake.
fn likely_reason(target: &Target) -> &'static str {
    let has_tls = target.uri().is_ok_and(|uri| uri.scheme_str() == Some("https"));
    match (has_tls, &target.cert) {
        (false, _) => {
            "does not answer as an admin port without TLS does: if it has TLS, give its certificate authority with --ca"
        }
        (true, None) => {
            "has closed the connection: it probably asks for a client certificate, so give --cert and --key"
        }
        (true, Some(_)) => "has closed the connection: it probably does not trust the certificate of --cert",
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use futures::stream;
    use tokio::net::TcpListener;
    use tonic::transport::{Endpoint, Server};

    use super::*;
    use crate::admin_client::AdminClient;
    use waystation_admin::proto::NodeStatusRequest;

    /// Returns the description of the error of a call. The node must answer pings within this time.
    async fn call(address: SocketAddr, timeout: Duration) -> String {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let endpoint = endpoint.http2_keep_alive_interval(timeout).keep_alive_timeout(timeout);
        let mut client = AdminClient::new(endpoint.connect().await.unwrap());
        let status = client.node_status(NodeStatusRequest {}).await.unwrap_err();
        describe(status.into(), &Target::plain(address)).to_string()
    }

    #[tokio::test]
    async fn a_node_that_hangs_and_one_without_the_command_are_named_as_such() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        // The kernel accepts connections for a process that does nothing.
        let hangs = call(address, Duration::from_millis(1)).await;
        assert!(hangs.starts_with(&address.to_string()) && hangs.contains("does not answer"), "{hangs}");

        let incoming = stream::poll_fn(move |context| {
            listener.poll_accept(context).map(|accepted| Some(accepted.map(|(tcp, _)| tcp)))
        });
        let (_, health) = tonic_health::server::health_reporter();
        tokio::spawn(Server::builder().add_service(health).serve_with_incoming(incoming));
        let unknown = call(address, Duration::from_secs(60)).await;
        assert!(unknown.contains("does not know this command"), "{unknown}");
    }
}
