//! Certificate revocation lists (CRLs; RFC 5280, section 5), and `cairn cert revoke`.
//!
//! The node checks a peer's chain after the TLS handshake. The verifiers of rustls cannot check
//! open connections again, and use only the first list with the issuer's name, which the old and
//! the new CA share during a rotation.
//!
//! A list stays in force after its `nextUpdate` time. Otherwise a forgotten renewal would
//! disconnect all nodes at once.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::time::ASN1Time;

use super::{CertsDir, create, parse, read_certificates, unreadable, unusable};
use crate::error::{Error, Result, describe_io_error};

/// The DER-encoded issuer and the big-endian serial number of each revoked certificate.
pub(super) struct RevokedCertificates(BTreeSet<(Vec<u8>, Vec<u8>)>);

impl RevokedCertificates {
    /// Reads `ca.crl`, if it exists. Fails unless a certificate in `ca.crt` signed each list in it.
    pub fn load(dir: &CertsDir) -> Result<RevokedCertificates> {
        let (path, authorities) = (dir.revocation_list(), read_certificates(&dir.ca_certificate())?);
        let mut revoked = BTreeSet::new();
        for encoded in read_lists(&path)? {
            let list = verify(&encoded, &authorities).map_err(|cause| unusable(&path, &cause))?;
            for entry in list.iter_revoked_certificates() {
                revoked.insert((list.issuer().as_raw().to_vec(), entry.serial().to_bytes_be()));
            }
        }
        Ok(RevokedCertificates(revoked))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns whether a certificate of `chain` is revoked, or may be because it does not decode.
    pub fn contains_any(&self, chain: &[CertificateDer<'_>]) -> bool {
        !self.0.is_empty()
            && chain.iter().any(|encoded| {
                parse(encoded).is_none_or(|certificate| {
                    self.0
                        .contains(&(certificate.issuer().as_raw().to_vec(), certificate.serial.to_bytes_be()))
                })
            })
    }
}

/// Adds the first certificate in `file` to the revocation list in `dir`, which it creates or
/// replaces atomically. Returns the path of the list. Fails unless the first CA in `ca.crt` has
/// issued both the certificate and the existing list.
pub fn revoke(dir: &Path, file: &Path) -> Result<PathBuf> {
    let dir = CertsDir(dir.to_owned());
    let (path, issuer) = (dir.revocation_list(), create::read_issuer(&dir)?);
    let write_error = |error: io::Error| {
        Error::new(format!("cannot write {}: {}", path.display(), describe_io_error(&error)))
    };
    // Concurrent commands must not lose each other's entries.
    let directory = File::open(&dir.0).map_err(write_error)?;
    directory.lock().map_err(write_error)?;

    let (authorities, chain) = (read_certificates(&dir.ca_certificate())?, read_certificates(file)?);
    let authority =
        parse(&authorities[0]).ok_or_else(|| unusable(&dir.ca_certificate(), &"it does not decode"))?;
    let certificate = parse(&chain[0]).ok_or_else(|| unusable(file, &"it does not decode"))?;
    if chain[0] == authorities[0] || certificate.verify_signature(Some(authority.public_key())).is_err() {
        return Err(unusable(file, &"it is not a node or client certificate of this CA"));
    }

    let entry = |serial: Vec<u8>, time: ASN1Time| RevokedCertParams {
        serial_number: SerialNumber::from(serial),
        revocation_time: time.to_datetime(),
        reason_code: None,
        invalidity_date: None,
    };
    let (mut revoked_certs, mut number) = (Vec::new(), 0_u64);
    for encoded in read_lists(&path)? {
        let list = verify(&encoded, &authorities[..1]).map_err(|cause| unusable(&path, &cause))?;
        number = number.max(list.crl_number().and_then(|number| u64::try_from(number).ok()).unwrap_or(0));
        for old in list.iter_revoked_certificates() {
            revoked_certs.push(entry(old.serial().to_bytes_be(), old.revocation_date));
        }
    }
    let new = entry(certificate.serial.to_bytes_be(), ASN1Time::now());
    if revoked_certs.iter().all(|old| old.serial_number != new.serial_number) {
        revoked_certs.push(new);
    }
    let key_id = authority.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
        _ => None,
    });
    let params = CertificateRevocationListParams {
        this_update: ASN1Time::now().to_datetime(),
        next_update: authority.validity().not_after.to_datetime(),
        crl_number: SerialNumber::from(number.saturating_add(1)),
        issuing_distribution_point: None,
        revoked_certs,
        key_identifier_method: key_id.map_or(KeyIdMethod::Sha256, KeyIdMethod::PreSpecified),
    };
    let signing_error = |error: rcgen::Error| Error::new(format!("cannot make a revocation list: {error}"));
    let list = params.signed_by(&issuer).map_err(signing_error)?;
    if verify(list.der(), &authorities[..1]).is_err() {
        return Err(unusable(&dir.ca_certificate(), &"its first certificate does not belong to ca.key"));
    }
    replace_file(&path, &list.pem().map_err(signing_error)?).map_err(write_error)?;
    directory.sync_all().map_err(write_error)?;
    Ok(path)
}

fn read_lists(path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>> {
    // A dangling link is an error, and not the absence of a list.
    if fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        return Ok(Vec::new());
    }
    match CertificateRevocationListDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(lists) if lists.is_empty() => Err(unusable(path, &"it has no revocation list in PEM format")),
        Ok(lists) => Ok(lists),
        Err(error) => Err(unreadable(path, error)),
    }
}

/// Decodes a list and checks that one of `authorities` has signed it.
fn verify<'a>(
    encoded: &'a [u8],
    authorities: &[CertificateDer<'_>],
) -> Result<CertificateRevocationList<'a>, &'static str> {
    let (_, list) = CertificateRevocationList::from_der(encoded).map_err(|_| "it does not decode")?;
    let is_signed = authorities.iter().any(|authority| {
        parse(authority).is_some_and(|authority| {
            authority.subject().as_raw() == list.issuer().as_raw()
                && list.verify_signature(authority.public_key()).is_ok()
        })
    });
    if is_signed { Ok(list) } else { Err("it was not signed by the CA in ca.crt") }
}

fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("crl.new");
    let mut file = File::create(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(temporary, path)
}
