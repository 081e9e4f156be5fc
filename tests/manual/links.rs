//! Finds broken links in Markdown files, and broken paths of manual pages in all files.

use anyhow::{Context, Result, ensure};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use sealane_lab::interfaces::sources::without_tests;
use sealane_lab::repository::root;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

/// The fixtures of released versions. They keep the paths of their time.
const RELEASED_FIXTURES: &str = "tests/released/";

/// The text of each file, by its path from the repository's root. A binary file has an empty text.
type Files = BTreeMap<String, String>;

/// The link targets and the heading anchors of a Markdown file.
#[derive(Default)]
struct Page {
    /// Each link's byte offset and target.
    links: Vec<(usize, String)>,
    anchors: BTreeSet<String>,
}

impl Page {
    fn parse(text: &str) -> Page {
        let (mut page, mut heading) = (Page::default(), None);
        for (event, range) in Parser::new_ext(text, Options::ENABLE_TABLES).into_offset_iter() {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push((range.start, dest_url.into_string()));
                }
                Event::Start(Tag::Heading { .. }) => heading = Some(String::new()),
                Event::Text(part) | Event::Code(part) => {
                    if let Some(heading) = &mut heading {
                        heading.push_str(&part);
                    }
                }
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&heading.take().unwrap_or_default()),
                _ => {}
            }
        }
        page
    }

    /// Adds a heading's anchor. Like GitHub, appends `-1`, `-2` and so on if the heading is repeated.
    fn add_anchor(&mut self, heading: &str) {
        let base = anchor(heading);
        let (mut candidate, mut repeats) = (base.clone(), 0);
        while !self.anchors.insert(candidate) {
            repeats += 1;
            candidate = format!("{base}-{repeats}");
        }
    }
}

/// The anchor that GitHub gives to a heading.
pub(super) fn anchor(heading: &str) -> String {
    let is_kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    heading.to_lowercase().chars().filter(is_kept).collect::<String>().replace(' ', "-")
}

/// Reads the files that git tracks, and new files that it does not ignore.
fn repository_files(root: &Path) -> Result<Files> {
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let output = Command::new("git").current_dir(root).args(list).output().context("cannot run git")?;
    ensure!(output.status.success(), "git ls-files: {}", String::from_utf8_lossy(&output.stderr));
    let mut files = Files::new();
    for path in String::from_utf8(output.stdout)?.split('\0').filter(|path| root.join(path).is_file()) {
        let bytes = std::fs::read(root.join(path)).with_context(|| format!("cannot read {path}"))?;
        files.insert(path.to_owned(), String::from_utf8(bytes).unwrap_or_default());
    }
    Ok(files)
}

/// Lists each broken link as `FILE:LINE: TARGET: REASON`.
fn broken_links(files: &Files) -> Vec<String> {
    let markdown = files.iter().filter(|(path, _)| path.ends_with(".md"));
    let pages: BTreeMap<&str, Page> =
        markdown.map(|(path, text)| (path.as_str(), Page::parse(text))).collect();
    let mut broken = Vec::new();
    for (path, text) in files {
        let mut check = |offset: usize, from: &str, target: &str| {
            if let Err(reason) = check_target(files, &pages, from, target) {
                let line = text[..offset].matches('\n').count() + 1;
                broken.push(format!("{path}:{line}: {target}: {reason}"));
            }
        };
        if let Some(page) = pages.get(path.as_str()) {
            let relative = page.links.iter().filter(|(_, target)| !target.contains(':'));
            relative.for_each(|(offset, target)| check(*offset, path, target));
        } else if path.starts_with(RELEASED_FIXTURES) {
            continue;
        }
        manual_paths(without_tests(text)).for_each(|(offset, target)| check(offset, "", target));
    }
    broken
}

/// Checks that a link in the file `from` leads to a file or directory, and that a page has the link's anchor.
fn check_target(
    files: &Files,
    pages: &BTreeMap<&str, Page>,
    from: &str,
    target: &str,
) -> Result<(), &'static str> {
    let (relative, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = resolve(from, relative).ok_or("outside the repository")?;
    let directory = format!("{path}/");
    let is_directory = || path.is_empty() || files.keys().any(|file| file.starts_with(&directory));
    if !files.contains_key(&path) && !is_directory() {
        return Err("no such file");
    }
    match pages.get(path.as_str()) {
        Some(page) if !anchor.is_empty() && !page.anchors.contains(anchor) => Err("no such heading"),
        _ => Ok(()),
    }
}

/// Resolves a path that is relative to the file `from`. Returns `None` if it leaves the repository.
fn resolve(from: &str, relative: &str) -> Option<String> {
    if relative.is_empty() {
        return Some(from.to_owned());
    }
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in relative.split('/') {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().checked_sub(1)?),
            _ => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// Finds the paths of Markdown files below the directory `docs`, with their byte offsets and anchors. Skips URLs.
fn manual_paths(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let is_path = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '-' | '_' | '#');
    text.match_indices("docs/").filter_map(move |(offset, _)| {
        let before = text[..offset].rsplit(|c| !is_path(c)).next()?;
        let target = text[offset..].split(|c| !is_path(c)).next()?.trim_end_matches('.');
        let is_local = !before.starts_with("//") && (before.is_empty() || before.ends_with('/'));
        (is_local && target.split('#').next()?.ends_with(".md")).then_some((offset, target))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(files: &[(&str, &str)]) -> Vec<String> {
        broken_links(&files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect())
    }

    #[test]
    fn no_link_is_broken() -> Result<()> {
        if !root().join(".git").exists() {
            sealane_lab::skip("no_link_is_broken", "the source tree is not a git checkout");
            return Ok(());
        }
        let broken = broken_links(&repository_files(&root())?);
        assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
        Ok(())
    }

    #[test]
    fn markdown_link_needs_its_file_and_heading() {
        let page = "# The `a.b` flag\n## Twice\n## Twice\n```\n# Comment\n[code](none.md)\n```\n\
                    [ok](#the-ab-flag) [ok](a.md#twice-1) [ok](../docs) [ok](https://example.org/none.md)\n\
                    [two\nlines](#comment) ![image](none.png) [up](../../a.md)\n";
        let expected = [
            "docs/a.md:9: #comment: no such heading",
            "docs/a.md:10: none.png: no such file",
            "docs/a.md:10: ../../a.md: outside the repository",
        ];
        assert_eq!(broken(&[("docs/a.md", page)]), expected);
    }

    #[test]
    fn manual_path_in_code_needs_its_page_and_heading() {
        let script = "See docs/a.md#top, docs/a.md#{code} and https://example.org/docs/b.md.\n\
                      See docs/b.md. Or (docs/a.md#end).\n";
        let expected = ["run:2: docs/b.md: no such file", "run:2: docs/a.md#end: no such heading"];
        assert_eq!(broken(&[("docs/a.md", "# Top\n"), ("run", script)]), expected);
    }
}
