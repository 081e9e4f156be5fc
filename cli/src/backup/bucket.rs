//! Backups in cloud object storage. Only this module, `env_config` and `http_resolver` use the `object_store` library.

use super::location::{BucketUrl, StorageProvider};
use super::{credentials, env_config, retention};
use anyhow::{Context, Result, anyhow, ensure};
use futures::TryStreamExt;
use hyper::body::Bytes;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::AzureConfigKey;
use object_store::buffered::BufWriter;
use object_store::gcp::GoogleConfigKey;
use object_store::path::Path;
use object_store::{ClientConfigKey, ObjectStore, ObjectStoreExt};
use sealane_trust::tls::web_client_provider;
use std::io::{self, Read};
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

/// The timeout of one request to the object store, which may transfer a lot of data.
const REQUEST_TIMEOUT: &str = "10 minutes";
/// The size of an upload part, and the number of parts in flight. Their product is the memory use.
const UPLOAD_PART_SIZE: usize = 8 << 20;
const MAX_CONCURRENT_PARTS: usize = 2;
/// The number of downloaded chunks that are queued for the reader.
const DOWNLOAD_QUEUE_LEN: usize = 16;

/// A folder in a bucket.
#[derive(Debug, Clone)]
pub(super) struct BucketFolder {
    store: Arc<dyn ObjectStore>,
    /// The path, without leading or trailing slashes.
    path: String,
}

/// Opens a bucket. The endpoint and credentials come from the environment; only the names come from the command line.
fn open(bucket: &BucketUrl, by_metadata: bool) -> Result<Arc<dyn ObjectStore>> {
    if !by_metadata {
        let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        credentials::check(bucket.cloud, is_set)?;
    }
    // `object_store` uses only the process-wide TLS crypto provider. Ignore the error if one is already installed.
    let _ = web_client_provider().install_default();
    let timeout = ClientConfigKey::Timeout;
    let opened: Result<Arc<dyn ObjectStore>, object_store::Error> = match bucket.cloud {
        StorageProvider::Aws => open_s3(check_scheme(env_config::aws())?, &bucket.name),
        StorageProvider::Google => env_config::google()?
            .with_bucket_name(&bucket.name)
            .with_config(GoogleConfigKey::Client(timeout), REQUEST_TIMEOUT)
            .build()
            .map(|store| Arc::new(store) as Arc<dyn ObjectStore>),
        StorageProvider::Azure => env_config::azure()
            .with_account(&bucket.account)
            .with_container_name(&bucket.name)
            .with_config(AzureConfigKey::Client(timeout), REQUEST_TIMEOUT)
            .build()
            .map(|store| Arc::new(store) as Arc<dyn ObjectStore>),
    };
    opened.with_context(|| format!("cannot use the bucket {}", bucket.name))
}

/// `object_store` refuses each request to a plaintext endpoint, but does not name the variable that allows it.
fn check_scheme(builder: AmazonS3Builder) -> Result<AmazonS3Builder> {
    let setting = |key| builder.get_config_value(&key).unwrap_or_default();
    let is_plaintext = setting(AmazonS3ConfigKey::Endpoint).starts_with("http://");
    ensure!(
        !is_plaintext || setting(AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp)) != "false",
        "the bucket's endpoint has no TLS: use https://, or set AWS_ALLOW_HTTP=true to send the backup in plaintext"
    );
    Ok(builder)
}

fn open_s3(builder: AmazonS3Builder, bucket: &str) -> Result<Arc<dyn ObjectStore>, object_store::Error> {
    let builder = builder
        .with_bucket_name(bucket)
        .with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT)
        // Some S3-compatible stores lack DeleteObjects. All have DeleteObject, and backups are pruned one at a time anyway.
        .with_disable_bulk_delete(true);
    Ok(Arc::new(builder.build()?))
}

impl BucketFolder {
    /// Opens the folder that a bucket URL names.
    ///
    /// # Errors
    /// Fails if there are no credentials for the bucket.
    pub(super) fn of(bucket: &BucketUrl, by_metadata: bool) -> Result<Self> {
        Ok(BucketFolder { store: open(bucket, by_metadata)?, path: bucket.path.clone() })
    }

    fn at(&self, name: &str) -> Result<Path> {
        let path = [self.path.as_str(), name].into_iter().filter(|part| !part.is_empty());
        Ok(Path::parse(path.collect::<Vec<_>>().join("/"))?)
    }

