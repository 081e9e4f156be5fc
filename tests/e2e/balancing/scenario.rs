//! The list of scenarios, and the configuration that each needs.

use super::service::TestService;
use super::{affinity, failures};
use anyhow::{Context, Result};
use sealane_demo::harness::LabCluster;
use sealane_lab::WAIT_TIMEOUT;
use sealane_lab::faults::application::Behavior;
use sealane_lab::faults::client::{Protocol, RecordingClient};
use sealane_lab::fixtures::balancing::FailureKind;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The concurrency limit of a scenario that does not use the shared one.
const OWN_CONCURRENCY_LIMIT: usize = 3;

pub(super) const SCENARIOS: [(&str, Scenario); 20] = [
    ("priority-500", Scenario::PriorityFails(FailureKind::ServerError)),
    ("priority-grpc-error", Scenario::PriorityFails(FailureKind::GrpcError)),
    ("priority-route-timeout", Scenario::PriorityFails(FailureKind::RouteTimeout)),
    ("priority-client-timeout", Scenario::PriorityFails(FailureKind::ClientTimeout)),
    ("priority-stall", Scenario::PriorityFails(FailureKind::Stall)),
    ("priority-reset", Scenario::PriorityFails(FailureKind::Reset)),
    ("one-pod-500", Scenario::OnePodFails(FailureKind::ServerError)),
    ("one-pod-stall", Scenario::OnePodFails(FailureKind::Stall)),
    ("one-pod-429", Scenario::OnePodFails(FailureKind::Overload)),
    ("all-pods-fail", Scenario::AllPodsFail),
    ("one-path-fails", Scenario::OnePathFails),
    ("failover-off", Scenario::FailoverDisabled),
    ("zero-weight", Scenario::StandbyWithZeroWeight),
    ("selector-change-http1", Scenario::SelectorChange(Protocol::Http1)),
    ("selector-change-grpc", Scenario::SelectorChange(Protocol::Grpc)),
    ("affinity-cookie", Scenario::CookieAffinity),
    ("affinity-two-callers", Scenario::AffinityOfTwoCallers),
    ("affinity-scale-up", Scenario::AffinityAfterScaleUp),
    ("affinity-failing-pod", Scenario::AffinityToFailingPod),
    ("affinity-session-cookie", Scenario::SessionCookie),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scenario {
    PriorityFails(FailureKind),
    OnePodFails(FailureKind),
    AllPodsFail,
    OnePathFails,
    FailoverDisabled,
    StandbyWithZeroWeight,
    SelectorChange(Protocol),
    CookieAffinity,
    AffinityOfTwoCallers,
    AffinityAfterScaleUp,
    AffinityToFailingPod,
    SessionCookie,
}

impl Scenario {
    /// The number of endpoints that the first priority starts with.
    pub(super) fn primary_pods(self) -> usize {
        if self == Self::AffinityAfterScaleUp { 5 } else { 3 }
    }

    /// A field of the service's TrafficPolicy.
    pub(super) fn policy(self) -> Option<&'static str> {
        match self {
            Self::FailoverDisabled => Some("failoverOnErrors: false"),
            Self::CookieAffinity => Some("affinity: {cookie: user}"),
            Self::AffinityOfTwoCallers | Self::AffinityAfterScaleUp | Self::AffinityToFailingPod => {
                Some("affinity: {header: x-user}")
            }
            Self::SessionCookie => Some("affinity: {sessionCookie: {name: endpoint}}"),
            _ => None,
        }
    }

    /// A field of the only rule of the service's HTTPRoute.
    pub(super) fn route_rule(self) -> Option<String> {
        match self {
            Self::PriorityFails(kind) | Self::OnePodFails(kind) => kind.route_rule(),
            Self::AffinityToFailingPod => Some("retry: {codes: [503], attempts: 2}".into()),
            _ => None,
        }
    }

    /// Hanging requests would take all permits of the shared concurrency limit. And requests that wait for those permits
    /// would miss the seconds after a selector change.
    fn has_own_limit(self) -> bool {
        match self {
            Self::PriorityFails(kind) | Self::OnePodFails(kind) => {
                matches!(kind.behavior(), Behavior::Hang | Behavior::Stall)
            }
            _ => matches!(self, Self::SelectorChange(_)),
        }
    }

    pub(super) async fn run(
        self,
        service: &TestService<'_>,
        east: &LabCluster,
        permits: &Arc<Semaphore>,
    ) -> Result<()> {
        let client_of = |caller: usize, name: &str, permits: &Arc<Semaphore>| {
            let address = east.pod(service.path.callers[caller])?.calls(&format!("shop/{name}:80"))?;
            let client = match self {
                Self::PriorityFails(kind) | Self::OnePodFails(kind) => kind.client(address),
                Self::SelectorChange(protocol) => RecordingClient::new(address, protocol, WAIT_TIMEOUT),
                _ => RecordingClient::new(address, Protocol::Http1, WAIT_TIMEOUT),
            };
            anyhow::Ok(client.with_concurrency_limit(permits.clone()))
        };
        service.warm_up(&client_of(0, &service.name, permits)?).await?;
        let own_permits = Arc::new(Semaphore::new(OWN_CONCURRENCY_LIMIT));
        let permits = if self.has_own_limit() { &own_permits } else { permits };
        let (client, second) =
            (&client_of(0, &service.name, permits)?, &client_of(1, &service.name, permits)?);
        match self {
            Self::PriorityFails(kind) => failures::standby_takes_over(service, client, kind).await,
            Self::OnePodFails(kind) => failures::failing_pod_is_avoided(service, client, kind).await,
            Self::AllPodsFail => failures::traffic_stays_if_all_pods_fail(service, client).await,
            Self::OnePathFails => failures::traffic_stays_if_one_path_fails(client).await,
            Self::FailoverDisabled | Self::StandbyWithZeroWeight => {
                failures::standby_stays_unused(service, client).await
            }
            Self::SelectorChange(_) => {
                let marker = service.marker().context("the scenario has no marker service")?;
                failures::removed_pods_lose_traffic(
                    service,
                    client,
                    &marker,
                    &client_of(0, &marker, permits)?,
                )
                .await
            }
            Self::CookieAffinity => affinity::cookie_keeps_its_pod(client).await,
            Self::AffinityOfTwoCallers => affinity::callers_pick_the_same_pod(client, second).await,
            Self::AffinityAfterScaleUp => affinity::new_pod_moves_few_users(service, client).await,
            Self::AffinityToFailingPod => affinity::user_leaves_a_failing_pod(service, client).await,
            Self::SessionCookie => affinity::session_reaches_the_issuing_pod(service, client, second).await,
        }
    }
}
