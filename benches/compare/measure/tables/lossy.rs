//! The encrypted transports on paths with random loss, from `benches/compare/path`.

use aqueduct_benchkit::figure::Figure;
use aqueduct_benchkit::statistics::row;

use crate::Outcome;
use crate::plot::{self, Bar};
use crate::results::Results;
use crate::table::{Part, Table};

/// A transport's name in `benches/compare/path`, and its label.
type Stack = (&'static str, &'static str);
pub(super) const STACKS: [Stack; 6] = [
    ("aqueduct:secure", "aqueduct"),
    ("tls:bbr", "TLS on TCP, BBR"),
    ("quinn:bbr", "quinn, BBR"),
    ("kcptun:fast3", "kcptun"),
    ("tls:cubic", "TLS on TCP, CUBIC"),
    ("quinn:cubic", "quinn, CUBIC"),
];

pub(super) const LOSS: Table = Table {
    name: "loss",
    help: "Goodput under loss",
    programs: &["path", "linkem", "kcptun-server"],
    measure: |run| run.plan(&["loss", "--seconds=10"]),
    render: loss,
};

/// The loss rates in percent.
const LOSSES: [u8; 4] = [0, 1, 5, 10];

fn loss(results: &Results) -> Outcome<Vec<Part>> {
    let figure = |stack: &str, loss, metric| {
        let path = "100 Mbit/s, 40 ms, 1 BDP";
        let case = match loss {
            0 => path.to_owned(),
            _ => format!("{path}, {loss}% loss"),
        };
        results.figure(&case, &stack.replace("kcptun:fast3", "kcptun:bulk"), metric)
    };
    let (mut rows, mut lines) = (Vec::new(), Vec::new());
    for (stack, label) in STACKS {
        let (mut cells, mut points) = (Vec::new(), Vec::new());
        for loss in LOSSES {
            let goodput = figure(stack, loss, "Mbit/s")?;
            cells.push(goodput.to_string());
            points.push((loss.into(), goodput.median()));
        }
        cells.push(format!("{:#.1}%", figure(stack, 0, "Overflow, %")?));
        rows.push(row(label, cells));
        lines.push((label, points));
    }
    let [a, b, c, d] = LOSSES.map(|loss| format!("{loss}%"));
    Ok(vec![
        Part::table(&["Mbit/s at a loss of", &a, &b, &c, &d, "Overflow"], &rows),
        Part::Plot {
            name: "goodput",
            svg: plot::goodput(lines)?,
        },
        headline(
            "Mbit/s of a transfer: 100 Mbit/s, 40 ms, 5% loss",
            |stack| figure(stack, 5, "Mbit/s"),
        )?,
    ])
}

pub(super) const MESSAGES: Table = Table {
    name: "messages",
    help: "Message latency",
    programs: &["path", "linkem", "kcptun-server"],
    measure: |run| run.plan(&["messages", "--seconds=25"]),
    render: messages,
};

const SMALL: &str = "10 Mbit/s, 80 ms, 1 BDP, 5% loss; echo of 200 B every 20 ms";
const LARGE: &str = "10 Mbit/s, 80 ms, 1 BDP, 5% loss; echo of 20000 B every 100 ms";
const BURSTS: &str = "10 Mbit/s, 80 ms, 1 BDP, 5% loss in bursts of 3; echo of 200 B every 20 ms";
const RESPONSES: &str = "10 Mbit/s, 80 ms, 1 BDP, 5% loss; response of 100000 B every 500 ms";
/// The heading and the case of each group of rows, and the transports that run it.
const GROUPS: &[(&str, &str, &[Stack])] = &[
    ("200 B every 20 ms", SMALL, &STACKS),
    ("20 kB every 100 ms", LARGE, STACKS.split_at(4).0),
    (
        "200 B every 20 ms, loss in bursts",
        BURSTS,
        STACKS.split_at(4).0,
    ),
    (
        "Responses of 100 kB every 500 ms",
        RESPONSES,
        STACKS.split_at(4).0,
    ),
];

