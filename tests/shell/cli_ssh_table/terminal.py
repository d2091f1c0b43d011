"""Types into a shell, and then closes its terminal. Usage: terminal.py [KEYS EXPECTED]...

The file `screen` gets all that the terminal has shown.
"""
import os
import pty
import select
import sys
import time

child, terminal = pty.fork()
if child == 0:
    os.execvp("env", ["env", "PS1=local>", "bash", "--norc"])
seen, screen = b"", open("screen", "wb", buffering=0)
for keys, expected in zip(["", *sys.argv[1::2]], ["local>", *sys.argv[2::2]]):
    if keys in (r"\x03", r"\x1a"):
        time.sleep(1)  # ssh misses a signal between printing a prompt and reading the answer.
    os.write(terminal, keys.encode().decode("unicode_escape").encode())
    while expected.encode() not in seen:
        if not select.select([terminal], [], [], 20)[0]:
            sys.exit(f"expected {expected!r} after {keys!r}, but saw {seen!r}")
        seen += (shown := os.read(terminal, 4096))
        screen.write(shown)
    seen = seen.partition(expected.encode())[2]
    if keys == r"\x1a":
        # During the login, aqueduct stops without waiting for its ssh, which may still read a key typed at once.
        time.sleep(1)
os.close(terminal)
os.waitpid(child, 0)
