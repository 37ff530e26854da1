//! `qute agent`. The simulation has its failures.

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::TcpStream;

use super::*;

async fn get(address: &str, path: &str) -> String {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: agent\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut page = String::new();
    socket.read_to_string(&mut page).await.unwrap();
    page
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_checks_its_settings_serves_all_series_and_stops_at_a_signal() {
    let (cluster, dir) = (one().await, tempfile::tempdir().unwrap());
    let path = |name: &str| format!("{}/{name}", dir.path().display());
    let (file, all, meta) = (path("agent.toml"), path("all"), path("meta"));
    let args = [
        "agent",
        "--listen=127.0.0.1:0",
        "--config",
        &file,
        "--archive",
        &all,
    ];
    std::fs::write(&file, "lag.evry = '1s'").unwrap();
    run(&cluster, &args).await.expect(2).says("lag.evry");
    let settings = format!("lag.every = '500ms'\n[archive.meta]\nto = '{meta}'\ntopics = []");
    std::fs::write(&file, settings).unwrap();
    run(&cluster, &[&args[..], &["--check"]].concat())
        .await
        .expect(0);
    assert!(!Path::new(&all).exists());

    run(&cluster, &["topic", "create", "t"]).await.expect(0);
    run_with(&cluster, &["produce", "t"], b"1\n2\n")
        .await
        .expect(0);
    let mut agent = qute(&cluster, &args).spawn().unwrap();
    let mut log = BufReader::new(agent.stderr.take().unwrap()).lines();
    let first = next_line(&mut log).await.unwrap();
    let address = first.split('/').nth(2).unwrap();
    assert!(get(address, "/healthz").await.contains("200 OK"));
    for series in [
        r#"qute_archive_records_total{archive="default"} 2"#,
        r#"qute_archive_backup_timestamp_seconds{archive="meta"} 1"#,
        r#"{group="qute-archive",topic="t"} 0"#,
    ] {
        within(series, async {
            while !get(address, "/metrics").await.contains(series) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        })
        .await;
    }
    signal(&agent, "TERM");
    assert_eq!(finish(agent).await.expect(0).text(), "");
}
