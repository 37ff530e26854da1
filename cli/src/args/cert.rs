//! `qute cert ...`, and the certificates of every command, as `clap` reads them.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use qute_client::Tls;
use serde::{Deserialize, Serialize};

use super::EVERYWHERE;

/// Credentials for encrypted connections (`qutes://`). They are paths: no context holds a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credentials {
    /// With qutes://: CAs that issued the broker certificates (PEM) [default: $QUTE_CLIENT_CA]
    #[arg(long, global = true, help_heading = EVERYWHERE, value_name = "FILE", env = "QUTE_CLIENT_CA", hide_env = true, hide = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_ca: Option<PathBuf>,

    /// With qutes://: client certificate (PEM) [default: $QUTE_CLIENT_CERTIFICATE]
    #[arg(long, global = true, help_heading = EVERYWHERE, value_name = "FILE", env = "QUTE_CLIENT_CERTIFICATE", hide_env = true, hide = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_certificate: Option<PathBuf>,

    /// With qutes://: key of that certificate (PEM) [default: $QUTE_CLIENT_KEY]
    #[arg(long, global = true, help_heading = EVERYWHERE, value_name = "FILE", env = "QUTE_CLIENT_KEY", hide_env = true, hide = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_key: Option<PathBuf>,

    /// With qutes://: file with the token of a user [default: $QUTE_CLIENT_TOKEN_FILE]
    #[arg(long, global = true, help_heading = EVERYWHERE, value_name = "FILE", env = "QUTE_CLIENT_TOKEN_FILE", hide_env = true, hide = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
}

impl Credentials {
    /// The same files, where `self` names none those of `others`.
    #[must_use]
    pub fn or(self, others: &Self) -> Self {
        // A certificate and its key belong together.
        let own = match self.tls_certificate.is_some() || self.tls_key.is_some() {
            true => &self,
            false => others,
        };
        Self {
            tls_certificate: own.tls_certificate.clone(),
            tls_key: own.tls_key.clone(),
            tls_ca: self.tls_ca.clone().or_else(|| others.tls_ca.clone()),
            token_file: self
                .token_file
                .clone()
                .or_else(|| others.token_file.clone()),
        }
    }

    /// The same files, wherever a later command runs.
    #[must_use]
    pub fn absolute(&self) -> Self {
        let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
        Self {
            tls_ca: self.tls_ca.as_ref().map(absolute),
            tls_certificate: self.tls_certificate.as_ref().map(absolute),
            tls_key: self.tls_key.as_ref().map(absolute),
            token_file: self.token_file.as_ref().map(absolute),
        }
    }

    /// What the client is told.
    #[must_use]
    pub fn to_tls(&self) -> Tls {
        let mut tls = self.tls_ca.as_ref().map_or_else(Tls::default, Tls::new);
        if let Some(file) = &self.token_file {
            tls = tls.token_file(file);
        }
        match (&self.tls_certificate, &self.tls_key) {
            (None, None) => tls,
            (certificate, key) => {
                let or_empty = |path: &Option<PathBuf>| path.clone().unwrap_or_default();
                tls.certificate(or_empty(certificate), or_empty(key))
            }
        }
    }
}

/// `qute cert ...`
#[derive(Debug, Subcommand)]
#[command(after_help = "For three hosts:\n  \
    qute cert ca\n  \
    qute cert broker b1.example 10.0.0.1    (the same for the other hosts)\n  \
    qute cert client alice\n\
    Brokers get ca.pem, their certificate and its key; keep ca-key.pem secret.\n\
    Commands then connect with -b qutes://HOST,.. and --tls-ca ca.pem (or QUTE_CLIENT_CA). They present a client\n\
    certificate with --tls-certificate and --tls-key (QUTE_CLIENT_CERTIFICATE, QUTE_CLIENT_KEY). For testing only,\n\
    --dangerously-accept-any-certificate skips verification. `qute context add` saves all of these but the last.")]
pub enum CertCommand {
    /// Create a CA: ca.pem (public) and ca-key.pem, which signs all other certificates
    Ca {
        #[command(flatten)]
        files: CertificateFiles,
        /// Validity in days
        #[arg(long, default_value_t = 3650)]
        days: u32,
    },
    /// Create a broker certificate for all hostnames and IP addresses of the broker
    Broker {
        /// Hostnames and IP addresses; the first names the files
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
        #[command(flatten)]
        files: CertificateFiles,
        /// Validity in days
        #[arg(long, default_value_t = 365)]
        days: u32,
    },
    /// Create a client certificate
    Client {
        /// Principal name
        name: String,
        #[command(flatten)]
        files: CertificateFiles,
        /// Validity in days
        #[arg(long, default_value_t = 365)]
        days: u32,
    },
}

/// Where `qute cert` keeps its files.
#[derive(Clone, Debug, Args)]
pub struct CertificateFiles {
    /// Directory for ca.pem, ca-key.pem and new files
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    pub replace: bool,
}

impl CertificateFiles {
    /// A file of the directory.
    #[must_use]
    pub fn path(&self, name: &str) -> PathBuf {
        Path::new(&self.dir).join(name)
    }
}
