//! The state of the manifest directory: each file's last content, and the changes since.
//!
//! Each object belongs to one file. If several describe it, the first by file name wins and the others are reported.

mod deleted;

use super::documents::{
    DocumentSubject, LocatedDocument, ParsedDocument, RetainedObjects, effective_text, parse,
};
use super::encoding::decode;
use super::last_good::{ManifestBackups, PendingBackups};
use super::mesh;
use super::policies::{check_truncation, has_policy, refuse_unsafe_updates};
use super::rejected_denies::{PLACEHOLDER_REASON, is_placeholder, merge_duplicate, placeholders};
use super::scan::{DirectoryListing, list, manifest_name};
use super::{MAX_DOCUMENTS, MAX_FILES, MAX_FOLDERS, MAX_MANIFEST_BYTES};
use crate::{ProblemOutcome, SourceEvent, SourceProblem};
use sealane_agent_model::index::{FieldError, IndexChange, IndexedObject, IndexedObjectKey};
use sealane_runtime::error_text::describe_io_error;
use sealane_runtime::file;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Inode, size and modification time, to detect a change without reading the file.
type FileStamp = (u64, u64, i64, i64);

#[derive(Debug, Default)]
struct ManifestFileState {
    /// The inode, size and modification time at the last read; for a symlink, those of its target. `None` if the file does
    /// not exist.
    stamp: Option<FileStamp>,
    /// Whether the file is a symlink. No notification reports changes to its target.
    is_link: bool,
    /// Since when the file has been missing or empty. Its content applies until the grace period ends.
    missing_since: Option<Instant>,
    parts: BTreeMap<IndexedObjectKey, IndexedObject>,
    /// The number of the document (from 1) that describes each object.
    documents: BTreeMap<IndexedObjectKey, usize>,
    problems: Vec<SourceProblem>,
    /// The file's last text without errors, if it has an AccessPolicy. Used to detect truncation.
    policy_text: Option<String>,
    /// Whether the whole file was rejected.
    is_refused: bool,
}

/// The state of the manifest directory at its last read.
#[derive(Debug)]
pub struct ManifestDirectory {
    directory: PathBuf,
    /// Whether subdirectories are also read.
    with_subfolders: bool,
    /// The subfolders that are read.
    folders: BTreeSet<PathBuf>,
    /// The paths that cannot be listed or named, with the reasons.
    unlisted: BTreeMap<String, String>,
    files: BTreeMap<String, ManifestFileState>,
    /// Deleted files whose AccessPolicies may still apply.
    deleted_with_policies: BTreeSet<String>,
    /// Symlinks whose target changed since the last read, with the target's inode, size and modification time at the last
    /// check.
    changed_links: BTreeMap<String, Option<FileStamp>>,
    /// How long a file must be missing to count as deleted. It is zero unless the watch loop runs, which checks missing
    /// files again later.
    pub(super) deletion_grace_period: Duration,
    /// The files that describe each object. The first one wins.
    owners: BTreeMap<IndexedObjectKey, BTreeSet<String>>,
    sent: BTreeMap<IndexedObjectKey, IndexedObject>,
    sent_problems: Option<Vec<SourceProblem>>,
    /// Whether the manifest errors may have changed since they were last sent to the agent.
    problems_changed: bool,
    /// The limit on the number of files.
    pub(super) max_files: usize,
    /// The first file that was skipped because of `max_files`.
    first_skipped: Option<String>,
    changed: BTreeSet<IndexedObjectKey>,
    backups: Option<ManifestBackups>,
    /// The manifest files that a previous agent process backed up and this one has not read yet.
    unread_backups: BTreeSet<String>,
    /// The backups waiting to be written.
    pending_backups: PendingBackups,
    /// The backups being written right now.
    writing: Weak<PendingBackups>,
}

