//! How much the agent has written, and what keeps it from writing more.

use sealane_core::name::ServiceKey;
use serde::Serialize;
use std::collections::BTreeMap;

/// What came of writing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Outcome {
    /// How many files or objects the agent has written.
    objects: usize,
    /// Files or objects of others, in the places of ours.
    foreign: Vec<String>,
    /// Why the agent cannot write.
    error: Option<String>,
    /// Whether the agent still has to read the addresses that the API server has given to imports, or the doors of gateways.
    pub addresses_awaited: bool,
}

/// The output as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct OutputReport {
    /// How many files are ours.
    pub files: usize,
    /// Files of others where ours should be; they are not touched.
    pub foreign: Vec<String>,
    /// Why it could not be written.
    pub error: Option<String>,
    /// What is wrong with services, as the objects of the cluster show it; the store is told, and `sealane explain` shows it.
    pub troubles: BTreeMap<String, String>,
}

impl Outcome {
    /// Takes what came of the last write, and says whether that is news.
    pub fn written(&mut self, objects: usize, foreign: Vec<String>, error: Option<String>) -> bool {
        let news = (&self.objects, &self.foreign, &self.error) != (&objects, &foreign, &error);
        (self.objects, self.foreign, self.error) = (objects, foreign, error);
        news
    }

    /// Why the agent cannot write; `None` if it can.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Whether addresses and doors are yet to be read. Where they can not be read, the agent does without them.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.addresses_awaited && self.error.is_none()
    }

    /// The part of the output in `/status`. It also shows what is wrong with services.
    #[must_use]
    pub fn report(&self, troubles: &BTreeMap<ServiceKey, String>) -> OutputReport {
        OutputReport {
            files: self.objects,
            foreign: self.foreign.clone(),
            error: self.error.clone(),
            troubles: troubles.iter().map(|(service, why)| (service.to_string(), why.clone())).collect(),
        }
    }
}
