//! Makes one measurement, and derives its metrics from what both ends and the emulator report.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use aqueduct_benchkit::statistics::percentile;

use crate::client::Flow;
use crate::latency::Reply;
use crate::path::Ends;
use crate::plan::Work;
use crate::serve::{Progress, Transfer};

/// The metric that counts how often the emulator fell behind.
pub(crate) const OVERRUNS: &str = "Emulator overruns";

pub(crate) type Metrics = BTreeMap<String, f64>;

/// Runs `work` on a link with the emulator's `options`.
pub(crate) fn measure(work: &Work, options: &[String], certificate: &Path) -> io::Result<Metrics> {
    let (client, limit) = client_arguments(work);
    let ends = Ends {
        server: server_arguments(work),
        client,
        certificate,
        limit,
    };
    let direction = match work {
        Work::Latency {
            reply: Reply::Response,
            ..
        } => "down",
        _ => "up",
    };
    let (lines, link) = ends.run(options, direction)?;
    let late = || io::Error::other(format!("no result within {limit} s"));
    let first = || lines.first().ok_or_else(late);
    let overflowed = link.drop_queue as f64;
    let mut timeline = Metrics::new();
    let mut metrics = BTreeMap::from([
        ("Median queuing, ms", link.queue_p50_us as f64 / 1e3),
        ("p95 queuing, ms", link.queue_p95_us as f64 / 1e3),
        ("Overflowed packets", overflowed),
        ("Overflow, %", 100.0 * overflowed / link.in_pkts as f64),
        ("Lost packets", link.drop_loss as f64),
        ("Emulator's p99 lateness, µs", link.late_p99_us as f64),
        (OVERRUNS, link.overruns as f64),
    ]);
    match *work {
        Work::Flows { .. } => {
            let flows: Vec<Flow> = serde_json::from_str(first()?)?;
            let total: f64 = flows.iter().map(|flow| flow.goodput).sum();
            metrics.extend([
                ("Mbit/s", total),
                ("First flow's share", flows[0].goodput / total),
            ]);
        }
        Work::Goodput { from, until, .. } => {
            metrics.insert("Mbit/s", goodput(&lines, from, until)?);
        }
        Work::Timeline { until, .. } => {
            for second in 1..=until {
                let rate = goodput(&lines, second - 1, second)?;
                timeline.insert(format!("Mbit/s in second {second}"), rate);
            }
        }
        Work::Transfer { limit, .. } => {
            metrics.insert("Seconds", transfer_time(&lines, limit as f64)?);
        }
        Work::Latency { .. } => {
            let mut seconds: Vec<f64> = serde_json::from_str(first()?)?;
            seconds.sort_by(f64::total_cmp);
            metrics.extend([
                ("Median echo, ms", percentile(&seconds, 50) * 1e3),
                ("p99 echo, ms", percentile(&seconds, 99) * 1e3),
                (
                    "Bytes per message",
                    link.in_bytes as f64 / seconds.len() as f64,
                ),
            ]);
        }
    }
    let named = metrics.into_iter().map(|(name, it)| (name.to_owned(), it));
    Ok(named.chain(timeline).collect())
}

/// Returns the goodput in Mbit/s between two seconds, from the server's lines of [`Progress`].
fn goodput(lines: &[String], from: u64, until: u64) -> io::Result<f64> {
    let received = |second| {
        let mut all = lines
            .iter()
            .flat_map(|line| serde_json::from_str::<Progress>(line));
        match all.find(|progress| progress.second == second) {
            Some(progress) if !progress.altered => Ok(progress.received),
            Some(_) => Err(io::Error::other("the content arrived altered")),
            None if second == 0 => Ok(0),
            None => Err(io::Error::other(format!("no count for second {second}"))),
        }
    };
    Ok((received(until)? - received(from)?) as f64 * 8e-6 / (until - from) as f64)
}

/// Returns the seconds of the server's [`Transfer`], or `limit` if it did not end by then.
fn transfer_time(lines: &[String], limit: f64) -> io::Result<f64> {
    let Some(line) = lines.first() else {
        return Ok(limit);
    };
    let Transfer { seconds, intact } = serde_json::from_str(line)?;
    match intact {
        true => Ok(seconds.min(limit)),
        false => Err(io::Error::other("the content arrived altered or in part")),
    }
}

fn server_arguments(work: &Work) -> Vec<String> {
    let mut arguments = Vec::new();
    if let Work::Goodput { .. } | Work::Timeline { .. } = work {
        arguments.push("--progress".to_owned());
    }
    if let [stack] = work.stacks() {
        arguments.push(format!("--stack={stack}"));
    }
    arguments
}

/// Returns the client's arguments, and its time limit in seconds.
fn client_arguments(work: &Work) -> (Vec<String>, u64) {
    match work {
        Work::Flows {
            stacks,
            apart,
            skip,
            until,
        } => {
            let mut arguments = vec!["flows".to_owned()];
            arguments.extend(stacks.iter().map(ToString::to_string));
            arguments.extend(["--apart".to_owned(), apart.to_string()]);
            arguments.extend(["--skip".to_owned(), skip.to_string()]);
            arguments.extend(["--until".to_owned(), until.to_string()]);
            (arguments, until + 60)
        }
        // The time limit ends this flow.
        Work::Goodput { stack, until, .. } | Work::Timeline { stack, until } => {
            let duration = format!("--until={}", until + 10);
            (
                vec!["flows".to_owned(), stack.to_string(), duration],
                until + 1,
            )
        }
        Work::Transfer {
            stack,
            megabytes,
            limit,
        } => {
            let size = format!("--bytes={}", megabytes * 1_000_000);
            (
                vec!["transfer".to_owned(), stack.to_string(), size],
                limit + 1,
            )
        }
        Work::Latency {
            stack,
            reply,
            bytes,
            interval,
            times,
        } => {
            let mut arguments = vec!["latency".to_owned(), stack.to_string()];
            arguments.extend([format!("--bytes={bytes}"), format!("--times={times}")]);
            arguments.push(format!("--interval={interval}"));
            arguments.push(format!("--reply={}", reply.name()));
            (arguments, 1_200)
        }
    }
}
