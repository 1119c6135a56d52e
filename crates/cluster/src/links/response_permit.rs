//! Responses that keep a permit until their bytes have been sent. Only then does a limit on responses also bound the
//! memory of those that nobody reads.

use std::any::Any;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use tonic::Response;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

/// A permit shared by all parts of a response. It is released when the last clone is dropped.
#[derive(Clone)]
struct SharedPermit {
    _permit: Arc<dyn Any + Send + Sync>,
}

/// Attaches a permit to a response of a service in [`WithPermits`]. It is released once the connection has dropped the
/// response's bytes.
pub fn until_sent<T>(answer: T, permit: impl Send + Sync + 'static) -> Response<T> {
    let mut response = Response::new(answer);
    response.extensions_mut().insert(SharedPermit { _permit: Arc::new(permit) });
    response
}

/// A gRPC service whose responses may keep permits.
#[derive(Debug, Clone)]
pub struct WithPermits<S>(pub S);

impl<S: NamedService> NamedService for WithPermits<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, R> Service<http::Request<R>> for WithPermits<S>
where
    S: Service<http::Request<R>, Response = http::Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<R>) -> Self::Future {
        let answering = self.0.call(request);
        async move {
            let mut response = answering.await?;
            let Some(permit) = response.extensions_mut().remove::<SharedPermit>() else { return Ok(response) };
            Ok(response
                .map(|body| Body::new(body.map_frame(move |frame| frame.map_data(|data| attach(data, &permit))))))
        }
        .boxed()
    }
}

/// Attaches the permit to these bytes, because HTTP/2 takes them off the body long before it can send them.
fn attach(data: Bytes, permit: &SharedPermit) -> Bytes {
    struct WithPermit {
        data: Bytes,
        _permit: SharedPermit,
    }
    impl AsRef<[u8]> for WithPermit {
        fn as_ref(&self) -> &[u8] {
            &self.data
        }
    }
    Bytes::from_owner(WithPermit { data, _permit: permit.clone() })
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::Full;
    use tokio::sync::Semaphore;
    use tower::{ServiceExt, service_fn};

    use super::*;

    #[tokio::test]
    async fn a_permit_is_released_with_the_last_bytes() {
        let permits = Arc::new(Semaphore::new(1));
        let answer = until_sent((), permits.clone().try_acquire_owned().unwrap()).into_parts().2;
        let service = service_fn(move |_: http::Request<()>| {
            let mut response = http::Response::new(Body::new(Full::new(Bytes::from("answer"))));
            *response.extensions_mut() = answer.clone();
            async { Ok::<_, Infallible>(response) }
        });
        let response = WithPermits(service).oneshot(http::Request::new(())).await.unwrap();
        let mut body = response.into_body();
        let data = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(body.frame().await.is_none());
        drop(body);
        assert_eq!((&data[..], permits.available_permits()), (&b"answer"[..], 0));
        drop(data);
        assert_eq!(permits.available_permits(), 1);
    }
}
