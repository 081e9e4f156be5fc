//! One layer of an image: a tree of files, or an archive that another tool made.

use crate::tar;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::Path;

/// One layer of an image.
#[derive(Debug, Clone)]
pub enum ImageLayer {
    /// A tree of files built in memory.
    Tree(LayerTree),
    /// An existing tar archive, such as a userland from `mmdebstrap`. It is reproducible only if the tool that made it is.
    Tar(Vec<u8>),
}

/// A tree of files, by path without a leading slash. Parent directories are implicit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LayerTree {
    entries: BTreeMap<String, LayerEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum LayerEntry {
    Directory { mode: u32 },
    File { mode: u32, bytes: Vec<u8> },
    Symlink { target: String },
}

impl ImageLayer {
    /// The layer as a tar archive.
    pub(crate) fn to_tar(&self) -> Result<Vec<u8>> {
        match self {
            ImageLayer::Tar(bytes) => Ok(bytes.clone()),
            ImageLayer::Tree(tree) => tree.to_tar(),
        }
    }
}

impl From<LayerTree> for ImageLayer {
    fn from(tree: LayerTree) -> Self {
        ImageLayer::Tree(tree)
    }
}

impl LayerTree {
    /// Creates an empty file tree for an image layer.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a file with the given contents.
    #[must_use]
    pub fn file(mut self, path: &str, mode: u32, bytes: impl Into<Vec<u8>>) -> Self {
        self.put(path, LayerEntry::File { mode, bytes: bytes.into() });
        self
    }

    /// Adds a copy of a local file at `path`.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn copy(self, path: &str, mode: u32, from: &Path) -> Result<Self> {
        let bytes = std::fs::read(from).with_context(|| format!("can not read {}", from.display()))?;
        Ok(self.file(path, mode, bytes))
    }

    /// Adds a directory with an explicit mode.
    #[must_use]
    pub fn directory(mut self, path: &str, mode: u32) -> Self {
        self.put(path, LayerEntry::Directory { mode });
        self
    }

    /// Adds a symbolic link.
    #[must_use]
    pub fn symlink(mut self, path: &str, target: &str) -> Self {
        self.put(path, LayerEntry::Symlink { target: target.to_owned() });
        self
    }

    fn put(&mut self, path: &str, entry: LayerEntry) {
        let path = path.trim_matches('/').to_owned();
        // Create missing parent directories, keeping the mode of existing ones.
        for above in path.match_indices('/').map(|(at, _)| path[..at].to_owned()) {
            self.entries.entry(above).or_insert(LayerEntry::Directory { mode: 0o755 });
        }
        self.entries.insert(path, entry);
    }

    fn to_tar(&self) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut tar = tar::TarWriter::new(&mut bytes);
        for (path, entry) in &self.entries {
            ensure!(!path.is_empty() && !path.split('/').any(|part| part == ".."), "{path:?} is no path");
            match entry {
                LayerEntry::Directory { mode } => tar.directory(path, *mode)?,
                LayerEntry::File { mode, bytes } => tar.file(path, *mode, bytes)?,
                LayerEntry::Symlink { target } => tar.symlink(path, target)?,
            }
        }
        tar.finish()?;
        Ok(bytes)
    }
}
