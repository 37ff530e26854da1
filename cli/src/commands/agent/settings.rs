//! From the flags and the file to an agent's options. An agent retries for ever, so all that can be checked is checked here.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum as _;
use qute_archive::Archive;
use qute_client::{Bootstrap, ClientConfig};
use qute_input::{file, tls};
use qute_operations::agent::{ArchiveTask, CompactTask, LagTask, MirrorTask, Options};
use qute_operations::text::settings::reworded;

use super::section::Section;
use crate::args::archive::{object_bytes, object_lifetime};
use crate::args::{Agent, Compression, Credentials, Global};
use crate::commands::exporter::round;
use crate::connection::config_for;
use crate::exit::CommandError;
use crate::target::{Target, TargetOrigin};

const LISTEN: &str = "127.0.0.1:7793";
const LAG_EVERY: Duration = Duration::from_secs(15);
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Settings {
    pub(super) listen: String,
    pub(super) options: Options,
}

/// Flags go before the file.
pub(super) fn read(args: &Agent, global: &Global) -> Result<Settings, CommandError> {
    let mut top = load(args.config.as_deref())?;
    let flag = args.listen.as_deref().map(address).transpose();
    let flag = flag.map_err(|it| top.wrong("--listen", it))?;
    let listen = flag.or(top.get("listen", address)?);

    let target = Target::resolve(global)?;
    if target.bootstrap.is_encrypted() {
        check_files(&target.credentials)
            .map_err(|(key, cause)| top.wrong(&format!("--{}", key.replace('_', "-")), cause))?;
    }
    let mut options = Options::new(config_for(&target, global)?);
    options.compact = compact(top.section("compact")?)?;
    options.lag = lag(top.section("lag")?)?;
    options.archives = archives(top.section("archive")?, args.archive.as_deref())?;
    for (name, mut section) in top.section("mirror")?.named()? {
        let task = mirror(&name, &mut section, global)?;
        check_copies(&task, &options).map_err(|it| section.wrong("to", it))?;
        options.mirrors.push(task);
    }
    top.finish()?;
    options.check()?;
    options.set_process(std::process::id());
    let listen = listen.unwrap_or_else(|| LISTEN.to_owned());
    Ok(Settings { listen, options })
}

fn load(path: Option<&Path>) -> Result<Section, CommandError> {
    let Some(path) = path else {
        return Section::parse("").map_err(CommandError::usage);
    };
    let text = file::read_text(path, FILE_BYTES_MAX).map_err(|it| it.to_string());
    let top = text.and_then(|it| Section::parse(&it));
    top.map_err(|cause| CommandError::usage(format!("--config {}: {cause}", path.display())))
}

fn compact(mut section: Section) -> Result<Option<CompactTask>, CommandError> {
    let mut task = CompactTask::default();
    let is_enabled = section.flag("enabled", true)?;
    section.set("every", &mut task.every, interval)?;
    task.memory_bytes = section.get("memory", memory)?;
    section.finish()?;
    Ok(is_enabled.then_some(task))
}

fn lag(mut section: Section) -> Result<Option<LagTask>, CommandError> {
    let is_enabled = section.flag("enabled", true)?;
    let task = LagTask {
        every: section.get("every", interval)?.unwrap_or(LAG_EVERY),
        measure: |client, groups| Box::pin(round::measure(client, groups)),
    };
    section.finish()?;
    Ok(is_enabled.then_some(task))
}

fn archives(mut all: Section, flag: Option<&str>) -> Result<Vec<ArchiveTask>, CommandError> {
    if flag.is_some() {
        all.ensure(ArchiveTask::DEFAULT_NAME);
    }
    let (mut tasks, mut places) = (Vec::new(), BTreeMap::new());
    for (name, mut section) in all.named()? {
        let flag = flag.filter(|_| name == ArchiveTask::DEFAULT_NAME);
        let url = flag.map(str::to_owned).or(section.get("to", text)?);
        let url = url.ok_or_else(|| {
            section.wrong(
                "to",
                "it is missing: give a directory, or s3://BUCKET/PREFIX",
            )
        })?;
        if url.starts_with('~') {
            return Err(section.wrong("to", "only a shell expands `~`: give the whole path"));
        }
        let role = section.flag("instance_role", false)?;
        let opened =
            Archive::open_with(&url, &qute_archive::Options::default().instance_role(role));
        let opened = opened.map_err(|error| {
            let cause = reworded(&error.to_string());
            match flag {
                Some(_) => CommandError::usage(format!("--archive: {cause}")),
                None => section.wrong("to", cause),
            }
        })?;
        if let Some(other) = places.insert(opened.place(), name.clone()) {
            return Err(section.wrong("to", format!("archive.{other} has the same place")));
        }
        tasks.push(archive(ArchiveTask::new(&name, opened), section)?);
    }
    Ok(tasks)
}

