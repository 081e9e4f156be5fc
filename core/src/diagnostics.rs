//! Diagnostics: problems, change history, invariant checks, traffic summaries and what-if analysis. None of it affects a view.

pub mod foreign;
pub mod history;
pub mod invariants;
pub mod problem;
pub mod requests;
pub mod route_coverage;
pub mod summary;
pub mod what_if;
