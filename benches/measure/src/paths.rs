//! The tables of `benches/path`: transports on emulated paths.

use serde::Deserialize;

use crate::Outcome;
use crate::figure::{Better, Figure, percentile};
use crate::page::{Row, row, table};

pub(crate) const SEEDS: usize = 3;
/// The loss rates of the `loss` plan, in percent.
pub(crate) const LOSSES: [f64; 4] = [0.0, 1.0, 5.0, 10.0];

/// A transport's name in `benches/path`, and its label.
pub(crate) type Stack = (&'static str, &'static str);
pub(crate) const ENCRYPTED: [Stack; 6] = [
    ("aqueduct:secure", "aqueduct"),
    ("tls:bbr", "TLS on TCP, BBR"),
    ("quinn:bbr", "quinn, BBR"),
    ("kcptun:fast3", "kcptun"),
    ("tls:cubic", "TLS on TCP, CUBIC"),
    ("quinn:cubic", "quinn, CUBIC"),
];
const PLAINTEXT: [&str; 2] = ["aqueduct:default", "tcp:bbr"];

/// A workload of the `messages` plan, and the transports that run it.
pub(crate) const MESSAGES: [(&str, &[Stack]); 2] = [
    ("200 B every 20 ms", &ENCRYPTED),
    ("20000 B every 100 ms", ENCRYPTED.split_at(4).0),
];

#[derive(Deserialize)]
struct Record {
    kind: String,
    path: Path,
    name: String,
    flows: Vec<Flow>,
    goodput: Option<f64>,
    /// In seconds.
    times: Vec<f64>,
    link: Link,
}

#[derive(Deserialize)]
struct Path {
    rate: f64,
    rtt: f64,
    loss: f64,
    queue: f64,
    jitter: f64,
    burst: u32,
    seed: u64,
}

impl Path {
    fn label(&self) -> String {
        let mut label = format!("{} Mbit/s, {} ms, {} BDP", self.rate, self.rtt, self.queue);
        if self.jitter > 0.0 {
            label += &format!(", {} ms jitter", self.jitter);
        }
        if self.loss > 0.0 {
            label += &format!(", {}% loss", self.loss);
        }
        if self.burst > 0 {
            label += &format!(" in bursts of {}", self.burst);
        }
        label
    }
}

#[derive(Deserialize)]
struct Flow {
    goodput: f64,
}

#[derive(Deserialize)]
struct Link {
    in_pkts: f64,
    in_bytes: f64,
    drop_queue: f64,
    queue_p50_us: f64,
}

/// The results, ordered by rate, queue and seed.
pub(crate) struct Paths(Vec<Record>);

impl Paths {
    pub(crate) fn parse(text: &str) -> Outcome<Paths> {
        let records = text.lines().map(serde_json::from_str);
        let mut records: Vec<Record> = records.collect::<Result<_, _>>()?;
        let key =
            |Record { path, .. }: &Record| (path.rate.to_bits(), path.queue.to_bits(), path.seed);
        records.sort_by_key(key);
        Ok(Paths(records))
    }

    fn figure(
        &self,
        (kind, name): (&str, &str),
        is_path: impl Fn(&Path) -> bool,
        value: impl Fn(&Record) -> Option<f64>,
    ) -> Outcome<Figure> {
        let name = match (kind, name) {
            ("loss", "kcptun:fast3") => "kcptun:bulk",
            _ => name,
        };
        let records = self.0.iter();
        let records = records.filter(|it| it.kind == kind && it.name == name && is_path(&it.path));
        Figure::new(
            &format!("{kind}, {name}"),
            SEEDS,
            records.filter_map(value).collect(),
        )
    }

    /// Returns the paths of a plan.
    fn paths(&self, kind: &str) -> Outcome<Vec<&Path>> {
        let records = self.0.iter().filter(|record| record.kind == kind);
        let mut paths: Vec<_> = records.map(|record| &record.path).collect();
        paths.dedup_by_key(|path| path.label());
        match paths.is_empty() {
            true => Err(format!("the plan {kind} has no results").into()),
            false => Ok(paths),
        }
    }

    /// Returns the goodput in Mbit/s in the `loss` plan.
    pub(crate) fn goodput(&self, stack: &str, loss: f64) -> Outcome<Figure> {
        self.figure(("loss", stack), |path| path.loss == loss, |it| it.goodput)
    }

    fn message(&self, stack: &str, work: &str, value: impl Fn(&Record) -> f64) -> Outcome<Figure> {
        let name = format!("{stack} echo of {work}");
        self.figure(("messages", &name), |_| true, |it| Some(value(it)))
    }

    /// Returns a percentile of the latency in ms in the `messages` plan.
    pub(crate) fn latency(&self, stack: &str, work: &str, percent: usize) -> Outcome<Figure> {
        self.message(stack, work, |it| percentile(&it.times, percent) * 1e3)
    }

    /// Returns the client's IP bytes per message in the `messages` plan.
    fn bytes_sent(&self, stack: &str, work: &str) -> Outcome<Figure> {
        self.message(stack, work, |it| it.link.in_bytes / it.times.len() as f64)
    }

