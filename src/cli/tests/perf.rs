use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};

use serde_json::{Value, json};

use crate::process::{CLIENT, SERVER, Sandbox};

#[test]
fn both_transports_and_directions_are_measured_and_plotted() {
    let sandbox = Sandbox::new();
    let (_server, address) = sandbox.serve(&format!("perf serve 127.0.0.1:0 {SERVER}"));
    let output = sandbox.run(&format!(
        "perf connect {address} --time 1 --rate 8000K --json --svg out.svg {CLIENT}"
    ));
    let report: Value = serde_json::from_str(&output.expect(0, "")).unwrap();
    let tests = report["tests"].as_array().unwrap();
    let names = Vec::from_iter(
        tests
            .iter()
            .map(|it| json!([it["transport"], it["direction"]])),
    );
    assert_eq!(
        json!(names),
        json!([
            ["aqueduct", "up"],
            ["aqueduct", "down"],
            ["tcp", "up"],
            ["tcp", "down"]
        ])
    );
    for test in tests {
        assert!(
            test["goodput_mbps"].as_f64() > Some(0.0)
                && test["loaded_rtt_ms"]["median"].as_f64() > Some(0.0),
            "{test}"
        );
    }
    // Each direction has carried at least what was counted as goodput.
    for (test, way) in tests.iter().zip(["sent", "received"]) {
        let udp = |unit| report["udp"][format!("{unit}_{way}")].as_f64().unwrap();
        let counted = test["goodput_mbps"].as_f64().unwrap() * 1e6 / 8.0 * 0.75;
        assert!(udp("bytes") > counted && udp("packets") > 0.0, "{report}");
    }
    assert_eq!(
        [0, 1].map(|at| &report["diagnoses"][at]["limit"]),
        ["application"; 2],
        "{report}"
    );
    assert!(
        std::fs::read_to_string(sandbox.path("out.svg"))
            .unwrap()
            .contains("TCP down")
    );
}

#[test]
fn errors_distinguish_blocked_udp_wrong_key_and_no_server() {
    let sandbox = Sandbox::new();
    let (tcp, _silent) = std::iter::repeat_with(|| {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        UdpSocket::bind(tcp.local_addr().unwrap()).map(|udp| (tcp, udp))
    })
    .find_map(Result::ok)
    .unwrap();
    let output = sandbox.run(&format!(
        "perf connect {} --insecure",
        tcp.local_addr().unwrap()
    ));
    assert!(output.expect(7, "").starts_with("UDP is blocked"));
    let (server, address) = sandbox.serve(&format!("perf serve 127.0.0.1:0 {SERVER}"));
    assert_eq!(
        sandbox
            .run(&format!("perf connect {address} --insecure"))
            .expect(7, "secure mode required"),
        ""
    );
    drop(server);
    assert_eq!(
        sandbox
            .run(&format!("perf connect {address} --insecure"))
            .expect(7, "no listener"),
        ""
    );
}

#[test]
fn tcp_measurement_requires_a_token() {
    let (sandbox, time) = (Sandbox::new(), json!({ "secs": 1, "nanos": 0 }));
    let (server, address) = sandbox.serve(&format!("perf serve 127.0.0.1:0 {SERVER}"));
    let request =
        json!({ "token": vec![0; 16], "load": { "direction": "down", "time": time } }).to_string();
    let mut stream = TcpStream::connect(address).unwrap();
    let len = (request.len() as u16).to_be_bytes();
    stream
        .write_all(&[b"aqperf\x00\x01", &len[..], request.as_bytes()].concat())
        .unwrap();
    server.wait_for("without a valid token");
    assert!(stream.read_exact(&mut [0]).is_err());
}

#[test]
fn a_bad_plot_path_is_reported_before_measuring() {
    let sandbox = Sandbox::new();
    let command = |path| format!("perf connect 127.0.0.1:1 --svg {path} --insecure");
    for path in ["missing/out.svg", "."] {
        sandbox
            .run(&command(path))
            .expect(1, &format!("cannot write {path}"));
    }
    std::fs::write(sandbox.path("old.svg"), "old").unwrap();
    for path in ["old.svg", "new.svg"] {
        sandbox.run(&command(path)).expect(7, "cannot connect");
    }
    assert_eq!(std::fs::read(sandbox.path("old.svg")).unwrap(), b"old");
    assert!(!sandbox.path("new.svg").exists());
}

#[test]
fn json_keeps_finished_measurements_after_a_failure() {
    let sandbox = Sandbox::new();
    let (server, address) = sandbox.serve("perf serve 127.0.0.1:0 --insecure");
    let command = format!("perf connect {address} --time 1s --rate 8 --json --insecure");
    let client = sandbox.start(&command);
    client.wait_for("measuring aqueduct down");
    drop(server);
    let report: Value = serde_json::from_str(&client.finish().expect(8, "")).unwrap();
    assert_eq!(report["tests"].as_array().unwrap().len(), 1, "{report}");
    assert!(report["error"].is_string(), "{report}");
    let report: Value = serde_json::from_str(&sandbox.run(&command).expect(7, "")).unwrap();
    assert_eq!(report["tests"], json!([]));
    assert!(report["error"].as_str().unwrap().contains("no listener"));
}