impl ManifestDirectory {
    /// Creates the state of a directory that was not read yet.
    #[must_use]
    pub fn new(directory: PathBuf) -> Self {
        ManifestDirectory {
            // Make the path absolute, because file system notifications use absolute paths.
            directory: std::path::absolute(&directory).unwrap_or(directory),
            with_subfolders: false,
            folders: BTreeSet::new(),
            unlisted: BTreeMap::new(),
            files: BTreeMap::new(),
            deleted_with_policies: BTreeSet::new(),
            changed_links: BTreeMap::new(),
            deletion_grace_period: Duration::ZERO,
            owners: BTreeMap::new(),
            sent: BTreeMap::new(),
            sent_problems: None,
            problems_changed: true,
            max_files: MAX_FILES,
            first_skipped: None,
            changed: BTreeSet::new(),
            backups: None,
            unread_backups: BTreeSet::new(),
            pending_backups: PendingBackups::new(),
            writing: Weak::new(),
        }
    }

    /// Makes the agent also read manifests in the directory's subfolders.
    #[must_use]
    pub fn with_subfolders(self) -> Self {
        ManifestDirectory { with_subfolders: true, ..self }
    }

    /// Keeps backups of the files' last valid content in `directory`, and uses those of the previous process.
    ///
    /// # Errors
    /// Fails if that directory is unusable.
    pub fn with_backups(self, directory: PathBuf) -> io::Result<Self> {
        let (backups, names) = ManifestBackups::open(directory)?;
        Ok(ManifestDirectory { backups: Some(backups), unread_backups: names, ..self })
    }

    /// The manifest directory.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The subfolders that are read; `None` if recursion is off.
    pub(super) fn folders(&self) -> Option<&BTreeSet<PathBuf>> {
        self.with_subfolders.then_some(&self.folders)
    }

    /// Reads every changed file, and drops those that are gone.
    ///
    /// # Errors
    /// Fails without any change if the directory cannot be listed.
    pub fn scan(&mut self) -> Result<(), String> {
        let listing = list(&self.directory, self.with_subfolders.then_some(MAX_FOLDERS));
        let listing = listing
            .map_err(|e| format!("cannot list {}: {}", self.directory.display(), describe_io_error(&e)))?;
        let DirectoryListing { mut names, folders, unlisted } = listing;
        // Do not treat known manifest files as deleted just because their folder cannot be listed.
        let is_hidden = |name: &String| unlisted.keys().any(|folder| Path::new(name).starts_with(folder));
        names.extend(self.files.keys().chain(&self.unread_backups).filter(|name| is_hidden(name)).cloned());
        self.problems_changed |= self.unlisted != unlisted;
        (self.folders, self.unlisted) = (folders, unlisted);
        let gone: Vec<String> = self.files.keys().filter(|n| !names.contains(*n)).cloned().collect();
        // Known files, including those that a previous process backed up, take precedence over new files at the `max_files`
        // limit.
        let is_known = |name: &String| self.files.contains_key(name) || self.unread_backups.contains(name);
        let (existing, new): (Vec<String>, Vec<String>) = names.into_iter().partition(is_known);
        let mut wanted = existing.into_iter().chain(new);
        let read: Vec<String> = wanted.by_ref().take(self.max_files).collect();
        self.set_first_skipped(wanted.next());
        // Process deleted files first, so that new files fit within the `max_files` limit.
        for name in gone.into_iter().chain(read) {
            let path = self.directory.join(&name);
            let stamp = std::fs::metadata(&path).ok().as_ref().map(stamp);
            let is_changed = |file: &ManifestFileState| file.stamp != stamp || file.missing_since.is_some();
            if stamp.is_none() || self.files.get(&name).is_none_or(is_changed) {
                self.read(&path);
            }
        }
        // A file that the previous process backed up, but that this scan did not find, has been deleted.
        for name in std::mem::take(&mut self.unread_backups) {
            let copy = self.load_backup(&name);
            self.delete(name, copy.unwrap_or_default());
        }
        Ok(())
    }

