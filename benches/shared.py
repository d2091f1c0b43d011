"""The traffic on the shared links. `benches/shared.sh` runs it at both ends of an emulated link.

Usage: shared.py serve
       shared.py SCENE tunnel|cubic|bbr   prints the scene's figure

Times are in seconds since the start of the client, and rates in Mbit/s.
"""
import os
import socket
import statistics
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

SERVER = os.environ["server"]
ADDRESSES = {"tunnel": ("127.0.0.1", 7000), "cubic": (SERVER, 7001), "bbr": (SERVER, 7002)}
# The first byte of a connection.
DOWNLOAD, UPLOAD, ECHO = b"d", b"u", b"e"
SERVER_PID = Path("server.pid")
START = time.monotonic()


def now():
    return time.monotonic() - START


def wait_until(moment):
    time.sleep(max(0, moment - now()))


def spawn(function, *arguments):
    threading.Thread(target=function, args=arguments, daemon=True).start()


def fail(thread):
    """Ends the process if a flow fails, because the figure would be that of another scene."""
    print(f"error: {thread.exc_value!r}", file=sys.stderr, flush=True)
    os._exit(1)


def tcp_socket(transport):
    stream = socket.socket()
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"bbr" if transport == "bbr" else b"cubic")
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return stream


def write_forever(stream):
    while True:
        stream.sendall(bytes(32768))


def serve():
    def respond(stream):
        with stream, suppress(OSError):
            request = stream.recv(1)
            if request == DOWNLOAD:
                write_forever(stream)
            while data := stream.recv(65536):
                if request == ECHO:
                    stream.sendall(data)

    def accept(listener):
        while True:
            spawn(respond, listener.accept()[0])

    for transport, address in ADDRESSES.items():
        listener = tcp_socket(transport)
        listener.bind(address)
        listener.listen()
        spawn(accept, listener)
    SERVER_PID.write_text(str(os.getpid()))
    threading.Event().wait()


def connect(transport, request):
    stream = tcp_socket(transport)
    stream.connect(ADDRESSES[transport])
    stream.sendall(request)
    return stream


def downloads(transport, count=1):
    """Starts endless downloads. Returns a function that measures their total rate between two times."""
    arrivals = []

    def receive():
        stream = connect(transport, DOWNLOAD)
        while data := stream.recv(1 << 20):
            arrivals.append((now(), len(data)))
            time.sleep(0.004)  # Larger reads leave more CPU time to the link emulators.
        raise EOFError("a download has ended")

    def rate(start, end):
        wait_until(end)
        return sum(size for at, size in arrivals if start <= at < end) * 8e-6 / (end - start)

    for _ in range(count):
        spawn(receive)
    return rate


def narrow_uplink(transport):
    return downloads(transport, 6)(5, 25)


def both_ways(transport):
    rate = downloads(transport)
    wait_until(5)
    spawn(write_forever, connect(transport, UPLOAD))
    return rate(10, 60)


def beside_bbr(transport):
    downloads("bbr")
    wait_until(6)
    return downloads(transport)(16, 66)


def beside_cubic(transport):
    others = downloads("cubic", 4)
    wait_until(6)
    own = downloads(transport)(12, 42)
    return own / (own + others(12, 42))


def policer(transport):
    rule = "iif lk0 limit rate over 125 kbytes/second burst 30 kbytes drop"
    chain = f"chain police {{ type filter hook prerouting priority -400; {rule}; }}"
    subprocess.run(["nft", f"table inet policer {{ {chain}; }}"], check=True)
    rate = downloads(transport, 4)(0, 30)
    devices = Path(f"/proc/{SERVER_PID.read_text()}/net/dev").read_text()
    bytes_sent = int(devices.split("lk0:")[1].split()[8])
    return bytes_sent * 8e-6 / 30 / rate


def short_path(transport):
    downloads(transport)
    stream, message, delays = connect(transport, ECHO), bytes(50), []
    schedule = [tenths / 10 for tenths in range(10, 160)]

    def write():
        for due in schedule:
            wait_until(due)
            stream.sendall(message)

    spawn(write)
    for due in schedule:
        if stream.recv(len(message), socket.MSG_WAITALL) != message:
            raise EOFError("the echo has ended")
        if due >= 3:
            delays.append(now() - due)
    return statistics.quantiles(delays, n=100, method="inclusive")[94] * 1000


SCENES = {it.__name__: it for it in (narrow_uplink, both_ways, beside_bbr, beside_cubic, policer, short_path)}
threading.excepthook = fail
if sys.argv[1] == "serve":
    serve()
else:
    print(f"{SCENES[sys.argv[1]](sys.argv[2]):.3f}")
