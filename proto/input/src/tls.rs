//! Certificates and keys in PEM, and what is wrong with them: each error names the cause and the cure.

use std::path::Path;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CertificateError, Error};

use crate::file;

/// The largest file with certificates or a key. A system's bundle of all public CAs fits.
pub const PEM_BYTES_MAX: u64 = 4 << 20;

const ALGORITHMS: &str =
    "RSA with 2048 to 8192 bits, ECDSA with P-256 or P-384 and SHA-256 or SHA-384, or Ed25519";

/// Reads a file in PEM.
///
/// # Errors
/// It cannot be read, or is too large.
pub fn read_pem(path: &Path) -> Result<String, String> {
    let bytes = file::read(path, PEM_BYTES_MAX).map_err(|error| error.to_string())?;
    // Comments can have any encoding, and what is no PEM at all is found out later.
    let text = file::decode(bytes.clone())
        .unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned());
    // A chain is often several files in a row.
    Ok(text.replace('\u{feff}', ""))
}

/// The certificates in a file's text; at least one.
///
/// # Errors
/// There is none, or one is damaged.
pub fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    match CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) if pem.contains("PRIVATE KEY-----") => Err("holds a key and no certificate: name the certificate's file".to_owned()),
        Ok(_) => Err("holds no certificate in PEM: convert DER with `openssl x509 -inform der`, and PKCS#12 with `openssl pkcs12 -nokeys`".to_owned()),
        Err(_) => Err("holds a certificate that is cut off or damaged: copy it again".to_owned()),
    }
}

/// The private key in a file's text.
///
/// # Errors
/// There is none that can be read.
pub fn key(pem: &str) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| {
        let text = if pem.contains("ENCRYPTED") {
            "the key has a passphrase: remove it with `openssl pkey -in FILE -out NEW`"
        } else if pem.contains("OPENSSH PRIVATE KEY") {
            "this is an SSH key: name the key that belongs to the certificate"
        } else if pem.contains("PRIVATE KEY-----") {
            "holds a key that is cut off or damaged: copy it again"
        } else if pem.contains("CERTIFICATE-----") {
            "holds a certificate and no key: name the key's file"
        } else {
            "holds no key in PEM: convert DER with `openssl pkey -inform der`, and PKCS#12 with `openssl pkcs12 -nocerts -nodes`"
        };
        text.to_owned()
    })
}

/// Why rustls does not take a certificate together with a key: the file that has to change, and the reason.
#[must_use]
pub fn explain_pair<'a>(error: &Error, certificate: &'a Path, key: &'a Path) -> (&'a Path, String) {
    match error {
        Error::InvalidCertificate(_) => {
            (certificate, format!("the certificate {}", explain(error)))
        }
        Error::InconsistentKeys(_) => (
            key,
            format!(
                "the key does not belong to the first certificate in {}: name the right key, or put its certificate first",
                certificate.display()
            ),
        ),
        _ => (
            key,
            format!("the type of this key is not supported: use {ALGORITHMS}"),
        ),
    }
}

/// Why a certificate is not trusted, as the end of a sentence that begins with "the certificate".
#[must_use]
pub fn explain(error: &Error) -> String {
    use CertificateError as E;
    let Error::InvalidCertificate(cause) = error else {
        return format!("cannot be used: {error}");
    };
    let text = match cause {
        // CAs can have the same name.
        E::UnknownIssuer | E::BadSignature => {
            "comes from another CA than the trusted ones, or its file lacks an intermediate certificate: append that, or add the \
             CA to the file of CAs"
        }
        E::Expired | E::ExpiredContext { .. } => "has expired: renew it",
        E::NotValidYet | E::NotValidYetContext { .. } => "is not valid yet: check the clocks",
        E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
            "lacks an extended key usage: brokers need serverAuth and clientAuth, and clients clientAuth"
        }
        E::NotValidForNameContext { expected, .. } => {
            let host = expected.to_str();
            return format!(
                "does not name {host}: connect to a name that it has, or get one with this subject alternative name"
            );
        }
        E::UnsupportedSignatureAlgorithmContext { .. }
        | E::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            return format!(
                "is signed with an algorithm that is not supported: sign it with {ALGORITHMS}"
            );
        }
        E::BadEncoding => "is damaged: copy it again",
        E::Other(other) => match other.0.downcast_ref() {
            Some(webpki::Error::CaUsedAsEndEntity) => {
                "is that of a CA: put the broker's or the client's own certificate first in its file, or make one with \
                 `basicConstraints=CA:FALSE`, which `openssl req -x509` does not by itself"
            }
            Some(webpki::Error::UnsupportedCertVersion) => {
                "has X.509 version 1: sign it again with an extension, such as a subject alternative name"
            }
            Some(webpki::Error::EndEntityUsedAsCa) => {
                "is signed by a certificate that is no CA: sign it with one that has `basicConstraints=CA:TRUE`"
            }
            _ => return format!("is not valid: {other}"),
        },
        other => return format!("is not valid: {other}"),
    };
    text.to_owned()
}
