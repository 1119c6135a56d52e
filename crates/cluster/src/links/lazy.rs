//! Connects a channel that is opened by its first call.
//!
//! tonic drives such an attempt only while a call waits for it. If that call gives up, the attempt stands still, and the
//! next call inherits it, perhaps hours later. It has long timed out by then, so a call to a healthy node would fail.

use std::io;
use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// An attempt that has stood still for this long is replaced. The other node waits twice as long for a handshake.
const STANDSTILL: Duration = Duration::from_secs(4);

/// Connects within `limit`, and begins anew after a standstill. The channel must have no time-out of its own for this.
///
/// # Errors
/// If the last attempt fails or times out.
pub async fn connect<T, F: Future<Output = io::Result<T>>>(limit: Duration, attempt: impl Fn() -> F) -> io::Result<T> {
    let mut connecting = pin!(timeout(limit, attempt()));
    loop {
        let begun = Instant::now();
        let ended = timeout(STANDSTILL / 4, &mut connecting).await;
        if begun.elapsed() > STANDSTILL {
            connecting.set(timeout(limit, attempt()));
        } else if let Ok(ended) = ended {
            return ended?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use hyper_util::rt::TokioIo;
    use tokio::io::DuplexStream;
    use tokio::time::sleep;
    use tonic::body::Body;
    use tonic::transport::Endpoint;
    use tower::{ServiceExt, service_fn};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_does_not_get_the_failure_of_an_attempt_that_another_has_left_behind() {
        static ATTEMPTS: AtomicU32 = AtomicU32::new(0);
        let attempt = async || {
            let number = ATTEMPTS.fetch_add(1, Ordering::Relaxed) + 1;
            sleep(STANDSTILL * 2).await;
            Err::<TokioIo<DuplexStream>, _>(io::Error::other(format!("attempt {number}")))
        };
        let connector = service_fn(move |_| Box::pin(connect(STANDSTILL * 3, attempt)));
        let channel = Endpoint::from_static("http://node.test").connect_with_connector_lazy(connector);
        let call = || channel.clone().oneshot(http::Request::new(Body::empty()));
        timeout(Duration::from_millis(200), call()).await.unwrap_err();
        sleep(Duration::from_hours(1)).await;
        let error = format!("{:?}", call().await.unwrap_err());
        assert!(error.contains("attempt 2"), "{error}");
    }
}
