//! Settings of a client: where to begin, limits. Those of producers and consumers stand with them.

mod env;
mod tls;

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;
use std::time::Duration;

use crate::env::capped;
use crate::error::{Error, Result};
use crate::interceptor::{Hooks, Interceptor};
pub use tls::Tls;

const SCHEME: &str = "qute://";
const SECURE_SCHEME: &str = "qutes://";
const DEFAULT_PORT: u16 = 7700;

/// The bootstrap addresses: `host:port,host:port`, `qute://host,host`, or `qutes://host,host` for TLS. The default
/// port is 7700. A few brokers are enough: the client discovers the rest. Names are resolved for each connection,
/// and all addresses of a name are tried.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bootstrap {
    addresses: Vec<String>,
    is_encrypted: bool,
}

impl Bootstrap {
    /// The addresses, `host:port` each.
    #[must_use]
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Whether connections are encrypted, to these brokers and to those that they name.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }
}

/// The list in the form that it is read from.
impl fmt::Display for Bootstrap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_encrypted {
            f.write_str(SECURE_SCHEME)?;
        }
        f.write_str(&self.addresses.join(","))
    }
}

impl FromStr for Bootstrap {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut addresses: Vec<String> = Vec::new();
        // The scheme of an item holds for those behind it.
        let (mut is_encrypted, mut is_plain) = (false, false);
        for item in text.split(',') {
            let mut item = item.trim();
            if let Some(rest) = without_scheme(item, SECURE_SCHEME) {
                (is_encrypted, item) = (true, rest);
            } else if let Some(rest) = without_scheme(item, SCHEME) {
                (is_plain, item) = (true, rest);
            } else if addresses.is_empty() && !item.is_empty() {
                is_plain = true;
            }
            let item = item.strip_suffix('/').unwrap_or(item);
            if item.is_empty() {
                continue;
            }
            let address = with_port(item)?;
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }
        if addresses.is_empty() {
            return Err(Error::config(
                "the bootstrap list is empty: give host:port, several separated by commas",
            ));
        }
        if is_encrypted && is_plain {
            return Err(Error::config(format!(
                "{text:?} asks for encrypted connections to some of the brokers only: write {SECURE_SCHEME} in front of the list"
            )));
        }
        if is_encrypted && !cfg!(feature = "tls") {
            return Err(Error::config(format!(
                "{SECURE_SCHEME} needs the feature `tls` of qute-client, which this program was built without"
            )));
        }
        Ok(Self {
            addresses,
            is_encrypted,
        })
    }
}

/// What follows the scheme, which is written in any case.
fn without_scheme<'a>(item: &'a str, scheme: &str) -> Option<&'a str> {
    let start = item.get(..scheme.len())?;
    start.eq_ignore_ascii_case(scheme).then_some(())?;
    item.get(scheme.len()..)
}

/// Letters, digits, `-`, `.` and `_`: what names and IPv4 addresses are made of.
fn is_host(host: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_');
    !host.is_empty() && host.bytes().all(allowed)
}

/// Above 0, and nothing but digits.
fn positive<T: FromStr + PartialOrd + Default>(text: &str) -> Option<T> {
    let digits = text.bytes().all(|b| b.is_ascii_digit());
    let number = digits.then(|| text.parse().ok()).flatten();
    number.filter(|number| *number > T::default())
}

/// `host`, `host:port`, `[v6]`, `[v6]:port`.
fn with_port(item: &str) -> Result<String> {
    let bad = |why: &str| {
        Error::config(format!(
            "bootstrap address {item:?} {why}: expected host:port"
        ))
    };
    if item.contains("://") {
        return Err(bad(&format!(
            "has another scheme than {SCHEME} or {SECURE_SCHEME}"
        )));
    }
    let (host, port) = if let Some(rest) = item.strip_prefix('[') {
        let (host, after) = rest.split_once(']').ok_or_else(|| bad("lacks a ]"))?;
        if host.parse::<Ipv6Addr>().is_err() {
            return Err(bad("has no IPv6 address in its [ ]"));
        }
        let port = after.strip_prefix(':');
        (
            format!("[{host}]"),
            port.or((!after.is_empty()).then_some(after)),
        )
    } else {
        if item.parse::<Ipv6Addr>().is_ok() {
            return Err(bad("is an IPv6 address without [ ]"));
        }
        let (host, port) = match item.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (item, None),
        };
        if host.is_empty() {
            return Err(bad("lacks a host"));
        }
        if !is_host(host) {
            return Err(bad("has invalid characters in its host"));
        }
        (host.to_owned(), port)
    };
    let port = match port {
        None => DEFAULT_PORT,
        Some(port) => positive(port).ok_or_else(|| bad("has a bad port"))?,
    };
    Ok(format!("{host}:{port}"))
}

