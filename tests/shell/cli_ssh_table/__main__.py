"""Runs each row through ssh and `aqueduct ssh`, and compares them. It needs root.

Usage: python3 -B tests/shell/cli_ssh_table CLIENT SERVER [PATTERN]

CLIENT and SERVER are `aqueduct` commands. PATTERN selects rows by name.
"""
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import hosts
from rows import PROXY_LINE, RESTORE, TUNNEL, rows

NOTICE = re.compile(r"aqueduct: using plain ssh: (.*)\n")


def observe(row, tool):
    """Returns what must be equal for both tools, the logins, and the reasons given for plain ssh."""
    work, commands, before = Path("/run/row"), Path("/run/commands"), hosts.processes()
    shutil.rmtree(work, ignore_errors=True)
    (work / "tmp").mkdir(parents=True)
    commands.write_text("")
    commands.chmod(0o666)
    config = row.config.replace(PROXY_LINE, "") if tool == "ssh" else row.config
    Path("/run/accounts/client/.ssh/config").write_text(config + "\nHost *\nUser user\n")
    try:
        # Pipes, so that a process which keeps them open is noticed.
        result = subprocess.run(["bash", "-c", row.script], cwd=work, env={**os.environ, "ssh": tool, "TMPDIR": work / "tmp"},
                                input="", capture_output=True, text=True, timeout=row.seconds_max, start_new_session=True)
    except subprocess.TimeoutExpired as late:
        result = subprocess.CompletedProcess([], None, str(late.stdout), str(late.stderr))
    hosts.sh(RESTORE)

    def left():
        return {pid: line for pid, line in hosts.processes().items() if pid not in before}

    hosts.wait_until(lambda: not left(), 15)
    remaining, logins = left(), hosts.take_logins()
    for pid in remaining:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return {
        "exit code": result.returncode,
        "output": result.stdout,
        "errors": re.sub(row.ignored, "", NOTICE.sub("", result.stderr)),
        "hosts": sorted({site for site, _ in logins}),
        "commands": commands.read_text(),
        "processes": sorted(remaining.values()),
        "files": os.listdir(work / "tmp"),
    }, logins, NOTICE.findall(result.stderr)


def problems(row):
    (plain, plain_logins, _), (ours, logins, reasons) = (observe(row, it) for it in ("ssh", "aqueduct ssh"))
    if plain["exit code"] != row.code or plain["processes"]:
        yield f"the row is wrong: {plain}"
    yield from (f"{key}: {plain[key]!r} became {ours[key]!r}" for key in plain if plain[key] != ours[key])
    if row.route is TUNNEL:
        # Each login of plain ssh becomes one from the client, and one from the server's own address.
        own = [it for _, it in logins if it in (*hosts.SITES.values(), "fd89::1")]
        if reasons or not own or len(logins) - len(own) != len(plain_logins):
            yield f"not through the tunnel: {reasons} {logins}"
    elif bool(reasons) != bool(row.route) or not all(row.route in it for it in reasons):
        yield f"expected the reason {row.route!r}, but got {reasons}"


def main(client, server, pattern=""):
    terminal = Path(__file__).with_name("terminal.py").read_text()
    hosts.start(client, server)
    Path("/run/terminal.py").write_text(terminal)
    version = re.search(r"OpenSSH_(\d+)\.(\d+)", hosts.sh("ssh -V 2>&1"))
    chosen, failed = [it for it in rows(tuple(map(int, version.groups()))) if re.search(pattern, it.name)], 0
    for row in chosen:
        if found := list(problems(row)):
            print(row.name, *found, sep="\n    ", flush=True)
            failed += 1
    print(f"{len(chosen) - failed} of {len(chosen)} configurations behave as with {version[0]}")
    sys.exit(failed > 0 or not chosen)


if sys.argv[1] == "--inside":
    main(*sys.argv[2:])
# The shell stays as process 1, and reaps orphans.
os.execvp("unshare", ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", "bash", "-c", '"$@"; exit', "-",
                      sys.executable, "-B", sys.argv[0], "--inside", *sys.argv[1:]])
