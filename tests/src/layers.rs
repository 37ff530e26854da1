//! Keeps the layers of the log, Raft, the broker, the client and the gateway: each module may use only those of lower layers.
//! The command line and the console have no fixed layers, only no cycles.
//!
//! Facts travel up by channels and traits that the lower layer defines, so the imports show every dependency.

mod imports;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use imports::Imports;

/// The lowest layer first. Modules of one layer do not know each other.
type Layers = &'static [&'static [&'static str]];

const LOG: Layers = &[
    &["fs", "types", "worker", "side_by_side"],
    &["entry", "error"],
    &["format"],
    &["disk", "segment"],
    &["log"],
    &["write"],
    &["maintenance"],
    &["store"],
    &["fuzz"],
];

const RAFT: Layers = &[
    &["types"],
    &["codec"],
    &["peer", "storage"],
    &["network", "recovery", "repair"],
    &["replica"],
    &["groups"],
    &["fuzz", "testing"],
];

const CLUSTER: Layers = &[
    &["calls"],
    &["metadata"],
    &["bootstrap", "config", "reconfiguration", "recovery"],
    &["restore"],
    &["controller", "member"],
    &["facade"],
];

const BROKER: Layers = &[
    &["clock", "net", "tasks", "wait"],
    &["directory"],
    &["replicas"],
    &["gossip", "records"],
    &["cluster"],
    &["consumer_groups"],
    &["open_transactions", "retention"],
    &["api", "http"],
    &["config"],
    &["broker"],
    &["fuzz"],
];

const CLIENT: Layers = &[
    &["env"],
    &["retry", "retry_share", "trace"],
    &["archive", "record"],
    &["dead_letter", "error"],
    &["interceptor", "outcome", "stats"],
    &["config", "partitions", "trace_context"],
    &["loans", "net", "otel"],
    &["routing"],
    &["client"],
    &["admin"],
    &["fetch", "member", "producer", "queue"],
    &["transform"],
    &["consumer"],
    &["table", "typed"],
    &["group"],
    &["jobs"],
    &["raw", "released"],
    &["testing"],
    &["fuzz"],
];

const KAFKA: Layers = &[
    &["budget", "declared", "error", "identity"],
    &["config", "wire"],
    &["metrics", "records"],
    &["context"],
    &["controller", "gateways", "rights"],
    &["admin", "fetch", "groups"],
    &["transactions"],
    &["produce"],
    &["metadata"],
    &["dispatch"],
    &["connection"],
    &["fuzz", "gateway"],
];

const SQS: Layers = &[
    &["config", "error", "handle", "keys"],
    &["attributes", "message", "metrics", "signature"],
    &["changes", "queue", "shared"],
    &["member"],
    &["caller"],
    &["actions"],
    &["http"],
    &["gateway"],
];

const OPERATIONS: Layers = &[
    &["history", "observer", "rights", "text"],
    &["error"],
    &["backup", "compact", "redrive"],
    &["mirror"],
    &["tasks"],
    &["archive", "failover", "restore"],
    &["agent"],
];

pub(crate) fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|ext| ext == "rs") {
            files.push(path);
        }
    }
    files
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Tests and models are compiled for tests alone, and may use every layer.
fn is_test(file: &Path) -> bool {
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    stem.ends_with("model") || stem.ends_with("tests") || file.iter().any(|part| part == "tests")
}

fn imports_of(package: &str) -> Imports {
    let src = root().join(package).join("src");
    let files = rust_files(&src).into_iter().filter_map(|file| {
        let relative = file.strip_prefix(&src).unwrap();
        (!is_test(relative)).then(|| {
            (
                relative.display().to_string(),
                std::fs::read_to_string(&file).unwrap(),
            )
        })
    });
    Imports::read(&files.collect::<Vec<_>>())
}

/// The part of `module` below `parent`.
fn below<'a>(module: &'a [String], parent: &[&str]) -> Option<&'a [String]> {
    let (start, rest) = module.split_at_checked(parent.len())?;
    (start == parent).then_some(rest)
}

/// What the children of `parent` use beside lower layers. The parent's own items are above all layers.
fn upward_uses(imports: &Imports, parent: &[&str], layers: Layers) -> Vec<String> {
    let rank = |child: &String| {
        layers
            .iter()
            .position(|layer| layer.contains(&child.as_str()))
    };
    let mut faults = Vec::new();
    for module in imports.modules() {
        if matches!(below(module, parent), Some([child]) if rank(child).is_none()) {
            faults.push(format!("{} belongs to no layer", module.join("::")));
        }
    }
    for (user, used) in imports.uses() {
        if let (Some([own, ..]), Some(other)) = (below(user, parent), below(&used, parent))
            && !other
                .first()
                .is_some_and(|other| other == own || rank(other) < rank(own))
        {
            faults.push(format!(
                "{} uses crate::{}",
                user.join("::"),
                used.join("::")
            ));
        }
    }
    faults
}

