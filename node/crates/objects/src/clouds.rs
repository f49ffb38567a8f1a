//! Makes the client of each cloud from the variables of the node. No function here sends a request.

use std::collections::BTreeMap;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use proto::model::place::{Place, StoreKind};

use super::client::StoreConnector;
use super::credentials::Credentials;

pub(super) type Opened = Arc<dyn ObjectStore>;

/// The variables of Azure's command line, and the fields of a connection string that mean the same.
const AZURE_VARIABLES: [(&str, &str); 3] = [
    ("azure_storage_account", "accountname"),
    ("azure_storage_key", "accountkey"),
    ("azure_storage_service_endpoint", "blobendpoint"),
];
const CONNECTION_STRING: &str = "azure_storage_connection_string";
const CA_BUNDLE: &str = "aws_ca_bundle";

/// How long a request is repeated after an error of the network or the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Retries {
    /// Somebody may wait for the result, and the callers try again later.
    Few,
    /// For the parts of a large file, because one that fails wastes all others.
    For(Duration),
}

impl Retries {
    fn config(self) -> RetryConfig {
        match self {
            Self::Few => RetryConfig { max_retries: 2, retry_timeout: Duration::from_secs(20), ..Default::default() },
            Self::For(retry_timeout) => RetryConfig {
                max_retries: usize::MAX,
                retry_timeout,
                backoff: BackoffConfig { init_backoff: Duration::from_millis(250), ..BackoffConfig::default() },
            },
        }
    }
}

/// Gives a builder the variables with this prefix that it knows.
fn configured<B, K: FromStr>(builder: B, set: fn(B, K, String) -> B, credentials: &Credentials, prefix: &str) -> B {
    let known = credentials.of(prefix).filter_map(|(name, value)| Some((name.parse().ok()?, value.to_owned())));
    known.fold(builder, |builder, (name, value)| set(builder, name, value))
}

pub(super) fn s3(credentials: &Credentials, place: &Place, retries: Retries) -> object_store::Result<Opened> {
    // Objects are removed one by one, and some servers lack the request for several.
    let builder = configured(
        AmazonS3Builder::new().with_disable_bulk_delete(true),
        AmazonS3Builder::with_config,
        credentials,
        "AWS_",
    );
    let roots = credentials.of("AWS_").find(|(name, _)| name == CA_BUNDLE).map(|(_, path)| path.into());
    let builder = builder.with_bucket_name(&place.bucket).with_retry(retries.config());
    let signing = Arc::new(std::sync::OnceLock::new());
    let connector =
        super::empty_segments::S3Connector { inner: StoreConnector { roots }, credentials: signing.clone() };
    let store = builder.with_http_connector(connector).build()?;
    signing.get_or_init(|| store.credentials().clone());
    Ok(Arc::new(store))
}

pub(super) fn gs(credentials: &Credentials, place: &Place, retries: Retries) -> object_store::Result<Opened> {
    let builder =
        configured(GoogleCloudStorageBuilder::new(), GoogleCloudStorageBuilder::with_config, credentials, "GOOGLE_");
    let builder = builder.with_bucket_name(&place.bucket).with_retry(retries.config());
    Ok(Arc::new(builder.with_http_connector(StoreConnector::default()).build()?))
}

pub(super) fn az(credentials: &Credentials, place: &Place, retries: Retries) -> object_store::Result<Opened> {
    let builder = azure_builder(credentials, place).with_retry(retries.config());
    Ok(Arc::new(builder.with_http_connector(StoreConnector::default()).build()?))
}

fn azure_builder(credentials: &Credentials, place: &Place) -> MicrosoftAzureBuilder {
    let (container, account) = place.bucket.split_once('@').unwrap_or((&place.bucket, ""));
    let mut builder =
        configured(MicrosoftAzureBuilder::new(), MicrosoftAzureBuilder::with_config, credentials, "AZURE_");
    if !account.is_empty() {
        builder = builder.with_account(account.split('.').next().unwrap_or(account));
    }
    for (name, value) in of_azure_tools(credentials, builder.get_config_value(&AzureConfigKey::AccountName)) {
        if builder.get_config_value(&name).is_none() {
            builder = builder.with_config(name, value);
        }
    }
    builder.with_container_name(container)
}

