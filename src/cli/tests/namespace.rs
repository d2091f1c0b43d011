//! Runs a test in network and mount namespaces of its own, with a private resolver and firewall.

use std::process::Command;

const HOSTS: &str = "AQUEDUCT_TEST_HOSTS";
/// It also restores SIGHUP, in case the tests run under `nohup`.
const SETUP: &str = r#"PATH=$PATH:/usr/sbin:/sbin; ip link set lo up; nft flush ruleset
    ip address show lo | grep -q ::1
    : >hosts; echo 'nameserver 127.0.0.1' >resolv.conf
    mount --bind hosts /etc/hosts; mount --bind resolv.conf /etc/resolv.conf; exec env --default-signal=HUP "$@""#;

/// Returns true inside the namespaces. Outside, runs the current test in them and returns false.
pub(crate) fn enter() -> bool {
    if std::env::var_os(HOSTS).is_some() {
        return true;
    }
    let directory = tempfile::tempdir().unwrap();
    let inside = || {
        let mut command = Command::new("unshare");
        command.args(["-Urnm", "sh", "-ec", SETUP, "sh"]);
        command.current_dir(&directory);
        command.env(HOSTS, directory.path().join("hosts"));
        command
    };
    let probe = inside().arg("true").output();
    if !probe.as_ref().is_ok_and(|it| it.status.success()) {
        aqueduct_testkit::skip(format_args!("namespaces or nft do not work: {probe:?}"));
        return false;
    }
    let output = inside()
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("ok. 1 passed"), "{text}");
    false
}

/// Makes `server.test` resolve to `addresses`.
pub(crate) fn set_addresses(addresses: &[&str]) {
    let lines = addresses.iter().map(|it| format!("{it} server.test\n"));
    std::fs::write(std::env::var_os(HOSTS).unwrap(), String::from_iter(lines)).unwrap();
}

/// Gives the host an address that is not a loopback address.
pub(crate) fn add_address(address: &str) {
    assert!(std::env::var_os(HOSTS).is_some());
    let arguments = ["address", "add", address, "dev", "lo"];
    assert!(
        Command::new("ip")
            .args(arguments)
            .status()
            .unwrap()
            .success()
    );
}

/// Replaces the rules for incoming packets.
pub(crate) fn set_firewall(rules: &str) {
    assert!(std::env::var_os(HOSTS).is_some());
    let chain = format!("chain c {{ type filter hook input priority 0; {rules}\n }}");
    let ruleset = format!("flush ruleset; table inet t {{ {chain}\n }}");
    assert!(Command::new("nft").arg(ruleset).status().unwrap().success());
}
