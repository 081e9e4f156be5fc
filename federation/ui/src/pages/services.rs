//! The services page: all services, unhealthy ones first.

use crate::api_client::{MAX_LISTED_SERVICES, PageApiClient, PageError};
use crate::components::{
    HealthLevel, cluster, comma_separated, count, query, service, status_badge, trimmed_param,
};
use crate::layout::{HtmlPage, NavSection};
use axum::extract::Query;
use maud::{Markup, html};
use sealane_api::{Problem, Problems, Service, Services};
use serde::Deserialize;
use std::sync::Arc;

/// The number of services per page.
const PER_PAGE: usize = 200;
/// The maximum number of exporting clusters named in a row.
const MAX_EXPORTERS_SHOWN: usize = 5;

/// The query parameters of the services page.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct ServicesPageParams {
    q: Option<String>,
    /// The value `trouble` limits the list to unhealthy services.
    show: Option<String>,
    page: Option<String>,
}

/// Serves `/ui/services`.
pub(crate) async fn page(
    client: PageApiClient,
    Query(params): Query<ServicesPageParams>,
) -> Result<HtmlPage, PageError> {
    let (first, problems) = tokio::try_join!(client.services(), client.fetch::<Problems>("problems"))?;
    let services = match first.next {
        Some(_) => filtered(&client, &params, &problems.problems).await?.unwrap_or(first),
        None => first,
    };
    let (freshness, content) =
        (Some(services.freshness.clone()), render(&services, &problems.problems, &params));
    Ok(HtmlPage { title: "Services".to_owned(), section: NavSection::Services, freshness, content })
}

/// Lets the status API apply the page's filters, for a federation with too many services to load. `None` without a filter.
async fn filtered(
    client: &PageApiClient,
    params: &ServicesPageParams,
    problems: &[Problem],
) -> Result<Option<Arc<Services>>, PageError> {
    let search = Some(trimmed_param(params.q.as_ref())).filter(|text| !text.is_empty());
    let degraded = (trimmed_param(params.show.as_ref()) == "trouble").then_some("true");
    if search.or(degraded).is_none() {
        return Ok(None);
    }
    let limit = MAX_LISTED_SERVICES.to_string();
    let filters = query([("limit", Some(limit.as_str())), ("search", search), ("degraded", degraded)]);
    let mut found: Services = client.fetch(&format!("services{filters}")).await?;
    // A service may have a problem although its exports are fine.
    let subjects =
        problems.iter().map(|problem| &problem.subject).filter(|subject| subject.kind == "service");
    let keys = subjects.filter_map(|subject| subject.name.split_once('/')).take(PER_PAGE);
    let (namespaces, names): (Vec<&str>, Vec<&str>) = keys.unzip();
    if degraded.is_some() && !names.is_empty() {
        let (namespaces, names) = (namespaces.join(","), names.join(","));
        let filters = query([
            ("limit", Some(limit.as_str())),
            ("namespace", Some(&namespaces)),
            ("name", Some(&names)),
        ]);
        found.services.extend(client.fetch::<Services>(&format!("services{filters}")).await?.services);
        found
            .services
            .sort_by(|one, other| (&one.namespace, &one.name).cmp(&(&other.namespace, &other.name)));
        found.services.dedup_by(|one, other| (&one.namespace, &one.name) == (&other.namespace, &other.name));
    }
    Ok(Some(Arc::new(found)))
}

/// Returns a service's health level and status label. A problem's code is the label, unless the exports are as bad.
pub(crate) fn service_health<'a>(service: &Service, problems: &'a [Problem]) -> (HealthLevel, &'a str) {
    let of_exports = export_health(service);
    let problem = service
        .worst_problem(problems)
        .map(|problem| (super::problems::health(problem.severity), problem.code.as_str()));
    problem.filter(|(level, _)| *level < of_exports.0).unwrap_or(of_exports)
}

fn export_health(service: &Service) -> (HealthLevel, &'static str) {
    let valid = || service.exports.iter().filter(|export| export.valid);
    match () {
        () if valid().next().is_none() => (HealthLevel::Bad, "no valid export"),
        () if valid().all(|export| export.ready == 0) => (HealthLevel::Bad, "no ready endpoint"),
        () if !service.conflicts.is_empty() => (HealthLevel::Warning, "exports disagree"),
        () if service.exports.iter().any(|export| !export.valid) => {
            (HealthLevel::Warning, "an export is invalid")
        }
        () => (HealthLevel::Good, "serves"),
    }
}

pub(crate) fn render(services: &Services, problems: &[Problem], params: &ServicesPageParams) -> Markup {
    let text = trimmed_param(params.q.as_ref()).to_lowercase();
    let only_trouble = trimmed_param(params.show.as_ref()) == "trouble";
    let holds = |service: &Service| {
        let named = format!("{}/{}", service.namespace, service.name).to_lowercase().contains(&text);
        named || service.exports.iter().any(|export| export.cluster.contains(&text))
    };
    let judged = services.services.iter().map(|service| (service_health(service, problems), service));
    let mut found: Vec<_> = judged
        .filter(|((health, _), service)| (!only_trouble || *health < HealthLevel::Good) && holds(service))
        .collect();
    found.sort_by_key(|((health, _), _)| *health);
    let pages = found.len().div_ceil(PER_PAGE).max(1);
    let page = trimmed_param(params.page.as_ref()).parse::<usize>().unwrap_or(1).clamp(1, pages);
    html! {
        form.filter method="get" action="/ui/services" role="search" {
            label { "Name or exporting cluster " input type="search" name="q" value=(trimmed_param(params.q.as_ref())); }
            label { input type="checkbox" name="show" value="trouble" checked[only_trouble]; " only with trouble" }
            button { "Filter" }
        }
        @if services.next.is_some() {
            p { "Only the first " (MAX_LISTED_SERVICES) " services are listed. Use the filter to find the others." }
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
                tbody { @for (trouble, service) in found.iter().skip((page - 1) * PER_PAGE).take(PER_PAGE) { (service_row(*trouble, service)) } }
            }
        }
        @if pages > 1 { (pagination(params, page, pages)) }
    }
}

fn service_row((health, word): (HealthLevel, &str), it: &Service) -> Markup {
    let sum = |of: fn(&sealane_api::Export) -> u32| it.exports.iter().map(of).fold(0, u32::saturating_add);
    let more = it.exports.len().saturating_sub(MAX_EXPORTERS_SHOWN);
    html! {
        tr {
            th scope="row" { (service(&format!("{}/{}", it.namespace, it.name))) }
            td { (status_badge(health, word)) }
            td.number { (sum(|export| export.ready)) }
            td.number { (sum(|export| export.endpoints)) }
            td {
                (comma_separated(it.exports.iter().take(MAX_EXPORTERS_SHOWN).map(|export| cluster(&export.cluster))))
                @if more > 0 { " and " (more) " more" }
            }
            td.number { (it.importers.len()) }
        }
    }
}

fn pagination(params: &ServicesPageParams, page: usize, pages: usize) -> Markup {
    let to = |page: usize| {
        let (q, show, page) = (params.q.as_deref(), params.show.as_deref(), page.to_string());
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
