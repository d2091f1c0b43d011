#!/usr/bin/env python3
"""Compares aqueduct's default controller with kernel TCP on emulated paths.

Goodput is what the server reads during a fixed interval, so a stalled flow has a figure too.
README.md describes the scenarios. Needs the privileges of linkem.
"""

import argparse
import json
import math
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

ADDRESS = "10.88.0.1:5000"
AQUEDUCT = "aqueduct:default"
# Large enough that kernel TCP is never limited by its buffers.
SYSCTLS = ["net.ipv4.tcp_rmem=4096 131072 67108864", "net.ipv4.tcp_wmem=4096 65536 67108864"]
# The fraction of an IP packet that is stream data.
PAYLOAD = 0.96
# Runs overlap while their rates add up to at most this many Mbit/s.
PARALLEL_MBIT = 200

Json = dict[str, Any]


@dataclass(frozen=True)
class Path:
    """A path with the same loss and jitter in both directions."""

    seed: int
    mbit: float
    rtt_ms: float
    queue_bdp: float
    jitter_ms: float = 0
    loss: float = 0
    burst: int = 1

    @staticmethod
    def draw(seed: int) -> "Path":
        rng = random.Random(seed)

        def log_uniform(low: float, high: float) -> float:
            return low * (high / low) ** rng.random()

        mbit, rtt = log_uniform(0.064, 300), log_uniform(2, 600)
        queue, burst = log_uniform(0.1, 10), round(log_uniform(1, 15))
        return Path(seed, mbit, rtt, queue, rtt * rng.random(), 0.25 * rng.random(), burst)

    def options(self) -> list[str]:
        queue = max(3000, self.queue_bdp * self.mbit * self.rtt_ms * 125)
        text = f"--seed {self.seed} --rate {self.mbit * 1e6:.0f} --queue {queue:.0f}"
        text += f" --delay {self.rtt_ms * 500:.0f}us --jitter {self.jitter_ms * 1000:.0f}us"
        text += f" --loss {self.loss * 100:.2f}% --loss-burst {self.burst}"
        return text.split()

    def __str__(self) -> str:
        return (
            f"seed {self.seed}: {self.mbit:.3g} Mbit/s, {self.rtt_ms:.0f} ms, "
            f"{self.jitter_ms:.0f} ms jitter, {self.loss:.1%} loss in bursts of {self.burst}, "
            f"{self.queue_bdp:.2g} BDP"
        )


def run(args: argparse.Namespace, path: Path, seconds: int, flows: list[str]) -> list[Any]:
    """Runs `path flows` over the path, and returns the lines of JSON that were printed."""
    command = [args.linkem, *path.options(), "--json", "--limit", str(seconds)]
    for sysctl in SYSCTLS:
        command += ["--sysctl", sysctl]
    command += ["--", args.path, "serve", ADDRESS, "--progress"]
    command += ["::", args.path, "flows", "--to", ADDRESS, *flows]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode not in (0, 124):
        print(f"{path}: {flows[-1]} failed: {result.stderr.strip()}", file=sys.stderr)
    lines = [json.loads(line) for line in result.stdout.splitlines() if line.startswith(("[", "{"))]
    if not any("received" in line for line in lines):
        sys.exit(f"{path}: the server did not run")
    if any(link["overruns"] or link["late_p99_us"] > 2000 for link in lines[-1]["link"]):
        print(f"{path}: linkem fell behind, so repeat this run", file=sys.stderr)
    return lines


def goodput(args: argparse.Namespace, path: Path, stack: str, start: int, end: int) -> float:
    """Returns the goodput in Mbit/s between two seconds. A flow that fails delivers no more."""
    lines = run(args, path, end + 1, ["--until", str(end + 10), stack])
    counts = [line for line in lines if "received" in line]

    def received(second: int) -> int:
        return max((it["received"] for it in counts if it["second"] <= second), default=0)

    return (received(end) - received(start)) * 8e-6 / (end - start)


