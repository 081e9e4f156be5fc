//! What clusters hold and what their proxies saw, beside what the servers computed.

use sealane_core::diagnostics::problem::Code;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The view that a cluster holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HeldView {
    /// The revision that its agent applied last; `null` if no server knows.
    pub revision: Option<String>,
    /// Whether that view is the one that was explained; `null` if the servers cannot tell.
    pub current: Option<bool>,
    /// The same as a sentence, with the reason if it is known.
    pub message: String,
}

/// Why calls from the importing cluster to an exporting one fail, whatever the view says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cause {
    /// The exporting cluster.
    pub cluster: String,
    /// The code of the problem, such as `pod-addresses-overlap`.
    pub code: String,
    /// What is wrong, as a sentence.
    pub message: String,
    /// What to do next.
    pub next_step: String,
}

impl Cause {
    /// Whether a call may also come through, to a pod that was not meant.
    #[must_use]
    pub fn misleads(&self) -> bool {
        self.code == Code::PodAddressesOverlap.as_str()
    }

    /// What calls to the exporter do because of it.
    #[must_use]
    pub fn effect(&self) -> &'static str {
        if self.misleads() { "fail, or reach a wrong pod" } else { "fail" }
    }
}

/// Calls that failed for one reason at one place within a minute, as an agent tells it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SeenFailure {
    /// The cluster whose proxies saw it.
    pub cluster: String,
    /// On which side of the calls they are.
    pub side: CallSide,
    /// The cluster on the other side, if it is known.
    pub other: Option<String>,
    /// Why the calls failed.
    pub reason: FailureReason,
    /// The address that was tried, with its pod where that is known: `10.1.2.3:8080 (pod shop/cart-1)`. Empty if there was none.
    pub place: String,
    /// The reason as a sentence.
    pub message: String,
    /// How many calls failed.
    pub count: u64,
    /// How long ago the last one was.
    pub last_ms: u64,
    /// How long ago it began.
    pub first_ms: u64,
}

/// A side of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CallSide {
    /// The caller's.
    Calling,
    /// The application's.
    Called,
}

/// Why calls failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailureReason {
    /// Nothing listens at the application's address.
    ApplicationRefused,
    /// The application takes no connection in time, or takes them and answers nobody.
    ApplicationHangs,
    /// The caller's view has no place for it.
    NowhereToGo,
    /// A gateway or pod of the called cluster does not answer.
    PlaceUnreachable,
    /// It answered, and refused: its own cluster knows why.
    FarEnd,
    /// The caller may not call the service.
    NotAllowed,
    /// A certificate has expired, or is not believed.
    Certificate,
    /// The connection broke after it was made.
    Broken,
    /// The proxy lacks memory, ports or descriptors.
    OwnLimit,
}
