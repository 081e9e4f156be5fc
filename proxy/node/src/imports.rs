//! The node's one copy of the cluster's imports. A worker asks for it only if it cannot reach an agent.

use anyhow::{Context, Result};
use prost::Message;
use rustix::fs::{MemfdFlags, memfd_create};
use sealane_proto::agent::v1::{ImportItems, NodeImports};
use sealane_runtime::file::{self, FileAccess};
use sealane_runtime::watch_ext;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;
use tokio::sync::watch;

/// The saved copy, so that a restarted supervisor needs no agent.
const IMPORTS_FILE: &str = "imports.pb";
/// The size limit of the file, and of a message from the agent.
pub(crate) const MAX_IMPORTS_BYTES: usize = 64 << 20;
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct ImportStore {
    path: PathBuf,
    /// `None` until an agent has sent them.
    imports: watch::Sender<Option<IndexedImports>>,
}

#[derive(Debug, Default)]
struct IndexedImports {
    all: NodeImports,
    /// The names of the imports at each address. It is built at the first query after a change: both rarely happen together.
    by_address: OnceLock<BTreeMap<Vec<u8>, Vec<String>>>,
}

impl IndexedImports {
    fn new(all: NodeImports) -> Self {
        IndexedImports { all, by_address: OnceLock::new() }
    }

    fn items_at(&self, address: &[u8]) -> Vec<Vec<u8>> {
        let by_address = self.by_address.get_or_init(|| {
            let mut index = BTreeMap::<_, Vec<_>>::new();
            for (name, import) in &self.all.upserts {
                import
                    .addresses
                    .iter()
                    .for_each(|at| index.entry(at.clone()).or_default().push(name.clone()));
            }
            index
        });
        let names = by_address.get(address).into_iter().flatten();
        names.filter_map(|name| Some(self.all.upserts.get(name)?.item.clone())).collect()
    }
}

impl ImportStore {
    pub(crate) fn open(directory: &Path) -> Result<Self> {
        let path = directory.join(IMPORTS_FILE);
        let saved = file::read_if_exists(&path, MAX_IMPORTS_BYTES as u64)?;
        let saved = saved.map(|bytes| NodeImports::decode(&bytes[..]).map(IndexedImports::new)).transpose();
        Ok(ImportStore { path, imports: watch::Sender::new(saved.context("the saved imports are damaged")?) })
    }

    /// Takes the first message of a stream.
    pub(crate) fn replace(&self, all: NodeImports) {
        self.imports.send_replace(Some(IndexedImports::new(all)));
    }

    pub(crate) fn update(&self, changes: NodeImports) {
        self.imports.send_modify(|imports| {
            let mut all = imports.take().unwrap_or_default().all;
            changes.deletes.iter().for_each(|name| drop(all.upserts.remove(name)));
            all.upserts.extend(changes.upserts);
            *imports = Some(IndexedImports::new(all));
        });
    }

    /// A file in memory with the [`ImportItems`] at an address; `None` if no agent has sent the imports yet.
    pub(crate) fn items_at(&self, address: &[u8]) -> io::Result<Option<File>> {
        let imports = self.imports.borrow();
        let Some(imports) = imports.as_ref() else { return Ok(None) };
        let items = ImportItems { items: imports.items_at(address) };
        let file = File::from(memfd_create("imports", MemfdFlags::CLOEXEC)?);
        file.write_all_at(&items.encode_to_vec(), 0)?;
        Ok(Some(file))
    }

    fn encode(&self) -> Vec<u8> {
        self.imports.borrow().as_ref().map(|imports| imports.all.encode_to_vec()).unwrap_or_default()
    }

    /// Saves each change, forever.
    pub(crate) async fn run_saver(&self) {
        let mut changes = self.imports.subscribe();
        loop {
            watch_ext::next_change(&mut changes).await;
            if let Err(error) = file::write(&self.path, &self.encode(), FileAccess::Private) {
                tracing::warn!(%error, "cannot save the imports");
            }
            tokio::time::sleep(SAVE_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_proto::agent::v1::NodeImport;
    use std::io::Read;

    fn items_at(store: &ImportStore, address: u8) -> Option<Vec<Vec<u8>>> {
        let mut bytes = Vec::new();
        store.items_at(&[10, 0, 0, address]).unwrap()?.read_to_end(&mut bytes).unwrap();
        Some(ImportItems::decode(&bytes[..]).unwrap().items)
    }

    fn upsert(name: &str, address: u8) -> NodeImports {
        let import = NodeImport { addresses: vec![vec![10, 0, 0, address]], item: name.into() };
        NodeImports { upserts: [(name.to_owned(), import)].into(), deletes: Vec::new() }
    }

    #[tokio::test]
    async fn a_restarted_supervisor_has_the_last_imports() {
        let directory = tempfile::tempdir().unwrap();
        let store = ImportStore::open(directory.path()).unwrap();
        assert_eq!(items_at(&store, 1), None);
        tokio::select! {
            biased;
            () = store.run_saver() => unreachable!(),
            () = async {
                store.replace(upsert("shop/cart", 1));
                store.update(NodeImports { deletes: vec!["shop/cart".to_owned()], ..upsert("shop/till", 2) });
                while !store.path.exists() {
                    tokio::task::yield_now().await;
                }
            } => {}
        }
        let restarted = ImportStore::open(directory.path()).unwrap();
        assert_eq!(
            [1, 2].map(|at| items_at(&restarted, at)),
            [Some(vec![]), Some(vec![b"shop/till".to_vec()])]
        );
    }
}