    /// The symlinks whose target has changed. A target must have the same inode, size and modification time in two checks,
    /// since it may be mid-write. An empty target waits longer, since its writer may have just begun.
    pub(super) fn changed_links(&mut self) -> BTreeSet<PathBuf> {
        let before = std::mem::take(&mut self.changed_links);
        let mut settled = BTreeSet::new();
        for (name, file) in self.files.iter().filter(|(_, file)| file.is_link) {
            let path = self.directory.join(name);
            let now = std::fs::metadata(&path).ok().as_ref().map(stamp);
            if now == file.stamp {
                continue;
            }
            let is_empty = now.is_some_and(|(_, size, ..)| size == 0);
            if before.get(name) == Some(&now) && !is_empty {
                settled.insert(path);
            } else {
                self.changed_links.insert(name.clone(), now);
            }
        }
        settled
    }

    /// Records that a file was deleted or renamed away. A replacement is read once it is complete.
    pub(super) fn mark_missing(&mut self, path: &Path) {
        if let Some(name) = self.name(path) {
            self.is_in_grace_period(&name);
        }
    }

    /// The files that have been missing for the grace period, except those being rewritten.
    pub(super) fn deleted(&self) -> BTreeSet<PathBuf> {
        let is_due = |file: &ManifestFileState| {
            file.missing_since.is_some_and(|since| since.elapsed() >= self.deletion_grace_period)
        };
        let due = self
            .files
            .iter()
            .filter(|(name, file)| is_due(file) && !self.deleted_with_policies.contains(*name));
        let due = due.map(|(name, _)| self.directory.join(name));
        let is_being_written =
            |path: &PathBuf| path.symlink_metadata().is_ok_and(|found| found.is_file() && found.len() > 0);
        due.filter(|path| !is_being_written(path)).collect()
    }

    /// Restarts the deletion grace period of missing files: a directory that just reappeared may still be receiving its
    /// files.
    pub(super) fn restart_grace_periods(&mut self) {
        for file in self.files.values_mut() {
            file.missing_since = file.missing_since.map(|_| Instant::now());
        }
    }

    /// Marks a file as missing. Returns whether it still applies, because it may be about to be rewritten.
    fn is_in_grace_period(&mut self, name: &str) -> bool {
        let Some(file) = self.files.get_mut(name) else { return false };
        if file.missing_since.is_none() {
            // If another file describes the same object, its definition applies immediately, without waiting for the
            // deletion grace period.
            let is_shared =
                |key: &IndexedObjectKey| self.owners.get(key).is_some_and(|owners| owners.len() > 1);
            self.problems_changed |= file.parts.keys().any(is_shared);
            self.changed.extend(file.parts.keys().cloned());
        }
        file.missing_since.get_or_insert_with(Instant::now).elapsed() < self.deletion_grace_period
    }

    fn is_missing(&self, name: &str) -> bool {
        self.files.get(name).is_some_and(|file| file.missing_since.is_some())
    }

