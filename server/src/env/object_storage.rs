//! The production [`ObjectStorage`]: directories and S3 buckets, through the `object_store` crate.
//!
//! ```text
//! file:///absolute/path
//! s3://bucket/prefix?region=…&endpoint=…&access_key_id=…&secret_access_key=…
//! ```
//!
//! The parameters are the crate's configuration keys, in any case. They override the process's
//! `AWS_*` environment variables. No error quotes the URL or the value of a credential.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::BoxFuture;
use cairn_sql::backup::{ObjectStorage, StorageError};
use cairn_sql::{SqlError, SqlState};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode, RetryConfig};
use tokio::runtime::Handle;
use url::{Url, form_urlencoded};

struct Storage {
    store: Arc<dyn ObjectStore>,
    location: String,
    /// The directory of a `file` URL.
    directory: Option<PathBuf>,
    /// Values to remove from error messages. S3 echoes parts of a request that it rejects.
    credentials: Vec<String>,
    runtime: Handle,
}

/// Returns the storage at `url`, whose requests run on `runtime`. Fails with 22023 for an invalid
/// URL, and with 0A000 for another scheme.
pub fn open(url: &str, runtime: Handle) -> Result<Arc<dyn ObjectStorage>, SqlError> {
    let url = Url::parse(url).map_err(|error| invalid_url(&error.to_string()))?;
    // A forgotten `?` would make the credentials a part of the location.
    let has_misplaced_secret =
        [url.authority(), url.path()].iter().any(|part| part.contains(['@', '&', '=']));
    if has_misplaced_secret || url.fragment().is_some() || url.port().is_some() {
        return Err(invalid_url("it can have only a bucket, a path, and parameters after \"?\""));
    }
    let prefix = Path::from_url_path(url.path()).map_err(|_| invalid_url("the path is not valid"))?;
    let location = format!("{}://{}{}", url.scheme(), url.authority(), url.path().trim_end_matches('/'));
    let (mut directory, mut credentials) = (None, Vec::new());
    let store: Arc<dyn ObjectStore> = match url.scheme() {
        "file" => {
            let path =
                url.to_file_path().ok().filter(|path| path.parent().is_some() && url.query().is_none());
            directory = Some(
                path.ok_or_else(|| invalid_url("a directory needs an absolute path and no parameters"))?,
            );
            let files = LocalFileSystem::new().with_fsync(true).with_automatic_cleanup(true);
            Arc::new(PrefixStore::new(files, prefix))
        }
        "s3" => {
            let builder = configure_s3(&url)?;
            let keys = [
                AmazonS3ConfigKey::AccessKeyId,
                AmazonS3ConfigKey::SecretAccessKey,
                AmazonS3ConfigKey::Token,
            ];
            credentials.extend(keys.iter().filter_map(|key| builder.get_config_value(key)));
            let bucket = builder.build().map_err(|error| invalid_url(&describe(&error, &credentials)))?;
            Arc::new(PrefixStore::new(bucket, prefix))
        }
        _ => return Err(SqlError::unsupported("backup storage other than file:// and s3://")),
    };
    Ok(Arc::new(Storage { store, location, directory, credentials, runtime }))
}

fn configure_s3(url: &Url) -> Result<AmazonS3Builder, SqlError> {
    // The HTTP client uses the process's default provider. This fails only if there is one already.
    let _ = Arc::unwrap_or_clone(crate::tls::provider()).install_default();
    let bucket = url.host_str().ok_or_else(|| invalid_url("the bucket is missing"))?;
    // The repository retries every request itself.
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
    // Secret keys contain plus signs, which would otherwise be decoded as spaces.
    let query = url.query().unwrap_or_default().replace('+', "%2B");
    for (number, (name, value)) in (1..).zip(form_urlencoded::parse(query.as_bytes())) {
        // An unknown name may be the rest of a secret, so the errors give only its number.
        let key = name
            .to_ascii_lowercase()
            .parse()
            .map_err(|_| invalid_url(&format!("parameter {number} is unknown")))?;
        if !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid_url(&format!("parameter {number} contains a space or a special character")));
        }
        builder = builder.with_config(key, value);
    }
    let Some(endpoint) = builder.get_config_value(&AmazonS3ConfigKey::Endpoint) else { return Ok(builder) };
    match Url::parse(&endpoint).ok().filter(|url| !url.authority().contains('@')).as_ref().map(Url::scheme) {
        Some("http") => Ok(builder.with_allow_http(true)),
        Some("https") => Ok(builder),
        _ => Err(invalid_url("the endpoint must have the form http[s]://host[:port]")),
    }
}