fn archive(mut task: ArchiveTask, mut section: Section) -> Result<ArchiveTask, CommandError> {
    let options = &mut task.options;
    section.set_patterns("topics", &mut options.topics)?;
    section.set_patterns("exclude", &mut options.exclude)?;
    section.set("every", &mut options.every, interval)?;
    section.set("group", &mut options.group, text)?;
    section.set("object_bytes", &mut options.object_bytes, object_bytes)?;
    options.object_lifetime = section.get("object_lifetime", object_lifetime)?;
    options.allow_gaps = section.flag("allow_gaps", false)?;
    options.backup = section.flag("backup", true)?;
    options.with_access = section.flag("with_access", false)?;
    task.holds_retention = section.flag("hold_retention", true)?;
    section.finish()?;
    if !options.backup && options.topics.is_empty() {
        return Err(section.wrong("backup", "without topics and backups, nothing is archived"));
    }
    if !options.backup && options.with_access {
        return Err(section.wrong("with_access", "it needs backup = true"));
    }
    Ok(task)
}

fn mirror(name: &str, section: &mut Section, global: &Global) -> Result<MirrorTask, CommandError> {
    let mut task = MirrorTask::new(name, destination(section, global)?);
    let options = &mut task.options;
    section.set_patterns("topics", &mut options.topics)?;
    section.set_patterns("exclude", &mut options.exclude)?;
    section.set("prefix", &mut options.prefix, prefix)?;
    section.set("compression", &mut options.compression, compression)?;
    options.group = section.get("group", text)?;
    options.allow_gaps = section.flag("allow_gaps", false)?;
    options.copy_back = section.flag("copy_back", false)?;
    let regex = section.given_flag("regex")?;
    options.regex = regex.unwrap_or(true);
    task.holds_retention = section.flag("hold_retention", true)?;
    section.finish()?;
    if options.topics.is_empty() {
        return Err(section.wrong("topics", "without any, nothing is copied"));
    }
    let are_names = options
        .topics
        .iter()
        .all(|it| qute_proto::topic::check_name(it).is_ok());
    // A given group continues a `qute mirror`. As patterns, its names would select further topics.
    if regex.is_none() && options.group.is_some() && are_names {
        return Err(section.wrong(
            "regex",
            "with a group, say whether the topics are names (false) or unanchored patterns (true)",
        ));
    }
    if !options.regex && !are_names {
        return Err(section.wrong(
            "topics",
            "with regex = false, it has to list names of topics",
        ));
    }
    Ok(task)
}

fn check_copies(task: &MirrorTask, options: &Options) -> Result<(), String> {
    let copies = |it: &MirrorTask| {
        let own = it.options.clone();
        (
            it.destination.bootstrap.clone(),
            own.prefix,
            own.topics,
            own.exclude,
        )
    };
    if task.destination.bootstrap == options.cluster.bootstrap && task.options.prefix.is_empty() {
        return Err("that is the agent's own cluster, where copies need a prefix".to_owned());
    }
    match options.mirrors.iter().find(|it| copies(it) == copies(task)) {
        Some(other) => Err(format!("mirror.{} writes the same copies", other.name)),
        None => Ok(()),
    }
}

