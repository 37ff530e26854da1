//! Tests of the settings: where they come from, and which are refused.

use std::ffi::OsString;

use super::*;

fn load(
    file: Option<&str>,
    env: &[(&str, &str)],
    flags: &[(&'static str, &str)],
) -> Result<Settings, Error> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("qute.toml");
    if let Some(text) = file {
        std::fs::write(&path, text).unwrap();
    }
    Settings::load(
        file.map(|_| path.as_path()),
        env.iter().map(|(k, v)| (k.into(), v.into())),
        flags.iter().map(|(k, v)| (*k, (*v).to_owned())),
    )
}

#[test]
fn load_without_sources_gives_the_defaults() {
    let config = load(
        None,
        &[
            ("HOME", "/root"),
            ("QUTE_BOOTSTRAP", "x:1"),
            ("QUTE_CONFIG", "qute.toml"),
            ("QUTE_CONTEXT", "prod"),
            ("QUTE_CONTEXTS", "contexts.toml"),
            ("QUTE_CLIENT_NAME", "a"),
        ],
        &[],
    )
    .unwrap();
    assert_eq!(config, Settings::default());
    assert_eq!(config.listen, "127.0.0.1:7700");
}

#[test]
fn load_prefers_flags_to_environment_to_file() {
    let file = "name = \"file\"\nlisten = \"127.0.0.1:1\"\nhttp = \"127.0.0.1:2\"";
    let env = [("QUTE_LISTEN", "127.0.0.1:3"), ("QUTE_HTTP", "127.0.0.1:4")];
    let config = load(Some(file), &env, &[("http", "127.0.0.1:5")]).unwrap();
    assert_eq!(config.name, "file");
    assert_eq!(config.listen, "127.0.0.1:3");
    assert_eq!(config.http, "127.0.0.1:5");
}

#[test]
fn load_lists_and_numbers_from_text_keep_their_kind() {
    let env = [
        ("QUTE_SEEDS", "a:1, b:2"),
        ("QUTE_EXPECT", "3"),
        ("QUTE_NAME", "17"),
    ];
    let config = load(None, &env, &[]).unwrap();
    assert_eq!(config.seeds, ["a:1", "b:2"]);
    assert_eq!((config.expect, config.name.as_str()), (3, "17"));
}

#[test]
fn load_unknown_key_is_refused_wherever_it_stands() {
    for outcome in [
        load(Some("lisen = \"127.0.0.1:1\""), &[], &[]),
        load(None, &[("QUTE_LISEN", "127.0.0.1:1")], &[]),
    ] {
        assert!(outcome.unwrap_err().to_string().contains("lisen"));
    }
}

#[test]
fn load_bad_values_name_the_setting() {
    for (env, word) in [
        (("QUTE_LISTEN", "nowhere"), "port is missing"),
        (("QUTE_LISTEN", "::1:7700"), "brackets"),
        (("QUTE_LISTEN", "h:99999"), "65535"),
        (("QUTE_EXPECT", "three"), "whole number"),
        (("QUTE_EXPECT", "3"), "--seeds"),
        (("QUTE_SEGMENT_BYTES", "1"), "1 MiB"),
        (("QUTE_CONNECTIONS_MAX", "0"), "at least 1"),
        (("QUTE_GROUP_MEMBERS_MAX", "0"), "60000"),
        (("QUTE_GROUP_SESSION_TIMEOUT_MIN_MS", "10"), "100 ms"),
    ] {
        let text = load(None, &[env], &[]).unwrap_err().to_string();
        assert!(text.contains(word), "{text}");
    }
}
#[test]
fn load_passes_over_variables_that_kubernetes_makes_for_services() {
    let env = [
        ("QUTE_SERVICE_HOST", "10.96.0.7"),
        ("QUTE_SERVICE_PORT", "7700"),
        ("QUTE_SERVICE_PORT_GRPC", "7700"),
        ("QUTE_PORT", "tcp://10.96.0.7:7700"),
        ("QUTE_PORT_7700_TCP", "tcp://10.96.0.7:7700"),
        ("QUTE_PORT_7700_TCP_PROTO", "tcp"),
        ("QUTE_PORT_7700_TCP_PORT", "7700"),
        ("QUTE_PORT_7700_TCP_ADDR", "10.96.0.7"),
        ("QUTE_HTTP_SERVICE_HOST", "10.96.0.8"),
        ("QUTE_HTTP_PORT", "tcp://10.96.0.8:7780"),
        ("QUTE_GOSSIP_PORT_7700_UDP_ADDR", "10.96.0.9"),
    ];
    assert_eq!(load(None, &env, &[]).unwrap(), Settings::default());
    // Written by a person who looks for the setting `listen`.
    let error = load(None, &[("QUTE_PORT", "7700")], &[]).unwrap_err();
    assert!(error.to_string().contains("no setting is called `port`"));
}

#[test]
fn load_variable_that_is_not_utf8_is_an_error_only_if_it_is_a_setting() {
    use std::os::unix::ffi::OsStringExt as _;
    let load = |name: &str| {
        let value = OsString::from_vec(vec![b'a', 0xff]);
        Settings::load(None, [(name.into(), value)], [])
    };
    let error = load("QUTE_RACK").unwrap_err().to_string();
    assert!(error.contains("QUTE_RACK"), "{error}");
    assert_eq!(load("HOME").unwrap(), Settings::default());
}

#[test]
fn check_refuses_to_advertise_all_addresses() {
    for (flags, advice) in [
        (&[("listen", "0.0.0.0:7700")][..], "--advertise"),
        (&[("listen", "[::]:7700")], "--advertise"),
        (&[("advertise", "0.0.0.0:7700")], "advertise"),
        (&[("advertise_peers", "[::]:7700")], "advertise_peers"),
        (&[("advertise_gossip", "0.0.0.0:1")], "advertise_gossip"),
    ] {
        let error = load(None, &[], flags).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
    let flags = [
        ("listen", "0.0.0.0:7700"),
        ("advertise", "b0.example:7700"),
        ("insecure", "true"),
    ];
    load(None, &[], &flags).unwrap();
}

#[test]
fn sizes_and_durations_take_units_in_a_file_saved_on_windows_and_in_variables() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let load = |text: &str| {
        let text = format!("\u{feff}{text}").replace('\n', "\r\n");
        std::fs::write(
            file.path(),
            Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes)),
        )
        .unwrap();
        let variables = [("QUTE_COPY_BYTES_PER_SECOND".into(), "1.5 GiB".into())];
        Settings::load(Some(file.path()), variables, [])
    };
    let config =
        load("segment_bytes = \"64MiB\"\nrack = \"1g\"\nbroker_lost_after_ms = '5m'\n").unwrap();
    assert_eq!(config.segment_bytes, 64 << 20);
    assert_eq!(config.broker_lost_after_ms, 300_000);
    assert_eq!(config.copy_bytes_per_second, 3 << 29);
    assert_eq!(config.rack, "1g");
    for (text, says) in [
        (
            "segment_bytes = \"big\"",
            "segment_bytes: `big`: write a size",
        ),
        ("segment_bytes = \"1MiB\"\nexpect = true", "line 2"),
    ] {
        let error = load(text).unwrap_err().to_string();
        assert!(error.contains(says), "{error}");
    }
}

#[test]
fn released_config_has_the_defaults_of_the_settings() {
    assert_eq!(Settings::from(Config::default()), Settings::default());
}

#[test]
fn released_config_loads_and_refuses_as_the_settings_do() {
    let variables = |value: &str| [("QUTE_SEGMENT_BYTES".into(), value.into())];
    let flags = || [("rack", "r1".to_owned())];
    let config = Config::load(None, variables("2MiB"), flags()).unwrap();
    assert_eq!(
        (config.segment_bytes, config.rack.as_str()),
        (2 << 20, "r1")
    );
    assert_eq!(
        Settings::from(config),
        Settings::load(None, variables("2MiB"), flags()).unwrap()
    );
    for refused in ["1", "much"] {
        assert_eq!(
            Config::load(None, variables(refused), [])
                .unwrap_err()
                .to_string(),
            Settings::load(None, variables(refused), [])
                .unwrap_err()
                .to_string()
        );
    }
}
