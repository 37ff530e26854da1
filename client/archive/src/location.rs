//! From a path or a URL to a store.

use std::path::PathBuf;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;

use crate::error::{Error, ErrorKind, Result};
use crate::store::Archive;

/// How to open an archive.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Options {
    /// Without keys, takes the credentials of the machine, the task or the pod from its metadata service.
    pub instance_role: bool,
}

impl Options {
    /// Sets [`Self::instance_role`](#structfield.instance_role).
    #[must_use]
    pub fn instance_role(mut self, allowed: bool) -> Self {
        self.instance_role = allowed;
        self
    }
}

impl Archive {
    /// Opens a directory, or `s3://BUCKET/PREFIX` with the settings of the `AWS_` variables. It sends no request, and creates
    /// nothing.
    ///
    /// # Errors
    /// [`ErrorKind::Invalid`]; [`ErrorKind::Denied`] for S3 without keys.
    pub fn open(url: &str) -> Result<Self> {
        Self::open_with(url, &Options::default())
    }

    /// As [`Archive::open`], with options.
    ///
    /// # Errors
    /// As [`Archive::open`].
    pub fn open_with(url: &str, options: &Options) -> Result<Self> {
        let store = match url.split_once(":/") {
            Some(("s3", rest)) if rest.starts_with('/') => {
                bucket(&rest[1..], options).map(|it| (it, None))
            }
            Some(("file", rest)) if rest.starts_with("//") => directory(&rest[1..]),
            Some((scheme, _)) if !scheme.contains('/') => {
                Err(invalid("give a directory, or s3://BUCKET/PREFIX"))
            }
            _ => directory(url),
        };
        // What stands before an `@` can be a secret.
        let shown = url.rsplit('@').next().unwrap_or(url);
        let named = |it: Error| {
            Error::new(
                it.kind(),
                format!("cannot open the archive `{shown}`: {it}"),
            )
        };
        let (store, root) = store.map_err(named)?;
        Ok(Self::in_store(store, url).with_root(root))
    }
}

fn invalid(cause: impl ToString) -> Error {
    Error::new(ErrorKind::Invalid, cause.to_string())
}

fn directory(path: &str) -> Result<(Arc<dyn ObjectStore>, Option<PathBuf>)> {
    let path = std::path::absolute(path).map_err(invalid)?;
    // The store takes no `..`, and only what exists can be resolved.
    let resolved = path.ancestors().find_map(|existing| {
        Some(
            existing
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(existing).ok()?),
        )
    });
    let root = resolved.unwrap_or(path);
    let prefix = Path::from_absolute_path(&root).map_err(invalid)?;
    let files = LocalFileSystem::new().with_fsync(true);
    let store: Arc<dyn ObjectStore> = Arc::new(PrefixStore::new(files, prefix));
    Ok((store, Some(root)))
}

#[cfg(not(feature = "s3"))]
fn bucket(_: &str, _: &Options) -> Result<Arc<dyn ObjectStore>> {
    Err(invalid(
        "this program is built without the feature `s3` of qute-archive",
    ))
}

#[cfg(feature = "s3")]
fn bucket(location: &str, options: &Options) -> Result<Arc<dyn ObjectStore>> {
    use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
    use object_store::{ClientConfigKey, RetryConfig};

    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let allowed = |it: char| it.is_ascii_alphanumeric() || ".-_".contains(it);
    if bucket.is_empty() || !bucket.chars().all(allowed) || prefix.contains('?') {
        return Err(invalid(
            "the form is s3://BUCKET/PREFIX; the keys and the server come from the AWS_ variables",
        ));
    }
    let prefix = Path::parse(prefix).map_err(invalid)?;
    let builder = AmazonS3Builder::from_env();
    let value = |key| builder.get_config_value(&key).filter(|it| !it.is_empty());
    if !options.instance_role
        && value(Key::AccessKeyId)
            .and(value(Key::SecretAccessKey))
            .is_none()
    {
        let message = "there are no keys: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --instance-role";
        return Err(Error::new(ErrorKind::Denied, message));
    }
    // They become parts of requests. A pasted line break is the usual mistake.
    for key in [
        Key::AccessKeyId,
        Key::Token,
        Key::Region,
        Key::Endpoint,
        Key::S3Endpoint,
    ] {
        if value(key).is_some_and(|it| !it.bytes().all(|byte| byte.is_ascii_graphic())) {
            let name = key.as_ref().to_uppercase();
            return Err(invalid(format!(
                "{name} has a space or a special character"
            )));
        }
    }
    if let Some(endpoint) = value(Key::S3Endpoint).or(value(Key::Endpoint)) {
        let allows_http =
            value(Key::Client(ClientConfigKey::AllowHttp)).is_some_and(|it| it != "false");
        match reqwest::Url::parse(&endpoint)
            .as_ref()
            .map(reqwest::Url::scheme)
        {
            Ok("https") => {}
            Ok("http") if allows_http => {}
            _ => {
                return Err(invalid(
                    "AWS_ENDPOINT_URL has to be https://HOST, or http://HOST with AWS_ALLOW_HTTP=true",
                ));
            }
        }
    }
    // This fails if the program has chosen a provider, which then serves.
    #[allow(deprecated, reason = "the client uses ring, too")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let retry = RetryConfig {
        max_retries: 3,
        ..RetryConfig::default()
    };
    // Object Lock refuses an upload without a checksum.
    let checksum = value(Key::Checksum).unwrap_or_else(|| "sha256".to_owned());
    let builder = match checksum.as_str() {
        "none" => without_checksum(),
        _ => builder.with_config(Key::Checksum, checksum),
    };
    let store = builder
        .with_bucket_name(bucket)
        .with_retry(retry)
        // Requests have deadlines by their size. The default of 30 s would end each slow transfer.
        .with_config(Key::Client(ClientConfigKey::Timeout), "2h")
        .build()
        .map_err(|error| invalid(crate::store::causes(&error)))?;
    Ok(Arc::new(PrefixStore::new(store, prefix)))
}

/// The settings of the environment, for a server that refuses checksums. A builder cannot unset one.
#[cfg(feature = "s3")]
fn without_checksum() -> object_store::aws::AmazonS3Builder {
    use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

    let mut builder = AmazonS3Builder::new();
    for (name, value) in std::env::vars_os() {
        if let (Some(name), Some(value)) = (name.to_str(), value.to_str())
            && name.starts_with("AWS_")
            && let Ok(key) = name.to_ascii_lowercase().parse::<Key>()
            && key != Key::Checksum
        {
            builder = builder.with_config(key, value);
        }
    }
    builder
}
