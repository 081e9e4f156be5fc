//! Load balancing, outlier detection and retries of requests.
//!
//! - `outcome`: how an attempt ended; the balancer, the metrics and the spans share it.
//! - `balancer`, `picker`, `peak_ewma`, `hash`: the pods of a port by priority; the choice by load or by affinity.
//! - `ejection_watch`: follows an ejection for the proxy's reports.
//! - `health`, `pod`, `locality`, `failure_run`: outlier detection for pods, and by a trial for whole clusters (ADR 40).
//! - `ejection`, `port_stats`: probes, their budget, and the slow start after an ejection.
//! - `retry`: whether and when a request is sent again, and the retry budget.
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
