"""Forwards a port of this machine into a network namespace: forward.py PORT NAMESPACE HOST:PORT

This is the only connection between the machine and the cluster's network. A socket stays in the
namespace in which it was created, so the program listens first and enters the other one afterwards.
"""

import contextlib
import ctypes
import os
import socket
import sys
import threading

CLONE_NEWNET = 0x40000000
CHUNK_BYTES = 64 * 1024


def enter_namespace(path):
    # Python has os.setns only since 3.12.
    libc = ctypes.CDLL(None, use_errno=True)
    with open(path, "rb") as namespace:
        if libc.setns(namespace.fileno(), CLONE_NEWNET) != 0:
            sys.exit(f"forward: cannot enter {path}: {os.strerror(ctypes.get_errno())}")


def copy(source, target):
    """Copies until the source ends, and then closes only that direction, as `kubectl exec` needs."""
    with contextlib.suppress(OSError):
        while chunk := source.recv(CHUNK_BYTES):
            target.sendall(chunk)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_WR)


def relay(client, address):
    """Serves one client. If the server is down, the client sees its connection closed."""
    with contextlib.suppress(OSError), client, socket.create_connection(address) as server:
        for end in client, server:
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        requests = threading.Thread(target=copy, args=(client, server), daemon=True)
        requests.start()
        copy(server, client)
        requests.join()


def main():
    port, namespace, target = sys.argv[1:]
    host, target_port = target.split(":")
    listener = socket.create_server(("127.0.0.1", int(port)), backlog=socket.SOMAXCONN)
    enter_namespace(namespace)
    while True:
        client, _ = listener.accept()
        threading.Thread(target=relay, args=(client, (host, int(target_port))), daemon=True).start()


if __name__ == "__main__":
    main()
