//! The services page: all services, unhealthy ones first.

use crate::api_client::{Asking, Refusal};
use crate::components::{Health, cluster, count, mark, query, service, several, typed};
use crate::layout::{Page, Place};
use axum::extract::Query;
use maud::{Markup, html};
use sealane_api::{Service, Services};
use serde::Deserialize;

/// The number of services per page.
const PER_PAGE: usize = 200;
/// The maximum number of exporting clusters named in a row.
const NAMED: usize = 5;

/// The query parameters of the services page.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Asked {
    q: Option<String>,
    /// `trouble` shows only unhealthy services.
    show: Option<String>,
    page: Option<String>,
}

/// Serves `/ui/services`.
pub(crate) async fn page(asking: Asking, Query(asked): Query<Asked>) -> Result<Page, Refusal> {
    let services = asking.services().await?;
    let (freshness, content) = (Some(services.freshness.clone()), render(&services, &asked));
    Ok(Page { title: "Services".to_owned(), place: Place::Services, freshness, content })
}

/// Returns a service's health level and status label, based on the replicated state.
pub(crate) fn trouble(service: &Service) -> (Health, &'static str) {
    let valid = || service.exports.iter().filter(|export| export.valid);
    match () {
        () if valid().next().is_none() => (Health::Bad, "no valid export"),
        () if valid().all(|export| export.ready == 0) => (Health::Bad, "no ready endpoint"),
        () if !service.conflicts.is_empty() => (Health::Warning, "exports disagree"),
        () if service.exports.iter().any(|export| !export.valid) => (Health::Warning, "an export is invalid"),
        () => (Health::Well, "serves"),
    }
}

pub(crate) fn render(services: &Services, asked: &Asked) -> Markup {
    let text = typed(asked.q.as_ref()).to_lowercase();
    let only_trouble = typed(asked.show.as_ref()) == "trouble";
    let holds = |service: &Service| {
        let named = format!("{}/{}", service.namespace, service.name).to_lowercase().contains(&text);
        named || service.exports.iter().any(|export| export.cluster.contains(&text))
    };
    let judged = services.services.iter().map(|service| (trouble(service), service));
    let mut found: Vec<_> = judged
        .filter(|((health, _), service)| (!only_trouble || *health < Health::Well) && holds(service))
        .collect();
    found.sort_by_key(|((health, _), _)| *health);
    let pages = found.len().div_ceil(PER_PAGE).max(1);
    let page = typed(asked.page.as_ref()).parse::<usize>().unwrap_or(1).clamp(1, pages);
    html! {
        form.filter method="get" action="/ui/services" role="search" {
            label { "Name or exporting cluster " input type="search" name="q" value=(typed(asked.q.as_ref())); }
            label { input type="checkbox" name="show" value="trouble" checked[only_trouble]; " only with trouble" }
            button { "Filter" }
        }
        .wide {
            table {
                caption {
                    (count(found.len(), "service")) @if found.len() < services.services.len() { " of " (services.services.len()) }
                    ", those with trouble first"
                }
                thead {
                    tr {
                        th scope="col" { "Service" }
                        th scope="col" { "State" }
                        th.number scope="col" { "Ready" }
                        th.number scope="col" { "Endpoints" }
                        th scope="col" { "Exported by" }
                        th.number scope="col" { "Imported by" }
                    }
                }
                tbody { @for (trouble, service) in found.iter().skip((page - 1) * PER_PAGE).take(PER_PAGE) { (line(*trouble, service)) } }
            }
        }
        @if pages > 1 { (ways(asked, page, pages)) }
    }
}

fn line((health, word): (Health, &str), it: &Service) -> Markup {
    let sum = |of: fn(&sealane_api::Export) -> u32| it.exports.iter().map(of).fold(0, u32::saturating_add);
    let more = it.exports.len().saturating_sub(NAMED);
    html! {
        tr {
            th scope="row" { (service(&format!("{}/{}", it.namespace, it.name))) }
            td { (mark(health, word)) }
            td.number { (sum(|export| export.ready)) }
            td.number { (sum(|export| export.endpoints)) }
            td {
                (several(it.exports.iter().take(NAMED).map(|export| cluster(&export.cluster))))
                @if more > 0 { " and " (more) " more" }
            }
            td.number { (it.importers.len()) }
        }
    }
}

fn ways(asked: &Asked, page: usize, pages: usize) -> Markup {
    let to = |page: usize| {
        let (q, show, page) = (asked.q.as_deref(), asked.show.as_deref(), page.to_string());
        format!("/ui/services{}", query([("q", q), ("show", show), ("page", Some(page.as_str()))]))
    };
    html! {
        nav.pages aria-label="Pagination" {
            @if page > 1 { a href=(to(page - 1)) rel="prev" { "Previous" } }
            span { "Page " (page) " of " (pages) }
            @if page < pages { a href=(to(page + 1)) rel="next" { "Next" } }
        }
    }
}
