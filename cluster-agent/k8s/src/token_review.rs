//! Authenticates ServiceAccount tokens with the API server's TokenReview.

use super::describe_api_error;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::Client;
use kube::api::{Api, PostParams};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The timeout of a TokenReview, including the wait at the concurrency limit. The proxy that sent the token waits 10 s.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit on concurrent TokenReviews. It protects the API server when all pods of a cluster start at once.
const MAX_CONCURRENT_REVIEWS: usize = 16;

/// A TokenReview client with a concurrency limit.
#[derive(Debug, Clone)]
pub struct TokenReviewClient {
    api: Api<TokenReview>,
    slots: Arc<Semaphore>,
}

impl TokenReviewClient {
    /// Creates the TokenReview client.
    #[must_use]
    pub fn new(client: Client) -> Self {
        TokenReviewClient { api: Api::all(client), slots: Arc::new(Semaphore::new(MAX_CONCURRENT_REVIEWS)) }
    }

    /// Reviews a token for an audience. Returns the status, or why the request failed.
    ///
    /// # Errors
    /// When the API server does not review the token.
    pub async fn review(&self, token: &str, audience: &str) -> Result<TokenReviewStatus, String> {
        let spec = TokenReviewSpec { audiences: Some(vec![audience.to_owned()]), token: token.to_owned() };
        let review = TokenReview { spec, ..TokenReview::default() };
        let request = async {
            // Acquiring a concurrency permit cannot fail, because the semaphore is never closed.
            let _slot = self.slots.acquire().await;
            self.api.create(&PostParams::default(), &review).await
        };
        match timeout(REVIEW_TIMEOUT, request).await {
            Ok(Ok(review)) => Ok(review.status.unwrap_or_default()),
            Ok(Err(error)) => Err(describe_api_error(&error)),
            Err(_) => Err(format!("the API server did not respond within {REVIEW_TIMEOUT:?}")),
        }
    }
}