    /// Returns the README's caption of the latency plot.
    pub(crate) fn caption(&self) -> Outcome<String> {
        let [ours, tcp] = [0, 1].map(|index| self.bytes_sent(ENCRYPTED[index].0, MESSAGES[0].0));
        Ok(format!(
            "*Echoes on an emulated path with an RTT of 80 ms and 5% loss. For messages of 200 \
             bytes, the price is\n{:.1} times the bytes that TCP with BBR sends.*\n",
            ours?.median() / tcp?.median()
        ))
    }

    pub(crate) fn loss_table(&self) -> Outcome<String> {
        let mut rows = Vec::new();
        for (stack, label) in ENCRYPTED {
            let cells = LOSSES.iter().map(|loss| self.goodput(stack, *loss));
            let cells = cells.collect::<Outcome<Vec<_>>>()?;
            let overflow = |it: &Record| Some(100.0 * it.link.drop_queue / it.link.in_pkts);
            let overflow = self.figure(("loss", stack), |path| path.loss == 0.0, overflow)?;
            let overflow = format!("{:.1}%", overflow.median());
            rows.push(row(
                label,
                cells.iter().map(Figure::to_string).chain([overflow]),
            ));
        }
        let [a, b, c, d] = LOSSES.map(|loss| format!("{loss}%"));
        Ok(table(
            &["Mbit/s at a loss of", &a, &b, &c, &d, "Overflow"],
            rows,
        ))
    }

    pub(crate) fn message_table(&self) -> Outcome<String> {
        let mut rows = Vec::new();
        for (work, stacks) in MESSAGES {
            rows.push(row(format!("*{}*", work_label(work)), [""; 3]));
            for (stack, label) in stacks {
                let bytes = self.bytes_sent(stack, work)?;
                let (median, p99) = (
                    self.latency(stack, work, 50)?,
                    self.latency(stack, work, 99)?,
                );
                rows.push(row(
                    *label,
                    [median.short(), p99.to_string(), bytes.short()],
                ));
            }
        }
        Ok(table(
            &["Echo", "Median, ms", "p99, ms", "Bytes sent"],
            rows,
        ))
    }

    pub(crate) fn difficult_table(&self) -> Outcome<String> {
        let mut rows = Vec::new();
        for label in self.paths("difficult")?.into_iter().map(Path::label) {
            let goodput = |stack| {
                self.figure(
                    ("difficult", stack),
                    |path| path.label() == label,
                    |it| it.goodput,
                )
            };
            let (ours, tcp) = (goodput(PLAINTEXT[0])?, goodput(PLAINTEXT[1])?);
            let ratio = ours.ratio_to(&tcp, Better::Higher);
            rows.push(row(&label, [ours.short(), tcp.short(), ratio]));
        }
        Ok(table(&["Mbit/s on", "aqueduct", "TCP, BBR", "Ratio"], rows))
    }

    pub(crate) fn competition_table(&self) -> Outcome<String> {
        let mut rows = Vec::new();
        for Path { queue, .. } in self.paths("competition")? {
            let mut cells = Vec::new();
            for name in PLAINTEXT.map(|stack| format!("{stack} tcp:cubic")) {
                let figure = |value: fn(&Record) -> Option<f64>| {
                    self.figure(("competition", &name), |path| path.queue == *queue, value)
                };
                let share = figure(|it| {
                    let total: f64 = it.flows.iter().map(|flow| flow.goodput).sum();
                    Some(it.flows.first()?.goodput / total)
                })?;
                let delay = figure(|it| Some(it.link.queue_p50_us / 1e3))?;
                cells.extend([share.to_string(), delay.short()]);
            }
            rows.push(row(format!("{queue} BDP"), cells));
        }
        let head = [
            "Queue",
            "aqueduct's share",
            "Queuing, ms",
            "Kernel BBR's",
            "Queuing, ms",
        ];
        Ok(table(&head, rows))
    }

    pub(crate) fn loss_headline(&self) -> Outcome<Row> {
        headline("100 Mbit/s, 40 ms, 5% loss, Mbit/s", |stack| {
            self.goodput(stack, 5.0)
        })
    }

    pub(crate) fn message_headline(&self) -> Outcome<Row> {
        headline("200 B echo, 80 ms, 5% loss, p99 in ms", |stack| {
            self.latency(stack, MESSAGES[0].0, 99)
        })
    }
}

/// Returns a row of the README, with the columns aqueduct, TCP, quinn and kcptun.
fn headline(label: &str, figure: impl Fn(&str) -> Outcome<Figure>) -> Outcome<Row> {
    let median = |index: usize| figure(ENCRYPTED[index].0).map(|it| it.short());
    let both = |bbr, cubic| Outcome::Ok(format!("{} / {}", median(bbr)?, median(cubic)?));
    Ok(row(
        label,
        [median(0)?, both(1, 4)?, both(2, 5)?, median(3)?],
    ))
}

/// Returns the label of a workload in [`MESSAGES`].
pub(crate) fn work_label(work: &str) -> String {
    work.replace("000 B", " kB")
}
