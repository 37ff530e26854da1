//! `qute dev` with the flags for containers, on loopback. `tests/deploy/test_podman.py` runs them with ports that are really published.

use qute_testkit::ports::Port;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::TcpStream;

use super::*;

/// No other test listens here, so the broker's HTTP port is free too.
const IP: &str = "127.0.0.78";

fn start(line: &str) -> Child {
    Command::new("env")
        .args(["--default-signal", env!("CARGO_BIN_EXE_qute")])
        .args(line.split_whitespace())
        .env("QUTE_CONTEXTS", "/nowhere/contexts.toml")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
}

/// Whether the gateway at this port names the port in its answer to a Metadata request.
async fn gateway_advertises(port: u16) -> bool {
    // Its length, key 3, version 1, a correlation id, no client id, and no topics.
    let request = [0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 7, 255, 255, 0, 0, 0, 0];
    let mut socket = TcpStream::connect((IP, port)).await.unwrap();
    socket.write_all(&request).await.unwrap();
    let mut answer = vec![0; socket.read_u32().await.unwrap() as usize];
    socket.read_exact(&mut answer).await.unwrap();
    let address = [IP.as_bytes(), &u32::from(port).to_be_bytes()].concat();
    answer.windows(address.len()).any(|it| it == address)
}

#[tokio::test]
async fn published_ports_are_printed_and_advertised_and_work_here_too() {
    let dir = tempfile::tempdir().unwrap();
    let ports: [Port; 7] = std::array::from_fn(|_| Port::take().unwrap());
    let [
        broker,
        kafka,
        console,
        first,
        second,
        host_kafka,
        host_console,
    ] = ports.each_ref().map(Port::number);
    // The second start finds the topic, and the address of the first start, in the data directory.
    for (host_broker, command) in [(first, "create"), (second, "describe")] {
        // The later of two values counts, as the image's entry point needs it.
        let mut dev = start(&format!(
            "dev --data-dir {} --listen-ip 0.0.0.0 --listen-ip {IP} --port {broker} --kafka --kafka --kafka-port {kafka} \
             --console --console-port {console} --published {host_broker}:{broker},{host_kafka}:{kafka},{host_console}:{console}",
            dir.path().display()
        ));
        let mut lines = BufReader::new(dev.stdout.take().unwrap()).lines();
        let mut printed = Vec::new();
        for _ in 0..3 {
            let Some(line) = next_line(&mut lines).await else {
                panic!("{:?}", finish(dev).await);
            };
            printed.push(line);
        }
        printed.sort();
        let page = format!("console http://127.0.0.1:{host_console}/#token=");
        assert!(printed[0].starts_with(&page), "{printed:?}");
        assert_eq!(printed[1], format!("kafka {IP}:{host_kafka}"));
        assert_eq!(printed[2], format!("ready {IP}:{host_broker}"));

        let ask = async |line: &str| finish(start(&format!("{line} -b {IP}:{broker}"))).await;
        ask(&format!("topic {command} orders")).await.expect(0);
        ask("consume orders -o start -e").await.expect(0);
        let brokers = ask("cluster brokers --output json").await.expect(0).json();
        assert_eq!(brokers[0]["address"], format!("{IP}:{host_broker}"));
        assert!(within("the gateway", gateway_advertises(host_kafka)).await);
        TcpStream::connect(("127.0.0.1", console)).await.unwrap();
        signal(&dev, "TERM");
        finish(dev).await.expect(0);
    }
}

#[tokio::test]
async fn wrong_addresses_are_usage_errors_that_name_the_cause() {
    for (flags, cause) in [
        ("--listen-ip 0.0.0.0", "accept that with --insecure"),
        ("--listen-ip 127.0.0.1:7700", "without a port"),
        ("--advertise-host 0.0.0.0", "clients can connect to"),
        ("--advertise-host qute:7700", "without a port"),
        (
            "--advertise-host localhost --kafka --kafka-port 0",
            "choose a port",
        ),
        ("--console-port 7791", "--console"),
        ("--published 17700", "as in 17700:7700"),
        ("--published 0:7700", "as in 17700:7700"),
        ("--published 7700:17700", "one of 7700, 7780"),
        ("--published 19092:9092", "nothing listens on 9092"),
        ("--published 17700:7700,27700:7700", "twice"),
        ("--published 17700:7700,17700:7780", "twice"),
        ("--brokers 2 --published 7701:7700", "7701 has to be free"),
    ] {
        let refused = finish(start(&format!("dev {flags}"))).await;
        assert_eq!(refused.expect(2).says(cause).text(), "");
    }
}
