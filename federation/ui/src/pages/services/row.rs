//! Joins the exports, the requests and the problems of each service, for the overview and the services page.

use crate::components::{service, status_badge};
use crate::health::{RequestTotals, ServiceHealth};
use maud::{Markup, html};
use sealane_api::requests::RequestRow;
use sealane_api::{Problem, Service};
use std::cmp::Reverse;
use std::collections::BTreeMap;

pub(crate) struct ServiceRow<'a> {
    /// NAMESPACE/NAME.
    pub(crate) name: String,
    pub(crate) exported: Option<&'a Service>,
    pub(crate) requests: Option<&'a RequestRow>,
    pub(crate) health: ServiceHealth<'a>,
}

impl<'a> ServiceRow<'a> {
    /// Every service that is exported or has requests: the unhealthy ones first, then the busiest.
    pub(crate) fn all(
        exported: &'a [Service],
        requests: &'a [RequestRow],
        problems: &'a [Problem],
    ) -> Vec<Self> {
        let mut joined = BTreeMap::from_iter(
            exported.iter().map(|it| (format!("{}/{}", it.namespace, it.name), (Some(it), None))),
        );
        for row in requests {
            if let Some(name) = &row.labels.service {
                joined.entry(name.clone()).or_default().1 = Some(row);
            }
        }
        let mut rows = Vec::from_iter(joined.into_iter().map(|(name, (exported, requests))| {
            let health = ServiceHealth::of(&name, exported, &RequestTotals::of(requests), problems);
            ServiceRow { name, exported, requests, health }
        }));
        rows.sort_by_key(|row| (row.health.rank(), Reverse(row.requests.map(|it| it.requests))));
        rows
    }

    /// The cells "Service" and "State".
    pub(crate) fn name_and_state(&self) -> Markup {
        html! { th scope="row" { (service(&self.name)) } td { (state(&self.health)) } }
    }
}

pub(crate) fn state(health: &ServiceHealth<'_>) -> Markup {
    match health.caused_by {
        Some(cause) => html! { (status_badge(health.level, "affected")) " " small { "by " (cause) } },
        None => status_badge(health.level, health.label),
    }
}
