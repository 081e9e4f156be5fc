//! Configures the bucket clients from environment variables.
//!
//! A variable that comes from a Secret keeps the byte-order mark and line ending of the Secret's source file. Both would
//! break request signatures, so each value is set again without them.

use crate::http_resolver::BucketConnector;
use crate::transcode;
use anyhow::{Context, Result};
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use sealane_core::text::encoding::decode_value;
use std::ffi::OsString;
use std::str::FromStr;

pub(super) fn aws() -> AmazonS3Builder {
    let settings = settings("AWS_", std::env::vars_os());
    settings
        .fold(AmazonS3Builder::from_env().with_http_connector(BucketConnector), |builder, (key, value)| {
            builder.with_config(key, value)
        })
}

pub(super) fn azure() -> MicrosoftAzureBuilder {
    let settings = settings("AZURE_", std::env::vars_os());
    settings.fold(
        MicrosoftAzureBuilder::from_env().with_http_connector(BucketConnector),
        |builder, (key, value)| builder.with_config(key, value),
    )
}

pub(super) fn google() -> Result<GoogleCloudStorageBuilder> {
    let mut builder = GoogleCloudStorageBuilder::from_env().with_http_connector(BucketConnector);
    for (key, mut value) in settings("GOOGLE_", std::env::vars_os()) {
        let is_path =
            matches!(key, GoogleConfigKey::ServiceAccount | GoogleConfigKey::ApplicationCredentials);
        // Skip a missing credentials file: `object_store` reports it if it needs the file.
        if is_path && std::fs::exists(&value).unwrap_or(false) {
            let path = transcode::credentials_file(value.as_ref());
            value = path.with_context(|| format!("the credentials file {value}"))?.display().to_string();
        }
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

/// The `object_store` settings in the environment variables with this prefix.
fn settings<Key: FromStr>(
    prefix: &str,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> impl Iterator<Item = (Key, String)> {
    variables.filter_map(move |(name, value)| {
        let key = name.to_str().filter(|name| name.starts_with(prefix))?.to_ascii_lowercase().parse().ok()?;
        Some((key, decode_value(value.to_str()?.as_bytes())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use object_store::aws::AmazonS3ConfigKey;

    #[test]
    fn a_value_loses_its_byte_order_mark_and_line_end() {
        let variables = [("AWS_SECRET_ACCESS_KEY", "\u{feff}abc\r\n"), ("AWS_OTHER", "1"), ("REGION", "2")];
        let variables = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        let found: Vec<(AmazonS3ConfigKey, String)> = settings("AWS_", variables).collect();
        assert_eq!(found, [(AmazonS3ConfigKey::SecretAccessKey, "abc".to_owned())]);
    }
}
