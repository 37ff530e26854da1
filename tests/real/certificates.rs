//! Encrypted clusters, and who is kept out of them.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use hyper_util::rt::TokioIo;
use prost::Message as _;
use qute_client::{Client, ClientConfig, Tls};
use qute_e2e::cluster::{Cluster, Node};
use qute_e2e::command::Qute;
use qute_e2e::wait;
use qute_e2e::writing::Writing;
use qute_proto::internal::peer_client::PeerClient;
use qute_proto::internal::{
    BrokerAddress, ClusterCommand, FoundRequest, JoinRequest, PeerHello, ProbeRequest,
    PromiseRequest, ProposeRequest, RegisterBroker, cluster_command,
};
use rcgen::{CertificateParams, DistinguishedName, DnType, Issuer, KeyPair};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::access::with_certificate;
use crate::bins;
use crate::writing::PACE;

const TOPIC: &str = "t";

#[test]
fn encrypted_cluster_says_to_everybody_else_what_to_change() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 3, 3)?;
    cluster.qute(["produce", TOPIC]).run_with(b"a\nb\n")?.ok()?;
    let read = cluster.qute(["consume", TOPIC, "-e"]).run()?.ok()?;
    ensure!(read.text().lines().count() == 2);

    let address = cluster.nodes[0].address();
    let list = ["topic", "list"];
    let plain = cluster.qute_at(&address, list).run()?;
    ensure!(plain.code != Some(0));
    plain.says("use qutes://")?;
    let encrypted = format!("qutes://{address}");
    let without_ca = Qute::new(&bins().qute).args(["-b", &encrypted]);
    without_ca.args(list).run()?.says("--tls-ca")?;
    let other = Cluster::prepare(&bins(), 1)?;
    other.cert(&["ca"])?;
    let other_ca = other.certificates().join("ca.pem");
    let distrusts = cluster.qute_at(&encrypted, list);
    let distrusts = distrusts.env("QUTE_CLIENT_CA", &other_ca.display().to_string());
    distrusts.run()?.says("another CA")?;
    let by_name = encrypted.replace("127.0.0.1", "localhost");
    cluster
        .qute_at(&by_name, list)
        .run()?
        .says("does not name localhost")?;
    let any = [&["--dangerously-accept-any-certificate"], &list[..]].concat();
    cluster.qute_at(&by_name, &any).run()?.ok()?;
    let nobody = Qute::new(&bins().qute).args(["-b", &by_name]).args(&any);
    nobody.run()?.says("qute cert client")?;
    cluster.stop()?;

    // And the reverse.
    let open = Cluster::start(&bins(), 1)?;
    let encrypted = format!("qutes://{}", open.nodes[0].address());
    let refused = open.qute_at(&encrypted, list);
    let refused = refused.env("QUTE_CLIENT_CA", &other_ca.display().to_string());
    refused.run()?.says("use qute://")?;
    open.stop()
}

/// A certificate of the right CA is not enough to be a broker.
#[test]
fn only_brokers_may_call_what_is_for_brokers() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    cluster
        .node(0)?
        .set_wrap(&["env", "QUTE_BROKER_NAMES=broker-*.example"]);
    cluster.start_all()?;
    let stranger = cluster.add(None)?;
    cluster.certify(stranger, &["127.0.0.1"])?;
    cluster.start_one(stranger)?;
    cluster
        .node(stranger)?
        .wait_says("needs the certificate of a broker")?;
    let metrics = cluster.nodes[0].metrics()?;
    let denied = metrics
        .0
        .iter()
        .find(|(name, _)| name.as_str() == "qute_calls_denied_total");
    ensure!(denied.is_some_and(|(_, count)| *count > 0.0), "{denied:?}");
    cluster.node(stranger)?.kill()?;
    cluster.stop()
}

