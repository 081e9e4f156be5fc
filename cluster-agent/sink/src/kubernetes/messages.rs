//! Messages about conflicts, mutations and other problems with the sink's objects.

pub(crate) mod conflict;
pub(crate) mod diff;
pub(crate) mod mutation;
pub(crate) mod service_problem;
