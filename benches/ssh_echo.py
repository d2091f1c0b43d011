"""Measures logins and the echo of keystrokes. `benches/ssh.sh` runs it.

Usage: ssh_echo.py measure NAME=COMMAND...   prints the samples, in ms
       ssh_echo.py report                    turns those of all runs into records
"""
import json
import os
import pty
import select
import statistics
import sys
import termios
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

LOGINS, KEYS, INTERVAL = 3, 300, 0.15


class Session:
    """Its command must print `ready`, and then read its terminal to the end."""

    def __init__(self, command):
        began = time.monotonic()
        self.child, self.terminal = pty.fork()
        if self.child == 0:
            termios.tcsetwinsize(0, (24, 80))
            os.execvp("sh", ["sh", "-c", command])
        self.seen = b""
        while b"ready" not in self.seen:
            self.seen += os.read(self.terminal, 4096)
        self.login = (time.monotonic() - began) * 1000

    def echoes(self):
        """Types at a steady rate. All keys differ, because mosh may draw one again."""
        began, waiting, times = time.monotonic(), {}, []
        while len(times) < KEYS:
            typed = len(times) + len(waiting)
            pause = began + typed * INTERVAL - time.monotonic() if typed < KEYS else 1
            if pause <= 0:
                key = chr(0x4E00 + typed).encode()
                waiting[key] = time.monotonic()
                os.write(self.terminal, key)
            elif select.select([self.terminal], [], [], pause)[0]:
                self.seen = self.seen[-2:] + os.read(self.terminal, 4096)
                times += [(time.monotonic() - waiting.pop(it)) * 1000 for it in list(waiting) if it in self.seen]
        return times

    def close(self):
        os.write(self.terminal, b"\r\x04")
        with suppress(OSError):
            while os.read(self.terminal, 4096):
                pass
        os.waitpid(self.child, 0)
        os.close(self.terminal)


def measure(*tools):
    commands, sessions = dict(it.split("=", 1) for it in tools), {}
    for name in [*commands] * LOGINS:
        if name in sessions:
            sessions[name].close()
        sessions[name] = Session(commands[name])
        print(json.dumps(["first prompt", name, [sessions[name].login]]), flush=True)
    for name, times in zip(sessions, ThreadPoolExecutor().map(Session.echoes, sessions.values())):
        print(json.dumps(["echo", name, times]))
        sessions[name].close()


def record(*fields):
    print(json.dumps(dict(zip(["case", "subject", "metric", "round", "value"], fields))))


def report():
    """Each login is a round. The echoes of all runs form one round, because a p99 needs many."""
    samples = {}
    for case, name, times in map(json.loads, sys.stdin):
        samples.setdefault((case, name), []).extend(times)
    for (case, name), times in samples.items():
        if case == "echo":
            cuts = statistics.quantiles(times, n=100, method="inclusive")
            for metric, percent in ("median", 50), ("p95", 95), ("p99", 99):
                record(case, name, f"{metric}, ms", 1, cuts[percent - 1])
        else:
            for number, millis in enumerate(times, 1):
                record(case, name, "s", number, millis / 1000)


{"measure": measure, "report": report}[sys.argv[1]](*sys.argv[2:])