/// The credentials of the flags and variables are those of the source, and never go to a destination.
fn destination(section: &mut Section, global: &Global) -> Result<ClientConfig, CommandError> {
    let bootstrap = section.get("to", |it| {
        it.parse::<Bootstrap>()
            .map_err(|error| error.message().to_owned())
    })?;
    let bootstrap = bootstrap
        .ok_or_else(|| section.wrong("to", "it is missing: give the destination's brokers"))?;
    let mut path = |key| section.get(key, |it| Ok(PathBuf::from(it)));
    let credentials = Credentials {
        tls_ca: path("tls_ca")?,
        tls_certificate: path("tls_certificate")?,
        tls_key: path("tls_key")?,
        token_file: path("token_file")?,
    };
    if bootstrap.is_encrypted() && credentials.tls_ca.is_none() {
        return Err(section.wrong(
            "tls_ca",
            "qutes:// needs the CA of the destination's brokers",
        ));
    }
    if !bootstrap.is_encrypted() && credentials != Credentials::default() {
        return Err(section.wrong(
            "to",
            "with certificates or a token, it has to begin with qutes://",
        ));
    }
    check_files(&credentials).map_err(|(key, cause)| section.wrong(key, cause))?;
    let target = Target {
        bootstrap,
        credentials,
        source: TargetOrigin::Flag,
    };
    let global = Global {
        dangerously_accept_any_certificate: false,
        ..global.clone()
    };
    config_for(&target, &global)
}

/// Fails with the setting and the cause. A client reads its files only when it connects.
fn check_files(files: &Credentials) -> Result<(), (&'static str, String)> {
    type Check = fn(&Path) -> Result<(), String>;
    let certificates: Check = |it| tls::certificates(&tls::read_pem(it)?).map(drop);
    let key: Check = |it| tls::key(&tls::read_pem(it)?).map(drop);
    let token: Check = |it| {
        file::read_text(it, FILE_BYTES_MAX)
            .map(drop)
            .map_err(|error| error.to_string())
    };
    for (setting, path, check) in [
        ("tls_ca", &files.tls_ca, certificates),
        ("tls_certificate", &files.tls_certificate, certificates),
        ("tls_key", &files.tls_key, key),
        ("token_file", &files.token_file, token),
    ] {
        // The path is not shown: it can be a token or a key that was pasted in its place.
        if let Some(Err(cause)) = path.as_deref().map(check) {
            return Err((setting, format!("can't use the file: {cause}")));
        }
    }
    match (&files.tls_certificate, &files.tls_key) {
        (Some(_), None) => Err(("tls_key", "the certificate needs its key".to_owned())),
        (None, Some(_)) => Err((
            "tls_certificate",
            "the key needs its certificate".to_owned(),
        )),
        _ => Ok(()),
    }
}

fn text(text: &str) -> Result<String, String> {
    Ok(text.to_owned())
}

fn address(text: &str) -> Result<String, String> {
    match text.rsplit_once(':') {
        Some((host, port))
            if !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok() =>
        {
            Ok(text.to_owned())
        }
        _ => Err(format!("'{text}' is not HOST:PORT")),
    }
}

fn interval(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(365 * 86_400);
    let interval = Some(qute_input::duration(text)?).filter(|it| allowed.contains(it));
    interval.ok_or_else(|| "it has to be between 100ms and 365d".to_owned())
}

fn memory(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(qute_input::size(text)?).ok();
    let bytes = bytes.filter(|it| (16 << 20..=1 << 40).contains(it));
    bytes.ok_or_else(|| "it has to be between 16MiB and 1TiB".to_owned())
}

fn prefix(text: &str) -> Result<String, String> {
    qute_proto::topic::check_name(&format!("{text}t")).map_err(|it| it.to_string())?;
    Ok(text.to_owned())
}

