//! Load balancing, outlier detection and retries of requests.
//!
//! Invariant: no I/O, clock or async code. The caller passes the time and the random numbers.

pub mod outcome;