/// Settings of a [`crate::Client`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClientConfig {
    /// Bootstrap brokers.
    pub bootstrap: Bootstrap,
    /// Name that brokers see in their logs. Default `qute-client`.
    pub client_name: String,
    /// Timeout of one connection attempt. Default 3 s.
    pub connect_timeout: Duration,
    /// Timeout of an admin call, retries included. Default 10 s.
    pub call_timeout: Duration,
    /// A connection that is silent for this long plus [`Self::keep_alive_timeout`] is dead. Default 3 s.
    pub keep_alive_interval: Duration,
    /// How long a keep-alive probe may take. Default 2 s. On a link that has proved too slow for that, it may take a minute.
    pub keep_alive_timeout: Duration,
    /// Shortest back-off between attempts. Default 20 ms.
    pub backoff_min: Duration,
    /// Longest back-off between attempts. Default 500 ms.
    pub backoff_max: Duration,
    /// Metadata is refreshed at this age, with jitter, even without a failure or a push. Default 5 min.
    pub metadata_max_age: Duration,
    /// This program's rack, for [`crate::ConsumerBuilder::nearest_replica`]. Default none.
    pub rack: Option<String>,
    /// The certificates for `qutes://`. Default none.
    pub tls: Tls,
    /// Before the first connection, a denial or a TLS error fails producers and consumers at once, instead of at their deadline.
    #[doc(hidden)]
    pub fails_on_bad_credentials: bool,
    pub(crate) hooks: Hooks,
}

impl ClientConfig {
    /// Default settings with these addresses (see [`Bootstrap`]).
    ///
    /// # Errors
    /// [`crate::ErrorKind::Invalid`] if the list is malformed.
    pub fn new(bootstrap: &str) -> Result<Self> {
        Ok(Self {
            bootstrap: bootstrap.parse()?,
            client_name: "qute-client".to_owned(),
            connect_timeout: Duration::from_secs(3),
            call_timeout: Duration::from_secs(10),
            keep_alive_interval: Duration::from_secs(3),
            keep_alive_timeout: Duration::from_secs(2),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(500),
            metadata_max_age: Duration::from_secs(5 * 60),
            rack: None,
            tls: Tls::default(),
            fails_on_bad_credentials: false,
            hooks: Hooks::default(),
        })
    }

    /// The settings as they are used: time limits that make deadlines.
    ///
    /// # Errors
    /// [`crate::ErrorKind::Invalid`] for those that no call could succeed with.
    #[doc(hidden)]
    pub fn checked(mut self) -> Result<Self> {
        // It is sent as a header.
        if self.client_name.contains(|c: char| c.is_ascii_control()) {
            return Err(Error::config(format!(
                "client_name {:?} has characters that can't be sent",
                self.client_name
            )));
        }
        for (name, limit) in [
            ("connect_timeout", &mut self.connect_timeout),
            ("call_timeout", &mut self.call_timeout),
            ("keep_alive_interval", &mut self.keep_alive_interval),
            ("keep_alive_timeout", &mut self.keep_alive_timeout),
            ("backoff_min", &mut self.backoff_min),
            ("backoff_max", &mut self.backoff_max),
            ("metadata_max_age", &mut self.metadata_max_age),
        ] {
            if limit.is_zero() {
                return Err(Error::config(format!("{name} must be greater than 0")));
            }
            *limit = capped(*limit);
        }
        Ok(self)
    }

    /// Sets the timeout of an admin call.
    #[must_use]
    pub fn call_timeout(mut self, timeout: Duration) -> Self {
        self.call_timeout = timeout;
        self
    }

    /// Sets the name that brokers see in their logs.
    #[must_use]
    pub fn client_name(mut self, name: impl Into<String>) -> Self {
        self.client_name = name.into();
        self
    }

