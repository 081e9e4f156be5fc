//! Load balancing, outlier detection and retries of requests.
//!
//! Invariant: no I/O, clock or async code. The caller passes the time and the random numbers.

mod balancer;
mod ejection;
mod ejection_watch;
mod failure_run;
pub mod hash;
mod health;
mod locality;
pub mod outcome;
mod peak_ewma;
mod picker;
mod pod;
mod port_stats;
pub mod retry;

pub use balancer::{Balancer, PodSpec};
pub use ejection_watch::{EjectionPhase, EjectionWatch};
pub use health::{Attempt, EjectionChanges, Outage, PortHealth};
pub use picker::PickRequest;

#[cfg(test)]
mod simulation;