/// The uses between sibling modules, at any depth below `parent`, that lie on or between cycles.
fn cycles(imports: &Imports, parent: &[&str]) -> Vec<String> {
    let uses = imports.uses().into_iter().filter_map(|(user, used)| {
        below(user, parent).and(below(&used, parent))?;
        let fork = user
            .iter()
            .zip(&used)
            .position(|(one, other)| one != other)?;
        Some((user[..=fork].join("::"), used[..=fork].join("::")))
    });
    let mut uses: BTreeSet<_> = uses.collect();
    loop {
        let before = uses.len();
        let (users, used): (BTreeSet<_>, BTreeSet<_>) = uses.iter().cloned().unzip();
        uses.retain(|(from, to)| used.contains(from) && users.contains(to));
        if uses.len() == before {
            return uses
                .iter()
                .map(|(from, to)| format!("cycle: {from} uses {to}"))
                .collect();
        }
    }
}

#[test]
fn module_uses_only_layers_below() {
    let [log, raft, broker, client, kafka, sqs] = [
        "broker/log",
        "broker/raft",
        "broker",
        "client",
        "client/kafka",
        "client/sqs",
    ]
    .map(imports_of);
    let faults = [
        upward_uses(&log, &[], LOG),
        cycles(&log, &[]),
        upward_uses(&raft, &[], RAFT),
        cycles(&raft, &[]),
        upward_uses(&broker, &[], BROKER),
        upward_uses(&broker, &["cluster"], CLUSTER),
        cycles(&broker, &["cluster"]),
        upward_uses(&client, &[], CLIENT),
        upward_uses(&kafka, &[], KAFKA),
        cycles(&kafka, &[]),
        upward_uses(&sqs, &[], SQS),
    ];
    assert!(faults.concat().is_empty(), "{faults:#?}");
}

#[test]
fn command_line_has_no_import_cycles() {
    let faults = ["cli", "cli/console"].map(|package| cycles(&imports_of(package), &[]));
    assert!(faults.concat().is_empty(), "{faults:#?}");
}

#[test]
fn layer_scan_finds_uses_in_every_form() {
    let scan = |source: &str| {
        let files = [
            ("lib.rs", "pub use high::Store;"),
            ("high.rs", "use crate::low::file::File;"),
            ("low/mod.rs", ""),
            ("low/file.rs", source),
        ];
        let imports = Imports::read(&files.map(|(file, text)| (file.to_owned(), text.to_owned())));
        (
            upward_uses(&imports, &[], &[&["low"], &["high"]]),
            cycles(&imports, &[]).len(),
        )
    };
    for source in [
        "use crate::{low::{A, B as C}, high,\n};",
        "use super::super::high::Store;",
        "fn f(store: crate::Store) {}",
    ] {
        assert_eq!(
            scan(source),
            (vec!["low::file uses crate::high".to_owned()], 2),
            "{source}"
        );
    }
    assert_eq!(scan("use super::A; // crate::high"), (vec![], 0));
}

#[test]
fn operations_have_layers_and_no_command_line() {
    let operations = imports_of("client/operations");
    let faults = [
        upward_uses(&operations, &[], OPERATIONS),
        cycles(&operations, &[]),
    ];
    assert!(faults.concat().is_empty(), "{faults:#?}");
    let manifest = std::fs::read_to_string(root().join("client/operations/Cargo.toml")).unwrap();
    assert!(!manifest.contains("clap"));
}

#[test]
fn client_and_proto_never_depend_on_the_broker() {
    for package in [
        "client",
        "client/kafka",
        "client/operations",
        "client/sqs",
        "proto",
    ] {
        let manifest = std::fs::read_to_string(root().join(package).join("Cargo.toml")).unwrap();
        assert!(
            !manifest.contains("qute-broker"),
            "{package} depends on the broker"
        );
    }
}

#[test]
fn client_forbids_all_ways_past_the_environment_that_the_broker_does() {
    let read = |package| std::fs::read_to_string(root().join(package).join("clippy.toml")).unwrap();
    let [broker, client] = ["broker", "client"].map(read);
    let missing: Vec<_> = broker
        .lines()
        .filter(|line| !client.contains(line))
        .collect();
    assert!(missing.is_empty(), "{missing:#?}");
}
