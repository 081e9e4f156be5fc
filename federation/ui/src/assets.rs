//! Static assets: stylesheet, script and icon. They are embedded in the binary and served under their content hash, so
//! browsers fetch each once.

use super::api_client::Pages;
use axum::Router;
use axum::extract::RawQuery;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use std::fmt::Write;
use std::sync::LazyLock;

pub(super) static STYLE: Asset = Asset {
    path: "/ui/sealane.css",
    kind: "text/css; charset=utf-8",
    text: include_str!("sealane.css"),
    hash: LazyLock::new(|| hash(include_str!("sealane.css"))),
};
pub(super) static SCRIPT: Asset = Asset {
    path: "/ui/sealane.js",
    kind: "text/javascript; charset=utf-8",
    text: include_str!("sealane.js"),
    hash: LazyLock::new(|| hash(include_str!("sealane.js"))),
};
pub(super) static ICON: Asset = Asset {
    path: "/ui/icon.svg",
    kind: "image/svg+xml",
    text: include_str!("icon.svg"),
    hash: LazyLock::new(|| hash(include_str!("icon.svg"))),
};

/// An embedded static file.
pub(super) struct Asset {
    path: &'static str,
    kind: &'static str,
    text: &'static str,
    hash: LazyLock<String>,
}

fn hash(text: &str) -> String {
    sealane_trust::sha256(text.as_bytes())[..8].iter().fold(String::new(), |mut hash, byte| {
        // Infallible: writing to a String cannot fail.
        let _ = write!(hash, "{byte:02x}");
        hash
    })
}

impl Asset {
    /// Returns the asset's URL, including its content hash.
    pub(super) fn url(&self) -> String {
        format!("{}?{}", self.path, *self.hash)
    }

    /// Builds the response, which is cacheable only if the requested hash matches. During a rolling upgrade, a page from one
    /// server may request its assets from another.
    fn answer(&self, asked: Option<&str>) -> Response {
        let is_same = asked == Some(self.hash.as_str());
        let keep = if is_same { "public, max-age=31536000, immutable" } else { "no-store" };
        let headers = [(CONTENT_TYPE, self.kind), (CACHE_CONTROL, keep), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
        (headers, self.text).into_response()
    }
}

/// Returns the asset routes. They need no authentication, because the assets hold no federation data.
pub(super) fn router() -> Router<Pages> {
    let route = |asset: &'static Asset| {
        get(move |RawQuery(asked): RawQuery| async move { asset.answer(asked.as_deref()) })
    };
    Router::new()
        .route(STYLE.path, route(&STYLE))
        .route(SCRIPT.path, route(&SCRIPT))
        .route(ICON.path, route(&ICON))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_kept_under_its_own_hash_alone() {
        let keep = |asked| STYLE.answer(asked).headers()[CACHE_CONTROL].to_str().unwrap().to_owned();
        let url = STYLE.url();
        let (path, hash) = url.split_once('?').unwrap();
        assert_eq!((path, hash.len()), ("/ui/sealane.css", 16));
        assert!(keep(Some(hash)).contains("immutable"));
        assert_eq!((keep(None), keep(Some("0"))), ("no-store".to_owned(), "no-store".to_owned()));
    }

    #[test]
    fn the_files_name_nothing_elsewhere() {
        for asset in [&STYLE, &SCRIPT, &ICON] {
            let text = asset.text.replace("http://www.w3.org/2000/svg", "");
            assert!(!text.contains("http://") && !text.contains("https://"), "{}", asset.path);
        }
    }
}