    /// The file whose definition of an object applies: the first of `owners` that exists, or else the first.
    fn effective_owner<'a>(&self, owners: &'a BTreeSet<String>) -> Option<&'a String> {
        owners.iter().find(|&owner| !self.is_missing(owner)).or_else(|| owners.first())
    }

    fn effective_object(&self, key: &IndexedObjectKey) -> Option<IndexedObject> {
        let owners = self.owners.get(key)?;
        let version = |name: &String| self.files.get(name)?.parts.get(key);
        let others = owners.iter().filter(|name| !self.is_missing(name)).skip(1).filter_map(version);
        Some(others.fold(version(self.effective_owner(owners)?)?.clone(), merge_duplicate))
    }

    /// A manifest's name, which is its path relative to the directory.
    fn name(&self, path: &Path) -> Option<String> {
        let path = path.strip_prefix(&self.directory).ok()?;
        manifest_name(path).filter(|_| self.with_subfolders || path.components().count() == 1)
    }

    /// Rereads one file. Ignores files whose name is not that of a manifest.
    pub fn read(&mut self, path: &Path) {
        let Some(name) = self.name(path) else { return };
        let is_link = std::fs::symlink_metadata(path).is_ok_and(|found| found.is_symlink());
        let metadata_result = std::fs::metadata(path);
        if !is_link && is_missing_or_empty(&metadata_result) && self.is_in_grace_period(&name) {
            return;
        }
        let before = self.remove_file(&name);
        match &metadata_result {
            // A dangling symlink does not count as deleted.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !is_link => {
                return self.delete(name, before.unwrap_or_default());
            }
            Ok(metadata) if metadata.is_dir() => return,
            _ if before.is_none() && !self.has_capacity() => {
                let first = self.first_skipped.clone().unwrap_or(name);
                return self.set_first_skipped(Some(first));
            }
            _ => {}
        }
        let stamp = metadata_result.as_ref().ok().map(stamp);
        let read = match metadata_result {
            // Read only regular files: opening a pipe could block forever.
            Ok(found) if !found.is_file() => Err("is no regular file".to_owned()),
            Ok(found) if found.len() > MAX_MANIFEST_BYTES => {
                Err(format!("is larger than {} MiB: split it into several files", MAX_MANIFEST_BYTES >> 20))
            }
            Ok(_) => file::read(path, MAX_MANIFEST_BYTES).map_err(|e| e.to_string()),
            Err(error) if is_link => {
                Err(format!("is a symlink to a file that cannot be read: {}", describe_io_error(&error)))
            }
            Err(error) => Err(format!("cannot be read: {}", describe_io_error(&error))),
        };
        let text = read.map(decode);
        let after = |before: ManifestFileState| ManifestFileState {
            stamp,
            ..updated(&name, text.as_deref(), before, MAX_DOCUMENTS)
        };
        let mut file = after(before.unwrap_or_default());
        // Load the file's backup from the previous run if needed: an AccessPolicy's validity depends on its previous
        // version, and a truncated file may have lost a policy.
        let may_be_truncated = |text: &String| !text.ends_with('\n') || file.parts.is_empty();
        let needs_copy =
            !file.problems.is_empty() || has_policy(&file.parts) || text.as_ref().is_ok_and(may_be_truncated);
        if self.unread_backups.remove(&name) && needs_copy {
            file = self.load_backup(&name).map_or(file, after);
        }
        match text {
            Ok(text) if file.problems.is_empty() => self.queue_backup(name.clone(), Some(text)),
            Ok(text) if !file.is_refused => self.queue_partial_backup(&name, &text, &file.parts),
            _ => {}
        }
        self.insert_file(name, ManifestFileState { is_link, ..file });
    }

    /// Parses the backup of a manifest file into that file's state; `None` without a backup.
    fn load_backup(&self, name: &str) -> Option<ManifestFileState> {
        let copy = self.backups.as_ref()?.text(name)?;
        // A backup has the file's current objects plus the last valid versions of its invalid ones, so the limit on
        // documents per file does not apply.
        Some(updated(name, Ok(&copy), ManifestFileState::default(), usize::MAX))
    }

    fn queue_backup(&mut self, name: String, text: Option<String>) {
        if self.backups.is_some() {
            self.pending_backups.insert(name, text);
        }
    }

    fn queue_partial_backup(
        &mut self,
        name: &str,
        text: &str,
        parts: &BTreeMap<IndexedObjectKey, IndexedObject>,
    ) {
        let Some(backups) = &self.backups else { return };
        let written = || match self.writing.upgrade().and_then(|writing| writing.get(name).cloned()) {
            Some(before) => before,
            None => backups.text(name),
        };
        let before = self.pending_backups.get(name).cloned().unwrap_or_else(written).unwrap_or_default();
        if let Some(text) = effective_text(text, &before, parts) {
            self.queue_backup(name.to_owned(), Some(text));
        }
    }

    /// A job that writes the pending backups. Run it off the update path, since it does file I/O.
    pub fn backup_job(&mut self) -> Option<impl FnOnce() + Send + 'static> {
        let due = Arc::new(std::mem::take(&mut self.pending_backups));
        let backups = self.backups.clone().filter(|_| !due.is_empty())?;
        self.writing = Arc::downgrade(&due);
        Some(move || backups.write(&due))
    }

    fn has_capacity(&self) -> bool {
        self.files.len() < self.max_files
    }

    /// Whether a file that was skipped because of `max_files` can be read now.
    pub(super) fn has_capacity_again(&self) -> bool {
        self.first_skipped.is_some() && self.has_capacity()
    }

    fn set_first_skipped(&mut self, unread: Option<String>) {
        self.problems_changed |= self.first_skipped != unread;
        self.first_skipped = unread;
    }

    /// Removes a file and its ownership of objects.
    fn remove_file(&mut self, name: &str) -> Option<ManifestFileState> {
        let file = self.files.remove(name)?;
        self.deleted_with_policies.remove(name);
        self.problems_changed |= !file.problems.is_empty();
        for key in file.parts.keys() {
            if let Some(owners) = self.owners.get_mut(key) {
                self.problems_changed |= owners.len() > 1;
                owners.remove(name);
                if owners.is_empty() {
                    self.owners.remove(key);
                }
            }
        }
        self.changed.extend(file.parts.keys().cloned());
        Some(file)
    }

    fn insert_file(&mut self, name: String, file: ManifestFileState) {
        self.problems_changed |= !file.problems.is_empty();
        for key in file.parts.keys() {
            let owners = self.owners.entry(key.clone()).or_default();
            owners.insert(name.clone());
            self.problems_changed |= owners.len() > 1;
        }
        self.changed.extend(file.parts.keys().cloned());
        self.files.insert(name, file);
    }

    /// The changes since the last call, as events. Includes the problems only if they changed.
    pub fn take_events(&mut self) -> Vec<SourceEvent> {
        self.release_deleted_policies();
        let mut changes = Vec::new();
        for key in std::mem::take(&mut self.changed) {
            let now = self.effective_object(&key);
            if self.sent.get(&key) == now.as_ref() {
                continue;
            }
            let lacks_port = |part: &IndexedObject| mesh::missing_inbound_port(part, &self.sent).is_some();
            let affects_problems = matches!(key, IndexedObjectKey::Namespace(_))
                || self.sent.get(&key).into_iter().chain(&now).any(lacks_port);
            self.problems_changed |= affects_problems;
            match now {
                Some(part) => {
                    self.sent.insert(key, part.clone());
                    changes.push(IndexChange::Put(part));
                }
                None => {
                    self.sent.remove(&key);
                    changes.push(IndexChange::Remove(key));
                }
            }
        }
        let mut events = Vec::new();
        if !changes.is_empty() {
            events.push(SourceEvent::Changed(changes));
        }
        if std::mem::take(&mut self.problems_changed) {
            let problems = self.problems();
            if self.sent_problems.as_ref() != Some(&problems) {
                self.log_new(&problems);
                self.sent_problems = Some(problems.clone());
                events.push(SourceEvent::Problems(problems));
            }
        }
        events
    }

    fn log_new(&self, problems: &[SourceProblem]) {
        let previous = self.sent_problems.as_deref().unwrap_or_default();
        for p in problems.iter().filter(|p| !previous.contains(p)) {
            let (file, document, object, field, reason) =
                (&p.file, p.document, &p.object, &p.field, &p.reason);
            let what = match p.outcome {
                ProblemOutcome::Refused => "invalid manifest: its last valid version stays in effect",
                ProblemOutcome::Unused => "invalid manifest: its object has no earlier valid version",
                ProblemOutcome::LeftOut | ProblemOutcome::PolicyInvalid => {
                    "an invalid part of a manifest is ignored"
                }
            };
            tracing::warn!(file, document, object, field, reason, "{what}");
        }
    }

    fn problems(&self) -> Vec<SourceProblem> {
        let mut problems: Vec<SourceProblem> =
            self.files.values().flat_map(|f| f.problems.iter().cloned()).collect();
        let part =
            |file: &String, key: &IndexedObjectKey| self.files.get(file).and_then(|file| file.parts.get(key));
        for (key, owners) in self.owners.iter().filter(|(_, owners)| owners.len() > 1) {
            let Some(first) = self.effective_owner(owners) else { continue };
            let others = owners.iter().filter(|&other| other != first && !self.is_missing(other));
            // Do not report an object that several files define identically: many files include their Namespace.
            for other in others.filter(|&other| part(other, key) != part(first, key)) {
                let reason = format!("it is also defined in {first}, which takes precedence");
                let document = self.files.get(other).and_then(|file| file.documents.get(key));
                problems.push(SourceProblem {
                    document: document.copied().unwrap_or_default(),
                    object: Some(key.to_string()),
                    service: key.service().cloned(),
                    outcome: ProblemOutcome::LeftOut,
                    ..file_problem(other, reason)
                });
            }
        }
        problems.extend(self.sent.values().filter_map(|object| self.inbound_port_problem(object)));
        problems.extend(self.unlisted.iter().map(|(path, reason)| file_problem(path, reason.clone())));
        if let Some(name) = &self.first_skipped {
            let reason = format!(
                "is ignored, like all other new files, because the directory holds more than {} files: put \
                 several objects into one file",
                self.max_files
            );
            problems.push(file_problem(name, reason));
        }
        problems.sort();
        problems
    }

    /// The problem of a Pod that a label asks to mesh, but that has no inbound port. The label may be in another file.
    fn inbound_port_problem(&self, object: &IndexedObject) -> Option<SourceProblem> {
        let FieldError { field, reason, .. } = mesh::missing_inbound_port(object, &self.sent)?;
        let key = object.key();
        let name = self.effective_owner(self.owners.get(&key)?)?;
        Some(SourceProblem {
            document: self.files.get(name)?.documents.get(&key).copied().unwrap_or_default(),
            object: Some(key.to_string()),
            field,
            outcome: ProblemOutcome::LeftOut,
            ..file_problem(name, reason)
        })
    }
}

