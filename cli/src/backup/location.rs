//! Backup locations: a file, the standard streams, or a bucket.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// A backup location, as given on the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupLocation {
    /// `-`: standard output, or standard input.
    Stdio,
    /// A local file.
    File(PathBuf),
    /// A bucket, with a path in it.
    Bucket(BucketUrl),
}

impl BackupLocation {
    /// Whether this is one backup, and not a folder of them.
    #[must_use]
    pub fn is_one_backup(&self) -> bool {
        !matches!(self, BackupLocation::Bucket(bucket) if !super::retention::is_backup(&bucket.path))
    }
}

/// A bucket in cloud storage, with a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketUrl {
    /// The storage provider.
    pub cloud: StorageProvider,
    /// The Azure storage account; empty for other providers.
    pub account: String,
    /// The bucket's name; on Azure, the container's.
    pub name: String,
    /// The path in the bucket, without leading or trailing slashes: a folder of backups, or one backup.
    pub path: String,
}

/// The provider of a bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageProvider {
    /// Amazon S3, and S3-compatible stores.
    Aws,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

impl fmt::Display for BackupLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let BucketUrl { cloud, account, name, path } = match self {
            BackupLocation::Stdio => return f.write_str("-"),
            BackupLocation::File(path) => return write!(f, "{}", path.display()),
            BackupLocation::Bucket(bucket) => bucket,
        };
        let scheme = match cloud {
            StorageProvider::Aws => "s3",
            StorageProvider::Google => "gs",
            StorageProvider::Azure => "azblob",
        };
        let parts = [account, name, path].into_iter().filter(|part| !part.is_empty());
        write!(f, "{scheme}://{}", parts.map(String::as_str).collect::<Vec<_>>().join("/"))
    }
}

const USAGE_HINT: &str =
    "use a file path, `-`, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or azblob://ACCOUNT/CONTAINER/FOLDER";

impl FromStr for BackupLocation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "-" {
            return Ok(BackupLocation::Stdio);
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return match text.is_empty() {
                true => Err(USAGE_HINT.to_owned()),
                false => Ok(BackupLocation::File(PathBuf::from(text))),
            };
        };
        let cloud = match scheme {
            "s3" => StorageProvider::Aws,
            "gs" => StorageProvider::Google,
            "azblob" => StorageProvider::Azure,
            _ => return Err(format!("unknown scheme {scheme}://: {USAGE_HINT}")),
        };
        let mut parts = rest.trim_end_matches('/').split('/');
        let mut next = || parts.next().filter(|part| !part.is_empty()).map(str::to_owned);
        let account = if cloud == StorageProvider::Azure { next() } else { Some(String::new()) };
        let (Some(account), Some(name)) = (account, next()) else {
            return Err(format!("the bucket name is missing: {USAGE_HINT}"));
        };
        let folders: Vec<&str> = parts.collect();
        if folders.iter().any(|part| matches!(*part, "" | "." | "..")) {
            return Err("the bucket path must not contain empty segments, `.` or `..`".to_owned());
        }
        Ok(BackupLocation::Bucket(BucketUrl { cloud, account, name, path: folders.join("/") }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_parses_as_file_stream_or_bucket() {
        let parse = |text: &str| text.parse::<BackupLocation>();
        let bucket = |cloud, account: &str, name: &str, path: &str| {
            let (account, name, path) = (account.to_owned(), name.to_owned(), path.to_owned());
            Ok(BackupLocation::Bucket(BucketUrl { cloud, account, name, path }))
        };
        assert_eq!(parse("-"), Ok(BackupLocation::Stdio));
        assert_eq!(parse("a/b.backup"), Ok(BackupLocation::File("a/b.backup".into())));
        assert_eq!(parse("s3://safe"), bucket(StorageProvider::Aws, "", "safe", ""));
        assert_eq!(parse("s3://safe/a/b/"), bucket(StorageProvider::Aws, "", "safe", "a/b"));
        assert_eq!(parse("gs://safe/a"), bucket(StorageProvider::Google, "", "safe", "a"));
        assert_eq!(parse("azblob://acme/safe/a"), bucket(StorageProvider::Azure, "acme", "safe", "a"));
        for text in ["-", "a/b.backup", "s3://safe", "gs://safe/a/b", "azblob://acme/safe/a"] {
            assert_eq!(parse(text).unwrap().to_string(), text);
        }
        for bad in ["", "s3://", "azblob://acme", "ftp://host/a", "s3://safe//a", "gs://safe/../a"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
