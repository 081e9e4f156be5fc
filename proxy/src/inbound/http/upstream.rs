//! The connections to the application that carry the requests of one caller connection.

use crate::inbound::app_dialer::AppDialer;
use crate::listen::plaintext_upstream::PlaintextUpstream;
use crate::telemetry::connection_stats::{ConnectFailure, TargetKind};
use sealane_core::diagnostics::summary::CallFailureReason;
use sealane_http::{ProxyError, ProxyErrorKind, UpstreamStream};
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::net::TcpStream;

/// Opens the application connections of one caller connection, and records their first failure.
pub(super) struct AppConnector {
    application: SocketAddr,
    pub(super) dialer: AppDialer,
    /// The connection that was dialled when the caller arrived, until a request takes it.
    dialled: Mutex<Option<TcpStream>>,
    failure: OnceLock<ConnectFailure>,
    is_unreachable: AtomicBool,
}

impl AppConnector {
    pub(super) fn new(application: SocketAddr, dialer: AppDialer) -> Self {
        let (dialled, failure, is_unreachable) = Default::default();
        AppConnector { application, dialer, dialled, failure, is_unreachable }
    }

    fn dialled(&self) -> MutexGuard<'_, Option<TcpStream>> {
        // Ignore poisoning: no update under this lock can be left half done.
        self.dialled.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Provides the connection that the next [`AppConnector::connect`] returns.
    pub(super) fn set_dialled(&self, dialled: TcpStream) {
        *self.dialled() = Some(dialled);
    }

    /// Opens a connection to the application.
    ///
    /// # Errors
    /// Fails if the application does not accept it.
    pub(super) async fn connect(self: Arc<Self>) -> Result<Box<dyn UpstreamStream>, ProxyError> {
        let dialled = self.dialled().take();
        let stream = match dialled {
            Some(dialled) => dialled,
            None => self
                .dialer
                .connect(self.application)
                .await
                .map_err(|error| self.record_unreachable(&error))?,
        };
        Ok(Box::new(PlaintextUpstream::new(stream, None)))
    }

    fn record_unreachable(&self, error: &io::Error) -> ProxyError {
        let failure = ConnectFailure::from_connect_error(TargetKind::Application, self.application, error);
        let error = ProxyError::new(ProxyErrorKind::ConnectionRefused, &failure.message);
        self.failure.get_or_init(|| failure);
        self.is_unreachable.store(true, Ordering::Relaxed);
        error
    }

    /// Records that a connection broke during a request, or that a response was invalid.
    pub(super) fn record_broken(&self) {
        let why = "the application sent no complete and valid response";
        self.failure.get_or_init(|| ConnectFailure::new(CallFailureReason::Broken, why).at(self.application));
    }

    /// The first failure.
    pub(super) fn failure(&self) -> Option<&ConnectFailure> {
        self.failure.get()
    }

    /// Whether a connect has failed.
    pub(super) fn is_unreachable(&self) -> bool {
        self.is_unreachable.load(Ordering::Relaxed)
    }
}