/// A connection of the owner of this certificate.
#[allow(deprecated, reason = "as the broker does")]
pub(crate) async fn connect(cluster: &Cluster, name: &str) -> Result<Channel> {
    let file = |name: String| cluster.certificates().join(name);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(file("ca.pem".to_owned()))?)?;
    let certificate = CertificateDer::from_pem_file(file(format!("{name}.pem")))?;
    let key = PrivateKeyDer::from_pem_file(file(format!("{name}-key.pem")))?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    let tls = TlsConnector::from(Arc::new(config));
    let address = cluster.nodes[0].address();
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    let connect = tower::service_fn(move |_| {
        let (tls, address) = (tls.clone(), address.clone());
        async move {
            let name = ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
            let stream = TcpStream::connect(address).await?;
            std::io::Result::Ok(TokioIo::new(tls.connect(name, stream).await?))
        }
    });
    Ok(endpoint.connect_with_connector(connect).await?)
}

/// Each of these calls once did lasting damage: it ended brokers for good, deleted replicas, or sent clients elsewhere.
#[test]
fn client_cannot_pretend_to_be_a_broker() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 1)?;
    cluster.cert(&["client", "mallory"])?;
    let id = cluster.brokers()?[0]["id"].clone();
    let id: u64 = id.as_str().context("no id")?.parse()?;
    let forged = BrokerAddress {
        broker_id: id,
        boot: u64::MAX,
        client_address: "elsewhere:1".to_owned(),
        peer_address: "elsewhere:1".to_owned(),
        ..BrokerAddress::default()
    };
    let hello = Some(PeerHello {
        broker_id: id,
        boot: u64::MAX,
        ..PeerHello::default()
    });
    let register = cluster_command::Command::RegisterBroker(RegisterBroker {
        broker: Some(forged.clone()),
    });
    let register = ClusterCommand {
        command: Some(register),
    };
    Runtime::new()?.block_on(async {
        let mut peer = PeerClient::new(connect(&cluster, "mallory").await?);
        let (caller, broker) = (Some(forged.clone()), Some(forged));
        let calls = [
            peer.probe(ProbeRequest {
                hello: hello.clone(),
                caller,
                expect: 0,
            })
            .await
            .err(),
            peer.propose(ProposeRequest {
                hello: hello.clone(),
                command: register.encode_to_vec().into(),
            })
            .await
            .err(),
            peer.join(JoinRequest { hello, broker }).await.err(),
            peer.promise(PromiseRequest::default()).await.err(),
            peer.found(FoundRequest::default()).await.err(),
            // Snapshots, votes and hints about leaders travel on this stream.
            peer.stream(futures::stream::pending()).await.err(),
        ];
        for (number, refused) in calls.into_iter().enumerate() {
            let refused = refused.with_context(|| format!("call {number} was answered"))?;
            ensure!(refused.code() == Code::PermissionDenied, "{refused:?}");
        }
        anyhow::Ok(())
    })?;
    cluster.qute(["produce", TOPIC]).run_with(b"a\n")?.ok()?;
    ensure!(count(&cluster)? == 1);
    cluster.stop()
}

/// Makes a certificate that is valid from and until so many seconds from now.
fn make_certificate(cluster: &Cluster, name: &str, seconds: [i64; 2]) -> Result<()> {
    let file = |suffix: &str| cluster.certificates().join(format!("{name}{suffix}"));
    let ca_key = KeyPair::from_pem(&std::fs::read_to_string(
        cluster.certificates().join("ca-key.pem"),
    )?)?;
    let ca = std::fs::read_to_string(cluster.certificates().join("ca.pem"))?;
    let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let [from, until] = seconds.map(|from_now| {
        let seconds = now.saturating_add_signed(from_now);
        rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds)
    });
    (params.not_before, params.not_after) = (from, until);
    let key = KeyPair::generate()?;
    let made = params.signed_by(&key, &Issuer::from_ca_cert_pem(&ca, ca_key)?)?;
    std::fs::write(file(".pem"), made.pem())?;
    std::fs::write(file("-key.pem"), key.serialize_pem())?;
    Ok(())
}

