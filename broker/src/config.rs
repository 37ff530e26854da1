//! Settings of a broker: defaults < TOML file < `QUTE_*` environment < flags.
//!
//! Every setting has one name: `data_dir` in the file, `QUTE_DATA_DIR` in the environment and, for
//! the ones that operators change most, `--data-dir` as a flag. An unknown key is an error, in the
//! file and in the environment alike: a misspelt setting must not be silently ignored.
//!
//! | file | holds |
//! | --- | --- |
//! | `config/sources.rs` | reading the file, the environment and the flags |
//! | `config/address.rs` | `HOST:PORT`: checking, resolving |
//! | `config/released.rs` | [`Config`], which cannot grow |

mod address;
mod released;
mod sources;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub(crate) use address::{host, is_any_address, is_loopback, resolve};
pub use released::Config;

/// Invalid configuration. Each message names the setting and the fix.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read.
    #[error("cannot read the settings file {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A source has an unknown key or a value that is not allowed, or the file is not TOML.
    #[error("{origin}: {message}")]
    Invalid {
        /// The setting, or the source that it came from.
        origin: String,
        /// What is wrong and what is allowed.
        message: String,
    },
}

fn invalid(origin: impl Into<String>, message: impl Into<String>) -> Error {
    Error::Invalid {
        origin: origin.into(),
        message: message.into(),
    }
}

/// The least value of a setting. A simulation may go lower, so that short runs get beyond it.
fn least(production: u64, simulated: u64) -> u64 {
    if qute_env::simulation::is_active() {
        simulated
    } else {
        production
    }
}

/// The settings of one broker, for [`Broker::start_with`](crate::Broker::start_with). Later releases add fields, so begin
/// with the defaults:
///
/// ```
/// let mut settings = qute_broker::Settings::default();
/// settings.listen = "127.0.0.1:0".to_owned();
/// assert!(settings.check().is_ok());
/// ```
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    /// A display name. It need not be unique.
    pub name: String,
    /// The data directory; one broker per directory.
    pub data_dir: PathBuf,
    /// The gRPC listen address, `HOST:PORT`. Port 0 picks a free one.
    pub listen: String,
    /// The address advertised to clients. Empty: the listen address.
    pub advertise: String,
    /// The address advertised to brokers. Empty: the client address. They differ if clients
    /// reach this broker through a proxy or a load balancer.
    pub advertise_peers: String,
    /// The gossip address (UDP), `HOST:PORT`. Empty: the listen address.
    pub gossip: String,
    /// The advertised gossip address. Empty: the host of `gossip`, or of
    /// `advertise_peers`.
    pub advertise_gossip: String,
    /// Where `/metrics`, `/healthz` and `/readyz` are served, `HOST:PORT`. Empty: disabled.
    pub http: String,
    /// TCP addresses of brokers of the cluster. Its own may be among them.
    pub seeds: Vec<String>,
    /// The number of brokers that found the cluster, this one included. With seeds, 0 means that this
    /// broker joins a cluster and founds none.
    pub expect: u32,
    /// The failure domain of this broker. Empty: none.
    pub rack: String,
    /// A PEM file with this broker's certificate and any intermediates. Empty: no TLS.
    pub tls_certificate: PathBuf,
    /// The key of the certificate.
    pub tls_key: PathBuf,
    /// The CAs whose brokers and clients are trusted.
    pub tls_ca: PathBuf,
    /// Certificate names that identify brokers. A `*` matches part of a name.
    pub broker_names: Vec<String>,
    /// Allows connections from other hosts without TLS or authorization.
    pub insecure: bool,
    /// The audit log file, which records changes and denials. Empty: none.
    pub audit_log: PathBuf,
    /// Bytes of recent batches that are kept in memory, for all partitions together.
    pub tail_cache_bytes: u64,
    /// The disk reserve: free bytes that records may not use. 0: the smaller of 1 GiB and 2% of the disk.
    pub disk_reserve_bytes: u64,
    /// The segment size for topics that do not set one.
    pub segment_bytes: u64,
    /// The maximum number of open read-only segment files.
    pub open_files_max: u64,
    /// The maximum number of replicas on this broker. More are refused.
    pub replicas_max: u64,
    /// How long a broker may be unreachable before its replicas are replaced.
    pub broker_lost_after_ms: u64,
    /// Replication throttle: total bytes per second sent to new replicas, on top of their partitions' new records.
    pub copy_bytes_per_second: u64,
    /// The maximum number of open client and broker connections.
    pub connections_max: u64,
    /// The same limit per remote address.
    pub connections_per_address_max: u64,
    /// The maximum number of consumer groups that this broker coordinates. More are refused.
    pub groups_max: u64,
    /// The maximum number of members of a group.
    pub group_members_max: u64,
    /// The maximum number of committed offsets of a group.
    pub group_offsets_max: u64,
    /// How long committed offsets of a group without members are kept.
    pub group_offsets_retention_ms: u64,
    /// The shortest session timeout that a member may ask for.
    pub group_session_timeout_min_ms: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: gethostname::gethostname().to_string_lossy().into_owned(),
            data_dir: PathBuf::from("./qute-data"),
            listen: "127.0.0.1:7700".into(),
            advertise: String::new(),
            advertise_peers: String::new(),
            gossip: String::new(),
            advertise_gossip: String::new(),
            http: "127.0.0.1:7780".into(),
            seeds: Vec::new(),
            expect: 0,
            rack: String::new(),
            tls_certificate: PathBuf::new(),
            tls_key: PathBuf::new(),
            tls_ca: PathBuf::new(),
            broker_names: vec!["urn:qute:broker".into()],
            insecure: false,
            audit_log: PathBuf::new(),
            tail_cache_bytes: 128 << 20,
            disk_reserve_bytes: 0,
            segment_bytes: 128 << 20,
            open_files_max: 4096,
            replicas_max: 4000,
            connections_max: 8192,
            connections_per_address_max: 2048,
            groups_max: 100_000,
            group_members_max: 1000,
            group_offsets_max: 10_000,
            copy_bytes_per_second: 64 << 20,
            broker_lost_after_ms: 15 * 60 * 1000,
            group_offsets_retention_ms: 7 * 24 * 60 * 60 * 1000,
            group_session_timeout_min_ms: 1000,
        }
    }
}

