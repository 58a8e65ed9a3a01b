//! A backup repository: the objects below one URL, and their envelope.
//!
//! Every object consists of [`MAGIC`], a format byte, a body and the SHA-256 digest of all these.
//! The body is an LZ4 block. In an encrypted repository it is then encrypted, with the object's
//! name as associated data, so that one object cannot take the place of another.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::{BoxFuture, Rng, Runtime};
use prost::Message;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use ring::hmac;

use super::pipeline::compute;
use super::{ObjectStorage, StorageError};
use crate::cipher::{Cipher, derive_secret, random_bytes};
use crate::proto::{KeyDerivation, ObjectRef, RepositoryAccess, RepositoryHeader};
use crate::{Result, SqlError, SqlState};

const MAGIC: &[u8] = b"CAIRNBAK";

/// The newest format of objects that this binary reads.
const FORMAT: u8 = 1;

/// The name of the [`RepositoryHeader`].
const HEADER: &str = "repository";

/// PBKDF2 iterations for a new repository, as OWASP recommends for HMAC-SHA256.
const KEY_ITERATIONS: u32 = 600_000;

/// The header is not authenticated, so it must not be able to demand unlimited work.
const MAX_KEY_ITERATIONS: u32 = 20 * KEY_ITERATIONS;

/// Retries of one request. The delay doubles from 100 ms, so they take about 3 s in total.
const MAX_RETRIES: u32 = 5;

/// undefined_file
pub const MISSING_OBJECT: SqlState = SqlState(*b"58P01");

/// Access to a repository. Clones are cheap.
#[derive(Clone)]
pub struct Repository {
    storage: Arc<dyn ObjectStorage>,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) rng: Arc<dyn Rng>,
    pub(super) header: RepositoryHeader,
    /// The secret derived from the passphrase, if the repository is encrypted.
    key: Option<Bytes>,
}

impl Repository {
    /// Returns a repository that must be opened before any other use.
    pub fn new(storage: Arc<dyn ObjectStorage>, runtime: Arc<dyn Runtime>, rng: Arc<dyn Rng>) -> Repository {
        Repository { storage, runtime, rng, header: RepositoryHeader::default(), key: None }
    }

