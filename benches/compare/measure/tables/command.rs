//! The `aqueduct` command on emulated paths, from the scripts in `benches`.

use aqueduct_benchkit::figure::Figure;
use aqueduct_benchkit::statistics::row;

use crate::Outcome;
use crate::better::Better::{self, Higher, Lower};
use crate::results::{ROUNDS, Results};
use crate::table::{Part, Table};

pub(super) const COMMAND: Table = Table {
    name: "command",
    help: "The `aqueduct` command",
    programs: &[
        "aqueduct",
        "linkem",
        "ip",
        "iperf3",
        "jq",
        "kcptun-server",
        "python3",
        "redis-server",
        "rsync",
        "sshd",
    ],
    measure: |run| {
        run.script("cli", ROUNDS, &[])?;
        run.script("ssh", ROUNDS, &[])
    },
    render: command,
};

fn command(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for case in ["1% loss", "5% loss"] {
        let rate = |client| results.figure(case, client, "Mbit/s");
        let label = format!("Tunnel at {case}, Mbit/s");
        let others = format!("kcptun {}; CUBIC {}", rate("kcp")?, rate("cubic")?);
        rows.push(row(label, [rate("tunnel")?.to_string(), others]));
    }
    for case in ["rsync upload", "rsync download"] {
        let rate = |shell| results.figure(case, shell, "Mbit/s");
        let label = format!("{case} over `aqueduct ssh` at 1% loss, Mbit/s");
        let ssh = format!("ssh with CUBIC {}", rate("ssh")?);
        rows.push(row(label, [rate("aqueduct")?.to_string(), ssh]));
    }
    let [send, rsync] = ["send", "over_ssh"].map(|it| results.figure("10,000 files", it, "s"));
    let cells = [send?.to_string(), format!("rsync over ssh {}", rsync?)];
    rows.push(row("`send` of 10,000 files of 4 KiB, s", cells));
    let memory = results.figure("1,000 idle connections", "server", "MiB")?;
    rows.push(row(
        "Server with 1,000 idle connections, MiB",
        [&memory.short(), ""],
    ));
    Ok(vec![Part::table(&["", "aqueduct", "Others"], &rows)])
}

pub(super) const POSTGRES: Table = Table {
    name: "postgres",
    help: "Synchronous commits of PostgreSQL through the tunnel",
    programs: &[
        "aqueduct",
        "linkem",
        "ip",
        "jq",
        "pg_createcluster",
        "ssh-keygen",
    ],
    measure: |run| run.script("postgres", ROUNDS, &[]),
    render: postgres,
};

fn postgres(results: &Results) -> Outcome<Vec<Part>> {
    let figure = |transport| results.figure("PostgreSQL", transport, "commits/s");
    let figures = [figure("tunnel")?, figure("bbr")?, figure("cubic")?];
    let cells = Higher.rank(&figures, Figure::to_string);
    let [tunnel, bbr, cubic] = figures.map(|it| it.short());
    let label = "Synchronous commits/s of PostgreSQL: tunnel, 200 ms, 1.5% loss";
    let headline = [
        tunnel,
        format!("{bbr} / {cubic}"),
        String::new(),
        String::new(),
    ];
    Ok(vec![
        Part::table(
            &["", "Tunnel", "BBR", "CUBIC"],
            &[row("Commits per second", cells)],
        ),
        Part::Headline(row(label, headline)),
    ])
}

pub(super) const SSH: Table = Table {
    name: "ssh",
    help: "Logins and keystrokes, compared with ssh and mosh",
    programs: &["aqueduct", "linkem", "ip", "mosh", "python3", "sshd"],
    measure: |run| run.script("ssh", ROUNDS, &["echo"]),
    render: ssh,
};

/// Each program logs in three times per run.
const LOGINS: u64 = 3 * ROUNDS;

fn ssh(results: &Results) -> Outcome<Vec<Part>> {
    // These names include the versions.
    let (ssh, mosh) = (results.subject("OpenSSH")?, results.subject("mosh")?);
    let figures = |rounds, case, metric| {
        let figure = |program| results.figure_of(rounds, case, program, metric);
        Outcome::Ok([figure("aqueduct")?, figure(ssh)?, figure(mosh)?])
    };
    let mut rows = Vec::new();
    for metric in ["median, ms", "p95, ms", "p99, ms"] {
        let cells = Lower.rank(&figures(1, "echo", metric)?, Figure::short);
        rows.push(row(format!("Echo of a keystroke, {metric}"), cells));
    }
    let logins = figures(LOGINS, "first prompt", "s")?;
    let cells = Lower.rank(&logins, |it| format!("{it:.1}"));
    rows.push(row("Time to the first prompt, s", cells));
    Ok(vec![Part::table(&["", "`aqueduct ssh`", ssh, mosh], &rows)])
}

pub(super) const SHARED: Table = Table {
    name: "shared",
    help: "Shared links",
    programs: &[
        "aqueduct",
        "linkem",
        "ip",
        "jq",
        "nft",
        "python3",
        "ssh-keygen",
    ],
    measure: |run| (SCENES.iter()).try_for_each(|it| run.script("shared", rounds(it.0), &[it.0])),
    render: shared,
};

/// The name and the label of each scene of `benches/shared.sh`.
#[rustfmt::skip]
const SCENES: &[(&str, &str, Better)] = &[
    ("narrow_uplink", "Six downloads, 8 Mbit/s down and 448 kbit/s up; Mbit/s", Higher),
    ("both_ways", "A download beside an upload, 8 Mbit/s down and 1 up; Mbit/s", Higher),
    ("beside_bbr", "Beside kernel BBR, 6 Mbit/s with a queue of 0.4 s; Mbit/s", Higher),
    ("beside_cubic", "Beside four CUBIC flows, 5 Mbit/s and 1.2 BDP; share, where 0.2 is fair", Lower),
    ("policer", "Four flows through a policer of 1 Mbit/s; bytes sent per byte", Lower),
    ("short_path", "Echo beside a download, 10 Mbit/s and 0.6 ms; p95 in ms", Lower),
];

fn rounds(scene: &str) -> u64 {
    match scene {
        // The share depends on which packets the queue drops while the flow starts.
        "beside_cubic" => 10,
        _ => ROUNDS,
    }
}

fn shared(results: &Results) -> Outcome<Vec<Part>> {
    let mut rows = Vec::new();
    for &(scene, label, better) in SCENES {
        let figure = |transport| results.figure_of(rounds(scene), scene, transport, "figure");
        let figures = [figure("tunnel")?, figure("cubic")?, figure("bbr")?];
        rows.push(row(label, better.rank(&figures, Figure::to_string)));
    }
    let head = ["Scene", "aqueduct", "CUBIC", "BBR"];
    Ok(vec![Part::table(&head, &rows)])
}
