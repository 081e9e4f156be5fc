//! Backup locations: a file, the standard streams, or a bucket.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// A backup location, as given on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// `-`: standard output, or standard input.
    Standard,
    /// A local file.
    File(PathBuf),
    /// A bucket, with a path in it.
    Bucket(Bucket),
}

/// A bucket in cloud storage, with a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bucket {
    /// The storage provider.
    pub cloud: Cloud,
    /// The Azure storage account; empty for other providers.
    pub account: String,
    /// The bucket's name; on Azure, the container's.
    pub name: String,
    /// The path in the bucket, without leading or trailing slashes: a folder of backups, or one backup.
    pub path: String,
}

/// The provider of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cloud {
    /// Amazon S3, and S3-compatible stores.
    Aws,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Bucket { cloud, account, name, path } = match self {
            Place::Standard => return f.write_str("-"),
            Place::File(path) => return write!(f, "{}", path.display()),
            Place::Bucket(bucket) => bucket,
        };
        let scheme = match cloud {
            Cloud::Aws => "s3",
            Cloud::Google => "gs",
            Cloud::Azure => "azblob",
        };
        let parts = [account, name, path].into_iter().filter(|part| !part.is_empty());
        write!(f, "{scheme}://{}", parts.map(String::as_str).collect::<Vec<_>>().join("/"))
    }
}

const FORMS: &str =
    "use a file path, `-`, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or azblob://ACCOUNT/CONTAINER/FOLDER";

impl FromStr for Place {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "-" {
            return Ok(Place::Standard);
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return match text.is_empty() {
                true => Err(FORMS.to_owned()),
                false => Ok(Place::File(PathBuf::from(text))),
            };
        };
        let cloud = match scheme {
            "s3" => Cloud::Aws,
            "gs" => Cloud::Google,
            "azblob" => Cloud::Azure,
            _ => return Err(format!("unknown scheme {scheme}://: {FORMS}")),
        };
        let mut parts = rest.trim_end_matches('/').split('/');
        let mut next = || parts.next().filter(|part| !part.is_empty()).map(str::to_owned);
        let account = if cloud == Cloud::Azure { next() } else { Some(String::new()) };
        let (Some(account), Some(name)) = (account, next()) else {
            return Err(format!("the bucket name is missing: {FORMS}"));
        };
        let folders: Vec<&str> = parts.collect();
        if folders.iter().any(|part| matches!(*part, "" | "." | "..")) {
            return Err("the bucket path must not contain empty segments, `.` or `..`".to_owned());
        }
        Ok(Place::Bucket(Bucket { cloud, account, name, path: folders.join("/") }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_a_file_a_stream_or_a_bucket() {
        let place = |text: &str| text.parse::<Place>();
        let bucket = |cloud, account: &str, name: &str, path: &str| {
            let (account, name, path) = (account.to_owned(), name.to_owned(), path.to_owned());
            Ok(Place::Bucket(Bucket { cloud, account, name, path }))
        };
        assert_eq!(place("-"), Ok(Place::Standard));
        assert_eq!(place("a/b.backup"), Ok(Place::File("a/b.backup".into())));
        assert_eq!(place("s3://safe"), bucket(Cloud::Aws, "", "safe", ""));
        assert_eq!(place("s3://safe/a/b/"), bucket(Cloud::Aws, "", "safe", "a/b"));
        assert_eq!(place("gs://safe/a"), bucket(Cloud::Google, "", "safe", "a"));
        assert_eq!(place("azblob://acme/safe/a"), bucket(Cloud::Azure, "acme", "safe", "a"));
        for text in ["-", "a/b.backup", "s3://safe", "gs://safe/a/b", "azblob://acme/safe/a"] {
            assert_eq!(place(text).unwrap().to_string(), text);
        }
        for bad in ["", "s3://", "azblob://acme", "ftp://host/a", "s3://safe//a", "gs://safe/../a"] {
            assert!(place(bad).is_err(), "{bad}");
        }
    }
}
