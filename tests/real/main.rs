//! Tests against real `qute-broker` and `qute` processes on loopback.
//!
//! | module | shows |
//! | --- | --- |
//! | `flights` | a real event stream through kills: nothing lost, doubled or reordered |
//! | `housekeeping` | the same through an upgrade, retention, trims, restarts and new disks |
//! | `bootstrap` | which brokers become a cluster, and which never do (S21) |
//! | `identity` | wiped, copied, foreign and newer data directories (S9, S23) |
//! | `elections` | who leads after failures, cuts and restarts (S14) |
//! | `impaired` | disks of single brokers that are damaged, slow or failing |
//! | `repair` | damaged files get back what they lack (S7) |
//! | `recovery` | partitions that have lost most of their replicas go on (S24) |
//! | `retention` | old records are deleted, and nothing else (S17, S19) |
//! | `stale_settings` | nothing is deleted by settings that are out of date or unknown (S29) |
//! | `readiness` | when it is safe to go on to the next broker (S30) |
//! | `moves` | replicas go to other brokers |
//! | `backup` | topics and committed offsets are saved and restored |
//! | `placement` | the cluster places its replicas by itself |
//! | `upgrades` | two releases in one cluster, feature levels (S25) |
//! | `recorded` | data directories of the previous release (S25) |
//! | `peers` | what other brokers answer, and what they cannot bring about (S21, S23) |
//! | `access` | users, certificates and rules |
//! | `certificates` | encrypted clusters, and who is kept out |
//! | `restart` | stops, kills, freezes, changed ports |
//! | `input` | what people and networks send by mistake |
//! | `connections` | silent connections, huge requests, answers that nobody reads |
//! | `serve` | refusals and answers that clients build on: leaders, duplicates, credit, offsets |
//! | `disk` | a disk that is full |
//! | `corruption` | bytes that change between brokers |
//! | `coordinators` | coordinators of consumer groups: frozen, and sent nonsense |
//! | `wire` | (raw gRPC for `input`) |
//! | `writing` | (a load for `certificates` and `upgrades`) |
//! | `programs` | the programs of `examples/` |
//! | `client` | the client on bad days: brokers behind fault proxies |
//! | `groups` | consumer groups on bad days, against an oracle |
//! | `cost` | each record byte written once per replica |
//! | `scale` | a hundred partitions of three replicas |

mod access;
mod backup;
mod bootstrap;
mod certificates;
mod client;
mod connections;
mod coordinators;
mod corruption;
mod cost;
mod disk;
mod elections;
mod flights;
mod groups;
mod housekeeping;
mod identity;
mod impaired;
mod input;
mod moves;
mod peers;
mod placement;
mod programs;
mod readiness;
mod recorded;
mod recovery;
mod repair;
mod restart;
mod retention;
mod scale;
mod serve;
mod stale_settings;
mod upgrades;
mod wire;
mod writing;

use qute_e2e::binaries::Binaries;

/// The programs under test: those that cargo has built for the tests, unless `TEST_QUTE_PROGRAMS` names a folder with others.
fn bins() -> Binaries {
    programs_in("TEST_QUTE_PROGRAMS").unwrap_or_else(|| qute_e2e::binaries!())
}

/// The programs in the folder that an environment variable names.
fn programs_in(variable: &str) -> Option<Binaries> {
    let folder = std::path::PathBuf::from(std::env::var_os(variable)?);
    Some(Binaries {
        broker: folder.join("qute-broker"),
        qute: folder.join("qute"),
    })
}
