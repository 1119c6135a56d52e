//! Serves a port before the node's routes exist: opening a store, or looking up a name, may take long. Health probes
//! are told that the node is alive and not ready; all other requests wait.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use tokio::sync::SetOnce;
use tower::ServiceExt;

use super::health;
use waystation_observe::metrics::Metrics;

/// The routes of a port, which are set once the node has them. Clones share them.
#[derive(Clone)]
pub struct DeferredRoutes {
    routes: Arc<SetOnce<Router>>,
    metrics: Arc<Metrics>,
}

impl DeferredRoutes {
    /// Returns a port without routes. `metrics` are those of the node.
    #[must_use]
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self { routes: Arc::default(), metrics }
    }

    /// Returns the router to serve from the start.
    pub fn router(&self) -> Router {
        Router::new().fallback(serve).with_state(self.clone())
    }

    /// Serves `routes` from now on, also to requests that wait. Only the first call has an effect.
    pub fn set(&self, routes: Router) {
        // The error returns the routes of a second call.
        drop(self.routes.set(routes));
    }
}

async fn serve(State(deferred): State<DeferredRoutes>, request: Request) -> Response {
    let state = || health::state(&deferred.metrics, false, None);
    match (deferred.routes.get(), request.uri().path()) {
        (None, "/health" | "/up") => health::alive(&state()),
        (None, "/ready") => health::readiness(false, state()),
        _ => deferred.routes.wait().await.clone().oneshot(request).await.into_response(),
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::routing::get;
    use http::StatusCode;

    use super::*;

    async fn status(router: &Router, path: &str) -> StatusCode {
        router.clone().oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap().status()
    }

    #[tokio::test]
    async fn probes_are_answered_at_once_and_clients_wait_for_the_routes() {
        let deferred = DeferredRoutes::new(Metrics::new());
        let router = deferred.router();
        assert_eq!(status(&router, "/health").await, StatusCode::OK);
        assert_eq!(status(&router, "/ready").await, StatusCode::SERVICE_UNAVAILABLE);
        let waiting = tokio::spawn({
            let router = router.clone();
            async move { status(&router, "/ws").await }
        });
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        deferred.set(Router::new().route("/ws", get(|| async { StatusCode::ACCEPTED })));
        assert_eq!(waiting.await.unwrap(), StatusCode::ACCEPTED);
        assert_eq!(status(&router, "/health").await, StatusCode::NOT_FOUND, "the routes decide from here on");
    }
}
