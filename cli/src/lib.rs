//! The command of operators, and the composition root of the demo.
//!
//! Law: what it shows is what the servers answer, and what it changes it changes by their administration calls; it
//! decides nothing about the federation itself. Not here: any component, only their entry points.

pub mod app;
pub mod args;
pub mod backup;
pub mod capture;
pub mod client;
pub mod commands;
pub mod completion;
pub mod context;
pub mod controller;
pub mod demo;
pub mod dispatch;
pub mod dns;
pub mod exit;
pub mod install;
pub mod k8s;
pub mod local;
pub mod options;
pub mod output;
mod output_file;
pub mod problems;
mod transcode;
pub mod uninstall;
