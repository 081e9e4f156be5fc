//! The open connections, as `status`, `stat`, `services` and `clusters` add them to their output.

use anyhow::Result;
use sealane_api::connections::{ConnectionRow, Connections};
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use serde::Serialize;
use std::cmp::Reverse;

/// The most rows that are printed. `-o json` has more.
const MAX_PRINTED_ROWS: usize = 20;
/// The most clusters in the line of `sealane status`.
const MAX_SUMMARY_CLUSTERS: usize = 5;

/// A command's answer, with the open connections as a further field of its JSON.
#[derive(Serialize)]
struct WithConnections<'a, T> {
    #[serde(flatten)]
    answer: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    open_connections: Option<&'a Connections>,
}

/// Fetches the rows that have open connections; `None` from servers that are too old.
pub(super) async fn fetch(client: &StatusClient, query: &str) -> Result<Option<Connections>> {
    let mut answer = client.connections(query).await?;
    if let Some(answer) = &mut answer {
        // The servers keep the rows with open connections first, so those beyond a row without any have none either.
        if answer.rows.extract_if(.., |row| row.open == 0).count() > 0 {
            answer.more = 0;
        }
    }
    Ok(answer)
}

/// Prints an answer, and below it the open connections, if there are any.
pub(super) fn print<T: Serialize>(
    format: OutputFormat,
    answer: &T,
    open_connections: Option<&Connections>,
    text: impl FnOnce(&T) -> String,
) -> Result<()> {
    output::print(format, &WithConnections { answer, open_connections }, |_| {
        text(answer) + &open_connections.map(section).unwrap_or_default()
    })
}

fn largest_first(connections: &Connections) -> Vec<&ConnectionRow> {
    let mut rows = Vec::from_iter(&connections.rows);
    rows.sort_by_key(|row| Reverse(row.open));
    rows
}

fn section(connections: &Connections) -> String {
    let rows = largest_first(connections);
    let Some(first) = rows.first() else { return String::new() };
    let header = [
        first.service.as_ref().map(|_| "service"),
        first.from_cluster.as_ref().map(|_| "from cluster"),
        Some("to cluster"),
        Some("open"),
    ];
    let cells = rows.iter().take(MAX_PRINTED_ROWS).map(|row| {
        let cells = [
            row.service.clone(),
            row.from_cluster.clone(),
            Some(row.to_cluster.clone()),
            Some(row.open.to_string()),
        ];
        cells.into_iter().flatten().collect()
    });
    let table = output::table_of_columns(&Vec::from_iter(header.into_iter().flatten()), cells);
    let more = if rows.len() > MAX_PRINTED_ROWS { " (the most; `-o json` has more)" } else { "" };
    let gaps: String = connections.gaps().iter().map(|gap| format!("\n{gap}")).collect();
    format!("\n\nOpen connections{more}:\n{table}{gaps}")
}

/// The connections to each cluster in one line, such as `12 open: 10 to west, 2 to east`; `None` if there are none.
pub(super) fn summary(by_cluster: &Connections) -> Option<String> {
    let rows = largest_first(by_cluster);
    let total = rows.iter().map(|row| row.open).reduce(u64::saturating_add)?;
    let mut parts = Vec::from_iter(
        rows.iter().take(MAX_SUMMARY_CLUSTERS).map(|row| format!("{} to {}", row.open, row.to_cluster)),
    );
    parts.extend((rows.len() > MAX_SUMMARY_CLUSTERS).then(|| "and more: see `sealane clusters`".to_owned()));
    let at_least = if by_cluster.unreported.is_empty() { "" } else { "at least " };
    Some(format!("{at_least}{total} open: {}", parts.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn connections(rows: &Value, unreported: &Value) -> Connections {
        let answer =
            json!({"revision": "1.1", "unanswered": [], "rows": rows, "more": 0, "unreported": unreported});
        serde_json::from_value(answer).unwrap()
    }

    #[test]
    fn the_largest_come_first_with_what_is_unknown() {
        let row =
            |to, open| json!({"service": "shop/db", "to_cluster": to, "open": open, "recent_requests": 0});
        let rows = json!([row("east", 2), row("west", 10)]);
        let partial = connections(&rows, &json!([{"cluster": "north", "reason": "outdated_agent"}]));
        let expected = "

Open connections:
SERVICE  TO CLUSTER  OPEN
shop/db  west        10
shop/db  east        2
open connections of north may be missing: the agent is too old to report them";
        assert_eq!(section(&partial), expected);
        assert_eq!(summary(&partial).unwrap(), "at least 12 open: 10 to west, 2 to east");
        assert_eq!(summary(&connections(&rows, &json!([]))).unwrap(), "12 open: 10 to west, 2 to east");
        let none = connections(&json!([]), &json!([]));
        assert_eq!((section(&none), summary(&none)), (String::new(), None));
    }
}
