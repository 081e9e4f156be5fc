//! Tests of whole in-process servers on loopback with real TLS, as agents, administrators and programs see them.

mod admission;
mod api;
mod ask;
mod drain;
mod events;
mod harness;
mod history;
mod issuer;
mod lists;
mod members;
mod pages;
mod permissions;
mod readmission;
mod recovery;
mod refusals;
mod restore;
mod routes;
mod servers;
mod startup;
mod streams;
mod summaries;
mod users;