    /// Lists the file names in the folder.
    async fn names(&self) -> Result<Vec<String>> {
        let folder = self.at("")?;
        let listed = self.store.list_with_delimiter(Some(&folder)).await;
        let listed = listed.context("cannot list the bucket")?;
        let names = listed.objects.iter().filter_map(|object| object.location.filename());
        Ok(names.map(str::to_owned).collect())
    }

    /// Starts an upload. The file appears only once [`BucketUpload::finish`] has returned.
    ///
    /// # Errors
    /// Fails if the name is not a valid object path.
    pub(super) fn upload(&self, name: &str) -> Result<BucketUpload> {
        let writer = BufWriter::with_capacity(Arc::clone(&self.store), self.at(name)?, UPLOAD_PART_SIZE);
        Ok(BucketUpload(writer.with_max_concurrency(MAX_CONCURRENT_PARTS)))
    }

    /// Deletes all but the newest `keep` backups of this federation, and returns the deleted names.
    ///
    /// # Errors
    /// Fails if the bucket cannot be listed, or a deletion fails.
    pub(super) async fn prune(&self, federation: &str, keep: usize) -> Result<Vec<String>> {
        let surplus = retention::surplus(&self.names().await?, federation, keep);
        for name in &surplus {
            let deleted = self.store.delete(&self.at(name)?).await;
            deleted.with_context(|| format!("cannot delete the old backup {name}"))?;
        }
        Ok(surplus)
    }

    async fn fetch(&self, federation: Option<&str>) -> Result<BucketDownload> {
        let (path, chosen) = if retention::is_backup(&self.path) {
            (self.at("")?, None)
        } else {
            let names = self.names().await?;
            let newest =
                retention::newest(&names, federation).map_err(|why| anyhow!("/{}: {why}", self.path))?;
            (self.at(newest)?, Some(newest.to_owned()))
        };
        tracing::info!(%path, "reading the backup");
        let found = self.store.get(&path).await;
        let mut body = found.with_context(|| format!("cannot read {path}"))?.into_stream();
        let (to, chunks) = mpsc::channel(DOWNLOAD_QUEUE_LEN);
        tokio::spawn(async move {
            loop {
                let chunk = match body.try_next().await {
                    Ok(Some(chunk)) => Ok(chunk),
                    Ok(None) => return,
                    Err(error) => Err(io::Error::other(error)),
                };
                let last = chunk.is_err();
                // Stop the download if the receiver was dropped: the backup's reader may have stopped early.
                if to.send(chunk).await.is_err() || last {
                    return;
                }
            }
        });
        Ok(BucketDownload { chosen, chunks, current: Bytes::new() })
    }
}

/// An upload in progress.
#[derive(Debug)]
pub(super) struct BucketUpload(BufWriter);

impl BucketUpload {
    /// Sends the next chunk.
    pub(super) async fn put(&mut self, chunk: Bytes) -> Result<()> {
        self.0.put(chunk).await.context("cannot write to the bucket")
    }

    /// Completes the upload.
    pub(super) async fn finish(mut self) -> Result<()> {
        self.0.shutdown().await.context("cannot write to the bucket")
    }

    /// Aborts the upload, and deletes its parts.
    pub(super) async fn abort(mut self) {
        if let Err(error) = self.0.abort().await {
            tracing::warn!(%error, "cannot abort the unfinished backup upload to the bucket");
        }
    }
}

/// Downloads the backup that the URL names, or the newest in a folder, optionally of one federation.
///
/// # Errors
/// Fails if there is no such backup, or the download fails.
pub(super) async fn fetch(
    bucket: &BucketUrl,
    by_metadata: bool,
    federation: Option<&str>,
) -> Result<BucketDownload> {
    let download = BucketFolder::of(bucket, by_metadata)?.fetch(federation).await;
    download.with_context(|| format!("cannot read a backup from the bucket {}", bucket.name))
}

/// A blocking reader over a download, for use in a separate thread.
#[derive(Debug)]
pub(super) struct BucketDownload {
    /// The name of the chosen backup, if the caller named only a folder.
    pub(super) chosen: Option<String>,
    chunks: mpsc::Receiver<io::Result<Bytes>>,
    current: Bytes,
}

