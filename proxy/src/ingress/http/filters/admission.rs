//! The filter that checks the connection's handshake, and counts the request against the limits of requests in flight.

use super::RoutedRequest;
use crate::ingress::http::{ConnectionState, source_bucket};
use sealane_http::{
    FilterAction, FilterContext, FilterStage, PeerBucket, ProxyError, RequestFilter, RequestPermit,
};
use sealane_route::matches::RouteRequest;
use std::task::{Context, Poll};

pub(in crate::ingress::http) struct AdmissionFilter<'a> {
    connection: &'a ConnectionState<'a>,
    /// Counts the request until its response ends.
    permit: Option<RequestPermit<'a>>,
}

impl<'a> AdmissionFilter<'a> {
    pub(super) fn new(connection: &'a ConnectionState<'a>) -> Self {
        AdmissionFilter { connection, permit: None }
    }

    fn admit(&mut self, request: &RoutedRequest<'_, '_>) -> Result<(), ProxyError> {
        let (connection, address) = (self.connection, request.origin.address);
        connection.check_handshake(request.snapshot)?;
        let bucket = if request
            .snapshot
            .ingress
            .as_ref()
            .is_some_and(|ingress| ingress.trust.unlimited.contains(address))
        {
            // Such a peer carries many clients and has named none, so each of its connections counts as one.
            PeerBucket::of(connection.client.peer)
        } else if address == connection.peer.address {
            connection.peer_bucket
        } else {
            source_bucket(address)
        };
        self.permit = Some(connection.request_limiter.try_acquire(bucket)?);
        Ok(())
    }
}

impl<'r, 'd> RequestFilter<RoutedRequest<'r, 'd>> for AdmissionFilter<'_> {
    const STAGE: FilterStage = FilterStage::Telemetry;

    fn poll_request(
        &mut self,
        context: &mut FilterContext<'_, impl RouteRequest, RoutedRequest<'r, 'd>>,
        _: &mut Context<'_>,
    ) -> Poll<FilterAction> {
        Poll::Ready(
            self.admit(context.dispatch).map_or_else(FilterAction::reject, |()| FilterAction::Continue),
        )
    }
}
