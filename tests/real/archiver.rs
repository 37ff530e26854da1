//! `qute archive`. Requests for `s3://` go to the server of `tests/s3/run` or to a mock, both on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc;

use anyhow::{Context, Result, ensure};
use qute_e2e::cluster::{Cluster, Node};
use qute_e2e::command::{Output, Qute};
use qute_e2e::{http, wait};
use rustix::process::Signal;

use crate::access::with_token;
use crate::bins;
use crate::programs::example;

const CREATE: &str = "topic create t --partitions 1 --config retention_groups=qute-archive";

fn run(cluster: &Cluster, line: &str) -> Result<Output> {
    cluster.qute(line.split(' ')).run()
}

fn write(cluster: &Cluster, lines: &str) -> Result<Output> {
    cluster
        .qute(["produce", "t"])
        .run_with(lines.as_bytes())?
        .ok()
}

#[test]
fn records_and_backups_in_the_store_are_counted_read_and_verified() -> Result<()> {
    let (mut cluster, bucket) = (
        Cluster::start(&bins(), 1)?,
        std::env::var("TEST_QUTE_S3").unwrap_or_default(),
    );
    let url = format!("{bucket}{}/archive", cluster.dir().display());
    run(&cluster, CREATE)?.ok()?;
    write(&cluster, "a\nb\n")?;
    let archive = |url: &str| cluster.qute(["archive", "t", "--to", url]);
    if bucket.is_empty() {
        let file = cluster.dir().join("file").display().to_string();
        std::fs::write(&file, "")?;
        archive(&file).run()?.expect(1)?.says("cannot create")?;
    } else {
        archive("s3://no-such-bucket")
            .run()?
            .expect(1)?
            .says("NoSuchBucket")?;
        cluster
            .qute(["cluster", "restore", "--archive", "s3://no-such-bucket"])
            .run()?
            .expect(1)?
            .says("the bucket does not exist")?;
        archive(&url)
            .env("AWS_SECRET_ACCESS_KEY", "wrong")
            .run()?
            .expect(1)?
            .says("403")?;
    }
    run(&cluster, "group describe qute-archive")?.expect(1)?;
    let verify = format!("archive --verify --to {url} --output json");
    run(&cluster, &verify)?
        .expect(1)?
        .says("there is no archive")?;

    let port = Node::new("archiver", cluster.dir())?;
    let mut archiver = archive(&url)
        .args(["--every", "300ms", "--listen", &port.http()])
        .spawn()?;
    wait::until_true("the first round", wait::LONG, || {
        let metrics = http::metrics(&port.http())?;
        Ok(metrics.sum("qute_archive_records_total") > 1.0
            && metrics.sum("qute_archive_backup_timestamp_seconds") > 0.0)
    })?;
    archiver.signal(Signal::TERM)?;
    archiver.finish()?.ok()?.says("archived 2 records")?;
    write(&cluster, "c\n")?;
    archive(&url)
        .args(["--regex", "--end"])
        .run()?
        .ok()?
        .says("archived 1 record ")?;
    run(&cluster, "topic trim t --before end")?.ok()?;
    write(&cluster, "d\n")?;
    ensure!(
        run(&cluster, &format!("consume t -o start -e --archive {url}"))?
            .ok()?
            .text()
            == "a\nb\nc\nd\n"
    );

    cluster.stop_all()?;
    let found = run(&cluster, &verify)?.ok()?.json()?;
    ensure!(
        found["partitions"][0]["end"] == 3 && found["backups"].as_u64() >= Some(2),
        "{found}"
    );
    run(&cluster, &format!("{verify} other"))?
        .expect(1)?
        .says("is not archived")?;
    Ok(())
}

#[test]
fn example_prints_records_that_the_log_has_lost() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    let dir = cluster.dir().join("archive").display().to_string();
    run(&cluster, CREATE)?.ok()?;
    for count in 1..=2 {
        write(&cluster, "a\n")?;
        let program = Qute::new(&example("archive")?).env("QUTE_BOOTSTRAP", &cluster.bootstrap());
        ensure!(program.args(["t", &dir]).run()?.ok()?.text() == "a\n".repeat(count));
        run(&cluster, "topic trim t --before end")?.ok()?;
    }
    Ok(())
}

