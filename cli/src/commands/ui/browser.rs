//! Opens the UI's login link in the default browser. Every local user can read a program's arguments, so the browser gets a
//! private file that redirects to the link.

use sealane_runtime::file::{self, FileAccess};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// The program that opens a file in its default application.
const OPEN_COMMAND: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

/// Tries to open the URL in a browser, through a private HTML file that redirects to it. That file exists until the returned
/// temporary directory is dropped. Without a browser, the user opens the printed link.
pub(super) fn open(url: &str) -> Option<TempDir> {
    let has_screen = ["DISPLAY", "WAYLAND_DISPLAY"].iter().any(|name| std::env::var_os(name).is_some());
    if !has_screen && !cfg!(target_os = "macos") {
        return None;
    }
    let directory = tempfile::tempdir().ok()?;
    let path = directory.path().join("sealane.html");
    file::write(&path, page(url).as_bytes(), FileAccess::Private).ok()?;
    let mut opener = Command::new(OPEN_COMMAND);
    opener.arg(&path).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    match opener.spawn() {
        Ok(mut child) => {
            // Wait in a thread: the opener may run as long as the browser.
            std::thread::spawn(move || child.wait());
            Some(directory)
        }
        Err(error) => {
            tracing::info!(%error, "cannot open a browser");
            None
        }
    }
}

fn page(url: &str) -> String {
    format!(
        "<!DOCTYPE html><meta charset=\"utf-8\"><title>Sealane</title><meta http-equiv=\"refresh\" \
         content=\"0;url={url}\"><a href=\"{url}\">Show the federation</a>\n"
    )
}