fn invalid_url(problem: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("invalid backup URL: {problem}"))
        .hint("Use file:///path or s3://bucket/prefix?name=value&...")
}

/// Returns the message of `error` with its root cause, and without credentials.
fn describe(error: &Error, credentials: &[String]) -> String {
    let mut message = error.to_string();
    let cause = root_cause(error).to_string();
    if !message.contains(&cause) {
        message = format!("{message}: {cause}");
    }
    // After its message, an S3 error can repeat the request, also in hexadecimal.
    if let Some(end) = message.find("</Message>") {
        message.truncate(end + "</Message>".len());
    }
    let secrets = credentials.iter().filter(|secret| !secret.is_empty());
    secrets.fold(message.replace('\n', " "), |message, secret| message.replace(secret, "***"))
}

fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    error.source().map_or(error, root_cause)
}

impl Storage {
    /// Runs a request in a task of its own, so that a panic in the library cannot stop the node.
    fn run<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, StorageError>> {
        let (task, credentials) = (self.runtime.spawn(request), self.credentials.clone());
        Box::pin(async move {
            let response =
                task.await.map_err(|_| StorageError::Unavailable("the request was aborted".into()))?;
            response.map_err(|error| {
                let io_error = root_cause(&error).downcast_ref::<io::Error>();
                let is_denied =
                    matches!(error, Error::PermissionDenied { .. } | Error::Unauthenticated { .. })
                        || io_error.is_some_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
                let message = describe(&error, &credentials);
                if is_denied { StorageError::Denied(message) } else { StorageError::Unavailable(message) }
            })
        })
    }
}

impl ObjectStorage for Storage {
    fn location(&self) -> &str {
        &self.location
    }

    fn get(&self, name: &str) -> BoxFuture<'static, Result<Option<Bytes>, StorageError>> {
        let (store, path) = (self.store.clone(), Path::from(name));
        self.run(async move {
            match store.get(&path).await {
                Err(Error::NotFound { .. }) => Ok(None),
                found => found?.bytes().await.map(Some),
            }
        })
    }

    fn put(&self, name: &str, data: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        let (store, path) = (self.store.clone(), Path::from(name));
        self.run(async move { store.put(&path, data.into()).await.map(drop) })
    }

    fn put_if_absent(&self, name: &str, data: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        let (store, path, directory) = (self.store.clone(), Path::from(name), self.directory.clone());
        self.run(async move {
            // This is the first write to a repository, which must be as private as the store.
            if let Some(directory) = directory {
                let created =
                    tokio::task::spawn_blocking(move || create_private_directory(&directory)).await?;
                created.map_err(|error| Error::Generic { store: "file", source: error.into() })?;
            }
            match store.put_opts(&path, data.into(), PutMode::Create.into()).await {
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(()),
                written => written.map(drop),
            }
        })
    }

    fn list(&self, directory: &str) -> BoxFuture<'static, Result<Vec<String>, StorageError>> {
        let (store, path) = (self.store.clone(), Path::from(directory));
        self.run(async move {
            store.list(Some(&path)).map_ok(|object| object.location.to_string()).try_collect().await
        })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'static, Result<(), StorageError>> {
        let (store, paths) =
            (self.store.clone(), stream::iter(names).map(|name| Ok(Path::from(name))).boxed());
        self.run(async move {
            let mut results = store.delete_stream(paths);
            while let Some(result) = results.next().await {
                if !matches!(result, Err(Error::NotFound { .. })) {
                    result?;
                }
            }
            Ok(())
        })
    }
}

/// Durably creates the missing parts of `directory`, with access for this user only.
fn create_private_directory(directory: &std::path::Path) -> io::Result<()> {
    let missing = directory.ancestors().take_while(|path| !path.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    directory.ancestors().skip(1).take(missing).try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
}
