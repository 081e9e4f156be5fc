//! Forwards the copy of a request to a mirror's backend, and discards the response.

use crate::dispatch::Dispatch;
use crate::limits::Limits;
use crate::mirror::MirrorReceiver;
use crate::{http1, http2};
use std::time::Duration;

/// How long a mirror may go on after the original request has ended.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(10);

/// Forwards a copy. Returns whether the mirror's backend answered it.
pub async fn forward_mirror(copy: MirrorReceiver, limits: Limits, dispatch: impl Dispatch) -> bool {
    let forwarding = async {
        match copy.start().await {
            Some(head) => http2::forward_mirror(head, &copy, &limits, dispatch).await.is_some(),
            None => http1::forward_mirror(&copy, limits, dispatch).await,
        }
    };
    let expired = async {
        copy.original_ended().await;
        tokio::time::sleep(MIRROR_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        () = copy.dropped() => false,
        is_answered = forwarding => is_answered,
        () = expired => false,
    }
}