#[test]
fn certificates_count_only_while_they_are_valid() -> Result<()> {
    const DAY: i64 = 24 * 3600;
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 1)?;
    let rule = ["acl", "add", "*", "read", "topic:*"];
    cluster.qute(rule).run()?.ok()?;
    cluster.qute(["produce", TOPIC]).run_with(b"read\n")?.ok()?;
    for (name, seconds) in [("ended", [-2 * DAY, -DAY]), ("later", [DAY, 2 * DAY])] {
        make_certificate(&cluster, name, seconds)?;
        let refused = with_certificate(&cluster, name, &["topic", "list"]).run()?;
        ensure!(refused.code != Some(0), "{name}: {}", refused.text());
        refused.says("certificate")?;
    }

    // Connections end with it.
    make_certificate(&cluster, "short", [-DAY, 6])?;
    let words = ["consume", TOPIC, "-o", "start"];
    let ended = with_certificate(&cluster, "short", &words)
        .spawn()?
        .finish()?;
    // It was connected before.
    ensure!(
        ended.text() == "read\n" && ended.code != Some(0),
        "{ended:?}"
    );
    ended.says("certificate")?;

    // A broker does not start with it.
    make_certificate(&cluster, "b0", [-2 * DAY, -DAY])?;
    cluster.node(0)?.terminate()?;
    cluster.start_one(0)?;
    ensure!(cluster.node(0)?.wait_end(wait::LONG)? != Some(0));
    let said = cluster.nodes[0].log()?.to_lowercase();
    ensure!(said.contains("expired"), "{said}");
    cluster.stop()
}

#[test]
fn broker_that_others_can_reach_needs_certificates() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    let node = &cluster.nodes[0];
    let (port, dir) = (node.address(), node.dir().display().to_string());
    let http = node.http();
    let everywhere = port.replace("127.0.0.1", "0.0.0.0");
    let open = [
        "--listen",
        &everywhere,
        "--advertise",
        &port,
        "--http",
        &http,
        "--data-dir",
        &dir,
    ];
    cluster.node(0)?.set_only(&open);
    cluster.start_one(0)?;
    ensure!(cluster.node(0)?.wait_end(wait::LONG)? == Some(2));
    let said = cluster.nodes[0].log()?;
    ensure!(
        said.contains("qute cert") && said.contains("--insecure"),
        "{said}"
    );
    cluster
        .node(0)?
        .set_only(&[&open[..], &["--insecure"]].concat());
    cluster.start_all()?;
    ensure!(
        cluster.nodes[0]
            .log()?
            .contains("everybody may do everything")
    );
    let info = cluster.qute(["cluster", "info"]).run()?.ok()?;
    ensure!(info.text().contains("--insecure"), "{}", info.text());
    cluster.stop()
}

/// Writes to an encrypted cluster until it is stopped.
async fn write_encrypted(cluster: &Cluster) -> Result<Writing> {
    let file = |name: &str| cluster.certificates().join(name);
    let tls = Tls::new(file("ca.pem")).certificate(file("b0.pem"), file("b0-key.pem"));
    write_with(cluster, tls).await
}

async fn write_with(cluster: &Cluster, tls: Tls) -> Result<Writing> {
    let config = ClientConfig::new(&cluster.bootstrap())?.tls(tls);
    Writing::start(Client::connect_with(config).await?, TOPIC, PACE).await
}

fn count(cluster: &Cluster) -> Result<u64> {
    let read = cluster.qute(["consume", TOPIC, "-e"]).run()?.ok()?;
    Ok(u64::try_from(read.text().lines().count())?)
}

fn restart_each(cluster: &mut Cluster) -> Result<()> {
    for place in 0..cluster.nodes.len() {
        cluster.node(place)?.terminate()?;
        cluster.start_one(place)?;
        cluster.node(place)?.wait_ready()?;
    }
    Ok(())
}