def in_parallel(jobs: list[tuple[Path, Any]], work: Callable[[Path, Any], Any]) -> Iterator[Any]:
    """Yields the results in order. Slow paths run at the same time, in separate namespaces."""
    while jobs:
        count = 1
        while count < len(jobs) and sum(p.mbit for p, _ in jobs[: count + 1]) <= PARALLEL_MBIT:
            count += 1
        with ThreadPoolExecutor(count) as pool:
            futures = []
            for job in jobs[:count]:
                futures.append(pool.submit(work, *job))
                time.sleep(0.15)
        yield from (future.result() for future in futures)
        jobs = jobs[count:]


def against_bbr(args: argparse.Namespace, paths: list[Path], start: int, end: int) -> None:
    paths = sorted(paths, key=lambda path: path.mbit)
    jobs = [(path, stack) for path in paths for stack in (AQUEDUCT, "tcp:bbr")]
    results = in_parallel(jobs, lambda path, stack: goodput(args, path, stack, start, end))
    ratios = []
    for path in paths:
        ours, kernel = next(results), next(results)
        capacity = PAYLOAD * path.mbit * (1 - path.loss)
        ratios.append(ours / kernel if kernel else math.inf if ours else math.nan)
        print(
            f"{path}: aqueduct {ours:.3f} Mbit/s ({ours / capacity:.2f} of capacity), "
            f"kernel BBR {kernel:.3f}, ratio {ratios[-1]:.2f}",
            flush=True,
        )
    known = [ratio for ratio in ratios if not math.isnan(ratio)]
    worst = min(known, default=math.nan)
    print(f"worst ratio {worst:.2f}; both stalled on {len(ratios) - len(known)} paths")


def shares(args: argparse.Namespace, seeds: range) -> None:
    def share(path: Path, stacks: list[str]) -> float:
        lines = run(args, path, 62, ["--apart", "1000", "--skip", "10", "--until", "50", *stacks])
        flows: list[Json] = next(line for line in lines if isinstance(line, list))
        return flows[stacks.index(AQUEDUCT)]["goodput"] / sum(flow["goodput"] for flow in flows)

    orders = [[AQUEDUCT, "tcp:cubic"], ["tcp:cubic", AQUEDUCT]]
    jobs = [(Path(seed, 50, 40, args.queue, jitter_ms=2), orders[seed % 2]) for seed in seeds]
    for (path, stacks), result in zip(jobs, in_parallel(jobs, share)):
        print(f"{path}, {stacks[0]} first: share {result:.2f}", flush=True)


def delays(args: argparse.Namespace, seeds: range) -> None:
    jobs = [(Path(seed, 50, 40, 5), ["--until", "20", AQUEDUCT]) for seed in seeds]
    results = in_parallel(jobs, lambda path, flows: run(args, path, 30, flows))
    for (path, _), lines in zip(jobs, results):
        queued = sum(link["queue_p50_us"] for link in lines[-1]["link"]) / 1000
        print(f"{path}: median RTT {path.rtt_ms + queued:.1f} ms", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("linkem", help="the linkem binary")
    parser.add_argument("path", help="the binary of benches/path")
    parser.add_argument("scenario", choices=["drawn", "jitter", "loss", "share", "delay"])
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds")
    parser.add_argument("--queue", type=float, default=1, help="the queue of `share`, in BDPs")
    args = parser.parse_args()
    seeds = range(args.first, args.first + args.seeds)
    if args.scenario == "drawn":
        against_bbr(args, [Path.draw(seed) for seed in seeds], 5, 35)
    elif args.scenario == "jitter":
        against_bbr(args, [Path(seed, 50, 20, 2, 10, 0.02, 5) for seed in seeds], 3, 11)
    elif args.scenario == "loss":
        paths = [Path(seed, 20, 40, 1, loss=loss) for loss in (0.15, 0.2, 0.25) for seed in seeds]
        against_bbr(args, paths, 3, 15)
    elif args.scenario == "share":
        shares(args, seeds)
    else:
        delays(args, seeds)


if __name__ == "__main__":
    main()
