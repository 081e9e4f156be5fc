//! The graph page's URL. It holds the whole selection, so each view can be shared, and works without JavaScript.

use super::model::{FoldMode, GraphSelection};
use crate::components::{query, trimmed_param};
use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
pub(crate) struct GraphPageParams {
    pub(super) namespace: Option<String>,
    pub(super) cluster: Option<String>,
    pub(super) q: Option<String>,
    pub(super) focus: Option<String>,
    #[serde(default)]
    fold: FoldMode,
    /// Namespaces, separated by commas.
    open: Option<String>,
}

impl GraphPageParams {
    pub(super) fn selection(&self) -> GraphSelection<'_> {
        GraphSelection {
            focus: Some(trimmed_param(self.focus.as_ref())).filter(|name| !name.is_empty()),
            search: trimmed_param(self.q.as_ref()).to_lowercase(),
            fold: self.fold,
            open: trimmed_param(self.open.as_ref()).split(',').filter(|name| !name.is_empty()).collect(),
        }
    }

    /// The parameters that links set, and the form has no field for.
    pub(super) fn folding(&self) -> [(&'static str, &str); 2] {
        let fold = match self.fold {
            FoldMode::Auto => "",
            FoldMode::All => "all",
            FoldMode::None => "none",
        };
        [("fold", fold), ("open", trimmed_param(self.open.as_ref()))]
    }

    /// This page's URL with some parameters changed. An empty value removes one.
    pub(super) fn url_with(&self, changes: &[(&str, &str)]) -> String {
        let fields = [
            ("namespace", &self.namespace),
            ("cluster", &self.cluster),
            ("q", &self.q),
            ("focus", &self.focus),
        ];
        let current = fields
            .map(|(name, value)| (name, trimmed_param(value.as_ref())))
            .into_iter()
            .chain(self.folding());
        let changed = |name| changes.iter().find(|change| change.0 == name).map(|change| change.1);
        format!("/ui/graph{}", query(current.map(|(name, value)| (name, changed(name).or(Some(value))))))
    }

    /// The URL that opens a folded namespace, or folds an open one.
    pub(super) fn toggle_url(&self, namespace: &str) -> String {
        let open = &self.selection().open ^ &[namespace].into();
        self.url_with(&[("open", &Vec::from_iter(open).join(","))])
    }
}