#[test]
fn faulty_files_of_a_directory_are_named() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    let dir = cluster.dir().join("ar%20chive#ä").display().to_string();
    run(&cluster, CREATE)?.ok()?;
    for _ in 0..3 {
        write(&cluster, "a\n")?;
    }
    run(
        &cluster,
        &format!("archive t --end --object-bytes 1 --to {dir}"),
    )?
    .ok()?;
    let verify = |flags: &str| run(&cluster, &format!("archive --verify --to {dir}{flags}"));
    let found = verify(" --output json")?.ok()?.json()?;
    let id = found["partitions"][0]["topic_id"]
        .as_str()
        .context("no id")?;
    let [first, second, third] = [0, 1, 2].map(|it| format!("{dir}/records/t/{id}/0/{it:020}"));
    std::fs::rename(&first, format!("{first}#1"))?;
    verify("")?
        .expect(1)?
        .says(&format!("{first} is missing"))?;
    verify(" --allow-expired")?.ok()?;
    std::fs::File::create(&second)?.set_len(1 << 36)?;
    std::fs::write(&third, "")?;
    verify(" --allow-expired")?
        .expect(1)?
        .says(&second)?
        .says("reads at most")?
        .says(&third)?;
    run(&cluster, &format!("archive t --to {dir}"))?
        .expect(1)?
        .says(&format!("{third} is damaged"))?;
    Ok(())
}

#[test]
fn archiver_names_each_right_that_it_lacks() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    run(&cluster, CREATE)?.ok()?;
    write(&cluster, "a\n")?;
    let (token, dir) = (
        cluster.dir().join("token"),
        cluster.dir().join("archive").display().to_string(),
    );
    run(
        &cluster,
        &format!("user add keeper --save {}", token.display()),
    )?
    .ok()?;
    let archive = || with_token(&cluster, &token, &["archive", "t", "--end", "--to", &dir]).run();
    for right in [
        "read topic:t",
        "read group:qute-archive",
        "describe cluster",
    ] {
        archive()?.expect(1)?.says("qute acl add keeper")?;
        run(&cluster, &format!("acl add keeper {right}"))?.ok()?;
    }
    archive()?.ok()?.says("may not describe every group")?;
    run(&cluster, &format!("archive --verify --to {dir}"))?
        .ok()?
        .says("1 record and 1 backup")?;
    Ok(())
}

#[test]
fn doctor_names_what_a_compacted_topic_lacks() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    run(
        &cluster,
        "topic create t --partitions 1 --config cleanup=compact",
    )?
    .ok()?;
    for (change, finding) in [
        ("topic list", "no compactor has run"),
        ("topic compact t --yes", "no expired record waits"),
        ("topic trim t --before end", "before a snapshot had them"),
        (
            "topic alter t.snapshot --set retention_ms=1d",
            "can delete its snapshots",
        ),
        ("topic delete t.snapshot", "are missing"),
    ] {
        cluster
            .qute(["produce", "t", "-K", "="])
            .run_with(b"k=v\n")?
            .ok()?;
        run(&cluster, change)?.ok()?;
        let checks = run(&cluster, "doctor --output json")?.text();
        ensure!(checks.contains(finding), "{change}: {checks}");
    }
    Ok(())
}