/// A file's state after a reread. If the whole file is unusable, its objects stay as they were.
fn updated(
    name: &str,
    text: Result<&str, &String>,
    mut before: ManifestFileState,
    limit: usize,
) -> ManifestFileState {
    let read = text.map_err(String::clone).and_then(|text| {
        check_truncation(text, before.policy_text.as_deref())?;
        Ok((text, parse(name, text, limit)?))
    });
    let (text, documents) = match read {
        Ok(read) => read,
        Err(reason) => {
            let ManifestFileState { parts, policy_text, .. } = before;
            return ManifestFileState {
                parts,
                policy_text,
                problems: vec![file_problem(name, reason)],
                is_refused: true,
                ..ManifestFileState::default()
            };
        }
    };
    before.parts.retain(|key, _| !is_placeholder(key));
    let mut file = parsed(name, documents, before.parts);
    if has_policy(&file.parts) {
        file.policy_text =
            before.policy_text.filter(|_| !file.problems.is_empty()).or_else(|| Some(text.to_owned()));
    }
    if !file.problems.is_empty() {
        for (document, policy) in placeholders(name, text, &file.parts) {
            file.problems.push(SourceProblem {
                document,
                object: Some(policy.key().to_string()),
                outcome: ProblemOutcome::LeftOut,
                ..file_problem(name, PLACEHOLDER_REASON.to_owned())
            });
            file.parts.insert(policy.key(), policy);
        }
    }
    file
}

