//! How the file handles of the process are divided.
//!
//! Without a handle, a replica cannot begin its next segment. So replicas come first, and the number of
//! everything else that holds handles is limited.

use crate::config::Settings;

/// For the runtime, sockets to other brokers, the HTTP port, and files that are open for moments only.
const RESERVE: usize = 64;
/// Of the rest, replicas leave at least this part and this many handles to others.
const OTHERS_PART: usize = 16;
const OTHERS_MIN: usize = 16;

/// How many of each may be open. Everything holds one handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FileHandles {
    pub(super) replicas: usize,
    /// Segments that are only read.
    pub(super) sealed_segments: usize,
    pub(super) connections: usize,
}

impl FileHandles {
    /// Raises the limit of the process as far as it may, and divides what there is. The settings limit
    /// each number, too.
    pub(super) fn divide(config: &Settings) -> Self {
        let wanted = Self {
            replicas: super::count(config.replicas_max),
            sealed_segments: super::count(config.open_files_max),
            connections: super::count(config.connections_max),
        };
        let limit = raise_limit();
        let divided = wanted.within(limit);
        if divided != wanted {
            tracing::warn!(
                open_files = limit,
                replicas = divided.replicas,
                sealed_segments = divided.sealed_segments,
                connections = divided.connections,
                "the limit of open files is lower than the settings need: raise it (ulimit -n, \
                 LimitNOFILE), or lower replicas_max in favour of connections"
            );
        }
        divided
    }

    fn within(self, limit: usize) -> Self {
        let available = limit.saturating_sub(RESERVE);
        let others = (available / OTHERS_PART + OTHERS_MIN).min(available);
        let replicas = self.replicas.min(available - others);
        let rest = available - replicas;
        let connections = self
            .connections
            .min(rest - self.sealed_segments.min(rest / 2));
        Self {
            replicas,
            sealed_segments: self.sealed_segments.min(rest - connections),
            connections,
        }
    }
}

/// The number of files that this process may have open.
fn raise_limit() -> usize {
    if qute_env::simulation::is_active() {
        return usize::MAX;
    }
    // On macOS, the hard limit is infinite, and the kernel has another one.
    let limit = rlimit::increase_nofile_limit(u64::MAX).or_else(|error| {
        tracing::warn!(%error, "cannot raise the limit of open files");
        rlimit::Resource::NOFILE.get_soft()
    });
    limit.map_or(usize::MAX, super::count)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WANTED: FileHandles = FileHandles {
        replicas: 4000,
        sealed_segments: 4096,
        connections: 8192,
    };

    #[test]
    fn within_enough_handles_gives_what_the_settings_say() {
        assert_eq!(WANTED.within(usize::MAX), WANTED);
        assert_eq!(WANTED.within(64 + 4000 + 4096 + 8192), WANTED);
    }

    #[test]
    fn within_few_handles_serves_replicas_first_and_never_exceeds_the_limit() {
        for limit in 0..20_000 {
            let divided = WANTED.within(limit);
            let sum = divided.replicas + divided.sealed_segments + divided.connections;
            assert!(sum + RESERVE <= limit.max(RESERVE), "{limit}: {divided:?}");
            assert!(
                limit < 128 || divided.connections >= 8,
                "{limit}: {divided:?}"
            );
        }
        assert!(WANTED.within(512).replicas >= 401);
    }
}