/// Answers as a metadata service, and as a store without objects.
fn answer(mut socket: &TcpStream, requests: &mpsc::Sender<String>) -> Result<()> {
    socket.set_read_timeout(Some(wait::LONG))?;
    let (mut reader, mut head) = (BufReader::new(socket.take(1 << 16)), String::new());
    while reader.read_line(&mut head)? > 2 {}
    let (status, body) = match head.split(' ').nth(1).unwrap_or_default() {
        "/latest/api/token" => (200, "token"),
        "/latest/meta-data/iam/security-credentials/" => (200, "role"),
        "/latest/meta-data/iam/security-credentials/role" => (
            200,
            r#"{"AccessKeyId":"OFROLE","SecretAccessKey":"s","Token":"t","Expiration":"2100-01-01T00:00:00Z"}"#,
        ),
        _ => (404, ""),
    };
    requests.send(head)?;
    Ok(write!(
        socket,
        "HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )?)
}

#[test]
fn metadata_service_is_asked_only_with_instance_role_and_bad_settings_ask_nobody() -> Result<()> {
    let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0")?, mpsc::channel());
    let mock = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || listener.incoming().try_for_each(|it| answer(&it?, &sender)));
    // An empty environment, so that no variable of the caller leads to another service.
    let verify = |variables: &str, words: &str| {
        let all = format!(
            "-i AWS_ENDPOINT_URL={mock} AWS_METADATA_ENDPOINT={mock} AWS_ALLOW_HTTP=true{variables}"
        );
        let qute = Qute::new(Path::new("env"))
            .args(all.split(' '))
            .args([bins().qute]);
        qute.args(["archive", "--verify", "--to"])
            .args(words.split(' '))
            .run()
    };
    let keys = " AWS_SECRET_ACCESS_KEY=s AWS_ACCESS_KEY_ID=GIVEN";
    for variables in [
        "",
        " AWS_ACCESS_KEY_ID=k",
        " AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=",
    ] {
        verify(variables, "s3://b/p")?
            .expect(1)?
            .says("there are no keys")?;
    }
    for url in [
        "",
        "s3://",
        "s3:/b",
        "s3://b//p//q",
        "s3://b/../p",
        "gs://b",
        "file://p",
        "s3://k:hidden@b",
    ] {
        ensure!(!verify(keys, url)?.expect(2)?.stderr.contains("hidden"));
    }
    verify(&format!("{keys}\n"), "s3://b")?
        .expect(2)?
        .says("AWS_ACCESS_KEY_ID")?;
    for wrong in [
        "AWS_ALLOW_HTTP=false",
        &format!("AWS_ENDPOINT_URL={mock}\r"),
    ] {
        verify(&format!("{keys} {wrong}"), "s3://b")?
            .expect(2)?
            .says("AWS_ENDPOINT")?;
    }
    ensure!(requests.try_recv().is_err());

    for (variables, key, asks) in [(keys, "GIVEN", false), ("", "OFROLE", true)] {
        verify(variables, "s3://b/p --instance-role")?
            .expect(1)?
            .says("s3://b/p/qute-archive is missing")?;
        let seen = String::from_iter(requests.try_iter());
        ensure!(
            seen.contains(&format!("Credential={key}/")) && seen.contains("/latest/") == asks,
            "{seen}"
        );
    }
    Ok(())
}

#[test]
fn uploads_have_a_checksum_unless_it_is_switched_off() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    let (listener, (sender, requests)) = (TcpListener::bind("127.0.0.1:0")?, mpsc::channel());
    let mock = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || listener.incoming().try_for_each(|it| answer(&it?, &sender)));
    for setting in ["", " AWS_CHECKSUM_ALGORITHM=none"] {
        let variables = format!(
            "-i AWS_ENDPOINT_URL={mock} AWS_METADATA_ENDPOINT={mock} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=k \
             AWS_SECRET_ACCESS_KEY=s{setting}"
        );
        let line = format!("-b {} archive t --end --to s3://b", cluster.bootstrap());
        Qute::new(Path::new("env"))
            .args(variables.split(' '))
            .args([bins().qute])
            .args(line.split(' '))
            .run()?
            .expect(1)?;
        let seen = String::from_iter(requests.try_iter());
        ensure!(
            seen.starts_with("PUT") && seen.contains("x-amz-checksum-sha256") == setting.is_empty(),
            "{seen}"
        );
    }
    Ok(())
}

#[test]
fn unfinished_restore_is_named_and_not_archived() -> Result<()> {
    let cluster = Cluster::start(&bins(), 1)?;
    // The setting with which a restore marks its topics.
    run(
        &cluster,
        &format!("{CREATE} --config retention_ms=3153600000001"),
    )?
    .ok()?;
    write(&cluster, "padding\n")?;
    ensure!(
        run(&cluster, "doctor --output json")?
            .expect(1)?
            .text()
            .contains("restore is unfinished")
    );
    let port = Node::new("archiver", cluster.dir())?;
    let line = format!(
        "archive t --end --no-backup --to {} --listen {}",
        port.dir().display(),
        port.http()
    );
    let mut archiver = cluster.qute(line.split(' ')).spawn()?;
    wait::until_true("an attempt", wait::LONG, || {
        Ok(http::metrics(&port.http())?.sum("qute_archive_failures_total") > 0.0)
    })?;
    ensure!(!port.dir().join("records").exists());
    run(&cluster, "topic alter t --unset retention_ms")?.ok()?;
    archiver
        .finish()?
        .ok()?
        .says("is unfinished")?
        .says("archived 1 record")?;
    Ok(())
}