/// Builds a file's state from its documents. An object with an invalid document keeps its last valid version. A document
/// without a kind retains all objects of its name, and one without a name too retains all of the file's.
fn parsed(
    name: &str,
    mut documents: Vec<LocatedDocument>,
    before: BTreeMap<IndexedObjectKey, IndexedObject>,
) -> ManifestFileState {
    let mut file = ManifestFileState::default();
    let mut keep = RetainedObjects::default();
    refuse_unsafe_updates(&mut documents, &before);
    for (at, within, document) in documents {
        let problem = |object: Option<String>, service, error: FieldError, outcome| {
            let (reason, field) = (error.message(), error.field);
            let dot = if within.is_empty() || field.is_empty() { "" } else { "." };
            let (file, field) = (name.to_owned(), format!("{within}{dot}{field}"));
            SourceProblem { file, document: at, object, service, field, reason, outcome }
        };
        match refuse_unknown_mesh_label(document, &before) {
            ParsedDocument::Valid(part, field_errors) => {
                let (object, service) = (part.key().to_string(), part.service());
                let to_problem = |flaw: FieldError| {
                    let outcome = ProblemOutcome::of_field(&flaw);
                    problem(Some(object.clone()), service.clone(), flaw, outcome)
                };
                match file.parts.entry(part.key()) {
                    Entry::Occupied(first) if *first.get() == part => {}
                    Entry::Occupied(_) => {
                        let twice = FieldError::new(
                            "",
                            "it is defined twice in this file; the agent uses the first definition",
                        );
                        file.problems.push(to_problem(twice));
                    }
                    Entry::Vacant(entry) => {
                        file.documents.insert(entry.key().clone(), at);
                        file.problems.extend(field_errors.into_iter().map(to_problem));
                        entry.insert(part);
                    }
                }
            }
            ParsedDocument::Ignored { kind } => {
                tracing::debug!(file = name, document = at, kind, "ignoring a manifest of an unused kind");
            }
            ParsedDocument::Invalid { about, service, field, reason } => {
                keep.add(&about);
                if let DocumentSubject::Object(key) = &about {
                    file.documents.entry(key.clone()).or_insert(at);
                }
                let outcome = match &about {
                    DocumentSubject::Object(key) if !before.contains_key(key) => ProblemOutcome::Unused,
                    DocumentSubject::Other(_) => ProblemOutcome::Unused,
                    DocumentSubject::Object(_) | DocumentSubject::Named(_) | DocumentSubject::Unknown => {
                        ProblemOutcome::Refused
                    }
                };
                let object = match about {
                    DocumentSubject::Object(key) => Some(key.to_string()),
                    DocumentSubject::Other(object) => Some(object),
                    DocumentSubject::Named(_) | DocumentSubject::Unknown => None,
                };
                file.problems.push(problem(object, service, FieldError::new(field, reason), outcome));
            }
        }
    }
    for (key, part) in before {
        if keep.contains(&key) {
            file.parts.entry(key).or_insert(part);
        }
    }
    file
}