fn messages(results: &Results) -> Outcome<Vec<Part>> {
    let (mut rows, mut groups) = (Vec::new(), Vec::new());
    for &(heading, case, stacks) in GROUPS {
        rows.push(row(format!("*{heading}*"), [""; 3]));
        let mut bars = Vec::new();
        for &(stack, label) in stacks {
            let figure = |metric| results.figure(case, stack, metric);
            let (median, p99) = (figure("Median echo, ms")?, figure("p99 echo, ms")?);
            let bytes = figure("Bytes per message")?;
            rows.push(row(label, [median.short(), p99.to_string(), bytes.short()]));
            let (median, p99) = (median.median(), p99.median());
            bars.push(Bar { label, median, p99 });
        }
        if [SMALL, LARGE].contains(&case) {
            groups.push((heading, bars));
        }
    }
    let [ours, tcp, ..] = STACKS.map(|it| results.figure(SMALL, it.0, "Bytes per message"));
    let caption = format!(
        "*Echoes on an emulated path with an RTT of 80 ms and 5% loss. For messages of 200 \
         bytes, the price is\n{:.1} times the bytes that TCP with BBR sends.*\n",
        ours?.median() / tcp?.median()
    );
    Ok(vec![
        Part::table(&["Messages", "Median, ms", "p99, ms", "Bytes sent"], &rows),
        Part::Plot {
            name: "latency",
            svg: plot::latency(&groups)?,
        },
        Part::Caption(caption),
        headline(
            "Milliseconds for a 200 B echo, p99: 80 ms, 5% loss",
            |stack| results.figure(SMALL, stack, "p99 echo, ms"),
        )?,
    ])
}

pub(super) const DATA_LOSS: Table = Table {
    name: "data-loss",
    help: "Loss of data alone",
    programs: &["path", "linkem"],
    measure: |run| run.plan(&["data-loss", "--seconds=10"]),
    render: data_loss,
};

const ECHOES_UP: &str = "10 Mbit/s, 80 ms, 1 BDP, 5% loss to the server; echo of 200 B every 20 ms";
const RESPONSES_DOWN: &str =
    "10 Mbit/s, 80 ms, 1 BDP, 5% loss to the client; response of 100000 B every 500 ms";
/// The label, the case and the metric of each row.
const DATA_LOSS_ROWS: &[(&str, &str, &str)] = &[
    (
        "Mbit/s: 100 Mbit/s, 40 ms, 5% loss",
        "100 Mbit/s, 40 ms, 1 BDP, 5% loss to the server",
        "Mbit/s",
    ),
    (
        "Mbit/s: 20 Mbit/s, 4 ms, 5 ms jitter, 3% loss",
        "20 Mbit/s, 4 ms, 12.5 BDP, 5 ms jitter, 3% loss to the server",
        "Mbit/s",
    ),
    ("Echo of 200 B, p99 in ms", ECHOES_UP, "p99 echo, ms"),
    ("Echo of 200 B, bytes sent", ECHOES_UP, "Bytes per message"),
    (
        "Response of 100 kB, median in ms",
        RESPONSES_DOWN,
        "Median echo, ms",
    ),
    (
        "Response of 100 kB, bytes sent",
        RESPONSES_DOWN,
        "Bytes per message",
    ),
];

fn data_loss(results: &Results) -> Outcome<Vec<Part>> {
    let [ours, tcp, quinn, ..] = STACKS;
    let mut rows = Vec::new();
    for &(label, case, metric) in DATA_LOSS_ROWS {
        let [a, b, c] = [ours, tcp, quinn].map(|it| results.figure(case, it.0, metric));
        rows.push(row(label, [a?, b?, c?].map(|it| it.to_string())));
    }
    let head = ["Workload", ours.1, tcp.1, quinn.1];
    Ok(vec![Part::table(&head, &rows)])
}

fn headline(label: &str, figure: impl Fn(&str) -> Outcome<Figure>) -> Outcome<Part> {
    let [ours, tls_bbr, quinn_bbr, kcptun, tls_cubic, quinn_cubic] =
        STACKS.map(|(stack, _)| figure(stack).map(|it| it.short()));
    let tls = format!("{} / {}", tls_bbr?, tls_cubic?);
    let quinn = format!("{} / {}", quinn_bbr?, quinn_cubic?);
    Ok(Part::Headline(row(label, [ours?, tls, quinn, kcptun?])))
}