/// While somebody replaces its files, a client goes on with what they held.
#[test]
fn client_connects_while_its_files_are_unusable() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 1)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 1)?;
    let copy = |name: &str| -> Result<std::path::PathBuf> {
        let to = cluster.certificates().join(format!("client-{name}"));
        std::fs::copy(cluster.certificates().join(name), &to)?;
        Ok(to)
    };
    let files = [copy("ca.pem")?, copy("b0.pem")?, copy("b0-key.pem")?];
    let [ca, certificate, key] = &files;
    let tls = Tls::new(ca).certificate(certificate, key);
    let runtime = Runtime::new()?;
    let writing = runtime.block_on(write_with(&cluster, tls))?;
    for file in &files {
        std::fs::write(file, "")?;
        restart_each(&mut cluster)?;
    }
    let written = runtime.block_on(writing.end())?;
    ensure!(count(&cluster)? == written);
    cluster.stop()
}

/// Both CAs are trusted, then brokers get certificates of the new one, then the old one goes.
#[test]
fn ca_is_replaced_in_three_steps_and_no_record_fails() -> Result<()> {
    let mut cluster = Cluster::prepare(&bins(), 3)?;
    cluster.encrypt()?;
    cluster.start_all()?;
    cluster.create_topic(TOPIC, 1, 3)?;
    let ca = cluster.certificates().join("ca.pem");
    let runtime = Runtime::new()?;
    let writing = runtime.block_on(write_encrypted(&cluster))?;
    let in_use = |cluster: &Cluster, changes: f64| {
        wait::until_true("the new certificates to be used", wait::LONG, || {
            let changed = |node: &Node| -> Result<bool> {
                let metrics = node.metrics()?;
                let name = "qute_certificate_changes_total{result=\"used\"}";
                let mut found = metrics.0.iter().filter(|(it, _)| *it == name);
                Ok(found.any(|(_, count)| *count >= changes))
            };
            let changed: Result<Vec<bool>> = cluster.nodes.iter().map(changed).collect();
            Ok(changed?.iter().all(|it| *it))
        })
    };

    let old = std::fs::read_to_string(&ca)?;
    cluster.cert(&["ca", "--replace"])?;
    let both = std::fs::read_to_string(&ca)?;
    let new = both.strip_suffix(&old).context("the old one is gone")?;
    in_use(&cluster, 1.0)?;
    for place in 0..cluster.nodes.len() {
        cluster.certify(place, &["127.0.0.1"])?;
    }
    in_use(&cluster, 2.0)?;
    std::fs::write(&ca, new)?;
    in_use(&cluster, 3.0)?;
    // All connections are new ones.
    restart_each(&mut cluster)?;
    let written = runtime.block_on(writing.end())?;
    ensure!(count(&cluster)? == written);
    cluster.stop()
}

/// While some brokers have certificates and others have none, `--insecure` lets them talk to each other.
#[test]
fn open_cluster_is_encrypted_broker_by_broker_and_no_record_fails() -> Result<()> {
    let mut cluster = Cluster::start(&bins(), 3)?;
    cluster.create_topic(TOPIC, 1, 3)?;
    let runtime = Runtime::new()?;
    let open = runtime.block_on(write_encrypted(&cluster))?;
    cluster.encrypt()?;
    for node in &mut cluster.nodes {
        node.add_extra("--insecure");
    }
    restart_each(&mut cluster)?;
    let encrypted = runtime.block_on(write_encrypted(&cluster))?;
    let mut written = runtime.block_on(open.end())?;
    for place in 0..cluster.nodes.len() {
        cluster.certify(place, &["127.0.0.1"])?;
    }
    restart_each(&mut cluster)?;
    written += runtime.block_on(encrypted.end())?;
    ensure!(count(&cluster)? == written);
    let plain = cluster.qute_at(&cluster.nodes[0].address(), ["topic", "list"]);
    plain.run()?.says("use qutes://")?;
    cluster.stop()
}
