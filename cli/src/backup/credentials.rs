//! Checks that the environment has credentials for a bucket.
//!
//! Without other credentials, the library queries the cloud's instance metadata service. Sealane allows that only on
//! request: on another network, anyone could own that address.

use super::location::Cloud;
use anyhow::{Result, ensure};

/// The sets of environment variables that give credentials. All variables of one set are needed.
const AWS: &[&[&str]] = &[
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
const GOOGLE: &[&[&str]] = &[&["GOOGLE_APPLICATION_CREDENTIALS"], &["GOOGLE_SERVICE_ACCOUNT_KEY"]];
const AZURE: &[&[&str]] = &[
    &["AZURE_STORAGE_ACCOUNT_KEY"],
    &["AZURE_STORAGE_SAS_TOKEN"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
    &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
];

/// Checks that the environment has credentials for a cloud.
///
/// # Errors
/// The error lists the variables to set.
pub(super) fn check(cloud: Cloud, given: impl Fn(&str) -> bool) -> Result<()> {
    let ways = match cloud {
        Cloud::Aws => AWS,
        Cloud::Google => GOOGLE,
        Cloud::Azure => AZURE,
    };
    let known = ways.iter().any(|way| way.iter().all(|name| given(name)));
    let said = || ways.iter().map(|way| way.join(" and ")).collect::<Vec<_>>().join(", or ");
    ensure!(
        known,
        "no credentials for the bucket: set the environment variables {}. Or pass --metadata-credentials \
         to use the instance metadata service",
        said()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_whole_credentials_nobody_is_asked_for_any() {
        let checked = |cloud, set: &[&str]| check(cloud, |name| set.contains(&name)).is_ok();
        assert!(checked(Cloud::Aws, &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]));
        assert!(checked(Cloud::Google, &["GOOGLE_APPLICATION_CREDENTIALS"]));
        assert!(checked(Cloud::Azure, &["AZURE_STORAGE_ACCOUNT_KEY"]));
        assert!(!checked(Cloud::Aws, &["AWS_ACCESS_KEY_ID", "AWS_ROLE_ARN"]));
        assert!(!checked(Cloud::Google, &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]));
        let said = check(Cloud::Azure, |_| false).unwrap_err().to_string();
        assert!(said.contains("AZURE_STORAGE_ACCOUNT_KEY, or AZURE_STORAGE_SAS_TOKEN"), "{said}");
    }
}