    /// Sets the certificates for `qutes://`.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = tls;
        self
    }

    /// Sets the rack that this program runs in.
    #[must_use]
    pub fn rack(mut self, rack: impl Into<String>) -> Self {
        self.rack = Some(rack.into());
        self
    }

    /// Sets the age at which metadata is refreshed.
    #[must_use]
    pub fn metadata_max_age(mut self, age: Duration) -> Self {
        self.metadata_max_age = age;
        self
    }

    /// Sets the shortest and the longest back-off between attempts.
    #[must_use]
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        self.backoff_min = min;
        self.backoff_max = max;
        self
    }

    /// Sets the keep-alive interval and the timeout of a probe.
    #[must_use]
    pub fn keep_alive(mut self, interval: Duration, timeout: Duration) -> Self {
        self.keep_alive_interval = interval;
        self.keep_alive_timeout = timeout;
        self
    }

    /// Adds an interceptor to all producers and consumers of the client; see [`Interceptor`] for the order.
    #[must_use]
    pub fn interceptor(mut self, hook: impl Interceptor) -> Self {
        self.hooks.install(hook);
        self
    }

    /// Sets the timeout of a connection attempt.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_lists_are_read_in_both_forms() {
        for (text, addresses) in [
            ("127.0.0.1:7700", &["127.0.0.1:7700"][..]),
            ("a:1, b:2,,a:1", &["a:1", "b:2"]),
            ("qute://a,b:9/", &["a:7700", "b:9"]),
            ("QUTE://a,qute://b:9,c/", &["a:7700", "b:9", "c:7700"]),
            ("[::1]:7701,[::2]", &["[::1]:7701", "[::2]:7700"]),
        ] {
            assert_eq!(
                text.parse::<Bootstrap>().unwrap().addresses(),
                addresses,
                "{text}"
            );
        }
    }

    #[test]
    fn scheme_of_a_bootstrap_list_holds_for_all_of_it() {
        for (text, is_encrypted) in [
            ("qutes://a:1,b:2", true),
            ("Qutes://a,qutes://b", true),
            ("qute://a,b", false),
            ("a,b", false),
        ] {
            let list: Bootstrap = text.parse().unwrap();
            assert_eq!(list.is_encrypted(), is_encrypted, "{text}");
            assert_eq!(list.to_string().parse::<Bootstrap>().unwrap(), list);
        }
        for text in ["a:1,qutes://b", "qute://a,qutes://b", "qutes://a,qute://b"] {
            let error = text.parse::<Bootstrap>().unwrap_err();
            assert!(error.to_string().contains("some of the brokers"), "{error}");
        }
    }

    #[test]
    fn bootstrap_nonsense_is_refused() {
        let error = "http://a:1".parse::<Bootstrap>().unwrap_err();
        assert!(error.to_string().contains("scheme than qute://"), "{error}");
        for text in [
            "",
            ",",
            "qute://",
            "http://a:1",
            "qute://user@a:1/x",
            "qute:///",
            "a:0",
            "a:99999",
            "a:b",
            ":7700",
            "::1",
            "a b",
            "[::1]x",
            "[::1",
            "[zz]:1",
            "[]",
            "a]:1",
            "a:1]",
            "a:+7",
            "a:",
            "a:1:2",
            "a:1;b:2",
            "b;c",
            "qute://a?x=1",
            "a#f",
            "a\0b",
            "a\u{200b}",
            "\"a\"",
        ] {
            assert!(text.parse::<Bootstrap>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn settings_that_no_call_could_succeed_with_are_refused_by_name() {
        let fine = || ClientConfig::new("a").unwrap();
        let (zero, long) = (Duration::ZERO, Duration::from_secs(1));
        for (config, named) in [
            (fine().client_name("a\nb"), "client_name"),
            (fine().client_name("x\u{7f}"), "client_name"),
            (fine().connect_timeout(zero), "connect_timeout"),
            (fine().call_timeout(zero), "call_timeout"),
            (fine().keep_alive(zero, long), "keep_alive_interval"),
            (fine().keep_alive(long, zero), "keep_alive_timeout"),
            (fine().backoff(zero, long), "backoff_min"),
            (fine().backoff(long, zero), "backoff_max"),
            (fine().metadata_max_age(zero), "metadata_max_age"),
        ] {
            // Outside of a runtime: what is wrong with the settings is said first.
            let error = crate::Client::lazy(config).unwrap_err();
            assert_eq!(error.exact(), crate::error::Code::Config);
            assert!(error.to_string().contains(named), "{error}");
        }
        assert!(fine().client_name("caf\u{e9} 1").checked().is_ok());
    }

    #[test]
    fn client_outside_of_a_runtime_is_refused() {
        let error = crate::Client::lazy(ClientConfig::new("a").unwrap()).unwrap_err();
        assert_eq!(error.exact(), crate::error::Code::Config);
        assert!(error.to_string().contains("runtime"), "{error}");
    }
}
