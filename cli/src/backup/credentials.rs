//! Checks that the environment has credentials for a bucket.
//!
//! Without other credentials, `object_store` queries the cloud's instance metadata service. Sealane allows that only with
//! `--metadata-credentials`: outside that cloud, anyone could own the metadata address.

use super::location::StorageProvider;
use anyhow::{Result, ensure};

/// The sets of environment variables that give credentials. All variables of one set are needed.
const AWS_CREDENTIAL_VARIABLES: &[&[&str]] = &[
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
const GOOGLE_CREDENTIAL_VARIABLES: &[&[&str]] =
    &[&["GOOGLE_APPLICATION_CREDENTIALS"], &["GOOGLE_SERVICE_ACCOUNT_KEY"]];
const AZURE_CREDENTIAL_VARIABLES: &[&[&str]] = &[
    &["AZURE_STORAGE_ACCOUNT_KEY"],
    &["AZURE_STORAGE_SAS_TOKEN"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
];

/// Checks that the environment has credentials for a cloud.
///
/// # Errors
/// The error lists the variables to set.
pub(super) fn check(cloud: StorageProvider, is_set: impl Fn(&str) -> bool) -> Result<()> {
    let methods = match cloud {
        StorageProvider::Aws => AWS_CREDENTIAL_VARIABLES,
        StorageProvider::Google => GOOGLE_CREDENTIAL_VARIABLES,
        StorageProvider::Azure => AZURE_CREDENTIAL_VARIABLES,
    };
    let has_credentials = methods.iter().any(|method| method.iter().all(|name| is_set(name)));
    let listed = || methods.iter().map(|method| method.join(" and ")).collect::<Vec<_>>().join(", or ");
    ensure!(
        has_credentials,
        "no credentials for the bucket: set the environment variables {}. Or pass --metadata-credentials \
         to use the instance metadata service",
        listed()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_credentials_never_fall_back_to_metadata_service() {
        let checked = |cloud, set: &[&str]| check(cloud, |name| set.contains(&name)).is_ok();
        assert!(checked(StorageProvider::Aws, &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]));
        assert!(checked(StorageProvider::Google, &["GOOGLE_APPLICATION_CREDENTIALS"]));
        assert!(checked(StorageProvider::Azure, &["AZURE_STORAGE_ACCOUNT_KEY"]));
        assert!(!checked(StorageProvider::Aws, &["AWS_ACCESS_KEY_ID", "AWS_ROLE_ARN"]));
        assert!(!checked(StorageProvider::Google, &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]));
        let listed = check(StorageProvider::Azure, |_| false).unwrap_err().to_string();
        assert!(listed.contains("AZURE_STORAGE_ACCOUNT_KEY, or AZURE_STORAGE_SAS_TOKEN"), "{listed}");
    }
}
