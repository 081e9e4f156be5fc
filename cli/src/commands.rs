//! The operator's commands, one subject a file.

pub mod add;
pub mod admin;
pub mod check;
pub mod clusters;
pub mod confirm;
pub mod diagnose;
pub mod explain;
pub mod history;
pub mod problem;
pub mod proxies;
pub mod reader;
pub mod remove;
pub mod services;
pub mod status;
pub mod token;
pub mod ui;
pub mod upgrade;
pub mod watch;
pub mod what_if;

use crate::args::Command;
use crate::client::StatusClient;
use crate::output::Format;
use anyhow::{Result, bail};

/// A command that only reads.
///
/// # Errors
/// When nobody answers or what was asked about does not exist.
pub async fn show(mut client: StatusClient, command: Command, format: Format) -> Result<()> {
    let watch = command.watch();
    let show = async || {
        let result = once(client.clone(), &command, format).await;
        // `status` saves the members itself, but only in its own copy of the client.
        if client.answered().is_some() && (watch.watch || !matches!(command, Command::Status(_))) {
            client.refresh_members().await;
        }
        result
    };
    watch.show(show).await
}

async fn once(client: StatusClient, command: &Command, format: Format) -> Result<()> {
    match command {
        Command::Status(args) => status::run(client, *args, format).await,
        Command::Clusters { name: None, .. } => clusters::all(&client, format).await,
        Command::Clusters { name: Some(name), .. } => clusters::one(&client, name, format).await,
        Command::Services { service: None, .. } => services::all(&client, format).await,
        Command::Services { service: Some(service), .. } => services::one(&client, service, format).await,
        Command::Endpoints { asked, .. } => services::endpoints(&client, asked, format).await,
        Command::Explain { asked, .. } => explain::run(&client, asked, format).await,
        Command::History(asked) => history::run(&client, asked, format).await,
        Command::WhatIf(asked) => what_if::run(&client, asked, format).await,
        _ => bail!("this command is not one that reads"),
    }
}

/// A value of the API that is one word, as the JSON spells it.
fn word<T: serde::Serialize>(value: &T) -> String {
    match serde_json::to_value(value) {
        Ok(serde_json::Value::String(word)) => word.replace('_', " "),
        _ => "?".to_owned(),
    }
}
