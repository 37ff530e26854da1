//! Encrypted connections to brokers.

use std::io;
use std::path::Path;
use std::sync::Arc;

use qute_input::tls as pem;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    AlertDescription, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::config::Tls;
use crate::env;
use crate::error::{Code, Error, Result};

/// Encrypts a connection to the host of this address (`host:port`).
///
/// # Errors
/// [`Code::Tls`] if one of the two sides has to change something; [`Code::Unreachable`] if the connection has ended.
pub(super) async fn encrypt(
    socket: env::Stream,
    address: &str,
    config: Arc<ClientConfig>,
) -> Result<Box<TlsStream<env::Stream>>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned())
        .map_err(|_| failed(format!("invalid TLS hostname `{host}`")))?;
    let connected = TlsConnector::from(config).connect(name, socket);
    match connected.await {
        Ok(encrypted) => Ok(Box::new(encrypted)),
        Err(error) => {
            let cause = error.get_ref().and_then(|it| it.downcast_ref());
            Err(match cause {
                Some(cause) => failed(explain(cause)),
                None => Error::new(Code::Unreachable, error.to_string()),
            }
            .with_cause(&error))
        }
    }
}

/// Why the broker has ended an encrypted connection, if it has told. With TLS 1.3, it looks at the client's certificate only after
/// the client takes the connection for made.
pub(super) fn refusal(error: &io::Error) -> Option<String> {
    let cause = error.get_ref()?.downcast_ref()?;
    matches!(cause, rustls::Error::AlertReceived(_)).then(|| explain(cause))
}

fn failed(message: String) -> Error {
    Error::new(Code::Tls, message)
}

/// What is wrong, and which side has to change it.
fn explain(error: &rustls::Error) -> String {
    match error {
        rustls::Error::AlertReceived(AlertDescription::ProtocolVersion) => {
            "the broker has no TLS on this port: use qute:// instead of qutes://".to_owned()
        }
        rustls::Error::InvalidCertificate(_) => {
            format!("the broker's certificate {}", pem::explain(error))
        }
        rustls::Error::AlertReceived(alert) => {
            let reason = match alert {
                AlertDescription::UnknownCA | AlertDescription::DecryptError => {
                    "it comes from another CA, its file lacks an intermediate certificate, or its signature algorithm is not \
                     supported; the broker's log says which"
                }
                AlertDescription::CertificateExpired => {
                    "it has expired or is not valid yet; renew it"
                }
                AlertDescription::UnsupportedCertificate => {
                    "it lacks the extended key usage clientAuth"
                }
                AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
                    "it is that of a CA or otherwise invalid; the broker's log says why"
                }
                _ => return error.to_string(),
            };
            format!("the broker does not accept this client's certificate: {reason}")
        }
        error => error.to_string(),
    }
}

#[expect(
    deprecated,
    reason = "it has no post-quantum key exchange, and builds quickly without further tools"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Reads the files of certificates.
///
/// # Errors
/// [`Code::Tls`] if one is missing or unusable, or if the key does not fit.
pub(super) fn config(tls: &Tls) -> Result<Arc<ClientConfig>> {
    let provider = provider();
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(|error| failed(error.to_string()))?;
    let builder = match &tls.ca {
        _ if tls.accepts_any_certificate => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AcceptAny(provider))),
        Some(ca) => builder.with_root_certificates(roots(ca)?),
        None => {
            return Err(failed(
                "qutes:// needs the CA of the brokers' certificates: give it by ClientConfig::tls or QUTE_CLIENT_CA"
                    .to_owned(),
            ));
        }
    };
    let mut config = match (&tls.certificate, &tls.key) {
        (Some(certificate), Some(key)) => {
            let parsed = pem::read_pem(key).and_then(|text| pem::key(&text));
            let parsed = parsed.map_err(|reason| unusable(key, &reason))?;
            let chain = certificates(certificate)?;
            builder
                .with_client_auth_cert(chain, parsed)
                .map_err(|error| {
                    let (path, reason) = pem::explain_pair(&error, certificate, key);
                    unusable(path, &reason)
                })?
        }
        (None, None) => builder.with_no_client_auth(),
        _ => {
            return Err(failed(
                "a certificate and its key must both be set".to_owned(),
            ));
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

fn roots(path: &Path) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for ca in certificates(path)? {
        let added = roots.add(ca);
        added.map_err(|error| {
            unusable(path, &format!("the certificate {}", pem::explain(&error)))
        })?;
    }
    Ok(roots)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let found = pem::read_pem(path).and_then(|text| pem::certificates(&text));
    found.map_err(|reason| unusable(path, &reason))
}

fn unusable(path: &Path, reason: &str) -> Error {
    failed(format!("{}: {reason}", path.display()))
}

/// Trusts every certificate; see [`Tls::dangerously_accept_any_certificate`].
#[derive(Debug)]
struct AcceptAny(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(
            message,
            certificate,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(
            message,
            certificate,
            signed,
            &self.0.signature_verification_algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_file_is_named_with_its_cause() {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data/certificates");
        let load = |certificate, key| {
            config(
                &Tls::new(data.join("ca.pem")).certificate(data.join(certificate), data.join(key)),
            )
        };
        load("leaf.pem", "key.pem").unwrap();
        for (certificate, key, says) in [
            (
                "version-1.pem",
                "key.pem",
                "version-1.pem: the certificate has X.509 version 1",
            ),
            (
                "leaf.pem",
                "encrypted-pkcs8-key.pem",
                "pkcs8-key.pem: the key has a passphrase",
            ),
            #[cfg(unix)]
            ("/dev/zero", "key.pem", "/dev/zero: it is larger than 4 MiB"),
        ] {
            let error = load(certificate, key).unwrap_err();
            assert!(error.message().contains(says), "{error}");
        }
    }
}
