//! `cairn cert`: creates a certificate authority (CA), node certificates and client certificates,
//! for operators who have no CA of their own.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

use super::{CertsDir, NODE_COMMON_NAME};
use crate::error::{Error, Result, describe_io_error};

/// File stem of the CA's certificate and key.
const CA_FILE_STEM: &str = "ca";

const DAY: Duration = Duration::from_secs(86_400);

const CA_LIFETIME: Duration = DAY.saturating_mul(3650);

/// Validity of node and client certificates: 5 years.
const CERT_LIFETIME: Duration = DAY.saturating_mul(1826);

/// Names included in every node certificate.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Paths of a certificate and its private key.
pub type CertFiles = [PathBuf; 2];

/// Creates a self-signed CA.
pub fn authority(dir: &Path) -> Result<CertFiles> {
    let mut params = params("Cairn CA", &[], CA_LIFETIME)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = new_key().map_err(generation_error)?;
    let certificate = params.self_signed(&key).map_err(generation_error)?;
    write(&CertsDir(dir.to_owned()), CA_FILE_STEM, &certificate.pem(), &key)
}

/// Creates a node certificate that is valid for these host names and addresses.
pub fn node(dir: &Path, hosts: &[String]) -> Result<CertFiles> {
    let loopback = LOOPBACK.map(str::to_owned).into_iter().filter(|name| !hosts.contains(name));
    let names: Vec<String> = hosts.iter().cloned().chain(loopback).collect();
    let usages = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    sign(&CertsDir(dir.to_owned()), NODE_COMMON_NAME, NODE_COMMON_NAME, &names, &usages)
}

/// Creates a client certificate for logging in as `role`.
pub fn client(dir: &Path, role: &str) -> Result<CertFiles> {
    if role == NODE_COMMON_NAME {
        return Err(Error::new(format!(
            "a certificate for \"{NODE_COMMON_NAME}\" identifies a node: that role must log in with a password"
        )));
    }
    if role.is_empty() || role.contains(['/', '\0']) {
        return Err(Error::new("the role name cannot be used in a file name"));
    }
    let usages = [ExtendedKeyUsagePurpose::ClientAuth];
    sign(&CertsDir(dir.to_owned()), role, &format!("client.{role}"), &[], &usages)
}

/// Generates a key and a certificate signed by the directory's CA.
fn sign(
    dir: &CertsDir,
    name: &str,
    file: &str,
    hosts: &[String],
    usages: &[ExtendedKeyUsagePurpose],
) -> Result<CertFiles> {
    let issuer = read_issuer(dir)?;
    let mut params = params(name, hosts, CERT_LIFETIME)?;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = usages.to_vec();
    let key = new_key().map_err(generation_error)?;
    let certificate = params.signed_by(&key, &issuer).map_err(generation_error)?;
    write(dir, file, &certificate.pem(), &key)
}

/// Reads the directory's CA and its key.
pub(super) fn read_issuer(dir: &CertsDir) -> Result<Issuer<'static, KeyPair>> {
    let read = |path: &Path| {
        std::fs::read_to_string(path).map_err(|error| {
            let advice = match error.kind() {
                io::ErrorKind::NotFound => ": cairn cert create-ca makes it",
                _ => "",
            };
            Error::new(format!("cannot read {}: {}{advice}", path.display(), describe_io_error(&error)))
        })
    };
    let key = KeyPair::from_pem(&read(&dir.key(CA_FILE_STEM))?).map_err(generation_error)?;
    Issuer::from_ca_cert_pem(&read(&dir.ca_certificate())?, key).map_err(generation_error)
}

fn params(name: &str, hosts: &[String], lifetime: Duration) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)
        .map_err(|error| Error::new(format!("{} cannot be the name of a host: {error}", hosts.join(", "))))?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    // Backdate by a day to tolerate clock skew.
    params.not_before = epoch + now.saturating_sub(DAY);
    params.not_after = epoch + now + lifetime;
    Ok(params)
}

/// Generates an ECDSA P-256 key. Every connection needs a signature, which takes a tenth of the
/// time with this algorithm compared to the library's default.
fn new_key() -> std::result::Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

/// Writes the certificate and the key. Never overwrites a file, because it may be in use.
fn write(dir: &CertsDir, file: &str, certificate: &str, key: &KeyPair) -> Result<CertFiles> {
    let (certificate_path, key_path) = (dir.certificate(file), dir.key(file));
    let write_error = |path: &Path, error: &io::Error| {
        Error::new(match error.kind() {
            io::ErrorKind::AlreadyExists => format!("{} is there already", path.display()),
            _ => format!("cannot write {}: {}", path.display(), describe_io_error(error)),
        })
    };
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&dir.0)
        .map_err(|error| write_error(&dir.0, &error))?;
    if certificate_path.exists() {
        return Err(write_error(&certificate_path, &io::ErrorKind::AlreadyExists.into()));
    }
    for (path, text, mode) in
        [(&key_path, &key.serialize_pem()[..], 0o600), (&certificate_path, certificate, 0o644)]
    {
        let written =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(path).and_then(|mut file| {
                file.write_all(text.as_bytes())?;
                file.sync_all()
            });
        written.map_err(|error| write_error(path, &error))?;
    }
    Ok([certificate_path, key_path])
}

fn generation_error(error: rcgen::Error) -> Error {
    Error::new(format!("cannot make a certificate: {error}"))
}