fn compression(text: &str) -> Result<qute_client::Compression, String> {
    let codec = Compression::from_str(text, false);
    codec
        .map(Into::into)
        .map_err(|_| "it has to be none, lz4 or zstd".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::tests::global;
    use crate::exit::Exit;

    fn of(text: &str, archive: Option<&str>) -> Result<Options, CommandError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let args = Agent {
            config: Some(file.path().to_owned()),
            listen: None,
            archive: archive.map(str::to_owned),
            check: true,
        };
        read(&args, &global(&["-b", "127.0.0.1:1"])).map(|it| it.options)
    }

    #[test]
    fn file_from_windows_is_read_and_the_flag_adds_the_default_archive() {
        let text = "\u{feff}[compact]\r\nmemory = '1 GiB'\r\n[lag]\r\nenabled = false\r\n[archive.meta]\r\nto = 'm'\r\ntopics = []\r\n";
        let options = of(text, Some("all")).unwrap();
        assert_eq!(options.compact.unwrap().memory_bytes, Some(1 << 30));
        assert!(options.lag.is_none());
        let archives = options.archives.iter().map(|it| &it.options);
        let mut archives = Vec::from_iter(archives.map(|it| (it.group.as_str(), it.topics.len())));
        archives.sort_unstable();
        assert_eq!(archives, [("qute-archive", 1), ("qute-archive-meta", 0)]);
    }

    #[test]
    fn mirror_that_continues_a_command_keeps_its_names() {
        for (settings, regex) in [
            ("group = 'g', topics = ['log'], regex = false", false),
            ("group = 'g', topics = ['log'], regex = true", true),
            ("group = 'g', topics = ['^log']", true),
            ("group = 'g'", true),
            ("topics = ['log']", true),
        ] {
            let text = format!("mirror.m = {{ to = '127.0.0.1:2', {settings} }}");
            assert_eq!(
                of(&text, None).unwrap().mirrors[0].options.regex,
                regex,
                "{text}"
            );
        }
    }

    #[test]
    fn wrong_setting_is_refused_with_its_name() {
        for (text, name) in [
            ("listen = 7793", "listen:"),
            ("[compaction]", "compaction:"),
            ("compact.evry = '1m'", "compact.evry:"),
            ("compact.memory = 400", "compact.memory:"),
            ("lag.every = 15", "lag.every:"),
            ("[lag]\nevery = 15s", "line 2, every:"),
            ("lag.enabled = 'no'", "lag.enabled:"),
            ("[archive]\nto = 'd'", "[archive.NAME]"),
            ("archive.a.to = '~/x'", "archive.a.to: only a shell"),
            ("[archive.a]", "archive.a.to:"),
            ("archive.a = { to = 'ftp://d' }", "archive.a.to:"),
            (
                "archive.a = { to = 'd', topics = ['*'] }",
                "archive.a.topics:",
            ),
            (
                "archive.a = { to = 'd', exclude = [''] }",
                "archive.a.exclude:",
            ),
            (
                "archive.a = { to = 'd', group = 'x,y' }",
                "archive.a.group:",
            ),
            (
                "archive.a = { to = 'd', group = 'qute-compact' }",
                "archive.a.group:",
            ),
            ("archive.a.to = 'd'\narchive.b.to = './d/'", "archive.b.to:"),
            (
                "archive.a.to = 'd'\narchive.b = { to = 'e', group = 'qute-archive-a' }",
                "archive.b.group:",
            ),
            (
                "mirror.m = { to = '127.0.0.1:2', regex = false }",
                "mirror.m.topics:",
            ),
            (
                "mirror.m = { to = '127.0.0.1:2', group = 'g', topics = ['log'] }",
                "mirror.m.regex:",
            ),
            ("mirror.m.to = '127.0.0.1:1'", "mirror.m.to:"),
            (
                "mirror.m.to = '127.0.0.1:2'\nmirror.n.to = '127.0.0.1:2'",
                "mirror.n.to:",
            ),
            ("mirror.m.to = 'qutes://127.0.0.1:2'", "mirror.m.tls_ca:"),
            (
                "mirror.m = { to = 'qutes://127.0.0.1:2', tls_ca = 'absent' }",
                "mirror.m.tls_ca:",
            ),
            (
                "mirror.m = { to = '127.0.0.1:2', token_file = 't' }",
                "mirror.m.to:",
            ),
            (
                "mirror.m = { to = '127.0.0.1:2', prefix = 'a b' }",
                "mirror.m.prefix:",
            ),
        ] {
            let error = of(text, None).map(drop).expect_err(text);
            assert_eq!(error.exit, Exit::Usage, "{text}");
            assert!(error.message.contains(name), "{text}: {error}");
        }
    }
}
