//! How connections to brokers are encrypted.

use std::fmt;
use std::path::PathBuf;

/// Certificates for encrypted connections (`qutes://`), all in PEM files. They are read before each connection, so renewed ones are
/// used without a restart.
///
/// ```
/// use qute_client::{ClientConfig, Tls};
///
/// let tls = Tls::new("ca.pem").certificate("orders.pem", "orders-key.pem");
/// let config = ClientConfig::new("qutes://broker1,broker2")?.tls(tls);
/// # Ok::<(), qute_client::Error>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tls {
    pub(crate) ca: Option<PathBuf>,
    pub(crate) certificate: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) token: Option<PathBuf>,
    pub(crate) fixed_token: Option<FixedToken>,
    pub(crate) accepts_any_certificate: bool,
}

/// A token in memory, which `Debug` does not show. Unlike a file, it is never renewed.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct FixedToken(pub(crate) String);

impl From<&str> for FixedToken {
    fn from(token: &str) -> Self {
        Self(token.to_owned())
    }
}

impl fmt::Debug for FixedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl Tls {
    /// Trusts brokers whose certificates come from the CAs in this file.
    #[must_use]
    pub fn new(ca: impl Into<PathBuf>) -> Self {
        Self {
            ca: Some(ca.into()),
            ..Self::default()
        }
    }

    /// Authenticates with this client certificate (mutual TLS).
    #[must_use]
    pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Some(certificate.into());
        self.key = Some(key.into());
        self
    }

    /// Authenticates with the token in this file (`qute user add` prints it).
    #[must_use]
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.token = Some(path.into());
        self
    }

    /// Disables certificate verification. A man in the middle can then read and change all records: for tests only.
    #[must_use]
    pub fn dangerously_accept_any_certificate(mut self) -> Self {
        self.accepts_any_certificate = true;
        self
    }
}
