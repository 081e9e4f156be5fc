//! Asks the API server whose a ServiceAccount token is.

use super::why;
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec, TokenReviewStatus};
use kube::Client;
use kube::api::{Api, PostParams};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long an answer may take, with the wait for a slot: the proxy that showed the token waits for 10 s.
const ANSWER: Duration = Duration::from_secs(5);
/// How many tokens are asked about at once: a few, of all the pods of a cluster that starts.
const AT_ONCE: usize = 16;

/// The way to ask.
#[derive(Debug, Clone)]
pub struct Reviews {
    api: Api<TokenReview>,
    slots: Arc<Semaphore>,
}

impl Reviews {
    /// At an API server.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Reviews { api: Api::all(client), slots: Arc::new(Semaphore::new(AT_ONCE)) }
    }

    /// What the API server says of a token that is to be for an audience; else why it says nothing.
    ///
    /// # Errors
    /// When the API server does not review the token.
    pub async fn ask(&self, token: &str, audience: &str) -> Result<TokenReviewStatus, String> {
        let spec = TokenReviewSpec { audiences: Some(vec![audience.to_owned()]), token: token.to_owned() };
        let review = TokenReview { spec, ..TokenReview::default() };
        let asked = async {
            // Nobody closes it.
            let _slot = self.slots.acquire().await;
            self.api.create(&PostParams::default(), &review).await
        };
        match timeout(ANSWER, asked).await {
            Ok(Ok(review)) => Ok(review.status.unwrap_or_default()),
            Ok(Err(error)) => Err(why(&error)),
            Err(_) => Err(format!("the API server has not answered for {ANSWER:?}")),
        }
    }
}