impl Settings {
    /// Checks ranges and addresses.
    ///
    /// # Errors
    /// Names the first setting that is not allowed.
    pub fn check(&self) -> Result<(), Error> {
        for (key, address, empty_ok) in [
            ("listen", &self.listen, false),
            ("advertise", &self.advertise, true),
            ("advertise_peers", &self.advertise_peers, true),
            ("gossip", &self.gossip, true),
            ("advertise_gossip", &self.advertise_gossip, true),
            ("http", &self.http, true),
        ] {
            if !(empty_ok && address.is_empty()) {
                address::check(key, address)?;
            }
        }
        for seed in &self.seeds {
            address::check("seeds", seed)?;
        }
        self.check_advertised()?;
        self.check_encryption()?;
        if self.name.is_empty() || self.name.len() > 255 {
            return Err(invalid("name", "must have 1 to 255 bytes"));
        }
        if self.expect > 1 && self.seeds.is_empty() {
            return Err(invalid(
                "expect",
                format!(
                    "{} brokers cannot find each other without seeds: give --seeds HOST:PORT,...",
                    self.expect
                ),
            ));
        }
        if self.expect > 100 {
            return Err(invalid("expect", "at most 100 brokers can found a cluster"));
        }
        if self.copy_bytes_per_second < least(1 << 20, 1 << 10) {
            return Err(invalid(
                "copy_bytes_per_second",
                "must be 1048576 (1 MiB) or more",
            ));
        }
        if self.broker_lost_after_ms < least(10_000, 1000) {
            return Err(invalid(
                "broker_lost_after_ms",
                "must be 10000 (10 s) or more",
            ));
        }
        if !(least(1 << 20, qute_log::LogConfig::SEGMENT_BYTES_MIN)..=1 << 30)
            .contains(&self.segment_bytes)
        {
            return Err(invalid("segment_bytes", "must be between 1 MiB and 1 GiB"));
        }
        if self.open_files_max < least(16, 1) {
            return Err(invalid("open_files_max", "must be at least 16"));
        }
        if self.connections_max == 0 || self.connections_per_address_max == 0 {
            return Err(invalid(
                "connections_max, connections_per_address_max",
                "must be at least 1",
            ));
        }
        if !(1..=60_000).contains(&self.group_members_max) {
            return Err(invalid("group_members_max", "must be between 1 and 60000"));
        }
        if self.group_offsets_retention_ms == 0 {
            return Err(invalid("group_offsets_retention_ms", "must be at least 1"));
        }
        if !(100..=1_800_000).contains(&self.group_session_timeout_min_ms) {
            return Err(invalid(
                "group_session_timeout_min_ms",
                "must be between 100 ms and 30 minutes",
            ));
        }
        Ok(())
    }

    /// Whether connections are encrypted.
    pub(crate) fn has_tls(&self) -> bool {
        !self.tls_certificate.as_os_str().is_empty()
    }

    /// Nobody runs a broker by mistake that every host can read from and write to.
    fn check_encryption(&self) -> Result<(), Error> {
        let files = [&self.tls_certificate, &self.tls_key, &self.tls_ca];
        let missing = files.iter().filter(|it| it.as_os_str().is_empty()).count();
        if missing != 0 && missing != files.len() {
            return Err(invalid(
                "tls_certificate, tls_key, tls_ca",
                "must be given together",
            ));
        }
        if self.has_tls() || self.insecure {
            return Ok(());
        }
        for (key, address) in [
            ("listen", &self.listen),
            ("gossip", &self.gossip),
            ("http", &self.http),
        ] {
            if !address.is_empty() && !address::is_loopback(address) {
                let text = format!(
                    "other hosts can reach `{address}`, and without certificates everybody could read and delete all \
                     records: make some with `qute cert` and give --tls-certificate, --tls-key and --tls-ca, or accept that \
                     with --insecure"
                );
                return Err(invalid(key, text));
            }
        }
        Ok(())
    }

    /// Others would connect to themselves if they were told `0.0.0.0` or `[::]`.
    fn check_advertised(&self) -> Result<(), Error> {
        for (key, address) in [
            ("advertise", &self.advertise),
            ("advertise_peers", &self.advertise_peers),
            ("advertise_gossip", &self.advertise_gossip),
        ] {
            if is_any_address(address) {
                let text = format!("`{address}` is not an address that others can reach");
                return Err(invalid(key, text));
            }
        }
        if is_any_address(&self.listen) && self.advertise.is_empty() {
            let text = format!(
                "`{}` accepts connections on all addresses of this host; set the one to advertise: --advertise \
                 HOST:PORT (or QUTE_ADVERTISE)",
                self.listen
            );
            return Err(invalid("listen", text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