impl Read for BucketDownload {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                Some(chunk) => self.current = chunk?,
                None => return Ok(0),
            }
        }
        let length = self.current.len().min(into.len());
        into[..length].copy_from_slice(&self.current.split_to(length));
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::memory::InMemory;
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::task::spawn_blocking;

    async fn read(folder: &BucketFolder) -> Vec<u8> {
        let mut download = folder.fetch(None).await.unwrap();
        let read = move || {
            let mut bytes = Vec::new();
            download.read_to_end(&mut bytes).map(|_| bytes)
        };
        spawn_blocking(read).await.unwrap().unwrap()
    }

    /// A mock S3-compatible store with these objects and without DeleteObjects. Reports the path of each DELETE.
    async fn serve_s3(listener: TcpListener, keys: [String; 2], deleted: mpsc::Sender<String>) {
        let contents = keys.map(|key| {
            format!("<Contents><Key>{key}</Key><Size>1</Size><LastModified>2026-11-21T00:00:00Z</LastModified></Contents>")
        });
        let listing = format!("<ListBucketResult>{}</ListBucketResult>", contents.concat());
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
            }
            let (status, body) = match head.split(' ').collect::<Vec<_>>()[..2] {
                ["GET", _] => ("200 OK", listing.as_str()),
                ["DELETE", path] => {
                    deleted.send(path.to_owned()).await.unwrap();
                    ("204 No Content", "")
                }
                _ => ("405 Method Not Allowed", ""),
            };
            let length = body.len();
            let response =
                format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn backups_are_pruned_in_an_s3_store_without_delete_objects() {
        let _ = web_client_provider().install_default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let builder = AmazonS3Builder::new()
            .with_endpoint(format!("http://{}", listener.local_addr().unwrap()))
            .with_allow_http(true)
            .with_access_key_id("id")
            .with_secret_access_key("secret");
        let names = [21, 22].map(|day| format!("sealane-07-202611{day}T000000Z.backup"));
        let (sender, mut deleted) = mpsc::channel(names.len());
        tokio::spawn(serve_s3(listener, names.clone(), sender));
        let folder = BucketFolder { store: open_s3(builder, "backups").unwrap(), path: String::new() };
        assert_eq!(folder.prune("07", 1).await.unwrap(), names[..1]);
        assert_eq!(deleted.recv().await, Some(format!("/backups/{}", names[0])));
    }

    #[tokio::test]
    async fn only_whole_backups_are_in_a_bucket_and_the_newest_is_read() {
        let folder = BucketFolder { store: Arc::new(InMemory::new()), path: "a/b".to_owned() };
        let names = [21, 22, 23, 24].map(|day| format!("sealane-07-202611{day}T000000Z.backup"));
        // The second backup is larger than one multipart upload part. So is the last, whose upload is aborted.
        let contents = [
            b"one".to_vec(),
            vec![2; UPLOAD_PART_SIZE + 1],
            b"three".to_vec(),
            vec![4; UPLOAD_PART_SIZE + 1],
        ];
        for (name, content) in names.iter().zip(contents.clone()) {
            let mut upload = folder.upload(name).unwrap();
            upload.put(content.into()).await.unwrap();
            assert!(!folder.names().await.unwrap().contains(name));
            if *name == names[3] {
                upload.abort().await;
            } else {
                upload.finish().await.unwrap();
            }
        }
        assert_eq!(read(&folder).await, contents[2]);
        assert_eq!(folder.prune("07", 2).await.unwrap(), names[..1]);
        assert_eq!(folder.names().await.unwrap(), names[1..3]);
        let one = BucketFolder { path: format!("a/b/{}", names[1]), ..folder };
        assert_eq!(read(&one).await, contents[1]);
    }

    #[test]
    fn a_plaintext_endpoint_needs_its_variable() {
        let endpoint = |url| AmazonS3Builder::new().with_endpoint(url);
        let error = check_scheme(endpoint("http://127.0.0.1:1")).unwrap_err();
        assert!(error.to_string().contains("AWS_ALLOW_HTTP=true"), "{error}");
        assert!(check_scheme(endpoint("http://127.0.0.1:1").with_allow_http(true)).is_ok());
        assert!(check_scheme(endpoint("https://127.0.0.1:1")).is_ok());
    }
}