/// Rejects a Pod or a Namespace with an unknown value of the mesh label, if it has an earlier valid version. A typo must not
/// take pods out of the mesh.
fn refuse_unknown_mesh_label(
    document: ParsedDocument,
    before: &BTreeMap<IndexedObjectKey, IndexedObject>,
) -> ParsedDocument {
    if let ParsedDocument::Valid(part, _) = &document
        && let Some(FieldError { field, reason, .. }) = mesh::label_error(part)
        && before.get(&part.key()).is_some_and(|earlier| mesh::label_error(earlier).is_none())
    {
        return ParsedDocument::Invalid {
            about: DocumentSubject::Object(part.key()),
            service: None,
            field,
            reason,
        };
    }
    document
}

fn file_problem(file: &str, reason: String) -> SourceProblem {
    let (file, field) = (file.to_owned(), String::new());
    SourceProblem {
        file,
        document: 0,
        object: None,
        service: None,
        field,
        reason,
        outcome: ProblemOutcome::Refused,
    }
}

/// Whether the file is missing or empty.
fn is_missing_or_empty(metadata_result: &io::Result<Metadata>) -> bool {
    match metadata_result {
        Ok(found) => found.is_file() && found.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

fn stamp(metadata: &Metadata) -> FileStamp {
    (metadata.ino(), metadata.size(), metadata.mtime(), metadata.mtime_nsec())
}
