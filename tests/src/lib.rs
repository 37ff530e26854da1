//! The cluster harness: real `qute-broker` and `qute` processes on loopback.
//!
//! | module | holds |
//! | --- | --- |
//! | [`mod@binaries`] | where the programs under test are |
//! | [`ports`] | ports that no other test holds |
//! | [`wait`], [`poll`] | waiting for a condition, never for a time |
//! | [`process`] | one broker process: start, kill, pause, stop, its log |
//! | [`cluster`] | several of them with their data directories |
//! | [`command`] | running `qute` with a deadline |
//! | [`http`] | `GET` against a broker's HTTP port, and its metrics as numbers |
//! | [`fleet`] | many groups at once |
//! | [`member`] | a member of a consumer group in raw gRPC |
//! | [`groups`] | members of a group with the real client, and a writer |
//! | [`writing`] | a producer and a consumer that run meanwhile |
//! | [`flights`] | the flights data, its published table, and the checks against both |
//! | `commit` | the test that programs name the commit that they are built from |
//! | `documents` | the test that files named in documents exist |
//! | `layers` | the test that keeps the layers of `broker/src` |
//! | `protocol` | the test that messages of the previous release keep their meaning |
//! | `packaging` | the test that `qute-client` needs no C compiler |
//! | [`abuse`] | clients that take more than their part of a broker |
//! | [`procfs`] | what the kernel says about a process and its files |
//!
//! Every process is stopped by its id when its handle is dropped, whatever becomes of the test, and
//! the end of each broker's log is printed unless the test ended with [`cluster::Cluster::stop`].
//! Functions return errors instead of panicking, so that the log comes with the reason.

pub mod abuse;
pub mod binaries;
pub mod cluster;
pub mod command;
#[cfg(test)]
mod commit;
#[cfg(test)]
mod documents;
pub mod fleet;
pub mod flights;
pub mod groups;
pub mod http;
#[cfg(test)]
mod layers;
pub mod member;
#[cfg(test)]
mod packaging;
pub mod poll;
pub mod process;
pub mod procfs;
#[cfg(test)]
mod protocol;
pub mod small_disk;
pub mod wait;
pub mod writing;

pub use qute_testkit::ports;

/// Whether tests take their full-size inputs, as in `tests/long`, which sets `TEST_QUTE_FULL=1`.
#[must_use]
pub fn full_size() -> bool {
    std::env::var_os("TEST_QUTE_FULL").is_some_and(|value| value == "1")
}

/// `full` at [`full_size`], else `quick`.
pub fn sized<T>(quick: T, full: T) -> T {
    if full_size() { full } else { quick }
}

/// For a test that lacks something on this machine, and is about to end without having run.
///
/// # Errors
/// In CI, where every test has to run: the variable `CI` is set.
pub fn skip(reason: &str) -> anyhow::Result<()> {
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    anyhow::ensure!(!is_ci, "this test cannot run, and CI is set: {reason}");
    // libtest would swallow the output of `eprintln!`, since the test passes.
    let thread = std::thread::current();
    let line = format!("skipped {}: {reason}\n", thread.name().unwrap_or("a test"));
    Ok(std::io::Write::write_all(
        &mut std::io::stderr(),
        line.as_bytes(),
    )?)
}
