//! The history page: what changed, when, and by whom.

use super::problems::{subject, unanswered};
use crate::api_client::{Asking, Refusal};
use crate::components::{instant, query, typed};
use crate::layout::{Page, Place};
use axum::extract::Query;
use maud::{Markup, html};
use sealane_api::{History, HistoryEntry};
use sealane_core::time::Millis;
use sealane_trust::clock;
use serde::Deserialize;

/// The default time range of the history page.
const SINCE: &str = "1h";
/// The maximum number of entries on the page, newest first.
const MOST: usize = 1_000;

/// The query parameters of the history page.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Asked {
    since: Option<String>,
    cluster: Option<String>,
    service: Option<String>,
}

/// Serves `/ui/history`.
pub(crate) async fn page(asking: Asking, Query(asked): Query<Asked>) -> Result<Page, Refusal> {
    let since = Some(typed(asked.since.as_ref())).filter(|since| !since.is_empty()).unwrap_or(SINCE);
    let (cluster, service) = (typed(asked.cluster.as_ref()), typed(asked.service.as_ref()));
    let given = [("since", Some(since)), ("cluster", Some(cluster)), ("service", Some(service))];
    let found = asking.ask::<History>(&format!("history{}", query(given))).await;
    let freshness = found.as_ref().ok().map(|found| found.freshness.clone());
    let content = render(&found, &asked, clock::now());
    Ok(Page { title: "History".to_owned(), place: Place::History, freshness, content })
}

pub(crate) fn render(found: &Result<History, Refusal>, asked: &Asked, now: Millis) -> Markup {
    html! {
        form.filter method="get" action="/ui/history" role="search" {
            label {
                "Since "
                input type="text" name="since" value=(typed(asked.since.as_ref())) placeholder=(SINCE) aria-describedby="since";
            }
            label { "Cluster " input type="text" name="cluster" value=(typed(asked.cluster.as_ref())) spellcheck="false"; }
            label {
                "Service "
                input type="text" name="service" value=(typed(asked.service.as_ref())) placeholder="namespace/name" spellcheck="false";
            }
            button { "Show" }
            p #since { "A duration such as " code { "30m" } " or " code { "2d" } ", or a timestamp such as " code { "2026-11-21T02:50:00Z" } "." }
        }
        @match found {
            Ok(found) => { (table(found, now)) }
            Err(refusal) => { p.note { (refusal.message) } }
        }
    }
}

fn table(found: &History, now: Millis) -> Markup {
    let mut entries: Vec<&HistoryEntry> = found.entries.iter().rev().collect();
    let more = found.more || entries.len() > MOST;
    entries.truncate(MOST);
    html! {
        (unanswered(&found.unanswered))
        @if let Some(since) = &found.complete_since { p { "The history is complete since " (instant(since, now)) "." } }
        @if entries.is_empty() { p { "No changes." } } @else {
            .wide {
                table {
                    caption { "Changes, newest first" @if more { "; older ones are omitted" } }
                    thead {
                        tr { @for head in ["Time", "Subject", "Change", "By", "Revision"] { th scope="col" { (head) } } }
                    }
                    tbody {
                        @for entry in entries {
                            tr {
                                td { (instant(&entry.at, now)) }
                                td { (subject(&entry.subject.kind, &entry.subject.name, entry.subject.cluster.as_deref())) }
                                td { (entry.what) }
                                td { (entry.by) }
                                td { (entry.revision) }
                            }
                        }
                    }
                }
            }
        }
    }
}
