//! Authenticates ServiceAccount tokens with the API server's TokenReview.

use super::describe_api_error;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::Client;
use kube::api::{Api, PostParams};
use sealane_runtime::acceptor::ClientConnection;
use sealane_runtime::lifo_semaphore::LifoSemaphore;
use std::time::Duration;
use tokio::time::timeout;

/// How long a TokenReview waits at the concurrency limit. The proxy that sent the token waits 10 s, which covers its connect
/// timeout, this wait and [`REVIEW_TIMEOUT`].
const QUEUE_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of a TokenReview that has started.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on concurrent TokenReviews. It protects the API server when all pods of a cluster start at once.
const MAX_CONCURRENT_REVIEWS: usize = 16;

/// Why a token was not reviewed.
#[derive(Debug, thiserror::Error)]
pub enum TokenReviewError {
    /// The review did not start, because of the concurrency limit.
    #[error("too many other TokenReviews are in progress")]
    Overloaded,
    /// The API server is slow or unreachable.
    #[error("the API server did not respond within {REVIEW_TIMEOUT:?}")]
    Timeout,
    /// The request failed.
    #[error("{}", describe_api_error(.0))]
    Api(Box<kube::Error>),
}

/// A TokenReview client with a concurrency limit.
#[derive(Debug, Clone)]
pub struct TokenReviewClient {
    api: Api<TokenReview>,
    permits: LifoSemaphore,
}

impl TokenReviewClient {
    /// Creates the TokenReview client.
    #[must_use]
    pub fn new(client: Client) -> Self {
        TokenReviewClient { api: Api::all(client), permits: LifoSemaphore::new(MAX_CONCURRENT_REVIEWS) }
    }

    /// Reviews a client's token for an audience. Once the review has started, the client's connection is not evicted.
    ///
    /// # Errors
    /// When the API server does not review the token.
    pub async fn review(
        &self,
        token: &str,
        audience: &str,
        client: &ClientConnection,
    ) -> Result<TokenReviewStatus, TokenReviewError> {
        let spec = TokenReviewSpec { audiences: Some(vec![audience.to_owned()]), token: token.to_owned() };
        let review = TokenReview { spec, ..TokenReview::default() };
        let permit = timeout(QUEUE_TIMEOUT, self.permits.acquire(client.source())).await;
        let _permit = permit.map_err(|_| TokenReviewError::Overloaded)?;
        let _eviction_guard = client.protect();
        match timeout(REVIEW_TIMEOUT, self.api.create(&PostParams::default(), &review)).await {
            Ok(Ok(review)) => Ok(review.status.unwrap_or_default()),
            Ok(Err(error)) => Err(TokenReviewError::Api(Box::new(error))),
            Err(_) => Err(TokenReviewError::Timeout),
        }
    }
}
