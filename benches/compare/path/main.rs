//! Compares aqueduct with kernel TCP, quinn and kcptun on emulated paths, by goodput, delay,
//! retransmissions and fairness.
//!
//! `path run PLAN --out RESULTS.jsonl` measures, and resumes an interrupted run. It needs root, and
//! uses `benches/linkem` unless `LINKEM` names another program. `path replay LIST` measures recorded
//! links. `path flows`, `path transfer` and `path latency` are the clients of one measurement.

mod client;
mod content;
mod kcptun;
mod latency;
mod measurement;
mod order;
mod path;
mod plan;
mod published;
mod replay;
mod run;
mod serve;
mod stack;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Parser, Subcommand};

use latency::Reply;
use stack::Stack;

#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the measurements that the results file does not contain yet
    Run {
        /// The sets of measurements to run
        #[arg(required = true)]
        plans: Vec<run::Plan>,
        /// File in which results are stored
        #[arg(long)]
        out: PathBuf,
        /// Duration of single-flow measurements in seconds
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(plan::START + 1..))]
        seconds: u64,
        /// Number of measurements to run at once on paths of up to 100 Mbit/s. On paths of up to 15
        /// Mbit/s, four times as many run at once
        #[arg(long, default_value_t = 1)]
        jobs: usize,
        /// Number of repetitions of each measurement, each with a different random loss pattern
        #[arg(long, default_value_t = 1)]
        seeds: u64,
        /// Run only measurements whose name or path contains all of these strings
        #[arg(long)]
        only: Vec<String>,
        /// Skip measurements whose name or path contains any of these strings
        #[arg(long)]
        except: Vec<String>,
    },
    /// Compare aqueduct with kernel BBR on a list of paths, which may replay recordings
    Replay(replay::Replay),
    /// Run the server for both aqueduct and TCP
    Serve {
        at: SocketAddr,
        /// Serve only this stack, and respond with its settings
        #[arg(long)]
        stack: Option<Stack>,
        /// Print the bytes received from all timed flows, once per second
        #[arg(long)]
        progress: bool,
    },
    /// Time the replies to messages
    Latency {
        #[arg(long)]
        to: SocketAddr,
        #[arg(long, value_enum, default_value_t = Reply::Echo)]
        reply: Reply,
        #[arg(long)]
        bytes: usize,
        /// Milliseconds between messages
        #[arg(long)]
        interval: u64,
        #[arg(long)]
        times: u32,
        stack: Stack,
    },
    /// Send a number of bytes to a server, which prints how long that took
    Transfer {
        #[arg(long)]
        to: SocketAddr,
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        bytes: u64,
        stack: Stack,
    },
    /// Run concurrent flows to a server
    Flows {
        #[arg(long)]
        to: SocketAddr,
        /// Milliseconds between the starts of consecutive flows
        #[arg(long, default_value_t = 0)]
        apart: u64,
        /// Start of the measurement period, in seconds after a flow starts
        #[arg(long, default_value_t = 0)]
        skip: u64,
        /// End of the measurement period, in seconds after a flow starts
        #[arg(long)]
        until: u64,
        stacks: Vec<Stack>,
    },
}

fn main() -> ExitCode {
    // No measurement should include the time that this takes.
    LazyLock::force(&content::PATTERN);
    match execute(Arguments::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn execute(command: Command) -> io::Result<()> {
    match command {
        Command::Run {
            plans,
            out,
            seconds,
            jobs,
            seeds,
            only,
            except,
        } => {
            let wanted = run::Wanted {
                plans,
                seconds,
                seeds,
                only,
                except,
            };
            run::run(&wanted, &out, jobs)
        }
        Command::Replay(replay) => replay.run(),
        Command::Serve {
            at,
            stack,
            progress,
        } => {
            if progress {
                std::thread::spawn(serve::print_progress);
            }
            let _tunnel = match stack {
                Some(Stack::Kcptun(tuning)) => Some(kcptun::serve(at, tuning)?),
                _ => None,
            };
            serve::run(at, stack)
        }
        Command::Latency {
            to,
            reply,
            bytes,
            interval,
            times,
            stack,
        } => {
            let _tunnel = tunnel(to, std::slice::from_ref(&stack))?;
            print(&latency::replies(
                to,
                &stack,
                reply,
                bytes,
                Duration::from_millis(interval),
                times,
            )?)
        }
        Command::Transfer { to, bytes, stack } => {
            let _tunnel = tunnel(to, std::slice::from_ref(&stack))?;
            client::transfer(to, &stack, bytes)
        }
        Command::Flows {
            to,
            apart,
            skip,
            until,
            stacks,
        } => {
            let _tunnel = tunnel(to, &stacks)?;
            let seconds = Duration::from_secs;
            let apart = Duration::from_millis(apart);
            print(&client::flows(
                to,
                &stacks,
                apart,
                seconds(skip),
                seconds(until),
            )?)
        }
    }
}

fn tunnel(to: SocketAddr, stacks: &[Stack]) -> io::Result<Option<kcptun::Process>> {
    match stacks {
        [Stack::Kcptun(tuning)] => kcptun::client(to, *tuning).map(Some),
        _ => Ok(None),
    }
}

fn print(answer: &impl serde::Serialize) -> io::Result<()> {
    println!("{}", serde_json::to_string(answer)?);
    Ok(())
}
