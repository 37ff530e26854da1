//! [`Config`] is exhaustive, and released programs may name all its fields. So it never gains one: a new setting is a
//! field of [`Settings`] alone.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::{Error, Settings, sources};

macro_rules! config {
    ($($name:ident: $kind:ty,)*) => {
        /// Those of the [`Settings`] that release 0.1.2 has. Name the ones that you change, and take the others from
        /// `..Config::default()`. Settings of later releases have their defaults.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default)]
        pub struct Config {
            $(
                #[doc = concat!("As [`Settings::", stringify!($name), "`].")]
                pub $name: $kind,
            )*
        }

        impl Default for Config {
            fn default() -> Self {
                let defaults = Settings::default();
                Self { $($name: defaults.$name,)* }
            }
        }

        impl From<Config> for Settings {
            fn from(config: Config) -> Self {
                let mut settings = Self::default();
                $(settings.$name = config.$name;)*
                settings
            }
        }
    };
}

config! {
    name: String,
    data_dir: PathBuf,
    listen: String,
    advertise: String,
    advertise_peers: String,
    gossip: String,
    advertise_gossip: String,
    http: String,
    seeds: Vec<String>,
    expect: u32,
    rack: String,
    tls_certificate: PathBuf,
    tls_key: PathBuf,
    tls_ca: PathBuf,
    broker_names: Vec<String>,
    insecure: bool,
    audit_log: PathBuf,
    tail_cache_bytes: u64,
    disk_reserve_bytes: u64,
    segment_bytes: u64,
    open_files_max: u64,
    replicas_max: u64,
    broker_lost_after_ms: u64,
    copy_bytes_per_second: u64,
    connections_max: u64,
    connections_per_address_max: u64,
    groups_max: u64,
    group_members_max: u64,
    group_offsets_max: u64,
    group_offsets_retention_ms: u64,
    group_session_timeout_min_ms: u64,
}

impl Config {
    /// As [`Settings::load`].
    ///
    /// # Errors
    /// The same. A setting that this type lacks is an unknown key.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
        flags: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self, Error> {
        let config: Self = sources::read(file, environment, flags)?;
        config.check()?;
        Ok(config)
    }

    /// As [`Settings::check`].
    ///
    /// # Errors
    /// The same.
    pub fn check(&self) -> Result<(), Error> {
        Settings::from(self.clone()).check()
    }
}