/// Translates the variables of Azure's own tools. They do not count if they are about another account than `chosen`.
fn of_azure_tools(credentials: &Credentials, chosen: Option<String>) -> Vec<(AzureConfigKey, String)> {
    let variables: BTreeMap<String, &str> = credentials.of("AZURE_").collect();
    let mut fields: BTreeMap<String, &str> = match variables.get(CONNECTION_STRING) {
        Some(text) => {
            let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
            pairs.map(|(field, value)| (field.trim().to_ascii_lowercase(), value.trim())).collect()
        }
        None => {
            let translate = |(name, field): &(&str, &str)| Some(((*field).to_owned(), *variables.get(*name)?));
            AZURE_VARIABLES.iter().filter_map(translate).collect()
        }
    };
    let mut take = |field: &str| fields.remove(field).map(str::to_owned);
    let endpoint = take("blobendpoint");
    // A connection string with a shared access signature has the account only in its address.
    let account = take("accountname")
        .or_else(|| Some(endpoint.as_ref()?.split_once("://")?.1.split_once(".blob.")?.0.to_owned()));
    if chosen.is_some() && account.is_some() && chosen != account {
        return Vec::new();
    }
    let endpoint = endpoint.or_else(|| {
        let scheme = take("defaultendpointsprotocol").unwrap_or_else(|| "https".to_owned());
        Some(format!("{scheme}://{}.blob.{}", account.as_ref()?, take("endpointsuffix")?))
    });
    let all = [
        (AzureConfigKey::AccountName, account),
        (AzureConfigKey::Endpoint, endpoint),
        (AzureConfigKey::AccessKey, take("accountkey")),
        (AzureConfigKey::SasKey, take("sharedaccesssignature")),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// The names of the variables for this kind of store that have no effect, such as `AWS_PROFILE`.
pub(super) fn ignored(credentials: &Credentials, kind: StoreKind) -> Vec<String> {
    let (prefix, is_known): (_, fn(&str) -> bool) = match kind {
        StoreKind::S3 => ("AWS_", |name| name == CA_BUNDLE || name.parse::<AmazonS3ConfigKey>().is_ok()),
        StoreKind::Gs => ("GOOGLE_", |name| name.parse::<GoogleConfigKey>().is_ok()),
        StoreKind::Az => ("AZURE_", |name| {
            let is_translated = name == CONNECTION_STRING || AZURE_VARIABLES.iter().any(|(known, _)| name == *known);
            is_translated || name.parse::<AzureConfigKey>().is_ok()
        }),
        StoreKind::File => return Vec::new(),
    };
    credentials.of(prefix).filter(|(name, _)| !is_known(name)).map(|(name, _)| name.to_ascii_uppercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::StorageError;

    /// The account, the key, the shared access signature and the address. `-` stands for none.
    fn azure(place: &str, pairs: &[(&str, &str)]) -> String {
        let builder = azure_builder(&Credentials::from_pairs(pairs), &Place::parse(place).unwrap());
        let names =
            [AzureConfigKey::AccountName, AzureConfigKey::AccessKey, AzureConfigKey::SasKey, AzureConfigKey::Endpoint];
        names.map(|name| builder.get_config_value(&name).unwrap_or_else(|| "-".to_owned())).join(" ")
    }

    #[test]
    fn the_variables_of_azures_command_line_are_translated() {
        let pair = [("AZURE_STORAGE_ACCOUNT", "lab"), ("AZURE_STORAGE_KEY", "a2V5")];
        assert_eq!(azure("az://box", &pair), "lab a2V5 - -");
        assert_eq!(azure("az://box@lab", &pair[1..]), "lab a2V5 - -");
        for (text, expected) in [
            ("AccountName=lab;AccountKey=aw==;EndpointSuffix=example.cn;", "lab aw== - https://lab.blob.example.cn"),
            ("accountname=lab; BlobEndpoint=http://localhost/lab; AccountKey=aw==", "lab aw== - http://localhost/lab"),
            (
                "BlobEndpoint=https://lab.blob.example;SharedAccessSignature=a=1&b=2",
                "lab - a=1&b=2 https://lab.blob.example",
            ),
            ("nonsense", "- - - -"),
        ] {
            assert_eq!(azure("az://box", &[("AZURE_STORAGE_CONNECTION_STRING", text)]), expected);
        }
    }

    #[test]
    fn the_key_of_one_account_is_not_used_for_another() {
        let text = ("AZURE_STORAGE_CONNECTION_STRING", "AccountName=lab;AccountKey=aw==;EndpointSuffix=example");
        assert_eq!(azure("az://box@other", &[text]), "other - - -");
        assert_eq!(azure("az://box", &[text, ("AZURE_STORAGE_ACCOUNT_NAME", "other")]), "other - - -");
        assert!(azure("az://box", &[text, ("AZURE_STORAGE_ACCOUNT_KEY", "own")]).starts_with("lab own"));
    }

    #[test]
    fn only_variables_without_an_effect_are_reported() {
        let names = ["AWS_PROFILE", "AWS_REGION", "AWS_CA_BUNDLE", "AZURE_STORAGE_KEY", "AZURE_CONFIG_DIR"];
        let credentials = Credentials::from_pairs(&names.map(|name| (name, "x")));
        assert_eq!(ignored(&credentials, StoreKind::S3), ["AWS_PROFILE"]);
        assert_eq!(ignored(&credentials, StoreKind::Az), ["AZURE_CONFIG_DIR"]);
        assert!(ignored(&credentials, StoreKind::Gs).is_empty());
    }

    #[test]
    fn a_file_that_cannot_be_used_is_explained() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let (path, place) = (file.to_str().unwrap(), Place::parse("gs://lab").unwrap());
        for kind in ["external_account", "impersonated_service_account"] {
            std::fs::write(&file, format!(r#"{{"type": "{kind}"}}"#)).unwrap();
            let credentials = Credentials::from_pairs(&[("GOOGLE_APPLICATION_CREDENTIALS", path)]);
            let line = StorageError::of(&place, "", &gs(&credentials, &place, Retries::Few).unwrap_err()).to_string();
            assert!(line.contains("federation") && line.contains("GOOGLE_SERVICE_ACCOUNT"), "{line}");
        }
        let place = Place::parse("s3://lab").unwrap();
        let pairs = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b"), ("AWS_CA_BUNDLE", path)];
        let error = s3(&Credentials::from_pairs(&pairs), &place, Retries::Few).unwrap_err();
        let line = StorageError::of(&place, "", &error).to_string();
        assert!(line.contains("AWS_CA_BUNDLE") && line.contains(path), "{line}");
    }
}