    /// Opens an existing repository. Fails with 58P01 if there is none, and with 28P01 if the
    /// passphrase is wrong, missing, or given for an unencrypted repository.
    pub fn open(mut self, passphrase: Option<&str>) -> BoxFuture<'_, Result<Repository>> {
        Box::pin(async move {
            self.header = self.read_header().await?.ok_or_else(|| self.no_repository())?;
            let problem = match (&self.header.encryption, passphrase) {
                (None, None) => return Ok(self),
                (None, Some(_)) => "is not encrypted, but a passphrase was given",
                (Some(_), None) => "is encrypted, but no passphrase was given",
                (Some(encryption), Some(passphrase)) => {
                    let key = self.derive_key(passphrase, encryption).await?;
                    if cipher(&key).decrypt(HEADER, &encryption.key_check).is_some() {
                        return Ok(Repository { key: Some(key), ..self });
                    }
                    "is encrypted with a different passphrase"
                }
            };
            let message = format!("backup repository \"{}\" {problem}", self.location());
            Err(SqlError::new(SqlState::INVALID_PASSWORD, message))
        })
    }

    /// Opens the repository for `cluster` to write to, and creates it if there is none. Fails with
    /// 55000 if it belongs to another cluster (invariant `repository-single-writer`).
    pub(super) async fn open_or_create(
        self,
        passphrase: Option<&str>,
        cluster: [u8; 16],
    ) -> Result<Repository> {
        if self.read_header().await?.is_none() {
            if !self.backup_times().await?.is_empty() {
                return Err(self.missing(HEADER));
            }
            let random = || Bytes::copy_from_slice(&random_bytes::<16>(&*self.rng));
            let mut header =
                RepositoryHeader { id: random(), cluster: cluster.to_vec().into(), encryption: None };
            if let Some(passphrase) = passphrase {
                let parameters =
                    KeyDerivation { salt: random(), iterations: KEY_ITERATIONS, key_check: Bytes::new() };
                let key = self.derive_key(passphrase, &parameters).await?;
                let key_check = cipher(&key).encrypt(&*self.rng, HEADER, Vec::new()).into();
                header.encryption = Some(KeyDerivation { key_check, ..parameters });
            }
            let object = self.encode(HEADER, &header.encode_to_vec());
            self.request(&|| self.storage.put_if_absent(HEADER, object.clone())).await?;
        }
        let repository = self.open(passphrase).await?;
        if repository.header.cluster[..] != cluster {
            let message =
                format!("backup repository \"{}\" belongs to another cluster", repository.location());
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
                .hint("Give each cluster its own directory or prefix, also a restored one."));
        }
        Ok(repository)
    }

    /// Opens the repository of a job. Fails with 58P01 if the URL no longer leads to it, as with a
    /// directory that only another node can see.
    pub(super) async fn reopen(self, access: &RepositoryAccess) -> Result<Repository> {
        match self.read_header().await?.filter(|header| header.id == access.id) {
            Some(header) => Ok(Repository { header, key: access.key.clone(), ..self }),
            None => Err(self
                .no_repository()
                .detail("It has been removed or replaced, or this node cannot see it.")),
        }
    }

    /// Returns the argument for [`Repository::reopen`].
    pub(super) fn access(&self, url: &str) -> RepositoryAccess {
        RepositoryAccess { url: url.to_owned(), id: self.header.id.clone(), key: self.key.clone() }
    }

    /// Returns the number that stands for a database, or 0 for the cluster, in the names of archive
    /// objects. In an encrypted repository it does not reveal the name.
    pub(super) fn scope_id(&self, database: Option<&str>) -> u64 {
        let Some(name) = database else { return 0 };
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.key.as_ref().unwrap_or(&self.header.id));
        let tag = hmac::sign(&key, format!("archive scope {name}").as_bytes());
        u64::from_be_bytes(*tag.as_ref().first_chunk().expect("a tag has 32 bytes"))
    }

    /// Returns the URL without credentials.
    pub fn location(&self) -> &str {
        self.storage.location()
    }

    /// Writes an object. Every write to one name must have the same `data`.
    pub(super) async fn write(&self, name: String, data: Vec<u8>) -> Result<ObjectRef> {
        let (this, own_name) = (self.clone(), name.clone());
        let object = compute(&*self.runtime, move || Ok(this.encode(&own_name, &data))).await?;
        self.request(&|| self.storage.put(&name, object.clone())).await?;
        let checksum = Bytes::copy_from_slice(&object[object.len() - SHA256_OUTPUT_LEN..]);
        Ok(ObjectRef { name, size: object.len() as u64, checksum })
    }

    /// Reads an object. Fails with 58P01 if it is missing, and with XX001 if it is damaged or has
    /// another checksum than a non-empty `expected.checksum`.
    #[boxed]
    pub(super) async fn read(&self, expected: &ObjectRef) -> Result<Vec<u8>> {
        let object = self.request(&|| self.storage.get(&expected.name)).await?;
        let object = object.ok_or_else(|| self.missing(&expected.name))?;
        let (this, expected) = (self.clone(), expected.clone());
        compute(&*self.runtime, move || this.decode(&expected, &object)).await
    }

    pub(super) async fn read_message<M: Message + Default>(&self, object: &ObjectRef) -> Result<M> {
        M::decode(&self.read(object).await?[..])
            .map_err(|_| self.damaged(&object.name, "it cannot be decoded"))
    }

    pub(super) async fn list(&self, directory: &str) -> Result<BTreeSet<String>> {
        Ok(self.request(&|| self.storage.list(directory)).await?.into_iter().collect())
    }

    pub(super) async fn delete(&self, names: Vec<String>) -> Result<()> {
        if names.is_empty() {
            return Ok(());
        }
        self.request(&|| self.storage.delete(names.clone())).await
    }

    pub(super) fn damaged(&self, name: &str, problem: &str) -> SqlError {
        let message = format!("backup object \"{}/{name}\" is damaged: {problem}", self.location());
        SqlError::new(SqlState::DATA_CORRUPTED, message)
    }

    pub(super) fn missing(&self, name: &str) -> SqlError {
        SqlError::new(MISSING_OBJECT, format!("backup object \"{}/{name}\" is missing", self.location()))
    }

    fn no_repository(&self) -> SqlError {
        let error =
            SqlError::new(MISSING_OBJECT, format!("found no backup repository at \"{}\"", self.location()));
        match self.location().starts_with("file:") {
            true => error.hint("In a cluster, all nodes must see the same directory at this path."),
            false => error,
        }
    }

    /// Must be called before the key is set.
    async fn read_header(&self) -> Result<Option<RepositoryHeader>> {
        match self.read_message(&ObjectRef { name: HEADER.to_owned(), ..ObjectRef::default() }).await {
            Err(error) if error.state() == MISSING_OBJECT => Ok(None),
            header => header.map(Some),
        }
    }

    async fn derive_key(&self, passphrase: &str, parameters: &KeyDerivation) -> Result<Bytes> {
        let iterations = NonZeroU32::new(parameters.iterations).filter(|n| n.get() <= MAX_KEY_ITERATIONS);
        let iterations = iterations.ok_or_else(|| self.damaged(HEADER, "its key parameters are invalid"))?;
        let (passphrase, salt) = (passphrase.to_owned(), parameters.salt.clone());
        compute(&*self.runtime, move || Ok(derive_secret(&passphrase, &salt, iterations).into())).await
    }

    fn encode(&self, name: &str, data: &[u8]) -> Bytes {
        let mut body = lz4_flex::block::compress_prepend_size(data);
        if let Some(key) = &self.key {
            body = cipher(key).encrypt(&*self.rng, name, body);
        }
        let mut object = [MAGIC, &[FORMAT], &body, &[0; SHA256_OUTPUT_LEN]].concat();
        let (content, checksum) = object.split_last_chunk_mut::<SHA256_OUTPUT_LEN>().expect("just appended");
        checksum.copy_from_slice(digest(&SHA256, content).as_ref());
        object.into()
    }

    fn decode(&self, expected: &ObjectRef, object: &[u8]) -> Result<Vec<u8>> {
        let damaged = |problem: &str| self.damaged(&expected.name, problem);
        let parts = object.split_last_chunk::<SHA256_OUTPUT_LEN>();
        let (content, checksum) = parts.ok_or_else(|| damaged("it is truncated"))?;
        if digest(&SHA256, content).as_ref() != checksum || !checksum.starts_with(&expected.checksum) {
            return Err(damaged("its checksum does not match"));
        }
        let body = match content.strip_prefix(MAGIC) {
            Some([FORMAT, body @ ..]) => body,
            Some([format, ..]) => {
                return Err(
                    SqlError::unsupported(format!("backup format {format}")).hint("Use a newer cairn.")
                );
            }
            _ => return Err(damaged("it is not part of a Cairn backup")),
        };
        let decrypted = self.key.as_ref().map(|key| {
            cipher(key).decrypt(&expected.name, body).ok_or_else(|| damaged("it cannot be decrypted"))
        });
        let decrypted = decrypted.transpose()?;
        lz4_flex::block::decompress_size_prepended(decrypted.as_deref().unwrap_or(body))
            .map_err(|_| damaged("it cannot be decompressed"))
    }

    /// Sends a request until it succeeds. Fails with 42501 if it is denied, and otherwise 58030.
    async fn request<T>(
        &self,
        send: &(impl Fn() -> BoxFuture<'static, Result<T, StorageError>> + Sync),
    ) -> Result<T> {
        let mut retries = 0;
        let (state, cause) = loop {
            match send().await {
                Ok(response) => return Ok(response),
                Err(StorageError::Denied(cause)) => break (SqlState::INSUFFICIENT_PRIVILEGE, cause),
                Err(StorageError::Unavailable(cause)) if retries == MAX_RETRIES => {
                    break (SqlState::IO_ERROR, cause);
                }
                Err(StorageError::Unavailable(_)) => {}
            }
            self.runtime.sleep(Duration::from_millis(100 << retries)).await;
            retries += 1;
        };
        Err(SqlError::new(state, format!("could not access \"{}\": {cause}", self.location())))
    }
}

/// Returns whether `error` reports a damaged or missing object.
pub(super) fn is_damage(error: &SqlError) -> bool {
    [SqlState::DATA_CORRUPTED, MISSING_OBJECT].contains(&error.state())
}

fn cipher(key: &[u8]) -> Cipher {
    Cipher::new(key, "backup object")
}
