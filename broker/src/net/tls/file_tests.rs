//! Files as openssl makes them: `tests/data/certificates/make`.

use super::*;

/// Loads the concatenation of these certificates, each behind a byte order mark and with CRLF.
fn load(chain: &[&str], key: &str) -> Result<Tls, String> {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/data/certificates");
    let read = |name| std::fs::read_to_string(data.join(format!("{name}.pem"))).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let save = |file: &str, names: &[&str]| {
        let texts = names
            .iter()
            .map(|it| format!("\u{feff}{}", read(it.to_string()).replace('\n', "\r\n")));
        std::fs::write(dir.path().join(file), texts.collect::<String>()).unwrap();
        dir.path().join(file)
    };
    let files = TlsFiles {
        certificate: save("chain", chain),
        key: save("key", &[key]),
        ca: save("ca", &["ca"]),
        hosts: vec!["localhost".to_owned()],
    };
    Tls::load(files).map_err(|error| {
        format!(
            "{}: {}",
            error.path.file_name().unwrap().display(),
            error.reason
        )
    })
}

#[test]
fn chain_saved_on_windows_is_used() {
    let tls = load(&["leaf", "intermediate"], "key").unwrap();
    assert!(tls.expires_ms() > qute_raft::wall_ms());
}

#[test]
fn unusable_file_is_named_with_cause_and_cure() {
    let chain = &["leaf", "intermediate"][..];
    for (chain, key, says) in [
        (
            chain,
            "encrypted-pkcs8-key",
            "key: the key has a passphrase",
        ),
        (
            chain,
            "encrypted-traditional-key",
            "key: the key has a passphrase",
        ),
        (chain, "leaf", "key: holds a certificate and no key"),
        (&["key"], "key", "chain: holds a key and no certificate"),
        (
            &["p521"],
            "p521-key",
            "key: the type of this key is not supported",
        ),
        (
            &["sha512"],
            "key",
            "chain: the certificate is signed with an algorithm that is not supported",
        ),
        (&["leaf"], "key", "lacks an intermediate certificate"),
        (
            &["intermediate", "leaf"],
            "key",
            "chain: the certificate is that of a CA",
        ),
        (
            &["self-signed"],
            "key",
            "chain: the certificate is that of a CA",
        ),
        (
            &["version-1"],
            "key",
            "chain: the certificate has X.509 version 1",
        ),
        (
            &["server-only"],
            "key",
            "brokers need serverAuth and clientAuth",
        ),
        (
            &["p521"],
            "key",
            "key: the key does not belong to the first certificate",
        ),
    ] {
        let error = load(chain, key).err().unwrap();
        assert!(
            error.contains(says) && error.len() < 300,
            "{chain:?} {key}: {error}"
        );
    }
}
