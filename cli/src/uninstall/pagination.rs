//! Paginated listing of all objects of a kind.

use super::kinds::only_name;
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result};
use kube::Api;
use kube::api::ListParams;
use kube::core::{ObjectList, Request};
use sealane_agent_k8s::object::LenientObject;
use sealane_core::kind::Kind;

/// The number of objects per page.
pub(super) const PAGE_SIZE: u32 = 500;
/// The maximum number of times that a listing restarts after its continue token has expired.
const MAX_RELISTS: usize = 10;

/// The objects of one page.
pub(super) type ObjectPage = Vec<LenientObject>;

/// Lists the metadata of all objects of a kind, with only one page in memory.
pub(super) struct PagedList<'a> {
    api: &'a Api<LenientObject>,
    kind: Kind,
    label: Option<String>,
    /// The continue token of the next page; `None` after the last one.
    next: Option<String>,
    relists: usize,
}

impl<'a> PagedList<'a> {
    pub(super) fn new(api: &'a Api<LenientObject>, kind: Kind, label: Option<String>) -> Self {
        PagedList { api, kind, label, next: Some(String::new()), relists: 0 }
    }

    pub(super) async fn next(&mut self) -> Result<Option<ObjectPage>> {
        while let Some(token) = self.next.take() {
            let params = ListParams {
                label_selector: self.label.clone(),
                field_selector: only_name(self.kind).map(|name| format!("metadata.name={name}")),
                limit: Some(PAGE_SIZE),
                continue_token: Some(token.clone()).filter(|t| !t.is_empty()),
                ..ListParams::default()
            };
            let request = Request::new(self.api.resource_url()).list_metadata(&params)?;
            let client = self.api.clone().into_client();
            match with_api_timeout(client.request::<ObjectList<LenientObject>>(request)).await {
                Ok(Ok(page)) => {
                    self.next = page.metadata.continue_.filter(|token| !token.is_empty());
                    return Ok(Some(page.items));
                }
                // The continue token has expired, so start over. Objects that were already deleted do not appear again.
                Ok(Err(kube::Error::Api(status)))
                    if status.code == 410 && !token.is_empty() && self.relists < MAX_RELISTS =>
                {
                    self.relists += 1;
                    self.next = Some(String::new());
                }
                answer => {
                    answer
                        .and_then(|a| a.map_err(Into::into))
                        .with_context(|| format!("cannot list {}", self.kind.plural()))?;
                }
            }
        }
        Ok(None)
    }
}
